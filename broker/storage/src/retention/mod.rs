//! Writes checkpoints and deletes the segments that are no longer needed.
//!
//! Crash safety depends on the order of steps: a new checkpoint is synced before it replaces the
//! old one, and the rename is synced before any segment is deleted. A crash therefore leaves one
//! complete checkpoint and every segment it needs. Any obsolete segments are deleted on the next
//! start.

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

/// Writes checkpoints and deletes segments, from any thread, while the log is being written.
/// Segments mix records from all shards, so the caller decides which are still needed.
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

    /// Returns the ID of the cluster that owns the log.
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

    /// Returns the space on the log's volume, counting spare files as available.
    pub fn space(&self) -> io::Result<Space> {
        self.directory.space()
    }

    /// Returns the record just before the oldest one that can still be replicated to followers.
    /// Pass it to [`Node::trimmed`](warren_consensus::Node::trimmed) after each checkpoint.
    pub fn oldest(&self) -> RecordId {
        let segments = self.directory.continuous_segments();
        match segments.first() {
            Some(first) => first.previous,
            None => self.directory.ends().written.last,
        }
    }

    /// Verifies the checkpoint and its redundant copy, repairing either from the other. Returns
    /// false if no intact checkpoint is left, in which case the caller should write a new one soon.
    ///
    /// # Errors
    /// A disk operation fails.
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
            // Only a repair loads the whole checkpoint into memory.
            checked = checkpoint::copy::read(disk).map(|restored| restored.head);
        }
        match checked {
            // If the disk lost a write, the file may be an older checkpoint with valid checksums.
            Ok(head) => Ok(head.checkpoint(last.len) == last),
            Err(OpenError::Disk(error)) => Err(error),
            Err(_) => Ok(false),
        }
    }

    /// Returns the names of segment files that another program has deleted or replaced. The log can
    /// keep using them through its open handles until it is closed. Blocks on the disk.
    pub fn missing_files(&self) -> Vec<String> {
        // Checkpoints and truncation hold this lock while they delete or replace files.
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

    /// Releases the space reserved for the [spare segment](crate::Options::has_spare_segment), or
    /// reserves it again. This avoids a deadlock on a full disk: a checkpoint would free space, but
    /// in a cluster it first waits for the log to write the records it covers.
    pub fn use_spare_segment(&self, is_permitted: bool) {
        self.directory.use_spare_segment(is_permitted);
    }

    /// Makes the next checkpoint keep the segments that followers need to catch up, both here and
    /// on nodes that install it. `last` holds each follower's last record index. Call this before
    /// every checkpoint; each call replaces the previous one.
    ///
    /// Returns false if a follower needs more than `bytes_max` bytes or a deleted segment. Nothing
    /// is kept for such a follower.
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
    /// checkpoint may succeed. Any other error is fatal, and the process should exit. A crash
    /// leaves either the old checkpoint or the new one, with all the segments it needs.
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
        // Update the redundant copy before deleting segments that the previous copy needs.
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
                    // The segment was lost, perhaps before this node had peers. Queues drop the
                    // affected messages when they come up for delivery.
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

    /// Checks that `position` is a valid replay position for the checkpoint that follows `last`.
    fn check_replay_position(
        &self,
        position: LogPoint,
        last: Option<Checkpoint>,
    ) -> Result<(), LogError> {
        let is_aligned = position.offset.is_multiple_of(8);
        let reason = if position.offset < SEGMENT_HEADER_LEN || !is_aligned {
            format!("{position:?} is not at a record boundary")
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

    /// Writes the [redundant copy](crate::checkpoint::copy) of a checkpoint. If the disk is full,
    /// the log goes without one until the next checkpoint.
    fn write_copy(&self, head: &Head, len: u64, snapshots: &[Snapshot]) -> Result<(), LogError> {
        if !self.directory.has_checkpoint_copy {
            return Ok(());
        }
        match self.write_file(COPY_NAME, head, len, snapshots) {
            // Remove the previous copy, because it needs segments that are about to be deleted.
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
