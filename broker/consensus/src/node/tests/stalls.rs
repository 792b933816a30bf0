//! Tests in which some nodes of a three-node cluster are paused.

use core::iter;
use core::time::Duration;

use super::cluster::{A, B, C, Cluster, LONG, SOON};
use super::ms;
use crate::{ELECTION_TIMEOUT, Event, HEARTBEAT, LEASE};

/// Pauses nodes, and returns the node that serves clients at the end of the pause.
fn stall(cluster: &mut Cluster, nodes: &[u64], duration: Duration) -> Option<u64> {
    cluster.paused = nodes.to_vec();
    let leader = cluster.leader_after(duration);
    cluster.paused.clear();
    leader
}

#[test]
fn leader_continues_in_its_term_after_a_short_stall() {
    for nodes in [&[A][..], &[A, B], &[B, C], &[A, B, C]] {
        let mut cluster = Cluster::new(&[A, B, C]);
        for _ in 0..3 {
            assert_eq!(stall(&mut cluster, nodes, ms(4_500)), None);
            assert_eq!(cluster.leader_after(HEARTBEAT), Some(A), "{nodes:?}");
        }
        assert_eq!(cluster.node(A).term(), 1);
    }
}

#[test]
fn own_stall_is_not_the_silence_of_others() {
    for late in [&[A][..], &[B, C]] {
        let mut cluster = Cluster::new(&[A, B, C]);
        stall(&mut cluster, &[A, B, C], LONG);
        let now = cluster.now;
        assert_eq!(cluster.node(A).silent_members(now, LEASE), []);
        assert!(cluster.node(B).silence(now) < LEASE);
        stall(&mut cluster, late, ms(3_000));
        assert_eq!(cluster.leader_after(HEARTBEAT), Some(A));
        assert_eq!(cluster.node(A).term(), 1);
    }
}

#[test]
fn own_leadership_is_not_a_time_without_a_leader() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.leader_after(LONG);
    stall(&mut cluster, &[B, C], ELECTION_TIMEOUT * 2);
    let now = cluster.now;
    assert!(!cluster.node(A).is_leader());
    assert!(cluster.node(A).silence(now) < ELECTION_TIMEOUT * 2);
}

#[test]
fn silent_leader_is_replaced_after_the_election_timeout() {
    for timeout in [ms(1_000), ELECTION_TIMEOUT, ms(30_000)] {
        let mut cluster = Cluster::new(&[A, B, C]);
        for node in [A, B, C] {
            cluster.node(node).set_election_timeout(timeout);
        }
        cluster.leader_after(HEARTBEAT);
        assert_eq!(
            stall(&mut cluster, &[A], timeout.saturating_sub(HEARTBEAT)),
            None
        );
        assert_eq!(stall(&mut cluster, &[A], ms(1_000)), Some(B));
    }
}

#[test]
fn followers_that_stall_often_still_replace_a_silent_leader() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for _ in 0..5 {
        stall(&mut cluster, &[A, B, C], ms(2_000));
        stall(&mut cluster, &[A], ms(1_000));
    }
    assert_eq!(stall(&mut cluster, &[A], HEARTBEAT), Some(B));
}

#[test]
fn stalls_neither_shorten_nor_restart_the_wait_for_an_absent_node() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.kill(C);
    cluster.start(A);
    cluster.start(B);
    for expected in [None, None, None, Some(A)] {
        stall(&mut cluster, &[A, B], LONG);
        assert_eq!(cluster.leader_after(ms(4_200)), expected);
    }
}

#[test]
fn node_that_has_forgotten_an_election_does_not_renew_the_old_lease() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let old = cluster.volumes[&C].clone();
    assert_eq!(stall(&mut cluster, &[A], SOON), Some(B));
    cluster.volumes.insert(C, old);
    cluster.start(C);
    for _ in 0..100 {
        assert_eq!(stall(&mut cluster, &[B], ms(100)), None);
    }
    assert_eq!(cluster.node(A).leader(), None);
}

#[test]
fn stall_is_reported_once_with_its_length() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for node in [A, B] {
        while cluster.node(node).next_event().is_some() {}
    }
    stall(&mut cluster, &[B, C], ms(3_000));
    cluster.leader_after(LONG);
    let duration = cluster.node(B).stalls().own;
    let after = cluster.node(A).stalls().without_lease;
    assert!(duration.abs_diff(ms(3_000)) <= HEARTBEAT, "{duration:?}");
    assert!(
        (after + LEASE).abs_diff(ms(3_000)) <= 2 * HEARTBEAT,
        "{after:?}"
    );
    let expected = [
        (A, Event::LeaseRenewed { after }),
        (B, Event::Stalled { duration }),
    ];
    for (node, event) in expected {
        let events: Vec<_> = iter::from_fn(|| cluster.node(node).next_event()).collect();
        assert_eq!(events, [event]);
    }
}

#[test]
fn followers_do_not_wait_for_a_leader_that_has_resigned() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let end = cluster.node(A).log().end();
    cluster.node(A).cut(end);
    cluster.step();
    assert_eq!(stall(&mut cluster, &[A], ms(2_000)), Some(B));
}
