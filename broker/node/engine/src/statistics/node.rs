//! Reads the node's disk and file descriptor usage, and their limits.

use std::fs;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use warren_platform::blocking;
use warren_storage::{FileDisk, Retention};

/// Reads the node's resources from the operating system and the log directory. Clones share the
/// permit.
#[derive(Clone)]
pub struct NodeProbe {
    retention: Retention<FileDisk>,
    /// Publishers are blocked below this number of free bytes.
    disk_reserve: u64,
    started: std::time::Instant,
    /// Allows one read at a time, because an unresponsive volume blocks the thread.
    permit: Arc<Semaphore>,
}

/// Resources of the node and their limits. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Free space on the volume.
    pub disk_free: u64,
    /// Free space below which publishers are blocked.
    pub disk_limit: u64,
    /// Open files and sockets.
    pub files_open: u64,
    /// Maximum number of open files and sockets.
    pub files_max: u64,
    /// Time since the process started.
    pub uptime: Duration,
    /// Start time in Unix seconds.
    pub(crate) started_at: u64,
    /// Number of message log segments.
    pub log_segments: u64,
    /// Total size of the message log segments.
    pub log_bytes: u64,
}

impl NodeProbe {
    /// Creates a probe for the log's volume. `disk_reserve` is the number of free bytes below which publishers are
    /// blocked, and uptime is measured from `started`.
    pub fn new(
        retention: Retention<FileDisk>,
        disk_reserve: u64,
        started: std::time::Instant,
    ) -> Self {
        Self {
            retention,
            disk_reserve,
            started,
            permit: Arc::new(Semaphore::new(1)),
        }
    }

    /// Reads the resources on a separate thread. Values that cannot be read are 0.
    pub async fn read(&self) -> NodeReport {
        let permit = Arc::clone(&self.permit).acquire_owned().await;
        let probe = self.clone();
        blocking::run_with_permit(permit, move || probe.read_now())
            .await
            .unwrap_or_default()
    }

    /// Blocks for a few system calls.
    fn read_now(&self) -> NodeReport {
        let uptime = self.started.elapsed();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        NodeReport {
            disk_free: self.retention.space().map_or(0, |space| space.available),
            disk_limit: self.disk_reserve,
            files_open: fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
            files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            uptime,
            started_at: now.saturating_sub(uptime).as_secs(),
            log_segments: self.retention.segments().len() as u64,
            log_bytes: self.retention.segment_bytes(),
        }
    }
}
