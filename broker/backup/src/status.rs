//! State shared between the archiver and the node: committed recovery points, progress and failures.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures::FutureExt;
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use warren_config::BackupConfig;
use warren_contract::backup::{BackupState, BackupStatus};
use warren_engine::consensus::Consensus;
use warren_engine::node_log::backup_needs::{BackupNeeds, Kept};
use warren_node::lifecycle::Handles;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};
use warren_replication::{Member, SharedMember};
use warren_telemetry::metrics::Metrics;
use warren_telemetry::problems::ProblemKind;

use crate::disk_loss::NO_TOKEN;
use crate::manifest::{CORRUPT_RECORDS, Manifest, RecoveryPoint, cluster_name};
use crate::survey::{Gap, Survey};

/// Granularity of recovery points.
const RECOVERY_POINT_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of recovery points awaiting upload. At the limit, every second one is dropped.
const RECOVERY_POINTS_MAX: usize = 8_192;

/// How many intervals the backup may lag before that becomes a health issue.
const LATE_INTERVALS: u64 = 10;

/// How many of the newest gaps the status shows.
const SHOWN_GAPS: usize = 20;

/// Maximum length in bytes of a failure reason, which may include a server's response.
const REASON_BYTES: usize = 1 << 10;

/// Handle to the backup of the cluster that this node leads.
pub struct Backup {
    pub(crate) config: BackupConfig,
    /// The cluster id as manifests store it.
    pub(crate) cluster: String,
    pub(crate) consensus: Consensus,
    pub(crate) metrics: Metrics,
    /// Tells checkpoints which records to retain for the archiver.
    pub(crate) needs: BackupNeeds,
    /// Wakes the archiver early, for example when the log starts a new segment or the node shuts down.
    pub(crate) urgent: Notify,
    /// Notified when the last survey is outdated.
    pub(crate) has_new_gaps: Arc<Notify>,
    state: watch::Sender<State>,
}

/// All times are Unix milliseconds.
#[derive(Debug, Default)]
struct State {
    /// Recovery points that aren't in a manifest yet, oldest first.
    pending: Vec<RecoveryPoint>,
    /// The newest recovery point seen by this process.
    newest: Option<RecoveryPoint>,
    /// Record index of the first recovery point seen by this process.
    first_index: Option<u64>,
    /// Number of the last manifest whose end was found to be corrupt.
    corrupt: Option<u64>,
    /// The last recovery point in the bucket, if this log continues it.
    archived: Option<RecoveryPoint>,
    /// Whether the destination has lost all manifests and has no new one yet.
    is_emptied: bool,
    last_success: Option<u64>,
    last_failure: Option<(u64, String)>,
    /// The first failure since the last success.
    failing: Option<(u64, String)>,
    /// Whether the failure is a refusal, which needs an administrator to resolve it.
    is_refused: bool,
    /// Whether this broker may continue the destination's backup, if necessary after a gap.
    is_accepted: bool,
    /// Whether the latest recovery point includes records that were corrupt before upload.
    has_corrupt_records: bool,
    earliest: Option<u64>,
    /// When the last survey ran, its newest gaps, and the corruption that it found.
    surveyed: Option<u64>,
    gaps: Vec<Gap>,
    corruption: Option<String>,
    verified: Option<u64>,
    /// When the last completed full backup started.
    full_backup_started: Option<u64>,
    /// When a full backup was last requested.
    full_backup_requested: u64,
    /// Whether the node has stopped serving, so that another leader may take over the backup.
    is_stopping: bool,
    /// If the backup has ended in a demotion: the promotion token, or why there is none.
    demotion: Option<Result<String, &'static str>>,
}

impl Backup {
    pub(crate) fn new(config: BackupConfig, node: &Handles) -> Self {
        Self {
            config,
            cluster: cluster_name(node.log.cluster_id()),
            consensus: node.cluster.consensus.clone(),
            metrics: node.metrics.clone(),
            needs: node.backup_needs.clone(),
            urgent: Notify::new(),
            has_new_gaps: Arc::default(),
            state: watch::Sender::default(),
        }
    }

