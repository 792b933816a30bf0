//! Opens segment files and repairs their headers. Also reads logs that fail recovery.

use std::sync::Arc;

use warren_consensus::RecordId;

use super::records::later_records;
use super::{check_cluster, corrupt};
use crate::checkpoint::CheckpointReader;
use crate::directory::Directory;
use crate::disk::{Disk, Files, read_around_bad_sectors, write_synced};
use crate::error::{LogError, OpenError};
use crate::options::Options;
use crate::reader::LogReader;
use crate::segment::{
    HEADER_COPY_LEN, HeaderCopy, HeaderError, Kind, LogPoint, SEGMENT_HEADER_LEN, Segment,
    SegmentHeader, SegmentReader, file_name, parse_file_name,
};
use crate::synced_end::SyncedEnd;

/// Offsets of the two copies of a segment's header.
const COPY_OFFSETS: [u64; 2] = [0, HEADER_COPY_LEN as u64];

/// Placeholder for the end of a log that has not been recovered.
pub(crate) const UNKNOWN_END: LogPoint = LogPoint {
    segment: u32::MAX,
    offset: u32::MAX,
};

/// Returns the sequence numbers of the segment files, in ascending order.
pub(crate) fn sequence_numbers(names: &[String]) -> Vec<u32> {
    let mut sequence: Vec<u32> = names
        .iter()
        .filter_map(|name| parse_file_name(name))
        .collect();
    sequence.sort_unstable();
    sequence
}

