//! The queues of one shard and the order of their inputs.
//!
//! ```text
//! input ── transient ─────────────────────────────────▶ applied ──▶ events
//!    └──── logged ──▶ filling ──take_entry──▶ in flight ──committed──▶ applied ──▶ events
//! ```
//!
//! A publish to a logged queue takes effect after its commit. Later inputs for logged queues, such
//! as get, subscribe or a transient publish, wait behind it, so that a publisher's inputs keep
//! their order. Settlements and credit do not wait, because they concern messages that were already
//! delivered.

pub(super) mod publish;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;

use super::activity::{ActivityBaseline, QueueCounters};
use super::consumer::DeliveryRoom;
use super::dead_letter_budget::DeadLetterBudget;
use super::dispatch::{MessageSource, QueueContext};
use super::event::{DeleteError, Event, GotMessage, ShardOutput, SubscribeError};
use super::input::{DeleteConditions, ShardInput};
use super::message_cache::MessageCache;
use super::outbox::{CommittedStep, Outbox, PublishOutcome};
use super::publishers::Publishers;
use super::settlement_log::SettlementLog;
use super::snapshot::LiveRecord;
use super::{Queue, QueueKind, QueueSettings, Subscription};
use crate::command::{self, EntryHeader};
use crate::identity::{ConnectionId, ConsumerKey, QueueId};
use crate::limits::{CLOCK_JUMP_MILLIS, DELIVERY_RETRY_MILLIS, SETTLE_RANGES};
use crate::location::{BodyReader, Location};
use crate::shard_inputs::BatchKind;

/// The queues of one shard.
#[derive(Debug, Default)]
pub struct Shard {
    pub(super) queues: BTreeMap<QueueId, Box<Queue>>,
    pub(super) epoch: u64,
    /// Clock of the last [`Self::tick`], in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// Next deadline of each queue that has one.
    deadlines: BTreeSet<(u64, QueueId)>,
    epoch_starts: bool,
    pub(super) outbox: Outbox,
    pub(super) message_cache: MessageCache,
    pub(super) budget: DeadLetterBudget,
    /// Settlements of the current queue. The buffer is empty between calls.
    settlements: SettlementLog,
    /// See [`Self::outrun_queues`].
    outrun: BTreeSet<QueueId>,
    /// Queues of the current publish batch. The buffer is empty between calls.
    updated: Vec<QueueId>,
    /// Outcome of the publish batch that is being applied, without receipts.
    outcome: PublishOutcome,
    /// Set if the outcome must be committed before publishers are notified.
    outcome_waits: bool,
    /// Queues that were active since the last sample, with their previous counters.
    pub(super) used: BTreeMap<QueueId, ActivityBaseline>,
    /// Counters of deleted queues, by queue type.
    pub(super) deleted_counters: [QueueCounters; QueueKind::ALL.len()],
    /// Connections whose consumers get no messages, see [`Self::drain`].
    drained: BTreeSet<ConnectionId>,
    /// See [`Self::set_delivery_room`].
    delivery_room: DeliveryRoom,
    /// See [`Self::set_memory_alarm`].
    has_memory_alarm: bool,
    /// Publishers that number their publishes, by [`BatchKind`]. Batches of different kinds may
    /// overtake each other.
    pub(super) publishers: [Publishers; BatchKind::ALL.len()],
    /// True during a replay after a lost entry. Later settlements count the messages in it, so they would remove other ones.
    pub(super) has_lost_entries: bool,
}

/// Dependencies of a call that are not part of the shard.
struct ShardContext<'a> {
    bodies: &'a mut dyn BodyReader,
    out: &'a mut ShardOutput,
}

impl Shard {
    /// Creates a shard without queues.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns true if a client waits for a command that is not in an entry yet. Settlements alone
    /// are not urgent.
    pub fn has_urgent(&self) -> bool {
        self.epoch_starts || self.outbox.has_urgent()
    }

    /// Ends the replay and starts a new epoch on this node.
    pub fn become_leader(&mut self) {
        self.epoch = self.epoch.saturating_add(1);
        self.queues
            .values_mut()
            .for_each(|queue| queue.end_replay());
        if self.queues.values().any(|queue| queue.attached) {
            self.queues
                .values_mut()
                .for_each(|queue| queue.start_epoch());
            self.epoch_starts = true;
        }
    }

    /// Ids of all queues, ascending.
    pub fn queue_ids(&self) -> impl Iterator<Item = QueueId> {
        self.queues.keys().copied()
    }

