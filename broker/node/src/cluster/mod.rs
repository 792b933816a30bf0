//! The node as a member of its cluster.
//!
//! All nodes of a cluster have the same log. One node leads: it serves clients and appends records. The others
//! copy the records. If the leader ends, another node with all committed records replays its log and serves the
//! clients. [`warren_replication::Member`] makes the decisions, and the modules here perform them with sockets, threads and
//! files. A node without others leads at once, and its own disk is the majority.
//!
//! # Failover
//!
//! A new leader replays its log like a node after a restart, and accepts clients. Its lease ends 900 ms after the last heartbeat
//! that a majority has answered. Its connections then pause, until a majority answers again or the election timeout ends.
//!
//! A node that loses its leadership closes its connections and re-executes its binary to start as a
//! follower. A leader also resigns if its disk stays slow, or its records do not arrive.
//!
//! # Followers
//!
//! A follower forwards clients to the leader, which serves them as if they had connected there. The follower answers probes and
//! metrics itself. The leader ends the connections of a follower that does not answer.
//!
//! A follower deletes the same segments as the leader, when it has all records before the leader's checkpoint. A new link announces a
//! checkpoint that the follower has missed. If the follower's volume is full before that, it copies the leader's log again.
//!
//! # New nodes
//!
//! A new node is a *learner*. It copies all files of the leader's log, and then new records. When it is proven and has nearly all
//! records, it counts for majorities. One node can serve clients alone, but two need each other, so a cluster of one node adds two
//! voters in one record.
//!
//! # Modules, in reading order
//!
//! - `member_file` and `stored_member`: the node's vote and the members, in the data directory.
//! - `joining`: makes a new node a member.
//! - `second_cluster`: prevents and reports a second cluster among the listed nodes.
//! - `take_over`: copies the leader's log until this node leads.
//! - `local_node`: the state that the tasks of these modules share.
//! - `driver` and `events`: save the member file, send messages, wait for timers and log elections.
//! - `wire`, `tls` and `secret`: the protocol between nodes, and their authentication.
//! - `peers` and `listener`: connections to and from other nodes.
//! - `sender` and `follower`: copy the leader's records.
//! - `other_logs`: asks other nodes for damaged records, also at the start.
//! - `copies` and `log_transfer`: copy checkpoints and, for new nodes, all files of the log.
//! - `membership`: adds and removes nodes.
//! - `hand_over`: lets another node lead.
//! - `ports`, `leader_link` and `forwarding`: serve the ports of a follower.
//! - `status`: describes the cluster for probes, metrics and the management API.
//! - `problems`: reports lost records and missing commits.
//! - `surveyor`: finds out whether nodes without a leader can still elect one.
//! - `recover`: continues after most nodes are lost. `control` lets a command request that of a running node.

mod control;
mod copies;
mod driver;
mod events;
mod follower;
mod forwarding;
mod hand_over;
mod joining;
mod leader_link;
mod listener;
mod local_node;
mod log_transfer;
mod member_file;
mod membership;
mod other_logs;
mod peers;
mod ports;
mod problems;
mod recover;
mod second_cluster;
mod secret;
mod sender;
mod status;
mod stored_member;
mod surveyor;
mod take_over;
mod tls;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use warren_replication::SharedMember;
use warren_storage::{LogHandle, Record};

use crate::alarms::Alarms;
use crate::connections::Connections;
use crate::consensus::Consensus;

pub use self::control::{NodeAnswer, Request as NodeRequest};
pub(crate) use self::copies::CopiedBytes;
pub(crate) use self::forwarding::Forwarder;
pub use self::local_node::LocalNode;
pub(crate) use self::ports::ClusterPorts;
pub use self::recover::{MustRecover, RECOVER_VARIABLE, found_with_log, recover_cluster};
pub(crate) use self::status::{ClusterReport, FollowerState};
pub use self::status::{MemberReport, MemberRole};
pub use self::stored_member::HasOtherNodes;
pub(crate) use self::stored_member::{StoredMember, permit_leading_alone};
pub(crate) use secret::check_secret;

/// Time after which a leader tries again to append the record for a follower's proof.
const PROOF_INTERVAL: Duration = Duration::from_secs(1);

/// Access of metrics and the management API to the cluster, on its leader.
#[derive(Clone)]
pub struct ClusterHandle {
    /// The role of this node, and its committed records.
    pub consensus: Consensus,
    /// `None`: the node has no section `[cluster]`.
    pub node: Option<Arc<LocalNode>>,
}

/// The cluster that this node leads.
pub(crate) struct Cluster {
    pub(crate) node: Arc<LocalNode>,
}

impl Cluster {
    /// Starts the leader's tasks, which add new nodes and transfer the leadership if this node's disk is slow or full.
    pub(crate) fn serve(&self, log: LogHandle, connections: Arc<Connections>, alarms: Arc<Alarms>) {
        let consensus = &self.node.consensus;
        tokio::spawn(forwarding::end_abandoned(consensus.clone(), connections));
        tokio::spawn(hand_over::leave_slow_disk(
            Arc::clone(&self.node),
            log.clone(),
        ));
        tokio::spawn(hand_over::leave_full_volume(Arc::clone(&self.node), alarms));
        tokio::spawn(append_proofs(consensus.clone(), log.clone()));
        // A process serves clients once.
        let _ = self.node.writer.set(log);
        tokio::spawn(Arc::clone(&self.node).promote_learners());
    }

    /// Waits until this node does not lead any more. The process then has to start again.
    pub(crate) async fn resigned(&self) {
        self.node.must_restart().await;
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

/// Appends an empty record whenever a follower needs a new one to become proven.
async fn append_proofs(consensus: Consensus, log: LogHandle) {
    let mut view = consensus.view();
    while view.wait_for(|view| view.needs_record).await.is_ok() {
        // If the log refuses the record, it has others that serve as well.
        let _ = log.try_append(Record::first_of_term());
        let _ = timeout(PROOF_INTERVAL, view.wait_for(|view| !view.needs_record)).await;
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
        let directory = tempfile::tempdir().expect("created");
        let (node, _log) = LocalNode::alone(directory.path());
        let cluster = Cluster { node };
        assert!(cluster.while_leading(ready(())).await.is_ok());
        let saved = cluster.node.consensus.step(|member| {
            member.found_generation(1);
            member.save_with(|_| anyhow::Ok(()))
        });
        saved.expect("it cannot fail");
        assert!(cluster.while_leading(pending::<()>()).await.is_err());
    }
}
