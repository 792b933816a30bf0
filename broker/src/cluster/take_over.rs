//! Copies the leader's log until this node leads.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use warren_replication::{FirstRecord, LogAtStart, LogTerms, Membership, RecordId, SharedMember};
use warren_storage::{FileDisk, Log, OpenError, last_readable_record, reader_of_segments};

use super::consensus::Consensus;
use super::follower::{Follower, SPACE_RETRY};
use super::joining::join_again;
use super::peers::{Dialer, Identity};
use super::{
    Cluster, ClusterPorts, LocalNode, MustRestart, PeerLogs, StoredMember, driver, listener,
};
use crate::blocking;
use crate::config::{ClusterConfig, Config};
use crate::network::ports::cannot_listen;
use crate::node_log::log::{self, LastMembers, OpenedLog};
use crate::node_log::log_check::LogCheck;
use crate::node_log::repair::LogRepair;

/// Time for the disk to write the first record of a leader. Beyond it, another node should lead.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Connects to the other nodes and copies their records, until this node leads. Returns the log, which
    /// then contains all committed records.
    ///
    /// # Errors
    /// The node cannot listen, its log fails, or the process has to start again ([`MustRestart`]).
    pub(crate) async fn lead(
        config: &Config,
        settings: watch::Receiver<ClusterConfig>,
        ports: ClusterPorts,
        mut member: StoredMember,
    ) -> anyhow::Result<(Self, OpenedLog)> {
        let dialer = Dialer::new(&settings, &member.content, ports.problems.clone());
        let found = LogAtStart::find(
            &mut member.content,
            |membership| open_log(config, dialer.identity, membership),
            |error| end_of_damaged_log(config, error),
        )?;
        let terms = found.opened().map(|opened| opened.log.terms().clone());
        let node = LocalNode::start(dialer, &ports, member, terms.unwrap_or_default())?;
        let opened = match found {
            LogAtStart::Opened(opened) => opened,
            LogAtStart::Damaged(last) => node.restore_log(config, Some(last)).await?,
            LogAtStart::Unusable => node.restore_log(config, None).await?,
        };
        ports.set_log(&opened);
        let opened = node.take_over(config, opened).await?;
        Ok((Self { node }, opened))
    }
}

impl LocalNode {
    /// Connects to the other nodes. `log`: the terms of this node's log.
    fn start(
        dialer: Dialer,
        ports: &ClusterPorts,
        member: StoredMember,
        log: LogTerms,
    ) -> anyhow::Result<Arc<Self>> {
        let (settings, identity) = (dialer.settings.borrow().clone(), dialer.identity);
        let listener = ports.listen();
        let listener = listener.map_err(|error| cannot_listen(settings.listen, error))?;
        let consensus = Consensus::new(member.content, log, settings.nodes.len());
        let node = Arc::new(Self::new(consensus, dialer));
        ports.node.send_replace(Some(Arc::clone(&node)));
        let clients = ports.clients.clone();
        tokio::spawn(listener::listen(listener, Arc::clone(&node), clients));
        tokio::spawn(Arc::clone(&node).keep_all_connected());
        tokio::spawn(join_again(Arc::clone(&node)));
        tokio::spawn(driver::drive(Arc::clone(&node), member.stored));
        info!(
            node = identity.node.0,
            cluster = format!("{:032x}", identity.cluster),
            "this node is a member of a cluster"
        );
        Ok(node)
    }

    /// Opens this node's log after a repair, or a copy of the leader's log. `damaged_end`: the last record of a damaged log, or
    /// `None` if only a copy helps.
    async fn restore_log(
        self: &Arc<Self>,
        config: &Config,
        damaged_end: Option<RecordId>,
    ) -> anyhow::Result<OpenedLog> {
        if let Some(last) = damaged_end
            && self.repair_log(config, last).await?
        {
            match self.finish_copy(config, self.consensus.membership()) {
                // The checkpoint can be damaged, too.
                Err(error) if is_damage(&error) => {}
                opened => return opened,
            }
        }
        let segments = || {
            let (disk, options, _) = log::volume(config, self.dialer.identity.cluster)?;
            anyhow::Ok(reader_of_segments(disk, &options)?)
        };
        block_in_place(|| self.offered_log.lock().wait_for_copy(segments))?;
        let membership = self.copy_log(&config.data_dir.join("log")).await;
        let opened = self.finish_copy(config, membership)?;
        self.copy.end();
        Ok(opened)
    }

