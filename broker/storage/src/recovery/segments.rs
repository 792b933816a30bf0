//! Opens the files of segments, and repairs their headers.

use std::sync::Arc;

use warren_consensus::RecordId;

use super::records::later_records;
use super::{OpenError, check_cluster, corrupt};
use crate::bit_flip;
use crate::disk::{Disk, Files, write_synced};
use crate::folder::{Folder, Segment};
use crate::log::{LogError, Options};
use crate::reader::LogReader;
use crate::segment::{
    HeaderError, Kind, LogPoint, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN,
    SEGMENT_VERSION, SegmentHeader, SegmentHeaderBytes, file_name, parse_file_name,
};
use crate::segment_reader::{SegmentReader, is_bad_sector};

/// Returns the sequence numbers of the segment files, in ascending order.
pub(crate) fn sequence_numbers(names: &[String]) -> Vec<u32> {
    let mut sequence: Vec<u32> = names
        .iter()
        .filter_map(|name| parse_file_name(name))
        .collect();
    sequence.sort_unstable();
    sequence
}

/// Returns the id of the cluster that owns a log, or `None` if there is no readable segment.
///
/// # Errors
/// The disk fails.
pub fn owner_of_log<D: Disk>(disk: &D) -> Result<Option<u128>, LogError> {
    let names = disk
        .list()
        .map_err(LogError::io("list the files of", "the log directory"))?;
    for seq in sequence_numbers(&names) {
        match read_header(disk, seq) {
            Ok((header, _)) => return Ok(Some(header.cluster_id)),
            Err(OpenError::Disk(error)) => return Err(error),
            Err(_) => {}
        }
    }
    Ok(None)
}

/// Returns the last readable record of a log that cannot be opened. Returns `None` if an unknown number of records can
/// follow it, because the last segment is too short or has no readable header.
///
/// # Errors
/// The disk fails.
pub fn last_readable_record<D: Disk>(disk: &D) -> Result<Option<RecordId>, LogError> {
    let names = disk
        .list()
        .map_err(LogError::io("list the files of", "the log directory"))?;
    let Some(seq) = sequence_numbers(&names).pop() else {
        return Ok(None);
    };
    let (header, file) = match read_header(disk, seq) {
        Ok(opened) => opened,
        Err(OpenError::Disk(error)) => return Err(error),
        Err(_) => return Ok(None),
    };
    let segment = Segment::new(&header, file);
    let len = disk.len(&segment.file);
    if len.map_err(LogError::io("read the length of", &file_name(seq)))? < segment.len.into() {
        return Ok(None);
    }
    match last_of_segment(disk, &segment) {
        Err(OpenError::Disk(error)) => Err(error),
        last => Ok(last.ok().flatten()),
    }
}

/// Returns the last readable record of the last segment, or `None` if that is a seal, so that another segment is missing.
///
/// Like recovery, the search ends at an invalid record that was never synced. If a synced record is damaged, later invalid
/// records may be damaged, too. The search then continues to the last header.
fn last_of_segment<D: Disk>(
    disk: &D,
    segment: &Segment<D::File>,
) -> Result<Option<RecordId>, OpenError> {
    let mut segment_reader = SegmentReader::new(disk, segment);
    let mut last = Some(segment.previous);
    let mut offset = SEGMENT_HEADER_LEN;
    let mut is_damaged = false;
    while let Some((at, header)) = segment_reader.next_header(offset)? {
        if !is_damaged && (at > offset || !has_payload(&mut segment_reader, at, &header)?) {
            if later_records(&mut segment_reader, offset)?.synced_upto <= offset {
                break;
            }
            is_damaged = true;
        }
        last = (header.tag.kind != Kind::Seal).then_some(header.id);
        offset = at + header.record_len() as u32;
    }
    Ok(last)
}

