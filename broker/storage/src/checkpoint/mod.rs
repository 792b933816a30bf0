//! Checkpoints and their file format. A checkpoint stores a snapshot of every shard, which allows
//! the log to delete older segments.
//!
//! A checkpoint is written to `checkpoint.new`, synced, and renamed to `checkpoint`, and then the
//! directory is synced. A crash therefore never leaves `checkpoint` partly written. If it is
//! corrupt and there is no redundant copy, the log fails to open. All integers are little-endian.
//!
//! ```text
//! head, 96 bytes, 12 for each retained segment and 16 for each of the terms
//!      0  magic           8 bytes  "WARRENCP"
//!      8  version         u32      4
//!     12  head_len        u32      bytes of this head
//!     16  file_len        u64      bytes of the whole file
//!     24  cluster_id      u128     the cluster that owns the data, as in a segment's header
//!     40  kept_from       u32      first segment that remains for followers, or 2^32 - 1
//!     44  lost_segments   u32      segments with live records that the log has lost
//!     48  number          u64      counts the checkpoints of this log, from 1
//!     56  replay_epoch    u64      the epoch of segment `replay_segment`
//!     64  replay_segment  u32      records from here on are not in the snapshots
//!     68  replay_offset   u32      bytes from the start of that segment, where a record begins or the log ended
//!     72  retained_count  u32
//!     76  retained                 for each older segment with live records: seq u32, epoch u64; ascending
//!    ...  previous        2 × u64  term and index of the last record before `replay_offset`
//!    ...  terms                    for the first record of each term in each remaining segment, up to `replay_offset`:
//!                                  seq u32, offset u32, term u64 (0: the records are lost); ascending
//!    ...  crc             u32      crc32c of the head before
//!
//! snapshot, any number of them: header, 40 bytes, then the payload
//!      0  shard           u16
//!      2  reserved        u16      zero
//!      4  crc_payload     u32      crc32c of the payload
//!      8  last            2 × u64  term and index of the shard's last record in the snapshot
//!     24  len             u64      bytes of payload
//!     32  reserved        u32      zero
//!     36  crc             u32      crc32c of the crc of the head or header before this one, then of the 36 bytes before
//!
//! end, 16 bytes
//!      0  magic           8 bytes  "WARRENCE"
//!      8  snapshot_count  u32
//!     12  crc             u32      crc32c of the crc of the head or header before, then of the 12 bytes before
//! ```
//!
//! The checksums are chained, so a file that mixes sections of two checkpoints is detected.

use std::collections::BTreeMap;
use std::io;

use bytes::{BufMut, Bytes};

use warren_consensus::RecordId;

use crate::disk::{Disk, write_synced};
use crate::segment::{
    LogEnd, LogPoint, SEGMENT_HEADER_LEN, put_u16_at, put_u32_at, put_u64_at, u32_at,
};

mod combine;
pub(crate) mod copy;
mod reader;

pub use copy::COPY_NAME;

pub(crate) use reader::{CheckpointReader, RestoredCheckpoint, read};

/// Name of the checkpoint file in the log directory.
pub const FILE_NAME: &str = "checkpoint";

/// Name of the checkpoint file while it is being written.
pub(crate) const UNFINISHED_NAME: &str = "checkpoint.new";

/// State of a shard at one position of the log. It replaces all earlier records of the shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// ID of the shard.
    pub shard: u16,
    /// The shard's last record in the snapshot.
    pub last: RecordId,
    /// The serialized state, opaque to this crate.
    pub payload: Bytes,
}

/// Content of a new checkpoint, for [`Retention::checkpoint`](crate::Retention::checkpoint).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointPlan {
    /// Where the next recovery starts replaying records. Must come from
    /// [`Batch::end`](crate::Batch::end) or [`Log::end`](crate::Log::end).
    pub replay_from: LogEnd,
    /// Snapshots of all shards, taken at `replay_from` or later.
    pub snapshots: Vec<Snapshot>,
    /// Segments with live records, and the number of live bytes in each. Segments from
    /// `replay_from` on are always kept and may be omitted.
    pub live: BTreeMap<u32, u64>,
}

/// Metadata of a log's checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// Number of the checkpoint, counted from 1.
    pub number: u64,
    /// Where recovery starts replaying records.
    pub replay_from: LogEnd,
    /// Length of the checkpoint's file, in bytes.
    pub len: u64,
}

/// Result of a checkpoint: deleted and retained segments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reclaimed {
    /// The new checkpoint.
    pub checkpoint: Checkpoint,
    /// Number of deleted segments.
    pub deleted: u32,
    /// Segments before `replay_from` that have live records, oldest first.
    pub retained: Vec<Retained>,
}

