//! Lets another node lead.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_replication::{Member, SharedMember};
use warren_storage::{FileDisk, LogHandle, LogReader};

use super::Cluster;
use super::status::MemberReport;
use crate::consensus::Consensus;
use crate::statistics::resources::NodeResources;

/// Time for the next leader to take over when this node stops.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two checks of the disk.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

impl Cluster {
    /// Lets a follower lead, if possible one with disk space, and waits for it. Call this when the log accepts no more records.
    pub(crate) async fn hand_over(&self) {
        let consensus = &self.node.consensus;
        let preferred: Vec<_> = self
            .node
            .members()
            .iter()
            .filter(|member| would_accept_publishes(member))
            .map(|member| member.node)
            .collect();
        let Some(successor) = consensus.step(|member| member.hand_over_preferring(&preferred))
        else {
            return;
        };
        let mut view = consensus.view();
        let leads = view.wait_for(|view| view.leader == Some(successor));
        match timeout(TAKE_OVER_TIMEOUT, leads).await {
            Ok(_) => info!(node = successor.0, "another node leads the cluster now"),
            Err(_) => warn!(
                node = successor.0,
                "the next leader does not answer; the other nodes will elect one"
            ),
        }
    }
}

/// Returns whether a member would accept publishes as the leader. Only the leader's own disk alarm always blocks them.
fn would_accept_publishes(member: &MemberReport) -> bool {
    let resources = member.resources.as_ref();
    member.stores_messages() && !resources.is_some_and(NodeResources::has_disk_alarm)
}

/// Hands over the leadership if the disk of this node holds up the cluster. Never returns.
pub(super) async fn leave_slow_disk(consensus: Consensus, log: LogHandle) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let unsynced_for = log.unsynced_for().unwrap_or_default();
        let is_full = log.waits_for_space();
        let successor = consensus.step(|member| member.leave_slow_disk(unsynced_for, is_full));
        if let Some(successor) = successor {
            warn!(
                ?unsynced_for,
                is_full,
                node = successor.0,
                "the disk is full, or much slower than that of another node; that node takes over"
            );
        }
    }
}

/// Hands over the leadership if the disk of this node does not answer a read. Never returns.
pub(super) async fn leave_stalled_read(consensus: Consensus, log: LogReader<FileDisk>) {
    loop {
        // If the whole process has stalled, the read returns before the second check.
        let was_stalled = log.has_stalled_read();
        sleep(CHECK_INTERVAL).await;
        if was_stalled
            && log.has_stalled_read()
            && let Some(successor) = consensus.step(Member::hand_over)
        {
            warn!(
                node = successor.0,
                "the disk does not answer a read, so another node takes over; replace the volume of this node"
            );
        }
    }
}
