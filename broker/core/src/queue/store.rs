//! Messages of one queue and priority in the order of their positions, with 8 to 24 bytes for each.
//!
//! ```text
//!           removed    unacked    mixed     ready     ready
//! chunk   [ ×××××× ] [ ××uu×u ] [ uuuurr ] [ rrrrrr ] [ rrr ]
//!                                     ^ cursor: no earlier message is ready
//! ```
//!
//! A message keeps its slot while a client holds it. To requeue it, the store only moves the cursor
//! back. Empty chunks are freed anywhere in the list.
//!
//! Snapshots share chunks with the store. The store copies a shared chunk before it changes it.

mod chunk;
mod slots;

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::PositionRange;
use super::settlement_log::SettlementLog;
use crate::command::SequenceRange;
use crate::location::Location;
use crate::message::Message;
pub(super) use chunk::{Amount, SharedStore, State};
use chunk::{CHUNK_SLOTS, Chunk, Scan};

/// Transient messages share the buffer of their publish batch. If a few messages of a buffer larger
/// than this remain, [`Store::unpin`] copies them, so that the buffer can be freed.
const PINNED_BYTES: usize = 4 << 10;

/// Bits of a position below the priority.
const PRIORITY_SHIFT: u32 = 56;

/// Attributes that few messages have.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Extra {
    /// Expiry time in milliseconds since the Unix epoch, or 0.
    pub(super) time_ms: u64,
    /// Bytes of the message that do not count towards the length limit of the queue.
    pub(super) overhead: u32,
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
    /// A publish command in the log.
    Log {
        /// Location of the command.
        location: Location,
        /// Set if the command has other target queues too.
        shared: bool,
    },
}

/// A message that leaves the store.
#[derive(Debug)]
pub(super) struct FoundMessage {
    pub(super) position: u64,
    pub(super) redelivered: bool,
    pub(super) delivery_count: u32,
    /// Size as counted by the length limit of the queue.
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
    BehindKey { redelivered: bool },
    Held(u32),
    Deferred { redelivered: bool },
    Removed,
}

/// Acknowledgement mode of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AckMode {
    /// The holder with this token must settle the message.
    Hold(u32),
    /// The message is settled on delivery.
    Automatic,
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
    /// Returns the acknowledgement mode for the next message of `bytes`, or `None` to stop.
    fn next(&mut self, bytes: u32) -> Option<AckMode>;

    /// Receives the next message.
    fn take(&mut self, found: FoundMessage);
}

/// A logged message in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LoggedMessage {
    pub(super) sequence: u64,
    /// Location of the publish command.
    pub(super) location: Location,
    /// Set if the command has other target queues too.
    pub(super) shared: bool,
    pub(super) extra: Extra,
}

/// Messages of one priority.
#[derive(Debug)]
pub(super) struct Store {
    /// Chunks, ascending by position. Only the last one may be empty.
    chunks: VecDeque<Chunk>,
    next_position: u64,
    /// Smallest position that may be ready.
    cursor: u64,
    ready: u64,
    live: u64,
    ready_bytes: u64,
    /// First position of the current publish batch, or [`u64::MAX`].
    batch_start: u64,
}

impl Store {
    pub(super) fn new(priority: u8) -> Self {
        let first = u64::from(priority) << PRIORITY_SHIFT;
        Self {
            chunks: VecDeque::new(),
            next_position: first,
            cursor: first,
            ready: 0,
            live: 0,
            ready_bytes: 0,
            batch_start: u64::MAX,
        }
    }

    /// Priority of the store.
    pub(super) fn priority(&self) -> u8 {
        (self.next_position >> PRIORITY_SHIFT) as u8
    }

    /// Returns all positions that the store can have.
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

    /// Size of ready messages as counted by the length limit.
    pub(super) fn ready_bytes(&self) -> u64 {
        self.ready_bytes
    }

    /// Number of messages.
    pub(super) fn live(&self) -> u64 {
        self.live
    }

    /// Size of all messages, counted like [`Self::ready_bytes`]. Scans unacknowledged messages.
    pub(super) fn live_bytes(&self) -> u64 {
        self.ready_bytes + self.chunks.iter().map(Chunk::unready_bytes).sum::<u64>()
    }

    /// Size of all messages with their properties and names. Scans all chunks.
    pub(super) fn stored_bytes(&self) -> u64 {
        self.live_bytes() + self.chunks.iter().map(Chunk::overhead_bytes).sum::<u64>()
    }

    /// Number and size of transient messages. Scans all chunks.
    pub(super) fn in_memory(&self) -> Amount {
        self.chunks
            .iter()
            .fold(Amount::default(), |sum, chunk| sum.and(chunk.in_memory))
    }

    /// Bytes of memory that the store uses, including transient messages.
    pub(super) fn memory_bytes(&self) -> u64 {
        let chunks: usize = self.chunks.iter().map(Chunk::memory_bytes).sum();
        chunks as u64 + self.in_memory().bytes
    }

