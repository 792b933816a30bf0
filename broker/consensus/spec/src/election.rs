//! Elections. A candidate can win in three ways:
//!
//! 1. A majority of the voters, all of them proven, vote for it. This is plain Raft.
//! 2. Every configured node votes for it. At most one volume is bad, so each confirmed record is on some other voter.
//! 3. After waiting 15 s for the others, a majority with no known corruption votes for it. Only this case can lose records.

use crate::log::{Record, Term};
use crate::model::{Action, Spec};
use crate::nodes::{Id, LISTED, Nodes};
use crate::state::{Candidacy, Leadership, Role, Standing, State};

impl Spec {
    pub(crate) fn election_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for candidate in state.running().iter() {
            let log = &state.nodes[candidate].log;
            // A leader needs room for its first record.
            if !log.voters().contains(candidate) || log.len() == self.bounds.records {
                continue;
            }
            for voter in self.supporters(state, candidate).iter() {
                if voter != candidate {
                    self.vote_actions(state, candidate, voter, actions);
                }
            }
        }
    }

    fn vote_actions(&self, state: &State, candidate: Id, voter: Id, actions: &mut Vec<Action>) {
        let candidate_term = state.nodes[candidate].term;
        let voter_term = state.nodes[voter].term;
        if let Role::Candidate(candidacy) = state.nodes[candidate].role {
            let is_new_process = candidacy.restarted.contains(voter);
            let is_ignored = self.rules.votes_are_bound_to_processes && is_new_process;
            if voter_term < candidate_term && !is_ignored {
                actions.push(Action::Vote { candidate, voter });
            }
        }
        // Failed elections aren't modelled. Instead, a candidate may pick any higher term.
        for term in candidate_term.max(voter_term) + 1..=self.bounds.terms {
            if state.history.distant_terms.contains(term) {
                continue;
            }
            actions.push(Action::Campaign {
                candidate,
                voter,
                term,
            });
            // The model assumes that a random term never equals an earlier one.
            let is_avoided = self.rules.wait_skips_terms && state.history.led_terms.contains(term);
            if self.bounds.wait_ends
                && !is_avoided
                && self.may_elect_after_wait(state, candidate, voter)
            {
                actions.push(Action::ElectAfterWait {
                    candidate,
                    voter,
                    term,
                });
            }
        }
    }

    /// Returns the nodes that accept a candidate's log, including the candidate itself.
    pub(crate) fn supporters(&self, state: &State, candidate: Id) -> Nodes {
        let running = state.running().iter();
        Nodes::of(running.filter(|voter| self.accepts_log(state, candidate, *voter)))
    }

    fn accepts_log(&self, state: &State, candidate: Id, voter: Id) -> bool {
        let offered = &state.nodes[candidate].log;
        let own = &state.nodes[voter].log;
        if !own.is_ahead_of(offered) {
            return true;
        }
        // A learner can hold records that the leader lost in a power failure. It can't lead, so it must not block the voters.
        let is_learner = !offered.voters().contains(voter) && !own.voters().contains(voter);
        self.rules.learner_accepts_any_log && is_learner
    }

    /// Returns whether these votes elect a leader without the wait.
    pub(crate) fn is_quorum(&self, voters: Nodes, candidacy: Candidacy) -> bool {
        let votes = candidacy.votes;
        if !votes.is_majority_of(voters) {
            return false;
        }
        if voters.len() == 1 {
            if self.rules.lone_voter_waits {
                return votes.len() == LISTED;
            }
            return votes.len() > LISTED / 2;
        }
        if candidacy.proven_votes.is_majority_of(voters) || !self.rules.unproven_votes_need_all {
            return true;
        }
        if self.rules.all_means_listed_nodes {
            votes.len() == LISTED
        } else {
            votes.contains_all(voters)
        }
    }

    /// Returns whether two nodes may elect a leader after the wait. The model has no clock, so the wait can end at any time.
    pub(crate) fn may_elect_after_wait(&self, state: &State, candidate: Id, voter: Id) -> bool {
        let voters = state.nodes[candidate].log.voters();
        if voters.len() == 1 || !Nodes::of([candidate, voter]).is_majority_of(voters) {
            return false;
        }
        let standings = [state.nodes[candidate].standing, state.nodes[voter].standing];
        if self.rules.corrupt_node_waits && standings.contains(&Standing::Corrupt) {
            return false;
        }
        // Two proven nodes do not wait.
        standings != [Standing::Proven; 2]
    }

    /// Starts a candidacy and collects the first vote from another node.
    pub(crate) fn campaign(&self, state: &mut State, candidate: Id, voter: Id, term: Term) {
        let node = &mut state.nodes[candidate];
        let mut candidacy = Candidacy::default();
        candidacy.count(candidate, node.is_proven());
        node.term = term;
        node.role = Role::Candidate(candidacy);
        self.vote(state, candidate, voter);
    }

    /// Counts a vote. A late deciding vote needs no modelling, because it is equivalent to a leader that idles for a while.
    pub(crate) fn vote(&self, state: &mut State, candidate: Id, voter: Id) {
        let Role::Candidate(mut candidacy) = state.nodes[candidate].role else {
            unreachable!("only a candidate gets votes");
        };
        state.nodes[voter].term = state.nodes[candidate].term;
        state.nodes[voter].role = Role::Follower;
        candidacy.count(voter, state.nodes[voter].is_proven());
        // Only matters when `votes_are_bound_to_processes` is off.
        candidacy.restarted.remove(voter);

        let voters = state.nodes[candidate].log.voters();
        if !self.is_quorum(voters, candidacy) {
            state.nodes[candidate].role = Role::Candidate(candidacy);
            return;
        }
        let mut electors = Nodes::default();
        if !candidacy.proven_votes.is_majority_of(voters) {
            let has_same_process = |id: &Id| !candidacy.restarted.contains(*id);
            electors = Nodes::of(candidacy.votes.iter().filter(has_same_process));
        }
        lead(state, candidate, electors, false);
    }

    pub(crate) fn elect_after_wait(&self, state: &mut State, candidate: Id, voter: Id, term: Term) {
        if is_remaining_case(state, candidate, voter) {
            state.history.is_remaining_case = true;
        }
        // The random term can be lower than a forgotten one. If so, assume that it is so much lower that later elections never
        // reach the forgotten term.
        for higher in term + 1..=self.bounds.terms {
            if self.rules.wait_skips_terms && state.history.led_terms.contains(higher) {
                state.history.distant_terms.insert(higher);
            }
        }
        state.nodes[voter].term = term;
        state.nodes[voter].role = Role::Follower;
        state.nodes[candidate].term = term;
        lead(state, candidate, Nodes::of([voter]), true);
    }
}

