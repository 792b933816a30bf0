//! Changes of the members. See `broker/src/cluster/membership.rs` and `broker/src/cluster/joining.rs`.

use std::time::Duration;

use warren_replication::{Change, SharedMember};

use super::process::Process;
use crate::clock;

impl Process {
    /// Begins the next step of a change. Returns whether the change is complete and committed.
    pub(super) fn change_members(&mut self, change: &Change) -> bool {
        let consensus = self.consensus.clone();
        let Some(leader) = self.serving() else {
            return false;
        };
        match consensus.step(|member| member.prepare_change(change)) {
            Ok(Some(record)) => leader.append(record),
            Ok(None) => return true,
            Err(_) => {}
        }
        false
    }

    /// Hands the leadership over, because the process stops or its disk is slow.
    pub(super) fn hand_over(&self, stops: bool) {
        let voters = self.consensus.members().voters;
        let mut others = self.consensus.node(|node| node.replicas().to_vec());
        others.retain(|replica| voters.contains(&replica.node));
        let successor = self.consensus.step(|member| match stops {
            true => member.hand_over(),
            false => member.leave_slow_disk(Duration::from_secs(1), false),
        });
        // After a second without a sync, the successor has to be twice as fast.
        let synced_before = clock::now() - Duration::from_millis(if stops { 0 } else { 500 });
        let most = others.iter().map(|replica| replica.synced).max();
        others.retain(|replica| Some(replica.synced) == most && replica.synced_at <= synced_before);
        assert!(
            successor.is_none_or(|node| others.iter().any(|replica| replica.node == node)),
            "{successor:?} takes over, but only {others:?} are ready"
        );
    }
}
