//! Takes a node from startup to leadership: opens or repairs its log, then follows until it is elected.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use warren_config::{ClusterConfig, Config};
use warren_engine::consensus::{Consensus, proof};
use warren_engine::node_log::log::{self, OpenedLog};
use warren_engine::node_log::log_check::LogCheck;
use warren_engine::node_log::repair::{LogRepair, OtherNodes};
use warren_engine::node_log::replay::LastMembers;
use warren_net::port::cannot_listen;
use warren_platform::blocking;
use warren_replication::{
    Corruption, FirstRecord, LogAtStart, LogTerms, Membership, RecordId, Repaired, SharedMember,
    note_lost_synced_end, repair_segment,
};
use warren_storage::{
    CorruptPart, FileDisk, Log, OpenError, last_readable_record, reader_of_segments,
};
use warren_telemetry::problems::ProblemKind;

use super::follower::{Follower, SPACE_RETRY};
use super::joining::join_again;
use super::leadership_transfer::leave_stalled_read;
use super::other_logs::PeerLogs;
use super::peers::{Dialer, Identity};
use super::wire::LogFrame;
use super::{
    Cluster, ClusterPorts, LocalNode, MustRestart, StoredMember, driver, listener, problems,
};

/// How long a new leader may take to write its first record before it steps down.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay before copying the leader's log again after a copy turned out to be corrupt.
const CORRUPT_COPY_PAUSE: Duration = Duration::from_secs(10);

const COPY_CORRUPT: &str = "the message log copied from the leader is corrupt, so this node is copying it again. If this \
    keeps happening, run `warren cluster transfer-leadership`. If that helps, replace the previous leader's volume; otherwise, replace \
    this node's volume";

impl Cluster {
    /// Connects to the other nodes and runs as a follower until this node is elected. Returns the log, which then contains all
    /// committed records.
    ///
    /// # Errors
    /// Fails if the node cannot listen, on a log error, or with [`MustRestart`] if the process must restart.
    pub async fn lead(
        config: &Config,
        settings: watch::Receiver<ClusterConfig>,
        ports: ClusterPorts,
        mut member: StoredMember,
    ) -> anyhow::Result<(Self, OpenedLog)> {
        let dialer = Dialer::new(&settings, &member.content, ports.problems.clone());
        let is_alone = member.content.is_alone(settings.borrow().nodes.len());
        block_in_place(|| check_synced_end(config, &mut member))?;
        let found = LogAtStart::find(
            &mut member.content,
            |membership| open_log(config, dialer.identity, membership, is_alone, Vec::new()),
            |error| end_of_corrupt_log(config, error),
        )?;
        let terms = found
            .opened()
            .map(|opened| opened.log.terms().clone())
            .unwrap_or_default();
        let node = LocalNode::start(config, dialer, &ports, member, terms, found.corruption())?;
        let restored = async {
            match found {
                LogAtStart::Opened(opened) => Ok(opened),
                LogAtStart::Corrupt(last) => node.restore_log(config, Some(last)).await,
                LogAtStart::Unreadable | LogAtStart::Replaced => {
                    node.restore_log(config, None).await
                }
            }
        };
        let opened = tokio::select! {
            opened = restored => opened?,
            () = node.must_restart() => bail!(MustRestart),
        };
        ports.set_log(&opened);
        let opened = node.take_over(config, opened).await?;
        Ok((Self { node }, opened))
    }
}

impl LocalNode {
    /// Starts consensus and connects to the other nodes. `log` holds the local log's terms, and `corruption` is set if the log failed
    /// to open.
    fn start(
        config: &Config,
        dialer: Dialer,
        ports: &ClusterPorts,
        member: StoredMember,
        log: LogTerms,
        corruption: Option<Corruption>,
    ) -> anyhow::Result<Arc<Self>> {
        let settings = dialer.settings.borrow().clone();
        let identity = dialer.identity;
        let listener = ports
            .listen()
            .map_err(|error| cannot_listen(settings.listen, error))?;
        let consensus = Consensus::new(member.content, log, Some(&settings), corruption);
        proof::offer(&consensus);
        let backup_destination = config
            .backup
            .as_ref()
            .map(|backup| backup.destination.clone())
            .unwrap_or_default();
        let node = Arc::new(Self::new(
            consensus,
            dialer,
            ports.clock.clone(),
            backup_destination,
            config.data_dir.clone(),
        ));
        ports.node.send_replace(Some(Arc::clone(&node)));
        let clients = ports.clients.clone();
        tokio::spawn(listener::listen(listener, Arc::clone(&node), clients));
        tokio::spawn(Arc::clone(&node).keep_all_connected());
        tokio::spawn(join_again(Arc::clone(&node)));
        tokio::spawn(problems::report_lag(Arc::clone(&node)));
        tokio::spawn(problems::report_stop(Arc::clone(&node)));
        tokio::spawn(driver::drive(Arc::clone(&node), member.stored));
        info!(
            node = identity.node.0,
            cluster = format!("{:032x}", identity.cluster),
            "this node is a member of a cluster"
        );
        Ok(node)
    }

