//! Installs the leader's checkpoint on a follower.

use std::io::{self, Read};
use std::sync::Arc;

use warren_consensus::RecordId;

use super::Retention;
use crate::checkpoint::copy::verify;
use crate::checkpoint::{self, Checkpoint, Head};
use crate::directory::Checkpoints;
use crate::disk::{Disk, write_synced};
use crate::error::{CopyError, LogError, OpenError};
use crate::reader::LogReader;

/// Bytes written between syncs.
const STEP: usize = 1 << 20;

impl<D: Disk> LogReader<D> {
    /// Returns a handle to [install](Retention::install) a peer's checkpoint in a log opened with
    /// [`reader_of_segments`](crate::reader_of_segments). Returns `None` if the local checkpoint is
    /// intact or there never was one. `last` is the log's
    /// [last readable record](crate::last_readable_record).
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn checkpoint_installer(
        &self,
        cluster_id: u128,
        last: RecordId,
    ) -> Result<Option<Retention<D>>, LogError> {
        let directory = self.directory();
        let is_corrupt = match verify(&directory.disk, checkpoint::FILE_NAME) {
            Err(OpenError::Corrupt { .. }) => true,
            Err(OpenError::Disk(LogError::Io { source, .. }))
                if source.kind() == io::ErrorKind::NotFound =>
            {
                // Only a checkpoint deletes segment 0, so if that is gone, the checkpoint has been
                // lost.
                directory
                    .continuous_segments()
                    .first()
                    .is_some_and(|first| first.seq > 0)
            }
            Err(OpenError::Disk(error)) => return Err(error),
            Ok(_) | Err(_) => false,
        };
        if !is_corrupt {
            return Ok(None);
        }
        directory.ends().synced = last;
        Ok(Some(Retention::new(Arc::clone(directory), cluster_id)))
    }
}

impl<D: Disk> Retention<D> {
    /// Installs a checkpoint of `len` bytes from the leader, then deletes the same segments as the
    /// leader did.
    ///
    /// The snapshots may cover records up to `last`, so the log must already have synced that
    /// record. The whole checkpoint is verified, 1 MiB at a time.
    ///
    /// # Errors
    /// After [`CopyError::Refused`], [`CopyError::Read`] and [`LogError::NoSpace`] the log is
    /// unchanged. Any other error is fatal, and the process should exit.
    pub fn install(
        &self,
        bytes: impl Read,
        len: u64,
        last: RecordId,
    ) -> Result<Checkpoint, CopyError> {
        self.install_after(bytes, len, last, || ())
    }

    /// Like [`Self::install`], but calls `wait` once the checkpoint has been received. The log
    /// doesn't need to have synced `last` until `wait` returns.
    ///
    /// # Errors
    /// See [`Self::install`].
    pub fn install_after(
        &self,
        bytes: impl Read,
        len: u64,
        last: RecordId,
        wait: impl FnOnce(),
    ) -> Result<Checkpoint, CopyError> {
        let received = self.directory.unfinished_name();
        let head = self.receive(&received, bytes, len);
        if head.is_ok() {
            wait();
        }
        let installed = head.and_then(|head| self.install_file(&received, &head, len, last));
        if installed.is_err() {
            // If the deletion fails too, the next start deletes the file.
            let _ = self.directory.disk.remove(&received);
        }
        installed
    }

    /// Installs the received file, if this log can start from it.
    fn install_file(
        &self,
        received: &str,
        head: &Head,
        len: u64,
        last: RecordId,
    ) -> Result<Checkpoint, CopyError> {
        let mut checkpoints = self.directory.checkpoints();
        if checkpoints.failed {
            return Err(LogError::Stopped.into());
        }
        self.check_fits(head, &checkpoints, last)?;
        let installed = self.replace_checkpoint(received, &mut checkpoints, head, len);
        checkpoints.failed = installed.is_err();
        Ok(installed?)
    }

