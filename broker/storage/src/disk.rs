//! The log's file system abstraction: the [`Files`] and [`Disk`] traits, implemented for real
//! directories by [`FileDisk`] (read-write) and [`ReadOnlyDirectory`].
//!
//! No other module of this crate accesses the file system. Tests use
//! [`FaultyDisk`](crate::faulty::FaultyDisk), which simulates power cuts.

use std::fs::TryLockError;
use std::io::{self, IoSlice, IoSliceMut};
use std::num::NonZeroU64;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Instant;

use rustix::fs::{Advice, FallocateFlags};
use rustix::io::{Errno, ReadWriteFlags};

use crate::running_reads::RunningReads;

#[expect(clippy::disallowed_types, reason = "only this module opens files")]
type File = std::fs::File;

/// Read access to a directory of files.
pub trait Files: Send + Sync + 'static {
    /// An open file, which is closed when it is dropped.
    type File: Send + Sync + 'static;

    /// Returns the names of all files in the directory, in no particular order.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Returns the length of the file in bytes.
    fn len(&self, file: &Self::File) -> io::Result<u64>;

    /// Reads the bytes at `offset` into `buf`. Bytes after the end of the file read as zeros.
    fn read_at(&self, file: &Self::File, buf: &mut [u8], offset: u64) -> io::Result<()>;
}

/// Read and write access to a directory of files. [`Files::open`] opens files for writing too.
///
/// Durability follows POSIX. Written bytes are durable after [`sync_data`](Self::sync_data) of
/// their file. Created, renamed and removed names are durable after [`sync_dir`](Self::sync_dir).
/// After a failed write or sync, the content of the file is unknown.
pub trait Disk: Files {
    /// Creates a file of `len` bytes that reads as zeros, replacing any existing file. Preallocates
    /// the space if the file system supports it, so that later writes within `len` don't run out of
    /// space.
    ///
    /// # Errors
    /// If there is not enough space, [`is_no_space`] returns true for the error. An incomplete file
    /// of that name may remain.
    fn create(&self, name: &str, len: u64) -> io::Result<Self::File>;

    /// Like [`read_at`](Files::read_at), but only reads data that is in memory. Returns false if
    /// the read would wait for the device; the content of `buf` is undefined then. If the file
    /// system does not support this, it reads as `read_at` does and may wait.
    fn read_cached_at(&self, file: &Self::File, buf: &mut [u8], offset: u64) -> io::Result<bool>;

    /// Opens another handle to an existing file, with read-ahead disabled. Returns `None` if the
    /// file can't be opened or the disk doesn't support this.
    fn open_for_random_reads(&self, _name: &str) -> Option<Self::File> {
        None
    }

    /// Returns whether a read has been blocked for more than 10 seconds, plus one second per MiB
    /// requested.
    fn has_stalled_read(&self) -> bool {
        false
    }

    /// Returns whether `name` still refers to the open `file`, which another program may have
    /// deleted, renamed or replaced.
    fn has_name(&self, _file: &Self::File, _name: &str) -> bool {
        true
    }

    /// Starts prefetching `len` bytes at `offset` into the page cache. Blocks only while the
    /// device's request queue is full.
    fn start_read(&self, _file: &Self::File, _offset: u64, _len: u64) {}

    /// Writes all slices consecutively, starting at `offset`.
    fn write_at(
        &self,
        file: &Self::File,
        slices: &mut [IoSlice<'_>],
        offset: u64,
    ) -> io::Result<()>;

    /// Makes all earlier writes to the file durable (`fdatasync`).
    fn sync_data(&self, file: &Self::File) -> io::Result<()>;

    /// Renames a file, replacing any existing file named `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Unlinks a file. Open handles can still read it.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Deletes a file that nobody has open, with less impact on concurrent syncs than
    /// [`remove`](Self::remove).
    fn discard(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }

    /// Makes all earlier creates, renames and removes durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Returns the space on the directory's volume.
    fn space(&self) -> io::Result<Space>;
}

/// Space on a volume, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Space that this process can still use.
    pub available: u64,
    /// Size of the volume.
    pub total: u64,
}

