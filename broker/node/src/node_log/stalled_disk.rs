//! Reports that the disk of a leader or a single broker does not respond.
//!
//! Nothing else shows this: the shards queue their records for the log thread, and continue to answer.

use std::time::Duration;

use tokio::time::sleep;
use warren_storage::{FileDisk, LogHandle, LogReader};

use crate::observability::problems::{ProblemKind, Problems};

/// Time for which a record can wait for its sync before the disk counts as stalled.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const DISK_STALLED: &str =
    "this node's disk is not responding, so confirms or deliveries are stalled. Check the volume";

/// Sets [`ProblemKind::DiskStalled`] while a sync or a read is overdue. Never returns.
pub(crate) async fn report_stalled_disk(
    log: LogHandle,
    reader: LogReader<FileDisk>,
    problems: Problems,
) {
    let is_stalled = || {
        // A full volume has its own alarm.
        let is_sync_overdue = !log.waits_for_space() && log.unsynced_for() > Some(SYNC_TIMEOUT);
        is_sync_overdue || reader.has_stalled_read()
    };
    loop {
        // If the whole process has stalled, the disk responds before the second check.
        let was_stalled = is_stalled();
        sleep(CHECK_INTERVAL).await;
        if was_stalled && is_stalled() {
            problems.set(ProblemKind::DiskStalled, DISK_STALLED);
        } else {
            problems.clear(ProblemKind::DiskStalled);
        }
    }
}