/// An older segment with live records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retained {
    /// The segment's sequence number.
    pub segment: u32,
    /// Length of the file, in bytes.
    pub len: u32,
    /// Live bytes in the segment, as given in [`CheckpointPlan::live`].
    pub live: u64,
}

const MAGIC: [u8; 8] = *b"WARRENCP";
const VERSION: u32 = 4;

/// Value of `kept_from` in a log without followers.
const NO_FOLLOWERS: u32 = u32::MAX;

const END_MAGIC: [u8; 8] = *b"WARRENCE";
const HEAD_LEN_MIN: usize = 80;
const RETAINED_LEN: usize = 12;
const TERM_LEN: usize = 16;

const RECORD_ID_LEN: usize = 16;
const SNAPSHOT_HEADER_LEN: usize = 40;
const END_LEN: usize = 16;

/// Bytes written between syncs, so that a concurrent log sync waits behind at most 1 MiB rather
/// than a whole checkpoint.
const STEP: usize = 1 << 20;

/// Head of a checkpoint file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) cluster_id: u128,
    pub(crate) number: u64,
    pub(crate) replay_from: LogPoint,
    /// The last record before `replay_from`.
    pub(crate) previous: RecordId,
    pub(crate) replay_epoch: u64,
    /// The first segment kept for lagging followers, or `None` if there were no followers. Recovery
    /// tolerates the absence of segments that are kept only for followers.
    pub(crate) kept_from: Option<u32>,
    /// Epochs of the older segments with live records, by sequence number.
    pub(crate) retained: BTreeMap<u32, u64>,
    /// Number of segments with live records that were lost, and so are not listed in `retained`.
    pub(crate) lost_segments: u32,
    /// The [terms](crate::segment::Segment::terms) of the kept records before `replay_from`, keyed
    /// by where each term starts in each segment.
    pub(crate) terms: BTreeMap<LogPoint, u64>,
}

impl Head {
    fn len(&self) -> usize {
        HEAD_LEN_MIN
            + self.retained.len() * RETAINED_LEN
            + RECORD_ID_LEN
            + self.terms.len() * TERM_LEN
    }

    /// Returns whether this checkpoint keeps segment `seq`.
    pub(crate) fn keeps(&self, seq: u32) -> bool {
        let first = self.kept_from.unwrap_or(self.replay_from.segment);
        seq >= first || self.retained.contains_key(&seq)
    }

    pub(crate) fn checkpoint(&self, len: u64) -> Checkpoint {
        Checkpoint {
            number: self.number,
            replay_from: LogEnd {
                point: self.replay_from,
                last: self.previous,
            },
            len,
        }
    }

    pub(crate) fn file_len(&self, snapshots: &[Snapshot]) -> u64 {
        let mut len = self.len() + END_LEN;
        for snapshot in snapshots {
            len += SNAPSHOT_HEADER_LEN + snapshot.payload.len();
        }
        len as u64
    }

    fn encode(&self, file_len: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len());
        bytes.put_slice(&MAGIC);
        bytes.put_u32_le(VERSION);
        bytes.put_u32_le(self.len() as u32);
        bytes.put_u64_le(file_len);
        bytes.put_u128_le(self.cluster_id);
        bytes.put_u32_le(self.kept_from.unwrap_or(NO_FOLLOWERS));
        bytes.put_u32_le(self.lost_segments);
        bytes.put_u64_le(self.number);
        bytes.put_u64_le(self.replay_epoch);
        bytes.put_u32_le(self.replay_from.segment);
        bytes.put_u32_le(self.replay_from.offset);
        bytes.put_u32_le(self.retained.len() as u32);
        for (seq, epoch) in &self.retained {
            bytes.put_u32_le(*seq);
            bytes.put_u64_le(*epoch);
        }
        bytes.put_u64_le(self.previous.term);
        bytes.put_u64_le(self.previous.index);
        for (start, term) in &self.terms {
            bytes.put_u32_le(start.segment);
            bytes.put_u32_le(start.offset);
            bytes.put_u64_le(*term);
        }
        let crc = crc32c::crc32c(&bytes);
        bytes.put_u32_le(crc);
        bytes
    }

    /// Returns whether the replay position is aligned, and no retained segment, term or `kept_from`
    /// lies beyond it.
    fn is_valid(&self) -> bool {
        let LogPoint { segment, offset } = self.replay_from;
        if offset < SEGMENT_HEADER_LEN || !offset.is_multiple_of(8) {
            return false;
        }
        if self.terms.keys().any(|start| *start >= self.replay_from) {
            return false;
        }
        if self.retained.keys().any(|seq| *seq >= segment) {
            return false;
        }
        self.kept_from.is_none_or(|seq| seq <= segment)
    }
}

