//! Presents a backup as a read-only log directory, without using any disk space.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;

use anyhow::{anyhow, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use warren_storage::segment::file_name;
use warren_storage::{Disk, Files, Space, checkpoint, inspect, lost_segments};

use crate::bucket::Bucket;
use crate::catalog::RestorePlan;
use crate::manifest::{Corrupt, LOST_SEGMENT, Part, StoredFile};
use crate::status::reason;

/// Number of parts to cache. Two, because a record can span a part boundary.
const CACHED_PARTS: usize = 2;

/// The files of one recovery point, read straight from the bucket. Reads block, so use this outside the async runtime.
#[derive(Clone)]
pub(crate) struct StoredLog(Arc<Reader>);

struct Reader {
    bucket: Bucket,
    runtime: Handle,
    plan: RestorePlan,
    files: BTreeMap<String, Arc<OpenFile>>,
    /// The most recently read parts, by object name.
    cache: Mutex<VecDeque<(String, Bytes)>>,
    /// Every object read so far.
    read: Mutex<BTreeSet<String>>,
    /// The error of the last failed download.
    failure: Mutex<Option<anyhow::Error>>,
}

pub(crate) struct OpenFile {
    stored: StoredFile,
    /// Bytes beyond this length are after the recovery point, and read as zeros.
    used: u64,
}

impl StoredLog {
    /// Must be called on the runtime that will drive the downloads.
    pub(crate) fn new(bucket: &Bucket, plan: RestorePlan) -> Self {
        let mut files = BTreeMap::new();
        for (seq, stored) in plan.contents.segments.clone() {
            let used = plan.recovery_point.used_len(seq, stored.len);
            files.insert(file_name(seq), Arc::new(OpenFile { stored, used }));
        }
        if let Some(checkpoint) = plan.contents.checkpoint.clone() {
            let used = checkpoint.file.len;
            let stored = checkpoint.file;
            let name = checkpoint::FILE_NAME.to_owned();
            files.insert(name, Arc::new(OpenFile { stored, used }));
        }
        Self(Arc::new(Reader {
            bucket: bucket.clone(),
            runtime: Handle::current(),
            plan,
            files,
            cache: Mutex::default(),
            read: Mutex::default(),
            failure: Mutex::default(),
        }))
    }

    pub(crate) fn cluster(&self) -> anyhow::Result<u128> {
        Ok(u128::from_str_radix(&self.0.plan.manifest.cluster, 16)?)
    }

    /// Replaces a log error, which would blame a disk, with the download failure that caused it.
    pub(crate) fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        self.0.failure.lock().take().unwrap_or(error)
    }

    /// Verifies the checksums of all parts and records.
    pub(crate) fn inspect(&self) -> anyhow::Result<()> {
        let found = inspect(self).map_err(|error| self.explain(error.into()))?;
        // Check the remaining parts before reporting faults: a restore also needs parts without records, and an
        // unreadable part is the root cause of other faults.
        for part in self.0.plan.contents.parts() {
            if !self.0.read.lock().contains(&part.object) {
                self.0.part(part)?;
            }
        }
        if let Some(fault) = found.faults.first() {
            let file = &fault.file;
            let offset = fault.offset;
            bail!("{file} is corrupt at byte {offset}: {}", fault.reason);
        }
        if self.0.plan.contents.checkpoint.is_some() {
            ensure!(lost_segments(self)? == 0, LOST_SEGMENT);
        }
        let expected = self.0.plan.recovery_point.last();
        ensure!(
            found.tail.and_then(|tail| tail.last) == Some(expected),
            "the log does not end with record {expected}"
        );
        Ok(())
    }
}

impl Reader {
    fn part(&self, part: &Part) -> io::Result<Bytes> {
        let mut cache = self.cache.lock();
        if let Some((_, bytes)) = cache.iter().find(|(object, _)| *object == part.object) {
            return Ok(bytes.clone());
        }
        // The log reads on a blocking thread, while the runtime's thread keeps driving the sockets.
        let bytes = self
            .runtime
            .block_on(self.bucket.part(part))
            .map_err(|error| {
                let reason = reason(&error);
                let failure = if error.is::<Corrupt>() {
                    error
                } else {
                    anyhow!("{reason}")
                };
                *self.failure.lock() = Some(failure);
                io::Error::other(reason)
            })?;
        cache.truncate(CACHED_PARTS - 1);
        cache.push_front((part.object.clone(), bytes.clone()));
        self.read.lock().insert(part.object.clone());
        Ok(bytes)
    }
}

impl Files for StoredLog {
    type File = Arc<OpenFile>;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.files.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        // Serve the checkpoint as its own second copy. Otherwise a log that accepts loss would try to write one.
        let name = match name {
            checkpoint::COPY_NAME => checkpoint::FILE_NAME,
            name => name,
        };
        let file = self.0.files.get(name).ok_or(ErrorKind::NotFound)?;
        Ok(Arc::clone(file))
    }

    fn len(&self, file: &Self::File) -> io::Result<u64> {
        Ok(file.stored.len)
    }

    fn read_at(&self, file: &Self::File, buf: &mut [u8], offset: u64) -> io::Result<()> {
        buf.fill(0);
        let end = file.used.min(offset + buf.len() as u64);
        for part in &file.stored.parts {
            let from = offset.max(part.offset);
            let to = end.min(part.end());
            if from < to {
                let bytes = self.0.part(part)?;
                let source = &bytes[(from - part.offset) as usize..(to - part.offset) as usize];
                buf[(from - offset) as usize..][..source.len()].copy_from_slice(source);
            }
        }
        Ok(())
    }
}

/// Opening an intact log only reads and syncs, so writes can simply fail.
impl Disk for StoredLog {
    fn read_cached_at(&self, _: &Self::File, _: &mut [u8], _: u64) -> io::Result<bool> {
        Ok(false)
    }

    fn sync_data(&self, _: &Self::File) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn create(&self, _: &str, _: u64) -> io::Result<Self::File> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn write_at(&self, _: &Self::File, _: &mut [IoSlice<'_>], _: u64) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn space(&self) -> io::Result<Space> {
        Err(ErrorKind::Unsupported.into())
    }
}
