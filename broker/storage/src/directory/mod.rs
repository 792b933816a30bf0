//! The log directory: open segments, which the log and its readers share, and spare files for new
//! segments.

use std::collections::BTreeMap;
use std::io::{self};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use warren_consensus::RecordId;

use crate::checkpoint::Checkpoint;
use crate::corrupt_part::CorruptPart;
use crate::disk::{Disk, is_no_space};
use crate::error::LogError;
use crate::options::Options;
use crate::segment::{LogEnd, LogPoint, Segment};

mod place;
mod segments;
mod spares;

pub(crate) use place::Place;
pub(crate) use spares::{FILL_STEP, Preparation};

use spares::Spares;

/// The open log directory.
pub(crate) struct Directory<D: Disk> {
    pub(crate) disk: D,
    /// See [`Options::lost_parts`].
    pub(crate) lost_parts: Vec<CorruptPart>,
    /// Whether to write a [redundant copy](crate::checkpoint::copy) of each checkpoint.
    pub(crate) has_checkpoint_copy: bool,
    /// Open segments by sequence number. The log writes to the last one.
    segments: RwLock<BTreeMap<u32, Arc<Segment<D::File>>>>,
    /// The segments that existed when recovery finished, in ascending order.
    opened_segments: Vec<u32>,
    spares: Mutex<Spares>,
    /// Held while a spare file is being prepared.
    filling: Mutex<()>,
    /// Length of a spare file, in bytes.
    spare_len: u32,
    /// Minimum free space on the volume after a new file is created, in bytes.
    reserve: u64,
    /// Additional free space reserved for one segment, in bytes. 0 if disabled or currently
    /// released.
    spare_segment: AtomicU64,
    /// Held while a checkpoint is written, and by anything that must not race with segment
    /// deletion.
    checkpoints: Mutex<Checkpoints>,
    /// Number of the first segment that the next checkpoint keeps for followers.
    kept_from: Mutex<Option<u32>>,
    /// Length of the last checkpoint's file, in bytes.
    checkpoint_len: AtomicU64,
    ends: Mutex<Ends>,
    /// Set when the log closes, to cancel the zero-filling of a spare file.
    closing: AtomicBool,
}

/// The log's write and sync progress, published for other threads.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ends {
    /// End of the written records. These may be replicated before they are synced.
    pub(crate) written: LogEnd,
    /// The last synced record.
    pub(crate) synced: RecordId,
    /// The latest replay position that a checkpoint may use.
    pub(crate) replay: LogPoint,
}

/// The last checkpoint of a log.
#[derive(Default)]
pub(crate) struct Checkpoints {
    pub(crate) last: Option<Checkpoint>,
    /// True if a write or sync of a checkpoint failed.
    pub(crate) failed: bool,
}

impl<D: Disk> Directory<D> {
    /// Opens the directory, deleting unfinished files and surplus spare files. Also returns the
    /// names of all files found.
    pub(crate) fn open(disk: D, options: &Options) -> Result<(Self, Vec<String>), LogError> {
        let mut names = disk.list().map_err(LogError::io(
            "list the files of",
            "the message log directory",
        ))?;
        names.sort_unstable();
        let spares = Spares::find(&disk, &names, options.segment_len)?;
        let directory = Self {
            disk,
            lost_parts: options.lost_parts.clone(),
            has_checkpoint_copy: options.accepts_loss,
            segments: RwLock::default(),
            opened_segments: Vec::new(),
            spares: Mutex::new(spares),
            filling: Mutex::default(),
            spare_len: options.segment_len,
            reserve: options.reserve,
            spare_segment: AtomicU64::new(if options.has_spare_segment {
                u64::from(options.segment_len)
            } else {
                0
            }),
            checkpoints: Mutex::default(),
            kept_from: Mutex::default(),
            checkpoint_len: AtomicU64::new(0),
            ends: Mutex::default(),
            closing: AtomicBool::new(false),
        };
        Ok((directory, names))
    }

    pub(crate) fn segment(&self, seq: u32) -> Option<Arc<Segment<D::File>>> {
        self.segments
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&seq)
            .cloned()
    }

    /// All segments, oldest first.
    pub(crate) fn segments(&self) -> Vec<Arc<Segment<D::File>>> {
        self.segments
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .cloned()
            .collect()
    }

    /// Records which segments exist at the end of recovery, for `has_opened_without`.
    pub(crate) fn note_opened_segments(&mut self) {
        self.opened_segments = self.segments().iter().map(|segment| segment.seq).collect();
    }

    /// Returns whether segment `seq` was already missing when the log was opened, although a later
    /// one existed.
    pub(crate) fn has_opened_without(&self, seq: u32) -> bool {
        let has_later = self.opened_segments.last().is_some_and(|last| *last > seq);
        has_later && !self.opened_segments.contains(&seq)
    }

    pub(crate) fn insert(&self, segment: Segment<D::File>) -> Arc<Segment<D::File>> {
        let segment = Arc::new(segment);
        let mut segments = self
            .segments
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        segments.insert(segment.seq, Arc::clone(&segment));
        segment
    }

    pub(crate) fn ends(&self) -> MutexGuard<'_, Ends> {
        self.ends.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn kept_from(&self) -> MutexGuard<'_, Option<u32>> {
        self.kept_from
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        self.checkpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_checkpoint(&self, checkpoints: &mut Checkpoints, checkpoint: Checkpoint) {
        self.checkpoint_len.store(checkpoint.len, Relaxed);
        checkpoints.last = Some(checkpoint);
    }

    /// Syncs the directory to make the creation, rename or removal of `name` durable.
    pub(crate) fn sync_name(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .sync_dir()
            .map_err(LogError::io("sync the directory of", name))
    }

    /// Removes a file without syncing the directory.
    pub(crate) fn remove(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .remove(name)
            .map_err(LogError::io("remove the file", name))
    }

    /// Cleans up after a failed file creation, and converts `source` to a [`LogError`]. If the
    /// unfinished file can't be deleted now, the next start deletes it.
    pub(crate) fn creation_error(
        &self,
        unfinished: &str,
        action: &'static str,
        file: &str,
        source: io::Error,
    ) -> LogError {
        let _ = self.disk.remove(unfinished);
        let file = file.to_owned();
        if is_no_space(&source) {
            LogError::NoSpace {
                action,
                file,
                source,
            }
        } else {
            LogError::Io {
                action,
                file,
                source,
            }
        }
    }
}
