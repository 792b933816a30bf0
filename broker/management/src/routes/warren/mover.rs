//! Moves messages between the queues of a virtual host, for a move, a replay or a change of a queue's type.
//!
//! The mover fetches a batch of messages, publishes them, and acknowledges the confirmed ones. All others return to their queue when
//! its client closes. An interruption between a publish and its acknowledgement leaves a message in both queues, so each step
//! that can fail or wait comes before the first publish of a batch.

use std::time::Duration;

use tokio::time::Instant;
use tracing::Instrument;
use warren_amqp::{
    BasicProperties, DecodeError, Frame, Header, Table, TableBuilder, content, decode_frame, queue,
};
use warren_core::queue::{Overflow, QueueFilter, QueueKind, QueueSettings};
use warren_core::session::{REDELIVERED_HEADER, check_content_header};
use warren_core::topology::{QueueRecord, Topology, Vhost};
use warren_transfer::amqp_client::{
    AmqpClient, CHANNEL, ClientError, FRAME_MAX, FetchedMessage, durable_queue,
};

use crate::limits::{
    GET_MESSAGES, MOVE_BATCH_BYTES, MOVE_BATCH_MESSAGES, MOVE_BATCH_ROOM, MOVE_BATCH_SHARE,
};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResult};
use crate::routes::messages::{receive_body, refuse_move_during_alarm, with_mover};
use crate::routes::queues;

/// Time after which a request fetches no further message. The rest of its time limit is for the confirms of the last batch.
const MOVE_TIME: Duration = Duration::from_secs(10);

/// The exchange and the routing key that consumers see.
#[derive(Debug, Clone, Default)]
pub(super) struct Address {
    pub(super) exchange: String,
    pub(super) routing_key: Vec<u8>,
}

/// The properties that a moved message keeps.
#[derive(Debug, Clone, Copy)]
pub(super) struct PropertyRules {
    pub(super) removed_headers: &'static [&'static str],
    pub(super) keeps_user_id: bool,
}

/// Checks the number of messages in a request.
pub(super) fn message_count(count: i64) -> Result<usize, ApiError> {
    usize::try_from(count)
        .ok()
        .filter(|count| (1..=GET_MESSAGES).contains(count))
        .ok_or_else(|| ApiError::bad_request(format!("count must be 1 to {GET_MESSAGES}")))
}

/// Runs the handler of a move to its end, also if its HTTP client disconnects.
pub(super) async fn uninterrupted(
    handler: impl Future<Output = ApiResult> + Send + 'static,
) -> ApiResult {
    let task = tokio::spawn(handler.in_current_span());
    task.await.map_err(|_| ApiError::defect())?
}

/// Moves the first messages of the queue in the path, in order, and returns their number. Each message is acknowledged after its
/// new queue has confirmed it.
///
/// `destinations` has the new queue of each message. `address` gets a message with its number from 0, and returns `None` if it has
/// expected another one.
///
/// # Errors
/// The first message cannot move. A later one ends the move instead, so the next request gets its error.
pub(super) async fn move_first(
    request: &ApiRequest,
    destinations: &[&str],
    rules: PropertyRules,
    address: impl Fn(usize, &FetchedMessage) -> Option<Address>,
) -> Result<usize, ApiError> {
    if request.topology.is_paused(queues::named(request)?.id) {
        return Err(ApiError::bad_request(format!(
            "the queue '{}' is paused, so no message can leave it; resume it first",
            request.parameter("queue")
        )));
    }
    let deadline = Instant::now() + MOVE_TIME;
    with_mover(request, async |client| {
        client.confirm_publishes().await?;
        let mut mover = Mover {
            request,
            client,
            rules,
            address,
            deadline,
            moved: 0,
        };
        match mover.run(destinations).await {
            Err(error) if mover.moved == 0 => Err(error),
            Ok(()) | Err(_) => Ok(mover.moved),
        }
    })
    .await
}

