//! The metadata task. It handles declarations, bindings and deletions one after the other and
//! publishes the topology.
//!
//! The task applies a batch of requests to a working copy and logs their changes as one entry. When
//! the entry is durable, it publishes the new snapshot and sends the answers.
//!
//! The task handles signals of the log while it waits for a shard. The shard may be waiting for
//! disk space, which needs a checkpoint, and a checkpoint needs the metadata's snapshot.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{Span, info};
use warren_amqp::ReplyCode;
use warren_budget::SMALL_OWNER_BYTES;
use warren_config::LimitsConfig;
use warren_model::{Exception, QueueId, ShardId};
use warren_queue::{DeleteConditions, DeleteError, Deleted, ShardInput, ShardSummary};
use warren_resources::alarms::Alarms;
use warren_session::{MetadataAnswer, MetadataRequest};
use warren_telemetry::audit_log::PendingChange;
use warren_telemetry::metrics::{Metrics, Traffic};
use warren_topology::limits::QUEUES_DELETED_AT_ONCE;
use warren_topology::{
    Action, Administration, AdministrationChange, Change, Identity, Outcome, Prepared, QueueRecord,
    Request, Topology,
};

use crate::connections::{Connections, DeletedOwners};
use crate::limits::{FLUSH_ROUNDS, METADATA_REQUESTS_AT_ONCE, SHARDS};
use crate::mailbox::dead_letter_flush::sending_queues;
use crate::mailbox::inbox::{InboxSender, ShardMessage, ShardStopped};
use crate::mailbox::metadata::{Message, MetadataInbox, MetadataResult, PendingRequest};
use crate::mailbox::signal::{Contribution, RaftReport, ShardReport, ShardSignal, ShardState};
use crate::node_log::log::CheckpointTrigger;
use crate::node_log::recovery::{create, topology_limits};
use crate::overload::vhost_quotas::VhostQuotas;
use crate::shard;
use crate::shard::entries::{Entries, WaitingEntry};
use crate::statistics::Statistics;

mod deferred;
mod deletions;
mod reconfiguration;

pub use deferred::DeferredRequests;
use deferred::would_drop_dead_letters;
pub use deletions::PendingDeletions;
use reconfiguration::{Answers, Reconfiguration};

/// The state of the metadata task.
pub struct MetadataTask {
    /// Incoming requests, and the shards' results of queue deletions.
    pub mailbox: MetadataInbox,
    /// The topology with all requested changes.
    pub working: Topology,
    /// The topology with all committed changes.
    pub committed: Topology,
    /// The topology that other tasks read. A queue exists in its shard before it appears here.
    pub published: Arc<ArcSwap<Topology>>,
    /// The open connections, which are notified of quota changes and deleted users or virtual hosts.
    pub connections: Arc<Connections>,
    /// Appends topology changes to the message log and tracks their commit.
    pub entries: Entries,
    /// Out-of-band signals such as commits and checkpoint requests, which the task handles even while
    /// it waits for a shard.
    pub signals: mpsc::UnboundedReceiver<ShardSignal>,
    /// The shards' inboxes by shard number. The first one belongs to the metadata, which does not
    /// use it.
    pub shards: Arc<[InboxSender]>,
    /// The ID of the last delete request sent to a shard, used to match its result. Starts at 0.
    pub last_delete: u64,
    /// Records the topology's memory use and the number of queues declared, created and deleted.
    pub metrics: Metrics,
    /// Provides the current memory use and limit, which restrict how far the topology may grow.
    pub alarms: Arc<Alarms>,
    /// The configured limits, from which the topology's limits are recomputed for each batch.
    pub limits: LimitsConfig,
    /// Changes of policies whose queues do not have all new settings yet.
    pub reconfigurations: VecDeque<Reconfiguration>,
    /// Bulk queue deletions that proceed in steps, so that other requests can run in between.
    pub pending_deletions: PendingDeletions,
    /// Requests waiting for a dead-letter flush, and later requests that must stay behind them.
    pub deferred: DeferredRequests,
    /// Unused and exclusive queues that stay only for their dead letters. Clients know that these queues have ended, so
    /// `published` has no route to them.
    pub closed_queues: BTreeSet<QueueId>,
    /// Tells the checkpoint task when a topology change has been committed.
    pub checkpoint: CheckpointTrigger,
    /// Changes whenever the topology may have other shovels, another migration or other global parameters.
    pub shovel_changes: watch::Sender<()>,
    /// The virtual hosts' byte quotas, reconfigured when a virtual host or the migration changes.
    pub quotas: Arc<VhostQuotas>,
    /// Has the tasks that watch the topology.
    pub statistics: Arc<Statistics>,
}

