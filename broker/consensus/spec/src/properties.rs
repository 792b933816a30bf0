//! The properties that the checker verifies. The constants are their names.
//!
//! The *remaining case* is the one kind of election that may lose records. `README.md` describes it.

use stateright::Property;

use crate::log::RecordIds;
use crate::model::{Spec, Start};
use crate::nodes::{Id, LISTED, REPLACEMENT};
use crate::state::{Candidacy, Role, Standing, State};

/// Some log holds every confirmed record, except in the remaining case.
pub const NO_LOSS: &str = "no confirmed record is lost";

/// Every confirmed record is either in a log, or has been quarantined and reported. This holds even in the remaining case.
pub const NO_SILENT_LOSS: &str = "no confirmed record is lost silently";

/// No node truncates a record that it knows to be committed.
pub const KNOWN_COMMIT_STAYS: &str = "a known commit stays in the log";

/// A node stops only in the remaining case.
pub const NO_NEEDLESS_STOP: &str = "no node stops needlessly";

/// No term has two leaders. Otherwise different records could share a term and index.
pub const ONE_LEADER_PER_TERM: &str = "each term has one leader";

/// If all configured nodes are running, they can elect a leader without manual intervention.
pub const ELECTION_IS_POSSIBLE: &str = "an election is possible";

/// Returns the invariants, plus `sometimes` properties that show the bounds are wide enough to reach the interesting states.
pub(crate) fn all(spec: &Spec) -> Vec<Property<Spec>> {
    let mut properties = vec![
        Property::always(NO_LOSS, no_loss),
        Property::always(NO_SILENT_LOSS, no_silent_loss),
        Property::always(KNOWN_COMMIT_STAYS, known_commit_stays),
        Property::always(NO_NEEDLESS_STOP, no_needless_stop),
        Property::always(ONE_LEADER_PER_TERM, one_leader_per_term),
        Property::always(ELECTION_IS_POSSIBLE, election_is_possible),
        Property::sometimes("a bad volume recovers", bad_volume_recovers),
        Property::sometimes("a corrupt node helps to elect", corrupt_node_elects),
    ];
    if spec.bounds.wait_ends {
        properties.extend([
            Property::sometimes("two nodes commit after the wait", commits_after_wait),
            Property::sometimes("a lost record is quarantined", lost_record_is_quarantined),
            Property::sometimes("a node stops and reports a loss", node_stops),
        ]);
    }
    if spec.bounds.start == Start::OneVoter {
        properties.push(Property::sometimes("the cluster grows", cluster_grows));
    }
    if spec.bounds.loses_volume {
        properties.push(Property::sometimes("a new volume votes", new_volume_votes));
    }
    properties
}

fn no_loss(_: &Spec, state: &State) -> bool {
    let confirmed = state.history.confirmed;
    let mut nodes = state.nodes.iter();
    state.history.is_remaining_case || nodes.any(|node| node.log.ids().contains_all(confirmed))
}

fn no_silent_loss(_: &Spec, state: &State) -> bool {
    let mut missing = confirmed_in_no_log(state);
    for node in &state.nodes {
        missing = missing.without(node.quarantined);
    }
    missing.is_empty()
}

fn known_commit_stays(_: &Spec, state: &State) -> bool {
    !state.history.has_cut_known_commit
}

fn no_needless_stop(spec: &Spec, state: &State) -> bool {
    state.history.is_remaining_case || !node_stops(spec, state)
}

fn one_leader_per_term(_: &Spec, state: &State) -> bool {
    !state.history.has_reused_term
}

/// Checks that some node could win, ignoring the bounds on terms and records that eventually end every run.
fn election_is_possible(spec: &Spec, state: &State) -> bool {
    node_stops(spec, state) || state.running().iter().any(|id| can_win(spec, state, id))
}

fn can_win(spec: &Spec, state: &State, candidate: Id) -> bool {
    let voters = state.nodes[candidate].log.voters();
    if !voters.contains(candidate) {
        return false;
    }
    let mut candidacy = Candidacy::default();
    for voter in spec.supporters(state, candidate).iter() {
        if voter != candidate && spec.may_elect_after_wait(state, candidate, voter) {
            return true;
        }
        candidacy.count(voter, state.nodes[voter].is_proven());
    }
    spec.is_quorum(voters, candidacy)
}

fn bad_volume_recovers(_: &Spec, state: &State) -> bool {
    let is_current = |id: Id| {
        let node = &state.nodes[id];
        node.is_proven() && node.log.ids() == state.history.confirmed
    };
    state.history.faults > 0 && state.listed().iter().all(is_current)
}

fn corrupt_node_elects(_: &Spec, state: &State) -> bool {
    let is_corrupt = |id: Id| state.nodes[id].standing == Standing::Corrupt;
    state.nodes.iter().any(|node| match node.role {
        Role::Leader(leadership) => leadership.electors.iter().any(is_corrupt),
        _ => false,
    })
}

fn commits_after_wait(_: &Spec, state: &State) -> bool {
    let mut nodes = state.nodes.iter();
    nodes.any(|node| node.log.at(node.commit).is_marked)
}

fn lost_record_is_quarantined(spec: &Spec, state: &State) -> bool {
    !confirmed_in_no_log(state).is_empty() && no_silent_loss(spec, state)
}

fn node_stops(_: &Spec, state: &State) -> bool {
    state.nodes.iter().any(|node| node.role == Role::Stopped)
}

fn cluster_grows(_: &Spec, state: &State) -> bool {
    state.has_grown()
}

fn new_volume_votes(_: &Spec, state: &State) -> bool {
    let node = &state.nodes[REPLACEMENT];
    let voters = node.log.at(node.commit).voters;
    node.is_proven() && voters.contains(REPLACEMENT) && voters.len() == LISTED
}

fn confirmed_in_no_log(state: &State) -> RecordIds {
    let mut missing = state.history.confirmed;
    for node in &state.nodes {
        missing = missing.without(node.log.ids());
    }
    missing
}
