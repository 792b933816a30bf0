//! The node as a member of its cluster.
//!
//! All nodes of a cluster have the same log. One node leads: it serves clients and appends records. The others
//! copy the records. If the leader ends, another node with all committed records replays its log and serves the
//! clients. [`warren_replication::Member`] makes the decisions, and the modules here perform them with sockets, threads and
//! files. A node without others leads at once, and its own disk is the majority.
//!
//! Modules, in reading order:
//! - [`member_file`] and [`stored_member`]: the node's vote and the members, in the data directory.
//! - [`joining`]: makes a new node a member.
//! - [`take_over`]: copies the leader's log until this node leads.
//! - [`local_node`]: the state that the tasks of these modules share.
//! - [`consensus`]: the state that log, shards and connections share. It passes committed records to
//!   the shards.
//! - [`lease`]: ends the service of a leader that another node may have replaced.
//! - [`driver`] and [`events`]: save the member file, send messages, wait for timers and log elections.
//! - [`wire`] and [`tls`]: the protocol between nodes.
//! - [`peers`] and [`listener`]: connections to and from other nodes.
//! - [`sender`] and [`follower`]: copy the leader's records.
//! - [`other_logs`]: asks other nodes for damaged records, also at the start.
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
mod local_node;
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
mod wire;

use std::sync::Arc;

use warren_replication::SharedMember;
use warren_storage::LogHandle;

use self::consensus::Consensus;
use crate::network::connections::Connections;

pub(crate) use self::copies::CopiedBytes;
pub(crate) use self::forwarding::Forwarder;
pub(crate) use self::lease::Lease;
pub(crate) use self::local_node::LocalNode;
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
    pub(crate) node: Option<Arc<LocalNode>>,
}

/// The cluster that this node leads.
pub(crate) struct Cluster {
    pub(crate) node: Arc<LocalNode>,
}

impl Cluster {
    /// Adds nodes from now on, and lets another node lead if the disk of this one does not respond.
    /// `log`: the log of this node. `connections`: those of clients, some of which other nodes forward.
    pub(crate) fn serve(&self, log: LogHandle, connections: Arc<Connections>) {
        let consensus = &self.node.consensus;
        tokio::spawn(forwarding::end_abandoned(consensus.clone(), connections));
        tokio::spawn(hand_over::leave_slow_disk(consensus.clone(), log.clone()));
        // A process serves clients once.
        let _ = self.node.writer.set(log);
        tokio::spawn(Arc::clone(&self.node).promote_learners());
    }

    /// Waits until this node does not lead any more. The process then has to start again.
    pub(crate) async fn resigned(&self) {
        let mut view = self.node.consensus.view();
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

    /// Waits until this node is the only member.
    pub(crate) async fn is_alone(&self) {
        let mut view = self.node.consensus.view();
        loop {
            let can_change = view.borrow_and_update().can_change_members;
            let members = self.node.consensus.members().all().count();
            if (can_change && members == 1) || view.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The error if the process has to start again, because this node has lost its leadership or has to copy another log.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this node has to restart")]
pub struct MustRestart;

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn work_of_a_leader_ends_with_its_leadership() {
        let folder = tempfile::tempdir().expect("created");
        let (node, _log) = LocalNode::alone(folder.path());
        let cluster = Cluster { node };
        assert!(cluster.while_leading(ready(())).await.is_ok());
        let saved = cluster.node.consensus.step(|member| {
            member.begin_copy();
            member.save_with(|_| anyhow::Ok(()))
        });
        saved.expect("it cannot fail");
        assert!(cluster.while_leading(pending::<()>()).await.is_err());
    }
}
