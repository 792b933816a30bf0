//! Plans membership changes.
//!
//! The leader changes one member at a time, and writes each change to the log as a record. A new node starts with an empty data
//! directory and asks to join. The leader adds it as a learner, which replicates the log but doesn't count towards majorities,
//! and promotes it to voter once it is proven and nearly caught up. As an exception, a sole voter promotes two learners at once.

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

/// How many records a learner may be behind and still be promoted.
const LAG_RECORDS: u64 = 1_000;

/// A join request is forgotten unless it is repeated within this time. Nodes retry at least every ten seconds.
const REQUEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// How long to wait before giving up on an unresponsive member or a full volume.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// How long a voter must be unresponsive before a new node may replace it.
    pub replace_voter: Duration,
    /// How long a learner must be unresponsive before a new node may replace it. A learner with a large log can take minutes to
    /// start.
    pub replace_learner: Duration,
    /// How long a follower's volume must stay full before it recopies the leader's log. A checkpoint usually frees space sooner.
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

/// New nodes that are waiting to join.
#[derive(Debug)]
pub(crate) struct Newcomers {
    pub(crate) timeouts: Timeouts,
    waiting: BTreeMap<NodeId, WaitingNode>,
}

/// When a node first and last asked to join, in running time.
#[derive(Debug)]
struct WaitingNode {
    first: Duration,
    last: Duration,
}

/// A requested membership change.
#[derive(Debug, Clone)]
pub enum Change {
    /// Add a node. The second field is the number of configured nodes, which caps the cluster size unless [`Members::limit`] is
    /// set. If the cluster is full, the first step removes a member that has lost its volume.
    Add(NodeId, usize),
    /// Remove a node. The second field lists the nodes that report being unable to store new messages.
    Remove(NodeId, Vec<NodeId>),
    /// Set the maximum number of members, or 0 to use the number of configured nodes.
    Limit(u64),
    /// Promote learners that have nearly caught up.
    Promote,
}

impl Member {
    /// Prepares the next step of `change` and returns the record to append, or `None` if there is nothing left to do.
    ///
    /// Call [`change_members`](Self::change_members) once the record is appended, or [`withdraw_change`](Self::withdraw_change)
    /// if appending fails.
    ///
    /// # Errors
    /// Returns the reason if the change isn't currently possible.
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

    /// Like [`prepare_change`](Self::prepare_change), but takes the new members directly.
    ///
    /// # Errors
    /// Returns the reason if the change isn't currently possible.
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

    /// Discards the prepared change after its record failed to append.
    pub fn withdraw_change(&mut self) {
        self.next_members = None;
    }

    /// Returns the members after the next step towards adding `node`, or `None` if it is already a member.
    fn members_with(&mut self, node: NodeId, nodes_max: usize) -> Result<Option<Members>, String> {
        let mut members = self.node.members().clone();
        if members.all().any(|member| member == node) {
            return Ok(None);
        }
        let count = members.all().count();
        let nodes_max = match members.limit {
            0 => nodes_max,
            limit if count as u64 > limit => {
                return Err(format!(
                    "cannot add a node while the cluster is scaling down to {limit} members"
                ));
            }
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        if count < nodes_max {
            members.learners.push(node);
            // Any waiting node can take the free slot, so restart everyone's wait. The member that the others now have to replace
            // may have responded after their first request. The same goes for this node if it loses the slot again.
            self.newcomers.waiting.clear();
        } else {
            // One member changes per record, so only free the slot here. The next step adds the node.
            remove(&mut members, self.replaced_member(node, nodes_max)?);
        }
        Ok(Some(members))
    }

    /// Returns the members without `node`, or `None` if it isn't a member.
    ///
    /// # Errors
    /// Fails if the remaining voters couldn't form a working majority, because too many are unresponsive or `stuck` (unable to
    /// store new messages).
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
                "cannot remove the node: only {count} of the {voters} remaining voters are responding, so the cluster would \
                 lose quorum; start the unresponsive voters or remove them first"
            ));
        }
        let stuck = stuck
            .iter()
            .filter(|node| members.voters.contains(node))
            .count();
        if 2 * stuck >= voters {
            return Err(format!(
                "cannot remove the node: {stuck} of the {voters} remaining voters cannot store new messages, so the cluster \
                 would lose quorum; run `warren cluster members` to see why"
            ));
        }
        Ok(Some(members))
    }

    /// Returns the members after promoting learners, or `None` if none can be promoted yet.
    fn members_with_voters(&self) -> Option<Members> {
        let mut members = self.node.members().clone();
        let mut ready = self.ready_learners(&members.learners);
        if members.voters.len() > 1 {
            // Adding several voters at once could let the old and new majorities each elect a leader.
            ready.truncate(1);
        } else if ready.len() == 1 && self.size() != 2 {
            // Wait for a second learner: two voters are less available than one, because losing either stops the cluster.
            return None;
        }
        if ready.is_empty() {
            return None;
        }
        members.learners.retain(|node| !ready.contains(node));
        members.voters.extend(ready);
        Some(members)
    }

    /// Returns the desired number of members.
    fn size(&self) -> u64 {
        match self.node.members().limit {
            0 => self.node.listed().len() as u64,
            limit => limit,
        }
    }

    /// Returns the learners that are responsive, proven and nearly caught up.
    ///
    /// Being proven shows that replication to the learner works. Otherwise promoting it would only make a majority harder to
    /// reach.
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

    /// Identifies the member that `node` is replacing.
    ///
    /// That member must have exited before `node` first asked to join, which rules out any member that has responded since. No
    /// voter is replaced while a learner is still catching up, because a confirmed message could then end up on fewer than half
    /// of the nodes.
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
        // Learners use a fixed timeout, because one added after the first request may never have responded.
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
            [_] if !learners.is_empty() => Err("waiting for another new node to finish copying the message log".to_owned()),
            [member] if waited >= replace_voter => Ok(member),
            [] | [_] => Err(format!(
                "the cluster already has all {nodes_max} members. A new node can only replace a voter that has been \
                 unresponsive for {} s, or a learner that has been unresponsive for {} s",
                replace_voter.as_secs(),
                replace_learner.as_secs()
            )),
            _ => Err("cannot tell which member to replace, because several are unresponsive; remove the one that lost its volume with \
             `warren cluster remove`".to_owned()),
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

    /// Records a join request from `node`, and returns the time since its first one.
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

    /// Returns a sole voter whose learners have connected and acknowledged its first record.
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