/// Returns the ID of the cluster that owns a log, or `None` if there is no readable segment.
///
/// # Errors
/// A disk operation fails.
pub fn owner_of_log<D: Disk>(disk: &D) -> Result<Option<u128>, LogError> {
    let names = disk.list().map_err(LogError::io(
        "list the files of",
        "the message log directory",
    ))?;
    for seq in sequence_numbers(&names) {
        match read_header(disk, seq) {
            Ok((header, _)) => return Ok(Some(header.cluster_id)),
            Err(OpenError::Disk(error)) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Returns whether a segment or the checkpoint belongs to this cluster.
pub(super) fn has_file_of<D: Disk>(disk: &D, cluster_id: u128) -> Result<bool, LogError> {
    let names = disk.list().map_err(LogError::io(
        "list the files of",
        "the message log directory",
    ))?;
    if CheckpointReader::open(disk).is_ok_and(|reader| reader.head.cluster_id == cluster_id) {
        return Ok(true);
    }
    Ok(sequence_numbers(&names)
        .into_iter()
        .any(|seq| owner_of_segment(disk, seq) == Some(cluster_id)))
}

fn owner_of_segment<D: Disk>(disk: &D, seq: u32) -> Option<u128> {
    let (header, _) = read_header(disk, seq).ok()?;
    Some(header.cluster_id)
}

/// Returns the last record of a log that fails to open: the last readable one, or the
/// [last synced](crate::synced_end) one if that is later. Returns `None` if the last segment is
/// missing or truncated, has no readable header, or may belong to another cluster.
///
/// # Errors
/// A disk operation fails.
pub fn last_readable_record<D: Disk>(disk: &D) -> Result<Option<RecordId>, LogError> {
    let names = disk.list().map_err(LogError::io(
        "list the files of",
        "the message log directory",
    ))?;
    let mut sequence = sequence_numbers(&names);
    let Some(seq) = sequence.pop() else {
        return Ok(None);
    };
    let synced = SyncedEnd::read(disk)?;
    // The log has synced records in a later segment, whose file is missing.
    if synced.segment().is_some_and(|synced| synced > seq) {
        return Ok(None);
    }
    let (header, file) = match read_header(disk, seq) {
        Ok(opened) => opened,
        Err(OpenError::Disk(error)) => return Err(error),
        Err(_) => return Ok(None),
    };
    let mut owners = sequence
        .iter()
        .filter_map(|seq| owner_of_segment(disk, *seq))
        .peekable();
    if owners.peek().is_some() && owners.all(|owner| owner != header.cluster_id) {
        return Ok(None);
    }
    let segment = Segment::new(&header, file);
    let len = disk
        .len(&segment.file)
        .map_err(LogError::io("read the length of", &file_name(seq)))?;
    // The missing part of the file could have held any number of records.
    if len < segment.len.into() {
        return Ok(None);
    }
    let last = match last_of_segment(disk, &segment, synced.end.point) {
        Ok(Some(last)) => last,
        Err(OpenError::Disk(error)) => return Err(error),
        Ok(None) | Err(_) => return Ok(None),
    };
    if last.index < synced.end.last.index || last < synced.end.last {
        return Ok(Some(synced.end.last));
    }
    Ok(Some(last))
}

/// Returns the last readable record in the last segment, or `None` if it is a seal, since a later
/// segment may then be missing.
///
/// Like recovery, the scan stops at an invalid record that was never synced. Once it finds a
/// corrupt synced record, later invalid records may be corrupt too, so it continues to the last
/// readable header.
fn last_of_segment<D: Disk>(
    disk: &D,
    segment: &Segment<D::File>,
    synced: LogPoint,
) -> Result<Option<RecordId>, OpenError> {
    let mut segment_reader = SegmentReader::new(disk, segment);
    let mut last = Some(segment.previous);
    let mut offset = SEGMENT_HEADER_LEN;
    let mut is_corrupt = false;
    while let Some((at, header)) = segment_reader.next_header(offset)? {
        if !is_corrupt && (at > offset || segment_reader.record(at)?.is_none()) {
            let was_synced = segment.point(offset) < synced
                || later_records(&mut segment_reader, offset)?.synced_upto > offset;
            if !was_synced {
                break;
            }
            is_corrupt = true;
        }
        last = (header.tag.kind != Kind::Seal).then_some(header.id);
        offset = at + header.record_len() as u32;
    }
    Ok(last)
}

/// Opens a log's segments without running recovery, so that even a corrupt log can serve
/// [intact records](LogReader::intact_records) to its peers. Nothing may append to the log in the
/// meantime.
///
/// # Errors
/// A disk operation fails.
pub fn reader_of_segments<D: Disk>(disk: D, options: &Options) -> Result<LogReader<D>, LogError> {
    let (directory, names) = Directory::open(disk, options)?;
    for seq in sequence_numbers(&names) {
        match open_segment(&directory, seq, options) {
            Ok((header, file)) => {
                directory.insert(Segment::new(&header, file));
            }
            Err(OpenError::Disk(error)) => return Err(error),
            Err(_) => {}
        }
    }
    // The end is unknown, so only checksums and IDs show which records exist.
    directory.ends().written.point = UNKNOWN_END;
    Ok(LogReader::new(Arc::new(directory)))
}

pub(super) fn open_segment<D: Disk>(
    directory: &Directory<D>,
    seq: u32,
    options: &Options,
) -> Result<(SegmentHeader, D::File), OpenError> {
    let (header, file) = read_header(&directory.disk, seq)?;
    check_cluster(&directory.disk, &file_name(seq), header.cluster_id, options)?;
    repair_header(&directory.disk, &file, &header)?;
    Ok((header, file))
}

/// Overwrites each copy of the segment header that differs from `header`.
pub(crate) fn repair_header<D: Disk>(
    disk: &D,
    file: &D::File,
    header: &SegmentHeader,
) -> Result<(), LogError> {
    let intact = header.encode_copy();
    // Sync each copy before writing the next, so that a power cut can tear at most one.
    for offset in differing_copies(disk, file, header)? {
        write_synced(disk, file, &intact, offset)
            .map_err(LogError::io("repair", &file_name(header.seq)))?;
    }
    Ok(())
}

/// Returns the offsets of the header copies that differ from `header`.
pub(crate) fn differing_copies<F: Files>(
    files: &F,
    file: &F::File,
    header: &SegmentHeader,
) -> Result<Vec<u64>, LogError> {
    let intact = header.encode_copy();
    let mut offsets = Vec::new();
    for offset in COPY_OFFSETS {
        if read_copy(files, file, &file_name(header.seq), offset)? != *intact {
            offsets.push(offset);
        }
    }
    Ok(offsets)
}

/// Opens a segment's file, and returns the first intact copy of its header.
pub(crate) fn read_header<F: Files>(
    files: &F,
    seq: u32,
) -> Result<(SegmentHeader, F::File), OpenError> {
    read_header_of(files, &file_name(seq), seq)
}

/// Like [`read_header`], but reads segment `seq` from the file `name`.
pub(crate) fn read_header_of<F: Files>(
    files: &F,
    name: &str,
    seq: u32,
) -> Result<(SegmentHeader, F::File), OpenError> {
    let file = files.open(name).map_err(LogError::io("open", name))?;
    let mut other_version = None;
    let mut reason = HeaderError::Checksum.to_string();
    for offset in COPY_OFFSETS {
        match SegmentHeader::decode(&read_copy(files, &file, name, offset)?) {
            Ok(header) if header.seq == seq => return Ok((header, file)),
            Ok(header) => {
                reason = format!("the segment header belongs to {}", file_name(header.seq))
            }
            Err(error @ HeaderError::Version(_)) => other_version = Some(error),
            Err(error @ HeaderError::Length(_)) => reason = error.to_string(),
            Err(HeaderError::Checksum) => {}
        }
    }
    match other_version {
        Some(error) => Err(OpenError::Version {
            file: name.to_owned(),
            reason: error.to_string(),
        }),
        None => Err(corrupt(seq, 0, reason)),
    }
}

fn read_copy<F: Files>(
    files: &F,
    file: &F::File,
    name: &str,
    offset: u64,
) -> Result<HeaderCopy, LogError> {
    let mut bytes = [0; HEADER_COPY_LEN];
    read_around_bad_sectors(files, file, &mut bytes, offset).map_err(LogError::io("read", name))?;
    Ok(bytes)
}