struct Mover<'a, A> {
    request: &'a ApiRequest,
    client: &'a mut AmqpClient,
    rules: PropertyRules,
    address: A,
    deadline: Instant,
    /// Number of acknowledged messages.
    moved: usize,
}

/// Fetched messages for one queue.
struct Batch<'a> {
    destination: &'a str,
    room: Room,
    messages: Vec<PreparedMessage>,
    bytes: u64,
}

/// A fetched message that its destination can accept.
struct PreparedMessage {
    /// The delivery tag at the source.
    tag: u64,
    address: Address,
    header_frame: Vec<u8>,
    body: Vec<u8>,
}

impl<A: Fn(usize, &FetchedMessage) -> Option<Address>> Mover<'_, A> {
    async fn run(&mut self, destinations: &[&str]) -> Result<(), ApiError> {
        while let Some(next) = destinations.get(self.moved) {
            let count = destinations[self.moved..]
                .iter()
                .take(MOVE_BATCH_MESSAGES)
                .take_while(|destination| *destination == next)
                .count();
            let before = self.moved;
            self.move_batch(next, count).await?;
            if self.moved == before || Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(())
    }

    /// Moves up to `count` messages. After an error, the caller has to close the client, which returns the other fetched messages.
    async fn move_batch(&mut self, destination: &str, count: usize) -> Result<(), ApiError> {
        let request = self.request;
        // The declaration selects the queue for the next publishes.
        let declare = queue::Declare {
            passive: true,
            ..durable_queue(destination, Table::EMPTY)
        };
        self.client.declare_queue(declare).await?;
        // The destination may have got a limit since the start of the request.
        let topology = request.handles.topology.load_full();
        let vhost = topology
            .vhost(request.parameter("vhost"))
            .ok_or_else(ApiError::not_found)?;
        let queue = vhost.queue(destination).ok_or_else(ApiError::not_found)?;
        // Otherwise two moves could both take the last place.
        let _turn = request.handles.move_destinations.acquire(queue.id).await;
        let mut batch = Batch {
            destination,
            room: Room::of(request, &topology, queue).await?,
            messages: Vec::new(),
            bytes: 0,
        };
        let max_bytes = batch_bytes(request, vhost, batch.room);
        let charged = request.memory.charged();
        let mut result = Ok(());
        while let Some(message) = self.client.get_header(request.parameter("queue")).await? {
            result = self.add_to_batch(message, &mut batch).await;
            let is_full = batch.messages.len() == count || batch.bytes >= max_bytes;
            if result.is_err() || is_full || Instant::now() >= self.deadline {
                break;
            }
        }
        // The last message may be large. The others must not wait for it without their acknowledgements.
        let together = if batch.bytes > max_bytes {
            batch.messages.len() - 1
        } else {
            batch.messages.len()
        };
        let (first, last) = batch.messages.split_at(together);
        self.publish(first, destination).await?;
        self.publish(last, destination).await?;
        drop(batch);
        request.memory.refund_to(charged);
        result
    }

    /// Receives the body of a message, and checks that the destination can accept it.
    async fn add_to_batch(
        &mut self,
        mut message: FetchedMessage,
        batch: &mut Batch<'_>,
    ) -> Result<(), ApiError> {
        receive_body(self.client, &mut message, &self.request.memory).await?;
        let Some(address) = (self.address)(self.moved + batch.messages.len(), &message) else {
            return Err(ApiError::bad_request(
                "another client takes messages from this queue; stop it, or try again",
            ));
        };
        let header_frame = header_frame(&message, self.rules).map_err(|_| ApiError::defect())?;
        self.check_header(&header_frame)?;
        batch
            .room
            .take(batch.destination, message.body.len() as u64)?;
        let names = address.exchange.len() + address.routing_key.len();
        batch.bytes += (names + header_frame.len() + message.body.len()) as u64;
        batch.messages.push(PreparedMessage {
            tag: message.tag,
            address,
            header_frame,
            body: message.body,
        });
        Ok(())
    }

    /// Refuses a message for which the broker would close the channel. The earlier ones of its batch would stay in both queues.
    fn check_header(&self, frame: &[u8]) -> Result<(), ApiError> {
        let Ok(Some((Frame::Header { payload, .. }, _))) = decode_frame(frame, FRAME_MAX) else {
            return Err(ApiError::bad_request(
                "the properties of the next message do not fit into a frame; consume or discard it",
            ));
        };
        let limits = self.request.handles.amqp.message_limits;
        Ok(check_content_header(
            payload,
            limits,
            &self.request.topology,
        )?)
    }

    /// Publishes messages, and removes the confirmed ones from the source.
    async fn publish(
        &mut self,
        messages: &[PreparedMessage],
        destination: &str,
    ) -> Result<(), ApiError> {
        if messages.is_empty() {
            return Ok(());
        }
        refuse_move_during_alarm(self.request)?;
        for message in messages {
            let (exchange, routing_key) = message.address.in_queue(destination);
            self.client
                .send_message(exchange, routing_key, &message.header_frame, &message.body)
                .await;
        }
        let refusals = self.client.receive_confirms().await?;
        // The confirmed messages were deleted with the queue, so the source keeps all.
        if refusals.returned > 0 {
            return Err(ApiError::bad_request(format!(
                "the queue '{destination}' was deleted during the move"
            )));
        }
        let mut confirmed = Vec::new();
        for (position, message) in (0..).zip(messages) {
            if !refusals.rejected.contains(&position) {
                confirmed.push(message.tag);
            }
        }
        self.client.acknowledge(&confirmed).await;
        self.moved += confirmed.len();
        if refusals.rejected.is_empty() {
            Ok(())
        } else {
            Err(ClientError::Refused.into())
        }
    }
}

