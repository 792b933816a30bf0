//! Raises a health issue when the disk of a leader or standalone broker is unresponsive.
//!
//! Nothing else would reveal this, because the shards just queue their records for the log thread and keep responding.

use std::time::Duration;

use tokio::time::sleep;
use warren_storage::{FileDisk, LogHandle, LogReader};
use warren_telemetry::problems::{ProblemKind, Problems};

/// How long a record may wait to be synced before the disk counts as stalled.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// How often to check the disk.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const DISK_STALLED: &str =
    "this node's disk is not responding, so confirms or deliveries are stalled. Check the volume";

/// Sets [`ProblemKind::DiskStalled`] while a sync or a read is overdue. Never returns.
pub async fn report_stalled_disk(log: LogHandle, reader: LogReader<FileDisk>, problems: Problems) {
    let is_stalled = || {
        // A full volume has its own alarm.
        let is_sync_overdue = !log.waits_for_space() && log.unsynced_for() > Some(SYNC_TIMEOUT);
        is_sync_overdue || reader.has_stalled_read()
    };
    loop {
        // Check twice: if it was the whole process that stalled, the disk responds before the second check.
        let was_stalled = is_stalled();
        sleep(CHECK_INTERVAL).await;
        if was_stalled && is_stalled() {
            problems.set(ProblemKind::DiskStalled, DISK_STALLED);
        } else {
            problems.clear(ProblemKind::DiskStalled);
        }
    }
}
