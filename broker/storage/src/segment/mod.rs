//! The file format of the log.
//!
//! A log is a directory of segment files named `wal-<seq>`, plus a
//! [`checkpoint`](crate::checkpoint). `seq` is an increasing number of eight hexadecimal digits.
//! Segments before the checkpoint may have been deleted, but there are no gaps after it (or after
//! segment 0, without a checkpoint). `spare-<n>-<len>` are preallocated files for future segments,
//! and `new-<n>` and `checkpoint.new` are temporary files; none of these hold data that is needed.
//! [`synced-end`](crate::synced_end) names the last synced record. All integers are little-endian.
//!
//! ```text
//! segment header, 8192 bytes: two equal blocks of 4096 bytes
//!      0  magic        8 bytes  "WARRENWL"
//!      8  version      u32      3
//!     12  segment_len  u32      length of the whole segment in bytes, a multiple of 4096
//!     16  cluster_id   u128     the cluster that owns the data
//!     32  reserved     u64      zero
//!     40  seq          u32      the same as in the file's name
//!     44  reserved     u32      zero
//!     48  epoch        u64      random for each segment; part of every record's checksum
//!     56  prev_epoch   u64      epoch of segment seq - 1 (zero for the first segment)
//!     64  previous     2 × u64  term and index of the last record in segment seq - 1
//!     80  crc          u32      crc32c of the 80 bytes before
//!     84  reserved              zero
//!
//! record: header, 40 bytes, at a multiple of 8; then the payload; then zeros up to the next multiple of 8
//!      0  magic        u16      0x5701
//!      2  kind         u8       see `Kind`
//!      3  flags        u8       zero
//!      4  len          u32      bytes of payload
//!      8  crc_payload  u32      crc32c of the payload only, so that nodes can send it with the payload
//!     12  crc_header   u32      crc32c of segment seq u32, epoch u64, offset of this header u32, then of this
//!                               header without this field
//!     16  shard        u16
//!     18  reserved     u16      zero
//!     20  synced_upto  u32      end of the synced part of this segment when this record was written, in units of
//!                               8 bytes
//!     24  term         u64      the term of the leader that appended the record
//!     32  index        u64      number of the record in the log, from 1
//! ```
//!
//! Design notes:
//! - Disks lose whole 4096-byte blocks, and no record can be verified without the segment header,
//!   so the header is duplicated in a second block.
//! - A record never spans segments. If one doesn't fit, the log writes a `Seal` record, syncs the
//!   segment, and only then renames the next segment into place. So if `wal-<seq + 1>` exists,
//!   everything in `wal-<seq>` up to the seal was synced. An oversized record gets an oversized
//!   segment.
//! - `crc_header` covers the segment number, epoch and offset, so the log can't mistake other bytes
//!   for a record: stale data in a recycled file, a misdirected write, or a copy of a record inside
//!   a message body.
//! - `synced_upto` distinguishes corruption from a torn write. If a later valid record proves that
//!   an invalid record had been synced, the log is corrupt and fails to open. Otherwise the invalid
//!   record is discarded as unsynced.

use bytes::BufMut;
use warren_consensus::RecordId;

mod file;
mod reader;
mod sequence;
mod terms;

pub(crate) use file::Segment;
pub(crate) use reader::SegmentReader;
pub(crate) use sequence::RecordSequence;
pub use terms::StampedRange;
pub(crate) use terms::{UNKNOWN_TERM, stamp};

/// Maximum length of a segment, in bytes.
pub const MAX_SEGMENT_LEN: u32 = 1 << 30;

/// Length of a segment's header with both of its copies, in bytes.
pub const SEGMENT_HEADER_LEN: u32 = 2 * HEADER_COPY_LEN as u32;

/// Length of one copy of a segment's header, in bytes.
pub(crate) const HEADER_COPY_LEN: usize = 4096;

/// Length of a record's header, in bytes.
pub const RECORD_HEADER_LEN: u32 = 40;

/// Maximum length of a record's payload, in bytes: a message body of 128 MiB and 8 MiB for its
/// metadata.
pub const MAX_PAYLOAD_LEN: u32 = 136 << 20;

const SEGMENT_MAGIC: [u8; 8] = *b"WARRENWL";

/// Length of the fields in a segment's header before their checksum, in bytes.
const FIELDS_LEN: usize = 80;

