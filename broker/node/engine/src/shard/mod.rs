//! The task that drives a shard. It passes inputs to the shard's state machine, entries to the
//! message log, and events to connections.

mod dead_letter_admission;
pub mod dead_letters;
pub mod drains;
pub mod entries;

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::{error, info, warn};
use warren_model::{QueueId, ShardId};
use warren_platform::logging;
use warren_platform::timer::Timer;
use warren_queue::{Flushed, MessageId, PublishBatch, Shard, ShardInput, ShardOutput};
use warren_replication::{Member, SharedMember};
use warren_resources::alarms::{AlarmSet, Alarms};
use warren_resources::clock::Clock;
use warren_resources::clock::downtime::Downtime;
use warren_storage::{AppendedRecord, Kind};
use warren_telemetry::metrics::Metrics;
use warren_topology::Topology;

use crate::connections::Connections;
use crate::consensus::Consensus;
use crate::limits::{LONGEST_SLEEP, PAGING_WAIT, SETTLE_DELAY, SHARD_BATCHES_AT_ONCE};
use crate::mailbox::inbox::{Inbox, ShardMessage};
use crate::mailbox::metadata::{Deletions, MetadataHandle};
use crate::mailbox::signal::{
    Compaction, Contribution, RaftReport, ShardReport, ShardSignal, ShardState,
};
use crate::mailbox::tail::TailSender;
use crate::node_log::body_reader::LogBodyReader;
use crate::node_log::corruption_report::CorruptionReport;
use crate::node_log::log::{NodeLog, location};
use crate::overload::large_messages::Reservations;
use crate::overload::vhost_quotas::VhostQuotas;
use crate::paging::{Paging, PagingState};
use crate::shard::entries::{Entries, SendError, WaitingEntry};
use crate::statistics::Statistics;

/// A shard with its log, its channels and its timers.
pub struct ShardTask {
    id: ShardId,
    shard: Shard,
    entries: Entries,
    bodies: LogBodyReader,
    inputs: Inbox,
    signals: mpsc::UnboundedReceiver<ShardSignal>,
    clock: Clock,
    downtime: Downtime,
    /// The part of `downtime` by which the shard has already postponed its timeouts, in milliseconds.
    postponed_ms: u64,
    connections: Arc<Connections>,
    metadata: MetadataHandle,
    deletions: Deletions,
    statistics: Arc<Statistics>,
    metrics: Metrics,
    /// Maximum bytes waiting for the message log. Beyond this, the task stops receiving inputs.
    waiting_bytes: usize,
    /// During a disk alarm, the task receives all inputs, because they include acknowledgements
    /// that free disk space.
    alarm_set: watch::Receiver<AlarmSet>,
    alarms: Arc<Alarms>,
    /// Requesters that wait until the log contains all earlier inputs.
    draining: Vec<oneshot::Sender<()>>,
    /// Requesters that wait for the dead letters of a queue, by the number of their flush.
    flushes: BTreeMap<u64, oneshot::Sender<Flushed>>,
    last_flush: u64,
    /// Compactions that are being written, oldest first.
    compactions: VecDeque<Arc<Compaction>>,
    /// When pending settlements are written even if no urgent command has arrived.
    settle_at: Option<Instant>,
    timer: Timer,
    /// The times at which uncommitted entries were proposed, oldest first.
    proposed: VecDeque<Instant>,
    /// The time from proposal to commit of the last entry.
    commit_latency: Duration,
    /// Index of the last record in a checkpoint.
    snapshot: u64,
    /// Replies that wait for a [`ShardInput::Mark`], oldest first.
    after_commit: VecDeque<AfterCommit>,
    /// The readers that are watching a queue's incoming messages.
    tails: Vec<(QueueId, TailSender)>,
    consensus: Consensus,
    corruption: CorruptionReport,
    topology: Arc<ArcSwap<Topology>>,
    quotas: Arc<VhostQuotas>,
    paging: Arc<Paging>,
    paging_state: PagingState,
    /// This shard's contribution to the node's backlog reserve.
    backlog_reserve: u64,
}

/// A reply that must not be sent before the state it describes is committed.
enum AfterCommit {
    Snapshot(mpsc::UnboundedSender<Contribution>, Contribution),
    Discard(oneshot::Sender<Vec<MessageId>>, Vec<MessageId>),
}