    /// Uploads all committed records, and returns whether that succeeded. Gives up at the next upload failure. Call
    /// this only when the node is shutting down or has stepped down as leader.
    pub async fn flush(&self) -> bool {
        self.state.send_modify(|state| state.is_stopping = true);
        self.upload_now().await
    }

    /// Like [`Self::flush`], but for a node that keeps running.
    pub(crate) async fn upload_now(&self) -> bool {
        let end = self.note_recovery_point();
        self.urgent.notify_one();
        let mut updates = self.state.subscribe();
        // Wait for a new failure, since the store may have recovered from an earlier one.
        let earlier = updates.borrow().last_failure.clone();
        let state = updates
            .wait_for(|state| {
                state.has_uploaded(end.index) || state.is_refused || state.last_failure != earlier
            })
            .await;
        state.is_ok_and(|state| state.has_uploaded(end.index))
    }

    /// Returns the time of the last uploaded recovery point in Unix milliseconds.
    pub(crate) fn latest(&self) -> Option<u64> {
        self.state
            .borrow()
            .archived
            .map(|recovery_point| recovery_point.time)
    }

    /// Returns whether [`Self::flush`] was called.
    pub(crate) fn is_stopping(&self) -> bool {
        self.state.borrow().is_stopping
    }

    /// Requests a full backup, and returns a time in RFC 3339. The backup is complete once `last_full_backup` in the
    /// status reaches that time.
    pub fn request_full_backup(&self) -> String {
        let mut now = wall_clock_ms();
        self.state.send_modify(|state| {
            // The last full backup may have been stamped by a clock that was ahead.
            let last = state
                .full_backup_started
                .unwrap_or_default()
                .max(state.full_backup_requested);
            now = now.max(last.saturating_add(1));
            state.full_backup_requested = now;
        });
        if self.has_corrupt_records() {
            // It takes a checkpoint to show that the queues no longer need the corrupt segments.
            self.needs.request_checkpoint();
        }
        // Survey again, in case the administrator has recovered objects.
        self.has_new_gaps.notify_one();
        self.urgent.notify_one();
        rfc3339(now)
    }

    /// Returns the timestamp for a full backup that starts now, late enough to satisfy all requests so far.
    pub(crate) fn full_backup_time(&self) -> u64 {
        wall_clock_ms().max(self.state.borrow().full_backup_requested)
    }

    /// Returns whether a full backup is due or requested, given when the last one started.
    pub(crate) fn needs_full_backup(&self, full_backup_started: u64) -> bool {
        let due = full_backup_started.saturating_add(self.config.full_backup_seconds * 1_000);
        wall_clock_ms() >= due || self.state.borrow().full_backup_requested > full_backup_started
    }

    /// Returns the corruption found by the last survey.
    pub(crate) fn corruption(&self) -> Option<String> {
        self.state.borrow().corruption.clone()
    }

    /// Returns the status for the management API.
    pub fn status(&self) -> BackupStatus {
        let state = self.state.borrow();
        let failure = state.last_failure.as_ref();
        let committed = self.consensus.read(Member::committed_end).last.index;
        BackupStatus {
            destination: self.config.destination.clone(),
            state: state.summary(),
            earliest: state.earliest.map(rfc3339),
            latest: state
                .archived
                .map(|recovery_point| rfc3339(recovery_point.time)),
            complete: state.corrupt.is_none() && state.has_uploaded(committed),
            lag_seconds: state.lag_seconds(),
            bytes: self.metrics.backup.bytes.get(),
            last_success: state.last_success.map(rfc3339),
            last_failure: failure.map(|(time, _)| rfc3339(*time)),
            last_failure_reason: failure.map(|(_, reason)| reason.clone()),
            last_verified: state.verified.map(rfc3339),
            last_full_backup: state.full_backup_started.map(rfc3339),
            full_backup_requested: (state.full_backup_requested > 0)
                .then(|| rfc3339(state.full_backup_requested)),
            last_checked: state.surveyed.map(rfc3339),
            gaps: state.gaps.clone(),
            corruption: state.corruption.clone(),
            corrupt_records: state.has_corrupt_records,
            problem: self
                .metrics
                .problems
                .message(&[ProblemKind::BackupFailed, ProblemKind::BackupUnverified]),
            demotion_token: state.demotion.clone().and_then(Result::ok),
            demotion_failure: state
                .demotion
                .clone()
                .and_then(Result::err)
                .map(str::to_owned),
        }
    }