const SEGMENT_VERSION: u32 = 3;

const RECORD_MAGIC: u16 = 0x5701;

/// Kind of a record. The numbers are part of the file format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Kind {
    /// Commands of a shard.
    Entry = 1,
    /// Live messages copied from a segment before its deletion.
    Compaction = 6,
    /// The last record of a full segment. Only the log itself writes it.
    Seal = 7,
    /// An empty record with a current `synced_upto`, written without a sync when the log becomes
    /// idle. Recovery can then detect corruption in the last synced batch. Only the log itself
    /// writes it.
    Mark = 8,
    /// The first record of a leader's term, which is empty.
    Term = 9,
    /// A membership change, encoded by [`Members::encode`](warren_consensus::Members::encode). It
    /// applies from this record on.
    Members = 10,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::Entry,
            Self::Compaction,
            Self::Seal,
            Self::Mark,
            Self::Term,
            Self::Members,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == byte)
    }

    /// Returns whether only the log itself writes records of this kind.
    pub(crate) fn is_internal(self) -> bool {
        matches!(self, Self::Seal | Self::Mark)
    }
}

/// Kind and owner of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Tag {
    /// Kind of the record.
    pub kind: Kind,
    /// The shard that the record belongs to, or 0 for node-level records.
    pub shard: u16,
}

impl Tag {
    /// Creates the tag of a record that belongs to no shard.
    pub(crate) fn of_node(kind: Kind) -> Self {
        Self { kind, shard: 0 }
    }
}

/// Location of a payload, or of a part of one.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
pub struct Position {
    /// The segment's sequence number.
    pub segment: u32,
    /// Bytes from the start of the segment file.
    pub offset: u32,
    /// Length in bytes.
    pub len: u32,
}

/// A location between two records, or at the end of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPoint {
    /// The segment's sequence number.
    pub segment: u32,
    /// Bytes from the start of the segment file.
    pub offset: u32,
}

/// The end of a prefix of the log, as both a location and a record ID.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogEnd {
    /// The location just after the last record.
    pub point: LogPoint,
    /// The last record.
    pub last: RecordId,
}

impl Position {
    /// Returns the sub-range of `len` bytes at relative offset `start`, or `None` if it is out of
    /// bounds.
    pub fn part(self, start: u32, len: u32) -> Option<Self> {
        let end = start.checked_add(len)?;
        let offset = self.offset.checked_add(start)?;
        if end > self.len {
            return None;
        }
        Some(Self {
            segment: self.segment,
            offset,
            len,
        })
    }
}

/// Returns the name of a segment's file.
pub fn file_name(seq: u32) -> String {
    format!("wal-{seq:08x}")
}

/// Returns the sequence number in a segment file's name, or `None` for other files.
pub(crate) fn parse_file_name(name: &str) -> Option<u32> {
    let number = name.strip_prefix("wal-")?;
    let seq = u32::from_str_radix(number, 16).ok()?;
    if file_name(seq) != name {
        return None;
    }
    Some(seq)
}

/// Rounds up to a multiple of 8.
pub(crate) fn padded(len: u32) -> u32 {
    len.next_multiple_of(8)
}

pub(crate) type HeaderCopy = [u8; HEADER_COPY_LEN];

pub(crate) type RecordHeaderBytes = [u8; RECORD_HEADER_LEN as usize];

/// Header of a segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) segment_len: u32,
    pub(crate) cluster_id: u128,
    pub(crate) seq: u32,
    pub(crate) epoch: u64,
    pub(crate) prev_epoch: u64,
    /// The last record before the segment.
    pub(crate) previous: RecordId,
}

/// Errors in a segment's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("the segment header does not match its checksum")]
    Checksum,
    #[error("the file uses format version {0}, but this binary supports version {SEGMENT_VERSION}")]
    Version(u32),
    #[error("the segment header contains an invalid segment length: {0}")]
    Length(u32),
}

impl SegmentHeader {
    /// Encodes both copies of the header.
    pub(crate) fn encode(&self) -> Vec<u8> {
        self.encode_copy().repeat(2)
    }

