//! The state of the cluster, for probes, metrics and the management API.

use std::cmp::Reverse;
use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;
use warren_engine::consensus::Consensus;
use warren_engine::statistics::resources::NodeResources;
use warren_replication::{Member, Members, NodeId, SharedMember, Stalls, View};
use warren_resources::alarms::disk::FollowerVolume;
use warren_telemetry::problems::{Problem, ProblemKind};

use super::leader_link::LeaderConnection;
use super::wire::{self, LeaderStatus, Purpose};
use super::{ClusterHandle, LocalNode};

/// Delay before asking the leader again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the cluster, as one node sees it.
#[derive(Debug, Clone, Default)]
pub struct ClusterReport {
    /// This node's current election term.
    pub term: u64,
    /// True if this node leads.
    pub leads: bool,
    /// Index of the last record in the log of this node.
    pub last_record: u64,
    /// How many records this node is behind the leader. `None` if the leader is not connected.
    pub lag: Option<u64>,
    /// Total time that this process has been stalled, or has led without a valid lease, since it started.
    pub stalls: Stalls,
    /// All members. Only the leader knows their state.
    pub members: Vec<MemberReport>,
}

/// A member of the cluster, as its leader knows it.
#[derive(Debug, Clone)]
pub struct MemberReport {
    /// Id of the member.
    pub node: NodeId,
    /// Last known address from `cluster.nodes`. `None` if this process has never connected to the node.
    pub address: Option<Arc<str>>,
    /// The release that the node is running, if known.
    pub release: Option<Arc<str>>,
    /// The node's role in the cluster.
    pub role: MemberRole,
    /// How many records the node is behind the leader.
    pub lag: u64,
    /// True if the node answers heartbeats.
    pub answers: bool,
    /// Whether the node has stored a new record since it started, which it must do to count towards a majority.
    pub is_proven: bool,
    /// Health issues reported by the node. Empty for the leader, which is this node.
    pub problems: Vec<Problem>,
    /// Resource usage reported by the node. `None` for the leader.
    pub resources: Option<NodeResources>,
}

/// A follower's replication progress relative to the leader.
#[derive(Debug, Clone, Copy)]
pub struct FollowerState {
    /// The follower's current election term.
    pub term: u64,
    /// Index of the last record in the leader's log.
    pub leader_last: u64,
    /// Index of the last record that this node shares with the leader.
    pub last_shared: u64,
    /// Whether this node is a voter.
    pub votes: bool,
    /// True if this node has stored a committed record that is newer than its process.
    pub is_proven: bool,
}

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// Serves clients.
    Leader,
    /// Replicates the log and votes.
    Follower,
    /// Replicates the log but doesn't vote yet.
    Learner,
}

impl MemberReport {
    /// Returns whether the node is replicating new messages, as far as the leader knows.
    pub fn stores_messages(&self) -> bool {
        let is_stuck = self.problems.iter().any(|problem| problem.lacks_messages);
        self.answers && self.is_proven && !is_stuck
    }

    /// Returns whether the node is a follower that is able to catch up, and so could take over as leader.
    pub fn can_lead(&self) -> bool {
        let is_stuck = ProblemKind::OF_FOLLOWERS
            .iter()
            .any(|kind| self.problems.iter().any(|it| it.kind == kind.name()));
        self.role == MemberRole::Follower && self.answers && self.is_proven && !is_stuck
    }

    /// Returns the node's name in RabbitMQ's `program@host` format. Uses the IP address and port if `cluster.nodes` gives no host
    /// name.
    pub fn name(&self) -> String {
        let Some(address) = &self.address else {
            return format!("warren@{}", self.node.0);
        };
        if address.parse::<SocketAddr>().is_ok() {
            return format!("warren@{address}");
        }
        // Strip the domain to match the name that the node uses for itself.
        let host = address.split(['.', ':']).next().unwrap_or_default();
        format!("warren@{host}")
    }
}

impl ClusterReport {
    /// Builds a report from local state only.
    pub fn of(consensus: &Consensus) -> Self {
        let view = *consensus.view().borrow();
        Self {
            term: view.term,
            leads: view.leads,
            last_record: consensus.last().index,
            lag: view.leads.then_some(0),
            stalls: consensus.read(|member| member.node().stalls()),
            members: Vec::new(),
        }
    }
}

impl ClusterHandle {
    /// Returns the state of the cluster as seen by this node, the leader.
    pub fn report(&self) -> ClusterReport {
        ClusterReport {
            members: self.members(),
            ..ClusterReport::of(&self.consensus)
        }
    }

    /// Describes all members. Empty if there is no `[cluster]` section.
    pub fn members(&self) -> Vec<MemberReport> {
        self.node
            .as_deref()
            .map_or_else(Vec::new, LocalNode::members)
    }

