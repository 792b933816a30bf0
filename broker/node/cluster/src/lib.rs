//! Runs this node as a member of a cluster.
//!
//! All nodes replicate the same log. The leader serves clients and appends records, and the followers replicate them. If the
//! leader fails, a node that has all committed records replays its log and takes over. [`warren_replication::Member`] is the
//! state machine that makes the decisions; the modules here carry them out with sockets, threads and files. A standalone node
//! becomes leader immediately, with its own disk as the majority.
//!
//! # Failover
//!
//! A new leader replays its log, as it would after a restart, and then accepts clients. Its lease expires 900 ms after the last
//! heartbeat that a majority acknowledged. Client connections then pause until a majority responds again or the election timeout
//! elapses.
//!
//! A node that loses leadership closes its connections and re-executes its binary to restart as a follower. A leader also steps
//! down if its disk stays slow or its records don't reach the followers.
//!
//! # Followers
//!
//! A follower forwards client connections to the leader, which serves them as if they had connected directly. The follower
//! answers probes and metrics requests itself. If a follower becomes unresponsive, the leader closes the connections it
//! forwarded.
//!
//! Once a follower has all records before the leader's checkpoint, it deletes the same segments as the leader. If it missed a
//! checkpoint, the leader announces it on the next replication connection. If the follower's volume fills up before then, it
//! copies the leader's whole log again.
//!
//! # New nodes
//!
//! A new node starts as a *learner*: it copies the leader's log files and then replicates new records. It is promoted to voter
//! once it has nearly caught up and is *proven*, meaning that it has stored a record newer than its own process and so cannot be
//! running on a stale copy of its volume. A cluster of two voters needs both to be up, so a single-node cluster promotes two
//! learners in one record.
//!
//! # Modules, in reading order
//!
//! - `member_file` and `stored_member`: persist the node's vote and the membership.
//! - `joining`: joins a new node to the cluster.
//! - `second_cluster`: prevents and reports a second cluster among the configured nodes.
//! - `take_over`: runs the node as a follower until it is elected.
//! - `quarantine`: gives up a record that no node can replay.
//! - `local_node`: state shared by the tasks in these modules.
//! - `driver` and `events`: save the member file, send messages, run timers and log elections.
//! - `wire`, `tls` and `secret`: the inter-node protocol and its authentication.
//! - `peers` and `listener`: outgoing and incoming connections.
//! - `sender` and `follower`: the two ends of log replication.
//! - `other_logs`: repairs corrupt records from other nodes, including at startup.
//! - `copies` and `log_transfer`: transfer checkpoints and, for new nodes, the whole log.
//! - `membership`: adds and removes nodes.
//! - `leadership_transfer`: transfers leadership.
//! - `ports`, `leader_link` and `forwarding`: serve a follower's ports.
//! - `status`: reports cluster state to probes, metrics and the management API.
//! - `problems`: reports health issues such as lost records and stalled commits.
//! - `surveyor`: works out whether a leaderless cluster can still elect a leader.
//! - `recover`: recovers from quorum loss. `control` lets the CLI request this from a running node.

mod control;
mod copies;
mod driver;
mod events;
mod follower;
mod forwarding;
mod joining;
mod leader_link;
mod leadership_transfer;
pub mod limits;
mod listener;
mod local_node;
mod log_transfer;
mod member_file;
mod membership;
mod other_logs;
mod peers;
mod ports;
mod problems;
mod quarantine;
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
#[cfg(test)]
mod wire_format_tests;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use warren_engine::connections::Connections;
use warren_engine::consensus::Consensus;
use warren_replication::SharedMember;
use warren_resources::alarms::Alarms;
use warren_storage::{LogHandle, Record};

pub use self::control::{NodeAnswer, Request as NodeRequest};
pub use self::copies::CopiedBytes;
pub use self::forwarding::Forwarder;
pub use self::local_node::LocalNode;
pub use self::ports::ClusterPorts;
pub use self::recover::{MustRecover, RECOVER_VARIABLE, found_with_log, recover_cluster};
pub use self::status::{ClusterReport, FollowerState};
pub use self::status::{MemberReport, MemberRole};
pub use self::stored_member::HasOtherNodes;
pub use self::stored_member::{StoredMember, permit_leading_alone};
pub use secret::check_secret;

/// How long the leader waits before it retries appending the record that a follower needs to become proven.
const PROOF_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's view of the cluster, for metrics and the management API.
#[derive(Clone)]
pub struct ClusterHandle {
    /// This node's role and commit progress.
    pub consensus: Consensus,
    /// `None` if the configuration has no `[cluster]` section.
    pub node: Option<Arc<LocalNode>>,
}

/// The cluster that this node leads.
pub struct Cluster {
    /// The leader's own member state, shared with its cluster tasks.
    pub node: Arc<LocalNode>,
}

impl Cluster {
    /// Starts the leader's tasks, which add new nodes and transfer the leadership if this node's disk is slow or full.
    pub fn serve(&self, log: LogHandle, connections: Arc<Connections>, alarms: Arc<Alarms>) {
        let consensus = &self.node.consensus;
        tokio::spawn(forwarding::end_abandoned(consensus.clone(), connections));
        tokio::spawn(leadership_transfer::leave_slow_disk(
            Arc::clone(&self.node),
            log.clone(),
        ));
        tokio::spawn(leadership_transfer::leave_full_volume(
            Arc::clone(&self.node),
            alarms,
        ));
        tokio::spawn(append_proofs(consensus.clone(), log.clone()));
        // Only set once per process.
        let _ = self.node.writer.set(log);
        tokio::spawn(Arc::clone(&self.node).promote_learners());
    }

    /// Waits until this node loses leadership, after which the process must restart.
    pub async fn resigned(&self) {
        self.node.must_restart().await;
    }

    /// Awaits `work`, which depends on records being committed.
    ///
    /// # Errors
    /// Fails if this node loses leadership first, because the work would then never finish.
    pub async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Result<T, MustRestart> {
        tokio::select! {
            result = work => Ok(result),
            () = self.resigned() => Err(MustRestart),
        }
    }

    /// Waits until this node is the cluster's only member.
    pub async fn is_alone(&self) {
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
        // If the append is rejected, the log has other records pending, which serve just as well.
        let _ = log.try_append(Record::first_of_term());
        let _ = timeout(PROOF_INTERVAL, view.wait_for(|view| !view.needs_record)).await;
    }
}

/// Error that asks for a process restart, because this node lost leadership or must replace its log with the leader's.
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
