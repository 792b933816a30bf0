//! Recovers the log from its directory on every start, whether or not it shut down cleanly.
//!
//! Recovery first reads the [`checkpoint`], if there is one. A crash can't corrupt it, because it
//! is synced before being renamed into place. A single node repairs a corrupt checkpoint from its
//! redundant copy; otherwise corruption is an error.
//!
//! Records before the checkpoint's `replay_from` are not replayed. Segments that the checkpoint
//! retains must exist and have the epochs it lists, while those kept only for followers may be
//! absent. Any other old segments are leftovers from a crash, and are deleted at the end of
//! recovery.
//!
//! From `replay_from` on, or from segment 0 without a checkpoint, no segment may be missing, and
//! each must contain its predecessor's epoch.
//!
//! These segments are replayed in order, up to the first invalid record:
//! - If another segment follows, the record had been synced, so opening fails with
//!   [`OpenError::Corrupt`].
//! - In the last segment, opening also fails if the [synced end](crate::synced_end) or the
//!   `synced_upto` of a later valid record proves that the record had been synced.
//! - Otherwise it is a torn write that was never reported as synced, and is discarded. Any valid
//!   records after it are unsynced too. They are erased, so that they can't reappear when the log
//!   grows back to their offset.
//!
//! With [`Options::accepts_loss`], recovery reports and skips corrupt data instead of failing. That
//! may be single records, the rest of a segment, or whole segments.
//!
//! If the process was killed, its last writes and renames may exist only in the page cache, so
//! recovery syncs the directory and the last segment before returning.
//!
//! After a power cut the synced end may be out of date. Corruption in the last synced batch is then
//! detectable only if another record follows it, which is why an idle log appends a
//! [`Log::mark`](crate::Log::mark).

use std::sync::Arc;

use bytes::Bytes;
use warren_consensus::{LogTerms, RecordId};

use crate::checkpoint::copy::COPY_NAME;
use crate::checkpoint::{self, Head, RestoredCheckpoint, Snapshot};
use crate::directory::Directory;
use crate::disk::Disk;
use crate::error::{LogError, OpenError};
use crate::options::Options;
use crate::segment::{
    LogEnd, LogPoint, Position, RecordSequence, SEGMENT_HEADER_LEN, Segment, SegmentReader, Tag,
    file_name,
};
use crate::synced_end::SyncedEnd;

mod records;
mod segments;

use records::{Replayed, erase_unsynced_records, later_records, visit_records};
use segments::{has_file_of, open_segment};

pub(crate) use segments::{
    UNKNOWN_END, differing_copies, read_header, read_header_of, repair_header, sequence_numbers,
};
pub use segments::{last_readable_record, owner_of_log, reader_of_segments};

/// A snapshot or record that recovery read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recovered {
    /// A snapshot of the last checkpoint. Snapshots come first, in the order of the checkpoint's
    /// plan.
    Snapshot(Snapshot),
    /// A record after the checkpoint, or any record if there is no checkpoint.
    Record {
        /// Kind and shard of the record.
        tag: Tag,
        /// Term and index of the record.
        id: RecordId,
        /// Position of the payload.
        position: Position,
        /// The [stamp](crate::StampedRange::stamp) of the record.
        stamp: u32,
        /// The payload.
        payload: Bytes,
    },
    /// Synced records that are corrupt or missing. See
    /// [`Options::accepts_loss`](crate::Options::accepts_loss).
    Corrupt {
        /// Kind and shard of the record. `None` if the header is corrupt too, in which case several
        /// records may be lost.
        tag: Option<Tag>,
        /// Position of the payload, or of the whole lost range if there is no header.
        position: Position,
        /// The [stamp](crate::StampedRange::stamp) of the record. 0 if there is no header.
        stamp: u32,
        /// The corrupt payload as read from disk. Empty if there is no header.
        payload: Bytes,
    },
}

impl Recovered {
    /// Describes a lost range of `len` bytes with no readable record header.
    pub(crate) fn lost(segment: u32, offset: u32, len: u32) -> Self {
        Self::Corrupt {
            tag: None,
            position: Position {
                segment,
                offset,
                len,
            },
            stamp: 0,
            payload: Bytes::new(),
        }
    }
}

/// The start of a log without a checkpoint.
const ORIGIN: LogPoint = LogPoint {
    segment: 0,
    offset: SEGMENT_HEADER_LEN,
};

