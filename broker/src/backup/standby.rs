//! A broker that fills its empty data directory from a backup before it serves clients. A standby does so until its promotion.
//!
//! Only the metrics port is open meanwhile:
//!
//! | path | response |
//! |---|---|
//! | `/startupz`, `/livez` | 200 |
//! | `/readyz` | 503 with the progress |
//! | `/restore` | JSON with the `time` of the last downloaded moment, and a `problem` |
//! | `/metrics` | the metrics with the prefix `warren_` |

use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use serde_json::json;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::bucket::Bucket;
use super::catalog::RestorePoint;
use super::parameters::Takeover;
use super::restore::{RestoredFolder, has_data, is_unfinished};
use super::status::{catch_panic, reason};
use crate::clock::rfc3339;
use crate::config::{Config, RestoreConfig};
use crate::network::http::server;
use crate::observability::http::{TEXT, page_response};
use crate::observability::metrics::Metrics;
use crate::observability::problems::ProblemKind;
use crate::sync::Mutex;

/// Maximum time between two failing attempts. Each of them reads all manifests after the last base.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

/// Time between two looks for the next manifest.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time without a successful request after which a forced promotion continues with the moment that it has.
const FORCED_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of failures in a row after which a forced promotion continues with the moment that it has.
const FORCED_ATTEMPTS: u32 = 3;

/// Returns the section `[restore]` if this node has to fill its data directory.
///
/// # Errors
/// The configuration and the data directory contradict each other.
pub(crate) fn needed(config: &Config) -> anyhow::Result<Option<&RestoreConfig>> {
    let (data_dir, shown) = (&config.data_dir, config.data_dir.display());
    let Some(restore) = &config.restore else {
        ensure!(
            !is_unfinished(data_dir),
            "{shown} contains an unfinished restore or the data of a standby. Configure the section [restore] again, or \
             delete the directory"
        );
        return Ok(None);
    };
    // The other nodes copy the log from the one that creates the cluster. They have a member file before that.
    let founds = config
        .cluster
        .as_ref()
        .is_none_or(|cluster| cluster.bootstrap);
    if has_data(data_dir) && (founds || data_dir.join("log").exists()) {
        ensure!(
            !restore.is_waiting(),
            "restore.standby is true, but {shown} is the data directory of a broker. A standby needs an empty directory"
        );
        return Ok(None);
    }
    Ok(founds.then_some(restore))
}

/// The progress of a restore.
pub(crate) struct Standby {
    config: RestoreConfig,
    metrics: Metrics,
    /// Time of the last downloaded moment, in milliseconds since 1970.
    time: Mutex<Option<u64>>,
    /// Notified after each successful request to the source.
    reads: Arc<Notify>,
}

/// The last moment of the source that a standby knows.
struct Source {
    bucket: Bucket,
    point: RestorePoint,
}

impl Standby {
    pub(crate) fn new(config: RestoreConfig, metrics: Metrics) -> Arc<Self> {
        Arc::new(Self {
            config,
            metrics,
            time: Mutex::new(None),
            reads: Arc::default(),
        })
    }

    /// Returns the router of the metrics port.
    pub(crate) fn router(self: &Arc<Self>) -> Router {
        let router = Router::new()
            .route("/startupz", get(async || "ok\n"))
            .route("/livez", get(async || "ok\n"))
            .route("/readyz", get(readyz))
            .route("/restore", get(progress))
            .route("/metrics", get(metrics))
            .route("/metrics/per-object", get(metrics))
            .route("/metrics/detailed", get(async || TEXT))
            .with_state(Arc::clone(self));
        server::limit_bodies(router, 0)
    }

