//! The log as its single owner uses it: append, sync, and start the next segment.
//! [`writer`](crate::writer) runs it on a thread.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_consensus::{LogTerms, RecordId};

use crate::checkpoint::Checkpoint;
use crate::damage::CheckPayload;
use crate::disk::Disk;
use crate::folder::{FILL_STEP, Folder, Preparation, Segment};
use crate::random::mix;
use crate::reader::LogReader;
use crate::recovery::{self, OpenError, Recovered};
use crate::retention::Retention;
use crate::segment::{
    Kind, LogEnd, LogPoint, MAX_PAYLOAD_LEN, Position, RECORD_HEADER_LEN, RecordHeader,
    SEGMENT_HEADER_LEN, SEGMENT_VERSION, SegmentHeader, Tag, file_name, padded,
};
use crate::sequence::RecordSequence;

mod copy;

pub use copy::CopyError;

/// Maximum length of a segment, in bytes.
pub const MAX_SEGMENT_LEN: u32 = 1 << 30;

/// Settings of a log. Existing files keep their lengths.
#[derive(Debug, Clone)]
pub struct Options {
    /// Id of the cluster that owns the data. Opening the directory of another cluster fails.
    pub cluster_id: u128,
    /// Length of a segment in bytes: a multiple of 4096, at most [`MAX_SEGMENT_LEN`]. Default 64
    /// MiB. A record that does not fit gets a longer segment.
    pub segment_len: u32,
    /// Length of the first segment in bytes. The caller waits while it is created, so it is
    /// shorter. Default 1 MiB.
    pub first_segment_len: u32,
    /// Free space in bytes that new segments leave on the volume for the next checkpoint. Without a
    /// checkpoint the log could not delete any segments. The log always leaves at least twice the
    /// last checkpoint's length. Default 1 MiB.
    pub reserve: u64,
    /// Leaves free space for one more segment, which the log can use while a
    /// [checkpoint waits for it](crate::Retention::use_spare_segment). Default: false.
    pub has_spare_segment: bool,
    /// Opens the log even if synced records are lost. [`Recovered::Damaged`] reports them. Without this
    /// option, opening fails, so that a node of a cluster can copy the records of another one. Default:
    /// false.
    pub accepts_loss: bool,

    /// The log must not end before this record. Otherwise it is not opened, and keeps its files.
    pub required: RecordId,
    /// Confirms the repair of a flipped bit in a payload. By default, the checksum is sufficient.
    pub is_valid: CheckPayload,
    /// Seed of the segments' epochs. Default: random. A fixed seed makes the files of a test
    /// reproducible. Never use the same seed twice with one directory.
    pub epoch_seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cluster_id: 0,
            segment_len: 64 << 20,
            first_segment_len: 1 << 20,
            reserve: 1 << 20,
            has_spare_segment: false,
            accepts_loss: false,
            required: RecordId::default(),
            is_valid: |_, _| true,
            epoch_seed: RandomState::new().hash_one("epoch"),
        }
    }
}

impl Options {
    /// Returns whether a segment may have this length in bytes.
    pub fn is_segment_len(len: u32) -> bool {
        len > SEGMENT_HEADER_LEN && len <= MAX_SEGMENT_LEN && len.is_multiple_of(4096)
    }

    fn check(&self) -> Result<(), OpenError> {
        for len in [self.segment_len, self.first_segment_len] {
            if !Self::is_segment_len(len) {
                return Err(OpenError::SegmentLen { len });
            }
        }
        Ok(())
    }

    /// Returns the header of the first segment.
    pub(crate) fn first_header(&self) -> SegmentHeader {
        self.header(0, 0, RecordId::default(), 0)
    }

