//! Counters and samples of a queue, for monitoring only.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use warren_model::QueueId;

use super::flow_control::CompletionRate;
use super::{Contents, DeadLetterReason, DeadLettering, Delivery, Queue, QueueKind};
use crate::limits::IMMEDIATE_SETTLEMENT_MILLIS;

/// Counters since the creation of the queue or the start of the process. Their names follow
/// RabbitMQ's `message_stats`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueCounters {
    /// Messages routed to the queue, including rejected ones.
    pub published: u64,
    /// Deliveries with manual acknowledgement, including those that the session returned unsent.
    pub delivered: u64,
    /// Deliveries with automatic acknowledgement.
    pub delivered_no_ack: u64,
    /// Messages returned by `basic.get` with manual acknowledgement.
    pub got: u64,
    /// Messages returned by `basic.get` with automatic acknowledgement.
    pub got_no_ack: u64,
    /// Calls of `basic.get` on an empty queue.
    pub get_empty: u64,
    /// Deliveries of messages that had been delivered before.
    pub redelivered: u64,
    /// Acknowledged messages.
    pub acknowledged: u64,
    /// Messages rejected without requeue.
    pub rejected: u64,
}

impl QueueCounters {
    /// Adds the counters of `more`.
    pub fn add(&mut self, more: &Self) {
        let Self {
            published,
            delivered,
            delivered_no_ack,
            got,
            got_no_ack,
            get_empty,
            redelivered,
            acknowledged,
            rejected,
        } = *more;
        self.published += published;
        self.delivered += delivered;
        self.delivered_no_ack += delivered_no_ack;
        self.got += got;
        self.got_no_ack += got_no_ack;
        self.get_empty += get_empty;
        self.redelivered += redelivered;
        self.acknowledged += acknowledged;
        self.rejected += rejected;
    }

    /// Number of messages that clients have acknowledged, rejected without requeue, or received with automatic
    /// acknowledgement.
    pub fn completed(&self) -> u64 {
        self.acknowledged + self.rejected + self.delivered_no_ack + self.got_no_ack
    }

    /// Number of messages that consumers and `basic.get` have received, in both acknowledgement modes.
    pub fn all_deliveries(&self) -> u64 {
        self.delivered + self.delivered_no_ack + self.got + self.got_no_ack
    }

    /// Returns the increase since `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        Self {
            published: self.published.saturating_sub(before.published),
            delivered: self.delivered.saturating_sub(before.delivered),
            delivered_no_ack: self
                .delivered_no_ack
                .saturating_sub(before.delivered_no_ack),
            got: self.got.saturating_sub(before.got),
            got_no_ack: self.got_no_ack.saturating_sub(before.got_no_ack),
            get_empty: self.get_empty.saturating_sub(before.get_empty),
            redelivered: self.redelivered.saturating_sub(before.redelivered),
            acknowledged: self.acknowledged.saturating_sub(before.acknowledged),
            rejected: self.rejected.saturating_sub(before.rejected),
        }
    }
}

/// Dead letters by queue type, dead-letter strategy and reason. Includes messages without a
/// dead-letter exchange, like RabbitMQ's `messages_dead_lettered_…`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeadLetterCounts([[[u64; 4]; 3]; QueueKind::ALL.len()]);

impl DeadLetterCounts {
    /// Number of dead letters with these properties.
    pub fn of(
        &self,
        kind: QueueKind,
        dead_lettering: DeadLettering,
        reason: DeadLetterReason,
    ) -> u64 {
        cause(reason).map_or(0, |cause| {
            self.0[kind as usize][dead_lettering as usize][cause]
        })
    }

    /// Adds the counts of `more`.
    pub fn add_all(&mut self, more: &Self) {
        let counts = self.0.as_flattened_mut().as_flattened_mut().iter_mut();
        counts
            .zip(more.0.as_flattened().as_flattened())
            .for_each(|(count, more)| *count += more);
    }

    pub(super) fn add(
        &mut self,
        kind: QueueKind,
        dead_lettering: DeadLettering,
        reason: DeadLetterReason,
        count: u64,
    ) {
        if let Some(cause) = cause(reason) {
            self.0[kind as usize][dead_lettering as usize][cause] += count;
        }
    }
}

/// Maps a reason to its counter index. Due messages of a delayed exchange don't count as dead letters.
fn cause(reason: DeadLetterReason) -> Option<usize> {
    match reason {
        DeadLetterReason::Rejected => Some(0),
        DeadLetterReason::Expired => Some(1),
        DeadLetterReason::MaxLength => Some(2),
        DeadLetterReason::DeliveryLimit => Some(3),
        DeadLetterReason::DelayElapsed => None,
    }
}

