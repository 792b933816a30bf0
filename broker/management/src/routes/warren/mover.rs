//! Moves messages between the queues of a virtual host, for a move, a replay or a change of queue type.
//!
//! A [`Mover`] publishes batches of copies, and its caller removes the originals as far as they were confirmed. An
//! interruption between the two steps leaves a message in both queues, so everything that can fail or wait happens
//! before a batch's first publish.

use std::time::Duration;

use tokio::time::Instant;
use tracing::Instrument;
use warren_amqp::limits::FRAME_OVERHEAD;
use warren_amqp::{ReplyCode, Table, queue};
use warren_amqp_client::{AmqpClient, ClientError, FRAME_MAX, durable_queue};
use warren_queue::{QueueFilter, QueueKind, QueueStatistics};
use warren_resources::throttling::permits::KeyedPermit;
use warren_session::{REDELIVERED_HEADER, check_content_header};
use warren_topology::{QueueRecord, Topology, Vhost};
use warren_transfer::capacity::Capacity;
use warren_transfer::message::{Changes, Message};
use warren_transfer::publisher::{Answer, Publisher, Unchanged};

use crate::handles::ApiHandles;
use crate::limits::{
    GET_MESSAGES, MOVE_BATCH_BYTES, MOVE_BATCH_MESSAGES, MOVE_BATCH_ROOM, MOVE_BATCH_SHARE,
};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResult};
use crate::routes::messages::{receive_body, refuse_move_during_alarm, with_mover};
use crate::routes::queues;

/// How long a request keeps fetching. The rest of its time limit is for the last batch's confirms.
pub(super) const MOVE_TIME: Duration = Duration::from_secs(10);

/// Checks the number of messages in a request.
pub(super) fn message_count(count: i64) -> Result<usize, ApiError> {
    usize::try_from(count)
        .ok()
        .filter(|count| (1..=GET_MESSAGES).contains(count))
        .ok_or_else(|| ApiError::bad_request(format!("count must be 1 to {GET_MESSAGES}")))
}

/// Runs a handler to completion even if the HTTP client disconnects.
pub(super) async fn uninterrupted(
    handler: impl Future<Output = ApiResult> + Send + 'static,
) -> ApiResult {
    let task = tokio::spawn(handler.in_current_span());
    task.await.map_err(|_| ApiError::defect())?
}

/// Moves up to `count` messages from the head of the request's queue, in order, and returns how many moved. It fetches
/// them like a consumer, so no other consumer gets the same ones.
///
/// # Errors
/// Fails if the first message can't be moved. A later failure just ends the move, and the next request reports it.
pub(super) async fn move_first(
    request: &ApiRequest,
    count: usize,
    destination: &str,
    changes: &Changes<'_>,
) -> Result<usize, ApiError> {
    if request.topology.is_paused(queues::named(request)?.id) {
        return Err(ApiError::bad_request(format!(
            "queue '{}' is paused; resume it first",
            request.parameter("queue")
        )));
    }
    let deadline = Instant::now() + MOVE_TIME;
    with_mover(request, async |client| {
        let mut head = HeadMove {
            mover: Mover::new(request, client).await?,
            destination,
            changes,
            deadline,
            moved: 0,
        };
        match head.run(count).await {
            Err(error) if head.moved == 0 => Err(error),
            Ok(()) | Err(_) => Ok(head.moved),
        }
    })
    .await
}

struct HeadMove<'a> {
    mover: Mover<'a>,
    destination: &'a str,
    changes: &'a Changes<'a>,
    deadline: Instant,
    /// Number of acknowledged messages.
    moved: usize,
}

