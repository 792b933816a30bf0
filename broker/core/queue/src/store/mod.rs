//! Stores the messages of one queue and priority in position order, using 8 to 24 bytes each.
//!
//! ```text
//!           removed    unacked    mixed     ready     ready
//! chunk   [ ×××××× ] [ ××uu×u ] [ uuuurr ] [ rrrrrr ] [ rrr ]
//!                                     ^ cursor: no earlier message is ready
//! ```
//!
//! A message keeps its slot while a client holds it, so requeuing only has to move the cursor back. Empty chunks are
//! freed wherever they are in the list.
//!
//! Snapshots [share chunks](shared) with the store.

mod arrivals;
mod census;
mod chunk;
mod shared;
mod slots;
mod sparse;
mod transient;

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::Location;
use warren_model::command::{Message, Publish, SequenceRange};

use super::PositionRange;
use super::keys::{KeyId, Stage};
use super::paging::{PagedMessage, Pager};
use super::settlement_log::SettlementLog;
use crate::limits::{EXPIRY_SCAN, READ_AHEAD_SCAN};
use arrivals::Arrivals;
pub(super) use census::Census;
pub use chunk::Amount;
pub(super) use chunk::State;
use chunk::{CHUNK_SLOTS, Chunk, Scan};
pub(super) use shared::SharedStore;

/// Transient messages share their publish batch's buffer. If only a few remain from a buffer larger than this,
/// [`Store::unpin`] copies them out so that it can be freed.
const PINNED_BYTES: usize = 4 << 10;

/// Bits of a position below the priority.
const PRIORITY_SHIFT: u32 = 56;

/// Attributes that few messages have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Extra {
    /// Expiry time in milliseconds since the Unix epoch, or 0.
    pub(super) time_ms: u64,
    /// Number of failed deliveries.
    pub(super) count: u32,
}

impl Extra {
    pub(super) fn is_expired(&self, now_ms: u64) -> bool {
        self.time_ms != 0 && self.time_ms <= now_ms
    }
}

/// Location of a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// A transient message in memory.
    Memory(Message),
    /// A transient message on disk.
    Paged(PagedMessage),
    /// A publish command in the log.
    Log {
        /// Location of the command.
        location: Location,
        /// Set if the command has other target queues too.
        shared: bool,
    },
}

impl Body {
    /// Returns the body of the logged `publish` at `at`.
    #[inline]
    pub(super) fn logged(publish: &Publish<'_>, at: Location) -> Self {
        match publish.link() {
            Some(location) => Self::Log {
                location,
                shared: true,
            },
            None => Self::Log {
                location: at,
                shared: publish.only_queue().is_none(),
            },
        }
    }

    /// Returns the location of a logged message.
    pub(super) fn location(&self) -> Option<Location> {
        match self {
            Self::Log { location, .. } => Some(*location),
            Self::Memory(_) | Self::Paged(_) => None,
        }
    }

    /// Size of the message in bytes, with its properties and names.
    pub(super) fn size(&self) -> u32 {
        match self {
            Self::Memory(message) => message.size() as u32,
            Self::Paged(paged) => paged.size,
            Self::Log { location, .. } => location.len,
        }
    }
}

/// A message read from the store.
#[derive(Debug)]
pub(super) struct FoundMessage {
    pub(super) position: u64,
    pub(super) redelivered: bool,
    pub(super) delivery_count: u32,
    /// Size of the body.
    pub(super) bytes: u32,
    pub(super) body: Body,
}

/// An unacknowledged message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) position: u64,
    /// Token of the holder.
    pub(super) holder: u32,
    /// Sequence number of a logged message.
    pub(super) sequence: Option<u64>,
    pub(super) delivery_count: u32,
}

/// New state of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    Ready { redelivered: bool },
    Held(u32),
    RetryDelay,
    DeadLetter,
    Refused,
    Removed,
}

/// Acknowledgement mode of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckMode {
    /// The holder with this token must settle the message.
    Hold(u32),
    /// The message is settled on delivery.
    Automatic,
    /// The message is only [assigned](super::assignment), and delivered later.
    Later,
}

