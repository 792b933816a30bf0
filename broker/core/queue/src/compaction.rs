//! Chooses which messages compaction rewrites at the end of the message log.
//!
//! Compaction has two purposes:
//!
//! - It *empties* segments with few live messages, so that a checkpoint can delete them.
//! - It *gathers* the small messages of a backlog that are scattered among other traffic. Each would otherwise cost a
//!   disk read, and network volumes allow only a few thousand reads per second.
//!
//! Copies are written in queue order. A message shared by several queues is copied once, even across shards.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::ops::ControlFlow;

use warren_model::command::{REFERENCE_LEN, Reference};
use warren_model::{Location, QueueId};

use super::snapshot::{LiveRecord, QueueSnapshot, Snapshot};
use super::store::LoggedMessage;

/// A queue counts as *waiting* if, at its recent rate, it would take longer than this to drain.
const WAITING_MILLIS: u64 = 30_000;

/// Returns the live bytes in each segment. A message counts once, however many queues and shards share it.
///
/// Each additional queue adds the size of its reference in a compaction record. Otherwise a segment of small, widely
/// shared messages would look nearly empty and be compacted over and over.
pub fn live_bytes<'a>(snapshots: impl IntoIterator<Item = &'a Snapshot>) -> BTreeMap<u32, u64> {
    count_live(snapshots, REFERENCE_LEN as u64)
}

/// Returns the live bytes in each segment, adding `reference_len` for each additional queue that shares a message.
pub(super) fn count_live<'a>(
    snapshots: impl IntoIterator<Item = &'a Snapshot>,
    reference_len: u64,
) -> BTreeMap<u32, u64> {
    let mut live = BTreeMap::new();
    let mut counted = LocationSet::default();
    let queues = snapshots.into_iter().flat_map(|snapshot| &snapshot.queues);
    for message in queues.flat_map(QueueSnapshot::logged) {
        let location = message.location;
        let is_first = !message.shared || counted.insert(location);
        let bytes = if is_first {
            u64::from(location.len)
        } else {
            reference_len
        };
        *live.entry(location.segment).or_insert(0) += bytes;
    }
    live
}

/// A set of non-overlapping locations that needs only a few bits each when they are close together.
///
/// Two messages of at least 2ⁿ bytes start at least 2ⁿ bytes apart, so the set keeps one bitmap per n, with one bit per
/// 2ⁿ bytes of a segment.
#[derive(Debug, Default)]
struct LocationSet {
    /// Non-zero bitmap words, by segment, n and word index.
    words: BTreeMap<(u32, u32, u32), u64>,
}

