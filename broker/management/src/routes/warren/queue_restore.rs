//! Restores the messages of a queue or a virtual host from a backup, while the broker stays online.
//!
//! A blocking thread reads the recovery point from the object store, and an in-process client publishes its messages with
//! their original exchange and routing key, so all limits apply. A restore doesn't survive a leader change.

use std::collections::BTreeSet;
use std::iter::Peekable;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use axum::http::StatusCode;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_amqp::{Table, TableBuilder, queue};
use warren_amqp_client::{AmqpClient, ClientError, durable_queue};
use warren_backup::{Backup, StoredQueues, StoredRecoveryPoint};
use warren_budget::{Charge, Class};
use warren_config::parse_time;
use warren_contract::queue_restore::{PATH, Report, RestoredQueue, Selection, State};
use warren_model::QueueId;
use warren_platform::blocking;
use warren_platform::random::random;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};
use warren_queue::{QueueStatistics, StoredMessage};
use warren_session::{ALL_REDELIVERED, KEEP_ADDRESSES};
use warren_telemetry::audit_log;
use warren_topology::{Identity, QueueRecord};
use warren_transfer::capacity::{Capacity, DropRule};
use warren_transfer::message::{Changes, Message};
use warren_transfer::publisher::{Answer, Publisher, Unchanged};
use warren_transfer::shovel::{full_access, open_here};

use super::missing_definitions::{missing_definitions, omitted_bindings};
use super::mover::statistics_of;
use crate::handles::ApiHandles;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Sync;
use crate::route_types::{Access, ResponseSize, Route, get, post};

pub(crate) const ROUTES: &[Route] = &[
    post(
        PATH,
        Access::Administrator,
        "Begin to publish the messages again that the `queue` in the `vhost` had at a `time` of the backup. Without `queue`, \
         restore all queues of the virtual host. Optional: `append`, `skip`, `total`, `renew_ttl`, `accept_loss`.",
        Sync(begin),
    ),
    get(
        PATH,
        Access::Administrator,
        ResponseSize::Object,
        "The progress of the last restore of queues on this leader.",
        Sync(show),
    ),
];

/// The name of the connection and of its user.
const NAME: &str = "restore";

/// Maximum number of messages and of their bytes that wait for their confirms.
const BATCH_MESSAGES: usize = 1_000;
const BATCH_BYTES: usize = 4 << 20;

/// Bytes by which the record of a restored message can be longer than the original one.
const RECORD_GROWTH: u64 = 64;

/// Time between two attempts to reserve the memory for a message.
const MEMORY_RETRY: Duration = Duration::from_millis(200);

/// Maximum time for which a memory alarm pauses the restore.
const MEMORY_PATIENCE: Duration = Duration::from_secs(15);

const DELETED: &str = "the queue was deleted along with the messages restored so far, so they no longer count as handled";

fn show(request: &ApiRequest) -> ApiResult {
    let last_restore = request.handles.queue_restore.lock();
    let report = last_restore.as_ref().ok_or_else(ApiError::not_found)?;
    Ok(ApiResponse::Json(json!(report)))
}

fn begin(request: &ApiRequest) -> ApiResult {
    let selection: Selection = request.json()?;
    let time = parse_time(&selection.time)
        .map_err(|reason| ApiError::bad_request(format!("time {reason}")))?;
    let handles = Arc::clone(&request.handles);
    let Some(backup) = handles.backup.clone() else {
        return Err(ApiError::bad_request("backups are not configured"));
    };
    let mut current = request.handles.queue_restore.lock();
    if current
        .as_ref()
        .is_some_and(|report| report.state == State::Running)
    {
        let reason = "another restore is running; wait for it to finish";
        return Err(ApiError::new(StatusCode::CONFLICT, "conflict", reason));
    }
    let report = current.insert(Report::new(format!("{:016x}", random() as u64), &selection));
    let user = Arc::clone(request.caller.identity.name());
    audit_log::restored(
        &user,
        &selection.vhost,
        selection.queue.as_deref(),
        &selection.time,
    );
    let restore = Restore {
        handles,
        runtime: Handle::current(),
        user,
        selection,
    };
    tokio::spawn(restore.run(backup, time));
    Ok(ApiResponse::Json(json!(report)))
}