/// The results of a batch of requests.
#[derive(Default)]
struct Batch {
    /// The encoded changes for the log.
    entry: Vec<u8>,
    /// New queues. Their shards create them before the topology is published, and receive changed
    /// settings at the same time.
    created: Vec<Arc<QueueRecord>>,
    /// Deleted users and virtual hosts, whose connections have to close.
    ended: DeletedOwners,
    /// Answers to send when the entry is durable.
    answers: VecDeque<(oneshot::Sender<MetadataResult>, MetadataResult)>,
    /// Changes to write to the audit log at that time.
    audited: Vec<PendingChange>,
    /// A shovel, the permissions of a user, a global parameter or the migration were created, changed or deleted.
    changes_shovels: bool,
    /// A virtual host was created, changed or deleted, or a migration may have changed its limits.
    changes_vhosts: bool,
    /// Answers to send when the queues have the settings of changed policies.
    after_policies: Answers,
    /// Number of unused queues that the batch has examined.
    unused: usize,
    /// The queues that are sending dead letters, if a request has needed them.
    sending: Option<Vec<QueueId>>,
}

/// The result of one attempt at a request.
enum Progress {
    Answered(MetadataResult),
    /// The request has changed nothing, and needs a flush of these queues.
    AwaitsDeadLetters(Vec<Arc<QueueRecord>>),
}

/// The user who requested a change, and the span of the request.
type Asker<'a> = (&'a Identity, &'a Span);

/// The error if the log or a shard has stopped, which also ends this task.
struct Stopped;

impl MetadataTask {
    /// Runs until the node stops.
    pub async fn run(mut self) {
        let mut messages = Vec::new();
        while self.handle_next(&mut messages).await.is_ok() {}
        info!("the node is stopping; stopping the metadata task");
    }

    async fn handle_next(&mut self, messages: &mut Vec<Message>) -> Result<(), Stopped> {
        self.reconfigure().await?;
        let mut deletions = self.pending_deletions.next_step();
        if !deletions.is_empty() {
            self.handle_batch(&mut deletions).await?;
        }
        let has_more = !self.reconfigurations.is_empty() || !self.pending_deletions.is_empty();
        tokio::select! {
            biased;
            signal = self.signals.recv() => self.signal(signal).map(drop),
            resumed = self.deferred.resume() => self.handle_batch(&mut resumed?).await,
            count = self.mailbox.messages.recv_many(messages, METADATA_REQUESTS_AT_ONCE) => match count {
                0 => Err(Stopped),
                _ => {
                    deletions::receive_behind_unused(&mut self.mailbox.messages, messages);
                    self.handle_batch(messages).await
                }
            },
            () = tokio::task::yield_now(), if has_more => Ok(()),
        }
    }

