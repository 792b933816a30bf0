//! Reads the log directory when the log is opened, also after a crash.
//!
//! Recovery reads the [`checkpoint`] first, if there is one. It was synced before it got its name,
//! so a crash cannot damage it. On a node without others, a second copy replaces a damaged
//! checkpoint. Otherwise the damage is an error.
//!
//! Recovery does not read the records of segments before the checkpoint's `replay_from`. The segments
//! that the checkpoint retains must exist, with the epochs that it lists. It can also keep older
//! segments for followers, which may be absent. Other old segments remain if the process crashed
//! while it deleted them; recovery deletes them at its end.
//!
//! From `replay_from` on, or from segment 0 without a checkpoint, no segment may be missing, and
//! each must contain its predecessor's epoch.
//!
//! Recovery reads these segments and their records in order, up to the first invalid record:
//! - If another segment follows, the invalid record was synced, and opening fails with
//!   [`OpenError::Corrupt`].
//! - In the last segment, opening fails if the `synced_upto` of a later valid record shows that the
//!   invalid record was synced.
//! - Otherwise the invalid record was never synced, nor reported as synced, and recovery discards
//!   it. It also erases later valid records, which were not synced either. Otherwise they could
//!   become valid again when the log reaches their offset.
//!
//! Wherever a single bit was flipped, recovery flips it back. With
//! [`Options::accepts_loss`], it also skips other damage and reports it, instead of failing: records,
//! the rest of a segment, or whole segments.
//!
//! After a process was killed, its last writes and file names may be only in the page cache. So
//! recovery syncs the directory and the last segment before it succeeds.
//!
//! Recovery cannot detect damage in the last synced batch if the power failed before the log wrote
//! another record. [`Log::mark`](crate::Log::mark) writes such a record when the log is idle.

use std::sync::Arc;

use bytes::Bytes;
use warren_consensus::{LogTerms, RecordId};

use crate::checkpoint::{self, Head, RestoredCheckpoint, Snapshot};
use crate::checkpoint_copy::{self, COPY_NAME};
use crate::disk::Disk;
use crate::folder::{Folder, Segment};
use crate::log::{LogError, Options};
use crate::segment::{LogPoint, Position, SEGMENT_HEADER_LEN, Tag, file_name};
use crate::segment_reader::SegmentReader;
use crate::sequence::RecordSequence;

mod records;
mod segments;

use records::{Replayed, erase_unsynced_records, later_records, visit_records};
use segments::open_segment;

pub use segments::{last_readable_record, owner_of_log, reader_of_segments};
pub(crate) use segments::{read_header, sequence_numbers};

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
        /// Term and index of the record. Records that a shard numbered in format version 1 have
        /// lower indexes than all later ones.
        id: RecordId,
        /// Position of the payload.
        position: Position,
        /// The payload.
        payload: Bytes,
    },
    /// Synced records that the disk does not return any more. See
    /// [`Options::accepts_loss`](crate::Options::accepts_loss).
    Damaged {
        /// Kind and shard of the record. `None`: its header is damaged, too, and further records can be
        /// lost with it.
        tag: Option<Tag>,
        /// Place of the payload, or of all lost records.
        position: Position,
        /// The bytes that the disk returns for the payload. Empty if there is no header.
        payload: Bytes,
    },
}

/// Errors from opening a log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Synced data is damaged or missing.
    #[error(
        "the log is damaged: {file} at byte {offset}: {reason}. This data was synced, so a crash cannot explain the \
         damage, and starting without it would lose confirmed messages. Copy the data directory, then restore a backup. \
         With an empty directory the broker starts without messages"
    )]
    Corrupt {
        /// The damaged file.
        file: String,
        /// Bytes from the start of the file.
        offset: u64,
        /// Description of the damage.
        reason: String,
    },
    /// The directory belongs to another cluster.
    #[error(
        "{file} belongs to cluster {found:032x}, and this node to cluster {expected:032x}: either the wrong volume is \
         mounted, or the member file beside the log was replaced"
    )]
    Foreign {
        /// The first file with a different owner.
        file: String,
        /// Owner of the file.
        found: u128,
        /// Owner in the options.
        expected: u128,
    },
    /// A newer version of this program wrote the directory.
    #[error(
        "{file} was written by a newer version of Warren ({reason}): start that version, or a newer one"
    )]
    Newer {
        /// The unsupported file.
        file: String,
        /// The unsupported part.
        reason: String,
    },
    /// The options contain an invalid segment length.
    #[error(
        "a segment length of {len} bytes is invalid: it must be a multiple of 4096 bytes, above 4096 and at most 1 GiB"
    )]
    SegmentLen {
        /// The length in the options, in bytes.
        len: u32,
    },
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] LogError),
}