/// Reason why a dispatch ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopReason {
    /// No message is ready.
    Empty,
    /// No recipient can take a message.
    NoRecipient,
    /// The next message has expired.
    Expired,
}

/// Receives messages of a store.
pub(super) trait Recipient {
    /// Offers the next message, of size `bytes`. Returns its acknowledgement mode, or `None` to stop. `logged` is its
    /// location and sequence number, unless it is transient.
    fn next(&mut self, bytes: u32, logged: Option<(Location, u64)>) -> Option<AckMode>;

    /// Receives the next message.
    fn take(&mut self, found: FoundMessage);
}

/// A logged message in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LoggedMessage {
    pub(super) sequence: u64,
    /// Location of the publish command.
    pub(super) location: Location,
    /// Size of the body in bytes.
    pub(super) body_len: u32,
    /// Set if the command has other target queues too.
    pub(super) shared: bool,
    pub(super) extra: Extra,
    /// Set if the message is in the queue's key index.
    pub(super) key: Option<KeyId>,
}

/// Messages of one priority.
#[derive(Debug)]
pub(super) struct Store {
    /// Chunks, ascending by position. Only the last one may be empty.
    chunks: VecDeque<Chunk>,
    next_position: u64,
    /// Smallest position that may be ready and is not held back.
    cursor: u64,
    /// Ready messages before this position are [held back](Self::hold_back). 0 if there are none.
    floor: u64,
    ready: u64,
    live: u64,
    ready_bytes: u64,
    /// Bytes that paging would free.
    pageable_bytes: u64,
    /// First position of the current publish batch, or [`u64::MAX`].
    batch_start: u64,
    /// Allocated once a message is left waiting, because a node may have many idle queues.
    arrivals: Option<Box<Arrivals>>,
}

impl Store {
    pub(super) fn new(priority: u8) -> Self {
        let first = u64::from(priority) << PRIORITY_SHIFT;
        Self {
            chunks: VecDeque::new(),
            next_position: first,
            cursor: first,
            floor: 0,
            ready: 0,
            live: 0,
            ready_bytes: 0,
            pageable_bytes: 0,
            batch_start: u64::MAX,
            arrivals: None,
        }
    }

    /// Priority of the store.
    pub(super) fn priority(&self) -> u8 {
        (self.next_position >> PRIORITY_SHIFT) as u8
    }

    /// Returns the range of positions for this store's priority.
    pub(super) fn range(&self) -> PositionRange {
        PositionRange {
            first: u64::from(self.priority()) << PRIORITY_SHIFT,
            len: 1 << PRIORITY_SHIFT,
        }
    }

    /// Returns the priority of a position.
    pub(super) fn priority_of(position: u64) -> u8 {
        (position >> PRIORITY_SHIFT) as u8
    }

    /// Returns true if the store never had a message.
    pub(super) fn is_new(&self) -> bool {
        self.next_position << (u64::BITS - PRIORITY_SHIFT) == 0
    }

    /// Number of ready messages.
    pub(super) fn ready(&self) -> u64 {
        self.ready
    }

    /// Size of the bodies of ready messages.
    pub(super) fn ready_bytes(&self) -> u64 {
        self.ready_bytes
    }

    /// Number of messages.
    pub(super) fn live(&self) -> u64 {
        self.live
    }

    /// Size of the bodies of the messages that are not ready. Scans these messages.
    pub(super) fn unready_bytes(&self) -> u64 {
        self.chunks.iter().map(Chunk::unready_bytes).sum()
    }