/// Activity of a queue since the last [`super::Shard::sample`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueSample {
    /// The queue.
    pub queue: QueueId,
    /// Increase of the counters.
    pub counters: QueueCounters,
    /// Message counts at the end of the interval.
    pub messages: Contents,
    /// Change in the total number of messages.
    pub total: i64,
    /// Change in the number of ready messages.
    pub ready: i64,
    /// Change in the number of unacknowledged messages.
    pub unacked: i64,
    /// Time in milliseconds during which messages were ready, but all consumers were at their
    /// limits.
    pub stalled_ms: u64,
    /// Set if dead letters are stuck because no queue accepts them.
    pub has_undeliverable_dead_letters: bool,
}

impl QueueSample {
    /// Returns the sample of a queue without activity.
    pub fn idle(queue: QueueId, messages: Contents) -> Self {
        Self {
            queue,
            counters: QueueCounters::default(),
            messages,
            total: 0,
            ready: 0,
            unacked: 0,
            stalled_ms: 0,
            has_undeliverable_dead_letters: false,
        }
    }
}

/// Detects consumers that acknowledge before doing the work.
///
/// Only the first settlement after a period with no unacknowledged messages is counted, because that message did not
/// wait behind others in the prefetch window. A consumer that acknowledges early settles it at once, however long its
/// jobs take.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FirstSettlements {
    /// Settlements within [`IMMEDIATE_SETTLEMENT_MILLIS`] of the delivery.
    pub immediate: u32,
    /// Settlements that took longer, and all those of consumers with `x-acks-late`.
    pub later: u32,
}

impl FirstSettlements {
    fn add(&mut self, millis: u64, acks_late: bool) {
        if millis <= IMMEDIATE_SETTLEMENT_MILLIS && !acks_late {
            self.immediate = self.immediate.wrapping_add(1);
        } else {
            self.later = self.later.wrapping_add(1);
        }
    }
}

/// Redeliveries of a queue's oldest redelivered message since the process started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Redeliveries {
    /// The number of redeliveries, at least 1.
    pub count: u32,
    /// Time of the first redelivery, in milliseconds since the Unix epoch.
    pub first_ms: u64,
    /// Time of the latest redelivery, in milliseconds since the Unix epoch.
    pub last_ms: u64,
}

/// Activity of one queue. Allocated on first use, because a node may have many idle queues.
#[derive(Debug, Default)]
pub(super) struct Activity(Option<Box<ActivityRecord>>);

#[derive(Debug, Default)]
struct ActivityRecord {
    counters: QueueCounters,
    /// Time of the last activity in milliseconds since the Unix epoch. 0 if there was none since
    /// the start of the process.
    last_active_ms: u64,
    /// Total length of all finished stalls (periods without consumer capacity), in milliseconds.
    stalled_ms: u64,
    /// Start of the current stall, or 0.
    stalled_since: u64,
    /// Time that clients have held messages, summed over all messages up to `held_since_ms`, in milliseconds.
    held_message_ms: u64,
    /// Time of the last update of `held_message_ms`, or 0.
    held_since_ms: u64,
    /// Since when clients have held messages without settling any, or 0.
    unsettled_since_ms: u64,
    /// Acknowledged and rejected messages at the last update of `unsettled_since_ms`.
    settled: u64,
    /// Position and redeliveries of the oldest redelivered message, which may since have left the queue. Tracked here
    /// because classic queues keep no per-message delivery count.
    oldest_redelivered: Option<(u64, Redeliveries)>,
    /// Why a message was last dropped for lack of a dead-letter exchange.
    drop_reason: Option<DeadLetterReason>,
    /// Time of that drop. A tuple with the reason would be padded, in every queue.
    dropped_at_ms: u64,
    /// Time at which a length limit last dropped or rejected a message, or 0.
    overflowed_at_ms: u64,
    /// Time at which a message last expired, or 0.
    expired_at_ms: u64,
    first_settlements: FirstSettlements,
    /// Number of times that a client has exceeded the consumer timeout.
    consumer_timeouts: u32,
    /// Number of deliveries that counted towards the delivery limit.
    failed_deliveries: u32,
    /// Set from the first delivery after a period with no unacknowledged messages until the next settlement.
    awaits_first_settlement: bool,
    /// Set if all consumers had `x-acks-late` at that first delivery. They may be gone by the time of the settlement.
    acks_late: bool,
    /// Set if the shard has a baseline for the next sample.
    has_baseline: bool,
    completion_rate: CompletionRate,
}

/// State of a queue at the last sample.
#[derive(Debug, Clone, Copy)]
pub(super) struct ActivityBaseline {
    counters: QueueCounters,
    messages: Contents,
    stalled_ms: u64,
}

impl Activity {
    pub(super) fn counters(&self) -> QueueCounters {
        self.0
            .as_ref()
            .map_or_else(QueueCounters::default, |record| record.counters)
    }