    /// Records a recovery point ten times a second, and reports a lagging backup. Never returns.
    pub(crate) async fn watch_log(self: Arc<Self>) {
        let mut ticks = interval(RECOVERY_POINT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut segment = self.note_recovery_point().segment;
        loop {
            ticks.tick().await;
            let next = self.note_recovery_point().segment;
            if std::mem::replace(&mut segment, next) != next {
                self.urgent.notify_one();
            }
            self.report_lag();
        }
    }

    /// Adds a recovery point if new records have been committed, and returns the newest one.
    pub(crate) fn note_recovery_point(&self) -> RecoveryPoint {
        // Read the clock under the lock, so that no record commits between the two reads.
        let mut recovery_point = self
            .consensus
            .read(|member| RecoveryPoint::new(wall_clock_ms(), member.committed_end()));
        self.state.send_if_modified(|state| {
            recovery_point = state.add(recovery_point);
            false
        });
        recovery_point
    }

    /// Returns the pending recovery points before `end`.
    pub(crate) fn recovery_points_before(&self, end: &RecoveryPoint) -> Vec<RecoveryPoint> {
        let mut recovery_points = self.state.borrow().pending.clone();
        recovery_points.retain(|recovery_point| recovery_point.index < end.index);
        recovery_points
    }

    /// Returns whether this leader has timestamps for all records after `recovery_point`.
    pub(crate) fn has_recovery_points_after(&self, recovery_point: &RecoveryPoint) -> bool {
        let first = self.state.borrow().first_index;
        first.is_some_and(|first| first <= recovery_point.index)
    }

    /// Reports that the end of manifest `number` cannot be restored, which makes the archiver re-upload the whole log.
    pub(crate) fn set_corrupt(&self, number: u64, error: &anyhow::Error) {
        warn!(
            reason = reason(error),
            "the backup is corrupt; re-uploading the whole message log"
        );
        self.state.send_modify(|state| state.corrupt = Some(number));
        self.urgent.notify_one();
    }

    /// Returns whether `last` may share objects with a corrupt manifest. If it can't, clears the corruption.
    pub(crate) fn check_corruption(&self, last: &Manifest) -> bool {
        self.state.send_if_modified(|state| {
            state
                .corrupt
                .take_if(|number| *number < last.origin)
                .is_some()
        });
        self.state.borrow().corrupt.is_some()
    }

    /// Reports whether the latest recovery point includes records that were corrupt before upload.
    pub(crate) fn set_corrupt_records(&self, has_them: bool) {
        if self.has_corrupt_records() != has_them {
            self.state
                .send_modify(|state| state.has_corrupt_records = has_them);
            self.has_new_gaps.notify_one();
        }
    }

    pub(crate) fn has_corrupt_records(&self) -> bool {
        self.state.borrow().has_corrupt_records
    }

    /// Clears the corruption, after a base that shares no objects with earlier manifests.
    pub(crate) fn set_repaired(&self) {
        self.state.send_modify(|state| state.corrupt = None);
    }

    /// Returns whether the bucket had records after `recovery_point`.
    pub(crate) fn had_records_after(&self, recovery_point: &RecoveryPoint) -> bool {
        let archived = self.state.borrow().archived;
        archived.is_some_and(|archived| archived.index > recovery_point.index)
    }

    /// Reports that the destination has no manifests, and returns whether it used to have some. `had_manifests` says
    /// whether its heartbeat refers to one.
    pub(crate) fn set_empty(&self, had_manifests: bool) -> bool {
        self.state.send_modify(|state| {
            let had_manifests = state.archived.take().is_some() || had_manifests;
            if had_manifests && !state.is_emptied {
                state.is_emptied = true;
                self.metrics.backup.gaps.inc();
                warn!("the backup destination was emptied, so earlier recovery points are lost; starting a new backup");
            }
            state.earliest = None;
            state.demotion = None;
            state.corrupt = None;
        });
        self.state.borrow().is_emptied
    }

    fn report_lag(&self) {
        let state = self.state.borrow();
        let lag = state.lag_seconds();
        self.metrics.backup.lag_seconds.set(lag as i64);
        // Be stricter until the first success: the previous leader's records may already have waited a long time.
        let intervals = if state.last_success.is_some() {
            LATE_INTERVALS
        } else {
            1
        };
        let limit = intervals * self.config.interval_seconds;
        let failing = state.failing.as_ref();
        let failing_ms = failing.map_or(0, |(since, _)| wall_clock_ms().saturating_sub(*since));
        let effect = if lag > limit || state.is_refused {
            "is missing recent messages"
        } else if failing_ms / 1_000 > limit {
            "cannot be reached"
        } else if let Some(Err(reason)) = state.demotion {
            return self.metrics.problems.set(ProblemKind::BackupFailed, reason);
        } else if state.corrupt.is_some() || state.has_corrupt_records {
            "is corrupt"
        } else {
            return self.metrics.problems.clear(ProblemKind::BackupFailed);
        };
        let destination = &self.config.destination;
        let reason = match (failing, state.corrupt) {
            (Some((_, reason)), _) => reason,
            (None, Some(_)) => "the broker is re-uploading its message log",
            (None, None) if state.has_corrupt_records => &format!(
                "{CORRUPT_RECORDS}, so a restore has to accept their loss. In a cluster, wait for the message log to \
                 be repaired, cancel any demotion and run `warren backup full-backup`. Otherwise, consume or move \
                 the older messages. Corruption in the newest segment remains until new messages have filled that \
                 segment"
            ),
            (None, None) => "the store is not responding, or cannot keep up with the publishers",
        };
        let message = format!("the backup at {destination} {effect}: {reason}");
        let problems = &self.metrics.problems;
        problems.set(ProblemKind::BackupFailed, message);
    }

    /// Reports the bucket's last manifest, which this log continues. `has_ended` says whether it completes the current
    /// demotion.
    pub(crate) fn continues(&self, manifest: &Manifest, has_ended: bool) {
        let end = manifest.end;
        let latest = &self.metrics.backup.latest;
        latest.set((end.time / 1_000) as i64);
        self.state.send_modify(|state| {
            state
                .pending
                .retain(|recovery_point| recovery_point.index > end.index && !has_ended);
            self.needs.keep(if has_ended {
                Kept::None
            } else {
                Kept::After(end.index)
            });
            state.archived = Some(end);
            state.is_emptied = false;
            state.is_accepted = true;
            state.full_backup_started = Some(manifest.full_backup_started);
            state.demotion = has_ended.then(|| manifest.token().ok_or(NO_TOKEN));
        });
    }

    /// Returns whether the last manifest belongs to this log, as far as the archiver knows.
    fn is_owner(&self) -> bool {
        let state = self.state.borrow();
        state.archived.is_some() && !state.is_refused
    }

    pub(crate) fn set_accepted(&self) {
        self.state.send_modify(|state| state.is_accepted = true);
    }

    /// Returns whether this broker is the backup's writer, even if its first upload is still running.
    pub(crate) fn is_accepted(&self) -> bool {
        self.state.borrow().is_accepted
    }

    /// Waits until [`is_owner`](Self::is_owner) is true.
    pub(crate) async fn owns_backup(&self) {
        let mut changes = self.state.subscribe();
        while !self.is_owner() && changes.changed().await.is_ok() {}
    }

    pub(crate) fn succeeded(&self) {
        self.state.send_modify(|state| {
            if state.failing.take().is_some() {
                info!("the backup has resumed");
            }
            state.last_success = Some(wall_clock_ms());
            state.is_refused = false;
        });
    }

    /// Records a failure. `is_refused` means that the destination holds the backup of a different log.
    pub(crate) fn failed(&self, error: &anyhow::Error, is_refused: bool) {
        let reason = reason(error);
        self.metrics.backup.failures.inc();
        self.state.send_modify(|state| {
            if state.failing.is_none() || (is_refused && !state.is_refused) {
                warn!(reason, "cannot write the backup; retrying");
                state.failing = Some((wall_clock_ms(), reason.clone()));
            }
            state.last_failure = Some((wall_clock_ms(), reason));
            if is_refused {
                state.is_refused = true;
                state.is_accepted = false;
                state.archived = None;
                state.demotion = None;
                self.needs.keep(Kept::None);
            }
        });
    }

    /// Reports that retention is deleting the recovery points before `time`. The earliest restorable one can be later,
    /// if there is corruption.
    pub(crate) fn set_oldest_kept(&self, time: u64) {
        let earliest = self.state.borrow().earliest;
        self.set_earliest(time.max(earliest.unwrap_or_default()));
    }

    pub(crate) fn set_surveyed(&self, survey: &Survey) {
        if let Some((earliest, _)) = survey.period {
            self.set_earliest(earliest);
        }
        self.metrics.backup.bytes.set(survey.bytes as i64);
        let hidden = survey.gaps.len().saturating_sub(SHOWN_GAPS);
        self.state.send_modify(|state| {
            state.surveyed = Some(wall_clock_ms());
            state.gaps = survey.gaps[hidden..].to_vec();
            state.corruption = survey.corruption();
        });
    }

    pub(crate) fn set_earliest(&self, time: u64) {
        self.metrics.backup.earliest.set((time / 1_000) as i64);
        self.state.send_modify(|state| state.earliest = Some(time));
    }

    pub(crate) fn set_verified(&self, time: u64) {
        self.metrics.backup.verified.set((time / 1_000) as i64);
        self.state.send_modify(|state| state.verified = Some(time));
    }
}

impl State {
    /// Adds `recovery_point` if it has new records, and returns the newest one.
    fn add(&mut self, recovery_point: RecoveryPoint) -> RecoveryPoint {
        if let Some(newest) = self
            .newest
            .filter(|newest| newest.index >= recovery_point.index)
        {
            return newest;
        }
        self.newest = Some(recovery_point);
        self.first_index.get_or_insert(recovery_point.index);
        if self.pending.len() >= RECOVERY_POINTS_MAX {
            self.pending = self.pending.iter().copied().step_by(2).collect();
        }
        if self.demotion.is_none() {
            self.pending.push(recovery_point);
        }
        recovery_point
    }