struct Restore {
    handles: Arc<ApiHandles>,
    runtime: Handle,
    user: Arc<str>,
    selection: Selection,
}

/// Messages that are published together.
#[derive(Default)]
struct Batch {
    messages: Vec<Message>,
    memory: Vec<Charge>,
    /// Messages skipped because their records are corrupt.
    corrupt: u64,
}

impl Restore {
    async fn run(self, backup: Arc<Backup>, time: u64) {
        let handles = Arc::clone(&self.handles);
        let restored = async {
            let moment =
                StoredRecoveryPoint::find(&backup, time, self.selection.accept_loss).await?;
            blocking::run(move || self.restore(&moment)).await?
        };
        let result = restored.await;
        let mut report = handles.queue_restore.lock();
        let Some(report) = report.as_mut() else {
            return;
        };
        match result {
            Ok(()) => {
                info!(messages = report.handled, "queue restore finished");
                report.state = State::Done;
            }
            Err(error) => {
                let reason = format!("{error:#}");
                warn!(
                    reason,
                    messages = report.handled,
                    "cannot restore the queues"
                );
                report.state = State::Failed;
                report.reason = Some(reason);
            }
        }
    }

    /// Blocks the thread.
    fn restore(&self, moment: &StoredRecoveryPoint) -> anyhow::Result<()> {
        self.report(|report| {
            report.time = Some(rfc3339(moment.time()));
            report.lost = moment.losses();
        });
        // Only the topology shows which shards have the queues.
        let queues = self.select(&moment.replay(BTreeSet::new(), &self.handles.alarms)?)?;
        let shards = queues.iter().map(|queue| queue.shard).collect();
        let stored = moment.replay(shards, &self.handles.alarms)?;
        if !self.selection.append && self.selection.skip == 0 {
            self.check_empty(&stored, &queues)?;
        }
        let skipped = self.skipped_messages(&stored, &queues)?;
        self.declare(&stored)?;
        if !self.selection.accept_loss {
            self.check_dead_letter_routes(&stored, &queues)?;
        }
        for queue in &queues {
            self.check_expired(&stored, queue, moment.time())?;
        }
        self.publish_all(&stored, &queues, moment.time(), &skipped)
    }

    /// Publishes the messages of all queues. `skipped`: the number of messages to omit at the start of each.
    fn publish_all(
        &self,
        stored: &StoredQueues<'_>,
        queues: &[Arc<QueueRecord>],
        time: u64,
        skipped: &[u64],
    ) -> anyhow::Result<()> {
        let mut in_earlier_queues = 0;
        let mut filled = Vec::new();
        for (queue, &skip) in queues.iter().zip(skipped) {
            let id = self.running_id(queue);
            let mut result = self.publish(stored, queue, time, skip);
            // A deletion also causes other errors, such as refused messages or a closed connection.
            if result.is_err() && self.running_id(queue) != id {
                self.report(|report| report.handled = in_earlier_queues);
                result = Err(anyhow!(DELETED));
            }
            result.with_context(|| format!("queue '{}' was not fully restored", queue.name))?;
            let length = stored.messages(queue).count() as u64;
            in_earlier_queues += length;
            if length > 0 {
                filled.push((queue, id));
            }
        }
        // A queue can expire while later ones are restored.
        let deleted: Vec<_> = filled
            .into_iter()
            .filter(|(queue, id)| self.running_id(queue) != *id)
            .map(|(queue, _)| format!("'{}'", queue.name))
            .collect();
        ensure!(
            deleted.is_empty(),
            "these queues were deleted or expired along with their restored messages: {}. Restore them again one by one; all other \
             queues were fully restored",
            deleted.join(", ")
        );
        Ok(())
    }

