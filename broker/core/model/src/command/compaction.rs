//! Compaction records, which copy live messages to the end of the log.

use alloc::vec::Vec;
use core::ops::Range;

use super::trailer::TRAILER_LEN;
use super::{EntryError, Publish, take_u32};
use crate::identity::QueueId;
use crate::location::Place;

/// Encoded size of a [`Reference`] in bytes.
pub const REFERENCE_LEN: usize = 12;

/// Identifies a logged message, independent of its location in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    /// The queue that holds the message.
    pub queue: QueueId,
    /// Sequence number of the message in the queue.
    pub sequence: u64,
}

/// A live message that compaction copies.
#[derive(Debug, Clone, Copy)]
pub struct MovedMessage<'a> {
    /// References from queues to the message.
    pub references: &'a [Reference],
    /// Where `command` was read from.
    pub from: Place,
    /// The publish command.
    pub command: &'a [u8],
}

/// A decoded compaction record: each reference, in ascending order, with the payload range of its
/// message. Decoded once and applied by every shard.
#[derive(Debug)]
pub struct Moves(pub Vec<(Reference, Range<u32>)>);

impl Moves {
    /// Decodes the payload of a compaction record.
    ///
    /// # Errors
    /// Returns an error if `payload` is not a compaction record.
    pub fn decode(payload: &[u8]) -> Result<Self, EntryError> {
        let mut moves = Vec::new();
        decode_compaction(payload, |reference, command| {
            moves.push((reference, command.start as u32..command.end as u32));
        })?;
        moves.sort_unstable_by_key(|(reference, _)| *reference);
        Ok(Self(moves))
    }
}

/// Encodes a compaction record, to be passed to [`place_compaction`](super::place_compaction).
///
/// Corruption is never masked: a command that fails its checksum at the old location also fails it
/// at the new one.
pub fn encode_compaction<'a>(
    moved: impl ExactSizeIterator<Item = MovedMessage<'a>>,
    out: &mut Vec<u8>,
) {
    out.extend_from_slice(&(moved.len() as u32).to_le_bytes());
    for message in moved {
        out.extend_from_slice(&(message.references.len() as u32).to_le_bytes());
        for reference in message.references {
            out.extend_from_slice(&reference.queue.0.to_le_bytes());
            out.extend_from_slice(&reference.sequence.to_le_bytes());
        }
        out.extend_from_slice(message.command);
        if let Ok(publish) = Publish::decode(message.command)
            && let Some(trailer) = publish.trailer()
        {
            out.truncate(out.len() - TRAILER_LEN);
            out.extend_from_slice(&trailer.without_place(message.from).encode());
        }
    }
}

/// Decodes a compaction record. Calls `visit` for each reference with the range of its publish
/// command in `payload`.
///
/// # Errors
/// Returns an error if `payload` is not a compaction record. `visit` may have been called before.
pub fn decode_compaction(
    payload: &[u8],
    mut visit: impl FnMut(Reference, Range<usize>),
) -> Result<(), EntryError> {
    let mut rest = payload;
    for _ in 0..take_u32(&mut rest)? {
        let count = take_u32(&mut rest)? as usize;
        let len = count
            .checked_mul(REFERENCE_LEN)
            .ok_or(EntryError::Truncated)?;
        let (references, publish) = rest.split_at_checked(len).ok_or(EntryError::Truncated)?;
        let start = payload.len() - publish.len();
        let end = start + Publish::decode(publish)?.len();
        let (references, _) = references.as_chunks::<REFERENCE_LEN>();
        for [q0, q1, q2, q3, sequence @ ..] in references {
            let queue = QueueId(u32::from_le_bytes([*q0, *q1, *q2, *q3]));
            visit(
                Reference {
                    queue,
                    sequence: u64::from_le_bytes(*sequence),
                },
                start..end,
            );
        }
        rest = &payload[end..];
    }
    if rest.is_empty() {
        Ok(())
    } else {
        Err(EntryError::Trailing)
    }
}
