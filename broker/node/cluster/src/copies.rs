//! Fetches the leader's checkpoints, and its whole log when replication cannot catch this node up.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::io::SyncIoBridge;
use tracing::{debug, info, warn};
use warren_platform::blocking;
use warren_replication::{Member, NodeId, OfferedLog, OldRecords, RecordId, SharedMember};
use warren_storage::{FileDisk, Retention, is_no_space, quarantine_log, remove_log};
use warren_telemetry::problems::ProblemKind;

use super::LocalNode;
use super::log_transfer::LogCopy;
use super::peers::set_transfer_options;
use super::wire::{self, LogFrame, Purpose};

/// Initial delay before retrying a log copy.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Upper bound for the retry backoff.
const RETRY_INTERVAL_MAX: Duration = Duration::from_mins(1);

/// How often to poll whether the member file has been saved.
const SAVE_INTERVAL: Duration = Duration::from_millis(10);

/// How long a received checkpoint waits for the records that it covers.
pub(super) const RECORDS_TIMEOUT: Duration = Duration::from_mins(1);

/// Progress of a full log copy, shared between clones.
#[derive(Debug, Clone, Default)]
pub struct CopyProgress(Arc<Mutex<Option<CopiedBytes>>>);

/// How many bytes of the log have been copied.
#[derive(Debug, Clone, Copy, Default)]
pub struct CopiedBytes {
    /// Bytes received by the attempt that got furthest, so a retry doesn't reset the progress.
    pub copied: u64,
    /// Size of the leader's log, if known.
    pub total: Option<u64>,
}

impl CopyProgress {
    /// Returns `None` if no full copy is in progress.
    pub fn get(&self) -> Option<CopiedBytes> {
        *self.0.lock()
    }

    /// Marks a copy as in progress, keeping the count from earlier attempts.
    fn begin(&self) {
        self.0.lock().get_or_insert_default();
    }

    fn copied(&self) -> u64 {
        self.get().unwrap_or_default().copied
    }

    /// Records that `copied` of `total` bytes have arrived. Returns whether this is further than any earlier attempt got.
    fn advance(&self, copied: u64, total: u64) -> bool {
        let before = self.copied();
        *self.0.lock() = Some(CopiedBytes {
            copied: copied.max(before).min(total),
            total: Some(total),
        });
        copied > before
    }

    /// Marks the copy as finished. Call this once the copied log has been opened.
    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }
}

impl LocalNode {
    /// Waits until the log has the records up to `announced`, then fetches and installs the leader's latest checkpoint. This
    /// deletes the same segments as on the leader.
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
        // Use the last known address, because the consensus connection may be down only briefly.
        let address = self
            .peers
            .last_address(leader)
            .context("the leader is unknown")?;
        let (mut stream, _) = self.dialer.open(&address, Purpose::Checkpoint).await?;
        // This may be newer than the announced checkpoint.
        let last: RecordId = wire::receive(&mut stream).await?;
        let len = stream.read_u64_le().await?;
        let bytes = SyncIoBridge::new(stream);
        let oldest = blocking::run(move || {
            // Download first and wait afterwards, because the leader closes a connection that isn't being read. If the records
            // never arrive, the log rejects the checkpoint.
            let wait = async {
                // On a full volume, the records may need the space that the download occupies.
                let records =
                    progress.wait_for(|progress| progress.can_install(last) || progress.is_full);
                let _ = timeout(RECORDS_TIMEOUT, records).await;
                // The checkpoint may delete a membership change record, so the member file must be saved first.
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

    /// Tells the state machine to replace the log with a copy of the leader's. Returns false if that isn't possible yet.
    async fn begin_copy(&self, leader: NodeId) -> bool {
        let status = self.leader_status(leader).await;
        let Some(history) = status.and_then(|status| status.history) else {
            return false;
        };
        self.consensus.step(|member| member.begin_copy(&history))
    }

    /// Waits until it is safe to delete the log in `directory`. Quarantines the log if it has records that the leader lacks.
    ///
    /// # Errors
    /// Fails on a disk error.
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
        // Persist the decision first. Otherwise, after a crash, this node would vote as if it had never had the records.
        self.member_file_is_saved().await;
        if pending_copy() == Some(OldRecords::Quarantine) {
            *self.offered_log.lock() = OfferedLog::Replaced;
            let directory = directory.to_owned();
            let quarantine = move || anyhow::Ok(quarantine_log(&FileDisk::open(directory)?)?);
            let name = blocking::run(quarantine).await??;
            warn!(
                name,
                "quarantined the local message log, because the leader does not have its last records"
            );
            consensus.step(Member::old_log_is_quarantined);
            self.member_file_is_saved().await;
        }
        Ok(())
    }

    async fn member_file_is_saved(&self) {
        while !self.consensus.read(|member| member.node().is_saved()) {
            sleep(SAVE_INTERVAL).await;
        }
    }

    /// Replaces the log in `directory` with a copy of the leader's, and returns the leader's description of it. Retries until it
    /// succeeds, resuming from the data already received.
    pub(super) async fn copy_log(&self, directory: &Path) -> LogFrame {
        let consensus = &self.consensus;
        let problems = &self.dialer.problems;
        info!("copying the leader's message log");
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
                    () = self.other_node_leads(leader) => Err(anyhow!("the leader has changed")),
                };
                if self.copy.copied() > copied_before {
                    has_failed = false;
                    retry_after = RETRY_INTERVAL;
                }
                match attempt {
                    Ok((frame, bytes)) => {
                        info!(bytes, "finished copying the message log");
                        problems.clear(ProblemKind::CopyFailed);
                        return frame;
                    }
                    Err(error) if has_failed => {
                        problems.set(ProblemKind::CopyFailed, describe_failure(&error));
                    }
                    Err(error) => {
                        // Don't raise a health issue for the first failure: the leader may just have changed.
                        has_failed = true;
                        warn!(%address, error = format!("{error:#}"), "copying the message log was interrupted; resuming");
                    }
                }
            } else {
                debug!("waiting for a leader to copy the message log from");
                retry_after = RETRY_INTERVAL;
            }
            sleep(retry_after).await;
            // Back off, because every attempt makes the leader read its whole log.
            retry_after = (2 * retry_after).min(RETRY_INTERVAL_MAX);
        }
    }

    /// Waits until a node other than `last` is known to be the leader.
    async fn other_node_leads(&self, last: NodeId) {
        let mut view = self.consensus.view();
        let changed = view.wait_for(|view| view.leader.is_some_and(|leader| leader != last));
        let _ = changed.await;
    }

    /// Starts or resumes `copy`. Returns the log's description and its size in bytes.
    async fn copy_files(
        &self,
        directory: &Path,
        address: &str,
        copy: &mut Option<LogCopy<FileDisk>>,
    ) -> anyhow::Result<(LogFrame, u64)> {
        let (mut stream, _) = self.dialer.open(address, Purpose::Files).await?;
        set_transfer_options(&stream.socket().tcp())?;
        // The leader sends this only after repairing its log, so the old log is no longer needed.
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

/// Builds the health issue message for a copy that is making no progress.
fn describe_failure(error: &anyhow::Error) -> String {
    let mut causes = error.chain();
    let is_full = causes.any(|cause| cause.downcast_ref::<io::Error>().is_some_and(is_no_space));
    let remedy = if is_full {
        "The volume is full. Enlarge it to the size of the leader's volume plus the size of any log/quarantined-* files"
    } else {
        "Check the connection to the leader, and the disks of both nodes"
    };
    format!(
        "this node failed to copy the leader's message log and is retrying: {error:#}. {remedy}"
    )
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