    /// Returns the queues of the selection, by name. Other than durable queues have no messages in the backup.
    fn select(&self, stored: &StoredQueues<'_>) -> anyhow::Result<Vec<Arc<QueueRecord>>> {
        let Selection {
            vhost: name, time, ..
        } = &self.selection;
        let vhost = stored.topology().vhost(name);
        let vhost =
            vhost.with_context(|| format!("virtual host '{name}' did not exist at {time}"))?;
        let mut queues: Vec<_> = vhost.queues().cloned().collect();
        // Delayed messages that are due by now belong behind those that their queues had.
        queues.sort_by_key(|queue| (queue.delayed_exchange().is_some(), Arc::clone(&queue.name)));
        if let Some(wanted) = &self.selection.queue {
            queues.retain(|queue| *queue.name == **wanted);
            ensure!(
                !queues.is_empty(),
                "durable queue '{wanted}' did not exist in virtual host '{name}' at {time}"
            );
        }
        Ok(queues)
    }

    /// Returns the number of messages that an interrupted restore has handled in each queue.
    fn skipped_messages(
        &self,
        stored: &StoredQueues<'_>,
        queues: &[Arc<QueueRecord>],
    ) -> anyhow::Result<Vec<u64>> {
        let lengths: Vec<u64> = queues
            .iter()
            .map(|it| stored.messages(it).count() as u64)
            .collect();
        let total = lengths.iter().sum();
        if let Some(expected) = self.selection.total {
            ensure!(
                total == expected,
                "the recovery point has {total} messages instead of {expected}, so either the selection or the corrupt parts of the \
                 backup have changed. Start over with --append"
            );
        }
        // `handled` only fits the expected total, so a refused restore must keep that one in its report.
        self.report(|report| report.total = Some(total));
        let mut rest = self.selection.skip;
        ensure!(
            rest <= total,
            "cannot skip {rest} messages, because the recovery point has only {total}"
        );
        let topology = self.handles.topology.load_full();
        let mut skipped = Vec::new();
        for (queue, length) in queues.iter().zip(lengths) {
            let skip = rest.min(length);
            if skip > 0 && topology.queue(&queue.vhost, &queue.name).is_none() {
                let loss = format!(
                    "queue '{}' was deleted or expired along with up to {skip} restored messages",
                    queue.name
                );
                self.accept_loss(
                    loss,
                    "Run restore-queue for that queue without --skip and --total",
                )?;
            }
            rest -= skip;
            skipped.push(skip);
        }
        Ok(skipped)
    }

    /// Refuses queues that have messages. Nobody may have purged them, or they may be restored already.
    fn check_empty(
        &self,
        stored: &StoredQueues<'_>,
        queues: &[Arc<QueueRecord>],
    ) -> anyhow::Result<()> {
        let topology = self.handles.topology.load_full();
        for queue in queues {
            let exists = topology.queue(&queue.vhost, &queue.name).is_some();
            if !exists || stored.messages(queue).next().is_none() {
                continue;
            }
            let waiting = self.statistics(queue)?.messages.waiting();
            ensure!(
                waiting == 0,
                "queue '{}' already has {waiting} messages, so restoring it could create duplicates. Use --append to add the \
                 restored messages after them",
                queue.name
            );
        }
        Ok(())
    }

    /// Creates the objects that the broker lacks. Existing ones stay as they are.
    fn declare(&self, stored: &StoredQueues<'_>) -> anyhow::Result<()> {
        let Selection { vhost, queue, .. } = &self.selection;
        let current = self.handles.topology.load_full();
        // The operator would not know that the restored policies and bindings are its own, and could never remove them.
        let is_of_team = stored
            .topology()
            .vhost(vhost)
            .is_some_and(|it| it.belongs_to_tenant());
        ensure!(
            !is_of_team || current.vhost(vhost).is_some(),
            "virtual host '{vhost}' belongs to a tenant, so only the operator can create it. Apply the tenant's Queues and \
             QueueAccesses first"
        );
        let document = missing_definitions(stored.topology(), &current, vhost, queue.as_deref());
        let missing = warren_definitions::read(document.to_string().as_bytes(), None)?;
        let importer = &self.handles.importer;
        let skipped = self
            .runtime
            .block_on(warren_definitions::apply(missing, &self.user, importer))?;
        ensure!(
            skipped.iter().all(|entry| !entry.is_error),
            "failed to declare some objects: {}",
            warren_definitions::report(&skipped).join("; ")
        );
        let declared = self.handles.topology.load_full();
        let omitted = omitted_bindings(stored.topology(), &declared, vhost, queue.as_deref());
        self.report(|report| report.omitted_bindings = omitted);
        Ok(())
    }