    /// Returns the header of segment `seq`, whose first record takes `record_len` bytes and follows
    /// `previous`.
    pub(crate) fn header(
        &self,
        seq: u32,
        prev_epoch: u64,
        previous: RecordId,
        record_len: u32,
    ) -> SegmentHeader {
        let usual_len = if seq == 0 {
            self.first_segment_len
        } else {
            self.segment_len
        };
        let needed = (SEGMENT_HEADER_LEN + record_len + RECORD_HEADER_LEN).next_multiple_of(4096);
        let segment_len = usual_len.max(needed);
        let epoch = mix(self.epoch_seed.wrapping_add(u64::from(seq)));
        SegmentHeader {
            version: SEGMENT_VERSION,
            segment_len,
            cluster_id: self.cluster_id,
            seq,
            epoch,
            prev_epoch,
            previous,
        }
    }
}

/// A record to append. [`new`](Self::new) computes the checksum, so that the calling thread does
/// this work and not the log thread.
#[derive(Debug, Clone)]
pub struct Record {
    pub(crate) tag: Tag,
    pub(crate) payload: Vec<Bytes>,
    pub(crate) len: u32,
    crc: u32,
}

/// Errors from creating a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The payload exceeds [`MAX_PAYLOAD_LEN`].
    #[error("a record of {len} bytes exceeds the log's limit of {MAX_PAYLOAD_LEN} bytes")]
    TooLong {
        /// Length of the payload in bytes.
        len: usize,
    },
    /// Only the log itself writes records of this kind.
    #[error("only the log itself may write records of kind {kind:?}")]
    Internal {
        /// The requested kind.
        kind: Kind,
    },
}

impl Record {
    /// Creates a record whose payload is the concatenation of all parts. Writing the record copies
    /// parts of up to 4 KiB, and writes larger parts without a copy.
    pub fn new(tag: Tag, payload: Vec<Bytes>) -> Result<Self, RecordError> {
        if tag.kind.is_internal() {
            return Err(RecordError::Internal { kind: tag.kind });
        }
        let len = payload.iter().map(Bytes::len).sum::<usize>();
        if len > MAX_PAYLOAD_LEN as usize {
            return Err(RecordError::TooLong { len });
        }
        let crc = payload
            .iter()
            .fold(0, |crc, part| crc32c::crc32c_append(crc, part));
        Ok(Self {
            tag,
            payload,
            len: len as u32,
            crc,
        })
    }

    /// Creates the empty record with which a leader begins its term. When it is committed, all earlier
    /// records are committed too.
    pub fn first_of_term() -> Self {
        Self {
            tag: Tag::of_node(Kind::Term),
            payload: Vec::new(),
            len: 0,
            crc: 0,
        }
    }

    /// Returns the record's kind and shard.
    pub fn tag(&self) -> Tag {
        self.tag
    }

    /// Length of the record in the log, in bytes.
    pub fn disk_len(&self) -> u32 {
        RECORD_HEADER_LEN + padded(self.len)
    }
}

/// Errors of the log. After `NoSpace` and `Plan` the log continues. After any other error it
/// accepts no more records, because the content of the disk is unknown after a failed write or
/// sync. A retry could report success for lost data.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error(
        "cannot {action} {file}: {source}. The log stops, because the content of the disk is now unknown"
    )]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file of the operation.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The volume is full, or has only the space that is reserved for the next checkpoint
    /// ([`Options::reserve`]). The log did not change, and the caller may retry.
    #[error(
        "cannot {action} {file}: no space ({source}). No messages are lost, and the log continues when the volume has \
         free space. Consume or delete messages, or enlarge the volume"
    )]
    NoSpace {
        /// The operation that failed.
        action: &'static str,
        /// The file of the operation.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The requested checkpoint does not match this log. The log did not change.
    #[error("this checkpoint would lose records: {reason}")]
    Plan {
        /// The mismatch.
        reason: String,
    },
    /// The log has used all 2^32 segment numbers.
    #[error(
        "the log has used all 2^32 segment numbers. Start the broker with a new, empty data directory and republish the messages"
    )]
    NumbersUsedUp,
    /// An earlier call failed and returned the cause.
    #[error("the log failed earlier and accepts no more records")]
    Stopped,
}

impl LogError {
    pub(crate) fn io(action: &'static str, file: &str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            file: file.to_owned(),
            source,
        }
    }

    /// Returns whether the log accepts no more records after this error.
    pub fn is_final(&self) -> bool {
        !matches!(self, Self::NoSpace { .. } | Self::Plan { .. })
    }
}

