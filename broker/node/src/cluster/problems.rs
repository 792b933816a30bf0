//! Reports the [problems](crate::observability::problems) of a node that no other task notices.

use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::debug;
use warren_platform::blocking;
use warren_replication::{Member, SharedMember};
use warren_storage::{ReadOnlyDirectory, set_aside_names};

use super::LocalNode;
use crate::observability::problems::{ProblemKind, Problems};

/// Time between two searches for records that were set aside. A person can delete them at any time.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);

/// Time without a commit after which a leader with waiting records reports it.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

const COMMITS_STALLED: &str = "the leader confirms no messages, because no majority of the nodes stores its records. \
                               Start all stopped nodes. /readyz of each follower names its problem, such as a full volume";

/// Seconds after a commit in which a follower has to store the record.
const LAG_SECONDS: usize = 10;

const FOLLOWER_LAGS: &str = "this node lacks messages that the cluster confirmed more than 10 s ago, so it does not protect \
                             them. Check its disk and its network, and stop no other node until it has caught up";

/// Time after the start of a node in which a rolling restart may still change the settings of the others.
const ROLLOUT_STEP: Duration = Duration::from_secs(30);

/// Reports that this node has stopped taking part in its cluster, which lasts as long as the process.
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

/// Reports the records that this node has set aside in `log_dir`, until a person deletes them. Never returns.
pub(super) async fn report_set_aside(problems: Problems, log_dir: PathBuf) {
    loop {
        let directory = log_dir.clone();
        let search = move || anyhow::Ok(set_aside_names(&ReadOnlyDirectory::open(directory)?)?);
        match blocking::run(search).await {
            Ok(Ok(names)) if names.is_empty() => problems.clear(ProblemKind::RecordsSetAside),
            Ok(Ok(names)) => {
                let message = format!(
                    "confirmed messages may be lost: the other nodes elected a leader while this node was away, and that \
                     leader lacks records of this node. They are kept in {} as {}. Read them with `warren log \
                     export <name>`, and delete these files to end this report",
                    log_dir.display(),
                    names.join(", ")
                );
                problems.set(ProblemKind::RecordsSetAside, message);
            }
            // A new node has no log yet.
            Ok(Err(error)) => debug!(error = format!("{error:#}"), "cannot list the log's files"),
            Err(_) => return,
        }
        sleep(SEARCH_INTERVAL).await;
    }
}

/// Reports that this leader has synced records, which no majority stores. Never returns.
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

/// Reports that another node would not continue the backup of this leader. Never returns.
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
                    "backup.destination is {own:?} on the leader, but {other:?} on {address}. Only the leader writes its \
                     backup, so the other one lacks new messages. Give all nodes the same section [backup], and restart them"
                ),
            ),
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Reports that this follower stays behind the commits of the cluster. Never returns.
pub(super) async fn report_lag(node: Arc<LocalNode>) {
    let problems = &node.dialer.problems;
    // The committed index in each of the last seconds. A stall of this process counts as one second.
    let mut commits = [0; LAG_SECONDS];
    for second in (0..LAG_SECONDS).cycle() {
        sleep(Duration::from_secs(1)).await;
        let lags = node.consensus.read(|member| {
            let node = member.node();
            let due = mem::replace(&mut commits[second], node.known_commit().index);
            // After its start, a node is expected to be behind. It is not ready until it is proven.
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