    /// Returns when the data directory has the log of a new cluster. Tries again while the backup cannot be read.
    ///
    /// # Errors
    /// The data directory cannot be changed.
    pub(crate) async fn run(&self, data_dir: &std::path::Path) -> anyhow::Result<()> {
        let mut folder = RestoredFolder::open(data_dir)?;
        self.report(&folder);
        let takeover = if self.config.accept_loss {
            self.follow_while_possible(&mut folder).await;
            Takeover::Forced
        } else {
            self.follow(&mut folder).await
        };
        block_in_place(|| folder.finish(&self.config.location(), takeover))?;
        let (source, time) = (&self.config.source, self.time.lock().map(rfc3339));
        match takeover {
            Takeover::Restore => info!(source, time, "the backup is restored"),
            Takeover::Planned => info!(source, time, "this standby takes over with all messages"),
            Takeover::Forced => warn!(
                source,
                time,
                "this standby takes over without a token; messages that were published after this time are missing, and \
                 those that were acknowledged after it arrive again"
            ),
        }
        Ok(())
    }

    /// Downloads moments until this broker may serve clients.
    async fn follow(&self, folder: &mut RestoredFolder) -> Takeover {
        let (mut source, mut delay) = (None, POLL_INTERVAL);
        loop {
            let downloaded = self.download(folder, &mut source).await;
            match downloaded.and_then(|token| self.takeover(token.as_deref())) {
                Ok(Some(takeover)) => return takeover,
                Ok(None) => self.metrics.problems.clear(ProblemKind::RestoreFailed),
                Err(error) => self.failed(&error),
            }
            delay = match source {
                Some(_) => POLL_INTERVAL,
                None => RETRY_DELAY_MAX.min(2 * delay),
            };
            sleep(delay).await;
        }
    }

