//! Decides how the members of the cluster change next.
//!
//! The leader changes one member at a time, and each change is a record in the log. A new node has an empty data directory, and
//! asks the others for membership. The leader adds it as a learner, which copies the log and does not count for majorities.
//! When the learner is proven and has nearly all records, it becomes a voter. The only voter adds two voters in one record.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use warren_consensus::{ChangeError, Members, NodeId};
use warren_storage::{Kind, Record, Tag};

use super::Member;

/// Maximum number of records that a new voter may lack.
const LAG_RECORDS: u64 = 1_000;

/// Time without a request after which a node does not wait for a place any more. Nodes ask at least every ten seconds.
const REQUEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Times after which a cluster continues without a node.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Time without an answer after which a new node may replace a voter.
    pub replace_voter: Duration,
    /// Time without an answer after which a new node may replace a learner. A learner with a long log needs minutes to start.
    pub replace_learner: Duration,
    /// Time for which a volume has to be full before the node copies the leader's log again. Checkpoints usually free space
    /// earlier.
    pub full: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            replace_voter: Duration::from_secs(10),
            replace_learner: Duration::from_mins(5),
            full: Duration::from_secs(10),
        }
    }
}

/// New nodes without a place.
#[derive(Debug)]
pub(crate) struct Newcomers {
    pub(crate) timeouts: Timeouts,
    waiting: BTreeMap<NodeId, WaitingNode>,
}

/// Running times of a node's requests for membership.
#[derive(Debug)]
struct WaitingNode {
    first: Duration,
    last: Duration,
}

/// A request to change the members.
#[derive(Debug, Clone)]
pub enum Change {
    /// Add this node, with this number of configured nodes. A limit of the cluster replaces the number. In a complete cluster,
    /// the first step removes a member whose volume is lost.
    Add(NodeId, usize),
    /// Remove this node. The nodes in the list report that they cannot store new messages.
    Remove(NodeId, Vec<NodeId>),
    /// Set the maximum number of members. 0: the number of configured nodes.
    Limit(u64),
    /// Let learners vote that have nearly all records.
    Promote,
}

impl Member {
    /// Prepares the next step of a change, and returns its record for the log. `None`: the change needs no further step.
    ///
    /// Report the appended record to [`change_members`](Self::change_members), or call [`withdraw_change`](Self::withdraw_change).
    ///
    /// # Errors
    /// The change is impossible now. The error is the reason.
    pub fn prepare_change(&mut self, change: &Change) -> Result<Option<Record>, String> {
        if !self.view().can_change_members {
            return Err(ChangeError::Pending.to_string());
        }
        let current = self.node.members().clone();
        let members = match change {
            Change::Add(node, nodes_max) => self.members_with(*node, *nodes_max)?,
            Change::Remove(node, stuck) => self.members_without(*node, stuck)?,
            Change::Limit(limit) if *limit == current.limit => None,
            Change::Limit(limit) => Some(Members {
                limit: *limit,
                ..current
            }),
            Change::Promote => self.members_with_voters(),
        };
        let Some(members) = members else {
            return Ok(None);
        };
        self.prepare_members(members).map(Some)
    }

    /// As [`prepare_change`](Self::prepare_change), for given members.
    ///
    /// # Errors
    /// The members cannot change in this way now.
    pub fn prepare_members(&mut self, members: Members) -> Result<Record, String> {
        self.node
            .check_change(self.now, &members)
            .map_err(|error| error.to_string())?;
        let tag = Tag {
            kind: Kind::Members,
            shard: 0,
        };
        let record =
            Record::new(tag, vec![members.encode().into()]).map_err(|error| error.to_string())?;
        self.next_members = Some(members);
        Ok(record)
    }

    /// Forgets the prepared change, because the log did not accept its record.
    pub fn withdraw_change(&mut self) {
        self.next_members = None;
    }

