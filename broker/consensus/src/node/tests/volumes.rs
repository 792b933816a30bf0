//! Tests of three-node clusters with stale, corrupt and lost volumes.

use core::time::Duration;

use super::cluster::{A, B, C, Cluster, LONG, SOON};
use super::{id, members, ms, proven_start};
use crate::{
    Corruption, HEARTBEAT, History, LEASE, LogTerms, MemberFile, Node, NodeId, OldRecords, Stop,
    WAIT, WaitReason, is_later_era,
};

#[test]
fn proven_majority_replaces_a_killed_leader_at_once() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(A);
    assert_eq!(cluster.leader_after(ms(2_000)), Some(B));
}

#[test]
fn restarted_nodes_elect_at_once_if_all_answer() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for node in [A, B, C] {
        cluster.start(node);
    }
    assert_eq!(cluster.leader_after(SOON), Some(A));
    assert_eq!(cluster.node(A).term(), 2);
    assert!(cluster.running.values().all(Node::is_proven));
}

#[test]
fn restarted_majority_waits_for_the_third_node() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(B);
    cluster.kill(C);
    // Time that a node spends alone doesn't count towards the wait.
    cluster.start(A);
    assert_eq!(cluster.leader_after(LONG), None);
    cluster.start(B);
    assert_eq!(cluster.leader_after(WAIT), None);
    let wait = cluster.node(A).waits_for().expect("it waits");
    assert_eq!(wait.reason, WaitReason::Unproven);
    assert_eq!(wait.absent, [C.to_string()]);
    let leader = cluster.leader_after(SOON).expect("the wait has ended");
    assert!(is_later_era(cluster.node(leader).term(), 1));

    cluster.start(C);
    assert_eq!(cluster.leader_after(SOON), Some(leader));
    assert!(cluster.node(C).is_proven() && cluster.quarantined.is_empty());
}

#[test]
fn program_that_replaces_itself_need_not_wait() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(C);
    let proof = cluster.node(A).proof();
    cluster.start_with(A, None, proof);
    assert!(cluster.leader_after(SOON).is_some());
}

#[test]
fn proof_does_not_survive_the_loss_of_records() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let old = cluster.volumes[&A].clone();
    cluster.commit(A);
    let proof = cluster.node(A).proof();
    cluster.volumes.insert(A, old);
    cluster.start_with(A, None, proof);
    assert!(proof.is_some() && !cluster.node(A).is_proven());
}

#[test]
fn old_volume_and_late_node_lose_nothing_if_the_third_returns_in_time() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (record, old) = cluster.commit_without_b();
    cluster.volumes.insert(A, old);
    cluster.start(A);
    cluster.start(B);
    assert_eq!(cluster.leader_after(WAIT), None);
    cluster.paused.clear();
    assert_eq!(cluster.leader_after(SOON), Some(C));
    assert!(cluster.has_record(A, record) && cluster.has_record(B, record));
}

#[test]
fn waiting_for_all_nodes_loses_nothing_however_late_the_third_returns() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (record, old) = cluster.commit_without_b();
    cluster.volumes.insert(A, old);
    for node in [A, B] {
        cluster.start(node);
        cluster.node(node).set_wait_for_all_nodes(true);
    }
    assert_eq!(cluster.leader_after(LONG), None);
    let reasons = [cluster.reason(A), cluster.reason(B)];
    assert!(reasons.contains(&Some(WaitReason::AllNodes)), "{reasons:?}");
    cluster.paused.clear();
    assert_eq!(cluster.leader_after(SOON), Some(C));
    assert!(cluster.has_record(A, record) && cluster.has_record(B, record));
}

#[test]
fn wait_does_not_end_while_the_newest_log_appears_for_moments() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (record, old) = cluster.commit_without_b();
    cluster.volumes.insert(A, old);
    cluster.start(A);
    cluster.start(B);
    for _ in 0..4 {
        assert_eq!(cluster.leader_after(WAIT / 2), None);
        let now = cluster.now;
        cluster.node(B).found_log(now, NodeId(C), record);
    }
    assert!(cluster.leader_after(WAIT + SOON).is_some());
}

