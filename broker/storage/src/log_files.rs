//! Copies all files of a log to another node, which then opens them like its own.
//!
//! The records in the copies claim that earlier ones were synced, so the receiver has to sync every
//! file before it opens the log. A crash can leave a part of the files. Then the receiver has to
//! [remove](remove_log) them and begin again.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;

use crate::checkpoint::copy::COPY_NAME;
use crate::directory::{Checkpoints, Directory};
use crate::disk::{Disk, Files, write_synced};
use crate::error::LogError;
use crate::retention::Retention;
use crate::segment::{Segment, file_name, parse_file_name};
use crate::{checkpoint, synced_end};

/// Number of bytes that are written between two syncs.
const STEP: usize = 1 << 20;

/// A file of a log as it was at one moment. Reading it returns its used part. It remains readable
/// after the log has deleted it.
pub struct LogFile<D: Disk> {
    name: String,
    len: u64,
    used: u64,
    offset: u64,
    directory: Arc<Directory<D>>,
    source: Source<D::File>,
}

enum Source<F> {
    Checkpoint(F),
    /// The log does not reuse the file of a segment that is in use.
    Segment(Arc<Segment<F>>),
}

impl<D: Disk> LogFile<D> {
    /// Returns the name of the file in the log directory.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the length of the file, in bytes.
    pub fn file_len(&self) -> u64 {
        self.len
    }

    /// Returns the length of the used part, in bytes. The rest of the file has no records.
    pub fn used_len(&self) -> u64 {
        self.used
    }

    /// Lets the next read begin at the first byte.
    pub fn rewind(&mut self) {
        self.offset = 0;
    }
}

impl<D: Disk> Read for LogFile<D> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let rest = self.used - self.offset;
        let count = rest.min(buf.len() as u64) as usize;
        let file = match &self.source {
            Source::Checkpoint(file) => file,
            Source::Segment(segment) => &segment.file,
        };
        let disk = &self.directory.disk;
        disk.read_at(file, &mut buf[..count], self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

impl<D: Disk> Retention<D> {
    /// Opens the last checkpoint, for [`install`](Self::install) on a follower. Returns `None` if
    /// there is none.
    pub fn checkpoint_file(&self) -> Result<Option<LogFile<D>>, LogError> {
        self.open_checkpoint(&self.directory().checkpoints())
    }

    pub(crate) fn open_checkpoint(
        &self,
        checkpoints: &Checkpoints,
    ) -> Result<Option<LogFile<D>>, LogError> {
        let Some(checkpoint) = checkpoints.last else {
            return Ok(None);
        };
        let name = checkpoint::FILE_NAME;
        let directory = self.directory();
        let file = directory
            .disk
            .open(name)
            .map_err(LogError::io("open", name))?;
        Ok(Some(LogFile {
            name: name.to_owned(),
            len: checkpoint.len,
            used: checkpoint.len,
            offset: 0,
            directory: Arc::clone(directory),
            source: Source::Checkpoint(file),
        }))
    }

    /// Returns the checkpoint and all segments, up to the last written record.
    ///
    /// # Errors
    /// The checkpoint cannot be opened.
    pub fn files(&self) -> Result<Vec<LogFile<D>>, LogError> {
        let directory = self.directory();
        // No other checkpoint deletes segments until all of them are listed.
        let checkpoints = directory.checkpoints();
        let mut files = Vec::from_iter(self.open_checkpoint(&checkpoints)?);
        let segments = directory.segments();
        let written = directory.ends().written.point;
        for segment in segments {
            let used = if segment.seq == written.segment {
                written.offset
            } else {
                segment.len
            };
            files.push(LogFile {
                name: file_name(segment.seq),
                len: segment.len.into(),
                used: used.into(),
                offset: 0,
                directory: Arc::clone(directory),
                source: Source::Segment(segment),
            });
        }
        Ok(files)
    }
}

/// Returns whether a directory has any file of a log.
pub fn has_log(files: &impl Files) -> io::Result<bool> {
    let names = files.list()?;
    Ok(names
        .iter()
        .any(|name| is_log_file(name) || is_local_file(name)))
}

/// Removes all files of a log from `disk`, which no log has open.
pub fn remove_log(disk: &impl Disk) -> io::Result<()> {
    let mut names = disk.list()?;
    // While the synced end remains, the rest of the log cannot pass for a whole one.
    names.sort_by_key(|name| name == synced_end::FILE_NAME);
    for name in names {
        if is_unused_file(&name) || is_log_file(&name) || is_local_file(&name) {
            disk.remove(&name)?;
        }
    }
    disk.sync_dir()
}

/// Writes and syncs a copy of a file of the log. `bytes`: its used part.
///
/// # Errors
/// The name or the lengths are impossible, `bytes` ends too early, or the disk fails.
pub fn receive_file(
    disk: &impl Disk,
    name: &str,
    len: u64,
    used: u64,
    mut bytes: impl Read,
) -> io::Result<()> {
    let file = begin_file(disk, name, len, used)?;
    let mut buffer = vec![0; STEP];
    for offset in (0..used).step_by(STEP) {
        let len = (used - offset).min(STEP as u64);
        let step = &mut buffer[..len as usize];
        bytes.read_exact(step)?;
        continue_file(disk, &file, step, offset)?;
    }
    disk.sync_dir()
}

/// Returns whether a file is a spare or an unfinished one.
pub(crate) fn is_unused_file(name: &str) -> bool {
    name.starts_with("spare-") || name.starts_with("new-")
}

/// Returns whether a file belongs to a log, but not to its copies on other nodes.
pub(crate) fn is_local_file(name: &str) -> bool {
    name == synced_end::FILE_NAME || name == COPY_NAME
}

/// Creates the copy of a file of the log, without its `used` bytes. Its name is durable after [`Disk::sync_dir`].
///
/// # Errors
/// The name or the lengths are impossible, or the disk fails.
pub fn begin_file<D: Disk>(disk: &D, name: &str, len: u64, used: u64) -> io::Result<D::File> {
    if !is_log_file(name) || used > len {
        let reason = format!("{name:?} with {used} of {len} bytes is not a log file");
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    disk.create(name, len)
}

/// Writes and syncs a part of a file from [`begin_file`].
///
/// # Errors
/// The disk fails.
pub fn continue_file<D: Disk>(
    disk: &D,
    file: &D::File,
    bytes: &[u8],
    offset: u64,
) -> io::Result<()> {
    write_synced(disk, file, bytes, offset)
}

pub(crate) fn is_log_file(name: &str) -> bool {
    name == checkpoint::FILE_NAME || parse_file_name(name).is_some()
}
