//! Repairs corrupt records and checkpoints by fetching them from other nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::io::SyncIoBridge;
use tracing::{debug, error, info};
use warren_config::Config;
use warren_engine::node_log::log;
use warren_engine::node_log::log_check::{LogCheck, report_missing_files};
use warren_engine::node_log::repair::{OtherCopies, PlacedCommand, StoredCommand};
use warren_platform::blocking;
use warren_replication::{
    CorruptLog, FoundRecords, MemberAnswer, NextStep, NodeId, OfferedLog, OtherLogs, RecordId,
    SharedMember, Source, ask_members,
};
use warren_storage::{CorruptPart, FileDisk, Missing, Position, Retention, reader_of_segments};
use warren_telemetry::problems::ProblemKind;

use super::LocalNode;
use super::copies::RECORDS_TIMEOUT;
use super::wire::{self, Answer, Purpose};

/// Delay between repair attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Delay between attempts to replace a follower's checkpoint. It is long because each attempt transfers the whole file.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);

const CHECKPOINT_CORRUPT: &str = "this node's checkpoint is corrupt, so the node cannot become the leader until it has \
    fetched the leader's checkpoint. Replace the volume, because it has corrupted stored data";

const REPAIR_FAILED: &str = "this node cannot read messages from its disk, even after a repair. Replace its volume. If the \
    node is the leader, first run `warren cluster transfer-leadership`, because it has to fetch each affected message from another \
    node, and new nodes cannot copy its message log";

/// The logs of the other members.
#[derive(Clone)]
pub(super) struct PeerLogs(pub(super) Arc<LocalNode>);

impl OtherLogs for PeerLogs {
    /// Do not call this from async tasks.
    fn records(&self, part: &CorruptPart) -> FoundRecords {
        ask_members(&self.0.consensus, part, |source, part| {
            self.ask(source, Purpose::IntactRecords(*part), part.len())
        })
    }

    fn report_failed_repair(&self) {
        self.0
            .dialer
            .problems
            .set(ProblemKind::RepairFailed, REPAIR_FAILED);
    }
}

impl OtherCopies for PeerLogs {
    fn command(
        &self,
        position: Position,
        check: &dyn Fn(Bytes) -> Option<PlacedCommand>,
    ) -> StoredCommand {
        let consensus = &self.0.consensus;
        let own = self.0.dialer.identity.node;
        let mut found = StoredCommand::Lost;
        for node in consensus.members().all().filter(|node| *node != own) {
            // Skip unresponsive nodes, or every message would wait for a timeout.
            if !consensus.read(|member| member.answers(node)) {
                found = StoredCommand::Awaited;
                continue;
            }
            match self.ask(
                Source::Member(node),
                Purpose::StoredMessage(position),
                position.len,
            ) {
                Some(Ok(bytes)) => {
                    if let Some(command) = check(bytes) {
                        return StoredCommand::Intact(command);
                    }
                }
                Some(Err(_)) => {}
                None => found = StoredCommand::Awaited,
            }
        }
        found
    }
}

impl PeerLogs {
    /// Requests `len` bytes from a node, blocking until it responds or times out.
    fn ask(&self, source: Source<'_>, purpose: Purpose, len: u32) -> MemberAnswer {
        let answer =
            async { timeout(RECORDS_TIMEOUT, self.0.ask_for_bytes(source, purpose, len)).await? };
        match Handle::current().block_on(answer) {
            Ok(answer) => Some(answer),
            Err(error) => {
                let error = format!("{error:#}");
                debug!(
                    ?source,
                    error, "failed to request records from another node"
                );
                None
            }
        }
    }
}

impl LocalNode {
    async fn ask_for_bytes(
        &self,
        source: Source<'_>,
        purpose: Purpose,
        len: u32,
    ) -> anyhow::Result<Result<Bytes, Missing>> {
        let mut stream = match source {
            Source::Member(node) => self.open(node, purpose).await?,
            Source::Joining(address) => match self.dialer.greet(address, purpose).await? {
                (stream, Answer::Empty) => stream,
                _ => bail!("{address} has joined a cluster"),
            },
        };
        if let Some(missing) = wire::receive(&mut stream).await? {
            return Ok(Err(missing));
        }
        Ok(Ok(wire::receive_bytes(&mut stream, len).await?))
    }