    /// Opens the repaired or copied log, and lets this node follow with it.
    fn finish_copy(
        &self,
        config: &Config,
        mut membership: Membership,
    ) -> anyhow::Result<OpenedLog> {
        let opened = open_log(config, self.dialer.identity, &mut membership)?;
        let terms = opened.log.terms().clone();
        self.consensus
            .step(|member| member.finish_copy(terms, membership));
        Ok(opened)
    }

    /// Copies records until this node leads, and commits the first record of its term.
    async fn take_over(
        self: &Arc<Self>,
        config: &Config,
        mut opened: OpenedLog,
    ) -> anyhow::Result<OpenedLog> {
        let (reader, retention) = (opened.log.reader(), opened.log.retention());
        opened.repair = LogRepair::new(reader, Some(PeerLogs(Arc::clone(self))));
        let _ = self.log.set((opened.repair.clone(), retention.clone()));
        let check = LogCheck {
            repair: opened.repair.clone(),
            retention,
            bytes_per_second: config.log.check_bytes_per_second,
        };
        // The leader removes damaged messages that no node has.
        let _check = AbortOnDropHandle::new(tokio::spawn(check.run(|_| ())));
        let follower = Follower::start(opened.log, Arc::clone(self))?;
        let mut view = self.consensus.view();
        let elected = view.wait_for(|view| view.leads || view.must_restart);
        // Return before `follower.end()`, which can wait for disk space.
        ensure!(elected.await?.leads, MustRestart);
        let begun = async {
            let (log, consensus) = (follower.end().await?, self.consensus.clone());
            blocking::run(move || append_first_record(log, &consensus)).await?
        };
        opened.log = tokio::select! {
            log = begun => log?,
            () = should_resign(&self.consensus) => bail!(MustRestart),
        };
        let committed = view.wait_for(|view| view.has_committed || view.must_restart);
        ensure!(committed.await?.has_committed, MustRestart);
        opened.log.retention().use_spare_segment(false);
        self.dialer.problems.clear_of_follower();
        Ok(opened)
    }
}

/// Waits until this new leader has lost its leadership, or until its disk has not responded for too long and another node
/// could lead.
async fn should_resign(consensus: &Consensus) {
    let mut view = consensus.view();
    let lost = view.wait_for(|view| view.must_restart);
    if timeout(DISK_TIMEOUT, lost).await.is_ok() {
        return;
    }
    if consensus.members().voters.len() > 1 {
        return warn!("the disk does not respond or is full, so another node should lead");
    }
    let _ = view.wait_for(|view| view.must_restart).await;
}

fn is_damage(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(OpenError::Corrupt { .. }))
}

/// Returns the last readable record of a log that cannot be opened.
///
/// # Errors
/// The `error` is another one than damage, or the disk fails.
fn end_of_damaged_log(config: &Config, error: anyhow::Error) -> anyhow::Result<Option<RecordId>> {
    if !is_damage(&error) {
        return Err(error);
    }
    warn!(
        error = format!("{error:#}"),
        "the log of this node is damaged; asking the other nodes for the records"
    );
    let disk = FileDisk::open(config.data_dir.join("log"))?;
    Ok(last_readable_record(&disk)?)
}

/// Opens the log of this node without a replay, and updates the members with the last change in it.
fn open_log(
    config: &Config,
    own: Identity,
    membership: &mut Membership,
) -> anyhow::Result<OpenedLog> {
    let mut found = LastMembers::default();
    // Learners may still copy this log, and none of them can lead.
    let is_only_copy = membership.current.voters == [own.node];
    let opened = block_in_place(|| log::open(config, own.cluster, is_only_copy, &mut found))?;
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
                warn!(%error, "the volume is full: this node waits for disk space before it serves clients");
            }
        }
        is_full = true;
        thread::sleep(SPACE_RETRY);
    }
    Ok(log)
}