/// Returns the size at which a batch is complete, in bytes. 0: the messages move one at a time.
fn batch_bytes(request: &ApiRequest, vhost: &Vhost, room: Room) -> u64 {
    // Publishers could fill the queue within a batch. It would refuse one message, and accept later ones.
    let is_nearly_full = room.messages < MOVE_BATCH_ROOM * MOVE_BATCH_MESSAGES as u64
        || room.bytes < MOVE_BATCH_ROOM * MOVE_BATCH_BYTES;
    // The broker reads no acknowledgements while a publish waits for its rate or for space.
    let limits = vhost.record().limits;
    let quota = request.handles.quotas.get(vhost.name());
    let may_wait = limits.max_published_bytes_per_second.is_some()
        || request.handles.connections.has_user_rate()
        || quota.is_some_and(|quota| quota.alarm().is_some());
    if is_nearly_full || may_wait {
        return 0;
    }
    match limits.max_stored_bytes {
        Some(limit) => MOVE_BATCH_BYTES.min(limit / MOVE_BATCH_SHARE),
        None => MOVE_BATCH_BYTES,
    }
}

impl Address {
    /// Returns the exchange and the routing key of a message in `queue`. A key for the default exchange has to name this queue,
    /// because Celery and others send retries there.
    fn in_queue<'a>(&'a self, queue: &'a str) -> (&'a str, &'a [u8]) {
        let is_too_long = self.exchange.len().max(self.routing_key.len()) > usize::from(u8::MAX);
        if self.exchange.is_empty() || is_too_long {
            return ("", queue.as_bytes());
        }
        (&self.exchange, &self.routing_key)
    }
}

/// The messages that a queue accepts before it reaches a length limit.
#[derive(Debug, Clone, Copy)]
struct Room {
    messages: u64,
    /// Bytes of bodies.
    bytes: u64,
}

impl Room {
    const UNLIMITED: Self = Self {
        messages: u64::MAX,
        bytes: u64::MAX,
    };

