//! Read positions of stream consumers.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use warren_model::Location;
use warren_model::spare_capacity::SpareCapacity;

use super::chunk::{Chunk, RecordCursor};
use super::filter::Filter;
use super::messages::Messages;
use super::record::Record;
use crate::dispatch::MessageSource;
use crate::limits::{READ_AHEAD_SCAN, STREAM_CONSUMERS, STREAM_SCAN};
use crate::read_ahead::ReadAhead;
use crate::{PositionRange, StreamSubscription};

/// The low bits of a position are the delivery number, and the high bits are the consumer number.
///
/// A new consumer's delivery numbers start above all earlier ones, so late settlements from a previous consumer with
/// the same number don't affect it.
const DELIVERY_BITS: u32 = 48;
const DELIVERIES: u64 = 1 << DELIVERY_BITS;
const _: () = assert!(STREAM_CONSUMERS as u64 <= 1 << (u64::BITS - DELIVERY_BITS));

/// A message that a reader returns.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StreamRead {
    /// Position, which settlements refer to.
    pub(crate) position: u64,
    /// Offset in the stream.
    pub(crate) offset: u64,
    pub(crate) record: Record,
}

/// Read position of one consumer.
#[derive(Debug, Default)]
pub(super) struct Reader {
    cursor: Cursor,
    filter: Option<Box<Filter>>,
    /// Number of the first delivery to the current consumer.
    first_delivery: u64,
    next_delivery: u64,
    /// Set while the reader is in [`Readers::at_end`] or [`Readers::paused`].
    is_listed: bool,
    read_ahead: ReadAhead,
}

/// Location of a message in the chunks of a stream.
#[derive(Debug, Clone, Default)]
struct Cursor {
    /// Offset of the message.
    offset: u64,
    /// Number of the chunk. This field and the next one are valid only if `rewrites` is current.
    chunk: u64,
    record: RecordCursor,
    /// Value of [`Messages::rewrites`] at the last search. `None` before the first search.
    rewrites: Option<u32>,
}

/// Readers of a stream, by the numbers of their consumers.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    readers: BTreeMap<u32, Box<Reader>>,
    /// Number of deliveries to all readers so far.
    deliveries: u64,
    /// The stream's next offset as of the last [`Self::wake`].
    woken_at: u64,
    /// Readers that have read all messages.
    at_end: Vec<u32>,
    /// Readers that scanned [`STREAM_SCAN`] messages or chunks without a match. They continue
    /// later.
    paused: Vec<u32>,
}

impl Readers {
    /// Starts reading for the consumer `number`, which must be below [`STREAM_CONSUMERS`].
    pub(crate) fn attach(
        &mut self,
        number: u32,
        subscription: &StreamSubscription,
        messages: &Messages,
        now_ms: u64,
    ) {
        let reader = self.readers.entry(number).or_default();
        reader.cursor = Cursor {
            offset: messages.offset_of(subscription.from, now_ms),
            ..Cursor::default()
        };
        reader.filter = Filter::of(subscription).map(Box::new);
        reader.first_delivery = self.deliveries;
        reader.next_delivery = self.deliveries;
        reader.read_ahead = ReadAhead::default();
    }

    /// Removes the readers of former consumers once they outnumber the `count` current ones, which `exists` identifies.
    pub(crate) fn remove_former(&mut self, count: usize, exists: impl Fn(u32) -> bool) {
        if self.readers.len() <= 2 * count {
            return;
        }
        self.readers.retain(|number, _| exists(*number));
        for list in [&mut self.at_end, &mut self.paused] {
            list.retain(|number| exists(*number));
            list.release_spare();
        }
    }

    /// Returns whether a consumer reads its messages from the disk.
    pub(crate) fn is_cold(&self, number: u32) -> bool {
        self.readers
            .get(&number)
            .is_some_and(|reader| reader.read_ahead.is_cold())
    }

    /// Prefetches a consumer's next messages from disk if necessary.
    pub(crate) fn read_ahead(
        &mut self,
        number: u32,
        messages: &Messages,
        source: &mut MessageSource<'_>,
    ) {
        let Some(reader) = self.readers.get_mut(&number) else {
            return;
        };
        let filter = reader.filter.as_deref();
        let offset = reader.cursor.offset.max(messages.first_offset());
        let upcoming = move || {
            messages
                .starting_at(offset)
                .take(READ_AHEAD_SCAN)
                .filter(move |(_, record)| filter.is_none_or(|it| it.matches(record.value)))
                .map(|(_, record)| record.location)
        };
        reader
            .read_ahead
            .advance(&mut source.reads, source.bodies, upcoming);
    }

    /// Returns a consumer's next message, provided that `accepts` returns true for its location. If there is no next
    /// message, [`Self::wake`] or [`Self::resume`] reports the consumer once it can continue.
    pub(crate) fn read(
        &mut self,
        number: u32,
        messages: &Messages,
        accepts: impl FnOnce(Location) -> bool,
    ) -> Option<StreamRead> {
        let reader = self.readers.get_mut(&number)?;
        for _ in 0..STREAM_SCAN {
            let Some((chunk, is_last)) = reader.cursor.find(messages) else {
                reader.wait(number, &mut self.at_end);
                return None;
            };
            let before = reader.cursor.clone();
            if let Some((offset, record)) = reader.next(chunk, is_last) {
                if !accepts(record.location) {
                    reader.cursor = before;
                    return None;
                }
                self.deliveries += 1;
                return Some(StreamRead {
                    position: reader.next_position(number),
                    offset,
                    record,
                });
            }
        }
        reader.wait(number, &mut self.paused);
        None
    }