/// The parts of a shard task that belong to this shard alone.
pub struct ShardParts {
    /// The shard's number, which tags its records in the message log.
    pub id: ShardId,
    /// The state machine that holds the shard's queues.
    pub shard: Shard,
    /// Sends the shard's entries to the log, and counts the uncommitted ones.
    pub entries: Entries,
    /// Inputs from connections and other tasks. The task stops reading them while too much is waiting for the log.
    pub inputs: Inbox,
    /// Log results and control requests, such as for a checkpoint. They take priority over `inputs`.
    pub signals: mpsc::UnboundedReceiver<ShardSignal>,
    /// Passes the results of queue deletions to the metadata task.
    pub deletions: Deletions,
    /// Pages out messages to free memory. Unlike the other parts, it is shared by all shards.
    pub paging: Arc<Paging>,
}

/// The parts of the node that all shard tasks use.
pub struct ShardHandles {
    /// The current topology, used to look up queues when reporting dropped messages.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Tells the metadata task about unused queues.
    pub metadata: MetadataHandle,
    /// Passes the shards' events to connections, and tracks the memory available for deliveries.
    pub connections: Arc<Connections>,
    /// Provides the memory limit, the memory budget and the state of the resource alarms.
    pub alarms: Arc<Alarms>,
    /// The queue clock, which timestamps entries and drives message expiry.
    pub clock: Clock,
    /// The leader's total downtime, by which shards postpone their timeouts.
    pub downtime: Downtime,
    /// Notified of shard activity, so that it can sample busy shards and wake watchers.
    pub statistics: Arc<Statistics>,
    /// Records the commit latency of entries.
    pub metrics: Metrics,
    /// Reports messages that queues drop because they are corrupt on disk.
    pub corruption: CorruptionReport,
    /// Counts the copies that queues of subscribers reject.
    pub quotas: Arc<VhostQuotas>,
    /// The setting `claim_timeout_ms`.
    pub claim_timeout_ms: u64,
}

impl ShardTask {
    /// Assembles the task for a shard that writes to `log`. Call [`Self::run`] to start it.
    pub fn new(parts: ShardParts, log: &NodeLog, handles: &ShardHandles) -> Self {
        let ShardParts {
            id,
            mut shard,
            entries,
            inputs,
            signals,
            deletions,
            paging,
        } = parts;
        shard.set_claim_timeout(handles.claim_timeout_ms);
        Self {
            id,
            shard,
            entries,
            bodies: log
                .bodies(id)
                .with_reservations(Reservations::new(&handles.alarms.budget)),
            inputs,
            signals,
            clock: handles.clock.clone(),
            downtime: handles.downtime.clone(),
            postponed_ms: 0,
            connections: handles.connections.clone(),
            metadata: handles.metadata.clone(),
            deletions,
            statistics: handles.statistics.clone(),
            metrics: handles.metrics.clone(),
            waiting_bytes: log.bounds.waiting_bytes,
            alarm_set: handles.alarms.subscribe(),
            alarms: handles.alarms.clone(),
            draining: Vec::new(),
            flushes: BTreeMap::new(),
            last_flush: 0,
            compactions: VecDeque::new(),
            settle_at: None,
            timer: Timer::new(),
            proposed: VecDeque::new(),
            commit_latency: Duration::ZERO,
            snapshot: 0,
            after_commit: VecDeque::new(),
            tails: Vec::new(),
            consensus: log.consensus.clone(),
            corruption: handles.corruption.clone(),
            topology: handles.topology.clone(),
            quotas: handles.quotas.clone(),
            paging,
            paging_state: PagingState::Idle,
            backlog_reserve: 0,
        }
    }

    /// Runs until the node drops the sending ends or the log stops.
    pub async fn run(mut self) {
        let mut output = ShardOutput::default();
        let mut messages = Vec::with_capacity(SHARD_BATCHES_AT_ONCE);
        // Messages may have expired while the node was down.
        self.tick(&mut output);
        self.send_output(&mut output);
        loop {
            let accepts_inputs = self.accepts_inputs();
            let wake_at = self.wake_at();
            tokio::select! {
                // Handle log results first: they confirm messages and let the next entry be sent.
                biased;
                signal = self.signals.recv() => match signal.map(|signal| self.handle_signal(signal, &mut output)) {
                    Some(Ok(())) => {}
                    Some(Err(error)) => return stop(self.id, &error),
                    None => return,
                },
                count = self.inputs.recv_many(&mut messages, SHARD_BATCHES_AT_ONCE), if accepts_inputs => match count {
                    0 => return,
                    _ => self.handle_messages(&mut messages, &mut output),
                },
                _ = self.alarm_set.changed(), if !accepts_inputs => {}
                () = self.timer.wait_until(wake_at) => self.tick(&mut output),
            }
            self.send_output(&mut output);
            self.inputs.lagging.set(self.shard.lagging_queues());
            if let Err(error) = self.propose() {
                return stop(self.id, &error);
            }
            self.page_out();
            if self.shard.is_flushed() {
                // The requester may have stopped waiting.
                for reply in self.draining.drain(..) {
                    let _ = reply.send(());
                }
            }
        }
    }

