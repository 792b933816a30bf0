//! The Stateright model: its initial state, actions and bounds.

use stateright::{Model, Property};

use crate::faults::Corruption;
use crate::log::{Index, RECORDS_MAX, TERMS_MAX, Term};
use crate::nodes::{FOUNDER, Id, LISTED, Nodes};
use crate::rules::Rules;
use crate::state::{Leadership, Role, State};
use crate::{properties, replication};

/// A model for the checker.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    /// The rules that the nodes follow.
    pub rules: Rules,
    /// Limits on the runs that the checker explores.
    pub bounds: Bounds,
}

/// Limits on the state space. Restarts and power failures are unlimited.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// The initial state.
    pub start: Start,
    /// The highest term, at most 6.
    pub terms: u8,
    /// Maximum length of a log, at most 5.
    pub records: u8,
    /// Maximum number of volume faults.
    pub faults: u8,
    /// True if one of the faults may be the loss of a whole volume.
    pub loses_volume: bool,
    /// False if the third node always responds within 15 s, so that no election ever follows the wait.
    pub wait_ends: bool,
}

/// The initial state. The founder leads term 1 and has committed one record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The two other nodes are empty learners.
    OneVoter,
    /// The two other nodes are proven voters, and have the record.
    ThreeVoters,
}

/// A state transition of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Campaign {
        candidate: Id,
        voter: Id,
        term: Term,
    },
    Vote {
        candidate: Id,
        voter: Id,
    },
    ElectAfterWait {
        candidate: Id,
        voter: Id,
        term: Term,
    },
    Append {
        leader: Id,
    },
    Replicate {
        leader: Id,
        follower: Id,
    },
    Commit {
        leader: Id,
        index: Index,
    },
    ChangeVoters {
        leader: Id,
        voters: Nodes,
    },
    Restart {
        id: Id,
        records: Index,
    },
    Corruption {
        id: Id,
        corruption: Corruption,
    },
    LoseVolume {
        id: Id,
    },
}

impl Model for Spec {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        assert!(self.bounds.terms <= TERMS_MAX && self.bounds.records <= RECORDS_MAX);
        let mut state = State::default();
        for id in 0..LISTED {
            state.nodes[id].role = Role::Follower;
        }
        let voters = match self.bounds.start {
            Start::OneVoter => Nodes::of([FOUNDER]),
            Start::ThreeVoters => state.listed(),
        };
        let founder = &mut state.nodes[FOUNDER];
        founder.term = 1;
        founder.role = Role::Leader(Leadership::default());
        state.history.led_terms.insert(1);
        replication::append(founder, voters);
        replication::commit(&mut state, FOUNDER, 1);
        for voter in voters.iter() {
            if voter != FOUNDER {
                self.replicate(&mut state, FOUNDER, voter);
            }
        }
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.election_actions(state, actions);
        self.replication_actions(state, actions);
        self.member_actions(state, actions);
        self.fault_actions(state, actions);
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = *before;
        match action {
            Action::Campaign {
                candidate,
                voter,
                term,
            } => self.campaign(&mut state, candidate, voter, term),
            Action::Vote { candidate, voter } => self.vote(&mut state, candidate, voter),
            Action::ElectAfterWait {
                candidate,
                voter,
                term,
            } => self.elect_after_wait(&mut state, candidate, voter, term),
            Action::Append { leader } => {
                let voters = state.nodes[leader].log.voters();
                replication::append(&mut state.nodes[leader], voters);
            }
            Action::Replicate { leader, follower } => self.replicate(&mut state, leader, follower),
            Action::Commit { leader, index } => replication::commit(&mut state, leader, index),
            Action::ChangeVoters { leader, voters } => {
                replication::append(&mut state.nodes[leader], voters)
            }
            Action::Restart { id, records } => state.restart(id, records),
            Action::Corruption { id, corruption } => state.corrupt(id, corruption),
            Action::LoseVolume { id } => state.lose_volume(id),
        }
        if state.history.faults == self.bounds.faults {
            // Only further faults would need these logs. Clearing them merges equivalent states.
            state.history.log_before_cut = Default::default();
        }
        if state == *before {
            return None;
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(self)
    }
}
