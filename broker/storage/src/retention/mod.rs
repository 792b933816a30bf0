//! Writes checkpoints and deletes the segments that are no longer needed.
//!
//! The order of the steps protects the data. A new checkpoint is written and synced before it
//! replaces the old one, and the rename is synced before any segment is deleted. So after a crash
//! the directory has one complete checkpoint and all segments that it needs. Some obsolete segments
//! may remain, which the next start deletes.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use warren_consensus::RecordId;

use crate::checkpoint::copy::COPY_NAME;
use crate::checkpoint::{
    self, Checkpoint, CheckpointPlan, FILE_NAME, Head, Reclaimed, Retained, Snapshot,
};
use crate::directory::{Checkpoints, Directory};
use crate::disk::{Disk, Space};
use crate::error::{LogError, OpenError};
use crate::segment::{LogPoint, SEGMENT_HEADER_LEN, file_name};

mod install;

/// Deletes segments of the log, from any thread, while the log is being written. The caller decides
/// which segments are needed, because a segment contains records of all shards.
pub struct Retention<D: Disk> {
    directory: Arc<Directory<D>>,
    cluster_id: u128,
}

impl<D: Disk> Clone for Retention<D> {
    fn clone(&self) -> Self {
        Self {
            directory: Arc::clone(&self.directory),
            cluster_id: self.cluster_id,
        }
    }
}

impl<D: Disk> Retention<D> {
    pub(crate) fn new(directory: Arc<Directory<D>>, cluster_id: u128) -> Self {
        Self {
            directory,
            cluster_id,
        }
    }

    pub(crate) fn directory(&self) -> &Arc<Directory<D>> {
        &self.directory
    }

    /// Returns the id of the cluster that owns the log.
    pub fn cluster_id(&self) -> u128 {
        self.cluster_id
    }

    /// Returns the sequence numbers of all segments, oldest first. The log writes to the last one.
    pub fn segments(&self) -> Vec<u32> {
        self.directory
            .segments()
            .iter()
            .map(|segment| segment.seq)
            .collect()
    }

    /// Returns the length of all segment files, in bytes.
    pub fn segment_bytes(&self) -> u64 {
        self.directory
            .segments()
            .iter()
            .map(|segment| u64::from(segment.len))
            .sum()
    }

    /// Returns the space on the log's volume. Spare segment files are included.
    pub fn space(&self) -> io::Result<Space> {
        self.directory.space()
    }

    /// Returns the last record before those that followers can copy. It changes with each
    /// checkpoint, after which [`Node::trimmed`](warren_consensus::Node::trimmed) needs it.
    pub fn oldest(&self) -> RecordId {
        let segments = self.directory.continuous_segments();
        match segments.first() {
            Some(first) => first.previous,
            None => self.directory.ends().written.last,
        }
    }

