//! Copies a whole log to another node, file by file.
//!
//! Record headers state that earlier records were synced, so the receiver must sync every file
//! before opening the log. If a crash interrupts the transfer, the receiver must
//! [remove](remove_log) the partial copy and start over.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;

use crate::checkpoint::copy::COPY_NAME;
use crate::directory::{Checkpoints, Directory};
use crate::disk::{Disk, Files, write_synced};
use crate::error::LogError;
use crate::retention::Retention;
use crate::segment::{Segment, file_name, parse_file_name};
use crate::{checkpoint, synced_end};

/// Bytes written between syncs.
const STEP: usize = 1 << 20;

/// A log file opened for copying. Reads cover the part that was in use when it was opened, and keep
/// working even if the log deletes the file.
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
    /// Holding the segment prevents its file from being recycled.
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

    /// Restarts reading from the beginning of the file.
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
        // Hold the lock so that no checkpoint deletes segments while we list them.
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

/// Returns whether the directory contains any log files.
pub fn has_log(files: &impl Files) -> io::Result<bool> {
    let names = files.list()?;
    Ok(names
        .iter()
        .any(|name| is_log_file(name) || is_local_file(name)))
}

/// Deletes all log files from `disk`. The log must not be open.
pub fn remove_log(disk: &impl Disk) -> io::Result<()> {
    let mut names = disk.list()?;
    // Delete `synced-end` last, so that a partly deleted log can't be mistaken for a complete one.
    names.sort_by_key(|name| name == synced_end::FILE_NAME);
    for name in names {
        if is_unused_file(&name) || is_log_file(&name) || is_local_file(&name) {
            disk.remove(&name)?;
        }
    }
    disk.sync_dir()
}

/// Durably writes a log file received from another node. The file is `len` bytes long, and `bytes`
/// supplies the first `used` of them.
///
/// # Errors
/// The name or lengths are invalid, `bytes` ends early, or a disk operation fails.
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

/// Returns whether a file is part of the log but is never copied to other nodes.
pub(crate) fn is_local_file(name: &str) -> bool {
    name == synced_end::FILE_NAME || name == COPY_NAME
}

/// Creates an empty file to receive a log file from another node. Write its `used` bytes with
/// [`continue_file`], then call [`Disk::sync_dir`] to make it durable.
///
/// # Errors
/// The name or lengths are invalid, or a disk operation fails.
pub fn begin_file<D: Disk>(disk: &D, name: &str, len: u64, used: u64) -> io::Result<D::File> {
    if !is_log_file(name) || used > len {
        let reason = format!("invalid message log file: {name:?} with {used} of {len} bytes used");
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    disk.create(name, len)
}

/// Writes and syncs a chunk of a file created by [`begin_file`].
///
/// # Errors
/// A disk operation fails.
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
