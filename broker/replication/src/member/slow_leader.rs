//! Replaces a leader whose disk or network is holding up the cluster.
//!
//! A leader change disconnects every client, so it isn't worth it for a brief hiccup, or for a fault that the next leader would
//! share.

use core::time::Duration;

use warren_consensus::NodeId;

use super::Member;

/// A sync that takes longer than this counts as slow.
const SLOW_SYNC: Duration = Duration::from_millis(50);

/// How long the leader waits for disk space before transferring leadership. A checkpoint usually frees some sooner, and the other
/// nodes' volumes may be full too.
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time allowed for a follower to reconnect after a stall has broken its link.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// Assumed minimum throughput of a replication link, in bytes per second. Followers don't report progress within a large record.
const LINK_SPEED_MIN: u32 = 1 << 20;

/// Measures how much the leader's disk delays commits.
#[derive(Debug, Default)]
pub(super) struct SlowLeader {
    /// A leaky bucket that fills while the leader's disk alone is delaying commits, and drains otherwise. Leadership is
    /// transferred when it reaches the election timeout.
    delay: Duration,
    /// Running time of the last sample.
    sampled_at: Option<Duration>,
    /// When this node's last sync completed.
    pub(super) synced_at: Duration,
}

impl Member {
    /// Transfers leadership if this node's disk is full, or is much slower than a follower's most of the time. Returns the
    /// successor if it does. Call this several times per second.
    ///
    /// `unsynced_for` is how long the oldest unsynced record has been waiting, or zero if there is none. `is_full` is true if
    /// that record is waiting for disk space.
    pub fn leave_slow_disk(&mut self, unsynced_for: Duration, is_full: bool) -> Option<NodeId> {
        let now = self.node.running_time(self.now);
        let last_sample = self.slow_leader.sampled_at.replace(now);
        let elapsed = now.saturating_sub(last_sample.unwrap_or(now));

        // Followers only receive a record after the previous sync completes, so leave the time before that out of the comparison.
        let syncs_for = unsynced_for.min(self.now.saturating_sub(self.slow_leader.synced_at));
        // Require a follower that was at least twice as fast. Otherwise leadership would go round in circles if every disk is
        // slow.
        let synced_before = self.now.saturating_sub(syncs_for / 2);
        let faster = self.successor(|replica, last| {
            replica.synced == last && replica.synced_at <= synced_before
        });
        let delay = &mut self.slow_leader.delay;
        if faster.is_some() && syncs_for > SLOW_SYNC && !is_full {
            *delay += elapsed;
        } else {
            *delay = delay.saturating_sub(elapsed);
        }
        let stays_slow = *delay >= self.node.election_timeout();
        let stays_full = is_full && unsynced_for > SPACE_TIMEOUT;
        if !stays_slow && !stays_full {
            return None;
        }
        let successor = faster?;
        if !self.node.transfer_leadership(successor) {
            return None;
        }
        Some(successor)
    }

    /// See [`Node::resign_if_commits_stall`](warren_consensus::Node::resign_if_commits_stall).
    pub(super) fn resign_if_commits_stall(&mut self) {
        // Followers don't report progress within a record, so allow time to transfer the largest uncommitted one.
        let longest = self
            .synced
            .iter()
            .map(|record| record.position.len)
            .max()
            .unwrap_or(0);
        let transfer = Duration::from_secs(u64::from(longest / LINK_SPEED_MIN));
        let timeout = self.node.election_timeout() + RECONNECT_TIME + transfer;
        self.node.resign_if_commits_stall(timeout);
    }
}

#[cfg(test)]
mod tests {
    use warren_consensus::{HEARTBEAT, RecordId};

    use super::*;
    use crate::member::tests::{acknowledge, answer, leader, save, sync};

    #[derive(Debug, Clone, Copy)]
    enum Publishers {
        /// Each record arrives after the previous one is confirmed.
        One,
        /// Each record arrives just as a sync starts, and has to wait for it.
        Many,
    }

    /// Runs a busy leader for a minute, and returns when it transferred leadership, in milliseconds. `own` and `follower` give
    /// the duration of the nth sync on the leader and on a follower.
    fn leadership_transfer_at(
        publishers: Publishers,
        own: impl Fn(u64) -> u64,
        follower: impl Fn(u64) -> u64,
    ) -> Option<u64> {
        let mut member = leader();
        let mut index = 0;
        let mut written_at = 0;
        let mut is_committed = true;
        for now in 0..60_000 {
            member.set_time(Duration::from_millis(now));
            member.tick(Duration::from_secs(1));
            answer(&mut member, 3);
            if is_committed {
                index += 1;
                written_at = now;
                member.written(RecordId { term: 1, index });
            }
            let waited = now - written_at;
            if waited == follower(index) {
                acknowledge(&mut member, 2, index);
            }
            if waited == own(index) {
                sync(&mut member, index);
            }
            is_committed = waited >= own(index).max(follower(index));
            let queued = match publishers {
                Publishers::Many if index > 1 => own(index - 1),
                _ => 0,
            };
            let unsynced_for = if waited < own(index) {
                queued + waited
            } else {
                0
            };
            let unsynced_for = Duration::from_millis(unsynced_for);
            if now % 200 == 0 && member.leave_slow_disk(unsynced_for, false).is_some() {
                return Some(now);
            }
        }
        None
    }

    #[test]
    fn leader_stays_after_single_slow_syncs() {
        let own = |number| if number % 2_000 == 0 { 3_000 } else { 2 };
        for publishers in [Publishers::One, Publishers::Many] {
            assert_eq!(leadership_transfer_at(publishers, own, |_| 2), None);
        }
    }

    #[test]
    fn leader_with_a_slow_or_stalled_disk_hands_over() {
        for millis in [250, 400, 2_000, 1_000_000] {
            for publishers in [Publishers::One, Publishers::Many] {
                let at = leadership_transfer_at(publishers, |_| millis, |_| 2);
                let is_in_time = at.is_some_and(|at| (5_000..10_000).contains(&at));
                assert!(is_in_time, "{millis} ms, {publishers:?}: after {at:?} ms");
            }
        }
    }

    #[test]
    fn leader_stays_if_all_disks_are_slow() {
        for publishers in [Publishers::One, Publishers::Many] {
            assert_eq!(
                leadership_transfer_at(publishers, |_| 2_000, |_| 1_800),
                None
            );
        }
    }

    /// Returns whether the leader steps down when all followers respond to heartbeats but only `receivers` get its record.
    fn resigns(receivers: &[u64]) -> bool {
        let mut member = leader();
        sync(&mut member, 1);
        for node in receivers {
            acknowledge(&mut member, *node, 1);
        }
        while member.now < Duration::from_secs(20) {
            member.set_time(member.now + HEARTBEAT);
            member.tick(Duration::from_secs(1));
            save(&mut member);
            answer(&mut member, 2);
            answer(&mut member, 3);
            if member.view().must_restart {
                return true;
            }
        }
        false
    }

    #[test]
    fn leader_resigns_if_its_records_reach_no_majority() {
        assert!(resigns(&[]));
        assert!(!resigns(&[3]));
    }
}