    #[inline]
    pub(super) fn counters_mut(&mut self) -> &mut QueueCounters {
        &mut self.record().counters
    }

    pub(super) fn failed_deliveries(&self) -> u32 {
        self.0.as_ref().map_or(0, |record| record.failed_deliveries)
    }

    pub(super) fn count_failed_delivery(&mut self) {
        let record = self.record();
        record.failed_deliveries = record.failed_deliveries.wrapping_add(1);
    }

    pub(super) fn consumer_timeouts(&self) -> u32 {
        self.0.as_ref().map_or(0, |record| record.consumer_timeouts)
    }

    pub(super) fn count_consumer_timeout(&mut self) {
        let record = self.record();
        record.consumer_timeouts = record.consumer_timeouts.wrapping_add(1);
    }

    /// Time of the last activity in milliseconds since the Unix epoch.
    pub(super) fn last_active_ms(&self) -> Option<u64> {
        self.0
            .as_ref()
            .map(|record| record.last_active_ms)
            .filter(|at| *at > 0)
    }

    /// Returns the total time that clients have held messages. `unacked` is the number they hold now.
    pub(super) fn held_message_ms(&self, unacked: u64, now_ms: u64) -> u64 {
        self.0
            .as_ref()
            .map_or(0, |record| record.held_until(unacked, now_ms))
    }

    /// Since when clients have held messages without settling any.
    pub(super) fn unsettled_since_ms(&self) -> Option<u64> {
        self.0
            .as_ref()
            .map(|record| record.unsettled_since_ms)
            .filter(|since| *since > 0)
    }

    pub(super) fn record_drop(&mut self, reason: DeadLetterReason, now_ms: u64) {
        let record = self.record();
        record.drop_reason = Some(reason);
        record.dropped_at_ms = now_ms;
    }

    pub(super) fn last_drop(&self) -> Option<(DeadLetterReason, u64)> {
        let record = self.0.as_ref()?;
        Some((record.drop_reason?, record.dropped_at_ms))
    }

    pub(super) fn record_overflow(&mut self, now_ms: u64) {
        self.record().overflowed_at_ms = now_ms;
    }

    /// Time at which a length limit last dropped or rejected a message.
    pub(super) fn overflowed_at_ms(&self) -> Option<u64> {
        self.0
            .as_ref()
            .map(|record| record.overflowed_at_ms)
            .filter(|at| *at > 0)
    }

    pub(super) fn record_expiry(&mut self, now_ms: u64) {
        self.record().expired_at_ms = now_ms;
    }

    /// Time at which a message last expired.
    pub(super) fn expired_at_ms(&self) -> Option<u64> {
        self.0
            .as_ref()
            .map(|record| record.expired_at_ms)
            .filter(|at| *at > 0)
    }

    pub(super) fn first_settlements(&self) -> FirstSettlements {
        self.0
            .as_ref()
            .map_or_else(FirstSettlements::default, |record| record.first_settlements)
    }

    /// Returns the rate at which consumers complete messages.
    pub(super) fn completions_per_second(&self) -> u64 {
        self.0
            .as_ref()
            .map_or(0, |record| record.completion_rate.per_second())
    }

    /// Bytes of memory that the record uses.
    pub(super) fn memory_bytes(&self) -> u64 {
        self.0
            .as_ref()
            .map_or(0, |_| size_of::<ActivityRecord>() as u64)
    }

    #[inline]
    fn record(&mut self) -> &mut ActivityRecord {
        self.0.get_or_insert_default()
    }
}

impl ActivityRecord {
    /// Records activity, and starts or ends a stall.
    fn stalled(&mut self, stalled: bool, now_ms: u64) {
        self.last_active_ms = now_ms;
        if stalled == (self.stalled_since != 0) {
            return;
        }
        if stalled {
            self.stalled_since = now_ms.max(1);
        } else {
            self.stalled_ms += now_ms.saturating_sub(self.stalled_since);
            self.stalled_since = 0;
        }
    }

    /// Restarts the unsettled timer after a settlement, and stops it when clients hold no messages.
    fn await_settlement(&mut self, unacked: u64, acks_late: bool, now_ms: u64) {
        let settled = self.counters.acknowledged + self.counters.rejected;
        if self.awaits_first_settlement && settled != self.settled {
            self.awaits_first_settlement = false;
            let millis = now_ms.saturating_sub(self.unsettled_since_ms);
            self.first_settlements.add(millis, self.acks_late);
        }
        if unacked == 0 {
            self.unsettled_since_ms = 0;
            self.awaits_first_settlement = false;
        } else if self.unsettled_since_ms == 0 {
            self.unsettled_since_ms = now_ms;
            self.awaits_first_settlement = true;
            self.acks_late = acks_late;
        } else if settled != self.settled {
            self.unsettled_since_ms = now_ms;
        }
        self.settled = settled;
    }