    /// Returns the next members on the way to a cluster with `node`, or `None` if it is a member.
    fn members_with(&mut self, node: NodeId, nodes_max: usize) -> Result<Option<Members>, String> {
        let mut members = self.node.members().clone();
        if members.all().any(|member| member == node) {
            return Ok(None);
        }
        let count = members.all().count();
        let nodes_max = match members.limit {
            0 => nodes_max,
            limit if count as u64 > limit => {
                return Err(format!("the cluster shrinks to {limit} members"));
            }
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        if count < nodes_max {
            members.learners.push(node);
            // Any new node can get the free place. The others then replace a member that may have answered after their
            // first request. So does this node, if it loses the place again.
            self.newcomers.waiting.clear();
        } else {
            // A record changes one member. The next step finds the free place and adds the node.
            remove(&mut members, self.replaced_member(node, nodes_max)?);
        }
        Ok(Some(members))
    }

    /// Returns the members without `node`, or `None` if it is no member. A majority of the others has to store new messages.
    ///
    /// # Errors
    /// Too many of the remaining voters do not answer, or are `stuck`.
    pub fn members_without(
        &self,
        node: NodeId,
        stuck: &[NodeId],
    ) -> Result<Option<Members>, String> {
        let mut members = self.node.members().clone();
        if members.all().all(|member| member != node) {
            return Ok(None);
        }
        remove(&mut members, node);
        let voters = members.voters.len();
        let count = members
            .voters
            .iter()
            .filter(|voter| **voter == self.node.id() || self.answers(**voter))
            .count();
        if 2 * count <= voters {
            return Err(format!(
                "only {count} of the {voters} remaining voters answer, so the cluster would stop; start the others or remove them first"
            ));
        }
        let stuck = stuck
            .iter()
            .filter(|node| members.voters.contains(node))
            .count();
        if 2 * stuck >= voters {
            return Err(format!(
                "{stuck} of the {voters} remaining voters cannot store new messages, so the cluster would stop; `warren \
                 cluster members` shows their problems"
            ));
        }
        Ok(Some(members))
    }

    /// Returns the members with further voters, if learners are ready.
    fn members_with_voters(&self) -> Option<Members> {
        let mut members = self.node.members().clone();
        let mut ready = self.ready_learners(&members.learners);
        if members.voters.len() > 1 {
            // With several new voters, the old and the new majority could each elect a leader.
            ready.truncate(1);
        } else if ready.len() == 1 && self.size() != 2 {
            // One voter needs no other node, but two stop when either of them fails.
            return None;
        }
        if ready.is_empty() {
            return None;
        }
        members.learners.retain(|node| !ready.contains(node));
        members.voters.extend(ready);
        Some(members)
    }

    /// Returns the number of members that the cluster should have.
    fn size(&self) -> u64 {
        match self.node.members().limit {
            0 => self.node.listed().len() as u64,
            limit => limit,
        }
    }

    /// Returns the learners that have nearly all records.
    ///
    /// A proven learner has received a new record over its link. Without that, its vote could only make majorities harder
    /// to reach.
    fn ready_learners(&self, learners: &[NodeId]) -> Vec<NodeId> {
        let last = self.node.log().end().index;
        let mut ready = Vec::new();
        for replica in self.node.replicas() {
            let node = replica.node;
            if learners.contains(&node)
                && replica.is_proven()
                && replica.synced + LAG_RECORDS >= last
                && self.answers(node)
            {
                ready.push(node);
            }
        }
        ready
    }

    /// Returns the member in whose place `node` runs.
    ///
    /// That member ended before the first request of `node`. So it is none of those that have answered since then. While a
    /// learner copies the log, no voter is replaced: otherwise, fewer than half of the nodes could have a confirmed message.
    fn replaced_member(&mut self, node: NodeId, nodes_max: usize) -> Result<NodeId, String> {
        let waited = self
            .newcomers
            .waited(node, self.node.running_time(self.now));
        let Timeouts {
            replace_voter,
            replace_learner,
            ..
        } = self.newcomers.timeouts;
        let Members {
            voters, learners, ..
        } = self.node.members();
        // A learner that was added after the first request may never have answered.
        let silent_learner = self
            .node
            .silent_members(self.now, replace_learner)
            .into_iter()
            .find(|member| learners.contains(member));
        if let Some(learner) = silent_learner
            && waited >= replace_learner
        {
            return Ok(learner);
        }
        let mut silent = self.node.silent_members(self.now, waited);
        silent.retain(|member| voters.contains(member));
        match silent[..] {
            [_] if !learners.is_empty() => Err("another new node copies the log first".to_owned()),
            [member] if waited >= replace_voter => Ok(member),
            [] | [_] => Err(format!(
                "the cluster already has all {nodes_max} members. The node replaces a voter that does \
                 not answer for {} s, or a learner that does not answer for {} s",
                replace_voter.as_secs(),
                replace_learner.as_secs()
            )),
            _ => Err("several members do not answer; remove the one whose volume is lost with `warren cluster remove`".to_owned()),
        }
    }
}

impl Newcomers {
    pub(crate) fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            waiting: BTreeMap::new(),
        }
    }

    /// Returns the time since the first request of `node`.
    fn waited(&mut self, node: NodeId, now: Duration) -> Duration {
        self.waiting
            .retain(|_, waiting| now < waiting.last + REQUEST_INTERVAL_MAX);
        let new = WaitingNode {
            first: now,
            last: now,
        };
        let waiting = self.waiting.entry(node).or_insert(new);
        waiting.last = now;
        now.saturating_sub(waiting.first)
    }
}