    /// Refuses queues that would drop expired and rejected messages now, and did not at the moment.
    fn check_dead_letter_routes(
        &self,
        stored: &StoredQueues<'_>,
        queues: &[Arc<QueueRecord>],
    ) -> anyhow::Result<()> {
        let topology = self.handles.topology.load_full();
        for queue in queues {
            let Some(current) = topology.queue(&queue.vhost, &queue.name) else {
                continue;
            };
            if stored.messages(queue).next().is_none() {
                continue;
            }
            let before = stored.topology().dead_letter_queues(queue);
            if let Some(lost) = before
                .difference(&topology.dead_letter_queues(current))
                .next()
            {
                bail!(
                    "queue '{}' no longer dead-letters to '{lost}', so it may drop expired or rejected messages. Recreate whatever \
                     is missing (its policy or Queue resource, the dead-letter exchange, or the dead-letter queue and its binding), \
                     or add --accept-loss",
                    queue.name
                );
            }
        }
        Ok(())
    }

    /// Refuses a queue whose messages would expire at once, or lists this accepted loss.
    fn check_expired(
        &self,
        stored: &StoredQueues<'_>,
        queue: &QueueRecord,
        time: u64,
    ) -> anyhow::Result<()> {
        let topology = self.handles.topology.load_full();
        let Some(current) = topology.queue(&queue.vhost, &queue.name) else {
            return Ok(());
        };
        let keeps_none = Capacity::of(&topology.settings(current)).has(DropRule::ZeroTtl);
        let expired = stored
            .messages(queue)
            .filter(|it| keeps_none || self.deadline_ms(queue, it).is_some_and(|end| end <= time))
            .count();
        if expired == 0 || queue.delayed_exchange().is_some() {
            return Ok(());
        }
        // A dead-letter queue is no safe place. It can be full, or lead back to this one.
        let loss = format!(
            "{expired} messages in queue '{}' have no TTL left, so they will be dropped or dead-lettered",
            queue.name
        );
        let remedy = if keeps_none {
            "Raise the queue's message-ttl"
        } else {
            "Add --renew-ttl to keep them"
        };
        self.accept_loss(loss, remedy)
    }

    /// Lists a loss, or fails unless the user accepts it.
    fn accept_loss(&self, loss: String, remedy: &str) -> anyhow::Result<()> {
        ensure!(
            self.selection.accept_loss,
            "{loss}. {remedy}, or add --accept-loss"
        );
        self.report(|report| report.lost.push(loss));
        Ok(())
    }

    /// Returns the deadline of a message, unless its time to live begins again.
    fn deadline_ms(&self, queue: &QueueRecord, message: &StoredMessage) -> Option<u64> {
        if self.selection.renew_ttl && queue.delayed_exchange().is_none() {
            return None;
        }
        message.deadline_ms
    }

