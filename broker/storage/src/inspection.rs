//! Checks a log directory for corrupt or missing data and finds the end of the log, without
//! changing anything.
//!
//! Inspection follows the same rules as [recovery](crate::recovery), but where recovery would fail,
//! it records a [`Fault`] and carries on. It also verifies the retained records before the
//! checkpoint, which recovery doesn't read.
//!
//! A broker may be writing to the log at the same time, so apparent corruption is checked twice. If
//! the file has been replaced, the segment was deleted. If the record is now valid, it was still
//! being written.
//!
//! Memory use is limited to one record, 1 MiB of the checkpoint, and about 100 bytes per segment
//! and fault.

use std::io;

use warren_consensus::RecordId;

use crate::checkpoint::{self, CheckpointReader, Head};
use crate::disk::Files;
use crate::error::{LogError, OpenError};
use crate::recovery::{differing_copies, read_header, sequence_numbers};
use crate::segment::{
    Kind, LogPoint, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, Segment, SegmentHeader,
    SegmentReader, check_previous, file_name,
};
use crate::synced_end::SyncedEnd;

/// Maximum number of faults listed in an [`Inspection`]. Further faults are only counted.
pub const FAULTS_MAX: usize = 1_000;

/// Maximum number of attempts to list the files while the broker writes checkpoints.
const LISTINGS_MAX: usize = 8;

/// Result of inspecting a log directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inspection {
    /// End of the log, if the last segment could be read.
    pub tail: Option<Tail>,
    /// Corrupt or missing data, at most [`FAULTS_MAX`] faults.
    pub faults: Vec<Fault>,
    /// Total number of faults, including those not listed.
    pub fault_count: u64,
}

/// The end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tail {
    /// End of the last valid record.
    pub point: LogPoint,
    /// The last record, unless the data before the end is corrupt.
    pub last: Option<RecordId>,
    /// Number of unsynced records that a crash left after the end of the log. Recovery discards
    /// them.
    pub torn: u32,
}

/// Corrupt or missing data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Name of the file.
    pub file: String,
    /// Offset in the file, in bytes.
    pub offset: u64,
    /// Description of the fault.
    pub reason: String,
}

/// Inspects the log in `files`.
///
/// # Errors
/// Another version wrote the directory, or the directory is not readable. Corruption is not an error; see
/// [`Inspection::faults`].
pub fn inspect<F: Files>(files: &F) -> Result<Inspection, OpenError> {
    let mut inspector = Inspector {
        files,
        cluster_id: None,
        last: None,
        found: Inspection::default(),
    };
    // Read this first: a running log may advance past the synced end while we read its segments,
    // which is harmless.
    let synced = SyncedEnd::read(files)?;
    let listing = inspector.listing()?;
    let head = match listing.checkpoint {
        Some(Ok(reader)) => Some(inspector.inspect_checkpoint(reader)?),
        Some(Err(error)) => {
            inspector.add_error(checkpoint::FILE_NAME, 0, error)?;
            None
        }
        None => None,
    };
    let corrupt = inspector.found.fault_count > 0 && head.is_none();
    inspector.inspect_segments(head.as_ref(), &listing.sequence, corrupt)?;
    inspector.check_end(synced, &listing.sequence)?;
    Ok(inspector.found)
}

/// The checkpoint and the segment list at one point in time.
struct Listing<'a, F: Files> {
    checkpoint: Option<Result<CheckpointReader<'a, F>, OpenError>>,
    sequence: Vec<u32>,
}

impl<F: Files> Listing<'_, F> {
    fn number(&self) -> Option<u64> {
        self.checkpoint
            .as_ref()?
            .as_ref()
            .ok()
            .map(|reader| reader.head.number)
    }

    fn is_complete(&self) -> bool {
        self.sequence.windows(2).all(|pair| pair[1] - pair[0] == 1)
    }
}

struct Inspector<'a, F: Files> {
    files: &'a F,
    /// The cluster that owns the files, if one of them could be read.
    cluster_id: Option<u128>,
    /// The record that the next one must follow, or `None` if unknown.
    last: Option<RecordId>,
    found: Inspection,
}

/// Result of decoding a record at an offset.
enum RecordAt {
    Record(RecordHeader),
    /// A valid header with a payload that does not match its checksum.
    Torn,
    Invalid,
}