    pub(crate) fn encode_copy(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_COPY_LEN);
        bytes.put_slice(&SEGMENT_MAGIC);
        bytes.put_u32_le(SEGMENT_VERSION);
        bytes.put_u32_le(self.segment_len);
        bytes.put_u128_le(self.cluster_id);
        bytes.put_u64_le(0);
        bytes.put_u32_le(self.seq);
        bytes.put_u32_le(0);
        bytes.put_u64_le(self.epoch);
        bytes.put_u64_le(self.prev_epoch);
        bytes.put_u64_le(self.previous.term);
        bytes.put_u64_le(self.previous.index);
        let crc = crc32c::crc32c(&bytes);
        bytes.put_u32_le(crc);
        bytes.resize(HEADER_COPY_LEN, 0);
        bytes
    }

    /// Decodes one copy.
    pub(crate) fn decode(bytes: &HeaderCopy) -> Result<Self, HeaderError> {
        let body = &bytes[..FIELDS_LEN];
        if body[..8] != SEGMENT_MAGIC {
            return Err(HeaderError::Checksum);
        }
        let version = u32_at(body, 8);
        // Check for older versions first, because they store the checksum at a different offset.
        if (1..SEGMENT_VERSION).contains(&version) {
            return Err(HeaderError::Version(version));
        }
        if crc32c::crc32c(body) != u32_at(bytes, FIELDS_LEN) {
            return Err(HeaderError::Checksum);
        }
        if version != SEGMENT_VERSION {
            return Err(HeaderError::Version(version));
        }
        let segment_len = u32_at(body, 12);
        let is_possible = segment_len > SEGMENT_HEADER_LEN && segment_len <= MAX_SEGMENT_LEN;
        if !is_possible || !segment_len.is_multiple_of(4096) {
            return Err(HeaderError::Length(segment_len));
        }
        Ok(Self {
            segment_len,
            cluster_id: u128_at(body, 16),
            seq: u32_at(body, 40),
            epoch: u64_at(body, 48),
            prev_epoch: u64_at(body, 56),
            previous: record_id_at(body, 64),
        })
    }
}

/// Checks that a segment, which begins after `previous`, continues the log after record `last`.
/// Returns the reason if it does not.
pub(crate) fn check_previous(previous: RecordId, last: RecordId) -> Result<(), String> {
    if previous == last {
        return Ok(());
    }
    Err(format!(
        "the segment starts after record {previous}, but the previous segment ends with record {last}"
    ))
}

/// Checksum of a segment's number and epoch. It ties records to one use of one segment file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Salt(u32);

impl Salt {
    pub(crate) fn new(seq: u32, epoch: u64) -> Self {
        let crc = crc32c::crc32c(&seq.to_le_bytes());
        let crc = crc32c::crc32c_append(crc, &epoch.to_le_bytes());
        Self(crc)
    }

    fn checksum(self, offset: u32, header: &RecordHeaderBytes) -> u32 {
        let crc = crc32c::crc32c_append(self.0, &offset.to_le_bytes());
        let crc = crc32c::crc32c_append(crc, &header[..12]);
        crc32c::crc32c_append(crc, &header[16..])
    }
}

/// Header of a record, 40 bytes long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) tag: Tag,
    pub(crate) id: RecordId,
    pub(crate) len: u32,
    pub(crate) crc_payload: u32,
    /// How far the segment had been synced when this record was written. In bytes, always a
    /// multiple of 8.
    pub(crate) synced_upto: u32,
}

/// Result of decoding a record header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decoded {
    Header(RecordHeader),
    /// No valid record of this segment at this offset.
    Invalid,
    /// A valid record with a kind or flags that this version does not support.
    Unknown,
}

impl RecordHeader {
    /// Length of the whole record on disk, in bytes.
    pub(crate) fn record_len(&self) -> u64 {
        u64::from(RECORD_HEADER_LEN) + u64::from(self.len).next_multiple_of(8)
    }

    /// Checks that this record can follow record `last`. Returns the reason if it cannot.
    pub(crate) fn check_order(&self, last: RecordId) -> Result<(), String> {
        let next = self.id;
        let is_next = last.index.checked_add(1) == Some(next.index);
        if is_next && next.term >= last.term {
            return Ok(());
        }
        Err(format!(
            "records are out of order: record {next} follows record {last}"
        ))
    }