/// Returns whether the payload of the record at `offset` matches its checksum, apart from a flipped bit.
fn has_payload<F: Files>(
    segment_reader: &mut SegmentReader<'_, F>,
    offset: u32,
    header: &RecordHeader,
) -> Result<bool, OpenError> {
    let payload = segment_reader.bytes(offset + RECORD_HEADER_LEN, header.len)?;
    Ok(crc32c::crc32c(&payload) == header.crc_payload
        || bit_flip::repair(&mut payload.to_vec(), header.crc_payload).is_some())
}

/// Returns a reader for the segments of a log that gets no further records, even if its recovery fails. Other nodes can
/// request [intact records](LogReader::intact_records) from it.
///
/// # Errors
/// The disk fails.
pub fn reader_of_segments<D: Disk>(disk: D, options: &Options) -> Result<LogReader<D>, LogError> {
    let (folder, names) = Folder::open(disk, options)?;
    for seq in sequence_numbers(&names) {
        match open_segment(&folder, seq, options) {
            Ok((header, file)) => _ = folder.insert(Segment::new(&header, file)),
            Err(OpenError::Disk(error)) => return Err(error),
            Err(_) => {}
        }
    }
    // The end is unknown, so only checksums and ids show which records exist.
    folder.ends().written.point = LogPoint {
        segment: u32::MAX,
        offset: u32::MAX,
    };
    Ok(LogReader::new(Arc::new(folder)))
}

pub(super) fn open_segment<D: Disk>(
    folder: &Folder<D>,
    seq: u32,
    options: &Options,
) -> Result<(SegmentHeader, D::File), OpenError> {
    let (header, file) = match read_header(&folder.disk, seq) {
        Err(OpenError::Corrupt { .. }) => repair_header(folder, seq)?,
        opened => opened?,
    };
    if header.version == SEGMENT_VERSION {
        check_cluster(&file_name(seq), header.cluster_id, options)?;
    }
    Ok((header, file))
}

/// Writes the header of a segment again, if a part of it is intact.
fn repair_header<D: Disk>(
    folder: &Folder<D>,
    seq: u32,
) -> Result<(SegmentHeader, D::File), OpenError> {
    let (bytes, file) = read_header_bytes(&folder.disk, seq)?;
    if let Ok(header) = SegmentHeader::decode_damaged(&bytes) {
        write_synced(&folder.disk, &file, &header.encode(), 0)
            .map_err(LogError::io("repair", &file_name(seq)))?;
        folder.bit_repairs.add();
    }
    read_header(&folder.disk, seq)
}

/// Opens a segment's file and verifies its header.
pub(crate) fn read_header<F: Files>(
    files: &F,
    seq: u32,
) -> Result<(SegmentHeader, F::File), OpenError> {
    let name = file_name(seq);
    let (bytes, file) = read_header_bytes(files, seq)?;
    let header = match SegmentHeader::decode(&bytes) {
        Ok(header) => header,
        Err(error @ HeaderError::Version(_)) => {
            return Err(OpenError::Newer {
                file: name,
                reason: error.to_string(),
            });
        }
        Err(error) => return Err(corrupt(seq, 0, error.to_string())),
    };
    if header.seq != seq {
        let reason = format!("its header is from {}", file_name(header.seq));
        return Err(corrupt(seq, 0, reason));
    }
    Ok((header, file))
}

fn read_header_bytes<F: Files>(
    files: &F,
    seq: u32,
) -> Result<(SegmentHeaderBytes, F::File), LogError> {
    let name = file_name(seq);
    let file = files.open(&name).map_err(LogError::io("open", &name))?;
    let mut bytes = [0; SEGMENT_HEADER_LEN as usize];
    match files.read_at(&file, &mut bytes, 0) {
        // Zeros do not match the header's checksum.
        Err(error) if is_bad_sector(&error) => bytes.fill(0),
        read => read.map_err(LogError::io("read", &name))?,
    }
    Ok((bytes, file))
}