    fn accepts_inputs(&self) -> bool {
        let waiting_bytes = self.shard.waiting_bytes() + self.shard.deferred_bytes();
        let is_behind =
            waiting_bytes >= self.waiting_bytes || self.paging_state == PagingState::WaitsForDisk;
        !is_behind || self.alarm_set.borrow().disk().is_some()
    }

    /// Updates the node's sum, which the memory alarm reads.
    fn report_backlog_reserve(&mut self) {
        let reserve = self.shard.backlog_reserve();
        let before = mem::replace(&mut self.backlog_reserve, reserve);
        if reserve != before {
            self.alarms.replace_backlog_reserve(before, reserve);
        }
    }

    /// Moves transient messages to disk if memory is short.
    fn page_out(&mut self) {
        self.paging_state = match self.paging.allowance() {
            Some(allowance) => self.paging.page_out(&mut self.shard, allowance),
            None => PagingState::Idle,
        };
    }

    /// Returns when the shard next needs to wake: for delayed settlements, a queue deadline or more
    /// paging. Returns `None` if it is idle.
    fn wake_at(&self) -> Option<Instant> {
        let due = self.shard.next_deadline().map(|at_ms| {
            let wait = Duration::from_millis(at_ms.saturating_sub(self.clock.unix_millis()));
            Instant::now() + wait.min(LONGEST_SLEEP)
        });
        let paging = match self.paging_state {
            PagingState::Idle => None,
            PagingState::Unfinished => Some(Instant::now()),
            PagingState::WaitsForDisk => Some(Instant::now() + PAGING_WAIT),
        };
        self.settle_at.into_iter().chain(due).chain(paging).min()
    }

    fn tick(&mut self, output: &mut ShardOutput) {
        let output_memory = &self.connections.output_memory;
        self.shard.set_delivery_room(output_memory.room());
        let alarms = *self.alarm_set.borrow();
        self.shard.set_memory_alarm(alarms.memory().is_some());
        // In this order, a stall between the two readings can't be in the clock but missing from the downtime.
        let now_ms = self.clock.unix_millis();
        let downtime_ms = self.downtime.millis();
        if downtime_ms > self.postponed_ms {
            self.shard
                .postpone_client_timeouts(downtime_ms - self.postponed_ms);
            self.postponed_ms = downtime_ms;
        }
        self.shard.tick(now_ms, &mut self.bodies, output);
    }

    fn handle_messages(&mut self, messages: &mut Vec<ShardMessage>, output: &mut ShardOutput) {
        self.tick(output);
        for message in messages.drain(..) {
            match message {
                ShardMessage::Inputs(inputs) => {
                    for input in inputs {
                        if !self.tails.is_empty()
                            && let ShardInput::Publish(batch) = &input
                        {
                            self.copy_to_tails(batch);
                        }
                        self.shard.handle(input, &mut self.bodies, output);
                    }
                }
                ShardMessage::Drain(reply) => self.draining.push(reply),
                ShardMessage::SendingQueues(reply) => {
                    // The requester may have stopped waiting.
                    let _ = reply.send(self.shard.sending_queues().collect());
                }
                ShardMessage::FlushDeadLetters {
                    queue,
                    timeout_ms,
                    reply,
                } => {
                    self.last_flush += 1;
                    let request = self.last_flush;
                    self.flushes.insert(request, reply);
                    let flush = ShardInput::FlushDeadLetters {
                        queue,
                        request,
                        timeout_ms,
                    };
                    self.shard.handle(flush, &mut self.bodies, output);
                }
            }
        }
        self.statistics.notify_watchers(self.id);
    }

