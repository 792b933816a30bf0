//! Receives checkpoints and files of the log from another node.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::io::SyncIoBridge;
use tracing::{debug, info, warn};
use warren_platform::blocking;
use warren_platform::sync::Mutex;
use warren_replication::{Member, NodeId, OfferedLog, OldRecords, RecordId, SharedMember};
use warren_storage::{FileDisk, Retention, is_no_space, remove_log, set_aside_log};

use super::LocalNode;
use super::log_transfer::LogCopy;
use super::peers::set_transfer_options;
use super::wire::{self, LogFrame, Purpose};
use crate::observability::problems::ProblemKind;

/// Time between two attempts to copy the log.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The same time after several failures.
const RETRY_INTERVAL_MAX: Duration = Duration::from_mins(1);

/// Time between two checks whether the member file is saved.
const SAVE_INTERVAL: Duration = Duration::from_millis(10);

/// Time for the records of a checkpoint that has arrived.
pub(super) const RECORDS_TIMEOUT: Duration = Duration::from_mins(1);

/// Progress of a copy of the whole log. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct CopyProgress(Arc<Mutex<Option<CopiedBytes>>>);

/// Size of a copied part of the log in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CopiedBytes {
    pub(crate) copied: u64,
    /// Size of the leader's log. `None`: unknown.
    pub(crate) total: Option<u64>,
}

impl CopyProgress {
    /// Returns `None` if this node does not copy the whole log now.
    pub(crate) fn get(&self) -> Option<CopiedBytes> {
        *self.0.lock()
    }

    /// Begins the copy, unless an earlier attempt has.
    fn begin(&self) {
        self.0.lock().get_or_insert_default();
    }

    /// Returns the number of copied bytes.
    fn copied(&self) -> u64 {
        self.get().unwrap_or_default().copied
    }

    /// Reports that the copy has at least `copied` of `total` bytes. Returns whether that is more than ever before.
    fn advance(&self, copied: u64, total: u64) -> bool {
        let before = self.copied();
        *self.0.lock() = Some(CopiedBytes {
            copied: copied.max(before).min(total),
            total: Some(total),
        });
        copied > before
    }

    /// Ends the copy, when the node has read the copied log.
    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }
}

impl LocalNode {
    /// Installs the last checkpoint of the leader, when the log has the records up to `announced`. The log then deletes the same
    /// segments.
    pub(super) async fn install_checkpoint(
        &self,
        leader: NodeId,
        retention: Retention<FileDisk>,
        announced: RecordId,
    ) -> anyhow::Result<()> {
        let mut progress = self.consensus.progress();
        progress
            .wait_for(|progress| progress.can_install(announced))
            .await?;
        // The connection for messages may just be interrupted.
        let address = self
            .peers
            .last_address(leader)
            .context("the leader is unknown")?;
        let (mut stream, _) = self.dialer.open(&address, Purpose::Checkpoint).await?;
        // The leader can have a newer checkpoint by now.
        let last: RecordId = wire::receive(&mut stream).await?;
        let len = stream.read_u64_le().await?;
        let bytes = SyncIoBridge::new(stream);
        let oldest = blocking::run(move || {
            // The leader would end a connection that this node does not read, so the checkpoint arrives first. Without the
            // records, the log refuses it.
            let wait = async {
                // The records may need the space of the checkpoint.
                let records =
                    progress.wait_for(|progress| progress.can_install(last) || progress.is_full);
                let _ = timeout(RECORDS_TIMEOUT, records).await;
                // The checkpoint can delete the record of a change of the members, which the member file must have then.
                let _ = progress.wait_for(|progress| progress.is_saved).await;
            };
            retention
                .install_after(bytes, len, last, || Handle::current().block_on(wait))
                .map(|_| retention.oldest())
        })
        .await??;
        self.consensus.step(|member| member.trimmed(oldest));
        Ok(())
    }

    /// Decides to replace the log by a copy of the leader's. Returns false if that is not possible now.
    async fn begin_copy(&self, leader: NodeId) -> bool {
        let status = self.leader_status(leader).await;
        let Some(history) = status.and_then(|status| status.history) else {
            return false;
        };
        self.consensus.step(|member| member.begin_copy(&history))
    }

    /// Waits until the log in `directory` may be deleted. Sets it aside if it has records that the leader lacks.
    ///
    /// # Errors
    /// The disk fails.
    pub(super) async fn prepare_copy(&self, directory: &Path) -> anyhow::Result<()> {
        let consensus = &self.consensus;
        let pending_copy = || consensus.read(|member| member.node().pending_copy());
        while pending_copy().is_none() {
            let leader = consensus.view().borrow().followed();
            match leader {
                Some(leader) if self.begin_copy(leader).await => {}
                _ => sleep(RETRY_INTERVAL).await,
            }
        }
        // After a crash, this node would otherwise vote as if it had never had the records.
        self.member_file_is_saved().await;
        if pending_copy() == Some(OldRecords::SetAside) {
            *self.offered_log.lock() = OfferedLog::Replaced;
            let directory = directory.to_owned();
            let set_aside = move || anyhow::Ok(set_aside_log(&FileDisk::open(directory)?)?);
            let name = blocking::run(set_aside).await??;
            warn!(name, "set aside a log whose last records the leader lacks");
            consensus.step(Member::old_log_is_set_aside);
            self.member_file_is_saved().await;
        }
        Ok(())
    }