    /// Downloads the latest moment. If the source fails, the last downloaded one is sufficient.
    async fn follow_while_possible(&self, folder: &mut RestoredFolder) {
        let (mut source, mut failures) = (None, 0);
        while failures < FORCED_ATTEMPTS || folder.moment().is_none() {
            let limit = folder.moment().map_or(Duration::MAX, |_| FORCED_TIMEOUT);
            let parts = folder.pending_parts();
            match while_reading(&self.reads, limit, self.download(folder, &mut source)).await {
                Some(Ok(_)) => return,
                Some(Err(error)) => {
                    self.failed(&error);
                    let has_advanced = folder.pending_parts() > parts;
                    failures = if has_advanced {
                        1
                    } else {
                        failures.saturating_add(1)
                    };
                }
                None => {
                    self.failed(&anyhow!(
                        "no request has succeeded for {} s",
                        limit.as_secs()
                    ));
                    failures = FORCED_ATTEMPTS;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Downloads the configured moment, or the latest one. Returns the token of its manifest.
    async fn download(
        &self,
        folder: &mut RestoredFolder,
        known: &mut Option<Source>,
    ) -> anyhow::Result<Option<String>> {
        let token = catch_panic(self.download_next(folder, known)).await;
        self.report(folder);
        token
    }

    async fn download_next(
        &self,
        folder: &mut RestoredFolder,
        known: &mut Option<Source>,
    ) -> anyhow::Result<Option<String>> {
        let source = match known.take() {
            Some(source) => source.advance().await?,
            None => Source::open(&self.config, &self.reads).await?,
        };
        let manifest = &source.point.manifest;
        if self.config.standby && folder.cluster().is_some_and(|own| own != manifest.cluster) {
            bail!(
                "the source now has the backup of another cluster. This standby keeps its messages. To follow the other \
                 cluster, start it with an empty volume"
            );
        }
        if self.config.standby {
            folder.follow(&source.bucket, &source.point).await?;
        } else {
            folder.download(&source.bucket, &source.point).await?;
        }
        let token = manifest.token();
        *known = Some(source);
        Ok(token)
    }

    /// Returns whether this broker may serve clients. `token`: that of the last manifest, which is downloaded.
    fn takeover(&self, token: Option<&str>) -> anyhow::Result<Option<Takeover>> {
        if !self.config.standby {
            return Ok(Some(Takeover::Restore));
        }
        match (self.config.token(), token) {
            (None, _) => Ok(None),
            (Some(given), Some(token)) if given == token => Ok(Some(Takeover::Planned)),
            (Some(given), _) => bail!(
                "the backup does not end with the promotion token {given}. Demote the other broker, and use its current \
                 token. If the bucket is a copy of another one, wait for its last objects"
            ),
        }
    }

    fn report(&self, folder: &RestoredFolder) {
        let time = folder.moment().map(|moment| moment.time);
        *self.time.lock() = time;
        let seconds = time.unwrap_or_default() / 1_000;
        self.metrics.backup.restored.set(seconds as i64);
    }

    /// Reports a failure. Reasons contain durations, so the problem keeps one until its beginning changes.
    fn failed(&self, error: &anyhow::Error) {
        let start = format!("cannot restore the backup at {}: ", self.config.source);
        let message = start.clone() + &reason(error);
        let compared = &message[..message.floor_char_boundary(start.len() + 24)];
        let current = self.problem();
        if !current.is_some_and(|current| current.starts_with(compared)) {
            let problems = &self.metrics.problems;
            problems.set(ProblemKind::RestoreFailed, message);
        }
    }

    fn problem(&self) -> Option<String> {
        self.metrics.problems.message(&[ProblemKind::RestoreFailed])
    }
}

impl Source {
    async fn open(config: &RestoreConfig, reads: &Arc<Notify>) -> anyhow::Result<Self> {
        let bucket = Bucket::open(&config.location())?.notifying(Arc::clone(reads));
        let point = RestorePoint::find(&bucket, config.time_ms()).await?;
        Ok(Self { bucket, point })
    }

    /// Continues with the last manifest.
    async fn advance(mut self) -> anyhow::Result<Self> {
        loop {
            let number = self.point.manifest.number;
            match self.bucket.find_manifest(number + 1).await? {
                Some(next) if next.cluster == self.point.manifest.cluster => {
                    self.point.advance(next);
                }
                None if self.bucket.has_manifest(number).await? => return Ok(self),
                // The maintenance has deleted both manifests, or an administrator all of them.
                _ => {
                    self.point = RestorePoint::find(&self.bucket, None).await?;
                    return Ok(self);
                }
            }
        }
    }
}

/// Returns the result of `work`, or `None` if `reads` is not notified for `limit`.
async fn while_reading<T>(
    reads: &Notify,
    limit: Duration,
    work: impl Future<Output = T>,
) -> Option<T> {
    let stalled = async { while timeout(limit, reads.notified()).await.is_ok() {} };
    tokio::select! {
        biased;
        result = work => Some(result),
        () = stalled => None,
    }
}

async fn readyz(State(standby): State<Arc<Standby>>) -> (StatusCode, String) {
    let source = &standby.config.source;
    let state = match standby.time.lock().map(rfc3339) {
        Some(time) => format!("this standby has the backup at {source} up to {time}"),
        None => format!("this broker downloads the backup at {source}"),
    };
    let reason = standby.problem().unwrap_or(state);
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}

async fn progress(State(standby): State<Arc<Standby>>) -> String {
    let time = standby.time.lock().map(rfc3339);
    json!({"time": time, "problem": standby.problem()}).to_string()
}

async fn metrics(State(standby): State<Arc<Standby>>) -> Response {
    page_response(standby.metrics.render(0, 0).map(Into::into))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::catalog::tests::backup;

    #[tokio::test(start_paused = true)]
    async fn forced_promotion_waits_while_requests_succeed() {
        let (reads, (_folder, bucket)) = (Arc::<Notify>::default(), backup().await);
        let bucket = bucket.notifying(Arc::clone(&reads));
        for (pause, expected) in [(29, Some(())), (31, None)] {
            let download = async {
                for number in 1..=5 {
                    bucket.manifest(number).await.unwrap();
                    sleep(Duration::from_secs(pause)).await;
                }
            };
            assert_eq!(
                while_reading(&reads, FORCED_TIMEOUT, download).await,
                expected
            );
        }
    }
}