    async fn handle_batch(&mut self, messages: &mut Vec<Message>) -> Result<(), Stopped> {
        let mut batch = Batch::default();
        // The memory limit changes when the pod is resized.
        let limits = topology_limits(&self.limits, self.alarms.memory().limit);
        self.working.set_limits(limits);
        let before = self.working.clone();
        for message in messages.drain(..) {
            self.handle_message(message, &mut batch).await?;
        }
        if !batch.entry.is_empty() {
            self.log(std::mem::take(&mut batch.entry)).await?;
        }
        for queue in batch
            .created
            .iter()
            .chain(&self.working.queues_toggled_since(&before))
        {
            self.create_in_shard(queue).await?;
        }
        // From here on, sessions route to the new queues. Their shards have created them above.
        self.published.store(Arc::new(
            self.working.without_routes_to(&self.closed_queues),
        ));
        if self.working.version() != before.version() {
            self.statistics.notify_watchers(ShardId::METADATA);
        }
        self.metrics
            .topology_memory
            .set(self.working.memory_bytes() as i64);
        if batch.changes_shovels {
            self.shovel_changes.send_replace(());
        }
        if batch.changes_vhosts {
            self.quotas.configure(&self.working, &self.connections);
        }
        // Publishers of these virtual hosts have no routes any more.
        for vhost in &batch.ended.vhosts {
            self.forget_publishers(vhost).await?;
        }
        self.connections.notify_deleted(batch.ended);
        batch.audited.into_iter().for_each(PendingChange::log);
        for (reply, answer) in batch.answers {
            // The connection may have closed.
            let _ = reply.send(answer);
        }
        if !batch.after_policies.is_empty() {
            self.plan_reconfiguration(before, batch.after_policies);
        }
        Ok(())
    }

    async fn handle_message(&mut self, message: Message, batch: &mut Batch) -> Result<(), Stopped> {
        if let Message::Request(pending) = &message
            && let MetadataRequest::Topology(request) = &*pending.request
            && let Some(unused) = self.pending_deletions.take_declared(request, &self.working)
        {
            self.delete_unused(unused, false, batch).await?;
        }
        match self.deferred.keep_in_order(message, &self.working) {
            Some(Message::Request(pending)) => self.handle_request(pending, batch).await?,
            Some(Message::QueueUnused(queue)) if batch.unused < QUEUES_DELETED_AT_ONCE => {
                batch.unused += 1;
                self.delete_unused(queue, false, batch).await?;
            }
            Some(Message::QueueUnused(queue)) => self.pending_deletions.add_unused(queue),
            Some(Message::UnusedQueueFlushed(queue)) => {
                // The queue may have ended with its virtual host, and another one may have its id.
                let is_flushed = self.closed_queues.contains(&queue);
                self.delete_unused(queue, is_flushed, batch).await?;
            }
            Some(Message::UnusedQueueStalled(id)) => {
                self.closed_queues.remove(&id);
                self.working.invalidate_routes();
                if let Some(queue) = self.working.queue_by_id(id).cloned() {
                    self.keep_unused(&queue).await?;
                }
            }
            None => {}
        }
        Ok(())
    }

    async fn handle_request(
        &mut self,
        mut pending: PendingRequest,
        batch: &mut Batch,
    ) -> Result<(), Stopped> {
        match self.prepare(&pending, batch).await? {
            Progress::AwaitsDeadLetters(queues) => {
                self.deferred
                    .defer_request(pending, queues, &self.working, &self.shards);
            }
            Progress::Answered(answer) if is_partial(&answer) => {
                // The next step deletes other queues.
                pending.flush_rounds = 0;
                self.pending_deletions.repeat(pending);
            }
            Progress::Answered(answer) if changes_queue_settings(&pending.request) => {
                batch.after_policies.push((pending.reply, answer));
            }
            Progress::Answered(answer) => batch.answers.push_back((pending.reply, answer)),
        }
        Ok(())
    }

