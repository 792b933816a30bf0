//! Scrubs the log in the background.
//!
//! Messages can sit in the log for weeks, and corruption would otherwise go unnoticed until they are read. This task keeps
//! rereading all segments, so that corruption is repaired while other nodes still have intact copies.

use std::thread;
use std::time::{Duration, Instant};

use tokio::time::sleep;
use tracing::{error, warn};
use warren_platform::{blocking, logging};
use warren_replication::Repaired;
use warren_storage::{FileDisk, LogError, Retention};
use warren_telemetry::problems::{ProblemKind, Problems};

use crate::node_log::repair::LogRepair;

/// Pause between full passes.
const PAUSE: Duration = Duration::from_mins(1);

/// How often to check that the segment files still exist.
const FILES_INTERVAL: Duration = Duration::from_secs(5);

/// Bytes to read between rate-limiting pauses.
const STEP: u32 = 1 << 20;

/// The log scrubber.
pub struct LogCheck {
    /// Checks each segment and repairs the corrupt records in it.
    pub repair: LogRepair,
    /// Lists the segments to scrub, and verifies the checkpoint after each pass.
    pub retention: Retention<FileDisk>,
    /// Read rate limit. 0 disables scrubbing.
    pub bytes_per_second: u64,
}

impl LogCheck {
    /// Runs until the node stops. Calls `report` with each segment that no node can fully repair, or with `None` if the
    /// checkpoint is corrupt.
    pub async fn run(self, report: impl Fn(Option<u32>)) {
        if self.bytes_per_second == 0 {
            return;
        }
        loop {
            sleep(PAUSE).await;
            for segment in self.retention.segments() {
                let repair = self.repair.clone();
                let pace = Pace::new(self.bytes_per_second);
                let checked = blocking::run(move || check(&repair, segment, pace)).await;
                match checked {
                    Ok(Ok(Repaired::Partly)) => report(Some(segment)),
                    Ok(Ok(Repaired::NotYet)) => warn!(
                        segment,
                        "the message log contains corrupt records; the next check will request them from the other nodes again"
                    ),
                    Ok(Ok(Repaired::Completely)) | Err(_) => {}
                    Ok(Err(error)) => return end_process(&error),
                }
            }
            let retention = self.retention.clone();
            match blocking::run(move || retention.check_checkpoint()).await {
                Ok(Ok(false)) => report(None),
                Ok(Err(error)) => return end_process(&error),
                Ok(Ok(true)) | Err(_) => {}
            }
        }
    }
}

/// Raises a health issue if another program deletes or replaces segment files. Runs until the node stops.
///
/// The node deliberately doesn't restart, because its open file descriptors may hold the last copies.
pub async fn report_missing_files(retention: Retention<FileDisk>, problems: Problems) {
    loop {
        let retention = retention.clone();
        // This fails only if the runtime is going away.
        if let Ok(missing) = blocking::run(move || retention.missing_files()).await {
            match missing.first() {
                None => problems.clear(ProblemKind::FilesMissing),
                Some(name) => problems.set(ProblemKind::FilesMissing, describe_missing(name)),
            }
        }
        sleep(FILES_INTERVAL).await;
    }
}

fn describe_missing(name: &str) -> String {
    format!(
        "another program has deleted or replaced message log files, such as {name}. The messages in them will be lost when \
         this node stops. If the node is in a cluster whose other nodes are healthy, restart it to repair the log from them. \
         Otherwise, consume or move all messages first"
    )
}

fn check(repair: &LogRepair, segment: u32, mut pace: Pace) -> Result<Repaired, LogError> {
    repair.check(segment, |bytes| pace.count(bytes))
}

fn end_process(error: &LogError) {
    error!(%error, "cannot check the message log; ending the process");
    logging::abort();
}

/// Rate limiter for the scrubber.
struct Pace {
    bytes_per_second: u64,
    began: Instant,
    bytes: u64,
    /// Bytes since the last pause.
    since_pause: u32,
}

impl Pace {
    fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            began: Instant::now(),
            bytes: 0,
            since_pause: 0,
        }
    }

    /// Accounts for `bytes` read, and sleeps if the scrubber is ahead of its rate limit.
    fn count(&mut self, bytes: u32) {
        self.bytes += u64::from(bytes);
        self.since_pause += bytes;
        if self.since_pause < STEP {
            return;
        }
        self.since_pause = 0;
        let due = Duration::from_millis(self.bytes * 1_000 / self.bytes_per_second);
        thread::sleep(due.saturating_sub(self.began.elapsed()));
    }
}