    /// Publishes the messages of a queue, except the first `skip` ones. `time`: that of the moment.
    fn publish(
        &self,
        stored: &StoredQueues<'_>,
        queue: &QueueRecord,
        time: u64,
        skip: u64,
    ) -> anyhow::Result<()> {
        let mut messages = stored.messages(queue).skip(skip as usize).peekable();
        if messages.peek().is_none() {
            return Ok(());
        }
        let id = self.running_id(queue);
        let mut client = self.runtime.block_on(self.connect(queue))?;
        self.report(|report| report.queues.push(RestoredQueue::new(&queue.name)));
        let mut publisher = Publisher::default();
        while messages.peek().is_some() {
            let mut batch = Batch::default();
            // Even after an error, publish what has been read, so that the report counts it.
            let read = self.read_batch(stored, queue, time, &mut messages, &mut batch);
            let count = batch.messages.len() as u64;
            for message in batch.messages {
                publisher.push(message);
            }
            match self.unless_memory_stays_full(publisher.flush(&mut client, &Unchanged))? {
                Err(ClientError::Lost) => {
                    bail!("the broker closed the restore's connection")
                }
                result => result?,
            }
            let answers = std::iter::from_fn(|| publisher.pop());
            let nacked = answers
                .filter(|(_, answer)| *answer == Answer::Nacked)
                .count();
            ensure!(self.running_id(queue) == id, DELETED);
            // Don't count this batch, so that a resumed restore repeats it.
            ensure!(
                nacked == 0,
                "the queue rejected {nacked} messages, because it is full or was deleted"
            );
            self.report(|report| report.count(count, batch.corrupt));
            read?;
        }
        Ok(self.runtime.block_on(client.close())?)
    }

    /// Reads as many messages as the queue has room for, up to the size of a batch.
    ///
    /// # Errors
    /// Fails if a download fails, or if not even one message fits.
    fn read_batch(
        &self,
        stored: &StoredQueues<'_>,
        queue: &QueueRecord,
        time: u64,
        messages: &mut Peekable<impl Iterator<Item = StoredMessage>>,
        batch: &mut Batch,
    ) -> anyhow::Result<()> {
        let mut capacity = self.capacity(queue)?;
        let is_limited_stream = capacity.has(DropRule::StreamSize);
        let ignores_limit = is_limited_stream && self.selection.accept_loss;
        let mut bytes = 0;
        while batch.messages.len() < BATCH_MESSAGES
            && bytes < BATCH_BYTES
            && let Some(&next) = messages.peek()
        {
            let record_bytes = u64::from(next.location.len);
            let memory = match self
                .handles
                .alarms
                .budget
                .try_charge(Class::Tasks, record_bytes)
            {
                Some(memory) => memory,
                None if batch.messages.is_empty() => self.reserve(record_bytes)?,
                // Publishing this batch may free the memory.
                None => break,
            };
            let Some(original) = stored.read(next.location)? else {
                messages.next();
                batch.corrupt += 1;
                continue;
            };
            let size = if is_limited_stream {
                record_bytes + RECORD_GROWTH
            } else {
                original.body().len() as u64
            };
            if !ignores_limit && capacity.take(1, size).is_err() {
                ensure!(
                    !batch.messages.is_empty(),
                    "the queue has reached its length limit. Raise the limit, or wait for consumers to catch up. For a stream, \
                     --accept-loss drops the oldest messages instead"
                );
                break;
            }
            let message = restored(&original, queue, self.deadline_ms(queue, &next), time)?;
            messages.next();
            bytes += original.size();
            batch.messages.push(message);
            batch.memory.push(memory);
        }
        Ok(())
    }

    /// Returns the free capacity of the live queue with this name.
    fn capacity(&self, queue: &QueueRecord) -> anyhow::Result<Capacity> {
        let topology = self.handles.topology.load_full();
        let current = topology
            .queue(&queue.vhost, &queue.name)
            .context("the queue was deleted")?;
        Ok(Capacity::of(&topology.settings(current)).holding(&self.statistics(queue)?))
    }

    /// Returns the statistics of the live queue with this name.
    fn statistics(&self, queue: &QueueRecord) -> anyhow::Result<QueueStatistics> {
        let topology = self.handles.topology.load_full();
        let current = topology
            .queue(&queue.vhost, &queue.name)
            .context("the queue was deleted")?;
        let statistics = statistics_of(&self.handles, &topology, current);
        self.runtime
            .block_on(statistics)
            .context("the queue was deleted")
    }