/// Writes a checkpoint to `file` and syncs it. The file must be `head.file_len(snapshots)` bytes
/// long.
pub(crate) fn write<D: Disk>(
    disk: &D,
    file: &D::File,
    head: &Head,
    snapshots: &[Snapshot],
) -> io::Result<()> {
    let mut writer = SyncedWriter {
        disk,
        file,
        offset: 0,
        bytes: Vec::with_capacity(STEP),
    };
    let bytes = head.encode(head.file_len(snapshots));
    let mut crc = checksum_of(&bytes);
    writer.put(&bytes)?;
    for snapshot in snapshots {
        let header = snapshot_header(snapshot, crc);
        crc = checksum_of(&header);
        writer.put(&header)?;
        writer.put(&snapshot.payload)?;
    }
    writer.put(&end(snapshots.len() as u32, crc))?;
    writer.write()
}

/// Returns the checksum at the end of a head or header.
fn checksum_of(bytes: &[u8]) -> u32 {
    u32_at(bytes, bytes.len() - 4)
}

fn chained(crc: u32, bytes: &[u8]) -> u32 {
    let previous = crc32c::crc32c(&crc.to_le_bytes());
    crc32c::crc32c_append(previous, bytes)
}

fn snapshot_header(snapshot: &Snapshot, crc: u32) -> [u8; SNAPSHOT_HEADER_LEN] {
    let mut bytes = [0; SNAPSHOT_HEADER_LEN];
    put_u16_at(&mut bytes, 0, snapshot.shard);
    put_u32_at(&mut bytes, 4, crc32c::crc32c(&snapshot.payload));
    put_u64_at(&mut bytes, 8, snapshot.last.term);
    put_u64_at(&mut bytes, 16, snapshot.last.index);
    put_u64_at(&mut bytes, 24, snapshot.payload.len() as u64);
    let crc = chained(crc, &bytes[..36]);
    put_u32_at(&mut bytes, 36, crc);
    bytes
}

fn end(count: u32, crc: u32) -> [u8; END_LEN] {
    let mut bytes = [0; END_LEN];
    bytes[..8].copy_from_slice(&END_MAGIC);
    put_u32_at(&mut bytes, 8, count);
    let crc = chained(crc, &bytes[..12]);
    put_u32_at(&mut bytes, 12, crc);
    bytes
}

/// Writes a file sequentially and syncs it in steps.
struct SyncedWriter<'a, D: Disk> {
    disk: &'a D,
    file: &'a D::File,
    offset: u64,
    bytes: Vec<u8>,
}

