//! Ends a leadership that holds up the cluster, because of the leader's disk or of its network.
//!
//! A change of the leader disconnects all clients. So one slow moment is no reason for it, and neither is a fault that the
//! next leader would have, too.

use core::time::Duration;

use warren_consensus::NodeId;

use super::Member;

/// Time for which a sync may wait without counting as slow.
const SLOW_SYNC: Duration = Duration::from_millis(50);

/// Time for the leader's log to get disk space. A checkpoint usually frees some earlier, and the volumes of the other nodes can
/// be full, too.
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time for a follower to replace a link that has broken during a stall.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

/// Bytes per second that a link to a follower transfers at least. A follower reports no progress during a long record.
const LINK_SPEED_MIN: u32 = 1 << 20;

/// Measures how much the leader's disk delays commits.
#[derive(Debug, Default)]
pub(super) struct SlowLeader {
    /// The time in which only the leader's disk delayed commits, minus the time in which it did not. Never negative. Another
    /// node takes over when it reaches the election timeout.
    delay: Duration,
    /// Running time of the last sample.
    sampled_at: Option<Duration>,
    /// Time at which the last sync of this node ended.
    pub(super) synced_at: Duration,
}

impl Member {
    /// Hands the leadership over if the disk of this node is much slower than a follower's for most of the time, or is full.
    /// Returns the successor. Call this several times per second.
    ///
    /// `unsynced_for`: the waiting time of the oldest record that is not synced, or zero. `is_full`: whether it waits for space.
    pub fn leave_slow_disk(&mut self, unsynced_for: Duration, is_full: bool) -> Option<NodeId> {
        let now = self.node.running_time(self.now);
        let last_sample = self.slow_leader.sampled_at.replace(now);
        let elapsed = now.saturating_sub(last_sample.unwrap_or(now));

        // Followers get a record only when the previous sync has ended, so its earlier waiting time is no part of the comparison.
        let syncs_for = unsynced_for.min(self.now.saturating_sub(self.slow_leader.synced_at));
        // If all disks are slow, the leadership would move in circles.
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
        if !self.node.hand_over(successor) {
            return None;
        }
        Some(successor)
    }

    /// See [`Node::resign_if_commits_stall`](warren_consensus::Node::resign_if_commits_stall).
    pub(super) fn resign_if_commits_stall(&mut self) {
        // A follower reports no progress during a record, so the longest uncommitted one extends the timeout.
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
        /// The next record arrives after the last confirm.
        One,
        /// The next record arrives at the beginning of a sync, and waits for its end.
        Many,
    }

    /// Runs a busy leader for a minute, and returns the time in milliseconds at which it hands over. The functions return the
    /// duration of the sync with a number, on the leader and on a follower.
    fn hand_over_at(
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
            assert_eq!(hand_over_at(publishers, own, |_| 2), None);
        }
    }

    #[test]
    fn leader_with_a_slow_or_stalled_disk_hands_over() {
        for millis in [250, 400, 2_000, 1_000_000] {
            for publishers in [Publishers::One, Publishers::Many] {
                let at = hand_over_at(publishers, |_| millis, |_| 2);
                let is_in_time = at.is_some_and(|at| (5_000..10_000).contains(&at));
                assert!(is_in_time, "{millis} ms, {publishers:?}: after {at:?} ms");
            }
        }
    }

    #[test]
    fn leader_stays_if_all_disks_are_slow() {
        for publishers in [Publishers::One, Publishers::Many] {
            assert_eq!(hand_over_at(publishers, |_| 2_000, |_| 1_800), None);
        }
    }

    /// Returns whether a leader resigns whose followers answer heartbeats, and of which only these get its record.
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
