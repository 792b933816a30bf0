//! Health issues on this node that need an administrator.
//!
//! Any task can [set](Problems::set) and [clear](Problems::clear) an issue. The broker logs each
//! one once and exposes it in `warren_problem`, `GET /api/warren/problems` and `warren status`. The
//! leader also collects its followers' issues, and the operator copies all of them to the
//! MessageQueue's conditions.

use std::collections::BTreeMap;

use prometheus::{IntGaugeVec, Opts, Registry};
use tokio::sync::watch;
use tracing::{info, warn};
pub use warren_contract::problems::Problem;
use warren_platform::wall_clock::unix_seconds;

/// Maximum length of an issue's message in bytes. Longer ones are truncated, because a node sends
/// all its issues in one frame.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

/// The kinds of health issue. A node has at most one of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// A member of a cluster has had no leader for some time.
    NoLeader,
    /// Most voters of a cluster have lost their data, so it cannot elect a leader.
    QuorumLost,
    /// All nodes are empty, and none is bootstrapping the cluster.
    NoCluster,
    /// A script has run `rabbitmqctl join_cluster` on a standalone broker.
    JoinRefused,
    /// A listed node belongs to another cluster.
    SecondCluster,
    /// A follower can't copy the leader's message log.
    CopyFailed,
    /// A follower has no disk space for the leader's records.
    VolumeFull,
    /// The disk is unresponsive.
    DiskStalled,
    /// A follower stores records much later than the cluster commits them.
    FollowerLags,
    /// Another program has deleted or replaced open message log files.
    FilesMissing,
    /// A node has stopped participating, because the leader lacks confirmed records or the cluster
    /// has moved on without it.
    NodeStopped,
    /// A node has quarantined records that may have been confirmed, because the leader lacks them or they can't be replayed.
    RecordsQuarantined,
    /// The leader can't replicate its records to a majority.
    CommitsStalled,
    /// Messages are corrupt on disk, and no node has an intact copy.
    MessagesCorrupt,
    /// A message is corrupt on the leader, and a node that may have a copy is unresponsive.
    MessageUnavailable,
    /// A node cannot read messages that another one has, even after a repair.
    RepairFailed,
    /// A follower's checkpoint is corrupt.
    CheckpointCorrupt,
    /// The backup lacks old records, or its destination belongs to another log.
    BackupFailed,
    /// The last scheduled verification of the backup has failed.
    BackupUnverified,
    /// The backup is missing a manifest in its recovery window, or has recovery points in the
    /// future.
    BackupWindowBroken,
    /// The nodes of a cluster have different backup destinations.
    BackupDiffers,
    /// A node can't restore its data directory from a backup.
    RestoreFailed,
    /// A shovel has been unable to move messages for some time.
    ShovelFailed,
    /// A migration has been unable to complete its step for some time.
    MigrationFailed,
    /// A migration has lost messages, and no later step has accepted that.
    MigrationLoss,
    /// The definitions file failed to load, in whole or in part.
    DefinitionsIncomplete,
    /// The server certificate, a revocation list or the last CA for clients has expired.
    TlsExpired,
    /// Changed TLS files are invalid, so the earlier ones are still in use.
    TlsReloadFailed,
    /// Token reviews by the Kubernetes API server are failing, so ServiceAccounts can't log in.
    TokenReviewFailed,
}

impl ProblemKind {
    const ALL: [Self; 29] = [
        Self::JoinRefused,
        Self::RepairFailed,
        Self::FilesMissing,
        Self::SecondCluster,
        Self::NodeStopped,
        Self::RecordsQuarantined,
        Self::CommitsStalled,
        Self::NoLeader,
        Self::QuorumLost,
        Self::NoCluster,
        Self::CopyFailed,
        Self::VolumeFull,
        Self::DiskStalled,
        Self::FollowerLags,
        Self::MessagesCorrupt,
        Self::MessageUnavailable,
        Self::CheckpointCorrupt,
        Self::BackupFailed,
        Self::BackupUnverified,
        Self::BackupWindowBroken,
        Self::BackupDiffers,
        Self::RestoreFailed,
        Self::ShovelFailed,
        Self::MigrationFailed,
        Self::MigrationLoss,
        Self::DefinitionsIncomplete,
        Self::TlsExpired,
        Self::TlsReloadFailed,
        Self::TokenReviewFailed,
    ];

    /// Issues that mean a follower isn't storing new messages. They are cleared when it becomes
    /// leader.
    pub const OF_FOLLOWERS: [Self; 8] = [
        Self::NodeStopped,
        Self::NoLeader,
        Self::QuorumLost,
        Self::NoCluster,
        Self::CopyFailed,
        Self::VolumeFull,
        Self::DiskStalled,
        Self::FollowerLags,
    ];

    /// Issues that prevent a leader election until an administrator intervenes.
    pub const WITHOUT_MAJORITY: [Self; 2] = [Self::QuorumLost, Self::NoCluster];