    /// Returns the id of the running queue with this name. A queue that is declared again has another one.
    fn running_id(&self, queue: &QueueRecord) -> Option<QueueId> {
        Some(
            self.handles
                .topology
                .load()
                .queue(&queue.vhost, &queue.name)?
                .id,
        )
    }

    /// Waits until the node has the memory for a message.
    fn reserve(&self, bytes: u64) -> anyhow::Result<Charge> {
        self.unless_memory_stays_full(async {
            loop {
                if let Some(reservation) = self.handles.alarms.budget.try_charge(Class::Tasks, bytes) {
                    return Ok(reservation);
                }
                if self.handles.stopping.is_set() {
                    bail!("the broker is shutting down");
                }
                ensure!(
                    bytes < self.handles.alarms.memory().limit / 2,
                    "not enough memory to restore a message of {bytes} bytes. Raise the memory limit"
                );
                sleep(MEMORY_RETRY).await;
            }
        })?
    }

    /// Waits for `work`, but not for the end of a long memory alarm. The restore's own memory may cause it, and block all publishers.
    fn unless_memory_stays_full<T>(&self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        self.runtime.block_on(async {
            let mut work = pin!(work);
            loop {
                if let Ok(result) = timeout(MEMORY_PATIENCE, &mut work).await {
                    return Ok(result);
                }
                ensure!(
                    self.handles.alarms.current().memory().is_none(),
                    "the restore was blocked by a memory alarm, and was aborted to free its memory. Raise the memory limit, or try \
                     again once the alarm has cleared"
                );
            }
        })
    }

    /// Returns a client whose messages go to a queue.
    async fn connect(&self, queue: &QueueRecord) -> anyhow::Result<AmqpClient> {
        let token = full_access(NAME, &queue.vhost).map_err(anyhow::Error::msg)?;
        let identity = Identity::Token(Arc::new(token));
        // The internal queue of a delayed exchange only gets messages through this exchange.
        let is_delayed = queue.delayed_exchange().is_some();
        // Consumers may have received any message between the moment and the accident.
        let options = format!("{KEEP_ADDRESSES}{ALL_REDELIVERED}");
        let options = if is_delayed { "" } else { &options };
        let opened = open_here(&self.handles.amqp, identity, &queue.vhost, NAME, options).await;
        let (mut client, _) = opened.map_err(anyhow::Error::msg)?;
        if !is_delayed {
            // The declaration selects the queue.
            let declare = queue::Declare {
                passive: true,
                ..durable_queue(&queue.name, Table::EMPTY)
            };
            client.declare_queue(declare).await?;
        }
        client.confirm_publishes().await?;
        Ok(client)
    }

    fn report(&self, change: impl FnOnce(&mut Report)) {
        if let Some(report) = self.handles.queue_restore.lock().as_mut() {
            change(report);
        }
    }
}

/// Prepares a message of `queue` for publishing. `deadline_ms` is when it would have expired, or left a delayed exchange,
/// and `time` is the recovery point. Both are Unix times in milliseconds.
fn restored(
    original: &warren_model::Message,
    queue: &QueueRecord,
    deadline_ms: Option<u64>,
    time: u64,
) -> anyhow::Result<Message> {
    let mut message = Message::head_of(original);
    message.body = original.body().to_vec();
    let mut changes = Changes {
        exchange: queue.delayed_exchange().map(Into::into),
        routing_key: Some(original.short_routing_key()),
        ..Changes::default()
    };
    let mut expiration = None;
    match deadline_ms {
        Some(due) if queue.delayed_exchange().is_some() => {
            let delay = i64::try_from(due.saturating_sub(wall_clock_ms()).max(1))?;
            changes.added_headers = TableBuilder::build(|table| {
                table.put("x-delay", delay);
            });
        }
        Some(deadline) => expiration = Some(deadline.saturating_sub(time).to_string()),
        None => {}
    }
    changes.properties.expiration = expiration.as_deref();
    changes.apply(&mut message)?;
    Ok(message)
}