    /// Marks the start of a publish batch. Its messages do not expire before consumers had a chance
    /// to take them.
    pub(super) fn begin_batch(&mut self) {
        self.batch_start = self.next_position;
    }

    /// Marks the end of a publish batch.
    pub(super) fn end_batch(&mut self) {
        self.batch_start = u64::MAX;
    }

    /// First position of the current publish batch.
    pub(super) fn batch_start(&self) -> u64 {
        self.batch_start
    }

    /// Appends a message and returns its position.
    pub(super) fn push(&mut self, sequence: u64, body: Body, extra: Extra) -> u64 {
        let chunk = self.open_chunk(sequence);
        let before = chunk.ready_bytes;
        chunk.push(sequence, body, extra);
        let bytes = chunk.ready_bytes - before;
        self.ready_bytes += bytes;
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
            // The first chunk grows on demand, because most queues are short.
            let capacity = if self.chunks.is_empty() {
                0
            } else {
                CHUNK_SLOTS
            };
            self.chunks.pop_back_if(|last| last.live == 0);
            // Consumers need this chunk later, because they have to take other messages first.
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

    /// Releases the memory of an empty store.
    pub(super) fn shrink(&mut self) {
        if self.live == 0 {
            self.chunks = VecDeque::new();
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
            let (cursor, end) = (self.cursor, self.chunks[at].end());
            let scan = Scan {
                cursor,
                end: u64::MAX,
                state: State::Ready,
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

    /// Delivers the message at `position`, whose state is [`State::BehindKey`].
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
            state: State::BehindKey,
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
        let chunk = self.chunks.get(self.chunk_at(position));
        let index = |chunk: &Chunk| position.checked_sub(chunk.position);
        let found = chunk.and_then(|chunk| Some(chunk.extra(index(chunk)? as usize)));
        found.unwrap_or_default()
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

    /// Returns the body of the next message.
    pub(super) fn head_body(&mut self) -> Option<Body> {
        let (position, _) = self.head()?;
        let chunk = &self.chunks[self.chunk_at(position)];
        chunk.body((position - chunk.position) as usize)
    }

    /// Ready messages in order, without the first `skip`. `redelivered_below`: messages with smaller
    /// sequence numbers may have been delivered in an earlier epoch.
    pub(super) fn peek(
        &self,
        skip: usize,
        redelivered_below: u64,
    ) -> impl Iterator<Item = FoundMessage> {
        let ready = self
            .chunks
            .iter()
            .flat_map(|chunk| chunk.ready_indices().map(move |index| (chunk, index)));
        ready
            .skip(skip)
            .filter_map(move |(chunk, index)| chunk.peek(index, redelivered_below))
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
            self.cursor = self.cursor.min(position);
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
            self.cursor = self.cursor.min(first.unwrap_or(u64::MAX));
        }
    }

    /// Requeues at most `left` messages for whose holder `is_holder` returns true, and subtracts
    /// their number from `left`.
    pub(super) fn requeue_held(&mut self, left: &mut u64, is_holder: impl Fn(u32) -> bool) {
        let mut at = 0;
        while *left > 0 && at < self.chunks.len() {
            let first = self.update_chunk(&mut at, |chunk| {
                chunk.requeue(0, u64::MAX, true, |holder| {
                    let returns = is_holder(holder);
                    *left -= u64::from(returns);
                    returns
                })
            });
            self.cursor = self.cursor.min(first.unwrap_or(u64::MAX));
        }
    }

    /// Unacknowledged messages in `range`.
    pub(super) fn held_in(&self, range: PositionRange) -> impl Iterator<Item = Held> {
        let end = range.first.saturating_add(range.len);
        let chunks = self.chunks.range(self.chunk_at(range.first)..);
        chunks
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

    /// Copies the remaining messages of the current publish batch if they are a small part of its
    /// `pinned` bytes.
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

    /// Ready messages with their times and positions.
    pub(super) fn times(&self) -> impl Iterator<Item = (u64, u64)> {
        self.chunks.iter().flat_map(|chunk| {
            let slots = chunk
                .slots
                .iter()
                .enumerate()
                .filter(|(_, slot)| slot.state == State::Ready);
            slots.map(|(index, _)| (chunk.extra(index).time_ms, chunk.position + index as u64))
        })
    }

    /// Shares the messages with a snapshot.
    pub(super) fn share(&self) -> SharedStore {
        SharedStore(
            self.chunks
                .iter()
                .filter(|chunk| chunk.live > 0)
                .map(chunk::SharedChunk::from)
                .collect(),
        )
    }

    /// Changes the chunk at index `at`, updates the totals and advances `at`. Frees the chunk if it
    /// becomes empty.
    fn update_chunk<R>(&mut self, at: &mut usize, update: impl FnOnce(&mut Chunk) -> R) -> R {
        let chunk = &mut self.chunks[*at];
        self.ready -= u64::from(chunk.ready);
        self.live -= u64::from(chunk.live);
        self.ready_bytes -= chunk.ready_bytes;
        let result = update(chunk);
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
