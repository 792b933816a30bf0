//! Moves messages that are selected by ID, from anywhere in a queue.
//!
//! A message is read in place, its copy is published, and the original is removed once the copy is confirmed. So an
//! interruption can leave a message in both queues but never in neither, and the messages around it aren't touched. A
//! consumer of the source queue can still receive a message while it is being copied.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use tokio::time::Instant;
use warren_contract::messages::{MAX_IDS, Outcome, Skipped};
use warren_queue::{Delivery, MessageId, PeekRange, QueueKind, Selection};
use warren_topology::QueueRecord;
use warren_transfer::message::Message;

use super::mover::{MOVE_TIME, Mover, message_count};
use super::peek::{page_of, read_messages, readable_queue};
use crate::limits::{MOVE_BATCH_BYTES, MOVE_BATCH_MESSAGES};
use crate::request::ApiRequest;
use crate::response::ApiError;
use crate::routes::messages::with_mover;

/// The messages that a replay or move asks for.
pub(super) enum Wanted {
    /// This many from the head of the queue.
    First(usize),
    Ids(Vec<MessageId>),
}

impl Wanted {
    pub(super) fn parse(ids: Option<Vec<String>>, count: Option<i64>) -> Result<Self, ApiError> {
        match (ids, count) {
            (Some(ids), None) => parse_ids(&ids).map(Self::Ids),
            (None, Some(count)) => message_count(count).map(Self::First),
            _ => Err(ApiError::bad_request("set either 'ids' or 'count'")),
        }
    }
}