    /// Updates the sum of holding times for `unacked` messages.
    fn hold(&mut self, unacked: u64, now_ms: u64) {
        self.held_message_ms = self.held_until(unacked, now_ms);
        self.held_since_ms = now_ms;
    }

    fn held_until(&self, unacked: u64, now_ms: u64) -> u64 {
        let elapsed = if self.held_since_ms == 0 {
            0
        } else {
            now_ms.saturating_sub(self.held_since_ms)
        };
        self.held_message_ms
            .saturating_add(unacked.saturating_mul(elapsed))
    }

    fn stalled_until(&self, now_ms: u64) -> u64 {
        let current = if self.stalled_since == 0 {
            0
        } else {
            now_ms.saturating_sub(self.stalled_since)
        };
        self.stalled_ms + current
    }
}

impl Queue {
    /// Returns true if messages are ready and all consumers are at their limits. Streams never
    /// stall, because their consumers do not compete.
    pub(super) fn is_stalled(&self, now_ms: u64) -> bool {
        self.consumers.consumer_count() > 0 && self.stream.is_none() && self.has_deliverable(now_ms)
    }

    /// Counts the result of a `basic.get`.
    pub(super) fn count_get(&mut self, got: Option<&Delivery>, no_ack: bool) {
        let counters = self.activity.counters_mut();
        match got {
            None => counters.get_empty += 1,
            Some(_) if no_ack => counters.got_no_ack += 1,
            Some(_) => counters.got += 1,
        }
        counters.redelivered += u64::from(got.is_some_and(|delivery| delivery.redelivered));
    }

    /// Returns the position and the redeliveries of the oldest redelivered message that is still in the queue.
    pub(super) fn oldest_redelivered(&self) -> Option<(u64, Redeliveries)> {
        let oldest = self.activity.0.as_ref()?.oldest_redelivered;
        oldest.filter(|(position, _)| self.store.contains(*position))
    }

    /// Counts a redelivery of the message at `position`, unless an older message is already being tracked.
    #[cold]
    pub(super) fn count_redelivery(&mut self, position: u64, now_ms: u64) {
        let (count, first_ms) = match self.oldest_redelivered() {
            Some((oldest, _)) if oldest < position => return,
            Some((oldest, before)) if oldest == position => {
                (before.count.saturating_add(1), before.first_ms)
            }
            _ => (1, now_ms),
        };
        let redeliveries = Redeliveries {
            count,
            first_ms,
            last_ms: now_ms,
        };
        self.activity.record().oldest_redelivered = Some((position, redeliveries));
    }

    /// Records activity after an input was handled.
    pub(super) fn record_activity(&mut self, now_ms: u64) {
        let stalled = self.is_stalled(now_ms);
        // Leave out assigned messages: the client hasn't received them, and they may not need an ack.
        let unacked = self.messages().unacked - self.consumers.assigned();
        let record = self.activity.record();
        record.stalled(stalled, now_ms);
        record.await_settlement(unacked, self.consumers.all_ack_late(), now_ms);
        let completed = record.counters.completed();
        record.completion_rate.update(completed, now_ms);
    }

    /// Call before handling an input. Stores a baseline if this is the first input since the last sample.
    #[inline]
    pub(super) fn prepare_activity(
        &mut self,
        used: &mut BTreeMap<QueueId, ActivityBaseline>,
        now_ms: u64,
    ) {
        let unacked = self.messages().unacked;
        let record = self.activity.record();
        record.hold(unacked, now_ms);
        if !record.has_baseline {
            record.has_baseline = true;
            used.insert(self.id, self.baseline(now_ms));
        }
    }

    fn baseline(&self, now_ms: u64) -> ActivityBaseline {
        ActivityBaseline {
            counters: self.activity.counters(),
            messages: self.messages(),
            stalled_ms: self
                .activity
                .0
                .as_ref()
                .map_or(0, |record| record.stalled_until(now_ms)),
        }
    }

    /// Returns the activity since `before`.
    pub(super) fn sample(&mut self, before: &ActivityBaseline, now_ms: u64) -> QueueSample {
        self.activity.record().has_baseline = false;
        let now = self.baseline(now_ms);
        QueueSample {
            queue: self.id,
            counters: now.counters.since(&before.counters),
            messages: now.messages,
            total: change(before.messages.total(), now.messages.total()),
            ready: change(before.messages.ready, now.messages.ready),
            unacked: change(before.messages.unacked, now.messages.unacked),
            stalled_ms: now.stalled_ms - before.stalled_ms,
            has_undeliverable_dead_letters: self.has_undeliverable_dead_letters(now_ms),
        }
    }
}

fn change(before: u64, now: u64) -> i64 {
    now.cast_signed() - before.cast_signed()
}
