//! Chunks of consecutive messages in a stream.

use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::Location;

use super::filter::Filter;
use super::record::{DeltaBase, Record};

/// Maximum number of messages in a chunk.
pub(super) const CHUNK_MESSAGES: u32 = 256;

/// Up to [`CHUNK_MESSAGES`] messages. Snapshots share the records with the stream.
#[derive(Debug, Clone)]
pub(super) struct Chunk {
    /// Offset of the first message.
    pub(super) offset: u64,
    /// Number of messages.
    pub(super) count: u32,
    /// Size of the messages in the log in bytes, without dropped ones.
    pub(super) bytes: u64,
    /// Time of the first message in milliseconds since the Unix epoch.
    pub(super) oldest_ms: u64,
    /// Time of the last message in milliseconds since the Unix epoch.
    pub(super) newest_ms: u64,
    /// Bits of the filter values, see [`Filter::bit`].
    pub(super) values: u64,
    /// Encoded messages, see [`super::record`].
    pub(super) records: Arc<Vec<u8>>,
}

/// The position of a record within a chunk. Defaults to the first record.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecordCursor {
    /// Byte offset of the record.
    at: usize,
    /// Fields of the previous record.
    base: DeltaBase,
}

impl RecordCursor {
    /// Decodes the record and advances to the next one. Returns `None` at the end of the chunk.
    pub(super) fn next(&mut self, chunk: &Chunk) -> Option<Record> {
        let mut rest = chunk.records.get(self.at..)?;
        let record = self.base.decode(&mut rest)?;
        self.at = chunk.records.len() - rest.len();
        Some(record)
    }
}

impl Chunk {
    /// Creates an empty chunk. The caller adds a message.
    pub(super) fn new(offset: u64) -> Self {
        Self {
            offset,
            count: 0,
            bytes: 0,
            oldest_ms: 0,
            newest_ms: 0,
            values: 0,
            records: Arc::default(),
        }
    }

    /// Decodes a chunk of `count` messages. Also returns the base for the next record. Returns
    /// `None` if `records` is invalid.
    pub(super) fn decode(offset: u64, count: u32, records: &[u8]) -> Option<(Self, DeltaBase)> {
        let mut chunk = Self {
            records: Arc::new(records.to_vec()),
            ..Self::new(offset)
        };
        let mut rest = records;
        let mut base = DeltaBase::default();
        for _ in 0..count {
            let record = base.decode(&mut rest)?;
            chunk.add(&record);
        }
        rest.is_empty().then_some((chunk, base))
    }

    /// Appends a message.
    pub(super) fn push(&mut self, record: &Record, base: &mut DeltaBase) {
        base.encode(record, Arc::make_mut(&mut self.records));
        self.add(record);
    }

    /// Updates the totals for a message whose record exists.
    fn add(&mut self, record: &Record) {
        if self.count == 0 {
            self.oldest_ms = record.time_ms;
        }
        self.newest_ms = record.time_ms;
        self.count += 1;
        self.bytes += u64::from(record.location.len);
        self.values |= Filter::bit(record.value);
    }

    /// Releases unused memory. The chunk gets no more messages.
    pub(super) fn shrink(&mut self) {
        if let Some(records) = Arc::get_mut(&mut self.records) {
            records.shrink_to_fit();
        }
    }

    /// Bytes of memory that a copy of the chunk needs.
    pub(super) fn index_bytes(&self) -> u64 {
        (size_of::<Self>() + self.records.len()) as u64
    }

    /// Offset after the last message.
    pub(super) fn end(&self) -> u64 {
        self.offset + u64::from(self.count)
    }

    /// Messages with their offsets.
    pub(super) fn messages(&self) -> impl Iterator<Item = (u64, Record)> + '_ {
        let mut rest = &self.records[..];
        let mut base = DeltaBase::default();
        (self.offset..self.end()).map_while(move |offset| Some((offset, base.decode(&mut rest)?)))
    }

    /// Returns a cursor at the message with this offset.
    pub(super) fn cursor_at(&self, offset: u64) -> RecordCursor {
        let mut cursor = RecordCursor::default();
        for _ in self.offset..offset {
            cursor.next(self);
        }
        cursor
    }

    /// Updates the locations of messages that compaction has moved. `moved` is ascending by offset.
    /// Returns the base for the next record.
    pub(super) fn set_location(&mut self, moved: &[(u64, Location)]) -> DeltaBase {
        self.rewrite(|offset, record| {
            if let Ok(at) = moved.binary_search_by_key(&offset, |(offset, _)| *offset) {
                record.location = moved[at].1;
            }
        })
    }

    /// Adds `millis` to the times of all messages. Returns the base for the next record.
    pub(super) fn postpone(&mut self, millis: u64) -> DeltaBase {
        self.oldest_ms = self.oldest_ms.saturating_add(millis);
        self.newest_ms = self.newest_ms.saturating_add(millis);
        self.rewrite(|_, record| record.time_ms = record.time_ms.saturating_add(millis))
    }

    /// Re-encodes all records, calling `change` on each with its offset. Returns the base for the next record.
    fn rewrite(&mut self, change: impl Fn(u64, &mut Record)) -> DeltaBase {
        let mut records = Vec::with_capacity(self.records.len());
        let mut base = DeltaBase::default();
        for (offset, mut record) in self.messages() {
            change(offset, &mut record);
            base.encode(&record, &mut records);
        }
        self.records = Arc::new(records);
        base
    }
}