    /// Returns the queues whose consumers are fast, and still fall behind. Their publishers should wait.
    pub fn outrun_queues(&self) -> &BTreeSet<QueueId> {
        &self.outrun
    }

    /// Returns true if all commands are committed.
    pub fn is_flushed(&self) -> bool {
        self.outbox.is_empty() && !self.epoch_starts
    }

    /// Bytes of commands that wait for [`Self::take_entry`].
    pub fn waiting_bytes(&self) -> usize {
        self.outbox.waiting_bytes()
    }

    /// Sets the clock and runs all deadlines that have passed.
    ///
    /// `now_ms` is in milliseconds since the Unix epoch; an earlier time than before is ignored.
    /// Call this method before inputs and commits.
    pub fn tick(&mut self, now_ms: u64, bodies: &mut dyn BodyReader, out: &mut ShardOutput) {
        let started = self.now_ms == 0;
        // The caller ticks at least once a minute while there is a deadline.
        let jumped = self.next_deadline().is_some()
            && now_ms.saturating_sub(self.now_ms) > CLOCK_JUMP_MILLIS;
        self.now_ms = self.now_ms.max(now_ms);
        let mut shard_context = ShardContext { bodies, out };
        if started || jumped {
            self.start_clock(&mut shard_context);
        }
        if self.next_deadline().is_none_or(|at| at > self.now_ms) {
            return;
        }
        let later = self
            .deadlines
            .split_off(&(self.now_ms.saturating_add(1), QueueId(0)));
        for (_, id) in core::mem::replace(&mut self.deadlines, later) {
            self.update(id, &mut shard_context, |queue, context| {
                queue.deadline = None;
                queue.expire(context);
                queue.remove_timed_out(context);
                queue.resume_readers();
            });
        }
    }

    /// Restarts the expiry times of queues and the timeouts of consumers, after the clock was set.
    fn start_clock(&mut self, shard_context: &mut ShardContext<'_>) {
        let timed = self
            .queues
            .values()
            .filter(|queue| queue.features.is_some() || queue.stream.is_some());
        let timed: Vec<QueueId> = timed.map(|queue| queue.id).collect();
        for id in timed {
            self.visit::<false, _>(id, shard_context, |queue, context| {
                queue.record_use(context.now_ms);
                queue.consumers.extend_all(context.now_ms);
            });
        }
    }

    /// Returns the time of the next [`Self::tick`] that has work to do.
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Limits the memory of deliveries to all consumers together, until the next call. All of them
    /// may use `limit` bytes, and further ones `free` bytes. Near the limit, consumers get less
    /// delivery credit, and large messages wait. Initially there is no limit.
    pub fn set_delivery_room(&mut self, free: u64, limit: u64) {
        self.delivery_room = DeliveryRoom { free, limit };
    }

    /// Records whether the memory alarm is on. Queues with an ordering key then keep few messages behind their keys.
    pub fn set_memory_alarm(&mut self, is_on: bool) {
        self.has_memory_alarm = is_on;
    }

    /// Stops or resumes deliveries to the current and future consumers of `connections`. Consumers
    /// keep their unacknowledged messages, whose number is returned.
    pub fn drain(
        &mut self,
        connections: &[ConnectionId],
        drained: bool,
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) -> u64 {
        let shard_context = &mut ShardContext { bodies, out };
        let mut held = 0;
        for connection in connections {
            let changes = if drained {
                self.drained.insert(*connection)
            } else {
                self.drained.remove(connection)
            };
            let queues: Vec<&Queue> = self
                .queues
                .values()
                .map(|queue| &**queue)
                .filter(|queue| queue.consumers.has_connection(*connection))
                .collect();
            held += queues
                .iter()
                .map(|queue| queue.consumers.held_by(*connection))
                .sum::<u64>();
            let ids: Vec<QueueId> = queues
                .iter()
                .map(|queue| queue.id)
                .filter(|_| changes)
                .collect();
            for id in ids {
                self.update(id, shard_context, |queue, _| {
                    queue.consumers.drain(*connection, drained)
                });
            }
        }
        held
    }

    /// Applies an input, or queues it behind earlier ones. `bodies` reads the bodies of delivered
    /// messages.
    pub fn handle(
        &mut self,
        input: ShardInput,
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) {
        match input {
            ShardInput::Publish(batch) if batch.logged => self.outbox.push_batch(batch),
            ShardInput::ForgetPublishers { vhost } => self.forget_publishers(&vhost),
            input if self.must_wait(&input) => {
                self.stop_deliveries(&input);
                self.outbox.defer(input);
            }
            input => self.perform(input, &mut ShardContext { bodies, out }),
        }
    }