    /// Returns the name in metrics and in the management API.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::QuorumLost => "quorum_lost",
            Self::NoCluster => "no_cluster",
            Self::JoinRefused => "join_refused",
            Self::SecondCluster => "second_cluster",
            Self::CopyFailed => "copy_failed",
            Self::VolumeFull => "volume_full",
            Self::DiskStalled => "disk_stalled",
            Self::FollowerLags => "follower_lags",
            Self::FilesMissing => "files_missing",
            Self::NodeStopped => "node_stopped",
            Self::RecordsQuarantined => "records_quarantined",
            Self::CommitsStalled => "commits_stalled",
            Self::MessagesCorrupt => "messages_corrupt",
            Self::MessageUnavailable => "message_unavailable",
            Self::RepairFailed => "repair_failed",
            Self::CheckpointCorrupt => "checkpoint_corrupt",
            Self::BackupFailed => "backup_failed",
            Self::BackupUnverified => "backup_unverified",
            Self::BackupWindowBroken => "backup_window_broken",
            Self::BackupDiffers => "backup_differs",
            Self::RestoreFailed => "restore_failed",
            Self::ShovelFailed => "shovel_failed",
            Self::MigrationFailed => "migration_failed",
            Self::MigrationLoss => "migration_loss",
            Self::DefinitionsIncomplete => "definitions_incomplete",
            Self::TlsExpired => "tls_expired",
            Self::TlsReloadFailed => "tls_reload_failed",
            Self::TokenReviewFailed => "token_review_failed",
        }
    }
}

/// The node's current health issues. Clones refer to the same set.
#[derive(Debug, Clone)]
pub struct Problems {
    current: watch::Sender<BTreeMap<ProblemKind, Problem>>,
    gauges: IntGaugeVec,
}

impl Problems {
    /// Registers the metric `warren_problem`.
    ///
    /// # Errors
    /// Another metric has this name, which is a bug.
    pub fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let help = "1 while the node has a health issue that needs an administrator, by kind";
        let gauges = IntGaugeVec::new(Opts::new("warren_problem", help), &["kind"])?;
        registry.register(Box::new(gauges.clone()))?;
        for kind in ProblemKind::ALL {
            gauges.with_label_values(&[kind.name()]).set(0);
        }
        Ok(Self {
            current: watch::Sender::default(),
            gauges,
        })
    }

    /// Reports a health issue, or updates its message. `message` should name the affected object,
    /// the cause and the fix. Every new message is logged, so it must not contain constantly
    /// changing numbers.
    pub fn set(&self, kind: ProblemKind, message: impl Into<String>) {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        let is_new = self.current.send_if_modified(|current| {
            let before = current.get(&kind);
            if before.is_some_and(|before| before.message == message) {
                return false;
            }
            let problem = Problem {
                node: String::new(),
                kind: kind.name().to_owned(),
                message: message.clone(),
                since: before.map_or_else(unix_seconds, |before| before.since),
                lacks_messages: ProblemKind::OF_FOLLOWERS.contains(&kind)
                    || kind == ProblemKind::FilesMissing,
            };
            current.insert(kind, problem);
            true
        });
        if is_new {
            self.gauges.with_label_values(&[kind.name()]).set(1);
            warn!(kind = kind.name(), "{message}");
        }
    }

    /// Marks a health issue as resolved, if it was set.
    pub fn clear(&self, kind: ProblemKind) {
        let is_solved = self
            .current
            .send_if_modified(|current| current.remove(&kind).is_some());
        if is_solved {
            self.gauges.with_label_values(&[kind.name()]).set(0);
            info!(
                kind = kind.name(),
                "a health issue on this node was resolved"
            );
        }
    }

    /// Clears the follower-only issues when this node becomes leader.
    pub fn clear_of_follower(&self) {
        for kind in ProblemKind::OF_FOLLOWERS {
            self.clear(kind);
        }
    }

    /// Returns all current health issues.
    pub fn list(&self) -> Vec<Problem> {
        self.current.borrow().values().cloned().collect()
    }

    /// Returns the message of the first of `kinds` that is currently set.
    pub fn message(&self, kinds: &[ProblemKind]) -> Option<String> {
        let current = self.current.borrow();
        let mut found = kinds.iter().filter_map(|kind| current.get(kind));
        found.next().map(|problem| problem.message.clone())
    }

    /// Returns a receiver that notices changes.
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<ProblemKind, Problem>> {
        self.current.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_keeps_its_begin_until_it_is_solved() {
        let problems = Problems::new(&Registry::new()).expect("one metric");
        problems.set(ProblemKind::CopyFailed, "first");
        let mut changes = problems.subscribe();
        problems.set(ProblemKind::CopyFailed, "first");
        assert!(!changes.has_changed().expect("open"), "nothing is new");
        problems.set(ProblemKind::CopyFailed, "é".repeat(MESSAGE_BYTES_MAX));
        assert!(changes.has_changed().expect("open"));
        changes.mark_unchanged();
        let [problem] = &problems.list()[..] else {
            panic!("{problems:?}");
        };
        assert_eq!(problem.message.len(), MESSAGE_BYTES_MAX);
        let message = problems.message(&[ProblemKind::NoLeader, ProblemKind::CopyFailed]);
        assert_eq!(message.as_ref(), Some(&problem.message));
        problems.clear_of_follower();
        assert!(changes.has_changed().expect("open") && problems.list().is_empty());
    }
}