    /// Repairs and opens the local log, falling back to a copy of the leader's. `corrupt_end` is the last readable record of the
    /// corrupt log, or `None` to skip the repair.
    async fn restore_log(
        self: &Arc<Self>,
        config: &Config,
        corrupt_end: Option<RecordId>,
    ) -> anyhow::Result<OpenedLog> {
        if let Some(last) = corrupt_end
            && let Some(lost_parts) = self.repair_log(config, last).await?
        {
            let mut membership = self.consensus.membership();
            match open_log(
                config,
                self.dialer.identity,
                &mut membership,
                false,
                lost_parts,
            ) {
                // Some corruption, such as a missing segment, can't be repaired record by record.
                Err(error) if is_corruption(&error) => {}
                opened => return Ok(self.follow_with(opened?, membership)),
            }
        }
        let segments = || {
            let (disk, options, _) = log::volume(config, self.dialer.identity.cluster)?;
            anyhow::Ok(reader_of_segments(disk, &options)?)
        };
        block_in_place(|| self.offered_log.lock().wait_for_copy(segments))?;
        let directory = config.data_dir.join("log");
        self.prepare_copy(&directory).await?;
        loop {
            let mut frame = self.copy_log(&directory).await;
            let opened = self.open_copy(config, &mut frame)?;
            if let Some(opened) = opened {
                self.copy.end();
                return Ok(self.follow_with(opened, frame.membership));
            }
            self.dialer
                .problems
                .set(ProblemKind::CopyFailed, COPY_CORRUPT);
            sleep(CORRUPT_COPY_PAUSE).await;
        }
    }

    /// Opens a copy of the leader's log and verifies every record. Returns `None` if the copy is corrupt beyond repair.
    ///
    /// The leader sends its files exactly as its disk returns them. Without this check, one bad disk could corrupt every node's
    /// log.
    fn open_copy(
        self: &Arc<Self>,
        config: &Config,
        frame: &mut LogFrame,
    ) -> anyhow::Result<Option<OpenedLog>> {
        let opened = match open_log(
            config,
            self.dialer.identity,
            &mut frame.membership,
            false,
            Vec::new(),
        ) {
            Err(error) if is_corruption(&error) => return Ok(None),
            opened => opened?,
        };
        let reader = opened.log.reader();
        let others = PeerLogs(Arc::clone(self));
        for segment in opened.log.retention().segments() {
            let repaired = block_in_place(|| repair_segment(&reader, segment, &others))?;
            if repaired != Repaired::Completely && !frame.corrupt_segments.contains(&segment) {
                return Ok(None);
            }
        }
        Ok(Some(opened))
    }

    /// Hands a repaired or copied log to the state machine, so that this node can start following.
    fn follow_with(&self, opened: OpenedLog, membership: Membership) -> OpenedLog {
        let terms = opened.log.terms().clone();
        self.consensus
            .step(|member| member.open_log(terms, membership));
        opened
    }