#[test]
fn corrupt_node_and_late_node_wait_for_the_third() {
    for knows_its_end in [false, true] {
        let mut cluster = Cluster::new(&[A, B, C]);
        let (record, _) = cluster.commit_without_b();
        let last = knows_its_end.then_some(record);
        cluster.start_with(A, Some(Corruption { last }), None);
        cluster.start(B);
        assert_eq!(cluster.leader_after(LONG), None);
        assert_eq!(cluster.reason(A), Some(WaitReason::Corrupt));
        cluster.paused.clear();
        assert_eq!(cluster.leader_after(SOON), Some(C));
        assert!(cluster.has_record(B, record));
    }
}

#[test]
fn member_file_reveals_a_deleted_log_also_after_restarts() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (record, _) = cluster.commit_without_b();
    cluster.volumes.get_mut(&A).expect("it exists").log = LogTerms::default();
    cluster.start(B);
    for _ in 0..2 {
        cluster.start(A);
        assert_eq!(cluster.leader_after(LONG), None);
    }
    cluster.paused.clear();
    assert_eq!(cluster.leader_after(SOON), Some(C));
    assert!(cluster.has_record(A, record) && cluster.node(A).corruption().is_none());
}

#[test]
fn corrupt_majority_elects_only_a_node_with_its_records() {
    for (is_b_late, knows_its_end, leads) in [
        (false, true, true),
        (false, false, false),
        (true, true, false),
    ] {
        let mut cluster = Cluster::new(&[A, B, C]);
        if is_b_late {
            cluster.kill(B);
        }
        let record = cluster.commit(A);
        let corruption = Corruption {
            last: knows_its_end.then_some(record),
        };
        cluster.start_with(A, Some(corruption), None);
        cluster.start_with(C, Some(corruption), None);
        cluster.start(B);
        cluster.leader_after(SOON);
        assert_eq!(cluster.node(B).leader().is_some(), leads);
    }
}

#[test]
fn node_that_knows_lost_commits_stops_and_keeps_them() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (record, old) = cluster.commit_without_b();
    cluster.volumes.insert(A, old);
    cluster.start(A);
    cluster.start(B);
    let leader = cluster.leader_after(WAIT + SOON);
    assert!(leader.is_some());
    cluster.paused.clear();
    for _ in 0..2 {
        assert_eq!(cluster.leader_after(SOON), leader);
        let stop = Stop::LeaderLacksRecords { committed: record };
        assert_eq!(cluster.node(C).stopped(), Some(stop));
        assert!(cluster.has_record(C, record));
        cluster.start(C);
    }
}

#[test]
fn only_an_election_after_the_wait_makes_a_node_quarantine_records() {
    for has_waited in [false, true] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.paused.extend([B, C]);
        cluster.append(A);
        cluster.step();
        cluster.kill(A);
        cluster.paused.clear();
        if has_waited {
            cluster.start(B);
        }
        assert!(cluster.leader_after(WAIT + SOON).is_some());
        cluster.start(A);
        cluster.leader_after(SOON);
        assert_eq!(cluster.quarantined == [A], has_waited);
        assert!(cluster.node(A).is_proven());
    }
}

#[test]
fn unproven_follower_gives_its_leader_neither_commits_nor_a_lease() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(C);
    cluster.start(B);
    let record = cluster.append(A);
    assert_eq!(cluster.leader_after(ms(500)), Some(A));
    assert!(cluster.has_record(B, record) && cluster.node(A).committed() < record.index);
    assert_eq!(cluster.leader_after(LEASE), None);
}

#[test]
fn follower_is_proven_by_a_record_that_is_newer_than_its_process() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let before = cluster.commit(A);
    cluster.start(B);
    while !cluster.node(B).is_proven() {
        assert!(cluster.now < LONG);
        cluster.step();
    }
    assert!(cluster.node(B).log().end() > before);
}