/// The log of a node, with a single owner. Appended records are durable after [`sync`](Self::sync).
pub struct Log<D: Disk> {
    folder: Arc<Folder<D>>,
    options: Options,
    segment: Arc<Segment<D::File>>,
    /// Offset of the next record.
    tail: u32,
    /// End of the bytes that were written to the file. The bytes from there to `tail` are staged.
    written: u32,
    /// End of the synced bytes.
    synced: u32,
    /// End of the part without reserved space. See [`Segment::filled`].
    filled: u32,
    /// The time at which this process began to write to the segment.
    began: Instant,
    /// The preparation for the next segment.
    preparation: Preparation,
    staged: Staged,
    records: RecordSequence,
    /// Term of the next record.
    term: u64,
    /// Length of the records that recovery read, in bytes.
    replayed: u64,
    failed: bool,
}

impl<D: Disk> Log<D> {
    /// Opens the log in a directory, or creates one in an empty directory.
    ///
    /// Calls `visit` with the snapshots of the last checkpoint, and then with every record after
    /// the checkpoint, in the order of appending. Use them only if this function returns `Ok`,
    /// because they may not be synced before. See [`recovery`] for the rules.
    ///
    /// A payload shares its memory (up to 1 MiB) with other payloads. Copy payloads that you keep
    /// for long.
    pub fn open(
        disk: D,
        options: Options,
        visit: impl FnMut(Recovered),
    ) -> Result<Self, OpenError> {
        options.check()?;
        let found = recovery::recover(disk, &options, visit)?;
        let mut log = Self {
            folder: Arc::new(found.folder),
            options,
            filled: found.segment.filled,
            began: Instant::now(),
            preparation: Preparation::Fill,
            segment: found.segment,
            tail: found.tail,
            written: found.tail,
            synced: found.tail,
            staged: Staged::default(),
            // Terms begin with 1.
            term: found.records.last().term.max(1),
            records: found.records,
            replayed: found.replayed,
            failed: false,
        };
        if log.segment.version < SEGMENT_VERSION && !log.records.is_sealed() {
            log.seal()?;
        }
        log.publish_written();
        log.publish_synced();
        Ok(log)
    }

    /// Begins `term` as its leader: further records belong to it. The first one should be
    /// [`Record::first_of_term`]. `term` must be higher than that of the last record.
    ///
    /// A seal before the first record belongs to the new term, too. Another leader may have written a
    /// record with this index in the old one.
    pub fn begin_term(&mut self, term: u64) {
        self.term = term;
    }

    /// Returns the terms of the log's records, from the checkpoint's replay position on. If the
    /// checkpoint [keeps](Retention::keep_after) earlier segments for followers, their records are
    /// included.
    pub fn terms(&self) -> &LogTerms {
        self.records.terms()
    }

    /// Returns the last record, which may not be synced yet.
    pub fn last(&self) -> RecordId {
        self.records.last()
    }

    /// Returns the end of the synced records, from which replay can start. All appended records
    /// must be synced.
    pub fn end(&self) -> LogEnd {
        debug_assert_eq!(self.synced, self.tail, "a record is not synced");
        self.records.end(self.point(self.synced))
    }

    fn point(&self, offset: u32) -> LogPoint {
        let segment = self.segment.seq;
        LogPoint { segment, offset }
    }