    async fn prepare(
        &mut self,
        pending: &PendingRequest,
        batch: &mut Batch,
    ) -> Result<Progress, Stopped> {
        match &*pending.request {
            MetadataRequest::Topology(request) => {
                self.change_topology(request, pending, batch).await
            }
            MetadataRequest::DeleteQueue {
                connection,
                identity,
                vhost,
                name,
                conditions,
            } => {
                let queue =
                    match self
                        .working
                        .prepare_delete_queue(identity, vhost, name, *connection)
                    {
                        Ok(Some(queue)) => queue,
                        Ok(None) => return Ok(Progress::Answered(Ok(MetadataAnswer::Deleted(0)))),
                        Err(exception) => return Ok(Progress::Answered(Err(exception))),
                    };
                // A deletion flushes only queues whose dead letters it would drop.
                let mut unflushed = pending.unflushed.iter();
                if let Some(source) = unflushed.find_map(|id| self.working.queue_by_id(*id)) {
                    return Ok(Progress::Answered(Err(would_drop_dead_letters(source))));
                }
                if pending.flush_rounds == 0 {
                    let sources = self.sources_to_flush(&queue, *conditions, batch).await?;
                    if !sources.is_empty() {
                        return Ok(Progress::AwaitsDeadLetters(sources));
                    }
                }
                let conditions = DeleteConditions {
                    no_dead_letters: pending.flush_rounds < FLUSH_ROUNDS,
                    ..*conditions
                };
                self.delete_queue(queue, (identity, &pending.span), conditions, batch)
                    .await
            }
        }
    }

    async fn change_topology(
        &mut self,
        request: &Request,
        pending: &PendingRequest,
        batch: &mut Batch,
    ) -> Result<Progress, Stopped> {
        let prepared = match self.check(request) {
            Ok(prepared) => prepared,
            Err(exception) => return Ok(Progress::Answered(Err(exception))),
        };
        let losing = self.working.queues_losing_routes(
            &request.vhost,
            &prepared.changes,
            &pending.unflushed,
        );
        if let Some(source) = losing.first() {
            return Ok(Progress::Answered(Err(would_drop_dead_letters(source))));
        }
        if pending.flush_rounds < FLUSH_ROUNDS
            && self.working.may_reroute_dead_letters(request, &prepared)
        {
            let sending = self.sending_queues(batch).await?;
            let queues = self.working.rerouted_queues(request, &prepared, sending);
            if !queues.is_empty() {
                for queue in prepared.outcome.released() {
                    self.close_queue(queue.id);
                }
                return Ok(Progress::AwaitsDeadLetters(queues));
            }
        }
        if let Outcome::Queue(_) = &prepared.outcome {
            self.metrics.add(&Traffic {
                queues_declared: 1,
                ..Traffic::default()
            });
        }
        for queue in prepared.outcome.released() {
            self.delete_in_shard(queue.shard, queue.id, DeleteConditions::default())
                .await?
                .ok();
        }
        self.apply(
            &prepared.changes,
            Some((&request.identity, &pending.span)),
            batch,
        )
        .await?;
        Ok(Progress::Answered(Ok(MetadataAnswer::Outcome(
            prepared.outcome,
        ))))
    }

    /// Returns the changes for a request, unless it is invalid or memory is short.
    fn check(&mut self, request: &Request) -> Result<Prepared, Exception> {
        self.pending_deletions.check(request)?;
        let prepared = self.working.prepare(request)?;
        let level = self.alarms.memory();
        if level.committed() >= level.hard_stop()
            && prepared.changes.iter().any(is_growth)
            && let Some(vhost) = self.working.vhost(&request.vhost)
            && vhost.memory_bytes() >= SMALL_OWNER_BYTES
        {
            let reason = format!(
                "the node is near its memory limit, and this virtual host's exchanges, queues and bindings already take {} bytes; \
                 consume messages, delete unused objects, or increase the memory limit",
                vhost.memory_bytes()
            );
            return Err(Exception::channel(ReplyCode::PreconditionFailed, reason));
        }
        Ok(prepared)
    }