    /// Returns true if `input` concerns a logged queue and must not overtake an earlier input.
    fn must_wait(&mut self, input: &ShardInput) -> bool {
        let queue = match input {
            ShardInput::Publish(batch) => {
                let logged = self
                    .first_queue(batch)
                    .is_some_and(|queue| queue.settings.logged);
                return logged && self.outbox.has_unapplied();
            }
            ShardInput::Subscribe { queue, .. }
            | ShardInput::Unsubscribe { queue, .. }
            | ShardInput::Get { queue, .. }
            | ShardInput::Count { queue, .. }
            | ShardInput::Purge { queue, .. }
            | ShardInput::Delete { queue, .. } => Some(*queue),
            ShardInput::Detach { queue: None, .. } => return self.outbox.has_unapplied(),
            ShardInput::Detach { queue, .. } => *queue,
            ShardInput::Settle { .. }
            | ShardInput::GrantCredit { .. }
            | ShardInput::SetPrefetch { .. }
            | ShardInput::ExtendAckTimeout { .. }
            | ShardInput::SetAckTimer { .. } => None,
            ShardInput::Mark => return !self.outbox.is_empty(),
            ShardInput::ForgetPublishers { .. } => return false,
            ShardInput::Create { queue, settings } => return self.reconfigure(*queue, settings),
        };
        let Some(queue) = queue.and_then(|id| self.queues.get(&id)) else {
            return false;
        };
        if !queue.settings.logged {
            return false;
        }
        let delivers = matches!(input, ShardInput::Subscribe { .. } | ShardInput::Get { .. });
        let delivers = delivers && queue.stream.is_none();
        (delivers && self.attach(queue.id)) || self.outbox.has_unapplied()
    }

    /// Logs an attach command before the first delivery of an epoch. Returns true if the input must
    /// wait for its commit.
    fn attach(&mut self, id: QueueId) -> bool {
        let Some(queue) = self.queues.get_mut(&id) else {
            return false;
        };
        let first = !core::mem::replace(&mut queue.attached, true);
        if first {
            self.log_command(|commands| command::encode_attach(id, commands));
        }
        first
    }

    /// Logs changed settings of an existing queue. Returns true if the input must wait for the
    /// commit, so that each publish meets the settings at its position in the log.
    fn reconfigure(&mut self, id: QueueId, settings: &QueueSettings) -> bool {
        let Some(queue) = self
            .queues
            .get_mut(&id)
            .filter(|queue| queue.settings.logged)
        else {
            return false;
        };
        let changes = queue.configuring > 0 || *queue.settings != *settings;
        if changes {
            queue.configuring += 1;
            self.log_command(|commands| command::encode_configure(id, settings, commands));
        }
        changes
    }

