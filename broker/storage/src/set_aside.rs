//! Keeps records that a node has to remove from its log, although they may be the last copy of confirmed messages.
//!
//! The files stay in the log directory until a person deletes them. The log never reads or deletes them.
//!
//! | files | content |
//! | --- | --- |
//! | `set-aside-<first index>-<last index>-term-<last term>.wal-<seq>` | records from the end of a log, at their places in short segments |
//! | `set-aside-log-<number>.<file>` | all files of a log |
//!
//! The part before the dot is the *name* of the records.

use std::collections::BTreeSet;
use std::io;

use warren_consensus::RecordId;

use crate::directory::Directory;
use crate::disk::{Disk, Files, is_no_space, write_synced};
use crate::error::{LogError, OpenError};
use crate::log::Log;
use crate::log_files::{is_local_file, is_log_file, is_unused_file};
use crate::recovery::{Recovered, read_header_of};
use crate::segment::{
    Kind, Position, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, Segment, SegmentHeader,
    SegmentReader, file_name, parse_file_name, stamp,
};
use crate::synced_end;

const PREFIX: &str = "set-aside-";

/// The last file of a log that was set aside completely. It has no content.
const COMPLETE: &str = "complete";

/// Number of bytes that are written between two syncs.
const STEP: u32 = 1 << 20;

impl<D: Disk> Log<D> {
    /// Copies the records behind `after` to files of their own, durably, and returns their name. Call this before a
    /// [`cut`](Self::cut). Repeating it after a crash completes the same files.
    ///
    /// # Errors
    /// After [`LogError::NoSpace`] the log is unchanged, and the caller may retry.
    pub fn set_aside(&mut self, after: RecordId) -> Result<String, LogError> {
        self.sync()?;
        let last = self.last();
        let first = after.index + 1;
        let name = format!("{PREFIX}{first}-{}-term-{}", last.index, last.term);
        let directory = self.directory();
        let existing = directory
            .disk
            .list()
            .map_err(LogError::io("list the files of", "the log directory"))?;
        let end = directory.ends().written.point;
        for segment in directory.segments().iter().rev() {
            let target = format!("{name}.{}", file_name(segment.seq));
            // A file gets this name only when it is complete, so a repeated call can skip it.
            if !existing.contains(&target) {
                let used = if segment.seq == end.segment {
                    end.offset
                } else {
                    segment.len
                };
                copy_records(directory, segment, used, after, &target)?;
            }
            if segment.previous.index <= after.index {
                break;
            }
        }
        directory.sync_name(&name)?;
        Ok(name)
    }
}

/// Writes the records behind `after` from the first `used` bytes of a segment to the file `target`.
fn copy_records<D: Disk>(
    directory: &Directory<D>,
    segment: &Segment<D::File>,
    used: u32,
    after: RecordId,
    target: &str,
) -> Result<(), LogError> {
    let mut segment_reader = SegmentReader::new(&directory.disk, segment);
    let mut records = record_headers(&mut segment_reader, used).map_err(read_error)?;
    records.retain(|(_, record)| record.id.index > after.index);
    let (Some((start, _)), Some((last_offset, last))) = (records.first(), records.last()) else {
        return Ok(());
    };
    let end = last_offset + last.record_len() as u32;
    let header = SegmentHeader {
        segment_len: end.next_multiple_of(4096),
        previous: segment.previous.max(after),
        ..segment.header()
    };
    let unfinished = directory.unfinished_name();
    let write_error = |source| directory.creation_error(&unfinished, "write", target, source);
    let file = directory
        .create_with_reserve(&unfinished, header.segment_len.into())
        .map_err(write_error)?;
    write_synced(&directory.disk, &file, &header.encode(), 0).map_err(write_error)?;
    // The records keep their offsets, because their checksums and those of their messages depend on them.
    for offset in (*start..end).step_by(STEP as usize) {
        let bytes = segment_reader
            .bytes(offset, STEP.min(end - offset))
            .map_err(read_error)?;
        write_synced(&directory.disk, &file, &bytes, offset.into()).map_err(write_error)?;
    }
    directory
        .disk
        .rename(&unfinished, target)
        .map_err(write_error)
}

/// Returns the offsets and headers of the readable records in the first `used` bytes of a segment.
fn record_headers<F: Files>(
    segment_reader: &mut SegmentReader<'_, F>,
    used: u32,
) -> Result<Vec<(u32, RecordHeader)>, OpenError> {
    let mut records = Vec::new();
    let mut offset = SEGMENT_HEADER_LEN;
    while offset < used
        && let Some((at, header)) = segment_reader.next_header(offset)?
    {
        records.push((at, header));
        if header.tag.kind == Kind::Seal {
            break;
        }
        offset = at + header.record_len() as u32;
    }
    Ok(records)
}