    /// Returns the current room of a queue.
    ///
    /// # Errors
    /// The queue could drop a message at once.
    async fn of(
        request: &ApiRequest,
        topology: &Topology,
        queue: &QueueRecord,
    ) -> Result<Self, ApiError> {
        let settings = topology.settings(queue);
        check_keeps_messages(&queue.name, &settings).map_err(ApiError::bad_request)?;
        if !has_length_limit(&settings) {
            return Ok(Self::UNLIMITED);
        }
        let filter = QueueFilter {
            queues: Some([queue.id].into()),
            ..QueueFilter::default()
        };
        let statistics = &request.handles.statistics;
        let reports = statistics.queues(topology, &filter).await;
        let report = reports.first().ok_or_else(ApiError::not_found)?;
        let content = &report.statistics;
        // Messages that return from consumers would push others out.
        let (messages, bytes) = if drops_head(&settings) {
            (content.messages.total(), content.bytes.total())
        } else {
            (content.length.messages, content.length.bytes)
        };
        let free = |limit: Option<u64>, used| limit.unwrap_or(u64::MAX).saturating_sub(used);
        Ok(Self {
            messages: free(settings.max_length, messages),
            bytes: free(settings.max_length_bytes, bytes),
        })
    }

    /// Uses the room for a message with a body of `bytes` in the queue `name`.
    fn take(&mut self, name: &str, bytes: u64) -> Result<(), ApiError> {
        if self.messages == 0 || self.bytes < bytes {
            return Err(ApiError::bad_request(format!(
                "the queue '{name}' is full, so it would drop or refuse messages; consume some, or raise its length limit"
            )));
        }
        self.messages -= 1;
        self.bytes -= bytes;
        Ok(())
    }
}

/// Refuses a destination that could drop a message although it has room.
fn check_keeps_messages(name: &str, settings: &QueueSettings) -> Result<(), String> {
    if settings.kind == QueueKind::Delayed {
        return Err(format!(
            "the queue '{name}' belongs to a delayed exchange; choose another one"
        ));
    }
    if settings.message_ttl == Some(0) {
        return Err(format!(
            "the queue '{name}' has the message TTL 0, so messages would expire at once; move them to another one"
        ));
    }
    if is_limited_stream(settings) {
        return Err(format!(
            "the stream '{name}' drops its oldest messages at max-length-bytes; move them without this limit, or accept that \
             and use a shovel"
        ));
    }
    Ok(())
}

/// Returns whether a queue is a stream with a size limit. That limit counts whole records, so the sizes of bodies do not show
/// whether messages fit.
pub(super) fn is_limited_stream(settings: &QueueSettings) -> bool {
    settings.kind == QueueKind::Stream && settings.max_length_bytes.is_some()
}

/// Returns whether a queue drops its oldest messages at a length limit.
pub(super) fn drops_head(settings: &QueueSettings) -> bool {
    has_length_limit(settings) && settings.overflow == Overflow::DropHead
}

fn has_length_limit(settings: &QueueSettings) -> bool {
    let has_limit = settings.max_length.is_some() || settings.max_length_bytes.is_some();
    has_limit && settings.kind != QueueKind::Stream
}

/// Returns the header frame with which a message moves.
fn header_frame(message: &FetchedMessage, rules: PropertyRules) -> Result<Vec<u8>, DecodeError> {
    let original = Header::decode(&message.header)?;
    let old_headers = original.properties.headers()?;
    let new_headers = TableBuilder::build(|table| {
        table.copy(old_headers.unwrap_or_default(), |name| {
            name != REDELIVERED_HEADER && !rules.removed_headers.contains(&name)
        });
        // An interrupted move may have left a copy in the destination. This header sets the flag there.
        if message.redelivered {
            table.put(REDELIVERED_HEADER, true);
        }
    });
    let headers = if new_headers.is_empty() {
        // Some clients expect the empty table that their publishers send.
        old_headers.filter(|table| table.is_empty())
    } else {
        Some(Table::new(&new_headers))
    };
    let changed = BasicProperties {
        headers,
        ..BasicProperties::default()
    };
    let drops_user = !rules.keeps_user_id;
    let mut frame = Vec::new();
    content::encode_changed_header(CHANNEL, &original, &changed, drops_user, &mut frame)?;
    Ok(frame)
}