impl Candidacy {
    pub(crate) fn count(&mut self, voter: Id, is_proven: bool) {
        self.votes.insert(voter);
        if is_proven {
            self.proven_votes.insert(voter);
        }
    }
}

/// Makes a node the leader of its term, and writes the first record.
fn lead(state: &mut State, leader: Id, votes: Nodes, is_marked: bool) {
    let is_elector = |id: &Id| *id != leader && !state.nodes[*id].is_proven();
    let electors = Nodes::of(votes.iter().filter(is_elector));
    let node = &mut state.nodes[leader];
    node.role = Role::Leader(Leadership {
        electors,
        ..Leadership::default()
    });
    node.log.push(Record {
        term: node.term,
        voters: node.log.voters(),
        is_marked,
    });

    if state.history.led_terms.contains(node.term) {
        state.history.has_reused_term = true;
    }
    state.history.led_terms.insert(node.term);
}

/// Returns whether this election is the *remaining case*, the only one that may lose records: one of the two nodes has an
/// undetected stale volume, and the absent node has a newer log. Only the checker can know this.
fn is_remaining_case(state: &State, candidate: Id, voter: Id) -> bool {
    let has_undetected_fault = [candidate, voter]
        .into_iter()
        .any(|id| state.has_bad_volume(id) && state.nodes[id].standing == Standing::Unproven);
    let mut away = state.listed();
    away.remove(candidate);
    away.remove(voter);
    let log = &state.nodes[candidate].log;
    let newer_log_is_away = away.iter().any(|id| state.nodes[id].log.is_ahead_of(log));
    has_undetected_fault && newer_log_is_away
}
