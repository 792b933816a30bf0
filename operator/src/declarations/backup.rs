//! Polls a broker's backup or restore state, and applies `spec.backup.demoted`.
//!
//! The worker calls `check`, then asks `ReportLimiter` whether the result is worth a status write.

use std::time::{Duration, Instant};

use http::Method;
use serde_json::Value;

use warren_client::{BrokerApi, BrokerError, Endpoint};
use warren_contract::backup::{self, BackupOverview, BackupState, DEMOTION_PATH, PATH};
use warren_crds::names::MessageQueueKey;
use warren_crds::{BackupStatus, MessageQueueSpec, RestoreStatus, Takeover};

/// The path on the metrics port of a broker that downloads a backup.
const PROGRESS_PATH: &str = "/restore";

/// Minimum time between two reports that differ only in times and sizes. Each of them writes the status.
const REFRESH_PERIOD: Duration = Duration::from_secs(60);

/// How long the broker may be unresponsive before the last report expires. Long enough for a restart or an election.
const PATIENCE: Duration = Duration::from_secs(30);

/// Limit for a text of the broker, in bytes.
const TEXT_LENGTH_MAX: usize = 2 << 10;

/// The parts of a specification that concern backups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSpec {
    has_backup: bool,
    demoted: Option<bool>,
    /// True if the broker restores or follows another backup.
    has_source: bool,
}

impl BackupSpec {
    /// Extracts the backup settings from `spec`.
    pub fn of(spec: &MessageQueueSpec) -> Self {
        Self {
            has_backup: spec.backup.is_some(),
            demoted: spec.backup.as_ref().and_then(|backup| backup.demoted),
            has_source: spec.restore_source().is_some(),
        }
    }

    /// Returns whether the broker may be restoring a backup, possibly its own, before it becomes ready.
    pub(super) fn restores(&self) -> bool {
        self.has_source || self.has_backup
    }
}

/// The state that a broker reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupReport {
    /// The first broker downloads a backup, and serves no clients.
    Downloading {
        /// The backup source and the latest complete recovery point.
        status: RestoreStatus,
        /// The reason why it cannot continue.
        problem: Option<String>,
        /// True if the volume is empty and the broker is waiting because its own destination may hold a backup.
        is_waiting: bool,
    },
    /// The cluster has a leader.
    Running {
        /// `None` if the leader isn't writing a backup.
        backup: Option<Box<RunningBackup>>,
        /// `None` if the cluster started empty.
        restored: Option<RestoreStatus>,
        /// The reason why the settings of a restore or promotion have no effect.
        restore_problem: Option<String>,
        /// True if the broker refuses clients.
        is_demoted: bool,
    },
    /// No broker has responded for some time.
    Unreachable,
}

/// The backup that a leader writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningBackup {
    /// Whether uploads succeed.
    pub state: BackupState,
    /// The backup URL. After a spec change, it keeps the old value until the leader restarts.
    pub destination: String,
    /// The reason why it is late, or why its verification fails.
    pub problem: Option<String>,
    /// The fields for the status.
    pub status: BackupStatus,
}

impl BackupReport {
    /// Blanks the values that change continuously, such as times and sizes, for comparing reports.
    fn without_progress(&self) -> Self {
        let blank = |text: &mut Option<String>| text.iter_mut().for_each(String::clear);
        let mut report = self.clone();
        match &mut report {
            Self::Downloading { status, .. } => blank(&mut status.time),
            Self::Running { backup: None, .. } | Self::Unreachable => {}
            Self::Running {
                backup: Some(backup),
                ..
            } => {
                blank(&mut backup.problem);
                let status = &mut backup.status;
                blank(&mut status.first_recovery_point);
                blank(&mut status.last_recovery_point);
                blank(&mut status.last_failure);
                blank(&mut status.last_failure_reason);
                status.bytes = 0;
            }
        }
        report
    }
}

/// Decides when the status gets a new report.
#[derive(Debug, Default)]
pub(super) struct ReportLimiter {
    last: Option<Instant>,
    /// The time of the first request after the last response.
    failing_since: Option<Instant>,
}

impl ReportLimiter {
    /// Notes the result of a request, and returns whether the last report is too old by now.
    pub(super) fn has_expired(&mut self, has_response: bool, now: Instant) -> bool {
        if has_response {
            self.failing_since = None;
            return false;
        }
        now - *self.failing_since.get_or_insert(now) >= PATIENCE
    }

    /// Returns whether `next` should replace the `current` report.
    pub(super) fn accepts(&mut self, current: Option<&BackupReport>, next: &BackupReport) -> bool {
        let is_recent = self.last.is_some_and(|at| at.elapsed() < REFRESH_PERIOD);
        let is_similar = current.is_some_and(|it| it.without_progress() == next.without_progress());
        let accepts = current != Some(next) && !(is_recent && is_similar);
        if accepts {
            self.last = Some(Instant::now());
        }
        accepts
    }
}