impl<'a, F: Files> Inspector<'a, F> {
    /// Returns a consistent listing, retrying if the broker writes a checkpoint in the meantime.
    fn listing(&self) -> Result<Listing<'a, F>, OpenError> {
        let mut listing = self.list()?;
        for _ in 1..LISTINGS_MAX {
            if listing.number() == self.number() && listing.is_complete() {
                break;
            }
            listing = self.list()?;
        }
        Ok(listing)
    }

    fn list(&self) -> Result<Listing<'a, F>, OpenError> {
        let checkpoint = match CheckpointReader::open(self.files) {
            Err(error) if is_not_found(&error) => None,
            opened => Some(opened),
        };
        let names = self.files.list().map_err(LogError::io(
            "list the files of",
            "the message log directory",
        ))?;
        Ok(Listing {
            checkpoint,
            sequence: sequence_numbers(&names),
        })
    }

    /// Returns the number of the current checkpoint.
    fn number(&self) -> Option<u64> {
        CheckpointReader::open(self.files)
            .ok()
            .map(|reader| reader.head.number)
    }

    /// Verifies the snapshots of the checkpoint.
    fn inspect_checkpoint(
        &mut self,
        mut reader: CheckpointReader<'a, F>,
    ) -> Result<Head, OpenError> {
        self.cluster_id = Some(reader.head.cluster_id);
        loop {
            let header = match reader.next() {
                Ok(Some(header)) => header,
                Ok(None) => break,
                Err(error) => {
                    self.add_error(checkpoint::FILE_NAME, 0, error)?;
                    break;
                }
            };
            if let Err(error) = reader.skip_payload(&header) {
                self.add_error(checkpoint::FILE_NAME, 0, error)?;
            }
        }
        Ok(reader.head)
    }

    /// Inspects all segments. If the checkpoint is corrupt, the first required segment is unknown,
    /// so missing segments are not reported.
    fn inspect_segments(
        &mut self,
        head: Option<&Head>,
        sequence: &[u32],
        corrupt: bool,
    ) -> Result<(), OpenError> {
        let first = head.map_or(0, |head| head.replay_from.segment);
        self.find_missing(head, sequence, if corrupt { None } else { Some(first) });
        let mut before: Option<SegmentHeader> = None;
        for &seq in sequence {
            let retained = head.and_then(|head| head.retained.get(&seq));
            if seq < first && retained.is_none() {
                // Not needed: the segment is only kept for followers, or a crash prevented its
                // deletion.
                continue;
            }
            let Some((header, file)) = self.open(seq, head)? else {
                continue;
            };
            self.check_predecessor(&header, before.as_ref(), head);
            before = Some(header);
            let is_last = sequence.last() == Some(&seq);
            self.inspect_segment(&Segment::new(&header, file), head, is_last)?;
        }
        Ok(())
    }

    /// Adds a fault if the log ends before its last synced record, unless that segment already has
    /// a fault.
    fn check_end(&mut self, synced: SyncedEnd, sequence: &[u32]) -> Result<(), OpenError> {
        let Some(seq) = synced.segment() else {
            return Ok(());
        };
        // A follower may have truncated its log in the meantime.
        if SyncedEnd::read(self.files)?.end < synced.end {
            return Ok(());
        }
        let file = file_name(seq);
        if self.found.faults.iter().any(|fault| fault.file == file) {
            return Ok(());
        }
        if sequence.last().is_none_or(|last| *last < seq) {
            self.add_fault(&file, 0, &synced.missing_reason());
        } else if let Some(tail) = self.found.tail
            && tail.point < synced.end.point
        {
            self.add_fault(&file, tail.point.offset.into(), &synced.lost_reason());
        }
        Ok(())
    }

    /// Adds a fault if a segment does not continue the log. `before` is the last valid segment
    /// before it.
    fn check_predecessor(
        &mut self,
        header: &SegmentHeader,
        before: Option<&SegmentHeader>,
        head: Option<&Head>,
    ) {
        let file = file_name(header.seq);
        // After a gap, the previous valid segment says nothing about this one.
        let before = before.filter(|before| before.seq.checked_add(1) == Some(header.seq));
        let retained = head.and_then(|head| head.retained.get(&header.seq));
        let replayed = head.filter(|head| head.replay_from.segment == header.seq);
        let is_continued = if let Some(epoch) = retained {
            header.epoch == *epoch
        } else if let Some(head) = replayed {
            header.epoch == head.replay_epoch
        } else if let Some(before) = before {
            header.prev_epoch == before.epoch
        } else {
            true
        };
        if !is_continued {
            let reason = "the segment belongs to another log (epoch mismatch)";
            self.add_fault(&file, 0, reason);
        }
        if let Some(last) = self.last
            && before.is_some()
            && let Err(reason) = check_previous(header.previous, last)
        {
            self.add_fault(&file, 0, &reason);
        }
        self.last = Some(header.previous);
    }

    /// Reports missing segments. `first` is the segment where replay starts, if known.
    fn find_missing(&mut self, head: Option<&Head>, sequence: &[u32], first: Option<u32>) {
        for seq in head.into_iter().flat_map(|head| head.retained.keys()) {
            if sequence.binary_search(seq).is_err() {
                self.add_fault(
                    &file_name(*seq),
                    0,
                    "the file is missing, but the checkpoint needs it",
                );
            }
        }
        let Some(first) = first else { return };
        let replayed = &sequence[sequence.partition_point(|seq| *seq < first)..];
        if replayed.is_empty() && head.is_some() {
            self.add_fault(
                &file_name(first),
                0,
                "the file is missing, but the checkpoint's replay position is in it",
            );
        }
        let mut expected = first;
        for &seq in replayed {
            if seq != expected {
                let reason = format!("the file is missing, but {} exists", file_name(seq));
                self.add_fault(&file_name(expected), 0, &reason);
            }
            expected = seq.saturating_add(1);
        }
    }

    /// Opens a segment. Returns `None` if it has been deleted or is unreadable, adding a fault in
    /// the latter case.
    fn open(
        &mut self,
        seq: u32,
        head: Option<&Head>,
    ) -> Result<Option<(SegmentHeader, F::File)>, OpenError> {
        let opened = match read_header(self.files, seq) {
            // A new checkpoint may have deleted the segment since the listing.
            Err(_) if self.number() != head.map(|head| head.number) => return Ok(None),
            opened => opened,
        };
        match opened {
            Ok((header, file)) => {
                let found = header.cluster_id;
                for offset in differing_copies(self.files, &file, &header)? {
                    // Ignore the mismatch if a new checkpoint may have recycled the file.
                    if self.number() == head.map(|head| head.number) {
                        let reason = "one of the two copies of the segment header is corrupt";
                        self.add_fault(&file_name(seq), offset, reason);
                    }
                }
                if *self.cluster_id.get_or_insert(found) != found {
                    let reason = format!(
                        "the file belongs to cluster {found:032x}, unlike the other log files"
                    );
                    self.add_fault(&file_name(seq), 0, &reason);
                }
                Ok(Some((header, file)))
            }
            Err(error) => self.add_error(&file_name(seq), 0, error).map(|()| None),
        }
    }

    /// Inspects the records of a segment, and stores the end of the log if it is the last one.
    fn inspect_segment(
        &mut self,
        segment: &Segment<F::File>,
        head: Option<&Head>,
        is_last: bool,
    ) -> Result<(), OpenError> {
        if is_last {
            self.check_length(segment);
        }
        let mut offset = SEGMENT_HEADER_LEN;
        let end = match self.read_records(segment, &mut offset, head, is_last) {
            Ok(end) => end,
            Err(error) => {
                self.add_error(&file_name(segment.seq), offset, error)?;
                End::default()
            }
        };
        if is_last && !end.deleted {
            self.found.tail = Some(Tail {
                point: segment.point(offset),
                last: self.last,
                torn: end.torn,
            });
        }
        if !end.sealed {
            self.last = None;
        }
        Ok(())
    }

    /// Adds a fault if the last segment's file is shorter than its header says.
    fn check_length(&mut self, segment: &Segment<F::File>) {
        // If the length is unavailable, leave it to the record scan to report the I/O error.
        let expected = u64::from(segment.len);
        let len = self.files.len(&segment.file).unwrap_or(expected);
        if len < expected {
            let reason = format!("the file is truncated: expected {expected} bytes");
            self.add_fault(&file_name(segment.seq), len, &reason);
        }
    }

    /// Verifies a segment's records starting at `offset`, and advances `offset` past the last valid
    /// one. Adds a fault for each gap.
    fn read_records(
        &mut self,
        segment: &Segment<F::File>,
        offset: &mut u32,
        head: Option<&Head>,
        is_last: bool,
    ) -> Result<End, OpenError> {
        let mut segment_reader = SegmentReader::new(self.files, segment);
        loop {
            let at = read_record(&mut segment_reader, *offset)?;
            if let RecordAt::Record(header) = at {
                self.check_order(segment, *offset, &header, head);
                *offset += header.record_len() as u32;
                if header.tag.kind == Kind::Seal {
                    return Ok(End {
                        sealed: true,
                        ..End::default()
                    });
                }
                continue;
            }
            let is_torn = matches!(at, RecordAt::Torn);
            let following = FollowingRecords::read(&mut segment_reader, *offset)?;
            // The log may have written the record during the inspection, so read it again.
            segment_reader = SegmentReader::new(self.files, segment);
            if following.next.is_some()
                && matches!(
                    read_record(&mut segment_reader, *offset)?,
                    RecordAt::Record(_)
                )
            {
                continue;
            }
            if is_last && !following.shows_sync {
                return Ok(End {
                    torn: following.records + u32::from(is_torn),
                    ..End::default()
                });
            }
            if !self.is_unchanged(segment) {
                return Ok(End {
                    deleted: true,
                    ..End::default()
                });
            }
            self.last = None;
            let file = file_name(segment.seq);
            self.add_fault(&file, u64::from(*offset), &gap_reason(is_torn, &following));
            let Some(next) = following.next else {
                return Ok(End::default());
            };
            *offset = next;
        }
    }

    /// Adds a fault if the record at `offset` does not follow the last one.
    fn check_order(
        &mut self,
        segment: &Segment<F::File>,
        offset: u32,
        header: &RecordHeader,
        head: Option<&Head>,
    ) {
        let start = head.filter(|head| head.replay_from == segment.point(offset));
        let last = start.map(|head| head.previous).or(self.last);
        if let Some(last) = last
            && let Err(reason) = header.check_order(last)
        {
            self.add_fault(&file_name(segment.seq), u64::from(offset), &reason);
        }
        self.last = Some(header.id);
    }

    /// Returns whether the segment's file still exists and was not replaced.
    fn is_unchanged(&self, segment: &Segment<F::File>) -> bool {
        read_header(self.files, segment.seq).is_ok_and(|(header, _)| header.epoch == segment.epoch)
    }

    /// Adds a fault for `error`, with `offset` as its location if the error has none. Returns the
    /// error if the inspection cannot continue.
    fn add_error(&mut self, file: &str, offset: u32, error: OpenError) -> Result<(), OpenError> {
        match error {
            OpenError::Corrupt {
                file,
                offset,
                reason,
            } => self.add_fault(&file, offset, &reason),
            OpenError::Disk(LogError::Io { source, .. })
                if source.kind() != io::ErrorKind::PermissionDenied =>
            {
                self.add_fault(
                    file,
                    offset.into(),
                    &format!("failed to read the file: {source}"),
                );
            }
            other => return Err(other),
        }
        Ok(())
    }

    fn add_fault(&mut self, file: &str, offset: u64, reason: &str) {
        self.found.fault_count += 1;
        if self.found.faults.len() < FAULTS_MAX {
            self.found.faults.push(Fault {
                file: file.to_owned(),
                offset,
                reason: reason.to_owned(),
            });
        }
    }
}

