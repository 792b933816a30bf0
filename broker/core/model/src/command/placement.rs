//! Finalizes the message trailers in a record once the record's location in the log is known.
//!
//! The shard still needs its buffers for deliveries, so instead of patching them in place, these
//! functions return new buffers with the same total length.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::{Bytes, BytesMut};

use super::trailer::TRAILER_LEN;
use super::{Publish, decode_compaction};
use crate::limits::ENTRY_BYTES;
use crate::location::{Location, Place};

/// Runs between two trailers are copied up to this many bytes. Longer runs share the original
/// buffer.
const COPIED_MAX: usize = 4096;

/// Finds the publish commands in a payload that may not be decodable, and returns them with their locations.
///
/// A command counts only if its checksum proves that the log wrote it at exactly that position of the record at `place`.
pub fn intact_publishes(
    place: Place,
    payload: &[u8],
) -> impl Iterator<Item = (Publish<'_>, Location)> {
    let publish_at = move |offset: usize| {
        let publish = Publish::decode(&payload[offset..]).ok()?;
        let location = place.at.part(offset as u32, publish.len() as u32)?;
        publish.check_at(location.stamped(place.stamp)).ok()?;
        Some((publish, location))
    };
    let mut from = 0;
    core::iter::from_fn(move || {
        let (publish, location) = (from..payload.len()).find_map(publish_at)?;
        from = (location.offset - place.at.offset) as usize + publish.len();
        Some((publish, location))
    })
}

/// Returns the payload to write at `at` for a compaction record, which must be the only element of
/// `parts`. Messages keep their original arrival times.
pub fn place_compaction(parts: &[Bytes], at: impl Into<Place>) -> Vec<Bytes> {
    let mut placed = PlacedParts::new(at.into());
    for part in parts {
        // The shard reports an invalid record when it applies it.
        let _ = decode_compaction(part, |_, command| {
            // A message is visited once for each of its references.
            if command.start >= placed.added
                && let Ok(publish) = Publish::decode(&part[command.clone()])
            {
                placed.add_publish(part, command.start, &publish, None);
            }
        });
        placed.end_part(part);
    }
    placed.finish()
}

/// Builds a record's payload, finalizing trailers along the way.
pub(super) struct PlacedParts {
    parts: Vec<Bytes>,
    /// Copied bytes that follow `parts` in the output.
    copied: BytesMut,
    segment: u32,
    stamp: u32,
    /// Offset of the current part in the segment.
    offset: u32,
    /// How many bytes of the current part have been added so far.
    added: usize,
}

impl PlacedParts {
    pub(super) fn new(Place { at, stamp }: Place) -> Self {
        Self {
            parts: Vec::new(),
            copied: BytesMut::with_capacity((at.len as usize).min(2 * ENTRY_BYTES)),
            segment: at.segment,
            stamp,
            offset: at.offset,
            added: 0,
        }
    }

    /// Adds the header of an entry.
    pub(super) fn add_header(&mut self, header: &[u8]) {
        self.copied.extend_from_slice(header);
        self.offset += header.len() as u32;
    }

    /// Adds a run of an entry's commands, which must contain either only publishes or none.
    pub(super) fn add_commands(&mut self, part: &Bytes, arrival_ms: u64) {
        let mut from = 0;
        while let Ok(publish) = Publish::decode(&part[from..]) {
            self.add_publish(part, from, &publish, Some(arrival_ms));
            from += publish.len();
        }
        self.end_part(part);
    }

    /// Adds `part` up to the end of the publish at offset `from`. If `arrival_ms` is `None`, the
    /// existing arrival time is kept.
    #[inline(always)]
    fn add_publish(
        &mut self,
        part: &Bytes,
        from: usize,
        publish: &Publish<'_>,
        arrival_ms: Option<u64>,
    ) {
        let Some(mut trailer) = publish.trailer() else {
            return;
        };
        if let Some(arrival_ms) = arrival_ms {
            trailer = trailer.with_arrival(arrival_ms);
        }
        let at = Location {
            segment: self.segment,
            offset: self.offset + from as u32,
            len: publish.len() as u32,
        };
        let end = from + publish.len();
        self.add(part, self.added..end - TRAILER_LEN);
        self.copied
            .extend_from_slice(&trailer.with_place(at.stamped(self.stamp)).encode());
        self.added = end;
    }

    /// Adds the rest of `part`.
    fn end_part(&mut self, part: &Bytes) {
        self.add(part, self.added..part.len());
        self.offset += part.len() as u32;
        self.added = 0;
    }

    #[inline(always)]
    fn add(&mut self, part: &Bytes, range: Range<usize>) {
        if range.len() <= COPIED_MAX {
            self.copied.extend_from_slice(&part[range]);
        } else {
            self.parts.push(self.copied.split().freeze());
            self.parts.push(part.slice(range));
        }
    }

    pub(super) fn finish(mut self) -> Vec<Bytes> {
        self.parts.push(self.copied.freeze());
        self.parts
    }
}