    /// Returns the log's last checkpoint.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        self.folder.checkpoints().last
    }

    /// Length of the records that [`open`](Self::open) found after the checkpoint, in bytes, with
    /// headers and padding.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.replayed
    }

    /// Returns a reader for payloads, which other threads can use.
    pub fn reader(&self) -> LogReader<D> {
        LogReader::new(Arc::clone(&self.folder))
    }

    /// Returns a handle for writing checkpoints and deleting segments, which other threads can use.
    pub fn retention(&self) -> Retention<D> {
        Retention::new(Arc::clone(&self.folder), self.options.cluster_id)
    }

    /// Appends a record and returns the position of its payload. May write to the disk. Syncs when
    /// a segment is full.
    ///
    /// # Errors
    /// After [`LogError::NoSpace`] the record is not in the log, and all earlier records are
    /// synced.
    pub fn append(&mut self, record: &Record) -> Result<Position, LogError> {
        self.unless_failed(|log| {
            log.make_room(record.disk_len())?;
            let position = log.stage(record.tag, &record.payload, record.len, record.crc);
            if log.staged.len >= STAGED_MAX {
                log.write_staged()?;
            }
            Ok(position)
        })
    }

    /// Writes all appended records to the file, without a sync.
    pub fn write(&mut self) -> Result<(), LogError> {
        self.unless_failed(Self::write_staged)
    }

    /// Makes all appended records durable.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.unless_failed(Self::sync_segment)
    }

    /// Appends a mark, which records that all earlier records are synced. With a mark, the next
    /// start can distinguish damage to the last records from an interrupted write. Call this when
    /// the log is idle. It does nothing if there are unsynced records, or no records since the last
    /// mark.
    pub fn mark(&mut self) -> Result<(), LogError> {
        if !self.wants_mark() {
            return Ok(());
        }
        self.unless_failed(|log| {
            log.stage(Tag::of_node(Kind::Mark), &[], 0, 0);
            log.write_staged()
        })
    }

    /// Fills the next part of a segment whose space is only reserved, so that later syncs take less time. Call this while
    /// no record waits. Returns at once if the log grows quickly or has unsynced records.
    pub fn fill(&mut self) -> Result<(), LogError> {
        let start = self.filled.max(self.tail.next_multiple_of(4096));
        let is_complete = start >= self.segment.len || self.records.is_sealed();
        let is_slow = self.began.elapsed() >= RATE_TIME && self.growth() < FILLED_GROWTH;
        if is_complete || self.synced != self.tail || !is_slow {
            return Ok(());
        }
        self.unless_failed(|log| {
            let len = FILL_STEP.min(log.segment.len - start);
            log.folder
                .fill(&log.segment.file, start, len)
                .map_err(LogError::io("fill", &file_name(log.segment.seq)))?;
            log.filled = start + len;
            Ok(())
        })
    }

    /// Returns the growth of the log in this segment, in bytes per second.
    fn growth(&self) -> u128 {
        let millis = self.began.elapsed().as_millis().max(1);
        u128::from(self.tail) * 1_000 / millis
    }

    /// Returns the preparation for the next segment. It depends on the growth of the log in the last one.
    pub(crate) fn preparation(&self) -> Preparation {
        self.preparation
    }

    /// Returns whether [`mark`](Self::mark) would append a record.
    pub(crate) fn wants_mark(&self) -> bool {
        let empty = self.tail == SEGMENT_HEADER_LEN;
        !self.records.is_marked()
            && !self.records.is_sealed()
            && !empty
            && self.synced == self.tail
            && self.room() >= RECORD_HEADER_LEN
    }

    pub(crate) fn folder(&self) -> &Arc<Folder<D>> {
        &self.folder
    }

    /// Returns the sequence number of the segment that the log writes to.
    pub fn active_segment(&self) -> u32 {
        self.segment.seq
    }

    /// Returns the space for records in this segment, in bytes. The space for a seal is not
    /// included.
    fn room(&self) -> u32 {
        self.segment
            .len
            .saturating_sub(self.tail)
            .saturating_sub(RECORD_HEADER_LEN)
    }

    fn stage(&mut self, tag: Tag, payload: &[Bytes], len: u32, crc_payload: u32) -> Position {
        let id = RecordId {
            term: self.term,
            index: self.last().index + 1,
        };
        self.records.add(id, tag.kind, self.point(self.tail));
        let header = RecordHeader {
            tag,
            id,
            len,
            crc_payload,
            synced_upto: self.synced,
        };
        self.staged
            .push(&header.encode(self.segment.salt, self.tail), payload, len);
        let offset = self.tail + RECORD_HEADER_LEN;
        self.tail = offset + padded(len);
        Position {
            segment: self.segment.seq,
            offset,
            len,
        }
    }

    fn write_staged(&mut self) -> Result<(), LogError> {
        if self.staged.is_empty() {
            return Ok(());
        }
        let mut slices = self.staged.slices(self.tail);
        let written =
            self.folder
                .disk
                .write_at(&self.segment.file, &mut slices, u64::from(self.written));
        written.map_err(LogError::io("write to", &file_name(self.segment.seq)))?;
        self.staged.clear();
        self.written = self.tail;
        self.publish_written();
        Ok(())
    }

    fn publish_written(&self) {
        self.folder.ends().written = LogEnd {
            point: self.point(self.written),
            last: self.last(),
        };
    }

    fn publish_synced(&self) {
        let mut ends = self.folder.ends();
        ends.synced = self.last();
        ends.replay = self.end().point;
    }

    fn sync_segment(&mut self) -> Result<(), LogError> {
        self.write_staged()?;
        if self.synced == self.tail {
            return Ok(());
        }
        let synced = self.folder.disk.sync_data(&self.segment.file);
        synced.map_err(LogError::io("sync", &file_name(self.segment.seq)))?;
        self.synced = self.tail;
        self.publish_synced();
        Ok(())
    }

    /// Starts a new segment if a record of `len` bytes does not fit into this one.
    fn make_room(&mut self, len: u32) -> Result<(), LogError> {
        if !self.records.is_sealed() && len > self.room() {
            self.seal()?;
        }
        if self.records.is_sealed() {
            self.start_next_segment(len)?;
        }
        Ok(())
    }

    /// Finishes the segment.
    fn seal(&mut self) -> Result<(), LogError> {
        self.stage(Tag::of_node(Kind::Seal), &[], 0, 0);
        self.sync_segment()
    }

    fn start_next_segment(&mut self, record_len: u32) -> Result<(), LogError> {
        let seq = self
            .segment
            .seq
            .checked_add(1)
            .ok_or(LogError::NumbersUsedUp)?;
        let header = self
            .options
            .header(seq, self.segment.epoch, self.last(), record_len);
        self.begin_segment(&header)
    }

    fn begin_segment(&mut self, header: &SegmentHeader) -> Result<(), LogError> {
        // A follower may have copied the seal without a sync.
        self.sync_segment()?;
        self.preparation = if self.growth() < RESERVED_GROWTH {
            Preparation::Fill
        } else {
            Preparation::Reserve
        };
        self.began = Instant::now();
        self.segment = self.folder.create_segment(header)?;
        self.tail = SEGMENT_HEADER_LEN;
        self.written = self.tail;
        self.synced = self.tail;
        self.filled = self.segment.filled;
        self.records.begin_segment();
        Ok(())
    }

    fn unless_failed<T>(
        &mut self,
        operation: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        if self.failed {
            return Err(LogError::Stopped);
        }
        let done = operation(self);
        self.failed = done.as_ref().is_err_and(LogError::is_final);
        done
    }
}