    /// Stops deliveries to a consumer whose removal has to wait. Otherwise it would receive its own
    /// requeued messages again.
    fn stop_deliveries(&mut self, input: &ShardInput) {
        match *input {
            ShardInput::Unsubscribe { queue, consumer } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.consumers.stop_deliveries(|key| *key == consumer);
                }
            }
            ShardInput::Detach { connection, queue } => {
                for (_, left) in self
                    .queues
                    .iter_mut()
                    .filter(|(id, _)| queue.is_none_or(|queue| queue == **id))
                {
                    left.consumers
                        .stop_deliveries(|key| key.connection == connection);
                }
            }
            _ => {}
        }
    }

    fn perform(&mut self, input: ShardInput, shard_context: &mut ShardContext<'_>) {
        match input {
            ShardInput::Mark => shard_context.out.marks += 1,
            ShardInput::ForgetPublishers { vhost } => self.forget_publishers(&vhost),
            ShardInput::Publish(batch) => self.apply_batch(batch, None, self.now_ms, shard_context),
            ShardInput::Settle {
                queue,
                holder,
                ranges,
                settlement,
            } => {
                self.update(queue, shard_context, |queue, context| {
                    queue.settle(holder, &ranges, settlement, context)
                });
                self.resume_dead_lettering(shard_context);
            }
            ShardInput::Subscribe {
                queue,
                consumer,
                subscription,
            } => {
                self.subscribe(queue, consumer, subscription, shard_context);
            }
            ShardInput::Unsubscribe { queue, consumer } => {
                self.unsubscribe(queue, consumer, shard_context)
            }
            ShardInput::GrantCredit {
                queue,
                consumer,
                messages,
                bytes,
            } => {
                self.update(queue, shard_context, |queue, _| {
                    queue.consumers.grant(consumer, messages, bytes)
                });
            }
            ShardInput::SetPrefetch {
                queue,
                consumer,
                prefetch_count,
            } => {
                self.update(queue, shard_context, |queue, _| {
                    queue.consumers.set_prefetch(consumer, prefetch_count);
                });
            }
            ShardInput::Get {
                queue,
                holder,
                no_ack,
            } => self.get(queue, holder, no_ack, shard_context),
            ShardInput::Count { queue, connection } => {
                let counts = self.visit::<false, _>(queue, shard_context, |queue, context| {
                    queue.record_use(context.now_ms);
                    (queue.ready(), queue.consumers.consumer_count() as u64)
                });
                shard_context.out.send(connection, Event::Counted(counts));
            }
            ShardInput::Purge { queue, connection } => {
                let count = self.update(queue, shard_context, Queue::purge);
                shard_context
                    .out
                    .send(connection, Event::Purged(count.unwrap_or(0)));
            }
            ShardInput::ExtendAckTimeout { queue, channel } => {
                self.update(queue, shard_context, |queue, context| {
                    queue.consumers.extend(channel, context.now_ms);
                });
            }
            ShardInput::SetAckTimer {
                queue,
                consumer,
                position,
                sent,
            } => {
                self.update(queue, shard_context, |queue, context| {
                    queue.set_ack_timer(consumer, position, sent, context.now_ms);
                });
            }
            ShardInput::Create { queue, settings } => self.create(queue, settings, shard_context),
            ShardInput::Delete {
                queue,
                conditions,
                request,
            } => {
                let refusal = self.refusal(queue, conditions);
                let deleted =
                    refusal.map_or_else(|| Ok(self.delete(queue, shard_context.out)), Err);
                shard_context.out.deleted.push((request, deleted));
                self.resume_dead_lettering(shard_context);
            }
            ShardInput::Detach { connection, queue } => {
                self.detach(connection, queue, shard_context)
            }
        }
    }

    /// Resumes dead-lettering in queues that waited for the shared budget.
    fn resume_dead_lettering(&mut self, shard_context: &mut ShardContext<'_>) {
        while let Some(id) = self.budget.next_waiting() {
            self.update(id, shard_context, |queue, _| queue.budget_available());
        }
    }

    /// Runs `work` on a queue, then delivers messages and logs settlements.
    fn update<R>(
        &mut self,
        id: QueueId,
        shard_context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut Queue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        self.visit::<true, R>(id, shard_context, work)
    }

    /// Like [`Self::update`]. If `ACTIVE` is false, the call is not recorded as activity. An idle
    /// queue then needs no memory for samples.
    fn visit<const ACTIVE: bool, R>(
        &mut self,
        id: QueueId,
        shard_context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut Queue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        let queue = self.queues.get_mut(&id)?;
        if ACTIVE {
            queue.prepare_activity(&mut self.used, self.now_ms);
        }
        let source = MessageSource {
            message_cache: &mut self.message_cache,
            bodies: shard_context.bodies,
        };
        let mut context = QueueContext {
            now_ms: self.now_ms,
            source,
            out: shard_context.out,
            settlements: &mut self.settlements,
            budget: &mut self.budget,
        };
        queue.consumers.set_room(self.delivery_room);
        if let Some(order) = queue.key_order() {
            order.has_memory_alarm = self.has_memory_alarm;
        }
        let result = work(queue, &mut context);
        queue.dispatch(&mut context);
        self.delivery_room = queue.consumers.room();
        if ACTIVE {
            queue.record_activity(self.now_ms);
            if queue.is_outrun() {
                self.outrun.insert(id);
            } else {
                self.outrun.remove(&id);
            }
        }
        let retry = queue.consumers.waits_for_room();
        let retry_at = match queue.key_order() {
            Some(order) if !order.may_scan() => Some(self.now_ms + DELIVERY_RETRY_MILLIS),
            Some(order) if order.has_more => Some(self.now_ms + 1),
            _ => retry.then(|| self.now_ms + DELIVERY_RETRY_MILLIS),
        };
        let deadline = retry_at.into_iter().chain(queue.next_deadline()).min();
        if deadline != queue.deadline {
            let before = core::mem::replace(&mut queue.deadline, deadline);
            before.map(|at| self.deadlines.remove(&(at, id)));
            deadline.map(|at| self.deadlines.insert((at, id)));
        }
        self.log_settled(id);
        Some(result)
    }

    fn subscribe(
        &mut self,
        id: QueueId,
        key: ConsumerKey,
        subscription: Subscription,
        shard_context: &mut ShardContext<'_>,
    ) {
        let refusal = match self.queues.get(&id) {
            None => Some(SubscribeError::QueueGone),
            Some(queue) => queue.refusal(&subscription),
        };
        shard_context.out.send(
            key.connection,
            Event::Subscribed(key, refusal.map_or(Ok(()), Err)),
        );
        if refusal.is_none() {
            let drained = self.drained.contains(&key.connection);
            self.update(id, shard_context, |queue, context| {
                queue.subscribe(key, subscription, context.now_ms);
                if drained {
                    queue.consumers.drain(key.connection, drained);
                }
            });
        }
    }

    fn unsubscribe(&mut self, id: QueueId, key: ConsumerKey, shard_context: &mut ShardContext<'_>) {
        let unused = self.update(id, shard_context, |queue, context| {
            queue.unsubscribe(key, context.now_ms);
            queue.is_unused()
        });
        if unused == Some(true) {
            shard_context.out.unused.push(id);
        }
        shard_context
            .out
            .send(key.connection, Event::Unsubscribed(key));
    }

    fn get(
        &mut self,
        id: QueueId,
        holder: ConsumerKey,
        no_ack: bool,
        shard_context: &mut ShardContext<'_>,
    ) {
        let got = self.update(id, shard_context, |queue, context| {
            let delivery = queue.get(holder, no_ack, context)?;
            if queue.features.is_some() {
                // The count of ready messages must not include expired ones.
                queue.expire_heads(true, context);
            }
            Some(GotMessage {
                delivery,
                ready: queue.store.ready(),
            })
        });
        shard_context
            .out
            .send(holder.connection, Event::Got(got.flatten()));
    }

    fn create(
        &mut self,
        id: QueueId,
        settings: QueueSettings,
        shard_context: &mut ShardContext<'_>,
    ) {
        if let Some(queue) = self.queues.get(&id) {
            if *queue.settings == settings && queue.configuring == 0 {
                return;
            }
            self.update(id, shard_context, |queue, context| {
                queue.configuring = queue.configuring.saturating_sub(1);
                queue.configure(settings, context.now_ms);
            });
            return;
        }
        if settings.logged {
            self.log_command(|commands| command::encode_create(id, commands));
            if !settings.is_plain() {
                self.log_command(|commands| command::encode_configure(id, &settings, commands));
            }
        }
        self.queues
            .insert(id, Box::new(Queue::new(id, settings, self.now_ms)));
        self.visit::<false, _>(id, shard_context, |_, _| ());
    }

    /// Returns the condition that prevents the deletion of a queue.
    fn refusal(&self, id: QueueId, conditions: DeleteConditions) -> Option<DeleteError> {
        let queue = self.queues.get(&id)?;
        let in_use = conditions.unused && queue.consumers.consumer_count() > 0;
        if in_use || conditions.still_unused && !queue.is_unused() && !queue.has_expired() {
            return Some(DeleteError::InUse);
        }
        let is_full = conditions.empty && queue.store.ready() > 0
            || conditions.no_messages && queue.ready() + queue.store.held() > 0;
        is_full.then_some(DeleteError::NotEmpty)
    }

    /// Deletes a queue and returns the number of its ready messages.
    fn delete(&mut self, id: QueueId, out: &mut ShardOutput) -> u64 {
        let Some(queue) = self.queues.remove(&id) else {
            return 0;
        };
        for key in queue.consumers.consumer_keys() {
            out.send(key.connection, Event::ConsumerCancelled(key));
        }
        queue.deadline.map(|at| self.deadlines.remove(&(at, id)));
        self.used.remove(&id);
        self.outrun.remove(&id);
        self.deleted_counters[queue.settings.kind as usize].add(&queue.activity.counters());
        self.budget.release(
            queue
                .features
                .as_ref()
                .map_or(0, |features| features.dead.budget_bytes()),
        );
        if queue.settings.logged {
            self.log_command(|commands| command::encode_delete(id, commands));
        }
        queue.store.ready()
    }

    fn detach(
        &mut self,
        connection: ConnectionId,
        queue: Option<QueueId>,
        shard_context: &mut ShardContext<'_>,
    ) {
        if queue.is_none() {
            self.drained.remove(&connection);
        }
        let ids: Vec<QueueId> =
            queue.map_or_else(|| self.queue_ids().collect(), |id| Vec::from([id]));
        for id in ids {
            let unused = self.update(id, shard_context, |queue, context| {
                queue.detach(connection, context);
                queue.is_unused()
            });
            if unused == Some(true) {
                shard_context.out.unused.push(id);
            }
        }
    }

    /// Logs settlements, delivery counts and rejected publishes of a queue.
    fn log_settled(&mut self, id: QueueId) {
        if self.settlements.is_empty() {
            return;
        }
        self.outcome_waits |= self.settlements.is_awaited();
        for (kind, number) in self.settlements.refused_numbers() {
            self.publishers[*kind as usize].set_refused(*number, true);
            if *kind == BatchKind::Logged {
                self.outbox
                    .push_command(false, |commands| command::encode_refuse(*number, commands));
                // After a restart, the number is rejected exactly if the message is not in the queue.
                self.outbox.join_commands(true);
            }
        }
        for refused_keys in self.settlements.refused_keys() {
            let sequence = refused_keys.message.map(|(sequence, _)| sequence);
            self.outbox.push_command(false, |commands| {
                command::encode_forget_key(id, refused_keys.key, sequence, commands)
            });
            self.outcome.refused_keys.push((id, *refused_keys));
        }
        for ranges in self.settlements.failed().chunks(SETTLE_RANGES) {
            self.outbox.push_command(false, |commands| {
                command::encode_failed(id, ranges, commands)
            });
        }
        for ranges in self.settlements.ranges().chunks(SETTLE_RANGES) {
            self.outbox.push_command(false, |commands| {
                command::encode_settle(id, ranges, commands)
            });
        }
        self.settlements.clear();
        self.outbox.join_commands(false);
    }

    /// Logs a command whose commit a client waits for.
    fn log_command(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.outbox.push_command(true, write);
    }

    /// Removes the ready messages in a segment of the log that are damaged. Consumers of streams skip such
    /// messages instead.
    pub fn remove_damaged(
        &mut self,
        segment: u32,
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) {
        let live_records = self.snapshot().live_records(&BTreeSet::from([segment]));
        for LiveRecord {
            location,
            references,
        } in live_records
        {
            if bodies.read(location).is_some() {
                continue;
            }
            let shard_context = &mut ShardContext { bodies, out };
            for reference in references {
                self.update(reference.queue, shard_context, |queue, context| {
                    queue.remove_ready(reference.sequence, context);
                });
            }
        }
    }

    /// Takes the next entry for the log, as slices to write in order. Returns `None` if no command
    /// waits.
    ///
    /// `now_ms` is in milliseconds since the Unix epoch. Entries must be committed in the order of
    /// these calls.
    pub fn take_entry(&mut self, now_ms: u64) -> Option<Vec<Bytes>> {
        if !self.outbox.is_filling() && !self.epoch_starts {
            return None;
        }
        let epoch_start = core::mem::take(&mut self.epoch_starts);
        let now_ms = now_ms.max(self.now_ms);
        Some(self.outbox.take_entry(EntryHeader {
            commands: 0,
            epoch_start,
            now_ms,
            epoch: self.epoch,
        }))
    }

    /// Applies the oldest entry in flight after its commit, and the inputs that waited behind it.
    /// `at` is the location of the entry's payload.
    pub fn committed(&mut self, at: Location, bodies: &mut dyn BodyReader, out: &mut ShardOutput) {
        let mut shard_context = ShardContext { bodies, out };
        let (time_ms, due) = self.outbox.committed();
        for due in due {
            match due {
                CommittedStep::Batch(batch, start) => {
                    let at = at.part(start, batch.commands.len() as u32);
                    if let Some(at) = at {
                        self.message_cache.push(at, batch.commands.clone());
                    }
                    self.apply_batch(batch, at, time_ms, &mut shard_context);
                }
                CommittedStep::Deferred(input) => self.perform(input, &mut shard_context),
                CommittedStep::PublishOutcome(outcome) => {
                    self.report_outcome(outcome, &mut shard_context)
                }
            }
        }
        self.message_cache.trim();
    }
}