impl HeadMove<'_> {
    async fn run(&mut self, count: usize) -> Result<(), ApiError> {
        while self.moved < count {
            let before = self.moved;
            self.move_batch(MOVE_BATCH_MESSAGES.min(count - self.moved))
                .await?;
            if self.moved == before || Instant::now() >= self.deadline {
                break;
            }
        }
        Ok(())
    }

    /// Moves up to `count` messages. After an error, the caller must close the client to requeue the rest.
    async fn move_batch(&mut self, count: usize) -> Result<(), ApiError> {
        let request = self.mover.request;
        let mut batch = self.mover.open_batch(self.destination).await?;
        let charged = request.memory.charged();
        let mut result = Ok(());
        while let Some((message, _)) =
            Message::get(self.mover.client, request.parameter("queue")).await?
        {
            result = self.add_to_batch(message, &mut batch).await;
            let is_full = batch.messages.len() == count || batch.bytes >= batch.max_bytes;
            if result.is_err() || is_full || Instant::now() >= self.deadline {
                break;
            }
        }
        // The last message may be large, so publish it separately rather than hold up the acks of the others.
        let last = batch.messages.pop_if(|_| batch.bytes > batch.max_bytes);
        self.publish(batch.take_all()).await?;
        self.publish(last.into_iter().collect()).await?;
        request.memory.refund_to(charged);
        result
    }

    async fn add_to_batch(
        &mut self,
        mut message: Message,
        batch: &mut Batch,
    ) -> Result<(), ApiError> {
        receive_body(self.mover.client, &mut message, &self.mover.request.memory).await?;
        self.changes.apply(&mut message)?;
        self.mover.prepare(&mut message, self.destination)?;
        batch.add(message)
    }

    /// Publishes messages, and acknowledges the confirmed ones at the source.
    async fn publish(&mut self, messages: Vec<Message>) -> Result<(), ApiError> {
        let (confirmed, result) = self.mover.publish(messages).await;
        if !confirmed.is_empty() {
            self.mover.client.acknowledge(&confirmed).await;
            self.moved += confirmed.len();
        }
        result
    }
}

/// Publishes copies of messages to a queue, without letting that queue drop any.
pub(super) struct Mover<'a> {
    request: &'a ApiRequest,
    client: &'a mut AmqpClient,
    publisher: Publisher,
}

/// Messages that one queue has room for. Keep the batch until they are published.
pub(super) struct Batch {
    destination: String,
    capacity: Capacity,
    messages: Vec<Message>,
    bytes: u64,
    /// The size at which the batch is complete.
    max_bytes: u64,
    /// Serializes moves into one queue, or two could both claim its last free slot.
    _turn: KeyedPermit,
}

impl Batch {
    /// Returns whether the batch stays within its size. The first message always fits.
    pub(super) fn has_room_for(&self, message: &Message) -> bool {
        self.messages.is_empty() || self.bytes + message.memory_bytes() as u64 <= self.max_bytes
    }

    /// Adds a [prepared](Mover::prepare) message, unless the destination is full.
    pub(super) fn add(&mut self, message: Message) -> Result<(), ApiError> {
        if self.capacity.take(1, message.body.len() as u64).is_err() {
            return Err(ApiError::bad_request(format!(
                "queue '{}' is full; consume some messages or raise its length limit",
                self.destination
            )));
        }
        self.bytes += message.memory_bytes() as u64;
        self.messages.push(message);
        Ok(())
    }

    pub(super) fn take_all(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages)
    }
}

impl<'a> Mover<'a> {
    pub(super) async fn new(
        request: &'a ApiRequest,
        client: &'a mut AmqpClient,
    ) -> Result<Self, ApiError> {
        client.confirm_publishes().await?;
        Ok(Self {
            request,
            client,
            publisher: Publisher::default(),
        })
    }

    /// Starts a batch, and makes `destination` the target of the following publishes.
    pub(super) async fn open_batch(&mut self, destination: &str) -> Result<Batch, ApiError> {
        let request = self.request;
        // On this kind of channel, the last declared queue receives all publishes.
        let declare = queue::Declare {
            passive: true,
            ..durable_queue(destination, Table::EMPTY)
        };
        let declared = self.client.declare_queue(declare).await;
        // Any permission allows a passive declare, but the refusal names `configure`, which also allows deleting the queue.
        if let Err(ClientError::Closed {
            code: ReplyCode::AccessRefused,
            ..
        }) = declared
        {
            return Err(ApiError::not_authorised(format!(
                "user '{}' needs write permission on queue '{destination}' to send messages to it",
                request.caller.identity.name()
            )));
        }
        declared?;
        // Reload the topology, in case a policy has added a limit during the request.
        let topology = request.handles.topology.load_full();
        let vhost = topology
            .vhost(request.parameter("vhost"))
            .ok_or_else(ApiError::not_found)?;
        let queue = vhost.queue(destination).ok_or_else(ApiError::not_found)?;
        let turn = request.handles.move_destinations.acquire(queue.id).await;
        let capacity = capacity_for_move(request, &topology, queue).await?;
        Ok(Batch {
            destination: destination.to_owned(),
            max_bytes: batch_bytes(request, vhost, &capacity),
            capacity,
            messages: Vec::new(),
            bytes: 0,
            _turn: turn,
        })
    }

