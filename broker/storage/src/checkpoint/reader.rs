//! Reads a checkpoint and verifies its checksums.

use std::collections::BTreeMap;
use std::io;

use bytes::{Bytes, BytesMut};
use warren_consensus::RecordId;

use super::{
    END_LEN, FILE_NAME, HEAD_LEN_MIN, Head, MAGIC, NO_FOLLOWERS, RECORD_ID_LEN, RETAINED_LEN,
    SNAPSHOT_HEADER_LEN, STEP, Snapshot, TERM_LEN, VERSION, chained, checksum_of, end,
};
use crate::disk::{Files, is_bad_sector};
use crate::error::{LogError, OpenError};
use crate::segment::{LogPoint, record_id_at, u32_at, u64_at, u128_at};

/// Sanity limit for the index of the last record before the replay position. No real log gets this
/// far.
const INDEX_MAX: u64 = u64::MAX / 2;

/// A checkpoint that was read from disk.
pub(crate) struct RestoredCheckpoint {
    pub(crate) head: Head,
    pub(crate) snapshots: Vec<Snapshot>,
    /// Length of the file, in bytes.
    pub(crate) len: u64,
}

/// Reads the checkpoint and verifies all checksums.
pub(crate) fn read<F: Files>(files: &F) -> Result<RestoredCheckpoint, OpenError> {
    let mut reader = CheckpointReader::open(files)?;
    let mut snapshots = Vec::new();
    while let Some(header) = reader.next()? {
        snapshots.push(Snapshot {
            shard: header.shard,
            last: header.last,
            payload: reader.payload(&header)?,
        });
    }
    let len = reader.len();
    Ok(RestoredCheckpoint {
        head: reader.head,
        snapshots,
        len,
    })
}

/// Header of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SnapshotHeader {
    pub(crate) shard: u16,
    pub(crate) last: RecordId,
    /// Length of the payload, in bytes.
    pub(crate) len: u64,
    crc_payload: u32,
    /// Offset of the header in the file.
    at: u64,
}

/// Reads a checkpoint sequentially: the head, then the header and payload of each snapshot, then
/// the end.
pub(crate) struct CheckpointReader<'a, F: Files> {
    pub(crate) head: Head,
    source: FileSource<'a, F>,
    /// Checksum of the previous head or header.
    crc: u32,
    count: u32,
}

impl<'a, F: Files> CheckpointReader<'a, F> {
    pub(crate) fn open(files: &'a F) -> Result<Self, OpenError> {
        Self::open_file(files, FILE_NAME)
    }

    /// Like [`open`](Self::open), but reads the checkpoint from the file `name`.
    pub(crate) fn open_file(files: &'a F, name: &str) -> Result<Self, OpenError> {
        let file = files.open(name).map_err(LogError::io("open", FILE_NAME))?;
        let len = files.len(&file).map_err(LogError::io("read", FILE_NAME))?;
        let mut source = FileSource {
            files,
            file,
            offset: 0,
            len,
        };
        let (head, crc) = read_head(&mut source)?;
        Ok(Self {
            head,
            source,
            crc,
            count: 0,
        })
    }

    /// Returns the length of the file, in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.source.len
    }

    /// Returns the header of the next snapshot, or `None` after the last one. The caller must then
    /// read or skip the payload.
    pub(crate) fn next(&mut self) -> Result<Option<SnapshotHeader>, OpenError> {
        let at = self.source.offset;
        if self.source.rest() <= END_LEN as u64 {
            let marker = self.source.take(END_LEN as u64)?;
            if marker != end(self.count, self.crc).as_slice() {
                return Err(corrupt(at, "the end marker is missing or invalid"));
            }
            return Ok(None);
        }
        let header = self.source.take(SNAPSHOT_HEADER_LEN as u64)?;
        if chained(self.crc, &header[..36]) != checksum_of(&header) {
            let reason = "a snapshot's header does not match its checksum";
            return Err(corrupt(at, reason));
        }
        self.crc = checksum_of(&header);
        self.count += 1;
        Ok(Some(SnapshotHeader {
            shard: u16::from_le_bytes([header[0], header[1]]),
            last: record_id_at(&header, 8),
            len: u64_at(&header, 24),
            crc_payload: u32_at(&header, 4),
            at,
        }))
    }

    /// Returns the last record that the checkpoint contains. Skips the payloads without verifying them.
    pub(crate) fn last_record(mut self) -> Result<RecordId, OpenError> {
        let mut last = self.head.previous;
        while let Some(header) = self.next()? {
            last = last.max(header.last);
            self.source.offset += header.len.min(self.source.rest());
        }
        Ok(last)
    }

    /// Reads the payload of the snapshot and verifies its checksum.
    pub(crate) fn payload(&mut self, header: &SnapshotHeader) -> Result<Bytes, OpenError> {
        let payload = self.source.take(header.len)?;
        header.check(crc32c::crc32c(&payload))?;
        Ok(payload)
    }

    /// Verifies the payload's checksum, with at most 1 MiB of it in memory.
    pub(crate) fn skip_payload(&mut self, header: &SnapshotHeader) -> Result<(), OpenError> {
        let mut rest = header.len;
        let mut crc = 0;
        while rest > 0 {
            let step = self.source.take(rest.min(STEP as u64))?;
            crc = crc32c::crc32c_append(crc, &step);
            rest -= step.len() as u64;
        }
        header.check(crc)
    }
}

