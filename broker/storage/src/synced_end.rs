//! The `synced-end` file, which lets recovery detect that the tail of the log has been lost.
//!
//! Without it, a log whose newest segment was deleted, or whose last block reads as zeros, would look like an older, intact
//! log.
//!
//! The file is overwritten after every log sync but is not itself synced, so it is never ahead of
//! the durable records and publisher confirms don't wait for a second sync. It may be stale or torn
//! after a power cut, and a copied log doesn't include it. Recovery then detects less, but never
//! mistakes an intact log for a corrupt one. Before truncating, the log lowers the stored end and
//! syncs the file.
//!
//! Opening a log durably creates the file, unless the volume is full. Every later write repeats the
//! same magic number, so even a torn write preserves it. If a previously opened log has no magic
//! number, it has therefore [lost the file](is_lost).
//!
//! ```text
//!      0  magic      8 bytes  "WARRENSE"
//!      8  segment    u32
//!     12  offset     u32      end of the last synced record in this segment
//!     16  last       2 × u64  term and index of that record
//!     32  is_sealed  u32      1 if that record is a seal, otherwise 0
//!     36  crc        u32      crc32c of the 36 bytes before
//! ```

use std::io::{self, ErrorKind, IoSlice};

use warren_consensus::LogTerms;

use crate::disk::{Disk, Files, is_bad_sector, is_no_space, write_synced};
use crate::error::LogError;
use crate::segment::{
    LogEnd, LogPoint, SEGMENT_HEADER_LEN, parse_file_name, put_u32_at, put_u64_at, record_id_at,
    u32_at,
};

/// Name of the file in the log directory.
pub const FILE_NAME: &str = "synced-end";

const MAGIC: [u8; 8] = *b"WARRENSE";
const LEN: usize = 40;

/// Returns whether the directory has segments but `synced-end` is missing or overwritten. Unless it
/// is a copy that was never opened, such a log may have lost its tail undetected. Opening the log
/// recreates the file.
///
/// # Errors
/// A disk operation fails.
pub fn is_lost(files: &impl Files) -> Result<bool, LogError> {
    let names = files.list().map_err(LogError::io(
        "list the files of",
        "the message log directory",
    ))?;
    let has_segments = names.iter().any(|name| parse_file_name(name).is_some());
    Ok(has_segments && !read_bytes(files)?.starts_with(&MAGIC))
}

/// Returns the content of the file, or zeros if it is missing or unreadable.
fn read_bytes(files: &impl Files) -> Result<[u8; LEN], LogError> {
    let mut bytes = [0; LEN];
    let read = files
        .open(FILE_NAME)
        .and_then(|file| files.read_at(&file, &mut bytes, 0));
    match read {
        Ok(()) => Ok(bytes),
        Err(error) if error.kind() == ErrorKind::NotFound || is_bad_sector(&error) => Ok([0; LEN]),
        Err(error) => Err(LogError::io("read", FILE_NAME)(error)),
    }
}

/// A point up to which the log is known to have been synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SyncedEnd {
    pub(crate) end: LogEnd,
    /// True if the last record is a seal.
    pub(crate) is_sealed: bool,
}

impl SyncedEnd {
    /// Reads the file. Returns the start of a log if the file is missing or corrupt.
    pub(crate) fn read<F: Files>(files: &F) -> Result<Self, LogError> {
        Ok(Self::decode(&read_bytes(files)?).unwrap_or_default())
    }

    /// Returns the last segment with synced records, if known.
    pub(crate) fn segment(&self) -> Option<u32> {
        let point = self.end.point;
        (point.offset > SEGMENT_HEADER_LEN).then_some(point.segment)
    }

    /// Returns false if `log` ends before the last synced record, or has a different term at its
    /// index.
    pub(crate) fn is_in(&self, log: &LogTerms) -> bool {
        let last = self.end.last;
        if last.index > log.end().index {
            return false;
        }
        match log.at(last.index) {
            Some(found) => found == last,
            // The record is before the oldest one that the log still knows.
            None => true,
        }
    }

    /// Returns the corruption reason for a log that ends too early.
    pub(crate) fn lost_reason(&self) -> String {
        format!(
            "the log ends here, but it had synced record {}",
            self.end.last
        )
    }

    /// Returns the corruption reason for a log whose last segment is missing.
    pub(crate) fn missing_reason(&self) -> String {
        format!(
            "the file is missing, but the log had synced record {}",
            self.end.last
        )
    }