/// The opened log: its directory and the end of its last segment.
pub(crate) struct RecoveredLog<D: Disk> {
    pub(crate) directory: Directory<D>,
    /// The last segment.
    pub(crate) segment: Arc<Segment<D::File>>,
    /// The end of the last record.
    pub(crate) tail: u32,
    pub(crate) records: RecordSequence,
    /// Length of the records that were read, in bytes.
    pub(crate) replayed: u64,
}

pub(crate) fn recover<D: Disk>(
    disk: D,
    options: &Options,
    visit: impl FnMut(Recovered),
) -> Result<RecoveredLog<D>, OpenError> {
    let (directory, names) = Directory::open(disk, options)?;
    let found = read_directory(directory, &names, options, visit)?;
    // The redundant copy would go stale from here on. Delete it only after recovery succeeds, since
    // until then it may be the only intact checkpoint.
    if !options.accepts_loss && names.iter().any(|name| name == COPY_NAME) {
        found.directory.remove(COPY_NAME)?;
    }
    Ok(found)
}

/// Reads the log in a directory with these file `names`.
fn read_directory<D: Disk>(
    directory: Directory<D>,
    names: &[String],
    options: &Options,
    mut visit: impl FnMut(Recovered),
) -> Result<RecoveredLog<D>, OpenError> {
    // A killed process may have left directory entries that are not durable yet, and everything
    // below relies on them.
    directory
        .disk
        .sync_dir()
        .map_err(LogError::io("sync", "the message log directory"))?;
    let sequence = sequence_numbers(names);
    let synced = SyncedEnd::read(&directory.disk)?;
    let has_original = names.iter().any(|name| name == checkpoint::FILE_NAME);
    let has_copy = names.iter().any(|name| name == COPY_NAME);
    // Only a log that accepts loss keeps the copy up to date.
    let has_checkpoint = has_original || (has_copy && options.accepts_loss);
    if !has_checkpoint {
        match sequence.first() {
            None => {
                if let Some(seq) = synced.segment() {
                    report_lost_segment(
                        options,
                        seq,
                        corrupt(seq, 0, synced.missing_reason()),
                        &mut visit,
                    )?;
                }
                return create_log(directory, options);
            }
            // Earlier segments were deleted, so there must have been a checkpoint, and we can't
            // recover without it.
            Some(first) if *first > 0 => return Err(missing_checkpoint(*first)),
            Some(_) => {}
        }
        return replay(directory, options, None, &sequence, synced, visit);
    }
    let head = restore(&directory, options, &sequence, &mut visit)?;
    let first = sequence.partition_point(|seq| *seq < head.replay_from.segment);
    let (older, replayed) = sequence.split_at(first);
    let found = replay(directory, options, Some(&head), replayed, synced, visit)?;
    // Do this last, so that a failed recovery deletes no segments.
    delete_obsolete_segments(&found.directory, older)?;
    Ok(found)
}

fn missing_checkpoint(first: u32) -> OpenError {
    let reason = format!(
        "the file is missing, but the log begins with {}",
        file_name(first)
    );
    OpenError::Corrupt {
        file: checkpoint::FILE_NAME.to_owned(),
        offset: 0,
        reason,
    }
}

fn create_log<D: Disk>(
    directory: Directory<D>,
    options: &Options,
) -> Result<RecoveredLog<D>, OpenError> {
    let segment = directory.create_segment(&options.first_header())?;
    Ok(RecoveredLog {
        directory,
        segment,
        tail: SEGMENT_HEADER_LEN,
        records: RecordSequence::new(LogTerms::default()),
        replayed: 0,
    })
}

