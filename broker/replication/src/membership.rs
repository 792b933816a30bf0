//! Decides how the members of the cluster change next.
//!
//! The leader changes one member at a time, and each change is a record in the log. A new node has an empty data directory, and
//! asks the others for membership. The leader adds it as a learner, which copies the log and does not count for majorities.
//! When the learner has nearly all records, it becomes a voter.

use std::collections::BTreeMap;
use std::time::Duration;

use warren_consensus::{ChangeError, Members, NodeId};
use warren_storage::{Kind, Record, Tag};

use crate::member::Member;

/// Maximum number of records that a new voter may lack.
const LAG_RECORDS: u64 = 1_000;

/// Time without a request after which a node does not wait for a place any more. Nodes ask at least every ten seconds.
const REQUEST_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// Times after which the members change without a node.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Time without an answer after which a new node may replace a voter.
    pub replace_voter: Duration,
    /// Time without an answer after which a new node may replace a learner. A learner with a long log needs minutes to start.
    pub replace_learner: Duration,
    /// Time for a second learner to become ready, so that both begin to vote.
    pub partner: Duration,
    /// Time for which a volume has to be full before the node copies the leader's log again. Checkpoints usually free space
    /// earlier.
    pub full: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            replace_voter: Duration::from_secs(10),
            replace_learner: Duration::from_mins(5),
            partner: Duration::from_secs(30),
            full: Duration::from_secs(10),
        }
    }
}

/// New nodes without a place or a vote.
#[derive(Debug)]
pub(crate) struct Newcomers {
    pub(crate) timeouts: Timeouts,
    /// New nodes without a place.
    waiting: BTreeMap<NodeId, WaitingNode>,
    /// Index of the last record when each learner had nearly all records for the first time.
    goals: BTreeMap<NodeId, u64>,
    /// Time since which a learner is ready to vote.
    ready_since: Option<Duration>,
}

/// Times of a node's requests for membership.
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
    /// Let a learner vote that has nearly all records.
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
            &Change::Limit(limit) => {
                (limit != current.limit).then_some(Members { limit, ..current })
            }
            Change::Promote => self.members_with_voter(),
        };
        members
            .map(|members| self.prepare_members(members))
            .transpose()
    }

    /// As [`prepare_change`](Self::prepare_change), for given members.
    ///
    /// # Errors
    /// The members cannot change in this way now.
    pub fn prepare_members(&mut self, members: Members) -> Result<Record, String> {
        let checked = self.node.check_change(self.now, &members);
        checked.map_err(|error| error.to_string())?;
        let kind = Kind::Members;
        let record = Record::new(Tag { kind, shard: 0 }, vec![members.encode().into()]);
        let record = record.map_err(|error| error.to_string())?;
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
        } else {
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
        let answers = |node: &&NodeId| **node == self.node.id() || self.answers(**node);
        let voters = members.voters.len();
        let count = members.voters.iter().filter(answers).count();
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
                "{stuck} of the {voters} remaining voters cannot store new messages, so the cluster would stop; `warren-broker \
                 cluster members` shows their problems"
            ));
        }
        Ok(Some(members))
    }

    /// Returns the members with a further voter, if a learner has nearly all records and may vote.
    fn members_with_voter(&mut self) -> Option<Members> {
        let mut members = self.node.members().clone();
        let ready = self.ready_learners(&members.learners);
        let Some(node) = ready.first().copied() else {
            self.newcomers.ready_since = None;
            return None;
        };
        let since = *self.newcomers.ready_since.get_or_insert(self.now);
        let waited = self.now.saturating_sub(since);
        if !self
            .newcomers
            .may_vote(members.voters.len(), ready.len(), waited)
        {
            return None;
        }
        remove(&mut members, node);
        members.voters.push(node);
        Some(members)
    }

    /// Returns the learners that have nearly all records.
    fn ready_learners(&mut self, learners: &[NodeId]) -> Vec<NodeId> {
        let Newcomers { goals, .. } = &mut self.newcomers;
        goals.retain(|node, _| learners.contains(node));
        let last = self.node.log().end().index;
        // A voter that knows no other voters would let an old copy of the first node lead alone.
        let changed_by = self.node.membership().changed_by.index;
        let mut ready = Vec::new();
        for replica in self.node.replicas() {
            let node = replica.node;
            if learners.contains(&node)
                && self.newcomers.has_records(node, replica.synced, last)
                && replica.synced >= changed_by
                && self.node.answers(self.now, node)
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
        let waited = self.newcomers.waited(node, self.now);
        let Timeouts {
            replace_voter,
            replace_learner,
            ..
        } = self.newcomers.timeouts;
        let Members {
            voters, learners, ..
        } = self.node.members();
        // A learner that was added after the first request may never have answered.
        let mut silent_learners = self
            .node
            .silent_members(self.now, replace_learner)
            .into_iter();
        if let Some(learner) = silent_learners.find(|member| learners.contains(member))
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
            _ => Err("several members do not answer; remove the one whose volume is lost with `warren-broker cluster remove`".to_owned()),
        }
    }
}

impl Newcomers {
    pub(crate) fn new(timeouts: Timeouts) -> Self {
        Self {
            timeouts,
            waiting: BTreeMap::new(),
            goals: BTreeMap::new(),
            ready_since: None,
        }
    }

    /// Returns whether a learner with the records up to `synced` may vote. `last`: the last record.
    ///
    /// The learner needs all records that existed when it had nearly all of them. If it cannot copy one of them, its vote
    /// would only make majorities harder to reach.
    fn has_records(&mut self, node: NodeId, synced: u64, last: u64) -> bool {
        let is_close = synced > 0 && synced + LAG_RECORDS >= last;
        is_close && synced >= *self.goals.entry(node).or_insert(last)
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

    /// Returns whether a learner may vote. `ready`: the number of learners that could, `waited`: the time since the first
    /// one could.
    ///
    /// One voter needs no other, but two voters serve clients only while both run. So an odd number of voters grows by two at
    /// once, unless the second learner needs too long.
    fn may_vote(&self, voters: usize, ready: usize, waited: Duration) -> bool {
        voters.is_multiple_of(2) || ready > 1 || waited >= self.timeouts.partner
    }
}

fn remove(members: &mut Members, node: NodeId) {
    members.voters.retain(|member| *member != node);
    members.learners.retain(|member| *member != node);
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn learner_that_cannot_copy_a_record_gets_no_vote() {
        let mut newcomers = Newcomers::new(Timeouts::default());
        let node = NodeId(7);
        assert!(
            !newcomers.has_records(node, 500, 5_000),
            "it copies the log"
        );
        assert!(!newcomers.has_records(node, 4_900, 5_000));
        assert!(!newcomers.has_records(node, 4_900, 5_100), "it is stuck");
        assert!(newcomers.has_records(node, 5_000, 5_500));
        assert!(
            newcomers.has_records(node, 5_400, 6_000),
            "clients publish all the time"
        );
    }

    #[test]
    fn odd_number_of_voters_grows_by_two() {
        let timeouts = Timeouts::default();
        let newcomers = Newcomers::new(timeouts);
        let may_vote = |voters, ready| newcomers.may_vote(voters, ready, Duration::ZERO);
        assert!(!may_vote(1, 1) && may_vote(1, 2) && may_vote(2, 1));
        assert!(
            newcomers.may_vote(3, 1, timeouts.partner),
            "the other node may never come"
        );
    }
}