    pub(crate) fn encode(&self, salt: Salt, offset: u32) -> RecordHeaderBytes {
        let mut bytes = [0; RECORD_HEADER_LEN as usize];
        put_u16_at(&mut bytes, 0, RECORD_MAGIC);
        bytes[2] = self.tag.kind as u8;
        put_u32_at(&mut bytes, 4, self.len);
        put_u32_at(&mut bytes, 8, self.crc_payload);
        put_u16_at(&mut bytes, 16, self.tag.shard);
        put_u32_at(&mut bytes, 20, self.synced_upto / 8);
        put_u64_at(&mut bytes, 24, self.id.term);
        put_u64_at(&mut bytes, 32, self.id.index);
        let crc = salt.checksum(offset, &bytes);
        put_u32_at(&mut bytes, 12, crc);
        bytes
    }

    pub(crate) fn decode(bytes: &RecordHeaderBytes, salt: Salt, offset: u32) -> Decoded {
        if u16_at(bytes, 0) != RECORD_MAGIC {
            return Decoded::Invalid;
        }
        if u32_at(bytes, 12) != salt.checksum(offset, bytes) {
            return Decoded::Invalid;
        }
        let Some(kind) = Kind::from_byte(bytes[2]) else {
            return Decoded::Unknown;
        };
        if bytes[3] != 0 || bytes[18..20] != [0, 0] {
            return Decoded::Unknown;
        }
        let shard = u16_at(bytes, 16);
        Decoded::Header(Self {
            tag: Tag { kind, shard },
            id: record_id_at(bytes, 24),
            len: u32_at(bytes, 4),
            crc_payload: u32_at(bytes, 8),
            synced_upto: u32_at(bytes, 20).saturating_mul(8),
        })
    }
}

/// Iterates over the records in a part of a segment. Ends before the first invalid or incomplete
/// record. Does not verify payloads.
pub(crate) struct RecordHeaders<'a> {
    bytes: &'a [u8],
    salt: Salt,
    /// Segment offset at which `bytes` starts.
    offset: u32,
    /// Read position within `bytes`.
    at: usize,
}

impl<'a> RecordHeaders<'a> {
    pub(crate) fn new(bytes: &'a [u8], salt: Salt, offset: u32) -> Self {
        Self {
            bytes,
            salt,
            offset,
            at: 0,
        }
    }
}

impl<'a> Iterator for RecordHeaders<'a> {
    /// Header and payload of a record.
    type Item = (RecordHeader, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.bytes[self.at..];
        let offset = self.offset.checked_add(self.at as u32)?;
        let header = rest.first_chunk()?;
        let Decoded::Header(header) = RecordHeader::decode(header, self.salt, offset) else {
            return None;
        };
        let len = usize::try_from(header.record_len()).ok()?;
        let record = rest.get(..len)?;
        self.at += len;
        let (_, payload) = record.split_at(RECORD_HEADER_LEN as usize);
        Some((header, &payload[..header.len as usize]))
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([bytes[at], bytes[at + 1]])
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut field = [0; 4];
    field.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(field)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut field = [0; 8];
    field.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(field)
}

pub(crate) fn u128_at(bytes: &[u8], at: usize) -> u128 {
    let low = u64_at(bytes, at);
    let high = u64_at(bytes, at + 8);
    u128::from(low) | u128::from(high) << 64
}

pub(crate) fn record_id_at(bytes: &[u8], at: usize) -> RecordId {
    RecordId {
        term: u64_at(bytes, at),
        index: u64_at(bytes, at + 8),
    }
}

#[inline]
pub(crate) fn put_u16_at(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_le_bytes());
}

