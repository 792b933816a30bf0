//! Encoded messages of a stream, in memory and in snapshots. Most take one byte.
//!
//! ```text
//! record  flags u8 | fields
//! ```
//!
//! A record is encoded relative to the previous record of its chunk. The fields whose bit is set
//! follow in this order:
//!
//! | Bit | Field | Encoding | Value if the bit is not set |
//! | --- | --- | --- | --- |
//! | 0 | segment | signed difference | same |
//! | 1 | offset | signed, minus the end of the previous message | end of the previous message |
//! | 2 | length | signed difference | same |
//! | 3 | time in milliseconds | varint, minus the previous time | same |
//! | 4 | fingerprint of the filter value | u32, little-endian | none |
//!
//! Bit 5 marks a publish command with several target queues; it has no field. The first record of a
//! chunk is relative to zeros. Signed numbers are varints with the sign in the lowest bit.

use alloc::vec::Vec;

use warren_model::Location;
use warren_model::encoding::{put_marked, put_varint, take_marked, take_varint};

const SEGMENT: u8 = 1;
const OFFSET: u8 = 1 << 1;
const LEN: u8 = 1 << 2;
const TIME: u8 = 1 << 3;
const VALUE: u8 = 1 << 4;
const SHARED: u8 = 1 << 5;
const KNOWN: u8 = SEGMENT | OFFSET | LEN | TIME | VALUE | SHARED;

/// A message of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record {
    /// Location of the publish command.
    pub(crate) location: Location,
    /// Set if the command has other target queues too.
    pub(crate) shared: bool,
    /// Time of the publish in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    /// Fingerprint of the filter value, see [`fingerprint`].
    pub(crate) value: Option<u32>,
}

/// Fields of the previous record, which the next record is encoded relative to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct DeltaBase {
    segment: u32,
    offset: u64,
    len: u32,
    time_ms: u64,
}

impl DeltaBase {
    /// Appends `record`. Its time must not be earlier than that of the previous record.
    pub(super) fn encode(&mut self, record: &Record, out: &mut Vec<u8>) {
        let Record {
            location,
            shared,
            time_ms,
            value,
        } = *record;
        let mark = out.len();
        out.push(if shared { SHARED } else { 0 });
        let segment = i64::from(location.segment) - i64::from(self.segment);
        let offset = i64::from(location.offset) - self.offset as i64;
        let len = i64::from(location.len) - i64::from(self.len);
        put_marked(segment, SEGMENT, mark, out);
        put_marked(offset, OFFSET, mark, out);
        put_marked(len, LEN, mark, out);
        if time_ms != self.time_ms {
            out[mark] |= TIME;
            put_varint(time_ms - self.time_ms, out);
        }
        if let Some(value) = value {
            out[mark] |= VALUE;
            out.extend_from_slice(&value.to_le_bytes());
        }
        self.set_previous(record);
    }

    /// Decodes a record and advances `bytes` past it. Returns `None` if the record is invalid.
    pub(super) fn decode(&mut self, bytes: &mut &[u8]) -> Option<Record> {
        let (&mark, rest) = bytes.split_first()?;
        *bytes = rest;
        if mark & !KNOWN != 0 {
            return None;
        }
        let segment = add_difference(self.segment.into(), take_marked(SEGMENT, mark, bytes)?)?;
        let offset = add_difference(self.offset, take_marked(OFFSET, mark, bytes)?)?;
        let len = add_difference(self.len.into(), take_marked(LEN, mark, bytes)?)?;
        let later = if mark & TIME == 0 {
            0
        } else {
            take_varint(bytes)?
        };
        let value = if mark & VALUE == 0 {
            None
        } else {
            Some(take_u32(bytes)?)
        };
        let record = Record {
            location: Location {
                segment,
                offset,
                len,
            },
            shared: mark & SHARED != 0,
            time_ms: self.time_ms.checked_add(later)?,
            value,
        };
        self.set_previous(&record);
        Some(record)
    }

    fn set_previous(&mut self, record: &Record) {
        let Record {
            location, time_ms, ..
        } = *record;
        *self = Self {
            segment: location.segment,
            offset: location.end(),
            len: location.len,
            time_ms,
        };
    }
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    let (value, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_le_bytes(*value))
}

/// Returns the fingerprint of a filter value (32-bit FNV-1a).
///
/// In rare cases, two values have the same fingerprint. Clients must check the value of each
/// message anyway, because RabbitMQ's filters select whole chunks.
pub(crate) fn fingerprint(value: &[u8]) -> u32 {
    value.iter().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}

/// Adds a difference to a field of the previous record.
fn add_difference(before: u64, difference: i64) -> Option<u32> {
    u32::try_from(before.checked_add_signed(difference)?).ok()
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn record(location: (u32, u32, u32), time_ms: u64, value: Option<u32>) -> Record {
        let (segment, offset, len) = location;
        Record {
            location: Location {
                segment,
                offset,
                len,
            },
            shared: time_ms % 2 == 1,
            time_ms,
            value,
        }
    }

    #[test]
    fn records_round_trip_and_every_cut_is_rejected() {
        let all = [
            record((1, 24, 60), 1_800_000_000_000, None),
            record((1, 84, 60), 1_800_000_000_000, Some(7)),
            record((3, 0, 70), 1_800_000_000_001, None),
            record((0, u32::MAX, u32::MAX), u64::MAX, Some(u32::MAX)),
            record((u32::MAX, 0, 0), u64::MAX, None),
        ];
        let mut bytes = Vec::new();
        let mut base = DeltaBase::default();
        all.iter()
            .for_each(|record| base.encode(record, &mut bytes));
        let mut rest = &bytes[..];
        let mut base = DeltaBase::default();
        for record in &all {
            let before = (rest, base);
            assert_eq!(base.decode(&mut rest), Some(*record));
            let len = before.0.len() - rest.len();
            for cut in 0..len {
                let mut base = before.1;
                assert_eq!(
                    base.decode(&mut &before.0[..cut]),
                    None,
                    "{record:?} cut at {cut}"
                );
            }
        }
        assert!(rest.is_empty());
    }

    #[test]
    fn invalid_records_are_rejected() {
        for bytes in [
            &[0x40][..],
            &[SEGMENT, 1],
            &[OFFSET, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f],
        ] {
            assert_eq!(
                DeltaBase::default().decode(&mut &bytes[..]),
                None,
                "{bytes:?}"
            );
        }
        let mut late = DeltaBase {
            time_ms: u64::MAX,
            ..DeltaBase::default()
        };
        assert_eq!(late.decode(&mut &[TIME, 1][..]), None);
    }

    #[test]
    fn similar_messages_of_one_batch_take_one_byte() {
        let mut bytes = Vec::new();
        let mut base = DeltaBase::default();
        for number in 0..1_000 {
            base.encode(
                &record((7, 100 * number, 100), 1_800_000_000_000, None),
                &mut bytes,
            );
        }
        assert!(bytes.len() < 1_020, "{}", bytes.len());
    }

    #[test]
    fn fingerprints_are_fnv_1a() {
        let known = [
            (&b""[..], 0x811c_9dc5),
            (b"a", 0xe40c_292c),
            (b"foobar", 0xbf9c_f968),
        ];
        known
            .into_iter()
            .for_each(|(value, expected)| assert_eq!(fingerprint(value), expected));
    }
}