    /// Returns whether the bucket has all messages up to record `index`. Records after a demotion contain none.
    fn has_uploaded(&self, index: u64) -> bool {
        self.demotion.is_some() || self.archived.is_some_and(|last| last.index >= index)
    }

    /// Returns the age of the oldest committed record that isn't uploaded yet.
    fn lag_seconds(&self) -> u64 {
        let oldest = self.pending.first();
        oldest.map_or(0, |oldest| {
            wall_clock_ms().saturating_sub(oldest.time) / 1_000
        })
    }

    fn summary(&self) -> BackupState {
        if self.is_refused {
            BackupState::Refused
        } else if self.failing.is_some() {
            BackupState::Failing
        } else if self.corrupt.is_some() {
            BackupState::Corrupt
        } else if self.last_success.is_some() {
            BackupState::Archiving
        } else {
            BackupState::Starting
        }
    }
}

/// Converts a panic into an error. `object_store` panics if a setting or environment variable produces an invalid
/// request.
pub(crate) async fn catch_panic<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        Err(anyhow!(
            "a request to the store panicked ({}). Check the endpoint, region and keys",
            text.unwrap_or("no message")
        ))
    })
}

/// Formats an error and its causes on one line, skipping causes that the text already includes.
pub(crate) fn reason(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.truncate(text.floor_char_boundary(REASON_BYTES));
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::recovery_point;

    #[test]
    fn long_outage_keeps_the_oldest_and_the_newest_recovery_point_in_bounded_memory() {
        let mut state = State::default();
        for time in 1..=100_000 {
            state.add(recovery_point(time));
            assert!(state.pending.len() <= RECOVERY_POINTS_MAX);
        }
        assert_eq!(state.pending.first(), Some(&recovery_point(1)));
        assert_eq!(state.pending.last(), Some(&recovery_point(100_000)));
    }

    #[tokio::test]
    async fn panic_becomes_an_error_with_its_message() {
        let result = catch_panic::<()>(async { panic!("request valid") }).await;
        let reason = reason(&result.unwrap_err());
        assert!(reason.contains("panicked (request valid)"), "{reason}");
    }
}
