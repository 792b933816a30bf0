//! Quarantines records that a node must remove from its log or can't replay, but that may be the
//! last copy of confirmed messages.
//!
//! The files stay in the log directory until an administrator deletes them. Recovery and retention
//! ignore them.
//!
//! | files | content |
//! | --- | --- |
//! | `quarantined-<first index>-<last index>-term-<last term>.wal-<seq>` | a truncated log tail or a single record, at the original offsets in shortened segments |
//! | `quarantined-log-<number>.<file>` | a whole log |
//!
//! The part before the dot is the *name* of the quarantined set.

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

const PREFIX: &str = "quarantined-";

/// Suffix of the marker file that is created once a whole log has been quarantined.
const COMPLETE: &str = "complete";

/// Bytes written between syncs.
const STEP: u32 = 1 << 20;

impl<D: Disk> Log<D> {
    /// Durably copies all records following `after` to quarantine files, and returns the name of
    /// the set. Call this before [`cut`](Self::cut). Calling it again after a crash completes the
    /// same files.
    ///
    /// # Errors
    /// After [`LogError::NoSpace`] the log is unchanged, and the caller may retry.
    pub fn quarantine(&mut self, after: RecordId) -> Result<String, LogError> {
        self.quarantine_range(after, self.last())
    }

    /// Like [`Self::quarantine`], for a single record that stays in the log.
    ///
    /// # Errors
    /// After [`LogError::NoSpace`] the log is unchanged, and the caller may retry.
    pub fn quarantine_record(&mut self, id: RecordId) -> Result<String, LogError> {
        let index = id.index.saturating_sub(1);
        self.quarantine_range(RecordId { index, ..id }, id)
    }

    fn quarantine_range(&mut self, after: RecordId, last: RecordId) -> Result<String, LogError> {
        self.sync()?;
        let first = after.index + 1;
        let name = format!("{PREFIX}{first}-{}-term-{}", last.index, last.term);
        let directory = self.directory();
        let existing = directory.disk.list().map_err(LogError::io(
            "list the files of",
            "the message log directory",
        ))?;
        let end = directory.ends().written.point;
        for segment in directory.segments().iter().rev() {
            let target = format!("{name}.{}", file_name(segment.seq));
            // Files are renamed into place only when complete, so a retry can skip existing ones.
            if segment.previous.index < last.index && !existing.contains(&target) {
                let used = if segment.seq == end.segment {
                    end.offset
                } else {
                    segment.len
                };
                copy_records(directory, segment, used, after, last.index, &target)?;
            }
            if segment.previous.index <= after.index {
                break;
            }
        }
        directory.sync_name(&name)?;
        Ok(name)
    }
}

/// Copies the records following `after`, up to index `until`, in the first `used` bytes of a
/// segment to the file `target`.
fn copy_records<D: Disk>(
    directory: &Directory<D>,
    segment: &Segment<D::File>,
    used: u32,
    after: RecordId,
    until: u64,
    target: &str,
) -> Result<(), LogError> {
    let mut segment_reader = SegmentReader::new(&directory.disk, segment);
    let mut records = record_headers(&mut segment_reader, used).map_err(read_error)?;
    records.retain(|(_, record)| (after.index + 1..=until).contains(&record.id.index));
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
        other => LogError::io("read", "the message log")(io::Error::other(other)),
    }
}

/// Quarantines a closed log by renaming all of its files, which leaves `disk` without a log as
/// [`remove_log`](crate::remove_log) does. Returns the name of the set, or `None` if there was no
/// log.
///
/// Calling it again after a crash continues with the same name. The files still take up space on
/// the volume.
///
/// # Errors
/// A disk operation fails.
pub fn quarantine_log(disk: &impl Disk) -> io::Result<Option<String>> {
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
    // Rename `synced-end` last, so that a partly moved log can't be mistaken for a complete one.
    files.sort_unstable_by_key(|file| (*file == synced_end::FILE_NAME, *file));
    let name = name_for_log(&existing, &files);
    for file in files {
        disk.rename(file, &format!("{name}.{file}"))?;
    }
    match disk.create(&format!("{name}.{COMPLETE}"), 1) {
        // Without the marker, the next quarantined log may get the same name, but it will never
        // overwrite a file.
        Err(error) if is_no_space(&error) => {}
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    disk.sync_dir()?;
    Ok(Some(name))
}

/// Returns the first name that is not marked complete and doesn't collide with any of `files`.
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

/// Returns the names of all quarantined sets, in alphabetical order. To remove a set, delete the
/// files `<name>.*`.
///
/// # Errors
/// The directory cannot be read.
pub fn quarantined_names(files: &impl Files) -> io::Result<Vec<String>> {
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

/// Visits the records of the quarantined set `name` in log order. Corrupt records and segments
/// without a readable header are reported as [`Recovered::Corrupt`].
///
/// # Errors
/// A disk operation fails, or another version wrote the files.
pub fn read_quarantined<F: Files>(
    files: &F,
    name: &str,
    mut visit: impl FnMut(Recovered),
) -> Result<(), OpenError> {
    let mut existing = files.list().map_err(LogError::io(
        "list the files of",
        "the message log directory",
    ))?;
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
            visit(Recovered::Corrupt {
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