/// Parses message IDs and drops repeated ones.
pub(super) fn parse_ids(texts: &[impl AsRef<str>]) -> Result<Vec<MessageId>, ApiError> {
    if !(1..=MAX_IDS).contains(&texts.len()) {
        return Err(ApiError::bad_request(format!(
            "send 1 to {MAX_IDS} message IDs in a request"
        )));
    }
    let mut seen = HashSet::new();
    let mut ids = Vec::new();
    for text in texts.iter().map(AsRef::as_ref) {
        let id = text.parse().map_err(|_| {
            ApiError::bad_request(format!(
                "'{text}' is not a message ID; use an ID that the broker returned for a search or a peek"
            ))
        })?;
        if seen.insert(id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// Returns the queue in the path, checking that the caller may remove individual messages from it.
pub(super) fn editable_queue(request: &ApiRequest) -> Result<&Arc<QueueRecord>, ApiError> {
    let queue = readable_queue(request)?;
    let kind = match request.topology.settings(queue).kind {
        QueueKind::Stream => "is a stream",
        QueueKind::Delayed => "belongs to a delayed exchange",
        _ => return Ok(queue),
    };
    Err(ApiError::bad_request(format!(
        "queue '{}' {kind}, so individual messages can't be removed from it",
        queue.name
    )))
}

/// Reports a message that is no longer ready.
pub(super) fn gone(id: MessageId) -> Skipped {
    Skipped {
        id: id.to_string(),
        reason: "the message is no longer in the queue, or a consumer is processing it".to_owned(),
    }
}

/// Moves the wanted messages out of the request's queue, and returns how many moved.
///
/// `route` receives each stored message and its copy. It may change the copy, and returns the name of the destination,
/// or the reason to skip the message.
///
/// # Errors
/// Fails if an error comes before the first message has moved. A later one just ends the move, and the next request reports it.
pub(super) async fn move_selected(
    request: &ApiRequest,
    wanted: Wanted,
    route: impl Fn(&warren_model::Message, &mut Message) -> Result<String, ApiError>,
) -> Result<(u64, Outcome), ApiError> {
    let source = editable_queue(request)?;
    let deadline = Instant::now() + MOVE_TIME;
    with_mover(request, async |client| {
        // Without this, two requests for the same message would both copy it.
        let _turn = request.handles.move_sources.acquire(source.id).await;
        let ids = match wanted {
            Wanted::Ids(ids) => ids,
            Wanted::First(count) => first_ids(request, source, count).await?,
        };
        let mut selected = SelectedMove {
            request,
            source,
            mover: Mover::new(request, client).await?,
            route,
            deadline,
            remaining: ids,
            last_tag: 0,
            moved: 0,
            skipped: Vec::new(),
        };
        if let Err(error) = selected.run().await
            && selected.moved == 0
        {
            return Err(error);
        }
        let outcome = Outcome {
            skipped: selected.skipped,
            remaining: selected
                .remaining
                .iter()
                .map(MessageId::to_string)
                .collect(),
        };
        Ok((selected.moved, outcome))
    })
    .await
}

async fn first_ids(
    request: &ApiRequest,
    queue: &QueueRecord,
    count: usize,
) -> Result<Vec<MessageId>, ApiError> {
    let charged = request.memory.charged();
    let first = read_messages(request, queue, page_of(request, Selection::Skip(0), count)).await?;
    request.memory.refund_to(charged);
    Ok(first.messages.into_iter().map(|(id, _)| id).collect())
}

struct SelectedMove<'a, R> {
    request: &'a ApiRequest,
    source: &'a QueueRecord,
    mover: Mover<'a>,
    route: R,
    deadline: Instant,
    /// The messages that are neither moved nor skipped yet, in the requested order.
    remaining: Vec<MessageId>,
    /// The tag of the last copy. The publisher needs tags that increase.
    last_tag: u64,
    moved: u64,
    skipped: Vec<Skipped>,
}

/// Copies for one destination, with the IDs of their originals.
type Copies = VecDeque<(MessageId, Message)>;

impl<R> SelectedMove<'_, R>
where
    R: Fn(&warren_model::Message, &mut Message) -> Result<String, ApiError>,
{
    async fn run(&mut self) -> Result<(), ApiError> {
        while !self.remaining.is_empty() {
            let charged = self.request.memory.charged();
            for (destination, mut copies) in self.read_page().await? {
                while !copies.is_empty() {
                    self.move_batch(&destination, &mut copies).await?;
                    if Instant::now() >= self.deadline {
                        return Ok(());
                    }
                }
            }
            self.request.memory.refund_to(charged);
        }
        Ok(())
    }

    /// Copies the next messages and groups them by destination, so that each destination needs only one commit. The
    /// first message's destination comes first.
    async fn read_page(&mut self) -> Result<Vec<(String, Copies)>, ApiError> {
        let range = PeekRange {
            selection: Selection::Ids(self.remaining.clone()),
            count: MOVE_BATCH_MESSAGES,
            bytes: MOVE_BATCH_BYTES as usize,
        };
        let peeked = read_messages(self.request, self.source, range).await?;
        let found = peeked.messages;
        // The number of IDs that the page has examined, at least.
        let covered = match (peeked.next, found.last()) {
            (None, _) => self.remaining.len(),
            (Some(_), Some((last, _))) => {
                self.remaining.iter().take_while(|id| *id != last).count()
            }
            // The whole page was corrupt.
            (Some(_), None) => 1,
        };
        let is_found: HashSet<MessageId> = found.iter().map(|(id, _)| *id).collect();
        let missing = self
            .remaining
            .extract_if(..covered, |id| !is_found.contains(id));
        self.skipped.extend(missing.map(gone));

        let mut page: Vec<(String, Copies)> = Vec::new();
        for (id, delivery) in found {
            let bytes = delivery.message.size() as u64;
            self.request.memory.charge(bytes).await?;
            match self.copy(&delivery) {
                Ok((destination, copy)) => match page.iter_mut().find(|(it, _)| *it == destination)
                {
                    Some((_, copies)) => copies.push_back((id, copy)),
                    None => page.push((destination, [(id, copy)].into())),
                },
                Err(error) => {
                    self.remaining.retain(|other| *other != id);
                    self.skipped.push(Skipped {
                        id: id.to_string(),
                        reason: error.reason,
                    });
                }
            }
        }
        Ok(page)
    }

    /// Returns a message's destination and the copy to publish there.
    fn copy(&self, delivery: &Delivery) -> Result<(String, Message), ApiError> {
        let mut copy = Message {
            is_redelivered: delivery.is_redelivered(),
            header: delivery.header().into_owned(),
            body: delivery.message.body().to_vec(),
            ..Message::head_of(&delivery.message)
        };
        let destination = (self.route)(&delivery.message, &mut copy)?;
        self.mover.prepare(&mut copy, &destination)?;
        Ok((destination, copy))
    }

    /// Publishes the first of `copies` in one batch, and removes the originals of those that were confirmed.
    async fn move_batch(&mut self, destination: &str, copies: &mut Copies) -> Result<(), ApiError> {
        let mut batch = self.mover.open_batch(destination).await?;
        let mut originals = BTreeMap::new();
        let mut added = Ok(());
        while added.is_ok()
            && let Some((id, mut copy)) = copies.pop_front_if(|(_, copy)| batch.has_room_for(copy))
        {
            self.last_tag += 1;
            copy.tag = self.last_tag;
            originals.insert(copy.tag, id);
            added = batch.add(copy);
        }
        let (tags, published) = self.mover.publish(batch.take_all()).await;
        let confirmed: Vec<MessageId> = tags
            .iter()
            .filter_map(|tag| originals.remove(tag))
            .collect();
        if !confirmed.is_empty() {
            let messages = &self.request.handles.messages;
            // An original that is missing by now has still been moved.
            messages.discard(self.source, confirmed.clone()).await?;
            self.moved += confirmed.len() as u64;
            self.remaining.retain(|id| !confirmed.contains(id));
        }
        published.and(added)
    }
}