/// Bytes per second from which new segments are not filled with zeros. That would take half of the disk's throughput.
const RESERVED_GROWTH: u128 = 48 << 20;

/// Bytes per second below which [`Log::fill`] fills the rest of a segment.
const FILLED_GROWTH: u128 = 8 << 20;

/// Time that the log writes to a segment before [`Log::fill`] relies on its growth.
const RATE_TIME: Duration = Duration::from_secs(1);

/// Number of staged bytes that triggers a write before the next sync. This limits the memory, and
/// the disk starts earlier.
const STAGED_MAX: usize = 4 << 20;

/// Maximum length of payload parts that are copied into one buffer. Larger parts are written
/// without a copy.
const COPIED_MAX: usize = 4096;

const ZEROS: [u8; 4096] = [0; 4096];

/// Records that are not written yet, in as few slices as possible.
#[derive(Default)]
struct Staged {
    copied: Vec<u8>,
    pieces: Vec<Piece>,
    len: usize,
}

enum Piece {
    /// The next bytes of `copied`. The value is their number.
    Copied(usize),
    Shared(Bytes),
}

impl Staged {
    fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn push(&mut self, header: &[u8], payload: &[Bytes], len: u32) {
        self.copy(header);
        for part in payload {
            if part.len() <= COPIED_MAX {
                self.copy(part);
            } else {
                self.len += part.len();
                self.pieces.push(Piece::Shared(part.clone()));
            }
        }
        self.copy(&ZEROS[..(padded(len) - len) as usize]);
    }

