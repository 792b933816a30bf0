//! The write side of the log: appending, syncing and rolling over to a new segment. The API is
//! blocking; [`writer`](crate::writer) runs it on a dedicated thread.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_consensus::{LogTerms, RecordId};

use crate::checkpoint::Checkpoint;
use crate::directory::{Directory, FILL_STEP, Preparation};
use crate::disk::Disk;
use crate::error::{LogError, OpenError};
use crate::options::Options;
use crate::reader::LogReader;
use crate::recovery::{self, Recovered};
use crate::retention::Retention;
use crate::segment::{
    Kind, LogEnd, LogPoint, Position, RECORD_HEADER_LEN, RecordHeader, RecordSequence,
    SEGMENT_HEADER_LEN, Segment, SegmentHeader, Tag, file_name, padded, stamp,
};
use crate::synced_end::{SyncedEnd, SyncedEndFile};

mod copy;
mod record;
mod staged;

pub use record::{Record, RecordError};

use record::{Content, checksum};
use staged::{STAGED_MAX, Staged};

/// The write handle to a node's message log. Appended records are durable after
/// [`sync`](Self::sync).
pub struct Log<D: Disk> {
    directory: Arc<Directory<D>>,
    options: Options,
    segment: Arc<Segment<D::File>>,
    /// Offset of the next record.
    tail: u32,
    /// End of the bytes that were written to the file. The bytes from there to `tail` are staged.
    written: u32,
    /// End of the synced bytes.
    synced: u32,
    /// End of the zero-filled part of the segment. See [`Segment::filled`].
    filled: u32,
    /// When this process started writing to the current segment.
    began: Instant,
    /// How to prepare the next segment's file.
    preparation: Preparation,
    staged: Staged,
    records: RecordSequence,
    /// `None` if the file couldn't be created because the volume was full or read-only.
    synced_end: Option<SyncedEndFile<D::File>>,
    /// Term of the next record.
    term: u64,
    /// Length of the records that recovery read, in bytes.
    replayed: u64,
    failed: bool,
}

impl<D: Disk> Log<D> {
    /// Opens the log in a directory, or creates one in an empty directory.
    ///
    /// Calls `visit` with the snapshots of the last checkpoint, then with every later record in log
    /// order. Don't act on them until this function returns `Ok`, because they may not be durable
    /// before then. See [`recovery`] for the rules.
    ///
    /// Payloads share read buffers of up to 1 MiB, so copy any that you keep for long.
    pub fn open(
        disk: D,
        options: Options,
        visit: impl FnMut(Recovered),
    ) -> Result<Self, OpenError> {
        options.check()?;
        let found = recovery::recover(disk, &options, visit)?;
        let mut log = Self {
            directory: Arc::new(found.directory),
            options,
            filled: found.segment.filled,
            began: Instant::now(),
            preparation: Preparation::Fill,
            segment: found.segment,
            tail: found.tail,
            written: found.tail,
            synced: found.tail,
            staged: Staged::default(),
            synced_end: None,
            // Terms begin with 1.
            term: found.records.last().term.max(1),
            records: found.records,
            replayed: found.replayed,
            failed: false,
        };
        log.synced_end = SyncedEndFile::open(&log.directory.disk, log.synced_end())?;
        log.publish_written();
        log.publish_synced();
        Ok(log)
    }

    /// Starts appending records in `term`, as its leader. `term` must be higher than the last
    /// record's, and the first record should be [`Record::first_of_term`].
    ///
    /// If a seal is needed before that first record, it gets the new term too, because the old
    /// leader may have written a different record at that index.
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

