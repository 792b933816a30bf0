//! Tracks a channel's unacknowledged deliveries by delivery tag.
//!
//! Consecutive deliveries from one queue to one receiver are packed into a [`Run`], which keeps
//! memory use low even when a consumer without a prefetch limit reads a large backlog.

use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;

use warren_model::{ChannelKey, QueueId, ShardId};
use warren_queue::{PositionRange, Settlement};

use super::SessionOutput;

/// Settled runs tolerated in the middle of the list before compacting it, which moves the other
/// runs.
const SETTLED_RUNS_MIN: usize = 64;

/// Queue-side memory per receiver of unacknowledged messages, including its acknowledgement
/// timeout.
const HOLDER_BYTES: usize = 850;

/// A delivery that the client has not settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HeldDelivery {
    pub(super) shard: ShardId,
    pub(super) queue: QueueId,
    pub(super) position: u64,
    pub(super) holder: ReceivedBy,
}

/// The receiver of a message: a consumer of the channel, or `basic.get`. Serial numbers repeat
/// after 65,535 consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReceivedBy(u16);

impl ReceivedBy {
    /// The client received the message by `basic.get`.
    pub(super) const GET: Self = Self(0);

    /// Returns the consumer with this serial number.
    pub(super) fn of(serial: u32) -> Self {
        Self((serial % u32::from(u16::MAX)) as u16 + 1)
    }
}

/// Up to 64 deliveries with consecutive tags and evenly spaced positions.
#[derive(Debug, Clone, Copy)]
struct Run {
    /// Tag of the first delivery.
    tag: u64,
    /// Position of the first delivery.
    position: u64,
    /// Bitmap of unsettled deliveries, with the first delivery in the lowest bit.
    unsettled: u64,
    /// Distance between consecutive positions, set by the second delivery.
    stride: u32,
    queue: QueueId,
    shard: ShardId,
    receiver: ReceivedBy,
    /// Number of deliveries, including settled ones.
    len: u8,
    /// The broker has already requeued the messages. Their tags are still valid, but settling them
    /// has no effect.
    returned: bool,
}

const _: () = assert!(size_of::<Run>() == 40);

impl Run {
    fn new(tag: u64, held: HeldDelivery) -> Self {
        let HeldDelivery {
            shard,
            queue,
            position,
            holder,
        } = held;
        Self {
            tag,
            position,
            unsettled: 1,
            stride: 0,
            queue,
            shard,
            receiver: holder,
            len: 1,
            returned: false,
        }
    }

    /// Adds the next delivery. Returns false if it does not belong to this run.
    #[inline]
    fn try_push(&mut self, tag: u64, held: HeldDelivery) -> bool {
        let len = u64::from(self.len);
        let follows = len < u64::BITS.into()
            && tag == self.tag + len
            && !self.returned
            && (held.queue, held.shard, held.holder) == (self.queue, self.shard, self.receiver);
        if !follows {
            return false;
        }
        let Some(distance) = held.position.checked_sub(self.position) else {
            return false;
        };
        if len == 1 {
            let Ok(stride) = u32::try_from(distance) else {
                return false;
            };
            self.stride = stride;
        } else if distance != len * u64::from(self.stride) {
            return false;
        }
        self.unsettled |= 1 << len;
        self.len += 1;
        true
    }

    fn is_settled(&self) -> bool {
        self.unsettled == 0
    }

    fn count(&self) -> u64 {
        self.unsettled.count_ones().into()
    }

    /// Returns the number of unsettled messages that a consumer holds.
    fn consumed(&self) -> u64 {
        if self.receiver == ReceivedBy::GET || self.returned {
            0
        } else {
            self.count()
        }
    }

    /// Returns a mask of the deliveries up to and including `tag`.
    fn bits_up_to(&self, tag: u64) -> u64 {
        match tag.checked_sub(self.tag) {
            None => 0,
            Some(last) if last >= u64::from(u64::BITS - 1) => u64::MAX,
            Some(last) => (1 << (last + 1)) - 1,
        }
    }