#[test]
fn empty_node_does_not_stand_for_an_absent_voter() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(C);
    cluster.volumes.remove(&C);
    cluster.start(A);
    cluster.start(B);
    assert_eq!(cluster.leader_after(WAIT), None);
    assert!(cluster.leader_after(SOON).is_some());

    cluster.kill(B);
    cluster.volumes.remove(&B);
    assert_eq!(cluster.leader_after(LONG), None, "the majority is lost");
}

#[test]
fn voters_from_before_the_growth_need_most_listed_nodes() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(C);
    let five = [1, 2, 3, 4, 5].map(|node| node.to_string());
    for node in [A, B] {
        cluster.start(node);
        cluster.node(node).configure(&five);
    }
    assert_eq!(cluster.leader_after(LONG), None);
    cluster.start(C);
    cluster.node(C).configure(&five);
    assert!(cluster.leader_after(WAIT + SOON).is_some());
}

#[test]
fn only_voter_leads_when_all_listed_nodes_answer() {
    let mut cluster = Cluster::new(&[A]);
    // C is unreachable, and may have been promoted to voter.
    let absent = cluster.volumes[&A].clone();
    cluster.volumes.insert(C, absent);
    cluster.start(A);
    assert_eq!(cluster.leader_after(LONG), None);
    assert_eq!(cluster.reason(A), Some(WaitReason::LoneVoter));
    cluster.volumes.remove(&C);
    assert_eq!(cluster.leader_after(SOON), Some(A));
}

#[test]
fn volume_from_before_the_growth_does_not_lead() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let mut old = cluster.volumes[&A].clone();
    old.file.membership.current = members(&[A]);
    let record = cluster.commit(A);
    cluster.volumes.insert(A, old);
    for node in [A, B, C] {
        cluster.start(node);
    }
    assert_eq!(cluster.leader_after(SOON), Some(B));
    assert!(cluster.has_record(A, record));
}

#[test]
fn node_that_meets_a_later_generation_stops_for_good() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(C);
    cluster.node(A).found_generation(0);
    assert_eq!(cluster.leader_after(SOON), Some(A));
    cluster.node(A).found_generation(7);
    assert_eq!(cluster.leader_after(ms(50)), None);
    cluster.start(A);
    assert_eq!(cluster.leader_after(LONG), None);
    let stop = Stop::Superseded { generation: 7 };
    assert_eq!(cluster.node(A).stopped(), Some(stop));
}

#[test]
fn uncommitted_records_of_a_replaced_leader_are_no_loss_after_a_later_wait() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.append(A);
    cluster.kill(A);
    assert_eq!(cluster.leader_after(SOON), Some(B));
    cluster.start(B);
    assert!(cluster.leader_after(WAIT + SOON).is_some());
    cluster.start(A);
    cluster.leader_after(SOON);
    assert!(cluster.node(A).is_proven() && cluster.quarantined.is_empty());
}

/// Creates two diverged timelines. A and C elect a leader after the wait. Then A is rolled back to a stale volume and elects
/// another leader with B.
fn cluster_with_two_histories(second_time_of_day: Duration) -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C]);
    let old = cluster.volumes[&A].clone();
    cluster.kill(B);
    cluster.time_of_day = Duration::from_hours(1_000);
    cluster.start(A);
    cluster.start(C);
    assert!(cluster.leader_after(WAIT + SOON).is_some());
    cluster.kill(C);
    cluster.volumes.insert(A, old);
    cluster.time_of_day = second_time_of_day;
    cluster.start(A);
    cluster.start(B);
    assert!(cluster.leader_after(WAIT + SOON).is_some());
    cluster.start(C);
    cluster
}

#[test]
fn node_that_returns_with_a_forgotten_era_does_not_unseat_the_cluster() {
    let mut cluster = cluster_with_two_histories(Duration::from_hours(1_000));
    assert!(cluster.leader_after(SOON).is_some());
    assert!(cluster.node(C).stopped().is_some());
}

