//! The messages of a stream, in chunks.

use alloc::collections::VecDeque;

use warren_model::Location;
use warren_model::command::SequenceRange;

use super::chunk::{CHUNK_MESSAGES, Chunk, RecordCursor};
use super::record::{DeltaBase, Record};
use super::snapshot::SharedStream;
use crate::StreamOffset;
use crate::settlement_log::SettlementLog;

/// How long an idle stream may keep a message past its maximum age, in milliseconds.
const EXPIRY_INTERVAL_MILLIS: u64 = 1_000;

/// Retention limits of a stream.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Retention {
    /// Maximum size in the log in bytes. The newest message stays even if it exceeds the limit.
    pub(crate) max_bytes: Option<u64>,
    /// Maximum age of messages in milliseconds.
    pub(crate) max_age: Option<u64>,
}

/// The messages of a stream.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    /// Chunks without gaps, ascending by offset.
    chunks: VecDeque<Chunk>,
    /// Number of dropped chunks. The number of a chunk is this value plus its index in `chunks`.
    dropped_chunks: u64,
    /// Offset of the oldest message.
    first_offset: u64,
    /// Cursor at the oldest message. The first chunk may still contain records of dropped messages before it.
    front: RecordCursor,
    next_offset: u64,
    /// Size of all messages in the log, in bytes.
    bytes: u64,
    /// Sum of [`Chunk::index_bytes`].
    index_bytes: u64,
    /// Fields of the newest message, which the next record is encoded relative to.
    end: DeltaBase,
    /// Incremented whenever records are re-encoded, which invalidates readers' cursors.
    rewrites: u32,
}

impl Messages {
    /// Creates a stream without chunks. Its first message will have this `offset`. The caller adds
    /// the chunks with [`Self::restore`].
    pub(crate) fn restored(offset: u64) -> Self {
        Self {
            first_offset: offset,
            next_offset: offset,
            ..Self::default()
        }
    }

    /// Adds a chunk of `count` messages from a snapshot. Returns false if the chunk is invalid.
    pub(crate) fn restore(&mut self, count: u32, records: &[u8]) -> bool {
        let Some((chunk, end)) = Chunk::decode(self.next_offset, count, records) else {
            return false;
        };
        let follows = self
            .chunks
            .back()
            .is_none_or(|last| last.newest_ms <= chunk.oldest_ms);
        self.next_offset = chunk.end();
        self.bytes += chunk.bytes;
        self.index_bytes += chunk.index_bytes();
        self.end = end;
        self.chunks.push_back(chunk);
        follows && count > 0
    }

    /// Returns the chunk with this number, and true if it is the last one. Returns `None` if the
    /// chunk was dropped or does not exist yet.
    pub(super) fn chunk(&self, number: u64) -> Option<(&Chunk, bool)> {
        let index = usize::try_from(number.checked_sub(self.dropped_chunks)?).ok()?;
        Some((self.chunks.get(index)?, index + 1 == self.chunks.len()))
    }

    /// Returns the number of the first chunk that ends after `offset`. This chunk may not exist
    /// yet.
    pub(super) fn chunk_number(&self, offset: u64) -> u64 {
        self.dropped_chunks + self.chunks.partition_point(|chunk| chunk.end() <= offset) as u64
    }

    /// Number of changes that invalidated the cursors of readers.
    pub(super) fn rewrites(&self) -> u32 {
        self.rewrites
    }

    /// Number of messages.
    pub(crate) fn len(&self) -> u64 {
        self.next_offset - self.first_offset
    }

    /// Size of all messages in the log, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Size of all chunks in memory, in bytes.
    pub(crate) fn index_bytes(&self) -> u64 {
        self.index_bytes
    }

    /// Offset of the oldest message, or of the next one if the stream is empty.
    pub(crate) fn first_offset(&self) -> u64 {
        self.first_offset
    }