impl<D: Disk> SyncedWriter<'_, D> {
    fn put(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let room = STEP - self.bytes.len();
            let (now, later) = bytes.split_at(bytes.len().min(room));
            self.bytes.extend_from_slice(now);
            bytes = later;
            if self.bytes.len() == STEP {
                self.write()?;
            }
        }
        Ok(())
    }

    fn write(&mut self) -> io::Result<()> {
        write_synced(self.disk, self.file, &self.bytes, self.offset)?;
        self.offset += self.bytes.len() as u64;
        self.bytes.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::combine::combine;
    use super::*;
    use crate::error::OpenError;
    use crate::faulty::FaultyDisk;

    fn head() -> Head {
        Head {
            cluster_id: 0xaabb,
            number: 2,
            replay_from: LogPoint {
                segment: 7,
                offset: 8232,
            },
            previous: RecordId {
                term: 9,
                index: 990,
            },
            replay_epoch: 0x1122_3344_5566_7788,
            kept_from: Some(6),
            retained: BTreeMap::from([(3, 0x99)]),
            lost_segments: 0,
            terms: BTreeMap::from([(
                LogPoint {
                    segment: 3,
                    offset: 8192,
                },
                8,
            )]),
        }
    }

    /// The expected bytes were generated by an independent program from the format description.
    #[test]
    fn checkpoint_has_the_documented_format() {
        let expected = [
            0x57, 0x41, 0x52, 0x52, 0x45, 0x4e, 0x43, 0x50, 0x04, 0x00, 0x00, 0x00, 0x7c, 0x00,
            0x00, 0x00, 0xb9, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xbb, 0xaa, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x06, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x02, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x88, 0x77, 0x66, 0x55, 0x44, 0x33, 0x22, 0x11, 0x07, 0x00, 0x00, 0x00, 0x28, 0x20,
            0x00, 0x00, 0x01, 0x00, 0x00, 0x00, 0x03, 0x00, 0x00, 0x00, 0x99, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x09, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xde, 0x03,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x03, 0x00, 0x00, 0x00, 0x00, 0x20, 0x00, 0x00,
            0x08, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xa5, 0x43, 0x04, 0xdd, 0x04, 0x00,
            0x00, 0x00, 0x4c, 0xbb, 0x71, 0x9a, 0x09, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
            0xe8, 0x03, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x05, 0x00, 0x00, 0x00, 0x00, 0x00,
            0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0xba, 0x3d, 0x9f, 0xa0, 0x68, 0x65, 0x6c, 0x6c,
            0x6f, 0x57, 0x41, 0x52, 0x52, 0x45, 0x4e, 0x43, 0x45, 0x01, 0x00, 0x00, 0x00, 0x4a,
            0xf6, 0x93, 0x48,
        ];
        let snapshots = [Snapshot {
            shard: 4,
            last: RecordId {
                term: 9,
                index: 1000,
            },
            payload: Bytes::from_static(b"hello"),
        }];
        let disk = FaultyDisk::new(512);
        let file = disk.create(FILE_NAME, head().file_len(&snapshots)).unwrap();
        write(&disk, &file, &head(), &snapshots).unwrap();
        assert_eq!(disk.contents(FILE_NAME).unwrap(), expected);
        let restored = read(&disk).unwrap();
        assert_eq!(
            (restored.head, restored.snapshots.as_slice(), restored.len),
            (head(), snapshots.as_slice(), 185)
        );
    }

    #[test]
    fn snapshots_of_all_sizes_round_trip() {
        for len in [
            0,
            1,
            STEP - 300,
            STEP - 200,
            STEP - 132,
            STEP,
            STEP + 1,
            3 * STEP + 5,
        ] {
            let payload: Vec<u8> = (0..len).map(|at| (at / 7) as u8).collect();
            let snapshot = |shard| Snapshot {
                shard,
                last: RecordId { term: 1, index: 2 },
                payload: payload.clone().into(),
            };
            let snapshots = [snapshot(0), snapshot(1)];
            let disk = FaultyDisk::new(4096);
            let file = disk.create(FILE_NAME, head().file_len(&snapshots)).unwrap();
            write(&disk, &file, &head(), &snapshots).unwrap();
            let crashed = disk.crash(&mut |outcomes| outcomes - 1);
            assert!(
                read(&crashed).unwrap().snapshots == snapshots,
                "{len} bytes differ"
            );
        }
    }

    #[test]
    fn corrupt_copies_are_combined() {
        let snapshots: Vec<_> = (0..5)
            .map(|shard| Snapshot {
                shard,
                last: RecordId { term: 1, index: 2 },
                payload: vec![shard as u8; 700 * usize::from(shard)].into(),
            })
            .collect();
        let disk = FaultyDisk::new(512);
        let file = disk.create(FILE_NAME, head().file_len(&snapshots)).unwrap();
        write(&disk, &file, &head(), &snapshots).unwrap();
        let intact = disk.contents(FILE_NAME).unwrap();
        assert_eq!(
            combine(std::slice::from_ref(&intact)).as_ref(),
            Some(&intact)
        );
        let mut sections = vec![0, head().len()];
        for snapshot in &snapshots {
            let payload = sections[sections.len() - 1] + SNAPSHOT_HEADER_LEN;
            sections.extend([payload, payload + snapshot.payload.len()]);
        }
        // The first snapshot is empty.
        sections.dedup();
        for one in sections.windows(2) {
            for other in sections.windows(2) {
                let mut copies = [intact.clone(), intact.clone()];
                copies[0][one[0]] ^= 1;
                copies[1][other[1] - 1] ^= 1;
                let expected = (one != other).then_some(&intact);
                assert!(combine(&copies).as_ref() == expected, "{one:?} {other:?}");
            }
        }
        let corrupt = vec![0; intact.len()];
        assert_eq!(combine(&[corrupt.clone(), corrupt]), None);
    }

    #[test]
    fn invalid_head_is_rejected_despite_its_checksum() {
        let point = |segment, offset| LogPoint { segment, offset };
        for head in [
            Head {
                replay_from: point(7, 8233),
                ..head()
            },
            Head {
                replay_from: point(7, 8),
                ..head()
            },
            Head {
                replay_from: point(3, 8232),
                kept_from: Some(3),
                ..head()
            },
            Head {
                kept_from: Some(8),
                ..head()
            },
        ] {
            let disk = FaultyDisk::new(512);
            let file = disk.create(FILE_NAME, head.file_len(&[])).unwrap();
            write(&disk, &file, &head, &[]).unwrap();
            assert!(
                matches!(read(&disk), Err(OpenError::Corrupt { .. })),
                "{head:?}"
            );
        }
    }
}