fn read_error(error: OpenError) -> LogError {
    match error {
        OpenError::Disk(error) => error,
        other => LogError::io("read", "the log")(io::Error::other(other)),
    }
}

/// Renames all files of a log that is not open, so that `disk` has no log afterwards, as after
/// [`remove_log`](crate::remove_log). Returns their name, or `None` if there was no log.
///
/// Repeating it after a crash continues with the same name. The files keep their space on the volume.
///
/// # Errors
/// The disk fails.
pub fn set_aside_log(disk: &impl Disk) -> io::Result<Option<String>> {
    let existing = disk.list()?;
    for file in existing.iter().filter(|file| is_unused_file(file)) {
        disk.remove(file)?;
    }
    let mut files: Vec<&str> = existing.iter().map(String::as_str).collect();
    files.retain(|file| is_log_file(file) || is_local_file(file));
    if files.is_empty() {
        disk.sync_dir()?;
        return Ok(None);
    }
    // While the synced end remains, the rest of the log cannot pass for a whole one.
    files.sort_unstable_by_key(|file| (*file == synced_end::FILE_NAME, *file));
    let name = name_for_log(&existing, &files);
    for file in files {
        disk.rename(file, &format!("{name}.{file}"))?;
    }
    match disk.create(&format!("{name}.{COMPLETE}"), 1) {
        // Without this file, the next log may get the same name. It still replaces no file.
        Err(error) if is_no_space(&error) => {}
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    disk.sync_dir()?;
    Ok(Some(name))
}

/// Returns the first name that has no complete log, and none of these `files`.
fn name_for_log(existing: &[String], files: &[&str]) -> String {
    let mut number = 1;
    loop {
        let name = format!("{PREFIX}log-{number}");
        let is_taken = files
            .iter()
            .chain([&COMPLETE])
            .any(|file| existing.contains(&format!("{name}.{file}")));
        if !is_taken {
            return name;
        }
        number += 1;
    }
}

/// Returns the names of all records that were set aside, in alphabetical order. Deleting the files `<name>.*` removes a name.
///
/// # Errors
/// The directory cannot be read.
pub fn set_aside_names(files: &impl Files) -> io::Result<Vec<String>> {
    let mut names = BTreeSet::new();
    for file in files.list()? {
        if let Some((name, _)) = file.split_once('.')
            && name.starts_with(PREFIX)
        {
            names.insert(name.to_owned());
        }
    }
    Ok(names.into_iter().collect())
}

/// Visits the records that were set aside with this `name`, in their order. A record that does not match its checksum is
/// [`Recovered::Damaged`], and so is a segment without a readable header.
///
/// # Errors
/// The disk fails, or another version wrote the files.
pub fn read_set_aside<F: Files>(
    files: &F,
    name: &str,
    mut visit: impl FnMut(Recovered),
) -> Result<(), OpenError> {
    let mut existing = files
        .list()
        .map_err(LogError::io("list the files of", "the log directory"))?;
    existing.sort_unstable();
    let prefix = format!("{name}.");
    for file in existing {
        let Some(seq) = file.strip_prefix(&prefix).and_then(parse_file_name) else {
            continue;
        };
        match read_header_of(files, &file, seq) {
            Ok((header, file)) => visit_records(files, &Segment::new(&header, file), &mut visit)?,
            Err(OpenError::Corrupt { .. }) => visit(Recovered::lost(seq, 0, 0)),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn visit_records<F: Files>(
    files: &F,
    segment: &Segment<F::File>,
    visit: &mut impl FnMut(Recovered),
) -> Result<(), OpenError> {
    let mut segment_reader = SegmentReader::new(files, segment);
    let mut end = SEGMENT_HEADER_LEN;
    let mut last = segment.previous;
    for (offset, header) in record_headers(&mut segment_reader, segment.len)? {
        if header.check_order(last).is_err() {
            visit(Recovered::lost(segment.seq, end, offset - end));
        }
        end = offset + header.record_len() as u32;
        last = header.id;
        let position = Position {
            segment: segment.seq,
            offset: offset + RECORD_HEADER_LEN,
            len: header.len,
        };
        let payload = segment_reader.bytes(position.offset, position.len)?;
        let stamp = stamp(segment.epoch, header.id.term);
        if crc32c::crc32c(&payload) != header.crc_payload {
            visit(Recovered::Damaged {
                tag: Some(header.tag),
                position,
                stamp,
                payload,
            });
        } else if !header.tag.kind.is_internal() {
            visit(Recovered::Record {
                tag: header.tag,
                id: header.id,
                position,
                stamp,
                payload,
            });
        }
    }
    Ok(())
}