/// Writes `bytes` at `offset` and makes them durable.
pub(crate) fn write_synced<D: Disk>(
    disk: &D,
    file: &D::File,
    bytes: &[u8],
    offset: u64,
) -> io::Result<()> {
    disk.write_at(file, &mut [IoSlice::new(bytes)], offset)?;
    disk.sync_data(file)
}

/// Returns whether an error means that the volume or the quota is full (`ENOSPC`, `EDQUOT`).
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Read size when retrying around a bad sector, in bytes.
const SECTOR_LEN: usize = 512;

/// Returns whether a read error indicates a bad sector (`EIO`).
pub fn is_bad_sector(error: &io::Error) -> bool {
    error.raw_os_error() == Some(Errno::IO.raw_os_error())
}

/// Fills `bytes` from offset `start`, substituting zeros for unreadable sectors. Checksum
/// verification then reports those as corruption.
pub(crate) fn read_around_bad_sectors<F: Files>(
    files: &F,
    file: &F::File,
    bytes: &mut [u8],
    start: u64,
) -> io::Result<()> {
    match files.read_at(file, bytes, start) {
        Err(error) if is_bad_sector(&error) => {}
        read => return read,
    }
    let offsets = (start..).step_by(SECTOR_LEN);
    for (sector, offset) in bytes.chunks_mut(SECTOR_LEN).zip(offsets) {
        if files.read_at(file, sector, offset).is_err() {
            sector.fill(0);
        }
    }
    Ok(())
}

/// Errors from opening a directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process, or another log in this process, has locked the directory.
    #[error(
        "the data directory {} is in use by another broker. Sharing it would corrupt the data. \
         Stop the other broker, or configure another data directory for this one", path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The directory cannot be created, opened or locked.
    #[error("cannot {action} {}: {source}. The broker needs a writable data directory", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The directory or file of the operation.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

/// A directory on the real file system, locked (`flock` on the file `lock`) until this value is
/// dropped or the process exits.
///
/// The directory contains messages, so only its owner may read the files. [`open`](Self::open) removes
/// other users' permissions from existing files that the process owns.
#[derive(Debug)]
pub struct FileDisk {
    path: PathBuf,
    directory: File,
    reads: RunningReads,
    _lock: File,
}

impl FileDisk {
    /// Creates the directory and its parents if they are missing, and locks it.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, DirectoryError> {
        let path = path.into();
        create_directory(&path)?;
        let lock = lock(&path)?;
        let user = lock
            .metadata()
            .map_err(directory_error("read the lock file's owner in", &path))?
            .uid();
        for name in list(&path).map_err(directory_error("list the files of", &path))? {
            restrict_permissions(&path.join(name), user);
        }
        restrict_permissions(&path, user);
        let directory = File::open(&path).map_err(directory_error("open the directory", &path))?;
        Ok(Self {
            path,
            directory,
            reads: RunningReads::default(),
            _lock: lock,
        })
    }

    /// Path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether only the owner has access to the directory.
    ///
    /// # Errors
    /// The file system does not report the directory's permissions.
    pub fn is_private(&self) -> io::Result<bool> {
        let mode = self.directory.metadata()?.mode();
        Ok(mode & GROUP_AND_OTHERS == 0)
    }
}

/// Permission bits of the group and of other users.
const GROUP_AND_OTHERS: u32 = 0o077;

/// Removes group and other permissions if the process owns the file. Best effort: some volumes
/// don't support permissions, and a Kubernetes volume may belong to another user and be accessible
/// only through its group.
fn restrict_permissions(path: &Path, user: u32) {
    let Ok(found) = path.symlink_metadata() else {
        return;
    };
    if found.is_symlink() {
        return;
    }
    if let Some(mode) = private_mode(found.uid(), found.mode(), user) {
        let permissions = PermissionsExt::from_mode(mode);
        let _ = std::fs::set_permissions(path, permissions);
    }
}

