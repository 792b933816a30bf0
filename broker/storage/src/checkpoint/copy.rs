//! The second copy of the checkpoint.
//!
//! A node without others writes each checkpoint twice, because the log cannot be read without one. The
//! copy follows the checkpoint, and segments are deleted only after both are durable. So the log can
//! always start from either of them.

use std::io::{self, ErrorKind};

use super::combine::combine;
use crate::checkpoint::{
    self, CheckpointReader, FILE_NAME, Head, RestoredCheckpoint, UNFINISHED_NAME,
};
use crate::disk::{Disk, is_no_space, read_around_bad_sectors, write_synced};
use crate::error::{LogError, OpenError};

/// Name of the copy in the log directory.
pub const COPY_NAME: &str = "checkpoint.copy";

/// Number of bytes that are copied between two syncs.
const STEP: usize = 1 << 20;

/// Reads the checkpoint. If one of both files is damaged or missing, replaces it by the other one. If both are
/// damaged, replaces them by their intact sections.
///
/// # Errors
/// The same section is damaged in both files, another version wrote the checkpoint, or the disk fails.
pub(crate) fn read<D: Disk>(disk: &D) -> Result<RestoredCheckpoint, OpenError> {
    let copy = verify(disk, COPY_NAME);
    match checkpoint::read(disk) {
        Ok(restored) => {
            // A crash between the two writes of a checkpoint leaves an intact copy of the previous one.
            if !copy.is_ok_and(|copy| copy.number == restored.head.number) {
                replace_copy(disk)?;
            }
            Ok(restored)
        }
        Err(error) if is_damage(&error) && copy.is_ok() => {
            replace(disk, COPY_NAME, FILE_NAME)?;
            checkpoint::read(disk)
        }
        Err(error) if is_damage(&error) => {
            let Some(bytes) = combined(disk) else {
                return Err(error);
            };
            write_new(disk, &bytes).map_err(LogError::io("write", UNFINISHED_NAME))?;
            // Both damaged files stay until the result is verified, because they are the only source of the snapshots.
            verify(disk, UNFINISHED_NAME)?;
            disk.rename(UNFINISHED_NAME, FILE_NAME)
                .and_then(|()| disk.sync_dir())
                .map_err(LogError::io("write", FILE_NAME))?;
            replace_copy(disk)?;
            checkpoint::read(disk)
        }
        Err(error) => Err(error),
    }
}

/// Returns a checkpoint from the intact parts of both files.
fn combined<D: Disk>(disk: &D) -> Option<Vec<u8>> {
    let contents: Vec<Vec<u8>> = [FILE_NAME, COPY_NAME]
        .into_iter()
        .filter_map(|name| read_damaged(disk, name))
        .collect();
    combine(&contents)
}

/// Returns all bytes of a file, with zeros for its bad sectors. `None`: the file is missing or unreadable.
fn read_damaged<D: Disk>(disk: &D, name: &str) -> Option<Vec<u8>> {
    let file = disk.open(name).ok()?;
    let len = disk.len(&file).ok()?;
    let mut bytes = vec![0; usize::try_from(len).ok()?];
    read_around_bad_sectors(disk, &file, &mut bytes, 0).ok()?;
    Some(bytes)
}

fn write_new<D: Disk>(disk: &D, bytes: &[u8]) -> io::Result<()> {
    let file = disk.create(UNFINISHED_NAME, bytes.len() as u64)?;
    write_synced(disk, &file, bytes, 0)
}

fn is_damage(error: &OpenError) -> bool {
    match error {
        OpenError::Corrupt { .. } => true,
        OpenError::Disk(LogError::Io { source, .. }) => source.kind() == ErrorKind::NotFound,
        _ => false,
    }
}

/// Verifies all checksums of a checkpoint and returns its head.
pub(crate) fn verify<D: Disk>(disk: &D, name: &str) -> Result<Head, OpenError> {
    let mut reader = CheckpointReader::open_file(disk, name)?;
    while let Some(header) = reader.next()? {
        reader.skip_payload(&header)?;
    }
    Ok(reader.head)
}

/// Replaces the second copy by the checkpoint. Without space for it, the log has none until the next checkpoint.
fn replace_copy<D: Disk>(disk: &D) -> Result<(), LogError> {
    match replace(disk, FILE_NAME, COPY_NAME) {
        Err(LogError::Io { source, .. }) if is_no_space(&source) => {
            for name in [UNFINISHED_NAME, COPY_NAME] {
                // A remaining file does not prevent the next start.
                let _ = disk.remove(name);
            }
            Ok(())
        }
        replaced => replaced,
    }
}

/// Replaces the file `to` by a copy of `from`.
fn replace<D: Disk>(disk: &D, from: &str, to: &str) -> Result<(), LogError> {
    copy(disk, from)
        .and_then(|()| disk.rename(UNFINISHED_NAME, to))
        .and_then(|()| disk.sync_dir())
        .map_err(LogError::io("write", to))
}

fn copy<D: Disk>(disk: &D, from: &str) -> io::Result<()> {
    let source = disk.open(from)?;
    let len = disk.len(&source)?;
    let target = disk.create(UNFINISHED_NAME, len)?;
    let mut buffer = vec![0; STEP];
    for offset in (0..len).step_by(STEP) {
        let bytes = &mut buffer[..(len - offset).min(STEP as u64) as usize];
        disk.read_at(&source, bytes, offset)?;
        write_synced(disk, &target, bytes, offset)?;
    }
    Ok(())
}