/// Reads the checkpoint, opens the older segments that it retains and visits its snapshots.
fn restore<D: Disk>(
    directory: &Directory<D>,
    options: &Options,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<Head, OpenError> {
    let restored = if options.accepts_loss {
        checkpoint::copy::read(&directory.disk)?
    } else {
        checkpoint::read(&directory.disk)?
    };
    let RestoredCheckpoint {
        head,
        snapshots,
        len,
    } = restored;
    check_cluster(
        &directory.disk,
        checkpoint::FILE_NAME,
        head.cluster_id,
        options,
    )?;
    open_older_segments(directory, options, &head, sequence, visit)?;
    directory.set_checkpoint(&mut directory.checkpoints(), head.checkpoint(len));
    for snapshot in snapshots {
        visit(Recovered::Snapshot(snapshot));
    }
    Ok(head)
}

/// Opens the segments before the replay position that the checkpoint retains or keeps for
/// followers.
fn open_older_segments<D: Disk>(
    directory: &Directory<D>,
    options: &Options,
    head: &Head,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    for (seq, epoch) in &head.retained {
        if let Err(error) = open_retained_segment(directory, options, *seq, *epoch, sequence) {
            report_lost_segment(options, *seq, error, visit)?;
        }
    }
    for seq in sequence {
        if *seq >= head.replay_from.segment {
            break;
        }
        if !head.keeps(*seq) || head.retained.contains_key(seq) {
            continue;
        }
        // Errors are harmless here: a follower that needs this segment can be sent the checkpoint
        // instead.
        if let Ok((header, file)) = open_segment(directory, *seq, options) {
            directory.insert(Segment::new(&header, file));
        }
    }
    Ok(())
}

fn open_retained_segment<D: Disk>(
    directory: &Directory<D>,
    options: &Options,
    seq: u32,
    epoch: u64,
    sequence: &[u32],
) -> Result<(), OpenError> {
    if sequence.binary_search(&seq).is_err() {
        let reason = "the file is missing, but the checkpoint needs it";
        return Err(corrupt(seq, 0, reason));
    }
    let (header, file) = open_segment(directory, seq, options)?;
    check_epoch(seq, header.epoch, epoch)?;
    directory.insert(Segment::new(&header, file));
    Ok(())
}

/// Reports a corrupt or missing segment to `visit` if loss is accepted. Otherwise returns `error`.
fn report_lost_segment(
    options: &Options,
    segment: u32,
    error: OpenError,
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    if !options.accepts_loss || !matches!(error, OpenError::Corrupt { .. }) {
        return Err(error);
    }
    visit(Recovered::lost(segment, 0, options.segment_len));
    Ok(())
}

/// Deletes older segments that the checkpoint does not keep. They remain if the process crashed
/// before it deleted them.
fn delete_obsolete_segments<D: Disk>(
    directory: &Directory<D>,
    older: &[u32],
) -> Result<(), LogError> {
    for seq in older {
        if directory.segment(*seq).is_none() {
            directory.remove(&file_name(*seq))?;
        }
    }
    Ok(())
}

/// Replays the records after the checkpoint, or all records if there is none. `sequence` lists the
/// segments to replay.
fn replay<D: Disk>(
    directory: Directory<D>,
    options: &Options,
    head: Option<&Head>,
    sequence: &[u32],
    synced: SyncedEnd,
    mut visit: impl FnMut(Recovered),
) -> Result<RecoveredLog<D>, OpenError> {
    let start = head.map_or(ORIGIN, |head| head.replay_from);
    let newest = check_complete(options, start.segment, sequence, synced, &mut visit)?;
    open_replayed_segments(&directory, options, head, sequence, &mut visit)?;
    if !options.accepts_loss {
        check_length(&directory)?;
    }
    if let Some(head) = head {
        restore_terms(&directory, head);
    }
    let mut replayed = Replayed::new(earlier_terms(&directory, head)?, synced);
    replayed.lost_parts.clone_from(&options.lost_parts);
    replayed.accepts_loss = options.accepts_loss;
    let mut end = visit_records(&directory, start, &mut replayed, &mut visit)?;
    let last = replayed.records.last();
    if last < options.required {
        let reason = format!(
            "the log ends with record {last}, but must contain {}",
            options.required
        );
        return Err(corrupt(end.segment, end.offset, reason));
    }
    if end.segment < newest || directory.segment(end.segment).is_none() {
        // Only a log that accepts loss gets here without its newest segment.
        if last.index < synced.end.last.index {
            replayed.skip_to(synced.end.last);
        }
        end = begin_after_lost_segment(&directory, options, newest, &mut replayed)?;
    } else if !synced.is_in(replayed.records.terms()) && !options.accepts_loss {
        return Err(corrupt(end.segment, end.offset, synced.lost_reason()));
    }
    prepare_last_segment(directory, end, replayed)
}

/// Restores each open segment's terms before the replay position from the checkpoint.
fn restore_terms<D: Disk>(directory: &Directory<D>, head: &Head) {
    for (start, term) in &head.terms {
        if let Some(segment) = directory.segment(start.segment) {
            let end = segment.point(segment.len).min(head.replay_from);
            segment.note_term(start.offset..end.offset, *term);
        }
    }
}

/// Opens the segments from the replay position on, and checks that they belong to one log.
fn open_replayed_segments<D: Disk>(
    directory: &Directory<D>,
    options: &Options,
    head: Option<&Head>,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    let mut before = None;
    for &seq in sequence {
        let opened = open_segment(directory, seq, options).and_then(|(header, file)| {
            match (before, head) {
                (Some((last, epoch)), _) if last + 1 == seq => {
                    check_epoch(seq, header.prev_epoch, epoch)?;
                }
                (_, Some(head)) if head.replay_from.segment == seq => {
                    check_epoch(seq, header.epoch, head.replay_epoch)?;
                }
                _ => {}
            }
            Ok((header, file))
        });
        match opened {
            Ok((header, file)) => {
                before = Some((seq, header.epoch));
                directory.insert(Segment::new(&header, file));
            }
            Err(error) => report_lost_segment(options, seq, error, visit)?,
        }
    }
    Ok(())
}

/// Checks that the last segment's file is not truncated, which would make the log look like an
/// older, intact one.
fn check_length<D: Disk>(directory: &Directory<D>) -> Result<(), OpenError> {
    let Some(last) = directory.segments().pop() else {
        return Ok(());
    };
    let len = directory
        .disk
        .len(&last.file)
        .map_err(LogError::io("read the length of", &file_name(last.seq)))?;
    if len >= last.len.into() {
        return Ok(());
    }
    let reason = format!("the file is truncated: expected {} bytes", last.len);
    Err(corrupt(last.seq, len as u32, reason))
}

/// Returns the terms of the records before the checkpoint's replay position.
fn earlier_terms<D: Disk>(
    directory: &Directory<D>,
    head: Option<&Head>,
) -> Result<LogTerms, LogError> {
    let Some(head) = head else {
        return Ok(LogTerms::default());
    };
    let previous = head.previous;
    // Earlier terms are slow to read and only needed for followers.
    match head.kept_from {
        Some(_) => directory.terms_until(previous),
        None => Ok(LogTerms::new(previous)),
    }
}

/// Replays the snapshots and records of a log that is already open and synced.
pub(crate) fn replay_open_log<D: Disk>(
    directory: &Directory<D>,
    options: &Options,
    mut visit: impl FnMut(Recovered),
) -> Result<Replayed, OpenError> {
    // Hold the lock so that no checkpoint deletes segments during the replay.
    let checkpoints = directory.checkpoints();
    let mut start = ORIGIN;
    let mut previous = RecordId::default();
    if checkpoints.last.is_some() {
        let restored = checkpoint::read(&directory.disk)?;
        previous = restored.head.previous;
        start = restored.head.replay_from;
        for seq in lost_segments(directory, &restored.head) {
            let error = corrupt(
                seq,
                0,
                "the file is unreadable, but the checkpoint needs it",
            );
            report_lost_segment(options, seq, error, &mut visit)?;
        }
        for snapshot in restored.snapshots {
            visit(Recovered::Snapshot(snapshot));
        }
    }
    let mut replayed = Replayed::of_open_log(directory, previous);
    replayed.lost_parts.clone_from(&directory.lost_parts);
    replayed.accepts_loss = options.accepts_loss;
    visit_records(directory, start, &mut replayed, &mut visit)?;
    Ok(replayed)
}

/// Returns the segments that the checkpoint retains but recovery could not open.
fn lost_segments<D: Disk>(directory: &Directory<D>, head: &Head) -> Vec<u32> {
    let retained = head.retained.keys().copied();
    retained
        .filter(|seq| directory.segment(*seq).is_none())
        .collect()
}

/// Returns whether all segments that the checkpoint retains are present, and all records after it
/// are readable.
pub(crate) fn is_replayable<D: Disk>(directory: &Directory<D>) -> Result<bool, OpenError> {
    // Hold the lock so that no checkpoint deletes segments during the replay.
    let checkpoints = directory.checkpoints();
    let start = match checkpoints.last {
        Some(checkpoint) => {
            let head = checkpoint::CheckpointReader::open(&directory.disk)?.head;
            if !lost_segments(directory, &head).is_empty() {
                return Ok(false);
            }
            checkpoint.replay_from
        }
        None => LogEnd {
            point: ORIGIN,
            last: RecordId::default(),
        },
    };
    let last = directory.ends().written.last;
    let mut replayed = Replayed::of_open_log(directory, start.last);
    visit_records(directory, start.point, &mut replayed, &mut |_| ())?;
    Ok(replayed.records.last().index >= last.index)
}

/// Checks that no segment from `first` on is missing. Returns the newest segment known to have
/// existed.
fn check_complete(
    options: &Options,
    first: u32,
    sequence: &[u32],
    synced: SyncedEnd,
    visit: &mut impl FnMut(Recovered),
) -> Result<u32, OpenError> {
    let mut expected = first;
    for &seq in sequence {
        if expected != seq {
            let reason = format!("the file is missing, but {} exists", file_name(seq));
            report_lost_segment(options, expected, corrupt(expected, 0, reason), visit)?;
        }
        expected = seq.saturating_add(1);
    }
    if sequence.is_empty() {
        let reason = "the file is missing, but the checkpoint's replay position is in it";
        report_lost_segment(options, first, corrupt(first, 0, reason), visit)?;
    }
    let newest = sequence.last().copied().unwrap_or(first);
    match synced.segment() {
        Some(seq) if seq > newest => {
            report_lost_segment(
                options,
                seq,
                corrupt(seq, 0, synced.missing_reason()),
                visit,
            )?;
            Ok(seq)
        }
        _ => Ok(newest),
    }
}

fn check_epoch(seq: u32, found: u64, expected: u64) -> Result<(), OpenError> {
    if found == expected {
        return Ok(());
    }
    let reason = "the segment belongs to another log (epoch mismatch)";
    Err(corrupt(seq, 0, reason))
}

fn corrupt(seq: u32, offset: u32, reason: impl Into<String>) -> OpenError {
    OpenError::Corrupt {
        file: file_name(seq),
        offset: offset.into(),
        reason: reason.into(),
    }
}

/// Starts a new segment after the `lost` one. The lost number is not reused, because snapshots may
/// still hold positions in that segment.
fn begin_after_lost_segment<D: Disk>(
    directory: &Directory<D>,
    options: &Options,
    lost: u32,
    replayed: &mut Replayed,
) -> Result<LogPoint, OpenError> {
    let seq = lost.checked_add(1).ok_or(LogError::NumbersUsedUp)?;
    replayed.skip_to(replayed.records.last());
    replayed.unsynced = None;
    directory.create_segment(&options.header(seq, 0, replayed.records.last(), 0))?;
    Ok(LogPoint {
        segment: seq,
        offset: SEGMENT_HEADER_LEN,
    })
}

/// Truncates and syncs the last segment, so that the log can append to it.
fn prepare_last_segment<D: Disk>(
    mut directory: Directory<D>,
    end: LogPoint,
    replayed: Replayed,
) -> Result<RecoveredLog<D>, OpenError> {
    let segment = directory
        .segment(end.segment)
        .ok_or_else(|| corrupt(end.segment, 0, "the file is missing"))?;
    if !replayed.records.is_sealed() {
        let unsynced = match replayed.unsynced {
            Some(unsynced) => unsynced,
            None => later_records(
                &mut SegmentReader::new(&directory.disk, &segment),
                end.offset,
            )?,
        };
        erase_unsynced_records(&directory.disk, &segment, end.offset, &unsynced)?;
    }
    directory
        .disk
        .sync_data(&segment.file)
        .map_err(LogError::io("sync", &file_name(segment.seq)))?;
    directory.note_opened_segments();
    Ok(RecoveredLog {
        directory,
        segment,
        tail: end.offset,
        records: replayed.records,
        replayed: replayed.len,
    })
}

/// Checks that a file belongs to this cluster. If it doesn't but other files do, reports corruption
/// rather than a wrong volume.
fn check_cluster<D: Disk>(
    disk: &D,
    file: &str,
    found: u128,
    options: &Options,
) -> Result<(), OpenError> {
    let expected = options.cluster_id;
    if found == expected {
        return Ok(());
    }
    if has_file_of(disk, expected)? {
        return Err(OpenError::Corrupt {
            file: file.to_owned(),
            offset: 0,
            reason: format!("the file belongs to cluster {found:032x}, unlike the other log files"),
        });
    }
    Err(OpenError::Foreign {
        file: file.to_owned(),
        found,
        expected,
    })
}