#[test]
fn stopped_followers_give_their_leader_no_lease() {
    let mut cluster = cluster_with_two_histories(Duration::ZERO);
    cluster.leader_after(LONG);
    // One timeline has won. Its leader only holds a lease if it has a follower that hasn't stopped.
    let stopped = cluster.running.values().filter(|it| it.stopped().is_some());
    let stopped = stopped.count();
    assert!(stopped > 0);
    let has_lease = cluster
        .running
        .values()
        .any(|it| it.lease_end() > cluster.now);
    assert_eq!(has_lease, stopped == 1);
}

#[test]
fn node_that_is_too_far_behind_helps_to_elect_the_leader_whose_log_it_copies() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(B);
    let record = cluster.commit(A);
    cluster.commit(A);
    cluster.node(A).trimmed(record);
    cluster.start(B);
    cluster.leader_after(2 * HEARTBEAT);
    let history = cluster.node(A).history().expect("it leads");
    assert!(cluster.node(B).begin_copy(&history));
    cluster.step();
    cluster.kill(C);
    cluster.start(B);
    cluster.leader_after(WAIT + SOON);
    assert_eq!(cluster.node(B).leader(), Some(NodeId(A)));

    let log = cluster.node(A).log().clone();
    let membership = cluster.node(A).membership().clone();
    cluster.node(B).open_log(log, membership);
    assert_eq!(cluster.leader_after(SOON), Some(A));
}

#[test]
fn log_is_replaced_according_to_the_history_of_the_leader() {
    const LATER_ERA: u64 = 5_000_000;
    for (end_of_term_1, later_terms, expected) in [
        (9, &[2][..], Some(OldRecords::Delete)),
        (6, &[2], Some(OldRecords::Delete)),
        (9, &[LATER_ERA], Some(OldRecords::Delete)),
        (6, &[2, LATER_ERA], Some(OldRecords::Delete)),
        (6, &[LATER_ERA], Some(OldRecords::Quarantine)),
        (4, &[LATER_ERA], None),
    ] {
        let mut records = LogTerms::default();
        records.extend(id(1, end_of_term_1));
        for term in later_terms {
            records.extend(id(*term, records.end().index + 100));
        }
        let history = History {
            term: records.end().term,
            committed: records.end(),
            records,
        };
        let mut node = follower_in_term(history.term);
        assert_eq!(node.begin_copy(&history), expected.is_some());
        assert_eq!(node.pending_copy(), expected);
        assert_eq!(node.stopped().is_some(), expected.is_none());
        assert!(!node.is_proven() && node.corruption().is_none());
    }
}

#[test]
fn node_that_gives_up_records_which_the_cluster_may_need_is_corrupt() {
    let mut node = follower_in_term(1);
    let history = History {
        term: 1,
        committed: id(1, 7),
        records: node.log().clone(),
    };
    assert!(node.begin_copy(&history));
    let last = Some(id(1, 7));
    assert_eq!(node.corruption(), Some(Corruption { last }));
}

/// Returns a node with seven records from term 1, five of which it knows to be committed.
fn follower_in_term(term: u64) -> Node {
    let mut file = MemberFile::new(NodeId(1));
    file.term = term;
    file.committed.extend(id(1, 5));
    let mut log = LogTerms::default();
    log.extend(id(1, 7));
    Node::start(file, log, proven_start())
}

#[test]
fn volume_counts_as_moved_until_it_is_proven_at_its_new_location() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let elsewhere = cluster.volumes[&B].file.location;
    cluster
        .volumes
        .get_mut(&C)
        .expect("it exists")
        .file
        .location = elsewhere;
    cluster.start(C);
    assert!(cluster.node(C).has_moved());
    cluster.leader_after(SOON);
    cluster.start(C);
    assert!(!cluster.node(C).has_moved());
}