    /// Addresses a message to `destination`, and checks that it can be published.
    pub(super) fn prepare(&self, message: &mut Message, destination: &str) -> Result<(), ApiError> {
        // A key for the default exchange must name the new queue, because Celery and others publish retries with it.
        let longest_name = message.exchange.len().max(message.routing_key.len());
        let mut changes = if message.exchange.is_empty() || longest_name > usize::from(u8::MAX) {
            Changes::to_queue(destination)
        } else {
            Changes::default()
        };
        // A leftover header from an earlier move would flag the message as redelivered.
        changes.removed_headers.push(REDELIVERED_HEADER);
        changes.apply(message)?;
        self.check_header(&message.header)
    }

    /// Refuses a message that would close the channel, which would leave the rest of its batch in both queues.
    fn check_header(&self, header: &[u8]) -> Result<(), ApiError> {
        if header.len() + FRAME_OVERHEAD as usize > FRAME_MAX as usize {
            return Err(ApiError::bad_request(
                "the properties of the message do not fit into a frame; consume or discard it",
            ));
        }
        let limits = self.request.handles.amqp.message_limits;
        Ok(check_content_header(
            header,
            limits,
            &self.request.topology,
        )?)
    }

    /// Publishes messages. Returns the tags of the confirmed ones, and an error unless that is all of them.
    pub(super) async fn publish(
        &mut self,
        messages: Vec<Message>,
    ) -> (Vec<u64>, Result<(), ApiError>) {
        // If the destination is deleted, even its confirmed messages are gone, so an error confirms nothing.
        if let Err(error) = self.send(messages).await {
            return (Vec::new(), Err(error));
        }
        let mut result = Ok(());
        let mut confirmed = Vec::new();
        while let Some((message, answer)) = self.publisher.pop() {
            match answer {
                Answer::Confirmed => confirmed.push(message.tag),
                Answer::Nacked => result = Err(ClientError::Nacked.into()),
            }
        }
        (confirmed, result)
    }

    async fn send(&mut self, messages: Vec<Message>) -> Result<(), ApiError> {
        if messages.is_empty() {
            return Ok(());
        }
        refuse_move_during_alarm(self.request)?;
        for message in messages {
            self.publisher.push(message);
        }
        Ok(self.publisher.flush(self.client, &Unchanged).await?)
    }
}

/// Returns the size at which a batch is complete, in bytes. 0 moves one message at a time.
fn batch_bytes(request: &ApiRequest, vhost: &Vhost, capacity: &Capacity) -> u64 {
    // If publishers filled the queue during a batch, it would nack one message and might accept later ones.
    let free = capacity.free();
    let is_nearly_full = free.messages < MOVE_BATCH_ROOM * MOVE_BATCH_MESSAGES as u64
        || free.bytes < MOVE_BATCH_ROOM * MOVE_BATCH_BYTES;
    // The broker doesn't read our acks while a publish is held back by a rate limit or a quota.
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

/// Returns the free capacity of a destination, or refuses one that could drop messages however much room it has.
async fn capacity_for_move(
    request: &ApiRequest,
    topology: &Topology,
    queue: &QueueRecord,
) -> Result<Capacity, ApiError> {
    let name = &queue.name;
    let settings = topology.settings(queue);
    if settings.kind == QueueKind::Delayed {
        return Err(ApiError::bad_request(format!(
            "queue '{name}' belongs to a delayed exchange; choose another destination"
        )));
    }
    let capacity = Capacity::of(&settings);
    if let Some(rule) = capacity.unavoidable_drop() {
        return Err(ApiError::bad_request(format!(
            "queue '{name}' could drop messages, because {rule}; change that setting or choose another destination"
        )));
    }
    if !capacity.is_limited() {
        return Ok(capacity);
    }
    let statistics = statistics_of(&request.handles, topology, queue).await;
    Ok(capacity.holding(&statistics.ok_or_else(ApiError::not_found)?))
}

/// Returns the current statistics of a queue, or `None` if it was deleted.
pub(super) async fn statistics_of(
    handles: &ApiHandles,
    topology: &Topology,
    queue: &QueueRecord,
) -> Option<QueueStatistics> {
    let filter = QueueFilter {
        queues: Some([queue.id].into()),
        ..QueueFilter::default()
    };
    let reports = handles.statistics.queues(topology, &filter).await;
    Some(reports.first()?.statistics.clone())
}
