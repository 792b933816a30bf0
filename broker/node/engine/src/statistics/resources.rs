//! A node's resource usage as shown in the management API. Followers report theirs to the leader.

use serde::{Deserialize, Serialize};
use warren_net::port::ListeningPort;

use super::node::NodeReport;

/// The resources of one node. Sizes are in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeResources {
    /// Id of the process on its host.
    pub pid: u32,
    /// The ports for clients and metrics.
    pub listening: Vec<ListeningPort>,
    /// Resident memory of the process.
    pub memory_used: u64,
    /// Memory use above which a leader blocks publishers.
    pub memory_watermark: u64,
    /// Free space on the volume.
    pub disk_free: u64,
    /// Free space below which a leader blocks publishers.
    pub disk_limit: u64,
    /// Total size of the message log segments.
    pub log_bytes: u64,
    /// Open files and sockets.
    pub files_open: u64,
    /// Maximum number of open files and sockets.
    pub files_max: u64,
    /// Time since the process started, in milliseconds.
    pub uptime_ms: u64,
    /// CPUs that the process may use.
    pub processors: usize,
    /// Live Tokio tasks.
    pub tasks: usize,
    /// Tasks waiting in Tokio's global run queue.
    pub waiting_tasks: usize,
}

impl NodeResources {
    /// Returns the resources of this process. The caller adds its memory and its ports.
    pub fn of(report: &NodeReport) -> Self {
        let runtime = tokio::runtime::Handle::current().metrics();
        Self {
            pid: std::process::id(),
            listening: Vec::new(),
            memory_used: 0,
            memory_watermark: 0,
            disk_free: report.disk_free,
            disk_limit: report.disk_limit,
            log_bytes: report.log_bytes,
            files_open: report.files_open,
            files_max: report.files_max,
            uptime_ms: u64::try_from(report.uptime.as_millis()).unwrap_or(u64::MAX),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            tasks: runtime.num_alive_tasks(),
            waiting_tasks: runtime.global_queue_depth(),
        }
    }

    /// Returns whether the free space is below its limit.
    pub fn has_disk_alarm(&self) -> bool {
        self.disk_free < self.disk_limit
    }
}