    async fn member_file_is_saved(&self) {
        while !self.consensus.read(|member| member.node().is_saved()) {
            sleep(SAVE_INTERVAL).await;
        }
    }

    /// Replaces the log in `directory` by a copy of the leader's log. After a failure, the next attempt keeps the files that have
    /// arrived. Returns the leader's description of the log.
    pub(super) async fn copy_log(&self, directory: &Path) -> LogFrame {
        let consensus = &self.consensus;
        let problems = &self.dialer.problems;
        info!("copying the log of the leader");
        let mut retry_after = RETRY_INTERVAL;
        let mut has_failed = false;
        let mut copy = None;
        loop {
            let leader = consensus.view().borrow().followed();
            if let Some(leader) = leader
                && let Some(address) = self.peers.address(leader)
            {
                self.copy.begin();
                let copied_before = self.copy.copied();
                let attempt = tokio::select! {
                    attempt = self.copy_files(directory, &address, &mut copy) => attempt,
                    () = self.other_node_leads(leader) => Err(anyhow!("another node leads now")),
                };
                if self.copy.copied() > copied_before {
                    has_failed = false;
                    retry_after = RETRY_INTERVAL;
                }
                match attempt {
                    Ok((frame, bytes)) => {
                        info!(bytes, "the log is copied");
                        problems.clear(ProblemKind::CopyFailed);
                        return frame;
                    }
                    Err(error) if has_failed => {
                        problems.set(ProblemKind::CopyFailed, describe_failure(&error));
                    }
                    Err(error) => {
                        // The leader may just have changed.
                        has_failed = true;
                        warn!(%address, error = format!("{error:#}"), "the copy of the log is interrupted; continuing it");
                    }
                }
            } else {
                debug!("waiting for a leader to copy its log");
                retry_after = RETRY_INTERVAL;
            }
            sleep(retry_after).await;
            // The leader reads its whole log for each attempt.
            retry_after = (2 * retry_after).min(RETRY_INTERVAL_MAX);
        }
    }

    /// Waits until this node knows another leader than `last`.
    async fn other_node_leads(&self, last: NodeId) {
        let mut view = self.consensus.view();
        let changed = view.wait_for(|view| view.leader.is_some_and(|leader| leader != last));
        let _ = changed.await;
    }

    /// Begins or continues `copy`. Returns the description of the log, and its size in bytes.
    async fn copy_files(
        &self,
        directory: &Path,
        address: &str,
        copy: &mut Option<LogCopy<FileDisk>>,
    ) -> anyhow::Result<(LogFrame, u64)> {
        let (mut stream, _) = self.dialer.open(address, Purpose::Files).await?;
        set_transfer_options(&stream.socket().tcp())?;
        // The leader has repaired its log by now.
        let frame = wire::receive(&mut stream).await?;
        let copy = match copy {
            Some(copy) => copy,
            None => copy.insert(LogCopy::new(block_in_place(|| {
                self.remove_old_log(directory)
            })?)),
        };
        let report = |copied, total| {
            if self.copy.advance(copied, total) {
                self.dialer.problems.clear(ProblemKind::CopyFailed);
            }
        };
        let bytes = copy.receive(&mut stream, report).await?;
        Ok((frame, bytes))
    }

    /// Removes the log that the copy replaces, and returns its directory.
    fn remove_old_log(&self, directory: &Path) -> anyhow::Result<FileDisk> {
        *self.offered_log.lock() = OfferedLog::Replaced;
        let disk = FileDisk::open(directory)?;
        remove_log(&disk)?;
        Ok(disk)
    }
}

/// Describes a copy that makes no progress, with the remedy.
fn describe_failure(error: &anyhow::Error) -> String {
    let mut causes = error.chain();
    let is_full = causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(is_no_space));
    let remedy = if is_full {
        "Its volume is full. Enlarge it to the size of the leader's volume, plus that of any files log/set-aside-*"
    } else {
        "Check the connection to the leader, and the disks of both nodes"
    };
    format!("this node cannot copy the log of the leader, and tries again: {error:#}. {remedy}")
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[test]
    fn only_a_full_volume_is_too_small() {
        let describe = |kind: ErrorKind| {
            let error = anyhow::Error::from(io::Error::from(kind));
            describe_failure(&error.context("cannot copy wal-00000007"))
        };
        assert!(describe(ErrorKind::StorageFull).contains("Enlarge"));
        assert!(!describe(ErrorKind::ConnectionReset).contains("volume"));
    }
}