/// Applies any change to `demoted`, then returns the broker's state. `endpoint` is `None` if no broker is ready.
pub(super) async fn check(
    queue: &MessageQueueKey,
    spec: &BackupSpec,
    endpoint: Option<&Endpoint>,
) -> Result<Option<BackupReport>, BrokerError> {
    if !spec.restores() {
        return Ok(None);
    }
    match endpoint {
        Some(endpoint) => running(&BrokerApi::new(endpoint)?, spec).await.map(Some),
        None => downloading(queue).await.map(Some),
    }
}

async fn running(api: &BrokerApi, spec: &BackupSpec) -> Result<BackupReport, BrokerError> {
    let state: BackupOverview = serde_json::from_value(call(api, Method::GET, PATH).await?)
        .map_err(|error| BrokerError::invalid_answer(PATH, error))?;
    let is_demoted = state.demoted;
    if let Some(demoted) = spec.demoted.filter(|demoted| *demoted != is_demoted) {
        let method = if demoted { Method::PUT } else { Method::DELETE };
        call(api, method, DEMOTION_PATH).await?;
    }
    let backup = state.backup.map(|backup| {
        // `state` was read before the call that ends a demotion, so it can still contain the token.
        let demotion_token = backup
            .demotion_token
            .filter(|_| spec.demoted != Some(false));
        Box::new(RunningBackup {
            state: backup.state,
            destination: truncated(backup.destination),
            problem: backup.problem.map(truncated),
            status: BackupStatus {
                first_recovery_point: backup.earliest.map(truncated),
                last_recovery_point: backup.latest.map(truncated),
                bytes: backup.bytes,
                last_failure: backup.last_failure.map(truncated),
                last_failure_reason: backup.last_failure_reason.map(truncated),
                corruption: backup.corruption.map(truncated),
                last_verified: backup.last_verified.map(truncated),
                demotion_token: demotion_token.map(truncated),
            },
        })
    });
    let restored = state.restored.map(|restored| RestoreStatus {
        source: truncated(restored.source),
        time: Some(truncated(restored.time)),
        takeover: restored.takeover.map(|takeover| match takeover {
            backup::Takeover::Restore => Takeover::Restore,
            backup::Takeover::Switchover => Takeover::Switchover,
            backup::Takeover::Failover => Takeover::Failover,
            backup::Takeover::Automatic => Takeover::Automatic,
        }),
        corruption: restored.corruption.map(truncated),
    });
    Ok(BackupReport::Running {
        backup,
        restored,
        restore_problem: state.restore_problem.map(truncated),
        is_demoted: spec.demoted.unwrap_or(is_demoted),
    })
}

async fn downloading(queue: &MessageQueueKey) -> Result<BackupReport, BrokerError> {
    let api = BrokerApi::of_metrics_port(&queue.node_host(0))?;
    let progress = call(&api, Method::GET, PROGRESS_PATH).await?;
    Ok(BackupReport::Downloading {
        status: RestoreStatus {
            source: text(&progress["source"]).unwrap_or_default(),
            time: text(&progress["time"]),
            takeover: None,
            corruption: None,
        },
        problem: text(&progress["problem"]),
        is_waiting: progress["waiting"] == true,
    })
}

async fn call(api: &BrokerApi, method: Method, path: &str) -> Result<Value, BrokerError> {
    let answer = api.call(method, path, None).await?;
    if !answer.status.is_success() {
        return Err(BrokerError::invalid_answer(path, answer.reason()));
    }
    Ok(answer.body)
}

fn text(value: &Value) -> Option<String> {
    Some(truncated(value.as_str()?.to_owned()))
}

fn truncated(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_LENGTH_MAX));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(latest: &str, token: Option<&str>) -> BackupReport {
        let status = BackupStatus {
            last_recovery_point: Some(latest.to_owned()),
            demotion_token: token.map(str::to_owned),
            ..BackupStatus::default()
        };
        BackupReport::Running {
            backup: Some(Box::new(RunningBackup {
                status,
                ..RunningBackup::default()
            })),
            restored: None,
            restore_problem: None,
            is_demoted: false,
        }
    }

    #[test]
    fn report_expires_without_responses() {
        let mut limiter = ReportLimiter::default();
        let start = Instant::now();
        assert!(!limiter.has_expired(false, start));
        assert!(limiter.has_expired(false, start + PATIENCE));
        assert!(!limiter.has_expired(true, start + PATIENCE));
        assert!(!limiter.has_expired(false, start + 2 * PATIENCE));
    }

    #[test]
    fn progress_waits_for_its_period_and_a_token_does_not() {
        let mut limiter = ReportLimiter::default();
        let first = report("09:00", None);
        assert!(limiter.accepts(None, &first));
        // A time in the future stays recent, however long the test takes.
        limiter.last = Some(Instant::now() + 100 * REFRESH_PERIOD);
        assert!(!limiter.accepts(Some(&first), &report("09:01", None)));
        assert!(limiter.accepts(Some(&first), &report("09:01", Some("7-ab"))));
        limiter.last = None;
        assert!(!limiter.accepts(Some(&first), &first));
        assert!(limiter.accepts(Some(&first), &report("09:01", None)));
    }
}