    /// Returns the end of the log, for use as a checkpoint's replay position. All appended records
    /// must have been synced.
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
        self.directory.checkpoints().last
    }

    /// Length of the records that [`open`](Self::open) found after the checkpoint, in bytes, with
    /// headers and padding.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.replayed
    }

    /// Returns a reader for payloads, which other threads can use.
    pub fn reader(&self) -> LogReader<D> {
        LogReader::new(Arc::clone(&self.directory))
    }

    /// Returns a handle for writing checkpoints and deleting segments, which other threads can use.
    pub fn retention(&self) -> Retention<D> {
        Retention::new(Arc::clone(&self.directory), self.options.cluster_id)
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
            let position = log.stage_record(record);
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

    /// Appends a mark: an empty record that proves all earlier records were synced, so that
    /// recovery can tell corruption in the last batch from a torn write. Call this when the log is
    /// idle. Does nothing if there are unsynced records, or no records since the last mark.
    pub fn mark(&mut self) -> Result<(), LogError> {
        if !self.wants_mark() {
            return Ok(());
        }
        self.unless_failed(|log| {
            log.stage(Tag::of_node(Kind::Mark), &[], 0, 0);
            log.write_staged()
        })
    }

    /// Zero-fills the next chunk of a segment that was only preallocated, to speed up later syncs.
    /// Call this when no records are waiting. Does nothing if the log is growing quickly or has
    /// unsynced records.
    pub fn fill(&mut self) -> Result<(), LogError> {
        let start = self.filled.max(self.tail.next_multiple_of(4096));
        let is_complete = start >= self.segment.len || self.records.is_sealed();
        let is_slow = self.began.elapsed() >= RATE_TIME && self.growth() < FILLED_GROWTH;
        if is_complete || self.synced != self.tail || !is_slow {
            return Ok(());
        }
        self.unless_failed(|log| {
            let len = FILL_STEP.min(log.segment.len - start);
            log.directory
                .fill(&log.segment.file, start, len)
                .map_err(LogError::io("zero-fill", &file_name(log.segment.seq)))?;
            log.filled = start + len;
            Ok(())
        })
    }

    /// Returns the average write rate in the current segment, in bytes per second.
    fn growth(&self) -> u128 {
        let millis = self.began.elapsed().as_millis().max(1);
        u128::from(self.tail) * 1_000 / millis
    }

    /// Returns how to prepare the next segment's file, based on the write rate in the previous
    /// segment.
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

    pub(crate) fn directory(&self) -> &Arc<Directory<D>> {
        &self.directory
    }

    /// Returns the sequence number of the segment that the log writes to.
    pub fn active_segment(&self) -> u32 {
        self.segment.seq
    }

    /// Returns the bytes left for records in the current segment, after reserving room for the
    /// seal.
    fn room(&self) -> u32 {
        self.segment
            .len
            .saturating_sub(self.tail)
            .saturating_sub(RECORD_HEADER_LEN)
    }

    fn stage_record(&mut self, record: &Record) -> Position {
        match &record.content {
            Content::Final { payload, crc } => self.stage(record.tag, payload, record.len, *crc),
            Content::Placed(place) => {
                let position = Position {
                    segment: self.segment.seq,
                    offset: self.tail + RECORD_HEADER_LEN,
                    len: record.len,
                };
                let payload = place(position, stamp(self.segment.epoch, self.term));
                let len: usize = payload.iter().map(Bytes::len).sum();
                assert_eq!(
                    len, record.len as usize,
                    "placing changed a record's length"
                );
                self.stage(record.tag, &payload, record.len, checksum(&payload))
            }
        }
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
        let end = offset + padded(len);
        self.segment.note_term(self.tail..end, id.term);
        self.tail = end;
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
        self.directory
            .disk
            .write_at(&self.segment.file, &mut slices, u64::from(self.written))
            .map_err(LogError::io("write to", &file_name(self.segment.seq)))?;
        self.staged.clear();
        self.written = self.tail;
        self.publish_written();
        Ok(())
    }

    fn publish_written(&self) {
        self.directory.ends().written = LogEnd {
            point: self.point(self.written),
            last: self.last(),
        };
    }

    fn publish_synced(&self) {
        let mut ends = self.directory.ends();
        ends.synced = self.last();
        ends.replay = self.end().point;
    }

    fn sync_segment(&mut self) -> Result<(), LogError> {
        self.write_staged()?;
        if self.synced == self.tail {
            return Ok(());
        }
        self.directory
            .disk
            .sync_data(&self.segment.file)
            .map_err(LogError::io("sync", &file_name(self.segment.seq)))?;
        self.synced = self.tail;
        // Update `synced-end` only after the sync: it must never name a record that a power cut
        // could lose.
        if let Some(file) = &self.synced_end {
            file.raise(&self.directory.disk, self.synced_end())?;
        }
        self.publish_synced();
        Ok(())
    }

    /// Returns the value for the `synced-end` file. All records must have been synced.
    fn synced_end(&self) -> SyncedEnd {
        SyncedEnd {
            end: LogEnd {
                point: self.point(self.synced),
                last: self.last(),
            },
            is_sealed: self.records.is_sealed(),
        }
    }

    /// Starts a new segment if a record of `len` bytes does not fit into this one.
    fn make_room(&mut self, len: u32) -> Result<(), LogError> {
        if !self.records.is_sealed() && len > self.room() {
            self.seal()?;
        }
        // The segment may also have been sealed by an earlier call that ran out of disk space.
        if self.records.is_sealed() {
            self.start_next_segment(len)?;
        }
        Ok(())
    }

    /// Finishes the segment.
    fn seal(&mut self) -> Result<(), LogError> {
        self.stage(Tag::of_node(Kind::Seal), &[], 0, 0);
        // Recovery relies on this sync: once the next segment exists, any invalid record in this
        // one is corruption.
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
        self.segment = self.directory.create_segment(header)?;
        self.tail = SEGMENT_HEADER_LEN;
        self.written = self.tail;
        self.synced = self.tail;
        self.filled = self.segment.filled;
        self.records.begin_segment();
        // Retry creating `synced-end`, now that the volume has had room for a segment.
        if self.synced_end.is_none() {
            self.synced_end = SyncedEndFile::open(&self.directory.disk, self.synced_end())?;
        }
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

/// Write rate in bytes per second at which new segments are no longer zero-filled, since that would
/// consume half of the disk's throughput.
const RESERVED_GROWTH: u128 = 48 << 20;

/// Write rate in bytes per second below which [`Log::fill`] zero-fills the rest of a segment.
const FILLED_GROWTH: u128 = 8 << 20;

/// How long to measure a segment's write rate before [`Log::fill`] trusts it.
const RATE_TIME: Duration = Duration::from_secs(1);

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

    /// Pretends that the log has been writing to its current segment for a minute.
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
