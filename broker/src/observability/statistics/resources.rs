//! The use of a node's resources, as the management API shows it. Followers send it to their leader.

use serde::{Deserialize, Serialize};

use super::node::NodeReport;

/// The resources of one node. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeResources {
    /// Resident memory of the process.
    pub(crate) memory_used: u64,
    /// A leader blocks publishers above this value.
    pub(crate) memory_watermark: u64,
    pub(crate) disk_free: u64,
    /// A leader blocks publishers below this value.
    pub(crate) disk_limit: u64,
    pub(crate) files_open: u64,
    pub(crate) files_max: u64,
    pub(crate) uptime_ms: u64,
    pub(crate) processors: usize,
    /// Tasks of the runtime.
    pub(crate) tasks: usize,
    /// Tasks that wait for a thread.
    pub(crate) waiting_tasks: usize,
}

impl NodeResources {
    /// Returns the resources of this process. The caller adds its memory.
    pub(crate) fn of(report: &NodeReport) -> Self {
        let runtime = tokio::runtime::Handle::current().metrics();
        Self {
            memory_used: 0,
            memory_watermark: 0,
            disk_free: report.disk_free,
            disk_limit: report.disk_limit,
            files_open: report.files_open,
            files_max: report.files_max,
            uptime_ms: u64::try_from(report.uptime.as_millis()).unwrap_or(u64::MAX),
            processors: std::thread::available_parallelism().map_or(1, usize::from),
            tasks: runtime.num_alive_tasks(),
            waiting_tasks: runtime.global_queue_depth(),
        }
    }
}
