//! The node as a member of its cluster.
//!
//! All nodes of a cluster have the same log. One node leads: it serves clients and appends records. The others
//! copy the records. If the leader ends, another node with all committed records replays its log and serves the
//! clients. [`warren_replication::Member`] makes the decisions, and the modules here perform them with sockets, threads and
//! files. A node without others leads at once, and its own disk is the majority.
//!
//! Modules, in reading order:
//! - [`member_file`] and [`stored_member`]: the node's vote and the members, in the data folder.
//! - [`joining`]: makes a new node a member.
//! - [`take_over`]: copies the leader's log until this node leads.
//! - [`consensus`]: the state that log, shards and connections share. It passes committed records to
//!   the shards.
//! - [`lease`]: ends the service of a leader that another node may have replaced.
//! - [`driver`] and [`events`]: save the member file, send messages, wait for timers and log elections.
//! - [`wire`] and [`tls`]: the protocol between nodes.
//! - [`peers`] and [`listener`]: connections to and from other nodes.
//! - [`sender`] and [`follower`]: copy the leader's records.
//! - [`other_logs`]: asks other nodes for damaged records.
//! - [`unopened_log`]: repairs a log that is damaged at the start.
//! - [`copies`]: copies checkpoints and, for new nodes, all files of the log.
//! - [`membership`]: adds and removes nodes.
//! - [`hand_over`]: lets another node lead.
//! - [`ports`], [`leader_link`] and [`forwarding`]: serve the ports of a follower.
//! - [`status`]: describes the cluster for probes, metrics and the management API.
//! - [`recover`]: continues after most nodes are lost.

mod clock;
pub(crate) mod consensus;
mod copies;
mod driver;
mod events;
mod follower;
mod forwarding;
mod hand_over;
mod joining;
mod leader_link;
mod lease;
mod listener;
mod member_file;
mod membership;
mod other_logs;
mod peers;
mod ports;
mod recover;
mod sender;
mod status;
mod stored_member;
mod take_over;
mod tls;
mod unopened_log;
mod wire;

use std::sync::{Arc, OnceLock};

use warren_storage::LogHandle;

use self::consensus::Consensus;
use crate::network::connections::Connections;

pub(crate) use self::copies::CopiedBytes;
pub(crate) use self::forwarding::Forwarder;
pub(crate) use self::leader_link::LeaderLink;
pub(crate) use self::lease::Lease;

pub(crate) use self::membership::MembershipHandle;
pub(crate) use self::other_logs::PeerLogs;
pub(crate) use self::ports::ClusterPorts;
pub(crate) use self::recover::found_with_log;
pub use self::recover::recover_cluster;
pub(crate) use self::status::{ClusterReport, FollowerState, MemberReport, MemberRole};
pub(crate) use self::stored_member::{StoredMember, permit_leading_alone};
pub(crate) use self::tls::NodeStream;

/// Access of metrics and the management API to the cluster, on its leader.
#[derive(Clone)]
pub(crate) struct ClusterHandle {
    pub(crate) consensus: Consensus,
    /// `None`: the node has no section `[cluster]`.
    pub(crate) membership: Option<MembershipHandle>,
}

/// The cluster that this node leads.
pub(crate) struct Cluster {
    pub(crate) consensus: Consensus,
    pub(crate) membership: MembershipHandle,
    /// See [`share_local_token`](Self::share_local_token).
    local_token: Arc<OnceLock<String>>,
}

impl Cluster {
    /// Adds nodes from now on, and lets another node lead if the disk of this one does not respond.
    /// `log`: the log of this node. `connections`: those of clients, some of which other nodes forward.
    pub(crate) fn serve(&self, log: LogHandle, connections: Arc<Connections>) {
        tokio::spawn(forwarding::end_abandoned(
            self.consensus.clone(),
            connections,
        ));
        tokio::spawn(hand_over::leave_slow_disk(
            self.consensus.clone(),
            log.clone(),
        ));
        self.membership.accept(log);
    }

    /// Gives commands on the hosts of all followers access to this node.
    pub(crate) fn share_local_token(&self, token: String) {
        // The token does not change while the process runs.
        let _ = self.local_token.set(token);
    }

    /// Waits until this node does not lead any more. The process then has to start again.
    pub(crate) async fn resigned(&self) {
        let mut view = self.consensus.view();
        let _ = view.wait_for(|view| view.must_restart).await;
    }

    /// Waits for work whose records have to be committed.
    ///
    /// # Errors
    /// The leadership has ended, so the work would never be complete.
    pub(crate) async fn while_leading<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, MustRestart> {
        tokio::select! {
            result = work => Ok(result),
            () = self.resigned() => Err(MustRestart),
        }
    }

    /// Waits until an administrator wants another node to lead.
    pub(crate) async fn hand_over_requested(&self) {
        self.membership.hand_over_requested().await;
    }

    /// Waits until this node is the only member.
    pub(crate) async fn is_alone(&self) {
        let mut view = self.consensus.view();
        loop {
            let can_change = view.borrow_and_update().can_change_members;
            let members = self.consensus.members().all().count();
            if (can_change && members == 1) || view.changed().await.is_err() {
                return;
            }
        }
    }

    /// Lets the follower with the most records lead, and waits for it. Call this when the log accepts no more
    /// records.
    pub(crate) async fn hand_over(&self) {
        hand_over::hand_over(&self.consensus).await;
    }
}

/// The error if the process has to start again, because this node has lost its leadership or has to copy another log.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this node has to start again")]
pub struct MustRestart;

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::watch;
    use warren_replication::{Member, Output};

    use super::stored_member::lead_new_cluster;
    use super::*;
    use crate::config::ClusterConfig;

    #[tokio::test]
    async fn work_of_a_leader_ends_with_its_leadership() {
        let folder = tempfile::tempdir().expect("created");
        let (consensus, _log) = lead_new_cluster(folder.path());
        let (_, settings) = watch::channel(ClusterConfig::default());
        let cluster = Cluster {
            membership: MembershipHandle::start(consensus.clone(), Arc::default(), settings),
            local_token: Arc::default(),
            consensus,
        };
        assert!(cluster.while_leading(ready(())).await.is_ok());
        cluster.consensus.step(Member::begin_copy);
        while let Some(output) = cluster.consensus.next_output() {
            if matches!(output, Output::Save(_)) {
                cluster.consensus.step(Member::saved);
            }
        }
        assert!(cluster.while_leading(pending::<()>()).await.is_err());
    }
}