    /// Verifies the checkpoint and its second copy, and replaces a damaged one by the other. Returns false
    /// if the log has no intact checkpoint any more, so that it needs a new one soon.
    ///
    /// # Errors
    /// The disk fails.
    pub fn check_checkpoint(&self) -> Result<bool, LogError> {
        let checkpoints = self.directory.checkpoints();
        let Some(last) = checkpoints.last else {
            return Ok(true);
        };
        let disk = &self.directory.disk;
        let mut checked = checkpoint::copy::verify(disk, FILE_NAME);
        if self.directory.has_checkpoint_copy
            && (checked.is_err() || checkpoint::copy::verify(disk, COPY_NAME).is_err())
        {
            // Only the repair needs the whole checkpoint in memory.
            checked = checkpoint::copy::read(disk).map(|restored| restored.head);
        }
        match checked {
            // After a lost write, the file can be an earlier checkpoint with valid checksums.
            Ok(head) => Ok(head.checkpoint(last.len) == last),
            Err(OpenError::Disk(error)) => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Returns the names of the segments that another program has deleted or replaced. The log can use them until it is
    /// closed. Waits for the disk.
    pub fn missing_files(&self) -> Vec<String> {
        // Checkpoints and cuts hold this lock while they delete or replace files.
        let _checkpoints = self.directory.checkpoints();
        let mut missing = Vec::new();
        for segment in self.directory.segments() {
            let name = file_name(segment.seq);
            if !self.directory.disk.has_name(&segment.file, &name) {
                missing.push(name);
            }
        }
        missing
    }

    /// Permits the log to use the space of its [spare segment](crate::Options::has_spare_segment), or forbids it
    /// again. A checkpoint can free space, but in a cluster it waits until the log has written its content.
    pub fn use_spare_segment(&self, is_permitted: bool) {
        self.directory.use_spare_segment(is_permitted);
    }

    /// Keeps the segments that followers need to continue after the records with the indexes `last`. They remain
    /// after the next checkpoint, also on the nodes that install it. Call this before each checkpoint. A second
    /// call replaces the first one.
    ///
    /// Keeps no segments for a follower that needs more than `bytes_max` bytes, or a deleted segment. Returns
    /// false if there is such a follower.
    pub fn keep_after(&self, last: &[u64], bytes_max: u64) -> bool {
        let mut followers = last.to_vec();
        let mut kept_from = u32::MAX;
        let mut bytes = 0;
        for segment in self.directory.continuous_segments().iter().rev() {
            bytes += u64::from(segment.len);
            if bytes > bytes_max || followers.is_empty() {
                break;
            }
            let others = followers.len();
            followers.retain(|last| *last < segment.previous.index);
            if followers.len() < others {
                kept_from = segment.seq;
            }
        }
        *self.directory.kept_from() = (!last.is_empty()).then_some(kept_from);
        followers.is_empty()
    }

    /// Writes and syncs a checkpoint. Then deletes all segments before `replay_from` without live
    /// records; positions in them are no longer readable. Up to two of the files become spare
    /// files, which makes writing new segments cheaper.
    ///
    /// Only one checkpoint is written at a time. Blocks until the disk has finished, so do not call
    /// it from async tasks.
    ///
    /// # Errors
    /// After [`LogError::NoSpace`] and [`LogError::Plan`] the log is unchanged, and a later
    /// checkpoint may succeed. After any other error the process should exit, as after an error of
    /// the log. A crash leaves either the old checkpoint or the new one, with all segments that it
    /// needs.
    pub fn checkpoint(&self, plan: CheckpointPlan) -> Result<Reclaimed, LogError> {
        let mut checkpoints = self.directory.checkpoints();
        if checkpoints.failed {
            return Err(LogError::Stopped);
        }
        let done = self.write_checkpoint(&mut checkpoints, &plan);
        checkpoints.failed = done.as_ref().is_err_and(LogError::is_final);
        done
    }

    fn write_checkpoint(
        &self,
        checkpoints: &mut Checkpoints,
        plan: &CheckpointPlan,
    ) -> Result<Reclaimed, LogError> {
        let head = self.head(checkpoints.last, plan)?;
        let len = head.file_len(&plan.snapshots);
        while let Err(error) = self.write_file(FILE_NAME, &head, len, &plan.snapshots) {
            if !matches!(error, LogError::NoSpace { .. }) {
                return Err(error);
            }
            // A checkpoint can free whole segments, so delete spare files to make space for it.
            if !self.directory.discard_spare() {
                return Err(error);
            }
        }
        // The copy comes before the deletion, because the previous copy needs segments that this checkpoint deletes.
        self.write_copy(&head, len, &plan.snapshots)?;
        let checkpoint = head.checkpoint(len);
        self.directory.set_checkpoint(checkpoints, checkpoint);
        let first = head.replay_from.segment;
        let deleted = self.directory.delete_segments(|seq| head.keeps(seq))?;
        Ok(Reclaimed {
            checkpoint,
            deleted,
            retained: self.retained(first, &plan.live),
        })
    }

    /// Checks the plan and returns the checkpoint's head.
    fn head(&self, last: Option<Checkpoint>, plan: &CheckpointPlan) -> Result<Head, LogError> {
        let replay_from = plan.replay_from.point;
        let Some(segment) = self.directory.segment(replay_from.segment) else {
            let reason = format!("the segment of {replay_from:?} does not exist");
            return Err(LogError::Plan { reason });
        };
        self.check_replay_position(replay_from, last)?;
        let mut retained = BTreeMap::new();
        let mut lost_segments = 0;
        for (seq, _) in plan.live.range(..replay_from.segment) {
            let Some(segment) = self.directory.segment(*seq) else {
                if self.directory.has_opened_without(*seq) {
                    // The segment was lost, perhaps before this node had others. The queues remove its messages when they should deliver them.
                    lost_segments += 1;
                    continue;
                }
                let reason = format!("live segment {seq} was already deleted");
                return Err(LogError::Plan { reason });
            };
            retained.insert(*seq, segment.epoch);
        }
        let kept_from = *self.directory.kept_from();
        let mut head = Head {
            cluster_id: self.cluster_id,
            number: last.map_or(1, |last| last.number + 1),
            replay_from,
            previous: plan.replay_from.last,
            replay_epoch: segment.epoch,
            kept_from: kept_from.map(|seq| seq.min(replay_from.segment)),
            retained,
            lost_segments,
            terms: BTreeMap::new(),
        };
        for segment in self.directory.segments() {
            for (offset, term) in segment.terms().starts() {
                let start = segment.point(*offset);
                if head.keeps(segment.seq) && start < replay_from {
                    head.terms.insert(start, *term);
                }
            }
        }
        Ok(head)
    }

    /// Checks that a checkpoint after `last` may replay from this position.
    fn check_replay_position(
        &self,
        position: LogPoint,
        last: Option<Checkpoint>,
    ) -> Result<(), LogError> {
        let is_aligned = position.offset.is_multiple_of(8);
        let reason = if position.offset < SEGMENT_HEADER_LEN || !is_aligned {
            format!("{position:?} is not between two records")
        } else if position > self.directory.ends().replay {
            format!("{position:?} is not synced yet")
        } else if let Some(last) = last.map(|last| last.replay_from.point)
            && position < last
        {
            format!("{position:?} is before the last checkpoint, {last:?}")
        } else {
            return Ok(());
        };
        Err(LogError::Plan { reason })
    }

    /// Writes the [second copy](crate::checkpoint::copy) of a checkpoint. Without space for it, the log
    /// has none until the next checkpoint.
    fn write_copy(&self, head: &Head, len: u64, snapshots: &[Snapshot]) -> Result<(), LogError> {
        if !self.directory.has_checkpoint_copy {
            return Ok(());
        }
        match self.write_file(COPY_NAME, head, len, snapshots) {
            // The last copy needs segments that this checkpoint deletes.
            Err(LogError::NoSpace { .. }) => match self.directory.disk.remove(COPY_NAME) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    Err(LogError::io("remove the file", COPY_NAME)(error))
                }
                _ => Ok(()),
            },
            written => written,
        }
    }

    fn write_file(
        &self,
        name: &str,
        head: &Head,
        len: u64,
        snapshots: &[Snapshot],
    ) -> Result<(), LogError> {
        let unfinished = checkpoint::UNFINISHED_NAME;
        let disk = &self.directory.disk;
        disk.create(unfinished, len)
            .and_then(|file| checkpoint::write(disk, &file, head, snapshots))
            .and_then(|()| disk.rename(unfinished, name))
            .map_err(|source| {
                let action = "write the checkpoint";
                self.directory
                    .creation_error(unfinished, action, name, source)
            })?;
        self.directory.sync_name(name)
    }

    fn retained(&self, first: u32, live: &BTreeMap<u32, u64>) -> Vec<Retained> {
        let mut retained = Vec::new();
        for segment in self.directory.segments() {
            if segment.seq < first {
                let live = live.get(&segment.seq).copied();
                retained.push(Retained {
                    segment: segment.seq,
                    len: segment.len,
                    live: live.unwrap_or(0),
                });
            }
        }
        retained
    }
}