    fn encode(&self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&MAGIC);
        put_u32_at(&mut bytes, 8, self.end.point.segment);
        put_u32_at(&mut bytes, 12, self.end.point.offset);
        put_u64_at(&mut bytes, 16, self.end.last.term);
        put_u64_at(&mut bytes, 24, self.end.last.index);
        put_u32_at(&mut bytes, 32, self.is_sealed.into());
        let crc = crc32c::crc32c(&bytes[..36]);
        put_u32_at(&mut bytes, 36, crc);
        bytes
    }

    fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        if bytes[..8] != MAGIC || crc32c::crc32c(&bytes[..36]) != u32_at(bytes, 36) {
            return None;
        }
        let point = LogPoint {
            segment: u32_at(bytes, 8),
            offset: u32_at(bytes, 12),
        };
        Some(Self {
            end: LogEnd {
                point,
                last: record_id_at(bytes, 16),
            },
            is_sealed: u32_at(bytes, 32) == 1,
        })
    }
}

/// An open `synced-end` file.
pub(crate) struct SyncedEndFile<F>(F);

impl<F> SyncedEndFile<F> {
    /// Opens or creates the file, and stores `end` in it. Returns `None` if the file is missing and the volume is full or
    /// read-only, because the log also works without it.
    pub(crate) fn open<D: Disk<File = F>>(
        disk: &D,
        end: SyncedEnd,
    ) -> Result<Option<Self>, LogError> {
        let file = match disk.open(FILE_NAME) {
            Ok(file) => Self(file),
            Err(error) if error.kind() == ErrorKind::NotFound => return Self::create(disk, end),
            Err(error) => return Err(LogError::io("open", FILE_NAME)(error)),
        };
        let stored = SyncedEnd::read(disk)?;
        if stored.end > end.end {
            file.lower(disk, end)?;
        } else if stored == SyncedEnd::default() {
            // The magic number has to survive a power cut.
            file.raise(disk, end)?;
            disk.sync_data(&file.0)
                .map_err(LogError::io("sync", FILE_NAME))?;
        } else if stored != end {
            file.raise(disk, end)?;
        }
        Ok(Some(file))
    }

    fn create<D: Disk<File = F>>(disk: &D, end: SyncedEnd) -> Result<Option<Self>, LogError> {
        let created = disk.create(FILE_NAME, LEN as u64).and_then(|file| {
            write_synced(disk, &file, &end.encode(), 0)?;
            disk.sync_dir()?;
            Ok(file)
        });
        match created {
            Ok(file) => Ok(Some(Self(file))),
            Err(error) if is_no_space(&error) || error.kind() == ErrorKind::ReadOnlyFilesystem => {
                Ok(None)
            }
            Err(error) => Err(LogError::io("create", FILE_NAME)(error)),
        }
    }

    /// Advances the stored end, without syncing the file. The log must already be synced up to
    /// `end`.
    pub(crate) fn raise<D: Disk<File = F>>(
        &self,
        disk: &D,
        end: SyncedEnd,
    ) -> Result<(), LogError> {
        match self.write(disk, end) {
            // Overwriting needs free space on a copy-on-write file system. The old value is still a
            // valid lower bound.
            Err(error) if is_no_space(&error) => Ok(()),
            written => written.map_err(LogError::io("write to", FILE_NAME)),
        }
    }

    /// Durably moves the stored end back, so that the log can be truncated to it.
    pub(crate) fn lower<D: Disk<File = F>>(
        &self,
        disk: &D,
        end: SyncedEnd,
    ) -> Result<(), LogError> {
        match self.write(disk, end) {
            Err(source) if is_no_space(&source) => Err(LogError::NoSpace {
                action: "write to",
                file: FILE_NAME.to_owned(),
                source,
            }),
            written => written
                .and_then(|()| disk.sync_data(&self.0))
                .map_err(LogError::io("write to", FILE_NAME)),
        }
    }

    fn write<D: Disk<File = F>>(&self, disk: &D, end: SyncedEnd) -> io::Result<()> {
        disk.write_at(&self.0, &mut [IoSlice::new(&end.encode())], 0)
    }
}

#[cfg(test)]
mod tests {
    use warren_consensus::RecordId;

    use super::*;

    #[test]
    fn synced_end_has_the_documented_format() {
        let end = LogEnd {
            point: LogPoint {
                segment: 7,
                offset: 8232,
            },
            last: RecordId {
                term: 9,
                index: 990,
            },
        };
        let synced = SyncedEnd {
            end,
            is_sealed: true,
        };
        let expected = b"WARRENSE\x07\0\0\0\x28\x20\0\0\x09\0\0\0\0\0\0\0\xde\x03\0\0\0\0\0\0\x01\0\0\0\x9c\xf2\xd7\xbc";
        assert_eq!(&synced.encode(), expected);
        assert_eq!(SyncedEnd::decode(expected), Some(synced));
    }
}