    /// Offset of the next message.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// Messages with their offsets, from `offset` on.
    pub(crate) fn starting_at(&self, offset: u64) -> impl Iterator<Item = (u64, Record)> {
        let index = self.chunks.partition_point(|chunk| chunk.end() <= offset);
        self.chunks
            .range(index..)
            .flat_map(Chunk::messages)
            .skip_while(move |(found, _)| *found < offset)
    }

    /// Shares the messages with a snapshot.
    pub(crate) fn share(&self) -> SharedStream {
        SharedStream {
            first_offset: self.first_offset,
            chunks: self.chunks.iter().cloned().collect(),
        }
    }

    /// Appends a message. If the clock has gone back, the message gets the time of the previous
    /// one.
    pub(crate) fn push(&mut self, record: Record) {
        let newest = self.chunks.back().map_or(0, |last| last.newest_ms);
        let record = Record {
            time_ms: record.time_ms.max(newest),
            ..record
        };
        if self
            .chunks
            .back()
            .is_none_or(|last| last.count >= CHUNK_MESSAGES)
        {
            self.chunks.back_mut().map(Chunk::shrink);
            self.end = DeltaBase::default();
            let chunk = Chunk::new(self.next_offset);
            self.index_bytes += chunk.index_bytes();
            self.chunks.push_back(chunk);
        }
        if let Some(last) = self.chunks.back_mut() {
            self.index_bytes -= last.index_bytes();
            last.push(&record, &mut self.end);
            self.index_bytes += last.index_bytes();
        }
        self.bytes += u64::from(record.location.len);
        self.next_offset += 1;
    }

    /// Drops the messages beyond the retention limits and adds them to `settlements`.
    pub(crate) fn retain(
        &mut self,
        now_ms: u64,
        retention: Retention,
        settlements: &mut SettlementLog,
    ) {
        let from = self.first_offset;
        while self.is_first_chunk_beyond(retention, now_ms) {
            self.drop_first_chunk();
        }
        while self.is_oldest_beyond(retention, now_ms) {
            self.drop_oldest();
        }
        if self.first_offset > from {
            settlements.push_range(SequenceRange {
                first: from,
                len: self.first_offset - from,
            });
        }
    }

    /// Returns true if retention drops the whole first chunk.
    fn is_first_chunk_beyond(&self, retention: Retention, now_ms: u64) -> bool {
        let Some(first) = self.chunks.front() else {
            return false;
        };
        retention.is_too_old(first.newest_ms, now_ms)
            || self.chunks.len() > 1 && retention.is_too_large(self.bytes - first.bytes)
    }

    /// Returns true if retention drops the oldest message.
    fn is_oldest_beyond(&self, retention: Retention, now_ms: u64) -> bool {
        if self.len() > 1 && retention.is_too_large(self.bytes) {
            return true;
        }
        self.oldest()
            .is_some_and(|oldest| retention.is_too_old(oldest.time_ms, now_ms))
    }

    fn oldest(&self) -> Option<Record> {
        let mut front = self.front;
        front.next(self.chunks.front()?)
    }

    /// Drops all messages, adds them to `settlements` and returns how many there were. Offsets are not reset.
    pub(crate) fn purge(&mut self, settlements: &mut SettlementLog) -> u64 {
        let range = SequenceRange {
            first: self.first_offset,
            len: self.len(),
        };
        if range.len > 0 {
            self.drop_before(self.next_offset);
            settlements.push_range(range);
        }
        range.len
    }

    /// Returns the time at which an idle stream drops its oldest message.
    pub(crate) fn expires(&self, retention: Retention) -> Option<u64> {
        let max_age = retention.max_age?;
        let exact = self.oldest()?.time_ms.saturating_add(max_age);
        // Round up, or a stream that was once busy would log a settlement every millisecond.
        let interval = (max_age / 8).clamp(1, EXPIRY_INTERVAL_MILLIS);
        Some(exact.checked_next_multiple_of(interval).unwrap_or(exact))
    }