/// Returns the mode to set, or `None` if the process does not own the file or the mode is already
/// private.
fn private_mode(owner: u32, mode: u32, user: u32) -> Option<u32> {
    let is_private = mode & GROUP_AND_OTHERS == 0;
    if owner != user || is_private {
        return None;
    }
    let permissions = mode & 0o7777;
    Some(permissions & !GROUP_AND_OTHERS)
}

/// Creates the directory and syncs its parents, so that the directory's name survives a power cut.
#[expect(
    clippy::disallowed_types,
    reason = "only this module creates directories"
)]
fn create_directory(path: &Path) -> Result<(), DirectoryError> {
    let missing: Vec<&Path> = path
        .ancestors()
        .take_while(|directory| !directory.exists())
        .collect();
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(directory_error("create the directory", path))?;
    for directory in missing {
        if let Some(parent) = directory.parent() {
            sync_directory(parent)?;
        }
    }
    Ok(())
}

/// Syncs a directory. The empty path is the current directory.
fn sync_directory(path: &Path) -> Result<(), DirectoryError> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(directory_error("sync the directory", path))
}

fn lock(directory: &Path) -> Result<File, DirectoryError> {
    let path = directory.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(&path)
        .map_err(directory_error("open the lock file", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DirectoryError::InUse {
            path: directory.to_owned(),
        }),
        Err(TryLockError::Error(source)) => Err(directory_error("lock the file", &path)(source)),
    }
}

fn directory_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |source| DirectoryError::Io {
        action,
        path,
        source,
    }
}

/// Read-only access to a directory on the real file system. It takes no lock, so it can be used
/// while a broker is running.
#[derive(Debug)]
pub struct ReadOnlyDirectory {
    path: PathBuf,
}

impl ReadOnlyDirectory {
    /// Opens an existing directory.
    ///
    /// # Errors
    /// The path does not exist, is not a directory, or is not readable.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let directory = Self { path: path.into() };
        directory.list()?;
        Ok(directory)
    }
}

impl Files for ReadOnlyDirectory {
    type File = File;

    fn list(&self) -> io::Result<Vec<String>> {
        list(&self.path)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::open(self.path.join(name))
    }

