//! Format of a stream in a snapshot.
//!
//! ```text
//! stream  first_offset varint | chunks varint | chunks × chunk, in order
//! chunk   messages varint | len varint | records with a total of len bytes, see `record.rs`
//! ```
//!
//! The last chunk ends at the queue's `next_sequence`. Messages of the first chunk before
//! `first_offset` are settled.

use alloc::vec::Vec;

use warren_model::command::SequenceRange;
use warren_model::encoding::{put_varint, take_varint};

use super::chunk::{CHUNK_MESSAGES, Chunk};
use super::messages::Messages;
use crate::store::{Extra, LoggedMessage};

/// Messages of a stream at the time of a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct SharedStream {
    pub(super) first_offset: u64,
    pub(super) chunks: Vec<Chunk>,
}

impl SharedStream {
    /// Messages from the first offset on, in order.
    pub(crate) fn logged(&self) -> impl Iterator<Item = LoggedMessage> + '_ {
        let messages = self.chunks.iter().flat_map(Chunk::messages);
        let kept = messages.skip_while(|(offset, _)| *offset < self.first_offset);
        kept.map(|(sequence, record)| LoggedMessage {
            sequence,
            location: record.location,
            // A stream's size limit counts whole messages, not just bodies.
            body_len: record.location.len,
            shared: record.shared,
            extra: Extra::default(),
            key: None,
        })
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(self.first_offset, out);
        put_varint(self.chunks.len() as u64, out);
        for chunk in &self.chunks {
            put_varint(chunk.count.into(), out);
            put_varint(chunk.records.len() as u64, out);
            out.extend_from_slice(&chunk.records);
        }
    }

    /// Decodes a stream and advances `bytes` past it. `next_offset` is the offset of its next
    /// message. Returns `None` if the stream is invalid.
    pub(crate) fn decode(bytes: &mut &[u8], next_offset: u64) -> Option<Messages> {
        let first_offset = take_varint(bytes)?;
        let mut chunks = Vec::new();
        for _ in 0..take_varint(bytes)? {
            let count = take_varint(bytes)
                .filter(|count| (1..=u64::from(CHUNK_MESSAGES)).contains(count))?;
            let len = usize::try_from(take_varint(bytes)?).ok()?;
            let (records, rest) = bytes.split_at_checked(len)?;
            *bytes = rest;
            chunks.push((count as u32, records));
        }
        let count = chunks.iter().map(|(count, _)| u64::from(*count)).sum();
        let mut messages = Messages::restored(next_offset.checked_sub(count)?);
        for (count, records) in chunks {
            if !messages.restore(count, records) {
                return None;
            }
        }
        let settled = first_offset.checked_sub(messages.first_offset())?;
        messages.forget(SequenceRange {
            first: messages.first_offset(),
            len: settled,
        });
        (messages.first_offset() == first_offset).then_some(messages)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use warren_model::Location;

    use super::super::Record;
    use super::*;

    /// A stream with 300 messages, of which the first 20 are settled.
    fn messages() -> Messages {
        let mut messages = Messages::default();
        for offset in 0..300 {
            let location = Location {
                segment: offset / 100,
                offset: 1_000 * (offset % 100),
                len: 900 + offset % 3,
            };
            let record = Record {
                location,
                shared: offset % 7 == 0,
                time_ms: u64::from(offset / 5),
                value: Some(offset),
            };
            messages.push(record);
        }
        messages.forget(SequenceRange { first: 0, len: 20 });
        messages
    }

    #[test]
    fn stream_snapshot_round_trips() {
        let mut before = messages();
        let mut bytes = vec![];
        before.share().encode(&mut bytes);
        let mut rest = &bytes[..];
        let mut after = SharedStream::decode(&mut rest, 300).expect("the snapshot is valid");
        assert!(rest.is_empty());
        assert_eq!((after.first_offset(), after.next_offset()), (20, 300));
        for messages in [&mut before, &mut after] {
            let location = Location {
                segment: 3,
                offset: 0,
                len: 1,
            };
            let record = Record {
                location,
                shared: false,
                time_ms: 0,
                value: None,
            };
            messages.push(record);
        }
        let mut again = [vec![], vec![]];
        before.share().encode(&mut again[0]);
        after.share().encode(&mut again[1]);
        assert_eq!(again[0], again[1]);
        assert!(
            after
                .share()
                .logged()
                .map(|message| message.sequence)
                .eq(20..301)
        );
    }

    #[test]
    fn empty_stream_keeps_its_next_offset() {
        let mut messages = messages();
        messages.forget(SequenceRange {
            first: 20,
            len: 280,
        });
        let mut bytes = vec![];
        messages.share().encode(&mut bytes);
        let after = SharedStream::decode(&mut &bytes[..], 300).expect("the snapshot is valid");
        assert_eq!((after.first_offset(), after.next_offset()), (300, 300));
    }

    #[test]
    fn truncated_and_invalid_stream_snapshots_are_rejected() {
        let mut bytes = vec![];
        messages().share().encode(&mut bytes);
        for cut in 0..bytes.len() {
            assert!(
                SharedStream::decode(&mut &bytes[..cut], 300).is_none(),
                "cut at {cut}"
            );
        }
        let huge = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
        let cases: [(&[u8], u64); 9] = [
            // A chunk without messages, with too many messages, with an extra byte, and with a
            // missing byte.
            (&[0, 1, 0, 0], 0),
            (&[0, 1, 0x81, 2, 0], 257),
            (&[0, 1, 1, 2, 0, 0], 1),
            (&[0, 1, 2, 1, 0], 2),
            // More messages than the next offset allows.
            (&[0, 1, 2, 2, 0, 0], 1),
            // A first offset before the first chunk, and one after the next offset.
            (&[0, 1, 1, 1, 0], 5),
            (&[7, 1, 1, 1, 0], 5),
            // Times that decrease from one chunk to the next.
            (&[0, 2, 1, 2, 8, 9, 1, 2, 8, 8], 2),
            (&[&[0][..], &huge].concat(), 0),
        ];
        for (bytes, next_offset) in cases {
            assert!(
                SharedStream::decode(&mut &bytes[..], next_offset).is_none(),
                "{bytes:?}"
            );
        }
        assert!(SharedStream::decode(&mut &[0, 2, 1, 2, 8, 8, 1, 2, 8, 9][..], 2).is_some());
    }
}