    /// Follows until this node is elected, then commits the first record of its term.
    async fn take_over(
        self: &Arc<Self>,
        config: &Config,
        mut opened: OpenedLog,
    ) -> anyhow::Result<OpenedLog> {
        let reader = opened.log.reader();
        let retention = opened.log.retention();
        let others = OtherNodes(Arc::new(PeerLogs(Arc::clone(self))));
        opened.repair = LogRepair::new(reader, Some(others));
        let _ = self.log.set((opened.repair.clone(), retention.clone()));
        let check = LogCheck {
            repair: opened.repair.clone(),
            retention,
            bytes_per_second: config.log.check_bytes_per_second,
        };
        let check = Arc::clone(self).check_log_of_follower(check);
        let _check = AbortOnDropHandle::new(tokio::spawn(check));
        let follower = Follower::start(opened.log, Arc::clone(self))?;
        let mut view = self.consensus.view();
        let elected = view.wait_for(|view| view.leads || view.must_restart);
        // Return before `follower.end()`, which can wait for disk space.
        ensure!(elected.await?.leads, MustRestart);
        let begun = async {
            let log = follower.end().await?;
            let consensus = self.consensus.clone();
            blocking::run(move || append_first_record(log, &consensus)).await?
        };
        opened.log = tokio::select! {
            log = begun => log?,
            () = should_resign(&self.consensus) => bail!(MustRestart),
        };
        tokio::spawn(problems::report_other_backup(Arc::clone(self)));
        tokio::spawn(problems::report_missing_commits(Arc::clone(self)));
        // Start this now, because reads can also hang during log replay.
        tokio::spawn(leave_stalled_read(
            self.consensus.clone(),
            opened.log.reader(),
        ));
        let committed = view.wait_for(|view| view.has_committed || view.must_restart);
        ensure!(committed.await?.has_committed, MustRestart);
        opened.log.retention().use_spare_segment(false);
        if self.consensus.members().voters.len() > 1 {
            // The node may have been the only voter when it opened the log.
            opened.log.refuse_loss();
        }
        self.dialer.problems.clear_of_follower();
        // If the checkpoint is still corrupt, replay fails and the node restarts.
        self.dialer.problems.clear(ProblemKind::CheckpointCorrupt);
        Ok(opened)
    }
}

/// Waits until this new leader loses leadership, or its disk has been unresponsive for too long and another voter could take
/// over.
async fn should_resign(consensus: &Consensus) {
    let mut view = consensus.view();
    let lost = view.wait_for(|view| view.must_restart);
    if timeout(DISK_TIMEOUT, lost).await.is_ok() {
        return;
    }
    if consensus.members().voters.len() > 1 {
        return warn!("the disk is unresponsive or full; giving up leadership");
    }
    let _ = view.wait_for(|view| view.must_restart).await;
}

/// Marks the log as corrupt in the member file if it is no longer possible to tell whether its last records were lost.
fn check_synced_end(config: &Config, member: &mut StoredMember) -> anyhow::Result<()> {
    let disk = FileDisk::open(config.data_dir.join("log"))?;
    if note_lost_synced_end(&mut member.content, &disk)? {
        warn!(
            "the file synced-end is missing or corrupt, so the message log may have lost its last records; treating the log \
             as corrupt until a leader has checked it"
        );
        member.stored.save(&member.content)?;
        member.stored.write_second_copy()?;
    }
    Ok(())
}

fn is_corruption(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(OpenError::Corrupt { .. }))
}

/// Returns the last readable record of a log that failed to open with `error`.
///
/// # Errors
/// Returns `error` if it isn't caused by corruption. Also fails on a disk error.
fn end_of_corrupt_log(config: &Config, error: anyhow::Error) -> anyhow::Result<Option<RecordId>> {
    if !is_corruption(&error) {
        return Err(error);
    }
    warn!(
        error = format!("{error:#}"),
        "this node's message log is corrupt; requesting the affected records from the other nodes"
    );
    let disk = FileDisk::open(config.data_dir.join("log"))?;
    Ok(last_readable_record(&disk)?)
}

/// Opens the local log without replaying it, and applies its last membership change to `membership`. For `accepts_loss`, see
/// [`MemberFile::is_alone`](warren_replication::MemberFile::is_alone).
fn open_log(
    config: &Config,
    own: Identity,
    membership: &mut Membership,
    accepts_loss: bool,
    lost_parts: Vec<CorruptPart>,
) -> anyhow::Result<OpenedLog> {
    let mut found = LastMembers::default();
    let opened =
        block_in_place(|| log::open(config, own.cluster, accepts_loss, lost_parts, &mut found))?;
    membership.update(opened.log.terms(), found.0);
    Ok(opened)
}

/// Appends the first record of this node's term.
pub(super) fn append_first_record(
    mut log: Log<FileDisk>,
    consensus: &Consensus,
) -> anyhow::Result<Log<FileDisk>> {
    let mut first = FirstRecord::begin(&mut log, consensus).ok_or(MustRestart)?;
    let mut is_full = false;
    while first != FirstRecord::Synced {
        match first.advance(&mut log, consensus) {
            Ok(()) => continue,
            Err(error) if error.is_final() => return Err(error.into()),
            Err(_) if is_full => {}
            Err(error) => {
                warn!(%error, "the volume is full: this node is waiting for disk space before it serves clients");
            }
        }
        is_full = true;
        thread::sleep(SPACE_RETRY);
    }
    Ok(log)
}
