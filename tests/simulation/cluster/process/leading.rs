//! The tasks of a leader beside its shards. See `mod.rs`, `membership.rs` and `leadership_transfer.rs` in `broker/node/cluster/src/`.

use std::time::Duration;

use warren_replication::{Change, SharedMember};
use warren_storage::Record;

use super::{Environment, Process};

/// Time between two runs of the tasks.
const INTERVAL: Duration = Duration::from_millis(200);

impl Process {
    /// Appends the records that prove followers, lets learners vote, and leaves a slow disk.
    pub(super) fn lead(&mut self, env: &mut Environment<'_>) {
        let now = self.now;
        let needs_record = self.view().needs_record;
        let Some(leader) = self.serving() else {
            return;
        };
        if needs_record && leader.thread().is_idle() {
            leader.append(Record::first_of_term());
        }
        let is_full = leader.thread().is_full();
        let unsynced_for = if is_full || leader.thread().has_unsynced_records() {
            now - *self.unsynced_since.get_or_insert(now)
        } else {
            self.unsynced_since = None;
            Duration::ZERO
        };
        if now < self.leader_tasks_at {
            return;
        }
        self.leader_tasks_at = now + INTERVAL;
        self.change_members(&Change::Promote);
        let successor = self
            .consensus
            .step(|member| member.leave_slow_disk(unsynced_for, is_full));
        if successor.is_some() {
            env.coverage.add("hand-overs from a slow disk", 1);
        }
    }

    /// Begins the next step of a change. Returns whether the change is complete and committed.
    pub(in crate::cluster) fn change_members(&mut self, change: &Change) -> bool {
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
}