    /// Splits off the unsettled deliveries in `bits` as a separate run.
    fn take(&mut self, bits: u64) -> Self {
        let taken = Self {
            unsettled: self.unsettled & bits,
            ..*self
        };
        self.unsettled &= !bits;
        taken
    }

    /// Tags of the unsettled deliveries.
    fn tags(&self) -> impl Iterator<Item = u64> {
        let tag = self.tag;
        let unsettled = self.unsettled;
        (0..u64::BITS)
            .filter(move |bit| unsettled >> bit & 1 == 1)
            .map(move |bit| tag + u64::from(bit))
    }

    /// Sends the settlement for the unsettled deliveries to their queue. Returns how many there
    /// were, or 0 if they were already requeued.
    fn settle(&self, channel: ChannelKey, settlement: Settlement, out: &mut SessionOutput) -> u64 {
        if self.returned {
            return 0;
        }
        let mut rest = self.unsettled;
        while rest != 0 {
            let first = rest.trailing_zeros();
            // Coalesce adjacent positions into one range.
            let len = if self.stride == 1 {
                (rest >> first).trailing_ones()
            } else {
                1
            };
            let range = PositionRange {
                first: self.position + u64::from(first) * u64::from(self.stride),
                len: len.into(),
            };
            out.shards
                .settle(self.shard, self.queue, channel, range, settlement);
            rest &= u64::MAX.checked_shl(first + len).unwrap_or(0);
        }
        self.count()
    }
}

/// A channel's unacknowledged deliveries, oldest first.
///
/// Runs that are settled out of order stay in the list until they outnumber the unsettled ones.
#[derive(Debug, Default)]
pub(super) struct Unacked {
    runs: VecDeque<Run>,
    settled_runs: usize,
    /// Number of unsettled deliveries in `runs`.
    len: u64,
    /// Number of messages that consumers hold, including those in `uncommitted`.
    consumed: u64,
    /// Settlements deferred until the channel's transaction commits.
    uncommitted: Vec<(Run, Settlement)>,
    /// Consumers that were cancelled since the list was last empty.
    cancelled: usize,
    /// Queues that `basic.get` has fetched from since the list was last empty.
    got_from: BTreeSet<QueueId>,
}

impl Unacked {
    /// Adds a delivery. `tag` is larger than all earlier ones.
    #[inline(always)]
    pub(super) fn push(&mut self, tag: u64, held: HeldDelivery) {
        self.len += 1;
        self.consumed += u64::from(held.holder != ReceivedBy::GET);
        if let Some(last) = self.runs.back_mut() {
            let was_settled = last.is_settled();
            if last.try_push(tag, held) {
                self.settled_runs -= usize::from(was_settled);
                return;
            }
        }
        self.push_run(tag, held);
    }

    fn push_run(&mut self, tag: u64, held: HeldDelivery) {
        if self.runs.is_empty() && self.uncommitted.is_empty() {
            self.cancelled = 0;
            self.got_from.clear();
        }
        if held.holder == ReceivedBy::GET {
            self.got_from.insert(held.queue);
        }
        self.runs.push_back(Run::new(tag, held));
    }

    /// Records that a consumer was cancelled. Its unacknowledged messages stay with the channel.
    pub(super) fn record_cancel(&mut self) {
        self.cancelled += 1;
    }

    /// Number of deliveries that the client has not settled.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Number of deliveries whose settlement is awaiting `tx.commit`.
    pub(super) fn uncommitted(&self) -> u64 {
        self.uncommitted.iter().map(|(run, _)| run.count()).sum()
    }

    /// Number of messages held by consumers, including uncommitted settlements but excluding
    /// messages that were already requeued.
    #[inline]
    pub(super) fn consumed(&self) -> u64 {
        self.consumed
    }