    /// Returns the smallest follower volume that is needed for a majority. Smaller ones can fill up without blocking commits.
    /// Returns `None` if this node is a majority on its own, or too few followers have reported their volumes.
    pub fn needed_volume(&self) -> Option<FollowerVolume> {
        // Allow a full election timeout, so that a follower's brief stall doesn't clear the disk alarm.
        let answering = self
            .consensus
            .read(|member| member.answering_members(member.node().election_timeout()));
        let mut volumes = Vec::new();
        for member in self.node.as_ref()?.members() {
            if member.role == MemberRole::Follower
                && answering.contains(&member.node)
                && let Some(resources) = &member.resources
            {
                volumes.push(FollowerVolume {
                    node: member.name(),
                    capacity: resources.disk_free.saturating_add(resources.log_bytes),
                    reserve: resources.disk_limit,
                });
            }
        }
        volumes.sort_by_key(|volume| Reverse(volume.capacity.saturating_sub(volume.reserve)));
        // A majority is the leader plus half the voters, rounded down.
        let needed = self.consensus.members().voters.len() / 2;
        volumes.into_iter().nth(needed.checked_sub(1)?)
    }

    /// Returns the number of entries in `cluster.nodes`.
    pub fn listed_nodes(&self) -> usize {
        match &self.node {
            Some(node) => node.dialer.settings.borrow().nodes.len(),
            None => 0,
        }
    }

    /// Describes all members except this node.
    pub fn other_members(&self) -> Vec<MemberReport> {
        let mut members = self.members();
        members.retain(|member| member.role != MemberRole::Leader);
        members
    }
}

impl LocalNode {
    /// Attaches this follower's resource usage to the next message sent to each peer.
    pub fn report_resources(&self, resources: NodeResources) {
        self.dialer.resources.send_replace(Some(resources));
    }

    /// Describes all members. Call this on the leader. A removed member stays listed until its removal is committed.
    pub fn members(&self) -> Vec<MemberReport> {
        let own = self.dialer.identity.node;
        let members = self.consensus.members();
        let last = self.consensus.last().index;
        let describe = |node, role, lag| MemberReport {
            node,
            address: self.peers.last_address(node),
            release: self.peers.release(node),
            role,
            lag,
            answers: node == own,
            is_proven: node == own,
            problems: Vec::new(),
            resources: None,
        };
        let replicas = self
            .consensus
            .read(|member| member.node().replicas().to_vec());
        let mut problems = self.peers.problems.lock().clone();
        let others = replicas.into_iter().map(|replica| {
            let role = if members.voters.contains(&replica.node) {
                MemberRole::Follower
            } else {
                MemberRole::Learner
            };
            // Check the process too: responses from one that has exited still count towards the lease for a short time.
            let process = self
                .peers
                .connected(replica.node)
                .map(|(_, process)| process);
            let is_running = process.is_some() && process == replica.answering;
            MemberReport {
                answers: is_running && self.consensus.read(|member| member.answers(replica.node)),
                is_proven: replica.is_proven(),
                problems: problems.remove(&replica.node).unwrap_or_default(),
                resources: self.peers.resources.lock().get(&replica.node).cloned(),
                ..describe(replica.node, role, last.saturating_sub(replica.synced))
            }
        });
        let removed = self
            .uncommitted_removals(&members)
            .into_iter()
            .map(|node| describe(node, MemberRole::Follower, last));
        let leader = describe(own, MemberRole::Leader, 0);
        iter::once(leader).chain(others).chain(removed).collect()
    }

    /// Returns the nodes whose removal is not yet committed. The next leader might still consider them members.
    fn uncommitted_removals(&self, members: &Members) -> Vec<NodeId> {
        if self.consensus.view().borrow().can_change_members {
            return Vec::new();
        }
        let mut removed: Vec<NodeId> = self.consensus.membership().previous.all().collect();
        removed.retain(|node| members.all().all(|member| member != *node));
        removed
    }

    /// Returns the state of the cluster, after asking the leader for its last record. Waits until there is a leader.
    pub async fn report(&self) -> ClusterReport {
        let leader_last = self.ask().await.map(|(status, _)| status.last);
        let report = ClusterReport::of(&self.consensus);
        ClusterReport {
            lag: Some(leader_last.map_or(0, |last| last.saturating_sub(report.last_record))),
            ..report
        }
    }

    /// Compares this node's log with the leader's, waiting for an election if necessary. Returns `None` if this node is the
    /// leader.
    pub async fn follower_state(&self) -> Option<FollowerState> {
        let (status, view) = self.ask().await?;
        Some(FollowerState {
            term: view.term,
            leader_last: status.last,
            last_shared: self.consensus.read(|member| member.node().last_shared()),
            votes: self.consensus.read(Member::votes),
            is_proven: self.consensus.read(|member| member.node().is_proven()),
        })
    }

    /// Waits for a leader that is serving clients, and returns its local access token. Returns `None` if this node is the leader.
    pub async fn leader_token(&self) -> Option<(String, View)> {
        loop {
            let (status, view) = self.ask().await?;
            if let Some(token) = status.local_token {
                return Some((token, view));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks the leader for its status, retrying until it responds. Returns `None` if this node is the leader.
    async fn ask(&self) -> Option<(LeaderStatus, View)> {
        loop {
            let LeaderConnection { mut stream, view } =
                self.open_to_leader(&Purpose::Status).await?;
            match wire::receive(&mut stream).await {
                Ok(status) => return Some((status, view)),
                Err(error) => debug!(%error, "the leader did not report its state"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