    fn handle_signal(
        &mut self,
        signal: ShardSignal,
        output: &mut ShardOutput,
    ) -> Result<(), SendError> {
        match signal {
            ShardSignal::Compact(compaction) => self.compactions.push_back(compaction),
            // The requester may have stopped waiting.
            ShardSignal::Summary(reply) => drop(reply.send(self.report())),
            ShardSignal::Statistics(filter, reply) => {
                self.tick(output);
                let mut statistics = self.shard.statistics(&filter);
                if filter.head_timestamps {
                    self.shard
                        .add_head_timestamps(&mut statistics, &mut self.bodies);
                }
                drop(reply.send(statistics));
            }
            ShardSignal::Drain {
                connections,
                scope,
                drained,
                reply,
            } => {
                self.tick(output);
                let held =
                    self.shard
                        .drain(&connections, &scope, drained, &mut self.bodies, output);
                let is_open = |connection| self.connections.contains(connection);
                let _ = reply.send(held + self.shard.absent_claimants(&*scope, is_open));
            }
            ShardSignal::LoadAndPeek(request) => {
                let locations = self.shard.peek_locations(request.queue, &request.range);
                self.bodies.load_then(locations, ShardSignal::Peek(request));
            }
            ShardSignal::Peek(request) => {
                self.tick(output);
                let peeked = self
                    .shard
                    .peek(request.queue, &request.range, &mut self.bodies);
                drop(request.reply.send(peeked));
            }
            ShardSignal::Discard(queue, ids, reply) => {
                self.tick(output);
                let missing = self.shard.discard(queue, &ids, &mut self.bodies, output);
                self.reply_after_commit(AfterCommit::Discard(reply, missing), output);
            }
            ShardSignal::Tail(queue, tail) => {
                self.tails.retain(|(_, tail)| !tail.is_closed());
                self.tails.push((queue, tail));
            }
            ShardSignal::Sample(reply) => {
                self.tick(output);
                drop(reply.send(self.shard.sample()));
            }
            ShardSignal::Committed(record) if record.tag.kind == Kind::Compaction => {
                if let Some(compaction) = self.compactions.pop_front() {
                    compaction.apply(location(record.position), &mut self.shard);
                }
                self.entries.note_applied(record.id);
            }
            ShardSignal::Committed(record) => self.apply_entry(&record, output),
            ShardSignal::PageOut(allowance) => {
                // An idle shard learns of a memory alarm only here.
                self.tick(output);
                self.paging.page_out(&mut self.shard, allowance);
            }
            ShardSignal::Writable => self.entries.retry()?,
            ShardSignal::RemoveCorrupt(segment) => {
                self.tick(output);
                self.shard.remove_corrupt(segment, &mut self.bodies, output);
            }
            ShardSignal::Loaded(queue) => {
                self.tick(output);
                self.shard.loaded(queue, &mut self.bodies, output);
                self.statistics.notify_watchers(self.id);
            }
            ShardSignal::Checkpointed(last) => self.snapshot = last.index,
            ShardSignal::Checkpoint(reply) => {
                let state = self.shard.snapshot();
                let last = self.entries.committed();
                let contribution = Contribution {
                    shard: self.id,
                    last,
                    state: ShardState::Queues(state),
                };
                if self.consensus.read(Member::has_others) {
                    // The snapshot may include uncommitted settlements that another leader wouldn't
                    // have, so hold it back until they commit.
                    self.reply_after_commit(AfterCommit::Snapshot(reply, contribution), output);
                } else {
                    // The checkpoint task may have ended early.
                    let _ = reply.send(contribution);
                }
            }
        }
        Ok(())
    }

    /// Sends a reply once everything that the shard has done so far is committed.
    fn reply_after_commit(&mut self, reply: AfterCommit, output: &mut ShardOutput) {
        self.after_commit.push_back(reply);
        self.shard
            .handle(ShardInput::Mark, &mut self.bodies, output);
    }

    fn copy_to_tails(&mut self, batch: &PublishBatch) {
        self.tails.retain(|(_, tail)| !tail.is_closed());
        batch.for_each_message(|target, message| {
            for (_, tail) in self.tails.iter().filter(|(queue, _)| *queue == target) {
                tail.send(message);
            }
        });
    }

    fn apply_entry(&mut self, record: &AppendedRecord, output: &mut ShardOutput) {
        self.entries.commit(record.id);
        self.tick(output);
        if let Some(proposed) = self.proposed.pop_front() {
            self.commit_latency = proposed.elapsed();
            self.metrics.entry_committed(self.commit_latency);
        }
        self.shard
            .committed(location(record.position), &mut self.bodies, output);
        self.statistics.notify_watchers(self.id);
    }