/// How the scan of a segment ended.
#[derive(Default)]
struct End {
    sealed: bool,
    /// Whether the segment was deleted during the inspection.
    deleted: bool,
    /// Number of unsynced records after the last valid one.
    torn: u32,
}

/// The valid records found after an invalid one.
struct FollowingRecords {
    /// Offset of the next valid record.
    next: Option<u32>,
    /// Whether one of these records proves that the invalid data had been synced.
    shows_sync: bool,
    records: u32,
}

impl FollowingRecords {
    /// Scans the records after `tail`, stopping once one proves that the data at `tail` had been
    /// synced.
    fn read<F: Files>(
        segment_reader: &mut SegmentReader<'_, F>,
        tail: u32,
    ) -> Result<Self, OpenError> {
        let mut following = Self {
            next: None,
            shows_sync: false,
            records: 0,
        };
        let mut from = tail + 8;
        while let Some((at, header)) = segment_reader.next_header(from)? {
            following.next.get_or_insert(at);
            following.records += 1;
            following.shows_sync = header.synced_upto > tail;
            if following.shows_sync {
                break;
            }
            from = at + 8;
        }
        Ok(following)
    }
}

/// Describes a corrupt record for a [`Fault`].
fn gap_reason(is_torn: bool, following: &FollowingRecords) -> String {
    let part = if is_torn {
        "the record's payload"
    } else {
        "the record's header"
    };
    let next = following.next.map_or_else(String::new, |next| {
        format!("; the next valid record is at byte {next}")
    });
    format!("{part} does not match its checksum, although the record was synced{next}")
}

fn read_record<F: Files>(
    segment_reader: &mut SegmentReader<'_, F>,
    offset: u32,
) -> Result<RecordAt, OpenError> {
    let Some(header) = segment_reader.header(offset)? else {
        return Ok(RecordAt::Invalid);
    };
    let payload = segment_reader.bytes(offset + RECORD_HEADER_LEN, header.len)?;
    let is_whole = crc32c::crc32c(&payload) == header.crc_payload;
    Ok(if is_whole {
        RecordAt::Record(header)
    } else {
        RecordAt::Torn
    })
}

fn is_not_found(error: &OpenError) -> bool {
    matches!(error, OpenError::Disk(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound)
}
