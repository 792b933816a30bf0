//! State shared by all of this node's cluster tasks.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use warren_engine::consensus::Consensus;
use warren_engine::node_log::repair::LogRepair;
use warren_replication::OfferedLog;
use warren_resources::clock::Clock;
use warren_storage::{FileDisk, LogHandle, Retention};

use super::copies::CopyProgress;
use super::peers::{Dialer, Peers};

/// This node as a cluster member. Exists only if the configuration has a `[cluster]` section.
pub struct LocalNode {
    /// Handle to this node's consensus state machine, which tracks its role and commit progress.
    pub consensus: Consensus,
    pub(super) dialer: Dialer,
    pub(super) peers: Peers,
    /// The queue clock. Its reading is attached to consensus messages.
    pub(super) clock: Clock,
    /// `backup.destination`, or empty if backups are not configured.
    pub(super) backup_destination: String,
    pub(super) data_dir: PathBuf,
    /// Allows one disk probe at a time.
    pub(super) disk_probes: Arc<Semaphore>,
    /// Progress of a full log copy.
    pub copy: CopyProgress,
    /// Serves repair requests from other nodes until [`log`](Self::log) is set.
    pub(super) offered_log: Mutex<OfferedLog<FileDisk>>,
    /// The open log. Unset while it is being repaired or replaced.
    pub(super) log: OnceLock<(LogRepair, Retention<FileDisk>)>,
    /// Appends records. Set when the node serves clients.
    pub(super) writer: OnceLock<LogHandle>,
    /// Serializes membership changes.
    pub(super) changes: Arc<tokio::sync::Mutex<()>>,
    /// Notify this to transfer leadership and shut down gracefully.
    pub leadership_transfer_request: Notify,
    /// The [`LocalAccess`](warren_contract::local_access::LocalAccess) token, shared with followers so that commands work on
    /// their hosts too. Set once this node serves clients.
    pub local_token: OnceLock<String>,
}

impl LocalNode {
    pub(super) fn new(
        consensus: Consensus,
        dialer: Dialer,
        clock: Clock,
        backup_destination: String,
        data_dir: PathBuf,
    ) -> Self {
        Self {
            consensus,
            dialer,
            clock,
            backup_destination,
            data_dir,
            disk_probes: Arc::new(Semaphore::new(1)),
            peers: Peers::default(),
            copy: CopyProgress::default(),
            offered_log: Mutex::new(OfferedLog::Closed),
            log: OnceLock::new(),
            writer: OnceLock::new(),
            changes: Arc::default(),
            leadership_transfer_request: Notify::new(),
            local_token: OnceLock::new(),
        }
    }

    /// Returns the leader of a single-node cluster, and its empty log in `directory`.
    #[cfg(test)]
    pub(super) fn alone(directory: &std::path::Path) -> (Arc<Self>, warren_storage::Log<FileDisk>) {
        let disk = FileDisk::open(directory.join("log")).expect("created");
        let member = super::StoredMember::open(directory, true, false).expect("created");
        let options = warren_storage::Options {
            cluster_id: member.cluster_id(),
            ..Default::default()
        };
        let mut log = warren_storage::Log::open(disk, options, |_| {}).expect("an empty log");
        let (_, settings) = tokio::sync::watch::channel(Default::default());
        let metrics = warren_telemetry::metrics::Metrics::new().expect("registered");
        let dialer = Dialer::new(&settings, &member.content, metrics.problems);
        let consensus = member.lead_alone(&mut log).expect("there are no others");
        let clock = Clock::start(directory);
        let node = Self::new(consensus, dialer, clock, String::new(), directory.into());
        (node.into(), log)
    }
}
