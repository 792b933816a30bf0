//! The data that each listed node has, and whether these nodes can still elect a leader.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The answers of all nodes in `cluster.nodes`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// The nodes, in the order of the list.
    pub nodes: Vec<ListedNode>,
}

/// An entry of `cluster.nodes` with the answer of its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedNode {
    /// Host name and port.
    pub address: String,
    /// `None`: the node does not answer.
    pub state: Option<NodeState>,
}

/// The state that a node reports, also before it has joined a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// Id of the node. A node with a new volume or a new member file has a new id.
    pub node: u64,
    /// Generation of its cluster. `None`: the node has not joined a cluster.
    pub generation: Option<u64>,
    /// True if the node leads or has just heard from a leader, and that leader has committed a record.
    pub has_leader: bool,
    /// False if the node cannot help to elect a leader with all confirmed records: it has stopped, or has lost the end of its
    /// log.
    pub can_vouch: bool,
    /// True if the node has corruption that the others have not repaired without a leader. Its vote counts only together with
    /// those of all voters.
    #[serde(default)]
    pub stays_corrupt: bool,
    /// True if the node knows that a recovery has continued the cluster without it.
    #[serde(default)]
    pub is_superseded: bool,
    /// The voters that the node knows.
    pub voters: Vec<u64>,
    /// The log on its volume.
    pub log: LogState,
}

/// The log of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogState {
    /// The node has no log.
    Empty,
    /// The node has not finished the copy of another log.
    Incomplete,
    /// The node cannot open its log. The record is the last readable one, if it is known.
    Corrupt(Option<LastRecord>),
    /// The node has a log, but has lost its member file. The record is the last readable one, if it is known.
    WithoutMemberFile(Option<LastRecord>),
    /// The node has opened its log, which ends with this record.
    Open(LastRecord),
}

/// The end of a log. The log with the higher value is more complete.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LastRecord {
    /// Term of the leader that created the record.
    pub term: u64,
    /// Position in the log, from 1. 0: the log has no records.
    pub index: u64,
}

/// The conclusion from a [`Survey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Diagnosis {
    /// A node has a leader.
    HasLeader,
    /// A majority of the voters may exist, at least with the nodes that do not answer.
    MayElect,
    /// Too many nodes answer with corruption or without the data of a voter, so that no majority can exist.
    QuorumLost,
    /// All nodes answer, and all are empty.
    NoCluster,
}

impl Survey {
    /// Returns whether the nodes have a leader, or can get one.
    pub fn diagnosis(&self) -> Diagnosis {
        if self.states().any(|state| state.has_leader) {
            return Diagnosis::HasLeader;
        }
        let silent = self.nodes.len() - self.states().count();
        if silent > 0 && self.current_members().any(|member| member.is_superseded) {
            // No node of the recovered cluster answers, and a silent one may be its only voter.
            return Diagnosis::MayElect;
        }
        let mut members = self.current_members().peekable();
        if members.peek().is_some() {
            // A node can know outdated voters, so the majority has to be lost according to each one.
            if members.any(|member| self.may_have_majority(&member.voters, silent)) {
                return Diagnosis::MayElect;
            }
            return Diagnosis::QuorumLost;
        }
        if silent > 0 || self.nodes.is_empty() {
            // A silent node may be the only voter, as in a cluster that starts or grows.
            return Diagnosis::MayElect;
        }
        if self.states().all(|state| state.log == LogState::Empty) {
            return Diagnosis::NoCluster;
        }
        Diagnosis::QuorumLost
    }

    /// Returns the node with the newest log, which a recovery should continue. `None`: no node that answers has a whole log.
    pub fn best_survivor(&self) -> Option<&ListedNode> {
        self.best_of(|_| true)
    }

    /// Returns the node with the newest intact log, if the [newest log](Self::best_survivor) is corrupt. One lacks recent
    /// messages and the other the corrupt ones, so a person has to choose.
    pub fn intact_alternative(&self) -> Option<&ListedNode> {
        let intact = self.best_of(|log| {
            matches!(
                log,
                LogState::Open(_) | LogState::WithoutMemberFile(Some(_))
            )
        })?;
        (Some(intact) != self.best_survivor()).then_some(intact)
    }

    fn best_of(&self, is_eligible: impl Fn(LogState) -> bool) -> Option<&ListedNode> {
        let ranked = self.nodes.iter().filter_map(|listed| {
            let state = listed
                .state
                .as_ref()
                .filter(|state| is_eligible(state.log))?;
            Some((self.rank(state)?, listed))
        });
        // Among equal logs, the first one in the list is the result.
        let (_, best) = ranked.rev().max_by_key(|(rank, _)| *rank)?;
        Some(best)
    }

    /// Orders logs by their last record, and then by whether they can be opened. `None`: a recovery cannot use the log.
    pub fn rank(&self, state: &NodeState) -> Option<(LastRecord, bool)> {
        if self.is_outdated(state) {
            return None;
        }
        match state.log {
            LogState::Empty | LogState::Incomplete => None,
            LogState::Corrupt(last) | LogState::WithoutMemberFile(last) => {
                Some((last.unwrap_or_default(), false))
            }
            LogState::Open(last) => Some((last, true)),
        }
    }