impl SnapshotHeader {
    fn check(&self, crc: u32) -> Result<(), OpenError> {
        if crc == self.crc_payload {
            return Ok(());
        }
        let reason = format!(
            "the snapshot of shard {} does not match its checksum",
            self.shard
        );
        Err(corrupt(self.at, &reason))
    }
}

fn read_head<F: Files>(source: &mut FileSource<'_, F>) -> Result<(Head, u32), OpenError> {
    let mut bytes = source.take(HEAD_LEN_MIN as u64)?.to_vec();
    if bytes[..8] != MAGIC {
        return Err(corrupt(
            0,
            "the file does not start with the checkpoint magic number",
        ));
    }
    let head_len = u64::from(u32_at(&bytes, 12));
    let Some(rest) = head_len.checked_sub(HEAD_LEN_MIN as u64) else {
        return Err(corrupt(12, "the checkpoint header is too short"));
    };
    bytes.extend_from_slice(&source.take(rest)?);
    let (body, crc) = bytes.split_at(bytes.len() - 4);
    if crc32c::crc32c(body).to_le_bytes() != crc {
        return Err(corrupt(
            0,
            "the checkpoint header does not match its checksum",
        ));
    }
    let version = u32_at(body, 8);
    if version != VERSION {
        let reason = format!(
            "the file uses format version {version}, but this binary supports version {VERSION}"
        );
        return Err(OpenError::Version {
            file: FILE_NAME.to_owned(),
            reason,
        });
    }
    let file_len = u64_at(body, 16);
    if file_len != source.len {
        let reason = format!(
            "the file is {} bytes long, but its header says {file_len}",
            source.len
        );
        return Err(corrupt(source.len.min(file_len), &reason));
    }
    match decode_head(body) {
        Some(head) => Ok((head, checksum_of(&bytes))),
        None => Err(corrupt(0, "the checkpoint header contains invalid values")),
    }
}

/// Decodes the head, whose checksum is already verified.
fn decode_head(body: &[u8]) -> Option<Head> {
    let retained_count = u32_at(body, 72) as usize;
    let retained_len = retained_count.checked_mul(RETAINED_LEN)?;
    let (_, lists) = body.split_at(HEAD_LEN_MIN - 4);
    let (retained, rest) = lists.split_at_checked(retained_len)?;
    let (previous, terms) = rest.split_at_checked(RECORD_ID_LEN)?;
    if !terms.len().is_multiple_of(TERM_LEN) {
        return None;
    }
    let kept_from = u32_at(body, 40);
    let mut head = Head {
        cluster_id: u128_at(body, 24),
        number: u64_at(body, 48),
        replay_epoch: u64_at(body, 56),
        replay_from: LogPoint {
            segment: u32_at(body, 64),
            offset: u32_at(body, 68),
        },
        previous: record_id_at(previous, 0),
        kept_from: (kept_from != NO_FOLLOWERS).then_some(kept_from),
        retained: BTreeMap::new(),
        lost_segments: u32_at(body, 44),
        terms: BTreeMap::new(),
    };
    for term in terms.as_chunks::<TERM_LEN>().0 {
        let start = LogPoint {
            segment: u32_at(term, 0),
            offset: u32_at(term, 4),
        };
        head.terms.insert(start, u64_at(term, 8));
    }
    for segment in retained.as_chunks::<RETAINED_LEN>().0 {
        let seq = u32_at(segment, 0);
        let epoch = u64_at(segment, 4);
        head.retained.insert(seq, epoch);
    }
    let is_valid = head.is_valid() && head.previous.index <= INDEX_MAX;
    is_valid.then_some(head)
}

fn corrupt(offset: u64, reason: &str) -> OpenError {
    OpenError::Corrupt {
        file: FILE_NAME.to_owned(),
        offset,
        reason: reason.to_owned(),
    }
}

/// Reads a file sequentially.
struct FileSource<'a, F: Files> {
    files: &'a F,
    file: F::File,
    offset: u64,
    len: u64,
}

impl<F: Files> FileSource<'_, F> {
    fn rest(&self) -> u64 {
        self.len - self.offset
    }

    fn take(&mut self, count: u64) -> Result<Bytes, OpenError> {
        if count > self.rest() {
            return Err(corrupt(self.len, "the file is truncated"));
        }
        let mut bytes = BytesMut::zeroed(count as usize);
        self.files
            .read_at(&self.file, &mut bytes, self.offset)
            .map_err(|error| self.read_error(error))?;
        self.offset += count;
        Ok(bytes.freeze())
    }

    /// Reports a bad sector as corruption, so that it gets repaired from the redundant copy or
    /// another node.
    fn read_error(&self, error: io::Error) -> OpenError {
        if is_bad_sector(&error) {
            return corrupt(self.offset, "the disk reported a read error (bad sector)");
        }
        LogError::io("read", FILE_NAME)(error).into()
    }
}