#[inline]
pub(crate) fn put_u32_at(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

#[inline]
pub(crate) fn put_u64_at(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    const EPOCH: u64 = 0x1122_3344_5566_7788;

    fn record_header() -> RecordHeader {
        RecordHeader {
            tag: Tag {
                kind: Kind::Entry,
                shard: 3,
            },
            id: RecordId {
                term: 9,
                index: 1000,
            },
            len: 5,
            crc_payload: crc32c::crc32c(b"hello"),
            synced_upto: 4136,
        }
    }

    fn segment_header() -> SegmentHeader {
        SegmentHeader {
            segment_len: 64 << 20,
            cluster_id: 0xaabb,
            seq: 7,
            epoch: EPOCH,
            prev_epoch: 0x99,
            previous: RecordId { term: 3, index: 70 },
        }
    }

    /// The expected bytes were generated by an independent program from the format description.
    #[test]
    fn record_header_has_the_documented_format() {
        let expected = [
            0x01, 0x57, 0x01, 0x00, 0x05, 0x00, 0x00, 0x00, 0x4c, 0xbb, 0x71, 0x9a, 0xf0, 0xf8,
            0x86, 0x5b, 0x03, 0x00, 0x00, 0x00, 0x05, 0x02, 0x00, 0x00, 0x09, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0xe8, 0x03, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        ];
        assert_eq!(record_header().encode(Salt::new(7, EPOCH), 4136), expected);
        assert_eq!(
            RecordHeader::decode(&expected, Salt::new(7, EPOCH), 4136),
            Decoded::Header(record_header())
        );
    }

    #[test]
    fn segment_header_has_the_documented_format() {
        let bytes = segment_header().encode();
        let start = [
            0x57, 0x41, 0x52, 0x52, 0x45, 0x4e, 0x57, 0x4c, 0x03, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x04, 0xbb, 0xaa, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x07, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x88, 0x77, 0x66, 0x55, 0x44, 0x33, 0x22, 0x11,
            0x99, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x03, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x46, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
        ];
        assert_eq!(bytes[..80], start);
        assert_eq!(bytes[80..84], 0xa8c9_d95d_u32.to_le_bytes());
        assert_eq!(bytes[84..4096], [0; 4012]);
        assert_eq!(bytes[4096..], bytes[..4096]);
        assert_eq!(
            SegmentHeader::decode(bytes.first_chunk().unwrap()),
            Ok(segment_header())
        );
    }

    #[test]
    fn record_is_invalid_in_another_segment_epoch_or_offset() {
        let bytes = record_header().encode(Salt::new(7, EPOCH), 4136);
        for (seq, epoch, offset) in [(8, EPOCH, 4136), (7, EPOCH + 1, 4136), (7, EPOCH, 4144)] {
            assert_eq!(
                RecordHeader::decode(&bytes, Salt::new(seq, epoch), offset),
                Decoded::Invalid
            );
        }
    }

    #[test]
    fn newer_kinds_and_flags_are_distinguished_from_corruption() {
        for (at, value) in [(2, 11), (2, 0), (3, 1), (18, 1)] {
            let salt = Salt::new(7, EPOCH);
            let mut bytes = record_header().encode(salt, 4136);
            bytes[at] = value;
            let crc = salt.checksum(4136, &bytes);
            bytes[12..16].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(
                RecordHeader::decode(&bytes, salt, 4136),
                Decoded::Unknown,
                "byte {at} = {value}"
            );
        }
    }

    #[test]
    fn other_version_or_invalid_length_in_the_segment_header_is_rejected() {
        let changed = |at: usize, value: u32| {
            let mut bytes = segment_header().encode();
            bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
            let crc = crc32c::crc32c(&bytes[..80]);
            bytes[80..84].copy_from_slice(&crc.to_le_bytes());
            SegmentHeader::decode(bytes.first_chunk().unwrap())
        };
        for version in [1, 2, 4] {
            assert_eq!(changed(8, version), Err(HeaderError::Version(version)));
        }
        for len in [0, 8192, 8193, 12_296, MAX_SEGMENT_LEN + 4096, u32::MAX] {
            assert_eq!(changed(12, len), Err(HeaderError::Length(len)));
        }
        assert!(changed(12, 12_288).is_ok());
    }

    #[test]
    fn only_segment_names_are_parsed() {
        assert_eq!(parse_file_name(&file_name(0xab)), Some(0xab));
        for name in [
            "wal-ab",
            "wal-000000AB",
            "wal-+00000ab",
            "wal-0000000ab",
            "wal-",
            "spare-1-4096",
            "lock",
        ] {
            assert_eq!(parse_file_name(name), None, "{name}");
        }
    }

    #[test]
    fn part_must_be_inside_its_position() {
        let whole = Position {
            segment: 1,
            offset: 5000,
            len: 100,
        };
        assert_eq!(
            whole.part(10, 90),
            Some(Position {
                segment: 1,
                offset: 5010,
                len: 90
            })
        );
        assert_eq!(
            whole.part(100, 0),
            Some(Position {
                segment: 1,
                offset: 5100,
                len: 0
            })
        );
        assert_eq!(whole.part(10, 91), None);
        assert_eq!(whole.part(u32::MAX, 1), None);
    }
}