    /// Drops all messages before the end of `range`.
    pub(crate) fn forget(&mut self, range: SequenceRange) {
        self.drop_before(range.first.saturating_add(range.len).min(self.next_offset));
    }

    /// Drops the messages before the offset `end`.
    fn drop_before(&mut self, end: u64) {
        while self.chunks.front().is_some_and(|first| first.end() <= end) {
            self.drop_first_chunk();
        }
        for _ in self.first_offset..end {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let Some(first) = self.chunks.front_mut() else {
            return;
        };
        let bytes = self.front.next(first).map_or(0, |it| it.location.len);
        first.bytes -= u64::from(bytes);
        self.bytes -= u64::from(bytes);
        self.first_offset += 1;
        if self.first_offset == first.end() {
            self.drop_first_chunk();
        }
    }

    fn drop_first_chunk(&mut self) {
        if let Some(first) = self.chunks.pop_front() {
            self.bytes -= first.bytes;
            self.index_bytes -= first.index_bytes();
            self.first_offset = first.end();
            self.front = RecordCursor::default();
            self.dropped_chunks += 1;
        }
    }

    /// Updates the locations of messages that compaction has moved. `moved` is ascending by offset.
    pub(crate) fn set_location(&mut self, moved: &[(u64, Location)]) {
        let mut rest = moved;
        while let Some((offset, _)) = rest.first() {
            let index = self.chunks.partition_point(|chunk| chunk.end() <= *offset);
            let Some(chunk) = self.chunks.get_mut(index) else {
                return;
            };
            let (within, behind) =
                rest.split_at(rest.partition_point(|(offset, _)| *offset < chunk.end()));
            rest = behind;
            self.index_bytes -= chunk.index_bytes();
            let end = chunk.set_location(within);
            self.index_bytes += chunk.index_bytes();
            if index == 0 {
                self.front = chunk.cursor_at(self.first_offset);
            }
            if index + 1 == self.chunks.len() {
                self.end = end;
            }
            self.rewrites = self.rewrites.wrapping_add(1);
        }
    }

    /// Adds `millis` to the times of all messages.
    pub(crate) fn postpone(&mut self, millis: u64) {
        for chunk in &mut self.chunks {
            self.index_bytes -= chunk.index_bytes();
            self.end = chunk.postpone(millis);
            self.index_bytes += chunk.index_bytes();
        }
        if let Some(first) = self.chunks.front() {
            self.front = first.cursor_at(self.first_offset);
        }
        self.rewrites = self.rewrites.wrapping_add(1);
    }

    /// Returns the offset of the first message for a consumer that starts at `from`.
    pub(super) fn offset_of(&self, from: StreamOffset, now_ms: u64) -> u64 {
        match from {
            StreamOffset::First => self.first_offset,
            StreamOffset::Last => self.next_offset.saturating_sub(1).max(self.first_offset),
            StreamOffset::Next => self.next_offset,
            StreamOffset::Number(offset) => offset.max(self.first_offset),
            StreamOffset::Timestamp(time_ms) => self.offset_from(time_ms),
            StreamOffset::Interval(millis) => self.offset_from(now_ms.saturating_sub(millis)),
        }
    }

    /// Returns the offset of the first message that was published at `time_ms` or later.
    fn offset_from(&self, time_ms: u64) -> u64 {
        let index = self
            .chunks
            .partition_point(|chunk| chunk.newest_ms < time_ms);
        let mut messages = self.chunks.get(index).into_iter().flat_map(Chunk::messages);
        let found = messages.find(|(_, record)| record.time_ms >= time_ms);
        found.map_or(self.next_offset, |(offset, _)| {
            offset.max(self.first_offset)
        })
    }
}

impl Retention {
    fn is_too_large(self, bytes: u64) -> bool {
        self.max_bytes.is_some_and(|max| bytes > max)
    }

    fn is_too_old(self, time_ms: u64, now_ms: u64) -> bool {
        self.max_age
            .is_some_and(|max| time_ms.saturating_add(max) <= now_ms)
    }
}
