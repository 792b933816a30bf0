//! The state that the archiver shares with the node: committed moments, progress and failures.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use futures::FutureExt;
use serde_json::{Value as Json, json};
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use warren_replication::{Member, SharedMember};

use super::manifest::{Manifest, Moment, cluster_name};
use crate::clock::{rfc3339, wall_clock_ms};
use crate::cluster::consensus::Consensus;
use crate::config::BackupConfig;
use crate::observability::metrics::Metrics;
use crate::observability::problems::ProblemKind;

/// Time between two moments that can be restored.
const MOMENT_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum number of moments that wait for a manifest. Beyond it, every second one is dropped.
const MOMENTS_MAX: usize = 8_192;

/// Number of intervals after which missing records are a problem.
const LATE_INTERVALS: u64 = 10;

/// Maximum length of the reason for a failure, in bytes. It can contain the response of a server.
const REASON_BYTES: usize = 1 << 10;

/// The backup of the cluster that this node leads.
pub(crate) struct Backup {
    pub(super) config: BackupConfig,
    /// Id of the cluster, as manifests contain it.
    pub(super) cluster: String,
    pub(super) consensus: Consensus,
    pub(super) metrics: Metrics,
    /// Notified when the log has begun a segment, or when the node stops.
    pub(super) urgent: Notify,
    state: watch::Sender<State>,
}

/// Times are milliseconds since 1970.
#[derive(Debug, Default)]
struct State {
    /// Moments that are in no manifest yet, oldest first.
    pending: Vec<Moment>,
    /// The last moment that was noted.
    newest: Option<Moment>,
    /// The last moment in the bucket, if this log continues it.
    archived: Option<Moment>,
    kept: Kept,
    last_success: Option<u64>,
    last_failure: Option<(u64, String)>,
    /// The first reason since the last success.
    failing: Option<String>,
    /// True if the failure lasts until an administrator acts.
    is_refused: bool,
    earliest: Option<u64>,
    verified: Option<u64>,
    token: Option<String>,
}

/// The records that checkpoints keep for the archiver.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Kept {
    /// All of them, because the end of the backup is unknown.
    #[default]
    All,
    /// Those after the record with this index.
    After(u64),
    /// No records.
    None,
}

impl Backup {
    pub(crate) fn new(
        config: BackupConfig,
        cluster_id: u128,
        consensus: Consensus,
        metrics: Metrics,
    ) -> Self {
        Self {
            config,
            cluster: cluster_name(cluster_id),
            consensus,
            metrics,
            urgent: Notify::new(),
            state: watch::Sender::default(),
        }
    }

    /// Returns the index of the record after which the archiver needs the log. `oldest`: the index before the log.
    pub(crate) fn needed_after(&self, oldest: u64) -> Option<u64> {
        match self.state.borrow().kept {
            Kept::All => Some(oldest),
            Kept::After(index) => Some(index),
            Kept::None => None,
        }
    }

    /// Waits until the bucket has all committed records, or until an upload fails.
    pub(crate) async fn flush(&self) {
        let end = self.note_moment();
        self.urgent.notify_one();
        let mut state = self.state.subscribe();
        let is_done = |state: &State| {
            let is_archived = state.archived.is_some_and(|last| last.index >= end.index);
            is_archived || state.failing.is_some() || state.token.is_some()
        };
        // The sender is a field of `self`.
        let _ = state.wait_for(is_done).await;
    }

    /// Returns the status for the management API.
    pub(crate) fn to_json(&self) -> Json {
        let state = self.state.borrow();
        let failure = state.last_failure.as_ref();
        let committed = self.consensus.read(Member::committed_end).last.index;
        json!({
            "destination": self.config.destination,
            "state": state.name(),
            "earliest": state.earliest.map(rfc3339),
            "latest": state.archived.map(|moment| rfc3339(moment.time)),
            "complete": state.archived.is_some_and(|last| last.index >= committed),
            "lag_seconds": state.lag_seconds(),
            "bytes": self.metrics.backup.bytes.get(),
            "last_success": state.last_success.map(rfc3339),
            "last_failure": failure.map(|(time, _)| rfc3339(*time)),
            "last_failure_reason": failure.map(|(_, reason)| reason),
            "last_verified": state.verified.map(rfc3339),
            "demotion_token": state.token,
        })
    }

