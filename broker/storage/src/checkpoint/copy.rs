//! A redundant copy of the checkpoint, for single-node brokers.
//!
//! The log can't be opened without its checkpoint, and a single node has no peer to fetch one from,
//! so it writes each checkpoint twice. The copy is written second, and segments are deleted only
//! once both files are durable, so recovery can always start from either.

use std::io::{self, ErrorKind};

use super::combine::combine;
use crate::checkpoint::{
    self, CheckpointReader, FILE_NAME, Head, RestoredCheckpoint, UNFINISHED_NAME,
};
use crate::disk::{Disk, is_no_space, read_around_bad_sectors, write_synced};
use crate::error::{LogError, OpenError};

/// Name of the copy in the log directory.
pub const COPY_NAME: &str = "checkpoint.copy";

/// Bytes copied between syncs.
const STEP: usize = 1 << 20;

/// Reads the checkpoint, repairing it if necessary. If one of the two files is corrupt or missing,
/// it is restored from the other. If both are corrupt, they are rebuilt from their intact sections.
///
/// # Errors
/// The same section is corrupt in both files, another version wrote the checkpoint, or a disk
/// operation fails.
pub(crate) fn read<D: Disk>(disk: &D) -> Result<RestoredCheckpoint, OpenError> {
    let copy = verify(disk, COPY_NAME);
    match checkpoint::read(disk) {
        Ok(restored) => {
            // The copy may be intact but stale, after a crash between the two writes.
            if !copy.is_ok_and(|copy| copy.number == restored.head.number) {
                replace_copy(disk)?;
            }
            Ok(restored)
        }
        Err(error) if is_corruption(&error) && copy.is_ok() => {
            replace(disk, COPY_NAME, FILE_NAME)?;
            checkpoint::read(disk)
        }
        Err(error) if is_corruption(&error) => {
            let Some(bytes) = combined(disk) else {
                return Err(error);
            };
            write_new(disk, &bytes).map_err(LogError::io("write", UNFINISHED_NAME))?;
            // Verify the result before replacing the corrupt files: they are the only source of the
            // snapshots.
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

/// Rebuilds the checkpoint from the intact sections of both files.
fn combined<D: Disk>(disk: &D) -> Option<Vec<u8>> {
    let contents: Vec<Vec<u8>> = [FILE_NAME, COPY_NAME]
        .into_iter()
        .filter_map(|name| read_corrupt(disk, name))
        .collect();
    combine(&contents)
}

/// Reads a whole file, substituting zeros for bad sectors. Returns `None` if the file is missing or
/// unreadable.
fn read_corrupt<D: Disk>(disk: &D, name: &str) -> Option<Vec<u8>> {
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

fn is_corruption(error: &OpenError) -> bool {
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

/// Refreshes the redundant copy from the checkpoint. If the disk is full, the log goes without a
/// copy until the next checkpoint.
fn replace_copy<D: Disk>(disk: &D) -> Result<(), LogError> {
    match replace(disk, FILE_NAME, COPY_NAME) {
        Err(LogError::Io { source, .. }) if is_no_space(&source) => {
            for name in [UNFINISHED_NAME, COPY_NAME] {
                // Best effort: a leftover file does not prevent the next start.
                let _ = disk.remove(name);
            }
            Ok(())
        }
        replaced => replaced,
    }
}

/// Atomically replaces the file `to` with a copy of `from`.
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
