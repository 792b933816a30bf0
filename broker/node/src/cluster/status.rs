//! The state of the cluster, for probes, metrics and the management API.

use std::cmp::Reverse;
use std::iter;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;
use warren_replication::{Member, Members, NodeId, SharedMember, Stalls, View};

use super::leader_link::LeaderConnection;
use super::wire::{self, LeaderStatus, Purpose};
use super::{ClusterHandle, LocalNode};
use crate::alarms::disk::FollowerVolume;
use crate::consensus::Consensus;
use crate::observability::problems::{Problem, ProblemKind};
use crate::statistics::resources::NodeResources;

/// Time between two questions to the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the cluster, as one node sees it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterReport {
    pub(crate) term: u64,
    /// True if this node leads.
    pub(crate) leads: bool,
    /// Index of the last record in the log of this node.
    pub(crate) last_record: u64,
    /// Number of the leader's records that this node lacks. `None`: the leader is not connected.
    pub(crate) lag: Option<u64>,
    pub(crate) stalls: Stalls,
    /// All members. Only the leader knows their state.
    pub(crate) members: Vec<MemberReport>,
}

/// A member of the cluster, as its leader knows it.
#[derive(Debug, Clone)]
pub struct MemberReport {
    /// Id of the member.
    pub node: NodeId,
    /// The last known address in `cluster.nodes`. `None`: the node has not been connected to this process.
    pub address: Option<Arc<str>>,
    /// Release of the node's program, if it is known.
    pub release: Option<Arc<str>>,
    /// Its part in the cluster.
    pub role: MemberRole,
    /// Number of records that the node lacks.
    pub lag: u64,
    /// True if the node answers heartbeats.
    pub answers: bool,
    /// True if the node has stored a new record since its start, so that it counts for majorities.
    pub is_proven: bool,
    /// Problems that the node has reported. Empty for the leader, which is this node.
    pub problems: Vec<Problem>,
    /// Resources that the node has reported. `None` for the leader.
    pub resources: Option<NodeResources>,
}

/// The log of a follower, compared with that of its leader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowerState {
    pub(crate) term: u64,
    /// Index of the last record in the leader's log.
    pub(crate) leader_last: u64,
    /// Index of the last record that this node shares with the leader.
    pub(crate) last_shared: u64,
    /// True if this node counts for majorities.
    pub(crate) votes: bool,
    /// True if this node has stored a committed record that is newer than its process.
    pub(crate) is_proven: bool,
}

/// The role of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// It serves clients.
    Leader,
    /// Copies the log, and counts for majorities.
    Follower,
    /// Copies the log, and does not count for majorities yet.
    Learner,
}

impl MemberReport {
    /// Returns whether the node stores new messages, as far as the leader knows.
    pub fn stores_messages(&self) -> bool {
        let is_stuck = self.problems.iter().any(|problem| problem.lacks_messages);
        self.answers && self.is_proven && !is_stuck
    }

    /// Returns whether the node is a follower that can get all records, which it needs to take over.
    pub fn can_lead(&self) -> bool {
        let is_stuck = ProblemKind::OF_FOLLOWERS
            .iter()
            .any(|kind| self.problems.iter().any(|it| it.kind == kind.name()));
        self.role == MemberRole::Follower && self.answers && self.is_proven && !is_stuck
    }

    /// Returns the name of another node in RabbitMQ's format `program@host`. Without a host name in
    /// `cluster.nodes`, it contains the IP address and the port.
    pub fn name(&self) -> String {
        let Some(address) = &self.address else {
            return format!("warren@{}", self.node.0);
        };
        if address.parse::<SocketAddr>().is_ok() {
            return format!("warren@{address}");
        }
        // The node itself uses its host name, which has no domain.
        let host = address.split(['.', ':']).next().unwrap_or_default();
        format!("warren@{host}")
    }
}

impl ClusterReport {
    /// Returns the state that this node knows without asking another one.
    pub(crate) fn of(consensus: &Consensus) -> Self {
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
    /// Returns the state of the cluster, whose leader this node is.
    pub(crate) fn report(&self) -> ClusterReport {
        ClusterReport {
            members: self.members(),
            ..ClusterReport::of(&self.consensus)
        }
    }

    /// Describes all members. Empty without a section `[cluster]`.
    pub fn members(&self) -> Vec<MemberReport> {
        self.node
            .as_deref()
            .map_or_else(Vec::new, LocalNode::members)
    }

    /// Returns the smallest volume of a follower that commits need. A smaller one may fill up without stopping the cluster.
    /// `None`: this node is the majority, or too few followers have reported their volumes.
    pub(crate) fn needed_volume(&self) -> Option<FollowerVolume> {
        // A short stall of a follower must not end its disk alarm.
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
        // The leader and half of the voters, rounded down, are a majority.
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
    /// Adds the resources of this follower to its next message for each node.
    pub(crate) fn report_resources(&self, resources: NodeResources) {
        self.dialer.resources.send_replace(Some(resources));
    }

    /// Describes all members. This node leads. A removed member is absent when its removal is committed.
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
            // The answers of a process that has ended count for the lease a little longer.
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

    /// Returns the nodes whose removal is not committed. The next leader could still have them as members.
    fn uncommitted_removals(&self, members: &Members) -> Vec<NodeId> {
        if self.consensus.view().borrow().can_change_members {
            return Vec::new();
        }
        let mut removed: Vec<NodeId> = self.consensus.membership().previous.all().collect();
        removed.retain(|node| members.all().all(|member| member != *node));
        removed
    }

    /// Returns the state of the cluster, after asking the leader for its last record. Waits until there is a leader.
    pub(crate) async fn report(&self) -> ClusterReport {
        let leader_last = self.ask().await.map(|(status, _)| status.last);
        let report = ClusterReport::of(&self.consensus);
        ClusterReport {
            lag: Some(leader_last.map_or(0, |last| last.saturating_sub(report.last_record))),
            ..report
        }
    }

    /// Compares the log of this node with the leader's. Waits until there is a leader. `None`: this node leads.
    pub(crate) async fn follower_state(&self) -> Option<FollowerState> {
        let (status, view) = self.ask().await?;
        Some(FollowerState {
            term: view.term,
            leader_last: status.last,
            last_shared: self.consensus.read(|member| member.node().last_shared()),
            votes: self.consensus.read(Member::votes),
            is_proven: self.consensus.read(|member| member.node().is_proven()),
        })
    }

    /// Waits for a leader that serves clients, and returns its token for local commands. `None`: this node leads.
    pub(crate) async fn leader_token(&self) -> Option<(String, View)> {
        loop {
            let (status, view) = self.ask().await?;
            if let Some(token) = status.local_token {
                return Some((token, view));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks the leader for its state. `None`: this node leads.
    async fn ask(&self) -> Option<(LeaderStatus, View)> {
        loop {
            let LeaderConnection { mut stream, view } =
                self.open_to_leader(&Purpose::Status).await?;
            match wire::receive(&mut stream).await {
                Ok(status) => return Some((status, view)),
                Err(error) => debug!(%error, "the leader does not report its state"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
