//! The log directory: open segments, which the log and its readers share, and spare files for new
//! segments.

use std::collections::BTreeMap;
use std::io::{self};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use warren_consensus::RecordId;

use crate::checkpoint::Checkpoint;
use crate::damaged_part::DamagedPart;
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
    pub(crate) lost_parts: Vec<DamagedPart>,
    /// True if each checkpoint has a [second copy](crate::checkpoint::copy).
    pub(crate) has_checkpoint_copy: bool,
    /// Open segments by sequence number. The log writes to the last one.
    segments: RwLock<BTreeMap<u32, Arc<Segment<D::File>>>>,
    /// The segments that recovery has found, in ascending order.
    opened_segments: Vec<u32>,
    spares: Mutex<Spares>,
    /// Locked while a spare file is filled.
    filling: Mutex<()>,
    /// Length of a spare file, in bytes.
    spare_len: u32,
    /// Minimum free space on the volume after a new file is created, in bytes.
    reserve: u64,
    /// Further free space in bytes, for one segment.
    spare_segment: AtomicU64,
    /// Locked while a checkpoint is written, because only one can be written at a time.
    checkpoints: Mutex<Checkpoints>,
    /// Number of the first segment that the next checkpoint keeps for followers.
    kept_from: Mutex<Option<u32>>,
    /// Length of the last checkpoint's file, in bytes.
    checkpoint_len: AtomicU64,
    ends: Mutex<Ends>,
    /// Set when the log closes. It stops the filling of a spare file.
    closing: AtomicBool,
}

/// The ends of the log for other threads.
#[derive(Clone, Copy, Default)]
pub(crate) struct Ends {
    /// The end of the written records. Copies may contain them before they are synced.
    pub(crate) written: LogEnd,
    /// The last synced record.
    pub(crate) synced: RecordId,
    /// The last point from which a checkpoint may replay.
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
    /// Lists the directory, deletes unfinished files and keeps some spare files. Also
    /// returns the names of all files that it found.
    pub(crate) fn open(disk: D, options: &Options) -> Result<(Self, Vec<String>), LogError> {
        let mut names = disk
            .list()
            .map_err(LogError::io("list the files of", "the log directory"))?;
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

    /// Notes the segments with which the log opens.
    pub(crate) fn note_opened_segments(&mut self) {
        self.opened_segments = self.segments().iter().map(|segment| segment.seq).collect();
    }

    /// Returns whether the log has opened without this segment, but with a later one.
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

    /// Makes a new, changed or removed name durable.
    pub(crate) fn sync_name(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .sync_dir()
            .map_err(LogError::io("sync the directory of", name))
    }

    /// Removes a file. The caller may have to make this durable.
    pub(crate) fn remove(&self, name: &str) -> Result<(), LogError> {
        self.disk
            .remove(name)
            .map_err(LogError::io("remove the file", name))
    }

    /// Deletes the unfinished file and returns the error for `source`. If the deletion fails too,
    /// the next start deletes the file.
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