    /// Size of all messages with their properties and names, and the unused space of their pages. Scans all chunks.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.chunks
            .iter()
            .map(|chunk| chunk.stored_bytes + chunk.transient.unused_page_bytes())
            .sum()
    }

    /// Number and size of transient messages in memory. Scans all chunks.
    pub(super) fn in_memory(&self) -> Amount {
        self.chunks.iter().fold(Amount::default(), |sum, chunk| {
            sum.and(chunk.transient.in_memory)
        })
    }

    /// Number and size of transient messages on disk. Scans all chunks.
    pub(super) fn paged(&self) -> Amount {
        let chunks = self.chunks.iter();
        chunks.fold(Amount::default(), |sum, chunk| {
            sum.and(chunk.transient.paged)
        })
    }

    /// Bytes that paging would free.
    pub(super) fn pageable_bytes(&self) -> u64 {
        self.pageable_bytes
    }

    /// Pages out the last chunks until at most `keep` bytes are pageable. Returns false if the pager accepts no more.
    pub(super) fn page_out(&mut self, keep: u64, pager: &mut dyn Pager) -> bool {
        for chunk in self.chunks.iter_mut().rev() {
            if self.pageable_bytes <= keep {
                break;
            }
            let before = chunk.transient.pageable_bytes;
            if before > 0 && !chunk.page_out(self.pageable_bytes - keep, pager) {
                return false;
            }
            self.pageable_bytes -= before - chunk.transient.pageable_bytes;
        }
        true
    }

    /// Bytes of memory that the store uses, including transient messages.
    pub(super) fn memory_bytes(&self) -> u64 {
        let chunks: usize = self.chunks.iter().map(Chunk::memory_bytes).sum();
        let arrivals = self.arrivals.as_deref().map_or(0, Arrivals::memory_bytes);
        let transient = self
            .chunks
            .iter()
            .map(|chunk| chunk.transient.message_bytes());
        (chunks + arrivals) as u64 + transient.sum::<u64>()
    }

    /// Marks the start of a publish batch. Its messages do not expire before consumers had a chance
    /// to take them.
    pub(super) fn begin_batch(&mut self) {
        self.batch_start = self.next_position;
    }

    /// Marks the end of a publish batch, whose messages have arrived at `now_ms`.
    pub(super) fn end_batch(&mut self, now_ms: u64) {
        let start = core::mem::replace(&mut self.batch_start, u64::MAX);
        if start >= self.next_position || self.live == 0 {
            return;
        }
        let arrivals = self.arrivals.get_or_insert_default();
        if arrivals.needs_mark(now_ms) {
            let first = self.chunks.iter().find_map(Chunk::first_position);
            arrivals.mark(start, first.unwrap_or(start), now_ms);
        }
    }

    /// Returns when the [oldest](Self::oldest) message arrived, or `restored_ms` if it was restored from the log.
    pub(super) fn oldest_arrival_ms(&self, ignored_holder: u32, restored_ms: u64) -> Option<u64> {
        let mut chunks = self.chunks.iter();
        let position = chunks.find_map(|chunk| chunk.oldest_position(ignored_holder))?;
        let marked = self.arrivals.as_ref().and_then(|it| it.time_of(position));
        Some(marked.unwrap_or(restored_ms))
    }

    /// First position of the current publish batch.
    pub(super) fn batch_start(&self) -> u64 {
        self.batch_start
    }

    /// Appends a message whose body has `body_len` bytes, and returns its position.
    pub(super) fn push(&mut self, sequence: u64, body: Body, body_len: u32, extra: Extra) -> u64 {
        let chunk = self.open_chunk(sequence);
        let pageable_before = chunk.transient.pageable_bytes;
        chunk.push(sequence, body, body_len, extra);
        let pageable = chunk.transient.pageable_bytes - pageable_before;
        self.pageable_bytes += pageable;
        self.ready_bytes += u64::from(body_len);
        self.ready += 1;
        self.live += 1;
        self.next_position += 1;
        self.next_position - 1
    }

    /// Returns the chunk for the next message.
    fn open_chunk(&mut self, sequence: u64) -> &mut Chunk {
        if self.live == 0
            && let Some(last) = self.chunks.back_mut()
        {
            // Reuse the last chunk, so that a queue that is often empty does not allocate.
            last.rewind(self.next_position, sequence);
        }
        if !self
            .chunks
            .back()
            .is_some_and(|last| last.has_room_for(sequence))
        {
            // Most queues are short, so a chunk grows on demand unless the previous one is full.
            let capacity = match self.chunks.back() {
                Some(last) if last.slots.len() == CHUNK_SLOTS => CHUNK_SLOTS,
                Some(_) => 0,
                None => {
                    self.chunks.reserve_exact(1);
                    0
                }
            };
            self.chunks.pop_back_if(|last| last.live == 0);
            // Consumers haven't reached this chunk yet, so pack it to save memory.
            if let Some(last) = self.chunks.back_mut()
                && last.position > self.cursor
            {
                last.slots.pack();
            }
            self.chunks
                .push_back(Chunk::new(self.next_position, sequence, capacity));
        }
        let last = self.chunks.len() - 1;
        &mut self.chunks[last]
    }

    /// Hides ready messages with sequence numbers less than `below` from delivery, expiry and length-limit drops.
    pub(super) fn hold_back(&mut self, below: u64) {
        let Some(chunk) = self.chunks.get(self.chunk_of_sequence(below)) else {
            return;
        };
        let floor = chunk.position + chunk.slots_below(below) as u64;
        if self.head().is_some_and(|(position, _)| position < floor) {
            self.floor = floor;
            self.cursor = floor;
        }
    }

    /// Ends [`Self::hold_back`].
    pub(super) fn release_held_back(&mut self) {
        if core::mem::take(&mut self.floor) > 0 {
            self.cursor = self.range().first;
        }
    }

    pub(super) fn is_holding_back(&self) -> bool {
        self.floor > 0
    }

    /// Moves the cursor back to a message that is ready again.
    fn rewind_to(&mut self, position: Option<u64>) {
        if let Some(position) = position {
            self.cursor = self.cursor.min(position.max(self.floor));
        }
    }

    /// Releases the memory of an empty store.
    pub(super) fn shrink(&mut self) {
        if self.live == 0 {
            self.chunks = VecDeque::new();
            self.arrivals = None;
        }
    }

    /// Delivers ready messages to `recipient` in order. Stops at an expired message, unless it
    /// belongs to the current publish batch.
    pub(super) fn deliver(
        &mut self,
        redelivered_below: u64,
        now_ms: u64,
        recipient: &mut impl Recipient,
        settlements: &mut SettlementLog,
    ) -> StopReason {
        let mut at = self.chunk_at(self.cursor);
        while self.ready > 0 && at < self.chunks.len() {
            let cursor = self.cursor;
            let end = self.chunks[at].end();
            let scan = Scan {
                cursor,
                end: u64::MAX,
                redelivered_below,
                now_ms,
                batch_start: self.batch_start,
            };
            let stopped = self.update_chunk(&mut at, |chunk| {
                chunk.deliver(&scan, recipient, settlements)
            });
            self.cursor = stopped.map_or(end, |(position, _)| position);
            if let Some((_, stop)) = stopped {
                return stop;
            }
        }
        StopReason::Empty
    }

    /// Delivers the ready message at `position` ahead of any earlier ones.
    pub(super) fn deliver_at(
        &mut self,
        position: u64,
        redelivered_below: u64,
        now_ms: u64,
        recipient: &mut impl Recipient,
        settlements: &mut SettlementLog,
    ) -> StopReason {
        let mut at = self.chunk_at(position);
        let scan = Scan {
            cursor: position,
            end: position + 1,
            redelivered_below,
            now_ms,
            batch_start: self.batch_start,
        };
        if at == self.chunks.len() {
            return StopReason::Empty;
        }
        let stopped = self.update_chunk(&mut at, |chunk| {
            chunk.deliver(&scan, recipient, settlements)
        });
        stopped.map_or(StopReason::Empty, |(_, stop)| stop)
    }

    /// Returns the attributes of a message.
    pub(super) fn extra(&self, position: u64) -> Extra {
        let Some(chunk) = self.chunks.get(self.chunk_at(position)) else {
            return Extra::default();
        };
        match position.checked_sub(chunk.position) {
            Some(index) => chunk.extra(index as usize),
            None => Extra::default(),
        }
    }

    /// Returns the position and attributes of the next message.
    pub(super) fn head(&mut self) -> Option<(u64, Extra)> {
        let mut at = self.chunk_at(self.cursor);
        while self.ready > 0 && at < self.chunks.len() {
            let chunk = &self.chunks[at];
            if let Some(position) = chunk.head(self.cursor) {
                self.cursor = position;
                return Some((position, chunk.extra((position - chunk.position) as usize)));
            }
            at += 1;
        }
        None
    }

    /// Returns the earliest expiry of the ready messages among the next [`EXPIRY_SCAN`] positions. Ignores messages that have
    /// expired, unless they belong to the current publish batch.
    pub(super) fn next_expiry(&self, now_ms: u64) -> Option<u64> {
        let mut earliest = u64::MAX;
        let mut scanned = 0;
        for chunk in self.chunks.range(self.chunk_at(self.cursor)..) {
            let indices = chunk.indices(self.cursor, u64::MAX);
            scanned += indices.len();
            let extras = chunk.extras.as_deref().map_or(&[][..], Vec::as_slice);
            for (index, extra) in extras.iter().enumerate().skip(indices.start) {
                if extra.time_ms == 0 || extra.time_ms >= earliest || !chunk.is_ready(index) {
                    continue;
                }
                if extra.time_ms > now_ms || chunk.position + index as u64 >= self.batch_start {
                    earliest = extra.time_ms;
                }
            }
            if scanned >= EXPIRY_SCAN {
                break;
            }
        }
        (earliest < u64::MAX).then_some(earliest)
    }

    /// Locations of the ready messages in the log among the next [`READ_AHEAD_SCAN`] positions.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = Location> {
        let chunks = self.chunks.range(self.chunk_at(self.cursor)..);
        let slots = chunks.flat_map(|chunk| {
            let indices = chunk.indices(self.cursor, u64::MAX);
            indices.filter_map(|index| chunk.slots.get(index))
        });
        slots
            .take(READ_AHEAD_SCAN)
            .filter(|slot| slot.state == State::Ready && slot.has(chunk::LOGGED))
            .map(|slot| slot.location)
    }

    /// Returns the position and body of the first message that is ready, assigned, or held by anyone but
    /// `ignored_holder`.
    pub(super) fn oldest(&self, ignored_holder: u32) -> Option<(u64, Body)> {
        let mut chunks = self.chunks.iter();
        chunks.find_map(|chunk| chunk.oldest(ignored_holder))
    }

    /// Ready messages in order, without the first `skip`. `redelivered_below`: messages with smaller
    /// sequence numbers may have been delivered in an earlier epoch.
    pub(super) fn peek(
        &self,
        skip: usize,
        redelivered_below: u64,
    ) -> impl Iterator<Item = FoundMessage> {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.ready_indices(0).map(move |index| (chunk, index)))
            .skip(skip)
            .filter_map(move |(chunk, index)| chunk.peek(index, redelivered_below))
    }

    /// Ready messages in order, from `position` on.
    pub(super) fn peek_from(
        &self,
        position: u64,
        redelivered_below: u64,
    ) -> impl Iterator<Item = FoundMessage> {
        self.chunks
            .range(self.chunk_at(position)..)
            .flat_map(move |chunk| {
                let indices = chunk.ready_indices(position);
                indices.filter_map(move |index| chunk.peek(index, redelivered_below))
            })
    }

    /// Returns the message at `position` if it is ready.
    pub(super) fn peek_ready(&self, position: u64, redelivered_below: u64) -> Option<FoundMessage> {
        let chunk = self.chunks.get(self.chunk_at(position))?;
        let index = position.checked_sub(chunk.position)? as usize;
        if !chunk.is_ready(index) {
            return None;
        }
        chunk.peek(index, redelivered_below)
    }

    /// Returns the message at `position` without changing its state. The message must not have been removed.
    pub(super) fn peek_at(&self, position: u64, redelivered_below: u64) -> Option<FoundMessage> {
        let chunk = self.chunks.get(self.chunk_at(position))?;
        let index = position.checked_sub(chunk.position)?;
        chunk.peek(index as usize, redelivered_below)
    }

    /// Returns whether the message at `position` is still in the store, in any state.
    pub(super) fn contains(&self, position: u64) -> bool {
        let Some(chunk) = self.chunks.get(self.chunk_at(position)) else {
            return false;
        };
        position
            .checked_sub(chunk.position)
            .is_some_and(|index| chunk.contains(index as usize))
    }

    /// Returns the stage of the message at `position`, and its key if it is indexed.
    pub(super) fn stage_and_key(&self, position: u64) -> Option<(Stage, Option<KeyId>)> {
        let chunk = self.chunks.get(self.chunk_at(position))?;
        let index = position.checked_sub(chunk.position)? as usize;
        Some((chunk.slots.get(index)?.stage()?, chunk.key(index)))
    }

    /// Records the key of the first [unindexed](Self::unindexed) message, which is at `position`.
    pub(super) fn set_key(&mut self, position: u64, key: KeyId) {
        let at = self.chunk_at(position);
        let chunk = &mut self.chunks[at];
        chunk.set_key((position - chunk.position) as usize, key);
        if position == chunk.position && at > 0 {
            // The previous chunk has just stopped growing.
            self.split_if_sparse(self.chunks[at - 1].position);
        }
    }

    /// Forgets the keys of all messages.
    pub(super) fn clear_keys(&mut self) {
        for chunk in &mut self.chunks {
            chunk.keys = None;
        }
    }

    /// Messages in any state that have no key yet, in order. They come after all indexed ones.
    pub(super) fn unindexed(&self, redelivered_below: u64) -> impl Iterator<Item = FoundMessage> {
        let is_indexed = |chunk: &Chunk| chunk.live > 0 && chunk.unindexed().next().is_none();
        self.chunks
            .range(self.chunks.partition_point(is_indexed)..)
            .flat_map(move |chunk| {
                chunk
                    .unindexed()
                    .filter_map(move |index| chunk.peek(index, redelivered_below))
            })
    }

    /// Changes the state of the message at `position` if its state is `from`. Returns the message.
    pub(super) fn transition(
        &mut self,
        position: u64,
        from: State,
        to: Transition,
        settlements: &mut SettlementLog,
    ) -> Option<FoundMessage> {
        let mut at = self.chunk_at(position);
        let chunk = self
            .chunks
            .get(at)
            .filter(|chunk| chunk.position <= position)?;
        let index = (position - chunk.position) as usize;
        let found = self.update_chunk(&mut at, |chunk| {
            chunk.transition(index, from, to, settlements)
        })?;
        if matches!(to, Transition::Ready { .. }) {
            self.rewind_to(Some(position));
        }
        Some(found)
    }

    /// Returns the holder token of an unacknowledged message.
    pub(super) fn token_mut(&mut self, position: u64) -> Option<&mut u32> {
        let at = self.chunk_at(position);
        let chunk = self
            .chunks
            .get_mut(at)
            .filter(|chunk| chunk.position <= position)?;
        chunk.token_mut((position - chunk.position) as usize)
    }

    /// Sets the delivery count of a message.
    pub(super) fn set_count(&mut self, position: u64, count: u32) {
        let at = self.chunk_at(position);
        if let Some(chunk) = self
            .chunks
            .get_mut(at)
            .filter(|chunk| chunk.position <= position)
        {
            chunk.set_count((position - chunk.position) as usize, count);
        }
    }

    /// Raises the delivery count of logged messages to at least `count`.
    pub(super) fn raise_count(&mut self, range: SequenceRange, count: u32) {
        for sequence in range.first..range.first.saturating_add(range.len) {
            let at = self.chunk_of_sequence(sequence);
            if let Some(chunk) = self.chunks.get_mut(at)
                && let Some(index) = chunk.index_of(sequence)
            {
                let count = count.max(chunk.extra(index).count);
                chunk.set_count(index, count);
            }
        }
    }

    /// Removes the unacknowledged messages in `range` for which `release` returns true. It receives
    /// the position and the holder token.
    pub(super) fn finish(
        &mut self,
        range: PositionRange,
        settlements: &mut SettlementLog,
        mut release: impl FnMut(u64, u32) -> bool,
    ) {
        let end = range.first.saturating_add(range.len);
        let mut at = self.chunk_at(range.first);
        while self
            .chunks
            .get(at)
            .is_some_and(|chunk| chunk.position < end)
        {
            self.update_chunk(&mut at, |chunk| {
                chunk.finish(range.first, end, settlements, &mut release)
            });
        }
    }

    /// Requeues the unacknowledged messages in `range` for which `release` returns true. It
    /// receives the holder token.
    pub(super) fn requeue(
        &mut self,
        range: PositionRange,
        redelivered: bool,
        mut release: impl FnMut(u32) -> bool,
    ) {
        let end = range.first.saturating_add(range.len);
        let mut at = self.chunk_at(range.first);
        while self
            .chunks
            .get(at)
            .is_some_and(|chunk| chunk.position < end)
        {
            let first = self.update_chunk(&mut at, |chunk| {
                chunk.requeue(range.first, end, redelivered, &mut release)
            });
            self.rewind_to(first);
        }
    }

    /// Requeues at most `left` messages for whose holder `is_holder` returns true, and subtracts
    /// their number from `left`.
    pub(super) fn requeue_held(&mut self, left: &mut u64, is_holder: impl Fn(u32) -> bool) {
        let mut at = 0;
        while *left > 0 && at < self.chunks.len() {
            let first = self.update_chunk(&mut at, |chunk| {
                let first = chunk.requeue(0, u64::MAX, true, |holder| {
                    let returns = is_holder(holder);
                    *left -= u64::from(returns);
                    returns
                });
                // A client without a prefetch limit may have held the whole backlog.
                if first.is_some() && chunk.slots.len() == CHUNK_SLOTS {
                    chunk.slots.pack();
                }
                first
            });
            self.rewind_to(first);
        }
    }

    /// Repacks full chunks after a client has requeued `count` messages individually.
    pub(super) fn pack_returned(&mut self, count: u64) {
        if count < CHUNK_SLOTS as u64 {
            return;
        }
        for chunk in &mut self.chunks {
            if chunk.had_unready && usize::from(chunk.ready) == CHUNK_SLOTS {
                chunk.slots.pack();
            }
        }
    }

    /// Unacknowledged messages in `range`.
    pub(super) fn held_in(&self, range: PositionRange) -> impl Iterator<Item = Held> {
        let end = range.first.saturating_add(range.len);
        self.chunks
            .range(self.chunk_at(range.first)..)
            .take_while(move |chunk| chunk.position < end)
            .flat_map(move |chunk| chunk.held(range.first, end))
    }

    /// Removes ready messages by sequence number.
    pub(super) fn forget(&mut self, range: SequenceRange) {
        let end = range.first.saturating_add(range.len);
        let mut at = self.chunk_of_sequence(range.first);
        while self
            .chunks
            .get(at)
            .is_some_and(|chunk| chunk.sequence < end)
        {
            self.update_chunk(&mut at, |chunk| chunk.forget(range.first, end));
        }
    }

    /// Updates the location of a message that compaction has moved.
    pub(super) fn set_location(&mut self, sequence: u64, location: Location) {
        let at = self.chunk_of_sequence(sequence);
        if let Some(chunk) = self.chunks.get_mut(at) {
            chunk.set_location(sequence, location);
        }
    }

    /// Copies the current batch's remaining messages out of its buffer of `pinned` bytes, if they occupy less than half
    /// of it.
    pub(super) fn unpin(&mut self, pinned: usize) {
        let position = self.batch_start.max(self.cursor);
        if pinned <= PINNED_BYTES || position >= self.next_position {
            return;
        }
        let at = self.chunk_at(position);
        let left = self
            .chunks
            .range_mut(at..)
            .flat_map(|chunk| chunk.memory_from(position));
        let len: usize = left.map(|message| message.size()).sum();
        if len * 2 >= pinned {
            return;
        }
        let mut copy = Vec::with_capacity(len);
        let left = self
            .chunks
            .range_mut(at..)
            .flat_map(|chunk| chunk.memory_from(position));
        left.for_each(|message| copy.extend_from_slice(message.as_bytes()));
        let mut copy = Bytes::from(copy);
        let left = self
            .chunks
            .range_mut(at..)
            .flat_map(|chunk| chunk.memory_from(position));
        left.for_each(|message| *message = message.moved_to(&mut copy));
    }

    /// Postpones expiry times by `millis`. Returns whether any message had one.
    pub(super) fn postpone_expiry(&mut self, millis: u64) -> bool {
        let mut has_changed = false;
        for chunk in &mut self.chunks {
            has_changed |= chunk.postpone_expiry(millis);
        }
        has_changed
    }

    /// Returns `(expiry or due time, position)` for each ready message.
    pub(super) fn times(&self) -> impl Iterator<Item = (u64, u64)> {
        self.chunks.iter().flat_map(|chunk| {
            chunk
                .slots
                .iter()
                .enumerate()
                .filter(|(_, slot)| slot.state == State::Ready)
                .map(|(index, _)| (chunk.extra(index).time_ms, chunk.position + index as u64))
        })
    }

    /// Shares the messages with a snapshot.
    pub(super) fn share(&self) -> SharedStore {
        SharedStore::new(self.chunks.iter().filter(|chunk| chunk.live > 0))
    }

    /// Changes the chunk at index `at`, updates the totals and advances `at`. Frees the chunk if it
    /// becomes empty.
    fn update_chunk<R>(&mut self, at: &mut usize, update: impl FnOnce(&mut Chunk) -> R) -> R {
        let chunk = &mut self.chunks[*at];
        self.ready -= u64::from(chunk.ready);
        self.live -= u64::from(chunk.live);
        self.ready_bytes -= chunk.ready_bytes;
        self.pageable_bytes -= chunk.transient.pageable_bytes;
        let result = update(chunk);
        chunk.had_unready |= chunk.live > chunk.ready;
        self.pageable_bytes += chunk.transient.pageable_bytes;
        self.ready += u64::from(chunk.ready);
        self.live += u64::from(chunk.live);
        self.ready_bytes += chunk.ready_bytes;
        if chunk.live == 0 && *at + 1 < self.chunks.len() {
            self.chunks.remove(*at);
        } else {
            *at += 1;
        }
        result
    }

    /// Returns the index of the first chunk that ends after `position`.
    fn chunk_at(&self, position: u64) -> usize {
        let first = self.chunks.front().map_or(0, |chunk| chunk.position);
        // Chunks have consecutive positions, unless some were freed or closed early.
        let guess = (position.saturating_sub(first) / CHUNK_SLOTS as u64) as usize;
        if self
            .chunks
            .get(guess)
            .is_some_and(|chunk| chunk.position <= position && position < chunk.end())
        {
            return guess;
        }
        self.chunks.partition_point(|chunk| chunk.end() <= position)
    }

    /// Returns the position of a logged message.
    pub(super) fn position_of(&self, sequence: u64) -> Option<u64> {
        let chunk = self.chunks.get(self.chunk_of_sequence(sequence))?;
        let index = chunk.index_of(sequence)?;
        Some(chunk.position + index as u64)
    }

    /// Returns the sequence number of a logged message.
    pub(super) fn sequence_of(&self, position: u64) -> Option<u64> {
        let chunk = self.chunks.get(self.chunk_at(position))?;
        let index = position.checked_sub(chunk.position)?;
        chunk.sequence_at(index as usize)
    }

    /// Returns the index of the chunk that may contain the sequence number.
    fn chunk_of_sequence(&self, sequence: u64) -> usize {
        self.chunks
            .partition_point(|chunk| chunk.sequence <= sequence)
            .saturating_sub(1)
    }
}

#[cfg(test)]
mod tests;