    /// If new messages have arrived, calls `rejoin` for the consumers that had read all messages.
    pub(crate) fn wake(&mut self, messages: &Messages, mut rejoin: impl FnMut(u32)) {
        if self.woken_at != messages.next_offset() {
            self.woken_at = messages.next_offset();
            for number in self.at_end.drain(..) {
                self.readers
                    .entry(number)
                    .and_modify(|reader| reader.is_listed = false);
                rejoin(number);
            }
        }
    }

    /// Returns the consumer's next offset. Retention may already have dropped that message.
    pub(crate) fn next_offset(&self, number: u32) -> u64 {
        self.readers
            .get(&number)
            .map_or(0, |reader| reader.cursor.offset)
    }

    /// Returns true if scans are paused until [`Self::resume`].
    pub(crate) fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// Calls `rejoin` for the consumers whose scans were paused.
    pub(crate) fn resume(&mut self, mut rejoin: impl FnMut(u32)) {
        for number in self.paused.drain(..) {
            self.readers
                .entry(number)
                .and_modify(|reader| reader.is_listed = false);
            rejoin(number);
        }
    }

    /// Returns the consumer that the deliveries in `range` went to, and how many there are. Deliveries to a previous
    /// consumer with the same number don't count.
    pub(crate) fn settled(&self, range: PositionRange) -> Option<(u32, u32)> {
        let number = (range.first >> DELIVERY_BITS) as u32;
        let reader = self.readers.get(&number)?;
        let first = range.first % DELIVERIES;
        let end = first.saturating_add(range.len).min(reader.next_delivery);
        let count = end.checked_sub(first.max(reader.first_delivery))?;
        Some((number, u32::try_from(count).unwrap_or(u32::MAX)))
    }
}

impl Reader {
    /// Returns the message at the cursor if it matches the filter, and advances the cursor. May
    /// skip the whole `chunk`.
    fn next(&mut self, chunk: &Chunk, is_last: bool) -> Option<(u64, Record)> {
        // The last chunk may get more messages, so it is not skipped.
        if let Some(filter) = &self.filter
            && !is_last
            && !filter.may_match(chunk.values)
        {
            self.cursor.skip_chunk(chunk);
            return None;
        }
        let (offset, record) = self.cursor.step(chunk)?;
        let matches = self
            .filter
            .as_ref()
            .is_none_or(|filter| filter.matches(record.value));
        matches.then_some((offset, record))
    }

    /// Returns the position for the next delivery.
    fn next_position(&mut self, number: u32) -> u64 {
        let delivery = self.next_delivery % DELIVERIES;
        self.next_delivery += 1;
        u64::from(number) << DELIVERY_BITS | delivery
    }

    fn wait(&mut self, number: u32, list: &mut Vec<u32>) {
        if !core::mem::replace(&mut self.is_listed, true) {
            list.push(number);
        }
    }
}

impl Cursor {
    /// Returns the chunk of the next message, and true if it is the last chunk. Returns `None` if
    /// the stream has no next message yet. Skips dropped messages.
    fn find<'a>(&mut self, messages: &'a Messages) -> Option<(&'a Chunk, bool)> {
        let (chunk, is_last) = self.known(messages).or_else(|| self.seek(messages))?;
        if self.offset < chunk.end() {
            return Some((chunk, is_last));
        }
        if is_last {
            return None;
        }
        self.skip_chunk(chunk);
        messages.chunk(self.chunk)
    }

    /// Returns the current chunk if the cursor is still valid.
    fn known<'a>(&self, messages: &'a Messages) -> Option<(&'a Chunk, bool)> {
        if self.rewrites != Some(messages.rewrites()) || self.offset < messages.first_offset() {
            return None;
        }
        messages.chunk(self.chunk)
    }

    /// Finds the chunk and the record of the current offset.
    fn seek<'a>(&mut self, messages: &'a Messages) -> Option<(&'a Chunk, bool)> {
        let offset = self.offset.max(messages.first_offset());
        let number = messages.chunk_number(offset);
        let found = messages.chunk(number)?;
        *self = Self {
            offset,
            chunk: number,
            record: found.0.cursor_at(offset),
            rewrites: Some(messages.rewrites()),
        };
        Some(found)
    }

    /// Decodes the record at the cursor and advances the cursor.
    fn step(&mut self, chunk: &Chunk) -> Option<(u64, Record)> {
        let record = self.record.next(chunk)?;
        self.offset += 1;
        Some((self.offset - 1, record))
    }

    /// Moves the cursor to the chunk after `chunk`.
    fn skip_chunk(&mut self, chunk: &Chunk) {
        self.chunk += 1;
        self.offset = chunk.end();
        self.record = RecordCursor::default();
    }
}