impl LocationSet {
    /// Adds a location. Returns false if the set contains it already.
    fn insert(&mut self, at: Location) -> bool {
        let power = at.len.max(1).ilog2();
        let index = at.offset >> power;
        let key = (at.segment, power, index / u64::BITS);
        let word = self.words.entry(key).or_default();
        let bit = 1 << (index % u64::BITS);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

/// The limits of one compaction.
#[derive(Debug, Clone, Default)]
pub struct CompactionLimits {
    /// The segments to empty.
    pub segments: BTreeSet<u32>,
    /// Maximum bytes to gather. The last message may exceed the limit.
    pub gathered_bytes: u64,
    /// Maximum number of references from queues to the messages. Each needs up to [`CompactionPlan::REFERENCE_MEMORY`].
    /// A single message may exceed the limit.
    pub references: usize,
    /// Thresholds that decide which messages count as scattered.
    pub runs: RunLimits,
}

/// A *run* is a series of one queue's messages that lie close together in the log. Messages in short runs count as
/// scattered.
#[derive(Debug, Clone, Copy)]
pub struct RunLimits {
    /// Largest gap between two messages of a run, in bytes.
    pub gap: u32,
    /// A run with this many messages is long. Also the minimum number of scattered messages worth gathering.
    pub messages: usize,
    /// A run with this many bytes is long.
    pub bytes: u64,
}

impl Default for RunLimits {
    /// With these limits, 3,000 reads per second of long runs yield at least 48,000 messages or 94 MiB.
    fn default() -> Self {
        Self {
            gap: 4 << 10,
            messages: 16,
            bytes: 32 << 10,
        }
    }
}

/// Plans the compactions of one leader.
#[derive(Debug, Default)]
pub struct CompactionPlanner {
    /// How many messages had left each long queue as of `measured_ms`.
    removed: BTreeMap<QueueId, u64>,
    measured_ms: u64,
    /// End offsets of this leader's compaction records, by segment and start offset. Their messages are never gathered
    /// again, or two queues that share some messages could keep moving them forever.
    records: BTreeMap<(u32, u32), u64>,
}

impl CompactionPlanner {
    /// Selects the messages to rewrite. `now_ms` is a monotonic time in milliseconds.
    ///
    /// Every shard must have applied all earlier compaction records before taking its snapshot. Otherwise shards would
    /// disagree on where a shared message is, and it would be copied more than once.
    pub fn plan(
        &mut self,
        snapshots: &[&Snapshot],
        limits: &CompactionLimits,
        now_ms: u64,
    ) -> CompactionPlan {
        let queues: Vec<&QueueSnapshot> = snapshots.iter().flat_map(|it| &it.queues).collect();
        let mut selection = Selection::new(limits);
        // Freeing disk space takes priority over gathering.
        let _ = selection.add_segments(&queues);
        let mut longest_skipped = 0;
        if limits.gathered_bytes > 0 {
            let waiting = self.waiting(&queues, limits.runs, now_ms, &mut longest_skipped);
            let _ = waiting
                .into_iter()
                .try_for_each(|queue| self.gather(queue, &mut selection));
        }
        selection.finish(&queues, longest_skipped)
    }

    /// Notes a compaction record that is committed at `at`.
    pub fn add_record(&mut self, at: Location) {
        self.records.insert((at.segment, at.offset), at.end());
    }

    /// Forgets the records in segments without live messages. `live`: the result of [`live_bytes`].
    pub fn forget_dead_segments(&mut self, live: &BTreeMap<u32, u64>) {
        self.records
            .retain(|(segment, _), _| live.contains_key(segment));
    }

    /// Returns the long queues that won't drain soon. Sets `longest_skipped` to the length of the longest one that
    /// will.
    fn waiting<'a>(
        &mut self,
        queues: &[&'a QueueSnapshot],
        runs: RunLimits,
        now_ms: u64,
        longest_skipped: &mut u64,
    ) -> Vec<&'a QueueSnapshot> {
        let before = mem::take(&mut self.removed);
        let elapsed = now_ms.saturating_sub(self.measured_ms).max(1);
        self.measured_ms = now_ms;
        let mut waiting = Vec::new();
        for queue in queues {
            let len = queue.logged().count() as u64;
            if len < runs.messages as u64 {
                continue;
            }
            let removed = queue.next_sequence.saturating_sub(len);
            self.removed.insert(queue.id, removed);
            // The first measurement overestimates the rate. The next plan corrects that.
            let recent = removed.saturating_sub(before.get(&queue.id).copied().unwrap_or(0));
            if recent.saturating_mul(WAITING_MILLIS) / elapsed < len {
                waiting.push(*queue);
            } else {
                *longest_skipped = len.max(*longest_skipped);
            }
        }
        waiting
    }

    /// Selects the scattered messages of a queue, in the order of delivery.
    fn gather(&self, queue: &QueueSnapshot, selection: &mut Selection<'_>) -> ControlFlow<()> {
        for (_, level) in queue.levels.iter().rev() {
            self.gather_from(queue.id, level.logged(), selection)?;
        }
        match &queue.stream {
            Some(stream) => self.gather_from(queue.id, stream.logged(), selection),
            None => ControlFlow::Continue(()),
        }
    }

    fn gather_from(
        &self,
        queue: QueueId,
        messages: impl Iterator<Item = LoggedMessage>,
        selection: &mut Selection<'_>,
    ) -> ControlFlow<()> {
        let limits = selection.limits;
        let mut run = Run::default();
        let mut scattered = Vec::new();
        let mut has_enough = false;
        // `None` ends the last run.
        for message in messages.map(Some).chain([None]) {
            if message.is_none_or(|it| !run.is_continued_by(it.location, limits.runs)) {
                scattered.extend(run.end().filter(|it| self.may_gather(it.location, limits)));
                has_enough |= scattered.len() >= limits.runs.messages;
                if has_enough {
                    scattered
                        .drain(..)
                        .try_for_each(|it| selection.add_gathered(queue, it))?;
                }
            }
            if let Some(message) = message {
                run.push(message, limits.runs);
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns false if the message at `at` was moved by an earlier compaction, or is in a segment that this one
    /// empties.
    fn may_gather(&self, at: Location, limits: &CompactionLimits) -> bool {
        let mut earlier = self
            .records
            .range((at.segment, 0)..=(at.segment, at.offset));
        let is_copy = earlier.next_back().is_some_and(|(_, end)| at.end() <= *end);
        !is_copy && !limits.segments.contains(&at.segment)
    }
}

/// The current run of a queue, see [`RunLimits`].
#[derive(Debug, Default)]
struct Run {
    /// The run's messages. Cleared once the run becomes long.
    messages: Vec<LoggedMessage>,
    bytes: u64,
    is_long: bool,
    last: Option<Location>,
}

impl Run {
    fn is_continued_by(&self, at: Location, limits: RunLimits) -> bool {
        self.last.is_some_and(|last| {
            let gap = u64::from(at.offset).checked_sub(last.end());
            last.segment == at.segment && gap.is_some_and(|gap| gap <= limits.gap.into())
        })
    }

    fn push(&mut self, message: LoggedMessage, limits: RunLimits) {
        self.last = Some(message.location);
        if self.is_long {
            return;
        }
        self.messages.push(message);
        self.bytes += u64::from(message.location.len);
        if self.messages.len() >= limits.messages || self.bytes >= limits.bytes {
            self.is_long = true;
            self.messages.clear();
        }
    }

    /// Ends the run, and returns its messages if it was short.
    fn end(&mut self) -> impl Iterator<Item = LoggedMessage> {
        self.bytes = 0;
        self.is_long = false;
        self.messages.drain(..)
    }
}

/// A reference to a selected message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    /// The message's index in the order of copying.
    number: u32,
    location: Location,
    reference: Reference,
}

/// A selected message that several queues may hold.
#[derive(Debug)]
struct SelectedMessage {
    number: u32,
    references: u32,
}

/// The messages that a plan has selected so far.
struct Selection<'a> {
    limits: &'a CompactionLimits,
    /// References to copy. Those of shared messages are added last, by `add_references`.
    moves: Vec<Move>,
    shared: BTreeMap<Location, SelectedMessage>,
    gathered_messages: u64,
    gathered_bytes: u64,
}

impl<'a> Selection<'a> {
    fn new(limits: &'a CompactionLimits) -> Self {
        Self {
            limits,
            moves: Vec::new(),
            shared: BTreeMap::new(),
            gathered_messages: 0,
            gathered_bytes: 0,
        }
    }

    fn len(&self) -> usize {
        self.moves.len() + self.shared.len()
    }

    /// Selects the messages in the segments to empty.
    fn add_segments(&mut self, queues: &[&QueueSnapshot]) -> ControlFlow<()> {
        let segments = &self.limits.segments;
        if segments.is_empty() {
            return ControlFlow::Continue(());
        }
        for queue in queues {
            for message in queue.logged() {
                if segments.contains(&message.location.segment) {
                    self.add(queue.id, message)?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    fn add_gathered(&mut self, queue: QueueId, message: LoggedMessage) -> ControlFlow<()> {
        if self.gathered_bytes >= self.limits.gathered_bytes {
            return ControlFlow::Break(());
        }
        if self.add(queue, message)? {
            self.gathered_messages += 1;
            self.gathered_bytes += u64::from(message.location.len);
        }
        ControlFlow::Continue(())
    }

    /// Selects a message, or breaks if the selection is full. Continues with false if another queue already selected
    /// it.
    fn add(&mut self, queue: QueueId, message: LoggedMessage) -> ControlFlow<(), bool> {
        // A shared message needs an entry in `shared` besides its references.
        if self.moves.len() + 2 * self.shared.len() >= self.limits.references {
            return ControlFlow::Break(());
        }
        let number = self.len() as u32;
        if message.shared {
            let references = 0;
            self.shared
                .entry(message.location)
                .or_insert(SelectedMessage { number, references });
        } else {
            self.moves.push(Move::new(number, queue, message));
        }
        ControlFlow::Continue(self.len() > number as usize)
    }

    /// Adds all references to the shared messages. A message whose references exceed the limit stays where it is.
    fn add_references(&mut self, queues: &[&QueueSnapshot]) {
        for (_, message) in shared_messages(queues) {
            if let Some(shared) = self.shared.get_mut(&message.location) {
                shared.references += 1;
            }
        }
        let mut room = self.limits.references.saturating_sub(self.len());
        let mut has_kept_one = false;
        self.shared.retain(|location, shared| {
            let references = shared.references as usize;
            let reference_bytes = (references * REFERENCE_LEN) as u64;
            let is_gathered = !self.limits.segments.contains(&location.segment);
            // References are stored between the copies, so too many would leave the copies scattered again.
            let is_useless = is_gathered && reference_bytes > self.limits.runs.gap.into();
            let is_kept = !is_useless && (references <= room || !has_kept_one);
            if is_kept {
                room = room.saturating_sub(references);
                has_kept_one = true;
            }
            if is_gathered && is_kept {
                self.gathered_bytes += reference_bytes;
            } else if is_gathered {
                self.gathered_messages -= 1;
                self.gathered_bytes -= u64::from(location.len);
            }
            is_kept
        });
        for (queue, message) in shared_messages(queues) {
            if let Some(shared) = self.shared.get(&message.location) {
                self.moves.push(Move::new(shared.number, queue, message));
            }
        }
    }

    fn finish(mut self, queues: &[&QueueSnapshot], longest_skipped: u64) -> CompactionPlan {
        if !self.shared.is_empty() {
            self.add_references(queues);
        }
        self.moves.sort_unstable();
        CompactionPlan {
            moves: self.moves,
            taken: 0,
            gathered_messages: self.gathered_messages,
            gathered_bytes: self.gathered_bytes,
            longest_skipped,
        }
    }
}

/// Returns the messages that may have other references too, with their queues.
fn shared_messages(queues: &[&QueueSnapshot]) -> impl Iterator<Item = (QueueId, LoggedMessage)> {
    queues.iter().flat_map(|queue| {
        queue
            .logged()
            .filter(|message| message.shared)
            .map(|message| (queue.id, message))
    })
}

impl Move {
    fn new(number: u32, queue: QueueId, message: LoggedMessage) -> Self {
        Self {
            number,
            location: message.location,
            reference: Reference {
                queue,
                sequence: message.sequence,
            },
        }
    }
}

/// The messages that one compaction rewrites, in order.
#[derive(Debug, Default)]
pub struct CompactionPlan {
    moves: Vec<Move>,
    /// Number of `moves` that [`Self::next_record`] has returned.
    taken: usize,
    /// Number of messages that were selected because they are scattered.
    pub gathered_messages: u64,
    /// Size of the gathered messages in bytes, including the references of shared ones.
    pub gathered_bytes: u64,
    /// Number of messages in the longest queue that was skipped because its consumers keep up.
    pub longest_skipped: u64,
}

impl CompactionPlan {
    /// Peak memory per reference while a plan is being built, in bytes.
    pub const REFERENCE_MEMORY: usize = 2 * size_of::<Move>();

    /// Returns true if no messages remain.
    pub fn is_empty(&self) -> bool {
        self.taken == self.moves.len()
    }

    /// Takes the messages for the next compaction record: up to `max_bytes` including references, but always at least
    /// one message.
    pub fn next_record(&mut self, max_bytes: usize) -> Option<Vec<LiveRecord>> {
        let mut messages = Vec::new();
        let mut bytes = 0;
        for moves in self.moves[self.taken..].chunk_by(|a, b| a.number == b.number) {
            let location = moves[0].location;
            bytes += location.len as usize + moves.len() * REFERENCE_LEN;
            if bytes > max_bytes && !messages.is_empty() {
                break;
            }
            self.taken += moves.len();
            messages.push(LiveRecord {
                location,
                references: moves.iter().map(|it| it.reference).collect(),
            });
        }
        (!messages.is_empty()).then_some(messages)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_tells_neighbours_of_any_length_apart_with_a_few_bits_each() {
        let mut set = LocationSet::default();
        let mut locations = Vec::new();
        let mut offset = 0;
        for len in [1, 1, 30, 255, 256, 257, 511, 1_100, 1_100].repeat(2_000) {
            locations.push(Location {
                segment: 3,
                offset,
                len,
            });
            offset += len;
        }
        assert!(locations.iter().all(|at| set.insert(*at)));
        assert!(locations.iter().all(|at| !set.insert(*at)));

        let mut set = LocationSet::default();
        for number in 0..50_000 {
            assert!(set.insert(Location {
                segment: 3,
                offset: number * 1_100,
                len: 1_100,
            }));
        }
        assert!(set.words.len() < 1_000, "{}", set.words.len());
    }
}