    fn copy(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
        self.len += bytes.len();
        match self.pieces.last_mut() {
            Some(Piece::Copied(count)) => *count += bytes.len(),
            _ => self.pieces.push(Piece::Copied(bytes.len())),
        }
    }

    /// Returns the slices to write, with zeros up to the end of the last page. The kernel would
    /// have to read a partly written page from the disk first. `end` is the end of the staged
    /// records in the segment.
    fn slices(&self, end: u32) -> Vec<IoSlice<'_>> {
        let mut copied = self.copied.as_slice();
        let mut slices = Vec::with_capacity(self.pieces.len() + 1);
        for piece in &self.pieces {
            match piece {
                Piece::Copied(count) => {
                    let (now, later) = copied.split_at(*count);
                    copied = later;
                    slices.push(IoSlice::new(now));
                }
                Piece::Shared(bytes) => slices.push(IoSlice::new(bytes)),
            }
        }
        let rest = (end.next_multiple_of(4096) - end) as usize;
        slices.push(IoSlice::new(&ZEROS[..rest]));
        slices
    }

    fn clear(&mut self) {
        self.pieces.clear();
        self.len = 0;
        self.copied.clear();
        self.copied.shrink_to(2 * STAGED_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faulty::FaultyDisk;

    const SEGMENT_LEN: u32 = 2 << 20;

    fn open(disk: &FaultyDisk, visit: impl FnMut(Recovered)) -> Log<FaultyDisk> {
        let options = Options {
            segment_len: SEGMENT_LEN,
            first_segment_len: SEGMENT_LEN,
            ..Options::default()
        };
        Log::open(disk.clone(), options, visit).unwrap()
    }

    fn append(log: &mut Log<FaultyDisk>, len: usize) {
        let payload = vec![Bytes::from(vec![7; len])];
        let record = Record::new(Tag::of_node(Kind::Entry), payload).unwrap();
        log.append(&record).unwrap();
        log.sync().unwrap();
    }

    /// A log that has written to its segment for a minute.
    fn slow(log: &mut Log<FaultyDisk>) {
        log.began = Instant::now().checked_sub(RATE_TIME * 60).unwrap();
    }

    #[test]
    fn slow_log_fills_its_segment_behind_the_records() {
        let disk = FaultyDisk::new(512);
        let mut log = open(&disk, |_| ());
        append(&mut log, 10_000);
        let before = disk.changes();
        log.began = Instant::now() + RATE_TIME * 3_600;
        log.fill().unwrap();
        assert_eq!(disk.changes(), before, "the log may grow quickly");
        slow(&mut log);
        while log.filled < SEGMENT_LEN {
            log.fill().unwrap();
            append(&mut log, 100);
        }
        let before = disk.changes();
        log.fill().unwrap();
        assert_eq!(disk.changes(), before, "the segment is filled");

        let mut records = 0;
        open(&disk.crash(&mut |_| 0), |_| records += 1);
        assert_eq!(records, 1 + SEGMENT_LEN.div_ceil(FILL_STEP));
    }

    #[test]
    fn space_is_only_reserved_after_quick_growth() {
        let mut log = open(&FaultyDisk::new(512), |_| ());
        assert_eq!(log.preparation(), Preparation::Fill);
        log.began = Instant::now() + RATE_TIME * 3_600;
        append(&mut log, SEGMENT_LEN as usize - 10_000);
        append(&mut log, 10_000);
        assert_eq!(log.preparation(), Preparation::Reserve);
        slow(&mut log);
        append(&mut log, SEGMENT_LEN as usize - 10_000);
        assert_eq!(log.preparation(), Preparation::Fill);
    }
}