    /// Notes the committed end of the log ten times a second, and reports a backup that is late. Never returns.
    pub(super) async fn watch_log(self: Arc<Self>) {
        let mut ticks = interval(MOMENT_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut segment = self.note_moment().segment;
        loop {
            ticks.tick().await;
            let next = self.note_moment().segment;
            if std::mem::replace(&mut segment, next) != next {
                self.urgent.notify_one();
            }
            self.report_lag();
        }
    }

    /// Returns the last moment, after adding one if the log has new committed records.
    pub(super) fn note_moment(&self) -> Moment {
        // No record is committed between the two readings.
        let mut moment = self
            .consensus
            .read(|member| Moment::new(wall_clock_ms(), member.committed_end()));
        self.state.send_if_modified(|state| {
            moment = state.add(moment);
            false
        });
        moment
    }

    /// Returns the moments that wait for a manifest and are before `end`.
    pub(super) fn moments_before(&self, end: &Moment) -> Vec<Moment> {
        let mut moments = self.state.borrow().pending.clone();
        moments.retain(|moment| moment.index < end.index);
        moments
    }

    fn report_lag(&self) {
        let state = self.state.borrow();
        let lag = state.lag_seconds();
        self.metrics.backup.lag_seconds.set(lag as i64);
        let limit = LATE_INTERVALS * self.config.interval_seconds;
        if lag <= limit && !state.is_refused {
            return self.metrics.problems.clear(ProblemKind::BackupFailed);
        }
        let destination = &self.config.destination;
        let reason = state.failing.as_deref();
        let reason = reason.unwrap_or("the store or the network is slower than the publishers");
        let message = format!("the backup at {destination} lacks recent messages: {reason}");
        let problems = &self.metrics.problems;
        problems.set(ProblemKind::BackupFailed, message);
    }

    pub(super) fn keep(&self, kept: Kept) {
        self.state.send_modify(|state| state.kept = kept);
    }

    /// Reports the last manifest of the bucket, which this log continues. `token`: the backup ends here.
    pub(super) fn continues(&self, manifest: &Manifest, token: Option<String>) {
        let end = manifest.end;
        let latest = &self.metrics.backup.latest;
        latest.set((end.time / 1_000) as i64);
        self.state.send_modify(|state| {
            let has_ended = token.is_some();
            state
                .pending
                .retain(|moment| moment.index > end.index && !has_ended);
            state.kept = if has_ended {
                Kept::None
            } else {
                Kept::After(end.index)
            };
            (state.archived, state.token) = (Some(end), token);
        });
    }

    /// Returns whether the last manifest belongs to this log, as far as the archiver knows.
    pub(super) fn is_owner(&self) -> bool {
        let state = self.state.borrow();
        state.archived.is_some() && !state.is_refused
    }

    /// Waits until [`is_owner`](Self::is_owner) is true.
    pub(super) async fn owns_backup(&self) {
        let mut changes = self.state.subscribe();
        while !self.is_owner() && changes.changed().await.is_ok() {}
    }

    pub(super) fn succeeded(&self) {
        self.state.send_modify(|state| {
            if state.failing.take().is_some() {
                info!("the backup continues");
            }
            (state.last_success, state.is_refused) = (Some(wall_clock_ms()), false);
        });
    }

    /// `is_refused`: the destination has the backup of another log.
    pub(super) fn failed(&self, error: &anyhow::Error, is_refused: bool) {
        let reason = reason(error);
        self.metrics.backup.failures.inc();
        self.state.send_modify(|state| {
            if state.failing.is_none() || (is_refused && !state.is_refused) {
                warn!(reason, "cannot write the backup; trying again");
                state.failing = Some(reason.clone());
            }
            state.last_failure = Some((wall_clock_ms(), reason));
            if is_refused {
                (state.is_refused, state.archived, state.kept) = (true, None, Kept::None);
            }
        });
    }

    pub(super) fn set_earliest(&self, time: u64) {
        self.metrics.backup.earliest.set((time / 1_000) as i64);
        self.state.send_modify(|state| state.earliest = Some(time));
    }

    pub(super) fn set_verified(&self, time: u64) {
        self.metrics.backup.verified.set((time / 1_000) as i64);
        self.state.send_modify(|state| state.verified = Some(time));
    }
}

impl State {
    /// Adds a moment with new records, and returns the last moment.
    fn add(&mut self, moment: Moment) -> Moment {
        if let Some(newest) = self.newest.filter(|newest| newest.index >= moment.index) {
            return newest;
        }
        self.newest = Some(moment);
        if self.pending.len() >= MOMENTS_MAX {
            self.pending = self.pending.iter().copied().step_by(2).collect();
        }
        if self.token.is_none() {
            self.pending.push(moment);
        }
        moment
    }

    /// Returns the age of the oldest committed record that the bucket lacks.
    fn lag_seconds(&self) -> u64 {
        let oldest = self.pending.first();
        oldest.map_or(0, |oldest| {
            wall_clock_ms().saturating_sub(oldest.time) / 1_000
        })
    }

    fn name(&self) -> &'static str {
        if self.is_refused {
            "refused"
        } else if self.failing.is_some() {
            "failing"
        } else if self.last_success.is_some() {
            "archiving"
        } else {
            "starting"
        }
    }
}

/// Turns a panic into an error. `object_store` panics if a setting, also one of the environment, gives an invalid request.
pub(super) async fn catch_panic<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(anyhow!(
            "a request to the store has panicked ({}). Check the endpoint, the region and the keys",
            text.unwrap_or("no message")
        ))
    })
}

/// Returns the text of an error with those causes that it does not contain, in one line.
pub(super) fn reason(error: &anyhow::Error) -> String {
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
    use crate::backup::manifest::tests::moment;

    #[test]
    fn long_outage_keeps_the_oldest_and_the_newest_moment_in_bounded_memory() {
        let mut state = State::default();
        for time in 1..=100_000 {
            state.add(moment(time));
            assert!(state.pending.len() <= MOMENTS_MAX);
        }
        assert_eq!(state.pending.first(), Some(&moment(1)));
        assert_eq!(state.pending.last(), Some(&moment(100_000)));
    }

    #[tokio::test]
    async fn panic_becomes_an_error_with_its_message() {
        let result = catch_panic::<()>(async { panic!("request valid") }).await;
        let reason = reason(&result.unwrap_err());
        assert!(reason.contains("panicked (request valid)"), "{reason}");
    }
}
