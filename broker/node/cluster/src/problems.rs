//! Background checks for [health issues](warren_telemetry::problems) that no other task would notice.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use warren_replication::{Member, SharedMember};
use warren_telemetry::problems::ProblemKind;

use super::LocalNode;

/// How long a leader with pending records may go without a commit before it raises a health issue.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

const COMMITS_STALLED: &str = "the leader cannot confirm messages, because a majority of the nodes is not storing its \
    records. Start all stopped nodes, and check /readyz on each follower for the cause, such as a full volume";

/// How many seconds a follower may take to store a committed record before it counts as lagging.
const LAG_SECONDS: usize = 10;

const FOLLOWER_LAGS: &str = "this node has not replicated messages that the cluster confirmed more than 10 s ago. Check its \
    disk and network, and do not stop another node until this one has caught up";

/// Grace period after a peer connects, during which a rolling restart may still be updating the other nodes' settings.
const ROLLOUT_STEP: Duration = Duration::from_secs(30);

/// Raises a health issue when this node stops participating in the cluster. It stays raised until the process exits.
pub(super) async fn report_stop(node: Arc<LocalNode>) {
    let mut view = node.consensus.view();
    view.mark_changed();
    while view.changed().await.is_ok() {
        let stopped = view.borrow_and_update().stopped;
        if let Some(reason) = stopped {
            let problems = &node.dialer.problems;
            problems.set(ProblemKind::NodeStopped, reason.to_string());
        }
    }
}

/// Raises a health issue while records that this leader has synced are not reaching a majority. Never returns.
pub(super) async fn report_missing_commits(node: Arc<LocalNode>) {
    let problems = &node.dialer.problems;
    let indexes = |member: &Member| (member.node().committed(), member.node().last_synced());
    loop {
        let (committed, synced) = node.consensus.read(indexes);
        sleep_running(COMMIT_TIMEOUT).await;
        let has_stalled = || node.consensus.read(indexes).0 == committed;
        if synced > committed && has_stalled() {
            problems.set(ProblemKind::CommitsStalled, COMMITS_STALLED);
            while has_stalled() {
                sleep(COMMIT_TIMEOUT / 10).await;
            }
            problems.clear(ProblemKind::CommitsStalled);
        }
    }
}

/// Raises a health issue while another node's backup destination differs from this leader's. Never returns.
pub(super) async fn report_other_backup(node: Arc<LocalNode>) {
    let problems = &node.dialer.problems;
    let own = &node.backup_destination;
    loop {
        match node.peers.other_backup_destination(own) {
            None => problems.clear(ProblemKind::BackupDiffers),
            Some(_) if node.peers.has_new_connection(ROLLOUT_STEP) => {}
            Some((address, other)) => problems.set(
                ProblemKind::BackupDiffers,
                format!(
                    "backup.destination is {own:?} on the leader, but {other:?} on {address}. Only the leader writes \
                     backups, so the other destination is missing new messages. Give all nodes the same [backup] section, \
                     and restart them"
                ),
            ),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Raises a health issue while this follower lags behind the cluster's commit index. Never returns.
pub(super) async fn report_lag(node: Arc<LocalNode>) {
    let problems = &node.dialer.problems;
    // Ring buffer of the commit index, sampled once a second. A stall of this process counts as a single sample.
    let mut commits = [0; LAG_SECONDS];
    for second in (0..LAG_SECONDS).cycle() {
        sleep(Duration::from_secs(1)).await;
        let lags = node.consensus.read(|member| {
            let node = member.node();
            let due = mem::replace(&mut commits[second], node.known_commit().index);
            // Lag is expected after a restart, and the node doesn't report ready until it is proven anyway.
            node.is_proven() && node.last_synced() < due
        });
        if lags {
            problems.set(ProblemKind::FollowerLags, FOLLOWER_LAGS);
        } else {
            problems.clear(ProblemKind::FollowerLags);
        }
    }
}

/// Sleeps in short steps, so that a stall of this process uses up only one of them.
pub(super) async fn sleep_running(duration: Duration) {
    const STEPS: u32 = 10;
    for _ in 0..STEPS {
        sleep(duration / STEPS).await;
    }
}