    fn len(&self, file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    fn read_at(&self, file: &File, buf: &mut [u8], offset: u64) -> io::Result<()> {
        read_at(file, buf, offset)
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "only this module lists directories"
)]
fn list(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        // The log's own file names are all UTF-8, so skip others.
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}

fn read_at(file: &File, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buf.is_empty() {
        match file.read_at(buf, offset) {
            Ok(0) => {
                buf.fill(0);
                break;
            }
            Ok(count) => {
                buf = &mut buf[count..];
                offset += count as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Bytes that [`FileDisk::discard`] frees per step.
const DISCARD_STEP: u64 = 4 << 20;

/// Bytes per request in [`FileDisk::start_read`]. Linux caps each request at the device's
/// read-ahead size, 128 KiB by default.
const START_READ_STEP: u64 = 128 << 10;

/// Maximum number of slices that the kernel accepts in one `pwritev` (`IOV_MAX`).
const SLICES_PER_WRITE: usize = 1024;

impl Files for FileDisk {
    type File = File;

    fn list(&self) -> io::Result<Vec<String>> {
        list(&self.path)
    }

    fn open(&self, name: &str) -> io::Result<File> {
        File::options()
            .read(true)
            .write(true)
            .open(self.path.join(name))
    }

    fn len(&self, file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    fn read_at(&self, file: &File, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.reads.watch(buf.len(), || read_at(file, buf, offset))
    }
}

impl Disk for FileDisk {
    fn has_stalled_read(&self) -> bool {
        self.reads.is_overdue(Instant::now())
    }

    fn create(&self, name: &str, len: u64) -> io::Result<File> {
        let mut options = File::options();
        options
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600);
        let file = options.open(self.path.join(name))?;
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len) {
            Ok(()) => {}
            // Some file systems, such as NFS before 4.2, cannot reserve space. The log works there,
            // but more slowly.
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(len)?,
            Err(error) => return Err(error.into()),
        }
        Ok(file)
    }

    fn read_cached_at(&self, file: &File, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        let mut done = 0;
        while done < buf.len() {
            let position = offset + done as u64;
            let slices = &mut [IoSliceMut::new(&mut buf[done..])];
            match rustix::io::preadv2(file, slices, position, ReadWriteFlags::NOWAIT) {
                Ok(0) => {
                    buf[done..].fill(0);
                    break;
                }
                Ok(count) => done += count,
                Err(Errno::AGAIN) => return Ok(false),
                Err(Errno::INTR) => {}
                // Some file systems do not support `RWF_NOWAIT`.
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
                    self.read_at(file, buf, offset)?;
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    fn open_for_random_reads(&self, name: &str) -> Option<File> {
        let file = File::open(self.path.join(name)).ok()?;
        rustix::fs::fadvise(&file, 0, None, Advice::Random).ok()?;
        Some(file)
    }

    fn has_name(&self, file: &File, name: &str) -> bool {
        match (file.metadata(), self.path.join(name).metadata()) {
            (Ok(open), Ok(named)) => open.dev() == named.dev() && open.ino() == named.ino(),
            _ => false,
        }
    }

    fn start_read(&self, file: &File, mut offset: u64, len: u64) {
        let end = offset + len;
        while let Some(step) = NonZeroU64::new(START_READ_STEP.min(end - offset)) {
            // Prefetching is only a hint. The actual read will report any error.
            let _ = rustix::fs::fadvise(file, offset, Some(step), Advice::WillNeed);
            offset += step.get();
        }
    }

    fn write_at(
        &self,
        file: &File,
        mut slices: &mut [IoSlice<'_>],
        mut offset: u64,
    ) -> io::Result<()> {
        // Drop leading empty slices. Writing only those would return 0, which is treated as an
        // error below.
        IoSlice::advance_slices(&mut slices, 0);
        while !slices.is_empty() {
            let count = slices.len().min(SLICES_PER_WRITE);
            let now = &slices[..count];
            match rustix::io::pwritev(file, now, offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => {
                    IoSlice::advance_slices(&mut slices, count);
                    offset += count as u64;
                }
                // A signal interrupted the call before it wrote any bytes, so try again.
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn sync_data(&self, file: &File) -> io::Result<()> {
        file.sync_data()
    }

    #[expect(clippy::disallowed_methods, reason = "only this module renames files")]
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.path.join(from), self.path.join(to))
    }

    #[expect(clippy::disallowed_methods, reason = "only this module deletes files")]
    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.path.join(name))
    }

    /// Shrinks the file in steps before removing it. Freeing a whole segment at once can delay a
    /// log sync by tens of milliseconds.
    fn discard(&self, name: &str) -> io::Result<()> {
        let file = self.open(name)?;
        let mut len = self.len(&file)?;
        while len > DISCARD_STEP {
            len -= DISCARD_STEP;
            file.set_len(len)?;
        }
        self.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.directory.sync_all()
    }

    fn space(&self) -> io::Result<Space> {
        let volume = rustix::fs::fstatvfs(&self.directory)?;
        Ok(Space {
            available: volume.f_bavail.saturating_mul(volume.f_frsize),
            total: volume.f_blocks.saturating_mul(volume.f_frsize),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_are_restricted_on_own_files_only() {
        for (owner, mode, expected) in [
            (7, 0o100_644, Some(0o600)),
            (7, 0o040_755, Some(0o700)),
            // Kubernetes leaves this mode on a directory after it has assigned the volume to a group.
            (7, 0o042_770, Some(0o2700)),
            (7, 0o100_601, Some(0o600)),
            (7, 0o100_600, None),
            (7, 0o100_400, None),
            (0, 0o042_775, None),
        ] {
            assert_eq!(private_mode(owner, mode, 7), expected, "{owner} {mode:o}");
        }
    }
}
