//! Checks the model with all rules enabled, and then with each rule disabled in turn.

use std::collections::BTreeSet;
use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};
use warren_consensus_spec::properties::{
    ELECTION_IS_POSSIBLE, KNOWN_COMMIT_STAYS, NO_LOSS, NO_SILENT_LOSS, ONE_LEADER_PER_TERM,
};
use warren_consensus_spec::{Bounds, Rules, Spec, Start};

/// The smallest bounds in which a record can get lost.
const SMALL: Bounds = Bounds {
    start: Start::ThreeVoters,
    terms: 2,
    records: 2,
    faults: 1,
    loses_volume: false,
    wait_ends: true,
};

const GROWTH: Bounds = Bounds {
    start: Start::OneVoter,
    records: 3,
    loses_volume: true,
    ..SMALL
};

fn check(rules: Rules, bounds: Bounds, finish: HasDiscoveries) -> impl Checker<Spec> {
    let checker = Spec { rules, bounds }.checker();
    checker.finish_when(finish).symmetry().spawn_dfs().join()
}

mod all_rules {
    use super::*;

    /// Visits all states within the bounds. Each `always` property has to hold, and each `sometimes` property has to occur.
    fn assert_properties(bounds: Bounds) {
        let began = Instant::now();
        let checker = check(Rules::ALL, bounds, HasDiscoveries::AnyFailures);
        let states = checker.unique_state_count();
        println!("{states} states in {:.0?}", began.elapsed());
        checker.assert_properties();
    }

    #[test]
    fn three_terms() {
        assert_properties(Bounds {
            terms: 3,
            records: 3,
            ..SMALL
        });
    }

    #[test]
    fn four_records() {
        assert_properties(Bounds {
            records: 4,
            loses_volume: true,
            ..SMALL
        });
    }

    #[test]
    fn three_faults() {
        assert_properties(Bounds {
            terms: 3,
            faults: 3,
            ..SMALL
        });
    }

    #[test]
    fn replacement_and_second_fault() {
        assert_properties(Bounds {
            records: 3,
            faults: 2,
            loses_volume: true,
            ..SMALL
        });
    }

    #[test]
    fn growth_with_three_terms() {
        assert_properties(Bounds { terms: 3, ..GROWTH });
    }

    #[test]
    fn growth_with_two_faults() {
        assert_properties(Bounds {
            faults: 2,
            ..GROWTH
        });
    }

    #[test]
    fn three_terms_and_two_faults() {
        assert_properties(Bounds {
            terms: 3,
            records: 3,
            faults: 2,
            ..SMALL
        });
    }

    #[test]
    fn three_terms_and_four_records_without_wait() {
        assert_properties(Bounds {
            terms: 3,
            records: 4,
            wait_ends: false,
            ..SMALL
        });
    }

    #[test]
    fn four_terms() {
        assert_properties(Bounds {
            terms: 4,
            faults: 2,
            ..SMALL
        });
    }
}

/// Each test's bounds lie within those of a test in `all_rules`, so the missing rule must be what causes the violation.
mod one_rule_missing {
    use super::*;

    const NO_WAIT: Bounds = Bounds {
        wait_ends: false,
        ..SMALL
    };

    fn assert_violated(property: &'static str, rules: Rules, bounds: Bounds) {
        let finish = HasDiscoveries::AnyOf(BTreeSet::from([property]));
        let path = check(rules, bounds, finish).assert_any_discovery(property);
        println!("{:?}", path.into_actions());
    }

    /// A node loses a confirmed record, and elects the node that never had it.
    #[test]
    fn unproven_majority_loses_a_record() {
        let rules = Rules {
            unproven_votes_need_all: false,
            ..Rules::ALL
        };
        assert_violated(NO_LOSS, rules, NO_WAIT);
    }

    /// A node votes, forgets its vote, and votes again in the same term.
    #[test]
    fn unproven_majority_elects_a_second_leader() {
        let rules = Rules {
            unproven_votes_need_all: false,
            ..Rules::ALL
        };
        assert_violated(ONE_LEADER_PER_TERM, rules, NO_WAIT);
    }