    /// Returns a node that does not answer. Its log may be newer than that of the [best survivor](Self::best_survivor).
    pub fn silent_node(&self) -> Option<&ListedNode> {
        self.nodes.iter().find(|listed| listed.state.is_none())
    }

    /// Returns the states of the nodes that answer.
    pub fn states(&self) -> impl Iterator<Item = &NodeState> {
        self.nodes.iter().filter_map(|listed| listed.state.as_ref())
    }

    /// Returns the members of the latest generation.
    fn current_members(&self) -> impl Iterator<Item = &NodeState> {
        self.states()
            .filter(|state| state.generation.is_some() && !self.is_outdated(state))
    }

    /// Returns whether a recovery has excluded a node from its cluster.
    fn is_outdated(&self, state: &NodeState) -> bool {
        state.generation.is_some() && self.states().any(|it| it.generation > state.generation)
    }

    /// Returns whether most of `voters` may still have their volumes. `silent`: the number of nodes that do not answer.
    fn may_have_majority(&self, voters: &[u64], silent: usize) -> bool {
        // The list of this node can be older than the growth of the cluster.
        let unlisted = voters.len().saturating_sub(self.nodes.len());
        let unknown = silent + unlisted;
        let mut found: Vec<&NodeState> = self
            .states()
            .filter(|state| voters.contains(&state.node))
            .collect();
        if unknown == 0 && !found.iter().any(|state| state.may_lead()) {
            return false;
        }
        if found.len() + unknown < voters.len() {
            // A voter is gone, so no election has the votes of all.
            found.retain(|state| !state.stays_corrupt);
        }
        found.retain(|state| state.can_vouch);
        2 * (found.len() + unknown) > voters.len()
    }
}

impl NodeState {
    /// Returns false if the node cannot open its log without a leader.
    fn may_lead(&self) -> bool {
        !self.stays_corrupt || matches!(self.log, LogState::Open(_))
    }
}

impl ListedNode {
    /// Describes the node as the predicate of a sentence, such as "is empty".
    pub fn describe(&self) -> String {
        let Some(state) = &self.state else {
            return "does not answer".to_owned();
        };
        let up_to = |last: Option<LastRecord>| match last {
            Some(last) => format!("up to record {} of term {}", last.index, last.term),
            None => "with an unreadable end".to_owned(),
        };
        match state.log {
            _ if state.has_leader => "has a leader".to_owned(),
            LogState::Empty => "is empty".to_owned(),
            LogState::Incomplete => "has an unfinished copy of the log".to_owned(),
            LogState::Corrupt(last) => format!("has a corrupt log {}", up_to(last)),
            LogState::WithoutMemberFile(last) => {
                format!("has lost its member file, and has a log {}", up_to(last))
            }
            LogState::Open(last) if state.is_superseded => {
                format!("has a log from before a recovery, {}", up_to(Some(last)))
            }
            LogState::Open(last) if state.stays_corrupt => {
                format!(
                    "has a log {}, and may have lost later records",
                    up_to(Some(last))
                )
            }
            LogState::Open(last) => format!("has a log {}", up_to(Some(last))),
        }
    }
}