    /// Upper bound on the memory used by these deliveries, in bytes. Includes queue-side state for
    /// `basic.get` and cancelled consumers, which the consumer limits don't cover.
    pub(super) fn memory_bytes(&self) -> usize {
        let runs = self.runs.len() + self.uncommitted.len();
        let holders = runs.min(self.cancelled + self.got_from.len());
        self.runs.capacity() * size_of::<Run>()
            + self.uncommitted.capacity() * size_of::<(Run, Settlement)>()
            + holders * HOLDER_BYTES
    }

    /// Returns the queues that unsettled deliveries came from.
    pub(super) fn queues(&self) -> BTreeSet<(ShardId, QueueId)> {
        let uncommitted = self.uncommitted.iter().map(|(run, _)| run);
        self.runs
            .iter()
            .chain(uncommitted)
            .filter(|run| !run.is_settled() && !run.returned)
            .map(|run| (run.shard, run.queue))
            .collect()
    }

    /// Marks a receiver's messages from one queue as requeued by the broker, and returns how many
    /// there were.
    pub(super) fn mark_requeued(
        &mut self,
        shard: ShardId,
        queue: QueueId,
        receiver: ReceivedBy,
    ) -> u64 {
        let uncommitted = self.uncommitted.iter_mut().map(|(run, _)| run);
        let mut forgotten = 0;
        for run in self.runs.iter_mut().chain(uncommitted) {
            if (run.shard, run.queue, run.receiver) == (shard, queue, receiver) && !run.returned {
                self.consumed -= run.consumed();
                forgotten += run.count();
                run.returned = true;
            }
        }
        forgotten
    }

    /// Settles one delivery. Returns 1, or 0 if the message was already requeued, or `None` if the
    /// tag is unknown.
    pub(super) fn settle_one(
        &mut self,
        channel: ChannelKey,
        tag: u64,
        settlement: Settlement,
        out: &mut SessionOutput,
    ) -> Option<u64> {
        let taken = self.take(tag)?;
        self.consumed -= taken.consumed();
        Some(taken.settle(channel, settlement, out))
    }

    /// Settles all deliveries up to `tag`, or all if it is 0 (specification, `basic.ack`). Returns
    /// their number, or `None` if the tag is unknown.
    pub(super) fn settle_up_to(
        &mut self,
        channel: ChannelKey,
        tag: u64,
        settlement: Settlement,
        out: &mut SessionOutput,
    ) -> Option<u64> {
        let mut settled = 0;
        let mut consumed = 0;
        self.take_up_to(tag, |taken| {
            consumed += taken.consumed();
            settled += taken.settle(channel, settlement, out);
        })?;
        self.consumed -= consumed;
        Some(settled)
    }

    /// Defers settling `tag`, or all deliveries up to it if `multiple` is set, until
    /// [`Self::commit`]. The tags become unknown immediately. Returns `None` if `tag` is already
    /// unknown.
    pub(super) fn settle_at_commit(
        &mut self,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
    ) -> Option<()> {
        let mut uncommitted = core::mem::take(&mut self.uncommitted);
        let known = if multiple {
            self.take_up_to(tag, |taken| uncommitted.push((taken, settlement)))
        } else {
            self.take(tag)
                .map(|taken| add_uncommitted(&mut uncommitted, taken, settlement))
        };
        self.uncommitted = uncommitted;
        known
    }

    /// Tags and settlements of uncommitted deliveries.
    pub(super) fn uncommitted_settlements(&self) -> impl Iterator<Item = (u64, Settlement)> {
        self.uncommitted
            .iter()
            .flat_map(|(run, settlement)| run.tags().map(|tag| (tag, *settlement)))
    }

    /// Settles the uncommitted deliveries. Returns the number of acknowledged ones.
    pub(super) fn commit(&mut self, channel: ChannelKey, out: &mut SessionOutput) -> u64 {
        let mut acknowledged = 0;
        for (run, settlement) in core::mem::take(&mut self.uncommitted) {
            self.consumed -= run.consumed();
            let settled = run.settle(channel, settlement, out);
            if settlement == Settlement::Ack {
                acknowledged += settled;
            }
        }
        acknowledged
    }

