//! The state that all tasks of a cluster's node share.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use tokio::sync::{Notify, Semaphore};
use warren_platform::sync::Mutex;
use warren_replication::OfferedLog;
use warren_storage::{FileDisk, LogHandle, Retention};

use super::copies::CopyProgress;
use super::peers::{Dialer, Peers};
use crate::clock::Clock;
use crate::consensus::Consensus;
use crate::node_log::repair::LogRepair;

/// This node as a member of its cluster. It exists only if the configuration has a section `[cluster]`.
pub struct LocalNode {
    pub(crate) consensus: Consensus,
    pub(super) dialer: Dialer,
    pub(super) peers: Peers,
    /// The time of the queues, which each message between nodes contains.
    pub(super) clock: Clock,
    /// `backup.destination`, or an empty text.
    pub(super) backup_destination: String,
    pub(super) data_dir: PathBuf,
    /// Admits one probe of the disk at a time.
    pub(super) disk_probes: Arc<Semaphore>,
    /// Progress of a copy of the whole log.
    pub(crate) copy: CopyProgress,
    /// The records for nodes with a damaged log. Used until [`log`](Self::log) is set.
    pub(super) offered_log: Mutex<OfferedLog<FileDisk>>,
    /// The open log. Not set while the node repairs it or copies another one.
    pub(super) log: OnceLock<(LogRepair, Retention<FileDisk>)>,
    /// Appends records. Set when the node serves clients.
    pub(super) writer: OnceLock<LogHandle>,
    /// Locked during a change of the members.
    pub(super) changes: Arc<tokio::sync::Mutex<()>>,
    /// Notified to shut down gracefully and let another node lead.
    pub hand_over_request: Notify,
    /// The token of [`LocalAccess`](warren_contract::local_access::LocalAccess), for commands on the hosts of followers. Set when the node
    /// serves clients.
    pub(crate) local_token: OnceLock<String>,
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
            hand_over_request: Notify::new(),
            local_token: OnceLock::new(),
        }
    }

    /// Returns the leader of a cluster without other nodes, and its empty log in `directory`.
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
        let metrics = crate::observability::metrics::Metrics::new().expect("registered");
        let dialer = Dialer::new(&settings, &member.content, metrics.problems);
        let consensus = member.lead_alone(&mut log).expect("there are no others");
        let clock = Clock::start(directory);
        let node = Self::new(consensus, dialer, clock, String::new(), directory.into());
        (node.into(), log)
    }
}