    /// A volume is rolled back to the middle of a replacement, when "all voters" were just this node and a lagging one.
    #[test]
    fn outdated_voters_lose_a_record() {
        let rules = Rules {
            all_means_listed_nodes: false,
            ..Rules::ALL
        };
        let bounds = Bounds {
            records: 3,
            faults: 2,
            loses_volume: true,
            ..NO_WAIT
        };
        assert_violated(NO_LOSS, rules, bounds);
    }

    /// B votes for A in term 2. B and C elect a leader of term 3. C forgets that and votes for A, which then has all votes.
    #[test]
    fn vote_of_a_later_process_loses_a_record() {
        let rules = Rules {
            votes_are_bound_to_processes: false,
            ..Rules::ALL
        };
        assert_violated(
            NO_LOSS,
            rules,
            Bounds {
                terms: 3,
                ..NO_WAIT
            },
        );
    }

    /// A node forgets the new leader, and helps the deposed one to commit.
    #[test]
    fn unproven_acknowledgement_loses_a_record() {
        let rules = Rules {
            unproven_acknowledgements_are_ignored: false,
            ..Rules::ALL
        };
        assert_violated(NO_LOSS, rules, NO_WAIT);
    }

    /// An existing commit can't prove a node: the leader may be deposed, or may still be counting a forgotten acknowledgement.
    #[test]
    fn proof_by_an_old_commit_loses_a_record() {
        let rules = Rules {
            proof_needs_new_record: false,
            ..Rules::ALL
        };
        assert_violated(NO_LOSS, rules, NO_WAIT);
    }

    #[test]
    fn corrupt_node_that_does_not_wait_loses_a_record() {
        let rules = Rules {
            corrupt_node_waits: false,
            ..Rules::ALL
        };
        assert_violated(NO_LOSS, rules, SMALL);
    }

    #[test]
    fn next_term_after_the_wait_has_two_leaders() {
        let rules = Rules {
            wait_skips_terms: false,
            ..Rules::ALL
        };
        assert_violated(ONE_LEADER_PER_TERM, rules, SMALL);
    }

    /// The only node with the record has not heard of its commit, or has restarted since.
    #[test]
    fn loss_is_silent_without_the_mark_of_the_leader() {
        let rules = Rules {
            mark_of_leader_is_reported: false,
            ..Rules::ALL
        };
        assert_violated(NO_SILENT_LOSS, rules, SMALL);
    }

    /// The absent node leads a higher term that the others have forgotten, and overwrites the records they have confirmed since.
    #[test]
    fn loss_is_silent_without_the_own_mark() {
        let rules = Rules {
            own_mark_is_reported: false,
            ..Rules::ALL
        };
        assert_violated(NO_SILENT_LOSS, rules, Bounds { terms: 3, ..SMALL });
    }

    /// The marks still report the loss, but only as a possible one.
    #[test]
    fn known_commit_is_cut() {
        let rules = Rules {
            known_commit_is_kept: false,
            ..Rules::ALL
        };
        let bounds = Bounds { terms: 3, ..SMALL };
        let checker = check(rules, bounds, HasDiscoveries::All);
        checker.assert_any_discovery(KNOWN_COMMIT_STAYS);
        checker.assert_no_discovery(NO_SILENT_LOSS);
    }

    /// The founder is rolled back to before the scale-up, and asks only the node that hasn't heard about it.
    #[test]
    fn lone_voter_that_asks_a_majority_loses_a_record() {
        let rules = Rules {
            lone_voter_waits: false,
            ..Rules::ALL
        };
        assert_violated(
            NO_LOSS,
            rules,
            Bounds {
                wait_ends: false,
                ..GROWTH
            },
        );
    }

    /// A power failure leaves the founder behind its learner.
    #[test]
    fn learner_that_compares_logs_blocks_the_election() {
        let rules = Rules {
            learner_accepts_any_log: false,
            ..Rules::ALL
        };
        assert_violated(ELECTION_IS_POSSIBLE, rules, GROWTH);
    }

    /// One of two voters loses its volume.
    #[test]
    fn growth_through_two_voters_blocks_the_election() {
        let rules = Rules {
            growth_is_one_step: false,
            ..Rules::ALL
        };
        assert_violated(ELECTION_IS_POSSIBLE, rules, GROWTH);
    }
}