    /// Makes the uncommitted deliveries unsettled again.
    pub(super) fn roll_back(&mut self) {
        if self.uncommitted.is_empty() {
            return;
        }
        let uncommitted = core::mem::take(&mut self.uncommitted);
        self.len += uncommitted.iter().map(|(run, _)| run.count()).sum::<u64>();
        self.runs.retain(|run| !run.is_settled());
        self.settled_runs = 0;
        self.runs
            .extend(uncommitted.into_iter().map(|(run, _)| run));
        self.runs
            .make_contiguous()
            .sort_unstable_by_key(|run| run.tag);
        self.merge_parts();
    }

    /// Rejoins fragments of a split run, which share the same first tag.
    fn merge_parts(&mut self) {
        let mut merged: VecDeque<Run> = VecDeque::with_capacity(self.runs.len());
        for run in self.runs.drain(..) {
            match merged.back_mut().filter(|last| last.tag == run.tag) {
                Some(last) => {
                    last.unsettled |= run.unsettled;
                    last.len = last.len.max(run.len);
                    last.stride = last.stride.max(run.stride);
                }
                None => merged.push_back(run),
            }
        }
        self.runs = merged;
    }

    /// Removes one delivery and returns it as a run. Returns `None` if the tag is unknown.
    fn take(&mut self, tag: u64) -> Option<Run> {
        let (at, bit) = self.find(tag)?;
        let taken = self.runs[at].take(bit);
        self.len -= 1;
        if self.runs[at].is_settled() {
            self.settled_runs += 1;
            self.remove_settled_runs();
        }
        Some(taken)
    }

    /// Removes all deliveries up to `tag`, or all if it is 0. Returns `None` if the tag is unknown.
    fn take_up_to(&mut self, tag: u64, mut taken: impl FnMut(Run)) -> Option<()> {
        let whole = if tag == 0 {
            self.runs.len()
        } else {
            self.find(tag)?.0
        };
        for run in self.runs.drain(..whole) {
            if run.is_settled() {
                self.settled_runs -= 1;
            } else {
                self.len -= run.count();
                taken(run);
            }
        }
        if tag != 0
            && let Some(last) = self.runs.front_mut()
        {
            let part = last.take(last.bits_up_to(tag));
            self.len -= part.count();
            self.settled_runs += usize::from(last.is_settled());
            taken(part);
            self.remove_settled_runs();
        }
        Some(())
    }

    /// Returns the index of the run and the bit of an unsettled delivery.
    #[inline(always)]
    fn find(&self, tag: u64) -> Option<(usize, u64)> {
        // Clients usually settle their oldest deliveries first.
        let at = match self.runs.get(1) {
            Some(second) if second.tag <= tag => {
                self.runs.partition_point(|run| run.tag <= tag) - 1
            }
            _ => 0,
        };
        let run = self.runs.get(at)?;
        let offset = tag
            .checked_sub(run.tag)
            .filter(|offset| *offset < u64::BITS.into())?;
        let bit = 1 << offset;
        (run.unsettled & bit != 0).then_some((at, bit))
    }

    fn remove_settled_runs(&mut self) {
        while self.runs.front().is_some_and(Run::is_settled) {
            self.runs.pop_front();
            self.settled_runs -= 1;
        }
        if self.settled_runs > SETTLED_RUNS_MIN && self.settled_runs > self.runs.len() / 2 {
            self.runs.retain(|run| !run.is_settled());
            self.settled_runs = 0;
        }
    }
}