    /// Writes the checkpoint to a new file, syncs and verifies it.
    fn receive(&self, name: &str, mut bytes: impl Read, len: u64) -> Result<Head, CopyError> {
        let disk = &self.directory.disk;
        let file = self
            .directory
            .create_with_reserve(name, len)
            .map_err(|error| self.write_error(name, error))?;
        let mut buffer = vec![0; STEP];
        for offset in (0..len).step_by(STEP) {
            let step_len = (len - offset).min(STEP as u64);
            let step = &mut buffer[..step_len as usize];
            bytes.read_exact(step).map_err(CopyError::Read)?;
            write_synced(disk, &file, step, offset)
                .map_err(|error| self.write_error(name, error))?;
        }
        verify(disk, name).map_err(refuse_corrupt)
    }

    fn write_error(&self, name: &str, source: io::Error) -> LogError {
        let action = "write the checkpoint";
        self.directory.creation_error(name, action, name, source)
    }

    /// Checks that this log can start from a checkpoint with this head.
    fn check_fits(
        &self,
        head: &Head,
        checkpoints: &Checkpoints,
        last: RecordId,
    ) -> Result<(), CopyError> {
        let replay_from = head.replay_from;
        let synced = self.directory.ends().synced;
        if synced.index < last.index || self.directory.find(last)?.is_none() {
            return Err(CopyError::refused(format!(
                "the checkpoint needs record {last}, but this node's log is synced up to record {synced}"
            )));
        }
        if head.cluster_id != self.cluster_id {
            return Err(CopyError::refused(format!(
                "the checkpoint belongs to cluster {:032x}",
                head.cluster_id
            )));
        }
        // Our own checkpoint may have deleted segments that an older one needs.
        if let Some(own) = checkpoints.last
            && own.replay_from.point > replay_from
        {
            let reason = "the received checkpoint is older than this node's checkpoint";
            return Err(CopyError::refused(reason));
        }
        if !self.has_segments(head)? {
            let reason = "a segment that the checkpoint needs is missing or different";
            return Err(CopyError::refused(reason));
        }
        Ok(())
    }

    /// Returns whether this log has the checkpoint's replay position, and all segments with live
    /// records.
    fn has_segments(&self, head: &Head) -> Result<bool, LogError> {
        let Some(place) = self.directory.find(head.previous)? else {
            return Ok(false);
        };
        let replay_from = head.replay_from;
        if place.point() != replay_from || !self.has_segment(replay_from.segment, head.replay_epoch)
        {
            return Ok(false);
        }
        for (seq, epoch) in &head.retained {
            if !self.has_segment(*seq, *epoch) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn has_segment(&self, seq: u32, epoch: u64) -> bool {
        self.directory
            .segment(seq)
            .is_some_and(|segment| segment.epoch == epoch)
    }

    fn replace_checkpoint(
        &self,
        received: &str,
        checkpoints: &mut Checkpoints,
        head: &Head,
        len: u64,
    ) -> Result<Checkpoint, LogError> {
        let name = checkpoint::FILE_NAME;
        self.directory
            .disk
            .rename(received, name)
            .map_err(LogError::io("rename the file", received))?;
        // The rename must be durable before we delete segments that the old checkpoint needs.
        self.directory.sync_name(name)?;
        let checkpoint = head.checkpoint(len);
        self.directory.set_checkpoint(checkpoints, checkpoint);
        self.directory.delete_segments(|seq| head.keeps(seq))?;
        Ok(checkpoint)
    }
}

fn refuse_corrupt(error: OpenError) -> CopyError {
    match error {
        OpenError::Disk(error) => error.into(),
        OpenError::Corrupt { offset, reason, .. } => {
            let reason = format!("the received checkpoint is corrupt at byte {offset}: {reason}");
            CopyError::refused(reason)
        }
        error => CopyError::refused(error.to_string()),
    }
}