impl fmt::Display for Survey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.iter();
        let sentences: Vec<String> = nodes
            .map(|listed| format!("{} {}", listed.address, listed.describe()))
            .collect();
        formatter.write_str(&sentences.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: Option<NodeState> = None;

    fn empty(node: u64) -> Option<NodeState> {
        Some(NodeState {
            node,
            generation: None,
            has_leader: false,
            can_vouch: true,
            stays_corrupt: false,
            is_superseded: false,
            voters: Vec::new(),
            log: LogState::Empty,
        })
    }

    /// A member whose log ends with record `index`.
    fn member(node: u64, voters: &[u64], index: u64) -> Option<NodeState> {
        Some(NodeState {
            generation: Some(0),
            voters: voters.to_vec(),
            log: LogState::Open(LastRecord { term: 1, index }),
            ..empty(node)?
        })
    }

    fn with_log(state: Option<NodeState>, log: LogState) -> Option<NodeState> {
        Some(NodeState { log, ..state? })
    }

    /// The addresses are the positions in the list.
    fn survey(states: &[Option<NodeState>]) -> Survey {
        let listed = |(position, state): (usize, &Option<NodeState>)| ListedNode {
            address: position.to_string(),
            state: state.clone(),
        };
        Survey {
            nodes: states.iter().enumerate().map(listed).collect(),
        }
    }

    fn best(states: &[Option<NodeState>]) -> Option<String> {
        Some(survey(states).best_survivor()?.address.clone())
    }

    #[test]
    fn start_growth_and_replacement_lose_no_quorum() {
        let three = [1, 2, 3];
        let cases = [
            ("first start", [SILENT, empty(2), empty(3)]),
            ("growth", [member(1, &[1], 9), empty(2), empty(3)]),
            (
                "nodes have joined since their answer",
                [member(1, &three, 9), empty(2), empty(3)],
            ),
            ("restart", [member(1, &three, 9), SILENT, SILENT]),
            (
                "replacement",
                [member(1, &three, 9), member(2, &three, 9), empty(4)],
            ),
            (
                "replacement beside a restart",
                [member(1, &three, 9), SILENT, empty(4)],
            ),
            (
                "outdated voters",
                [member(1, &three, 9), member(4, &[1, 4, 5], 20), empty(6)],
            ),
            (
                "outdated list",
                [member(1, &[1, 2, 3, 4, 5], 9), empty(6), SILENT],
            ),
        ];
        for (name, states) in cases {
            assert_eq!(survey(&states).diagnosis(), Diagnosis::MayElect, "{name}");
        }
    }

    #[test]
    fn quorum_is_lost_if_most_voters_are_replaced_by_new_nodes() {
        let orphan = |node| with_log(empty(node), LogState::WithoutMemberFile(None));
        let without_log = |node| {
            let mut state = member(node, &[1, 2, 3], 0)?;
            state.can_vouch = false;
            Some(state)
        };
        let cases: [&[_]; 5] = [
            &[without_log(1), member(2, &[1, 2, 3], 9), without_log(3)],
            &[empty(4), member(2, &[1, 2, 3], 9), empty(5)],
            &[
                member(1, &[1, 2, 3, 4, 5], 9),
                SILENT,
                empty(6),
                empty(7),
                empty(8),
            ],
            // The survivor is a learner.
            &[empty(4), member(2, &[1], 9), member(3, &[1], 9)],
            &[orphan(4), orphan(5), orphan(6)],
        ];
        for states in cases {
            let survey = survey(states);
            assert_eq!(survey.diagnosis(), Diagnosis::QuorumLost, "{survey}");
            assert!(survey.best_survivor().is_some(), "{survey}");
        }
        let empty = survey(&[empty(4), empty(5), empty(6)]);
        assert_eq!(empty.diagnosis(), Diagnosis::NoCluster);
    }

    #[test]
    fn corrupt_voter_counts_only_while_all_voters_may_exist() {
        let node = |node| member(node, &[1, 2, 3], 9);
        let mut corrupt = node(2);
        corrupt.as_mut().unwrap().stays_corrupt = true;
        for (third, expected) in [
            (node(3), Diagnosis::MayElect),
            (SILENT, Diagnosis::MayElect),
            (empty(4), Diagnosis::QuorumLost),
        ] {
            let survey = survey(&[node(1), corrupt.clone(), third]);
            assert_eq!(survey.diagnosis(), expected, "{survey}");
        }
    }

    #[test]
    fn quorum_is_lost_if_no_voter_can_open_its_log() {
        let mut corrupt = with_log(member(1, &[1], 0), LogState::Corrupt(None));
        corrupt.as_mut().unwrap().stays_corrupt = true;
        let survey = survey(&[corrupt, empty(4), empty(5)]);
        assert_eq!(survey.diagnosis(), Diagnosis::QuorumLost);
    }

    #[test]
    fn nodes_from_before_a_recovery_wait_for_the_recovered_one() {
        let old = |node| {
            Some(NodeState {
                can_vouch: false,
                is_superseded: true,
                ..member(node, &[1, 2, 3], 9)?
            })
        };
        for (states, expected) in [
            ([old(1), old(2), SILENT], Diagnosis::MayElect),
            ([old(1), empty(4), SILENT], Diagnosis::MayElect),
            ([old(1), old(2), empty(4)], Diagnosis::QuorumLost),
        ] {
            let survey = survey(&states);
            assert_eq!(survey.diagnosis(), expected, "{survey}");
        }
    }

    #[test]
    fn leader_of_any_node_counts() {
        let mut follower = member(1, &[1, 2, 3], 9);
        follower.as_mut().unwrap().has_leader = true;
        let survey = survey(&[follower, empty(4), empty(5)]);
        assert_eq!(survey.diagnosis(), Diagnosis::HasLeader);
    }

    #[test]
    fn best_survivor_has_the_newest_whole_log_of_the_latest_generation() {
        let node = |node, index| member(node, &[1, 2, 3], index);
        let corrupt = |index| {
            with_log(
                node(1, 0),
                LogState::Corrupt(Some(LastRecord { term: 1, index })),
            )
        };
        assert_eq!(best(&[node(1, 8), node(2, 9), node(3, 9)]).unwrap(), "1");
        assert_eq!(best(&[corrupt(9), node(2, 9)]).unwrap(), "1");
        assert_eq!(best(&[corrupt(10), node(2, 9)]).unwrap(), "0");
        let mut recovered = member(2, &[2], 5);
        recovered.as_mut().unwrap().generation = Some(7);
        assert_eq!(best(&[node(1, 9), recovered]).unwrap(), "1");
        let incomplete = with_log(node(1, 9), LogState::Incomplete);
        assert_eq!(best(&[incomplete, empty(4), SILENT]), None);
    }
}