/// Adds one delivery to `uncommitted`, merging it into the last run if that preserves the order.
fn add_uncommitted(uncommitted: &mut Vec<(Run, Settlement)>, taken: Run, settlement: Settlement) {
    match uncommitted.last_mut() {
        Some((last, same))
            if last.tag == taken.tag && *same == settlement && last.unsettled < taken.unsettled =>
        {
            last.unsettled |= taken.unsettled;
            last.len = last.len.max(taken.len);
            last.stride = last.stride.max(taken.stride);
        }
        _ => uncommitted.push((taken, settlement)),
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use proptest::prelude::*;
    use warren_model::ConnectionId;

    use super::*;

    const CHANNEL: ChannelKey = ChannelKey {
        connection: ConnectionId(1),
        channel: 1,
    };

    fn held(position: u64) -> HeldDelivery {
        HeldDelivery {
            shard: ShardId(1 + u16::from(position.is_multiple_of(3))),
            queue: QueueId(position as u32 % 2),
            position,
            holder: if position.is_multiple_of(5) {
                ReceivedBy::GET
            } else {
                ReceivedBy::of(position as u32 % 5)
            },
        }
    }

    /// A delivery to one of two consumers, which alternate every `messages` messages.
    fn in_turn(position: u64, messages: u64) -> HeldDelivery {
        HeldDelivery {
            shard: ShardId(1),
            queue: QueueId(1),
            position,
            holder: ReceivedBy::of((position / messages) as u32 % 2),
        }
    }

    /// Returns the positions of the settled messages.
    fn settled(out: &mut SessionOutput) -> Vec<u64> {
        let mut positions = Vec::new();
        while let Some((_, inputs)) = out.next_shard_inputs() {
            for input in inputs {
                let warren_queue::ShardInput::Settle { ranges, .. } = input else {
                    panic!("{input:?}")
                };
                positions.extend(
                    ranges
                        .iter()
                        .flat_map(|range| range.first..range.first + range.len),
                );
            }
        }
        positions.sort_unstable();
        positions
    }

    proptest! {
        #[test]
        fn deliveries_behave_like_a_sorted_map(
            steps in prop::collection::vec((0..10_u8, 0..300_u64), 0..900),
            turn in 0..80_u64,
        ) {
            let held = |tag| if turn == 0 { held(tag) } else { in_turn(tag, turn) };
            let mut unacked = Unacked::default();
            let mut model = BTreeMap::new();
            let mut last = 0;
            let mut later = BTreeMap::new();
            for (action, tag) in steps {
                match action {
                    0..=2 => {
                        // No-ack deliveries use up tags too.
                        last += 1 + u64::from(tag.is_multiple_of(8));
                        unacked.push(last, held(last));
                        model.insert(last, held(last));
                    }
                    3 | 4 => {
                        let mut out = SessionOutput::default();
                        let settled_count = unacked.settle_one(CHANNEL, tag, Settlement::Ack, &mut out);
                        let expected = model.remove(&tag);
                        prop_assert_eq!(settled_count, expected.map(|_| 1));
                        let positions: Vec<_> = expected.iter().map(|held| held.position).collect();
                        prop_assert_eq!(settled(&mut out), positions);
                    }
                    5 => {
                        let known = model.contains_key(&tag);
                        prop_assert_eq!(unacked.settle_at_commit(tag, false, Settlement::Ack).is_some(), known);
                        later.extend(model.remove_entry(&tag));
                    }
                    6 => {
                        let known = tag == 0 || model.contains_key(&tag);
                        prop_assert_eq!(unacked.settle_at_commit(tag, true, Settlement::Ack).is_some(), known);
                        if known {
                            later.extend(model.extract_if(.., |held, _| tag == 0 || *held <= tag));
                        }
                    }
                    7 => {
                        unacked.roll_back();
                        model.append(&mut later);
                    }
                    8 => {
                        let mut out = SessionOutput::default();
                        prop_assert_eq!(unacked.commit(CHANNEL, &mut out), later.len() as u64);
                        let gone = core::mem::take(&mut later);
                        prop_assert_eq!(settled(&mut out), gone.into_keys().collect::<Vec<_>>());
                    }
                    _ => {
                        let mut out = SessionOutput::default();
                        let known = tag == 0 || model.contains_key(&tag);
                        let count = unacked.settle_up_to(CHANNEL, tag, Settlement::Ack, &mut out);
                        prop_assert_eq!(count.is_some(), known);
                        if let Some(count) = count {
                            let rest = if tag == 0 { BTreeMap::new() } else { model.split_off(&(tag + 1)) };
                            let gone = core::mem::replace(&mut model, rest);
                            prop_assert_eq!(settled(&mut out), gone.into_keys().collect::<Vec<_>>());
                            let _ = count;
                        }
                    }
                }
                let consumed = model.values().chain(later.values()).filter(|held| held.holder != ReceivedBy::GET);
                prop_assert_eq!(unacked.consumed(), consumed.count() as u64);
                prop_assert_eq!(unacked.len(), model.len() as u64);
                prop_assert_eq!(unacked.uncommitted(), later.len() as u64);
                prop_assert!(unacked.runs.len() <= 2 * (model.len() + SETTLED_RUNS_MIN + 1));
            }
        }
    }

    #[test]
    fn returned_messages_are_known_and_not_settled() {
        let mut unacked = Unacked::default();
        (1..=10).for_each(|tag| {
            unacked.push(
                tag,
                HeldDelivery {
                    shard: ShardId(1),
                    holder: ReceivedBy::of(tag as u32 % 2),
                    ..held(tag)
                },
            )
        });
        unacked.mark_requeued(ShardId(2), QueueId(1), ReceivedBy::of(1));
        unacked.mark_requeued(ShardId(1), QueueId(1), ReceivedBy::of(1));
        let mut out = SessionOutput::default();
        assert_eq!(
            unacked.settle_one(CHANNEL, 1, Settlement::Ack, &mut out),
            Some(0)
        );
        assert_eq!(
            unacked.settle_one(CHANNEL, 1, Settlement::Ack, &mut out),
            None
        );
        assert_eq!(
            unacked.settle_one(CHANNEL, 2, Settlement::Ack, &mut out),
            Some(1)
        );
        assert_eq!(unacked.consumed(), 4);
        assert_eq!(
            unacked.settle_up_to(CHANNEL, 0, Settlement::Ack, &mut out),
            Some(4)
        );
        assert_eq!(settled(&mut out), [2, 4, 6, 8, 10]);
    }

    #[test]
    fn commit_skips_returned_messages() {
        let mut unacked = Unacked::default();
        (1..=4).for_each(|tag| {
            unacked.push(
                tag,
                HeldDelivery {
                    shard: ShardId(1),
                    holder: ReceivedBy::of(tag as u32 % 2),
                    ..held(tag)
                },
            )
        });
        assert_eq!(unacked.settle_at_commit(0, true, Settlement::Ack), Some(()));
        unacked.mark_requeued(ShardId(1), QueueId(1), ReceivedBy::of(1));
        let mut out = SessionOutput::default();
        assert_eq!(unacked.commit(CHANNEL, &mut out), 2);
        assert_eq!(settled(&mut out), [2, 4]);
    }

    #[test]
    fn old_unacknowledged_message_does_not_slow_later_ones() {
        let mut unacked = Unacked::default();
        let mut out = SessionOutput::default();
        unacked.push(1, held(1));
        for tag in 2..100_000 {
            unacked.push(tag, held(tag));
            let settled = unacked.settle_one(CHANNEL, tag, Settlement::Ack, &mut out);
            assert_eq!(settled, Some(1));
            assert!(unacked.runs.len() <= 2 * SETTLED_RUNS_MIN + 2);
        }
        assert_eq!(
            unacked.settle_one(CHANNEL, 1, Settlement::Ack, &mut out),
            Some(1)
        );
        assert!(unacked.runs.is_empty());
    }

    #[test]
    fn million_deliveries_to_one_consumer_use_less_than_two_megabytes() {
        // Two consumers that share a queue get every other message.
        for stride in [1, 2] {
            let mut unacked = Unacked::default();
            for tag in 1..=1_000_000 {
                unacked.push(tag, in_turn(tag * stride, u64::MAX));
            }
            assert!(unacked.memory_bytes() < 2_000_000);
            assert_eq!(unacked.len(), 1_000_000);
        }
    }
}