    /// Returns the queues that are sending dead letters. The shards answer once for each batch.
    async fn sending_queues<'b>(&mut self, batch: &'b mut Batch) -> Result<&'b [QueueId], Stopped> {
        if batch.sending.is_none() {
            let shards = Arc::clone(&self.shards);
            batch.sending = Some(self.wait_for_shard(sending_queues(&shards)).await?);
        }
        Ok(batch.sending.as_deref().unwrap_or_default())
    }

    /// Returns the queues whose dead letters have to arrive before a client deletes `queue`.
    async fn sources_to_flush(
        &mut self,
        queue: &QueueRecord,
        conditions: DeleteConditions,
        batch: &mut Batch,
    ) -> Result<Vec<Arc<QueueRecord>>, Stopped> {
        let changes = self.working.prepare_removal(queue.id);
        let deletes_exchange = changes.len() > 1;
        let passes_messages_on = self.working.dead_letter(queue).is_some();
        if !(deletes_exchange || passes_messages_on || conditions.empty || conditions.no_messages) {
            // They would be deleted with the queue.
            return Ok(Vec::new());
        }
        let sending = self.sending_queues(batch).await?;
        Ok(self
            .working
            .queues_losing_routes(&queue.vhost, &changes, sending))
    }

    fn close_queue(&mut self, id: QueueId) {
        self.closed_queues.insert(id);
        self.working.invalidate_routes();
    }

    async fn delete_queue(
        &mut self,
        queue: Arc<QueueRecord>,
        asker: Asker<'_>,
        conditions: DeleteConditions,
        batch: &mut Batch,
    ) -> Result<Progress, Stopped> {
        // A queue of this batch is not in its shard yet, so it has no messages or consumers.
        let in_shard = batch.created.iter().all(|created| created.id != queue.id);
        let deleted = if in_shard {
            self.delete_in_shard(queue.shard, queue.id, conditions)
                .await?
        } else {
            Ok(0)
        };
        let answer = match deleted {
            Ok(count) => {
                self.apply(&self.working.prepare_removal(queue.id), Some(asker), batch)
                    .await?;
                Ok(MetadataAnswer::Deleted(count))
            }
            Err(DeleteError::InUse) => Err(refused(&queue, "in use")),
            Err(DeleteError::NotEmpty) => Err(refused(&queue, "not empty")),
            Err(DeleteError::SendsDeadLetters) => {
                return Ok(Progress::AwaitsDeadLetters(vec![queue]));
            }
        };
        Ok(Progress::Answered(answer))
    }

    async fn delete_unused(
        &mut self,
        id: QueueId,
        is_flushed: bool,
        batch: &mut Batch,
    ) -> Result<(), Stopped> {
        let Some(queue) = self.working.queue_by_id(id).cloned() else {
            return Ok(());
        };
        if !is_flushed && queue.is_logged() && self.working.settings(&queue).expires.is_some() {
            // It may be a retry queue that other queues' dead letters have yet to pass through.
            let sources = self
                .sources_to_flush(&queue, DeleteConditions::default(), batch)
                .await?;
            if sources.iter().any(|source| source.id != id) {
                return self.keep_unused(&queue).await;
            }
        }
        // The queue stays if a client has used it since, unless it has been closed for a flush.
        let conditions = DeleteConditions {
            still_unused: !is_flushed,
            no_dead_letters: !is_flushed,
            ..DeleteConditions::default()
        };
        match self.delete_in_shard(queue.shard, id, conditions).await? {
            Ok(_) => {
                self.apply(&self.working.prepare_removal(id), None, batch)
                    .await?
            }
            Err(DeleteError::SendsDeadLetters) => {
                self.close_queue(id);
                let message = Message::UnusedQueueFlushed(id);
                self.deferred
                    .defer(message, vec![queue], &self.working, &self.shards);
            }
            Err(DeleteError::InUse | DeleteError::NotEmpty) => {}
        }
        Ok(())
    }

    /// Leaves an unused queue in place until it expires again, or until its next consumer has left.
    async fn keep_unused(&mut self, queue: &QueueRecord) -> Result<(), Stopped> {
        info!(
            vhost = &*queue.vhost,
            queue = &*queue.name,
            "keeping an unused queue, because deleting it would drop dead letters"
        );
        let restart = ShardInput::RestartExpiry { queue: queue.id };
        self.send(queue.shard, restart).await
    }

    /// Applies changes to the working copy. `asker`: `None` for changes by the node itself.
    async fn apply(
        &mut self,
        changes: &[Change],
        asker: Option<Asker<'_>>,
        batch: &mut Batch,
    ) -> Result<(), Stopped> {
        for change in changes {
            if let Some((identity, span)) = asker {
                batch
                    .audited
                    .extend(PendingChange::new(identity, span, change, &self.working));
            }
            if let Change::DeleteQueue { id, .. } = change {
                self.end_store(*id, batch).await?;
            }
            if change.is_logged() {
                change.encode(&mut batch.entry);
            }
            match change {
                Change::Administration(AdministrationChange::DeleteUser { name }) => {
                    batch.ended.users.push(Arc::clone(name));
                }
                Change::Administration(AdministrationChange::DeleteVhost { name }) => {
                    batch.ended.vhosts.push(Arc::clone(name));
                    batch.changes_shovels = true;
                    batch.changes_vhosts = true;
                }
                Change::Administration(AdministrationChange::PutVhost(_)) => {
                    batch.changes_vhosts = true;
                }
                Change::Administration(
                    AdministrationChange::PutShovel(_)
                    | AdministrationChange::DeleteShovel { .. }
                    | AdministrationChange::PutPermissions(_)
                    | AdministrationChange::DeletePermissions { .. }
                    | AdministrationChange::PutGlobalParameter { .. }
                    | AdministrationChange::DeleteGlobalParameter { .. },
                ) => batch.changes_shovels = true,
                Change::Administration(AdministrationChange::SetMigration(_)) => {
                    batch.changes_shovels = true;
                    batch.changes_vhosts = true;
                }
                Change::CreateQueue(queue) => {
                    self.metrics.add(&Traffic {
                        queues_created: 1,
                        ..Traffic::default()
                    });
                    batch.created.push(queue.clone());
                }
                Change::DeleteQueue { id, .. } => {
                    self.metrics.add(&Traffic {
                        queues_deleted: 1,
                        ..Traffic::default()
                    });
                    self.closed_queues.remove(id);
                    batch.created.retain(|created| created.id != *id);
                }
                _ => {}
            }
            self.working.apply(change);
        }
        Ok(())
    }

    /// Deletes the internal queue of a delayed exchange from its shard, because it ends with its
    /// exchange. Other queues have already been deleted from their shards.
    async fn end_store(&mut self, id: QueueId, batch: &Batch) -> Result<(), Stopped> {
        let store = self
            .working
            .queue_by_id(id)
            .filter(|queue| queue.delayed_exchange().is_some())
            .cloned();
        if let Some(store) = store
            && batch.created.iter().all(|created| created.id != id)
        {
            self.delete_in_shard(store.shard, id, DeleteConditions::default())
                .await?
                .ok();
        }
        Ok(())
    }

    /// Logs an entry and waits until it is committed.
    async fn log(&mut self, entry: Vec<u8>) -> Result<(), Stopped> {
        if let Err(error) = self
            .entries
            .send(WaitingEntry::Metadata(Bytes::from(entry)))
        {
            shard::stop(ShardId::METADATA, &error);
            return Err(Stopped);
        }
        loop {
            let signal = self.signals.recv().await;
            if self.signal(signal)? {
                return Ok(());
            }
        }
    }

    /// Handles a signal of the log, and returns whether an entry was committed. `None`: the log has
    /// stopped.
    fn signal(&mut self, signal: Option<ShardSignal>) -> Result<bool, Stopped> {
        match signal.ok_or(Stopped)? {
            ShardSignal::Committed(record) => {
                self.entries.commit(record.id);
                // At most one entry is uncommitted, and it contains all changes of the working copy.
                self.committed = self.working.clone();
                self.checkpoint.topology_changed();
                return Ok(true);
            }
            ShardSignal::Writable => self.entries.retry().map_err(|_| Stopped)?,
            // The metadata has no messages.
            ShardSignal::Compact(_)
            | ShardSignal::Checkpointed(_)
            | ShardSignal::Statistics(..)
            | ShardSignal::Drain { .. }
            | ShardSignal::LoadAndPeek(_)
            | ShardSignal::Peek(_)
            | ShardSignal::Discard(..)
            | ShardSignal::Tail(..)
            | ShardSignal::Sample(_)
            | ShardSignal::Loaded(_)
            | ShardSignal::PageOut(_)
            | ShardSignal::RemoveCorrupt(_) => {}
            ShardSignal::Summary(reply) => {
                let raft = RaftReport {
                    committed: self.entries.committed(),
                    ..RaftReport::default()
                };
                // The requester may have stopped waiting.
                let _ = reply.send(ShardReport {
                    shard: ShardId::METADATA,
                    summary: ShardSummary::default(),
                    raft,
                });
            }
            ShardSignal::Checkpoint(reply) => {
                let state = ShardState::Metadata(Bytes::from(self.committed.snapshot()));
                // The checkpoint task may have ended early.
                let _ = reply.send(Contribution {
                    shard: ShardId::METADATA,
                    last: self.entries.committed(),
                    state,
                });
            }
        }
        Ok(false)
    }

    async fn create_in_shard(&mut self, queue: &QueueRecord) -> Result<(), Stopped> {
        self.send(queue.shard, create(queue, &self.working)).await
    }

    async fn forget_publishers(&mut self, vhost: &Arc<str>) -> Result<(), Stopped> {
        for shard in 1..=SHARDS.get() {
            let vhost = Arc::clone(vhost);
            self.send(ShardId(shard), ShardInput::ForgetPublishers { vhost })
                .await?;
        }
        Ok(())
    }

    async fn delete_in_shard(
        &mut self,
        shard: ShardId,
        queue: QueueId,
        conditions: DeleteConditions,
    ) -> Result<Deleted, Stopped> {
        self.last_delete += 1;
        let request = self.last_delete;
        self.send(
            shard,
            ShardInput::Delete {
                queue,
                conditions,
                request,
            },
        )
        .await?;
        loop {
            tokio::select! {
                answer = self.mailbox.deleted.recv() => {
                    let (answered, deleted) = answer.ok_or(Stopped)?;
                    if answered == request {
                        return Ok(deleted);
                    }
                }
                signal = self.signals.recv() => drop(self.signal(signal)?),
            }
        }
    }

    async fn send(&mut self, shard: ShardId, input: ShardInput) -> Result<(), Stopped> {
        let sender = self
            .shards
            .get(usize::from(shard.0))
            .ok_or(Stopped)?
            .clone();
        self.wait_for_shard(sender.send(ShardMessage::Inputs(vec![input])))
            .await
    }

    /// Handles signals of the log until `call` ends.
    async fn wait_for_shard<T>(
        &mut self,
        call: impl Future<Output = Result<T, ShardStopped>>,
    ) -> Result<T, Stopped> {
        tokio::pin!(call);
        loop {
            tokio::select! {
                result = &mut call => return result.map_err(|_| Stopped),
                signal = self.signals.recv() => drop(self.signal(signal)?),
            }
        }
    }
}

/// Returns whether a change needs memory until a client deletes the object.
fn is_growth(change: &Change) -> bool {
    matches!(
        change,
        Change::CreateExchange(_) | Change::CreateQueue(_) | Change::Bind(_)
    )
}

/// Returns whether more queues have to be deleted for a request.
fn is_partial(answer: &MetadataResult) -> bool {
    matches!(
        answer,
        Ok(MetadataAnswer::Outcome(Outcome::PartlyReleased(_)))
    )
}

/// Returns whether a request may change the settings of all queues in a virtual host.
fn changes_queue_settings(request: &MetadataRequest) -> bool {
    let MetadataRequest::Topology(Request { action, .. }) = request else {
        return false;
    };
    action.changes_policies()
        || matches!(action, Action::Administer(Administration::SetMigration(_)))
}

/// Returns RabbitMQ's error for a `queue.delete` whose condition is not met.
fn refused(queue: &QueueRecord, reason: &str) -> Exception {
    let text = format!("queue '{}' in vhost '{}' {reason}", queue.name, queue.vhost);
    Exception::channel(ReplyCode::PreconditionFailed, text)
}