    fn report(&self) -> ShardReport {
        let raft = RaftReport {
            committed: self.entries.committed(),
            snapshot: self.snapshot,
            commit_latency: self.commit_latency,
        };
        ShardReport {
            shard: self.id,
            summary: self.shard.summary(),
            raft,
        }
    }

    /// Proposes pending commands to the message log. No client waits for settlements, so they are
    /// delayed and batched into the next entry.
    fn propose(&mut self) -> Result<(), SendError> {
        let mut due =
            self.settle_at.is_some_and(|at| at <= Instant::now()) || !self.draining.is_empty();
        while self.entries.has_room() && (due || self.shard.has_urgent()) {
            let Some(entry) = self.shard.take_entry(self.clock.unix_millis()) else {
                break;
            };
            self.entries.send(WaitingEntry::Queues(entry))?;
            self.proposed.push_back(Instant::now());
            due = due && self.shard.waiting_bytes() > 0;
        }
        self.settle_at = match self.settle_at {
            _ if self.shard.waiting_bytes() == 0 => None,
            Some(at) if at > Instant::now() => Some(at),
            _ => Some(Instant::now() + SETTLE_DELAY),
        };
        Ok(())
    }

    fn log_removed_dead_letters(&self, output: &mut ShardOutput) {
        while let Some((queue, count)) = output.dropped_dead_letters.pop_first() {
            if let Some(queue) = self.topology.load().queue_by_id(queue) {
                self.quotas.dropped.record_dead_letters(queue, count);
            }
        }
        for (queue, dead_letters) in output.removed_dead_letters.drain(..) {
            if let Some(queue) = self.topology.load().queue_by_id(queue) {
                warn!(
                    vhost = &*queue.vhost,
                    queue = &*queue.name,
                    dead_letters,
                    "deleting the queue dropped dead letters that had not reached their target queues"
                );
            }
        }
    }

    fn end_flushes(&mut self, output: &mut ShardOutput) {
        for (request, result) in output.flushed.drain(..) {
            if let Some(reply) = self.flushes.remove(&request) {
                // The requester may have stopped waiting.
                let _ = reply.send(result);
            }
        }
    }

    fn send_output(&mut self, output: &mut ShardOutput) {
        if self.shard.needs_sample() {
            self.statistics.set_busy(self.id);
        }
        self.log_removed_dead_letters(output);
        self.end_flushes(output);
        // Report unused queues before sending events, because a client that has left a queue may
        // redeclare it immediately.
        for queue in output.unused.drain(..) {
            self.metadata.queue_unused(queue);
        }
        // Count drops before sending events, so that the count is complete by the time the
        // publisher gets its confirm.
        while let Some((queue, count)) = output.dropped_copies.pop_first() {
            if let Some(queue) = self.topology.load().queue_by_id(queue) {
                self.quotas.dropped.record_copies(&queue.vhost, count);
            }
        }
        for (connection, events) in output.take_events() {
            self.connections.send_events(self.id, connection, events);
        }
        self.bodies.end_turn(self.shard.dead_letter_bytes());
        self.report_backlog_reserve();
        if !output.deleted.is_empty() {
            self.bodies.forget_reads();
        }
        for queue in output.corrupt.drain(..) {
            self.corruption.add(queue);
        }
        for (request, deleted) in output.deleted.drain(..) {
            self.deletions.answer(request, deleted);
        }
        for waiting in self.after_commit.drain(..mem::take(&mut output.marks)) {
            // The requester may have stopped waiting.
            match waiting {
                AfterCommit::Snapshot(reply, contribution) => drop(reply.send(contribution)),
                AfterCommit::Discard(reply, missing) => drop(reply.send(missing)),
            }
        }
    }
}

/// Logs why the shard can't write entries. A stopped message log means that the node is shutting
/// down. Any other error is a bug and aborts the process, since clients would otherwise wait for
/// confirms forever.
pub(crate) fn stop(shard: ShardId, error: &SendError) {
    match error {
        SendError::Stopped => {
            info!(
                shard = shard.0,
                "the message log has stopped; stopping the shard"
            )
        }
        SendError::Unfit(_) => {
            error!(shard = shard.0, %error, "cannot write an entry to the message log; ending the process");
            logging::abort();
        }
    }
}