fn remove(members: &mut Members, node: NodeId) {
    members.voters.retain(|member| *member != node);
    members.learners.retain(|member| *member != node);
}

#[cfg(test)]
mod tests {
    use warren_consensus::{Body, ProcessId, Standing};

    use super::*;
    use crate::member::tests::{acknowledge, answer, leader, member, receive, sync};

    #[test]
    fn each_new_node_waits_for_itself() {
        let mut newcomers = Newcomers::new(Timeouts::default());
        let mut waited = |node, second| {
            let waited = newcomers.waited(NodeId(node), Duration::from_secs(second));
            waited.as_secs()
        };
        assert_eq!((waited(7, 100), waited(8, 105)), (0, 0));
        assert_eq!((waited(7, 110), waited(8, 115)), (10, 10));
        assert_eq!((waited(8, 144), waited(7, 145)), (39, 0), "node 7 was away");
    }

    #[test]
    fn new_nodes_wait_again_when_one_gets_a_place() {
        let mut member = leader();
        sync(&mut member, 1);
        acknowledge(&mut member, 2, 1);
        for node in [7, 8] {
            member.newcomers.waited(NodeId(node), Duration::ZERO);
        }
        let addition = member.prepare_change(&Change::Add(NodeId(7), 4));
        assert!(addition.expect("a place is free").is_some());
        for node in [7, 8] {
            let waited = member
                .newcomers
                .waited(NodeId(node), Duration::from_secs(9));
            assert_eq!(waited, Duration::ZERO);
        }
    }

    /// Returns the only voter with these learners, which have connected and have its first record.
    fn only_voter(learners: &[u64]) -> Member {
        let mut member = member(&[], learners);
        sync(&mut member, 1);
        let log = member.node.log().clone();
        for node in learners {
            let connected = member.connect(NodeId(*node), ProcessId(*node), &log);
            connected.expect("it leads");
            acknowledge(&mut member, *node, 1);
        }
        member
    }

    fn promoted_voters(member: &Member) -> Option<usize> {
        let members = member.members_with_voters()?;
        Some(members.voters.len())
    }

    #[test]
    fn only_voter_adds_two_voters_at_once() {
        let mut member = only_voter(&[2, 3]);
        answer(&mut member, 2);
        assert_eq!(promoted_voters(&member), None);
        answer(&mut member, 3);
        assert_eq!(promoted_voters(&member), Some(3));
        let record = member.prepare_change(&Change::Promote);
        assert!(record.expect("the consensus permits it").is_some());
    }

    #[test]
    fn learner_votes_after_it_has_received_a_new_record() {
        let mut member = only_voter(&[2]);
        let answer = Body::HeartbeatAnswer {
            sent: Duration::ZERO,
            process: ProcessId(2),
            standing: Standing::Unproven,
            is_idle: true,
        };
        receive(&mut member, 2, answer);
        sync(&mut member, 2);
        assert_eq!(promoted_voters(&member), None);
        acknowledge(&mut member, 2, 2);
        assert_eq!(promoted_voters(&member), Some(2), "two nodes are listed");
    }
}
