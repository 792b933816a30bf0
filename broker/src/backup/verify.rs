//! Reads a backup as the directory of a log, without any space on a disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::sync::{Arc, mpsc};

use anyhow::{bail, ensure};
use bytes::Bytes;
use serde::Serialize;
use tokio::runtime::Handle;
use warren_storage::segment::file_name;
use warren_storage::{Disk, Files, Space, checkpoint, inspect};

use super::Location;
use super::bucket::Bucket;
use super::catalog::{Catalog, RestorePoint};
use super::manifest::{Part, StoredFile};
use super::status::reason;
use crate::blocking;
use crate::clock::rfc3339;
use crate::config::LimitsConfig;
use crate::node_log::log::replay_files;
use crate::node_log::recovery::RecoveredState;
use crate::sync::Mutex;

/// Number of parts in memory. A record can begin in one and end in the next.
const CACHED_PARTS: usize = 2;

/// The content of a backup at one moment.
#[derive(Debug, Serialize)]
pub struct Verified {
    /// The moment, in RFC 3339.
    pub time: String,
    /// Number of queues.
    pub queues: u64,
    /// Number of messages in them.
    pub messages: u64,
    /// Length of the log, in bytes.
    pub bytes: u64,
}

/// Downloads all files for the last moment up to `time`, or for the latest one. Verifies all checksums, and replays the log.
///
/// # Errors
/// The backup has no such moment, cannot be read, or is damaged.
pub async fn verify(location: &Location, time: Option<u64>) -> anyhow::Result<Verified> {
    let bucket = Bucket::open(location)?;
    let files = StoredLog::open(&bucket, time).await?;
    blocking::run(move || {
        files.inspect()?;
        replay(files.clone(), files.cluster()?, &files.0.point)
    })
    .await?
}

/// Like [`verify`] for the latest moment, but without the replay, which needs the memory of a broker. Returns the length of
/// the log in bytes.
pub(super) async fn inspect_latest(bucket: &Bucket) -> anyhow::Result<u64> {
    let files = StoredLog::open(bucket, None).await?;
    blocking::run(move || files.inspect().map(|()| log_bytes(&files.0.point))).await?
}

/// Replays the log of `point` in `disk`, and counts its queues and messages.
pub(super) fn replay(
    disk: impl Disk,
    cluster_id: u128,
    point: &RestorePoint,
) -> anyhow::Result<Verified> {
    let mut state = RecoveredState::empty(LimitsConfig::default().topology(u64::MAX), false);
    let (last, expected) = (
        replay_files(disk, cluster_id, &mut state)?,
        point.moment.last(),
    );
    ensure!(
        last == expected,
        "the log ends with record {last}, but its manifest with record {expected}"
    );
    let totals = state.shards.values().map(|shard| shard.totals());
    Ok(Verified {
        time: rfc3339(point.moment.time),
        queues: state.topology.queues().count() as u64,
        messages: totals.map(|totals| totals.ready + totals.unacked).sum(),
        bytes: log_bytes(point),
    })
}

fn log_bytes(point: &RestorePoint) -> u64 {
    point.contents.parts().map(|part| u64::from(part.len)).sum()
}

/// The files of a moment in the bucket. Reads block, so they need a thread outside the runtime.
#[derive(Clone)]
struct StoredLog(Arc<Reader>);

struct Reader {
    bucket: Bucket,
    runtime: Handle,
    point: RestorePoint,
    files: BTreeMap<String, Arc<OpenFile>>,
    /// The last parts that were read, by object.
    cache: Mutex<VecDeque<(String, Bytes)>>,
    /// The objects that were read.
    read: Mutex<BTreeSet<String>>,
}

struct OpenFile {
    stored: StoredFile,
    /// Later bytes are not part of the moment, and read as zeros.
    used: u64,
}

impl StoredLog {
    async fn open(bucket: &Bucket, time: Option<u64>) -> anyhow::Result<Self> {
        let catalog = Catalog::read(bucket).await?;
        if let Err(error) = catalog.check().await
            && !catalog.is_outdated().await?
        {
            return Err(error);
        }
        let point = RestorePoint::find(bucket, time).await?;
        let mut files = BTreeMap::new();
        for (seq, stored) in point.contents.segments.clone() {
            let used = point.moment.used_len(seq, stored.len);
            files.insert(file_name(seq), Arc::new(OpenFile { stored, used }));
        }
        if let Some(checkpoint) = point.contents.checkpoint.clone() {
            let (used, stored) = (checkpoint.file.len, checkpoint.file);
            let name = checkpoint::FILE_NAME.to_owned();
            files.insert(name, Arc::new(OpenFile { stored, used }));
        }
        Ok(Self(Arc::new(Reader {
            bucket: bucket.clone(),
            runtime: Handle::current(),
            point,
            files,
            cache: Mutex::default(),
            read: Mutex::default(),
        })))
    }

    fn cluster(&self) -> anyhow::Result<u128> {
        Ok(u128::from_str_radix(&self.0.point.manifest.cluster, 16)?)
    }

    /// Verifies the checksums of all parts and records.
    fn inspect(&self) -> anyhow::Result<()> {
        let found = inspect(self)?;
        // A restore also needs the parts that have no records, and an unreadable part is the cause of other faults.
        for part in self.0.point.contents.parts() {
            if !self.0.read.lock().contains(&part.object) {
                self.0.part(part)?;
            }
        }
        if let Some(fault) = found.faults.first() {
            let (file, offset) = (&fault.file, fault.offset);
            bail!("{file} is damaged at byte {offset}: {}", fault.reason);
        }
        let expected = self.0.point.moment.last();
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
        let (sender, downloaded) = mpsc::channel();
        let (bucket, wanted) = (self.bucket.clone(), part.clone());
        self.runtime
            .spawn(async move { sender.send(bucket.part(&wanted).await).is_ok() });
        let bytes = downloaded.recv().map_err(io::Error::other)?;
        let bytes = bytes.map_err(|error| io::Error::other(reason(&error)))?;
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
            let (from, to) = (offset.max(part.offset), end.min(part.end()));
            if from < to {
                let bytes = self.0.part(part)?;
                let source = &bytes[(from - part.offset) as usize..(to - part.offset) as usize];
                buf[(from - offset) as usize..][..source.len()].copy_from_slice(source);
            }
        }
        Ok(())
    }
}

/// Opening an undamaged log only reads and syncs.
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