/// The start of a log without a checkpoint.
const ORIGIN: LogPoint = LogPoint {
    segment: 0,
    offset: SEGMENT_HEADER_LEN,
};

/// The opened log: its directory and the end of its last segment.
pub(crate) struct RecoveredLog<D: Disk> {
    pub(crate) folder: Folder<D>,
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
    mut visit: impl FnMut(Recovered),
) -> Result<RecoveredLog<D>, OpenError> {
    let (folder, names) = Folder::open(disk, options)?;
    // A killed process may have left file names that are not durable yet. All later steps rely on
    // them.
    folder
        .disk
        .sync_dir()
        .map_err(LogError::io("sync", "the log directory"))?;
    let sequence = sequence_numbers(&names);
    let has = |file| names.iter().any(|name| name == file);
    if has(COPY_NAME) && !options.accepts_loss {
        folder.remove(COPY_NAME)?;
    }
    let has_checkpoint = has(checkpoint::FILE_NAME) || (has(COPY_NAME) && options.accepts_loss);
    if !has_checkpoint {
        match sequence.first() {
            None => return create_log(folder, options),
            // Only the checkpoint lists the messages in these segments.
            Some(first) if *first > 0 => return Err(missing_checkpoint(*first)),
            Some(_) => {}
        }
        return replay(folder, options, None, &sequence, visit);
    }
    let head = restore(&folder, options, &sequence, &mut visit)?;
    let first = sequence.partition_point(|seq| *seq < head.replay_from.segment);
    let (older, replayed) = sequence.split_at(first);
    let found = replay(folder, options, Some(&head), replayed, visit)?;
    delete_obsolete_segments(&found.folder, older)?;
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

fn create_log<D: Disk>(folder: Folder<D>, options: &Options) -> Result<RecoveredLog<D>, OpenError> {
    let segment = folder.create_segment(&options.first_header())?;
    Ok(RecoveredLog {
        folder,
        segment,
        tail: SEGMENT_HEADER_LEN,
        records: RecordSequence::new(LogTerms::default()),
        replayed: 0,
    })
}

/// Reads the checkpoint, opens the older segments that it retains and visits its snapshots.
fn restore<D: Disk>(
    folder: &Folder<D>,
    options: &Options,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<Head, OpenError> {
    let restored = if options.accepts_loss {
        checkpoint_copy::read(&folder.disk)?
    } else {
        checkpoint::read(&folder.disk)?
    };
    let previous = restored.previous()?;
    let RestoredCheckpoint {
        mut head,
        snapshots,
        len,
    } = restored;
    if head.previous.is_some() {
        check_cluster(checkpoint::FILE_NAME, head.cluster_id, options)?;
    }
    head.previous = Some(previous);
    open_older_segments(folder, options, &head, sequence, visit)?;
    folder.set_checkpoint(&mut folder.checkpoints(), head.checkpoint(len));
    snapshots
        .into_iter()
        .map(Recovered::Snapshot)
        .for_each(visit);
    Ok(head)
}

/// Opens the segments before the replay position that the checkpoint retains or keeps for
/// followers.
fn open_older_segments<D: Disk>(
    folder: &Folder<D>,
    options: &Options,
    head: &Head,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    for (seq, epoch) in &head.retained {
        if let Err(error) = open_retained_segment(folder, options, *seq, *epoch, sequence) {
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
        // Followers can also copy a checkpoint, so the log does not need these segments.
        if let Ok((header, file)) = open_segment(folder, *seq, options) {
            folder.insert(Segment::new(&header, file));
        }
    }
    Ok(())
}

fn open_retained_segment<D: Disk>(
    folder: &Folder<D>,
    options: &Options,
    seq: u32,
    epoch: u64,
    sequence: &[u32],
) -> Result<(), OpenError> {
    if sequence.binary_search(&seq).is_err() {
        let reason = "the file is missing, but the checkpoint needs it";
        return Err(corrupt(seq, 0, reason));
    }
    let (header, file) = open_segment(folder, seq, options)?;
    check_epoch(seq, header.epoch, epoch)?;
    folder.insert(Segment::new(&header, file));
    Ok(())
}

/// Reports a segment that cannot be read, or returns the error if the log must not lose records.
fn report_lost_segment(
    options: &Options,
    segment: u32,
    error: OpenError,
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    if !options.accepts_loss || !matches!(error, OpenError::Corrupt { .. }) {
        return Err(error);
    }
    visit(Recovered::Damaged {
        tag: None,
        position: Position {
            segment,
            offset: 0,
            len: options.segment_len,
        },
        payload: Bytes::new(),
    });
    Ok(())
}

/// Deletes older segments that the checkpoint does not keep. They remain if the process crashed
/// before it deleted them.
fn delete_obsolete_segments<D: Disk>(folder: &Folder<D>, older: &[u32]) -> Result<(), LogError> {
    for seq in older {
        if folder.segment(*seq).is_none() {
            folder.remove(&file_name(*seq))?;
        }
    }
    Ok(())
}

/// Reads all records from the checkpoint on, or all records without one. `sequence` has the
/// segments from there on.
fn replay<D: Disk>(
    folder: Folder<D>,
    options: &Options,
    head: Option<&Head>,
    sequence: &[u32],
    mut visit: impl FnMut(Recovered),
) -> Result<RecoveredLog<D>, OpenError> {
    let start = head.map_or(ORIGIN, |head| head.replay_from);
    check_complete(options, start.segment, sequence, &mut visit)?;
    open_replayed_segments(&folder, options, head, sequence, &mut visit)?;
    if !options.accepts_loss {
        check_length(&folder)?;
    }
    let mut replayed = Replayed::new(earlier_terms(&folder, head)?);
    replayed.accepts_loss = options.accepts_loss;
    let mut end = visit_records(&folder, start, &mut replayed, &mut visit)?;
    let last = replayed.records.last();
    if last < options.required {
        let reason = format!(
            "the log ends with record {last}, but must contain {}",
            options.required
        );
        return Err(corrupt(end.segment, end.offset, reason));
    }

    if options.accepts_loss && folder.segment(end.segment).is_none() {
        end = begin_after_lost_segments(&folder, options, sequence, &replayed)?;
    }
    prepare_last_segment(folder, end, replayed)
}

/// Opens the segments from the replay position on, and checks that they belong to one log.
fn open_replayed_segments<D: Disk>(
    folder: &Folder<D>,
    options: &Options,
    head: Option<&Head>,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    let mut before = None;
    for &seq in sequence {
        let opened = open_segment(folder, seq, options).and_then(|(header, file)| {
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
                folder.insert(Segment::new(&header, file));
            }
            Err(error) => report_lost_segment(options, seq, error, visit)?,
        }
    }
    Ok(())
}

/// Checks that the last segment has its whole length. Without its last records, the log would look like an older one.
fn check_length<D: Disk>(folder: &Folder<D>) -> Result<(), OpenError> {
    let Some(last) = folder.segments().pop() else {
        return Ok(());
    };
    let len = folder
        .disk
        .len(&last.file)
        .map_err(LogError::io("read the length of", &file_name(last.seq)))?;
    if len >= last.len.into() {
        return Ok(());
    }
    let reason = format!("the file ends here, but must have {} bytes", last.len);
    Err(corrupt(last.seq, len as u32, reason))
}

/// Returns the terms of the records before the checkpoint's replay position.
fn earlier_terms<D: Disk>(folder: &Folder<D>, head: Option<&Head>) -> Result<LogTerms, LogError> {
    let Some(head) = head else {
        return Ok(LogTerms::default());
    };
    let previous = head.previous.unwrap_or_default();
    // Only followers need them, and reading them takes time.
    match head.kept_from {
        Some(_) => folder.terms_until(previous),
        None => Ok(LogTerms::new(previous)),
    }
}

/// Visits the content of a log that is open and synced. Returns the records that it has visited.
pub(crate) fn replay_open_log<D: Disk>(
    folder: &Folder<D>,
    mut visit: impl FnMut(Recovered),
) -> Result<Replayed, OpenError> {
    // No other thread may delete segments meanwhile.
    let checkpoints = folder.checkpoints();
    let mut start = ORIGIN;
    let mut previous = RecordId::default();
    if checkpoints.last.is_some() {
        let restored = checkpoint::read(&folder.disk)?;
        previous = restored.previous()?;
        start = restored.head.replay_from;
        restored
            .snapshots
            .into_iter()
            .map(Recovered::Snapshot)
            .for_each(&mut visit);
    }
    let mut replayed = Replayed::new(LogTerms::new(previous));
    replayed.end = Some(folder.ends().written.point);
    replayed.accepts_loss = folder.has_checkpoint_copy;
    visit_records(folder, start, &mut replayed, &mut visit)?;
    Ok(replayed)
}

/// Checks that no segment from `first` on is missing.
fn check_complete(
    options: &Options,
    first: u32,
    sequence: &[u32],
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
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
        return Err(corrupt(first, 0, reason));
    }
    Ok(())
}

fn check_epoch(seq: u32, found: u64, expected: u64) -> Result<(), OpenError> {
    if found == expected {
        return Ok(());
    }
    let reason = "it belongs to another log, because its epoch does not match";
    Err(corrupt(seq, 0, reason))
}

fn corrupt(seq: u32, offset: u32, reason: impl Into<String>) -> OpenError {
    OpenError::Corrupt {
        file: file_name(seq),
        offset: offset.into(),
        reason: reason.into(),
    }
}

/// Begins a new segment behind all others, because none of them can be read.
fn begin_after_lost_segments<D: Disk>(
    folder: &Folder<D>,
    options: &Options,
    sequence: &[u32],
    replayed: &Replayed,
) -> Result<LogPoint, OpenError> {
    let last = sequence.last().copied().unwrap_or_default();
    let seq = last.checked_add(1).ok_or(LogError::NumbersUsedUp)?;
    folder.create_segment(&options.header(seq, 0, replayed.records.last(), 0))?;
    Ok(LogPoint {
        segment: seq,
        offset: SEGMENT_HEADER_LEN,
    })
}

/// Truncates and syncs the last segment, so that the log can append to it.
fn prepare_last_segment<D: Disk>(
    folder: Folder<D>,
    end: LogPoint,
    replayed: Replayed,
) -> Result<RecoveredLog<D>, OpenError> {
    let segment = folder
        .segment(end.segment)
        .ok_or_else(|| corrupt(end.segment, 0, "the file is missing"))?;
    if !replayed.records.is_sealed() {
        let unsynced = match replayed.unsynced {
            Some(unsynced) => unsynced,
            None => later_records(&mut SegmentReader::new(&folder.disk, &segment), end.offset)?,
        };
        erase_unsynced_records(&folder.disk, &segment, end.offset, &unsynced)?;
    }
    folder
        .disk
        .sync_data(&segment.file)
        .map_err(LogError::io("sync", &file_name(segment.seq)))?;
    Ok(RecoveredLog {
        folder,
        segment,
        tail: end.offset,
        records: replayed.records,
        replayed: replayed.len,
    })
}

fn check_cluster(file: &str, found: u128, options: &Options) -> Result<(), OpenError> {
    let expected = options.cluster_id;
    if found == expected {
        return Ok(());
    }
    Err(OpenError::Foreign {
        file: file.to_owned(),
        found,
        expected,
    })
}