    /// Repairs a log found to be corrupt at startup, whose last readable record is `last`. Returns the ranges that no node could
    /// supply, or `None` if this node must copy the leader's whole log instead.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn repair_log(
        self: &Arc<Self>,
        config: &Config,
        last: RecordId,
    ) -> anyhow::Result<Option<Vec<CorruptPart>>> {
        if !self.repair_checkpoint(config, last).await? {
            return Ok(None);
        }
        let opened = block_in_place(|| {
            let (disk, options, _) = log::volume(config, self.dialer.identity.cluster)?;
            anyhow::Ok(CorruptLog::open(disk, options, last)?)
        });
        let Some(corrupt) = opened?.map(Arc::new) else {
            // Perhaps only the checkpoint was corrupt. If not, opening the log will fail and the node falls back to a full copy.
            return Ok(Some(Vec::new()));
        };
        *self.offered_log.lock() = OfferedLog::Readable(corrupt.reader());
        let lost_parts = loop {
            let has_leader = self.consensus.view().borrow().leader.is_some();
            let corrupt = Arc::clone(&corrupt);
            let others = PeerLogs(Arc::clone(self));
            match blocking::run(move || corrupt.repair(&others, has_leader)).await?? {
                NextStep::Repeat => sleep(RETRY_INTERVAL).await,
                NextStep::Copy => return Ok(None),
                NextStep::Open => {
                    info!("repaired the corrupt records from other nodes");
                    break Vec::new();
                }
                NextStep::OpenWithout(parts) => break parts,
            }
        };
        for part in &lost_parts {
            error!(%part, "records are corrupt, and no other node has a copy; continuing without them");
        }
        *self.offered_log.lock() = OfferedLog::Closed;
        Ok(Some(lost_parts))
    }

    /// Replaces a corrupt checkpoint with one from any other node, not just the leader, because the cluster may be unable to
    /// elect one without this node. Returns false if no checkpoint fits this log and there is a leader to copy the whole log
    /// from.
    async fn repair_checkpoint(&self, config: &Config, last: RecordId) -> anyhow::Result<bool> {
        let cluster = self.dialer.identity.cluster;
        let (reader, installer) = block_in_place(|| {
            let (disk, options, _) = log::volume(config, cluster)?;
            let reader = reader_of_segments(disk, &options)?;
            let installer = reader.checkpoint_installer(cluster, last)?;
            anyhow::Ok((reader, installer))
        })?;
        let Some(installer) = installer else {
            return Ok(true);
        };
        *self.offered_log.lock() = OfferedLog::Readable(reader);
        let own = self.dialer.identity.node;
        loop {
            let has_leader = self.consensus.view().borrow().leader.is_some();
            let others: Vec<NodeId> = self.consensus.members().all().collect();
            for node in others.into_iter().filter(|node| *node != own) {
                if let Err(error) = self.copy_checkpoint(node, installer.clone()).await {
                    let error = format!("{error:#}");
                    debug!(node = node.0, error, "cannot copy the checkpoint");
                    continue;
                }
                info!(
                    node = node.0,
                    "replaced the corrupt checkpoint with one from another node"
                );
                *self.offered_log.lock() = OfferedLog::Closed;
                return Ok(true);
            }
            if has_leader {
                return Ok(false);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Fetches the checkpoint of `node` and installs it in the local log, which must not be open.
    async fn copy_checkpoint(
        &self,
        node: NodeId,
        installer: Retention<FileDisk>,
    ) -> anyhow::Result<()> {
        let address = self
            .peers
            .address(node)
            .context("the other node is not connected")?;
        let (mut stream, welcome) = self.dialer.open(&address, Purpose::Checkpoint).await?;
        // Recovery skips the records before the checkpoint, so it would miss a membership change among them.
        ensure!(
            welcome.membership.changed_by <= self.consensus.membership().changed_by,
            "the other node's checkpoint may contain a membership change that this node has not stored"
        );
        let last: RecordId = wire::receive(&mut stream).await?;
        let len = stream.read_u64_le().await?;
        let bytes = SyncIoBridge::new(stream);
        blocking::run(move || installer.install(bytes, len, last)).await??;
        Ok(())
    }

    /// Scrubs a follower's log in the background, and replaces the checkpoint if it is corrupt. Never returns.
    pub(super) async fn check_log_of_follower(self: Arc<Self>, check: LogCheck) {
        let retention = check.retention.clone();
        let corrupt_checkpoint = Notify::new();
        let checks = check.run(|segment| {
            // `None` is the checkpoint. Unrepairable messages in a segment are left for the leader to remove.
            if segment.is_none() {
                corrupt_checkpoint.notify_one();
            }
        });
        let repairs = async {
            loop {
                corrupt_checkpoint.notified().await;
                let problems = &self.dialer.problems;
                problems.set(ProblemKind::CheckpointCorrupt, CHECKPOINT_CORRUPT);
                while let Err(error) = self.install_leaders_checkpoint(&retention).await {
                    let error = format!("{error:#}");
                    debug!(error, "cannot replace the corrupt checkpoint");
                    sleep(CHECKPOINT_INTERVAL).await;
                }
                problems.clear(ProblemKind::CheckpointCorrupt);
            }
        };
        let files = report_missing_files(retention.clone(), self.dialer.problems.clone());
        tokio::join!(checks, repairs, files);
    }

    async fn install_leaders_checkpoint(
        &self,
        retention: &Retention<FileDisk>,
    ) -> anyhow::Result<()> {
        let followed = self.consensus.view().borrow().followed();
        let leader = followed.context("there is no leader")?;
        self.install_checkpoint(leader, retention.clone(), RecordId::default())
            .await
    }
}
