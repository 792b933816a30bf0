//! Receives checkpoints and files of the log from another node.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::io::SyncIoBridge;
use tracing::{debug, info, warn};
use warren_replication::{Member, Membership, NodeId, OfferedLog, RecordId, SharedMember};
use warren_storage::{FileDisk, Retention, receive_file, remove_log};

use super::LocalNode;
use super::tls::NodeStream;
use super::wire::{self, FileFrame, Purpose};
use crate::blocking;
use crate::observability::problems::ProblemKind;
use crate::sync::Mutex;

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

    fn begin(&self) {
        *self.0.lock() = Some(CopiedBytes::default());
    }

    fn set_total(&self, total: Option<u64>) {
        if let Some(bytes) = &mut *self.0.lock() {
            bytes.total = total;
        }
    }

    fn add(&self, copied: usize) {
        if let Some(bytes) = &mut *self.0.lock() {
            bytes.copied += copied as u64;
        }
    }

    /// Ends the copy, when the node has read the copied log.
    pub(super) fn end(&self) {
        *self.0.lock() = None;
    }
}

/// Counts the bytes that another reader returns.
struct CountingReader<R> {
    inner: R,
    progress: CopyProgress,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.progress.add(count);
        Ok(count)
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

    /// Replaces the log in `folder` by a copy of the leader's log. Repeats this until it succeeds. Returns the members of
    /// the cluster.
    pub(super) async fn copy_log(&self, folder: &Path) -> Membership {
        let (consensus, problems) = (&self.consensus, &self.dialer.problems);
        info!("copying the log of the leader");
        let mut retry_after = RETRY_INTERVAL;
        let mut has_failed = false;
        loop {
            let leader = consensus.view().borrow().leader;
            if let Some(address) = leader.and_then(|leader| self.peers.address(leader)) {
                // The leader may have reported another committed record.
                while !consensus.step(Member::prepare_copy) {
                    sleep(SAVE_INTERVAL).await;
                }
                self.copy.begin();
                match self.copy_files(folder, &address).await {
                    Ok((membership, bytes)) => {
                        info!(bytes, "the log is copied");
                        problems.clear(ProblemKind::CopyFailed);
                        return membership;
                    }
                    Err(error) if has_failed => {
                        let message = format!(
                            "this node cannot copy the log of the leader, and tries again: {error:#}. Its volume must be as \
                         large as the leader's"
                        );
                        problems.set(ProblemKind::CopyFailed, message);
                    }
                    Err(error) => {
                        // The leader may just have changed.
                        has_failed = true;
                        warn!(%address, error = format!("{error:#}"), "cannot copy the log; trying again");
                    }
                }
            } else {
                debug!("waiting for a leader to copy its log");
                retry_after = RETRY_INTERVAL;
            }
            sleep(retry_after).await;
            // The volume may be too small, so that each attempt copies much in vain.
            retry_after = (2 * retry_after).min(RETRY_INTERVAL_MAX);
        }
    }

    /// Returns the members and the number of copied bytes.
    async fn copy_files(&self, folder: &Path, address: &str) -> anyhow::Result<(Membership, u64)> {
        let (mut stream, _) = self.dialer.open(address, Purpose::Files).await?;
        // The leader has repaired its log by now.
        let membership = wire::receive(&mut stream).await?;
        *self.offered_log.lock() = OfferedLog::Replaced;
        let folder = folder.to_owned();
        let disk = blocking::run(move || -> anyhow::Result<_> {
            let disk = FileDisk::open(folder)?;
            remove_log(&disk)?;
            Ok(disk)
        });
        let mut disk = disk.await??;
        let mut bytes = 0;
        while let Some(frame) = wire::receive::<Option<FileFrame>>(&mut stream).await? {
            bytes += frame.used;
            self.copy.set_total(frame.total);
            (disk, stream) = copy_file(disk, stream, frame, self.copy.clone()).await?;
        }
        Ok((membership, bytes))
    }
}

async fn copy_file(
    disk: FileDisk,
    stream: NodeStream,
    frame: FileFrame,
    progress: CopyProgress,
) -> anyhow::Result<(FileDisk, NodeStream)> {
    let mut bytes = CountingReader {
        inner: SyncIoBridge::new(stream),
        progress,
    };
    let FileFrame {
        name, len, used, ..
    } = frame;
    blocking::run(move || {
        receive_file(&disk, &name, len, used, &mut bytes)
            .with_context(|| format!("cannot copy {name}"))?;
        Ok((disk, bytes.inner.into_inner()))
    })
    .await?
}
