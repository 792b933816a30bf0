//! Fills an empty data directory from a backup before the broker serves clients. A standby keeps doing so until it is
//! promoted, and a new broker waits here while its own destination holds a backup.
//!
//! Call [`Standby::if_needed`], serve [`Standby::router`] on the metrics port, and await [`Standby::run`]. No other
//! port is open in the meantime.
//!
//! | path | response |
//! |---|---|
//! | `/startupz`, `/livez` | 200 |
//! | `/readyz` | 503 with the progress |
//! | `/restore` | JSON: `source`, the `time` of the last downloaded recovery point, any `problem`, and whether the broker is `waiting` on its destination |
//! | `/metrics` | the metrics with the prefix `warren_` |

use std::convert::Infallible;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use axum::Router;
use axum::extract;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use futures::TryStreamExt;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_config::{Config, RestoreConfig};
use warren_contract::backup::Takeover;
use warren_engine::node_log::data_directory;
use warren_net::http::server;
use warren_node::metrics_server::{TEXT, page_response};
use warren_platform::wall_clock::rfc3339;
use warren_telemetry::metrics::Metrics;
use warren_telemetry::problems::ProblemKind;

use crate::bucket::Bucket;
use crate::catalog::RestorePlan;
use crate::destination::{Destination, Finding, last_manifest};
use crate::disk_loss::NO_TOKEN;
use crate::files::{remove_if_present, replace_file};
use crate::heartbeat::Beat;
use crate::lag::LagWatch;
use crate::location::Location;
use crate::manifest::{CORRUPT_RECORDS, Corrupt, Manifest, RecoveryPoint};
use crate::restore::{RestoredDirectory, has_data, is_unfinished};
use crate::restore_settings::RestoreSettings;
use crate::salvage::{self, Salvaged};
use crate::scheduled_check::ScheduledCheck;
use crate::status::{catch_panic, reason};

/// Marks a volume that has run as a standby, and holds the URL of its source. Only such a volume can be promoted, so a
/// leftover setting can't promote a new standby.
///
/// A node that joined a promoted standby needs no token if it has this file, because it received its log after the
/// promotion.
const STANDBY_FILE: &str = "standby.url";

const LEFTOVER_PROMOTION: &str = "this standby was created with promotion_token or accept_loss already set, probably \
    from an earlier promotion, so it won't serve clients. Create it again without them. To start a new broker from \
    the backup, use a restore instead";

/// How often to list manifests in search of one after a hole. Listing costs more than reading.
const SEARCH_PERIOD: Duration = Duration::from_secs(20);

/// Maximum retry delay. Each attempt reads every manifest since the last base.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

/// How often to poll for the next manifest.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between changes to the health issue's text.
const PROBLEM_PERIOD: Duration = Duration::from_secs(10);

/// A failover proceeds with the data that it has after this long without a successful request.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// A failover proceeds with the data that it has after this many consecutive failures.
const FAILOVER_ATTEMPTS: u32 = 3;

/// A broker that is restoring a backup, or following one, before it serves clients.
pub struct Standby {
    config: RestoreConfig,
    /// The broker's own backup destination, if that is what it restores from.
    destination: Option<Destination>,
    /// Where the broker will write its own backup once it serves clients.
    next_backup: Option<Location>,
    metrics: Metrics,
    progress: Mutex<Progress>,
    /// Notified after each successful request to the source.
    reads: Arc<Notify>,
}

/// What the broker is doing until it may serve clients. [`Standby::run`] makes all transitions.
///
/// | state | initial state if | leaves when | to |
/// | --- | --- | --- | --- |
/// | `Waiting` | the broker's own destination may hold a backup | the destination is empty | done, with no data |
/// | | | the writer is unresponsive and `backup.if_exists` is `restore` | `Restoring` |
/// | `Restoring` | `[restore]` is set without `standby` | the download is complete | done |
/// | | | the same, but the destination is no longer abandoned | `Waiting` |
/// | `Following` | `restore.standby` is set | the backup ends with the promotion token | done (switchover) |
/// | `FailingOver` | `restore.standby` and `accept_loss` are set | nothing more can be downloaded | done (failover) |
///
/// There is no transition from `Following` to `FailingOver`: changing `[restore]` restarts the process, which picks its
/// initial state again.
#[derive(Debug, Clone, PartialEq, Eq)]
enum State {
    /// Waiting to learn whether to restore the backup at the broker's own destination.
    Waiting,
    /// Downloading one recovery point, retrying until that succeeds.
    Restoring,
    /// Downloading each new recovery point as a standby.
    Following {
        /// Whether the last downloaded manifest ends a demotion.
        is_writer_demoted: bool,
        /// Why the [`LagWatch`] considers this standby behind, if it does.
        lag: Option<String>,
    },
    /// Downloading whatever is still readable before taking over without a token.
    FailingOver,
}

impl State {
    fn initial(config: &RestoreConfig, destination: Option<&Destination>) -> Self {
        if destination.is_some() {
            Self::Waiting
        } else if !config.standby {
            Self::Restoring
        } else if config.accept_loss {
            Self::FailingOver
        } else {
            Self::Following {
                is_writer_demoted: false,
                lag: None,
            }
        }
    }
}

/// The current [`State`], and the results that carry over from one state to the next.
struct Progress {
    state: State,
    /// The newest recovery point that is completely downloaded.
    recovery_point: Option<RecoveryPoint>,
    /// The first corruption that was accepted as a loss.
    corruption: Option<String>,
    /// See [`Source::missing_until`].
    missing_until: Option<String>,
    /// When the health issue's text last changed.
    problem_since: Instant,
}

/// The newest recovery point that a standby has found in its source.
struct Source {
    bucket: Bucket,
    plan: RestorePlan,
    /// The corrupt objects that `plan` omits.
    losses: Vec<String>,
    /// See [`Beat::missing_until`]. Only known for the first recovery point.
    missing_until: Option<String>,
    /// The number and store timestamp of the last manifest that was confirmed unchanged.
    compared: Option<(u64, u64)>,
    /// When to next search for manifests after a hole.
    next_search: Instant,
}

/// Checks that run between downloads. A promotion restarts the process, so all of them run again before the takeover.
#[derive(Default)]
struct Checks {
    volume: ScheduledCheck,
    next_backup: ScheduledCheck,
}

impl Standby {
    /// Returns a `Standby` if this node has to restore or wait before it serves clients.
    ///
    /// # Errors
    /// The configuration and the data directory contradict each other.
    pub async fn if_needed(
        config: &Config,
        metrics: &Metrics,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let data_dir = &config.data_dir;
        let shown = config.data_dir.display();
        let restore = config.restore.as_ref();
        // Only the bootstrapping node restores. The others replicate its log, and have a member file before they have a
        // log.
        let founds = config
            .cluster
            .as_ref()
            .is_none_or(|cluster| cluster.bootstrap);
        let standby_of = fs::read_to_string(data_dir.join(STANDBY_FILE)).ok();
        if has_data(data_dir) && (founds || data_dir.join("log").exists()) {
            let Some(waiting) = restore.filter(|it| it.is_waiting()) else {
                remove_if_present(&data_dir.join(STANDBY_FILE))?;
                return Ok(None);
            };
            ensure!(
                standby_of.as_ref() == Some(&waiting.source),
                "restore.standby is true, but {shown} is the data directory of a broker. If this cluster has taken \
                 over, remove the [restore] section. A new standby needs an empty directory"
            );
            return Ok(None);
        }
        // A standby skips the destination check, so that its promotion doesn't depend on a second store.
        let is_standby = restore.is_some_and(|it| {
            it.is_waiting() || (it.standby && standby_of.as_ref() == Some(&it.source))
        });
        if founds
            && !is_standby
            && let Some(backup) = &config.backup
            && let mut destination = Destination::new(backup, restore, config.cluster.is_some())
            && destination.examine().await != Finding::Empty
        {
            let own = RestoreConfig {
                source: backup.destination.clone(),
                credentials: backup.credentials.clone(),
                ..RestoreConfig::default()
            };
            return Ok(Some(Self::new(own, Some(destination), None, metrics)));
        }
        let Some(restore) = restore else {
            ensure!(
                !is_unfinished(data_dir),
                "{shown} contains an unfinished restore or a standby's data. Add the [restore] section again, or \
                 delete the directory"
            );
            return Ok(None);
        };
        if restore.is_waiting() {
            data_directory::create(data_dir)?;
            replace_file(data_dir, STANDBY_FILE, restore.source.as_bytes())?;
        }
        let next_backup = config.backup.as_ref().map(Location::of_backup);
        Ok(founds.then(|| Self::new(restore.clone(), None, next_backup, metrics)))
    }

    fn new(
        config: RestoreConfig,
        destination: Option<Destination>,
        next_backup: Option<Location>,
        metrics: &Metrics,
    ) -> Arc<Self> {
        let progress = Progress {
            state: State::initial(&config, destination.as_ref()),
            recovery_point: None,
            corruption: None,
            missing_until: None,
            problem_since: Instant::now(),
        };
        Arc::new(Self {
            config,
            destination,
            next_backup,
            metrics: metrics.clone(),
            progress: Mutex::new(progress),
            reads: Arc::default(),
        })
    }

    /// Returns the routes to serve on the metrics port.
    pub fn router(self: &Arc<Self>) -> Router {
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

    /// Runs until the data directory holds the log of a new cluster, or the broker's destination turns out to be empty.
    /// Keeps retrying while the backup is unreadable. The process must restart afterwards.
    ///
    /// Returns true for a promoted standby, which may become leader before the other configured nodes exist. A restored
    /// node may not, because those nodes could still form the original cluster.
    ///
    /// # Errors
    /// The data directory cannot be written.
    pub async fn run(&self, data_dir: &Path) -> anyhow::Result<bool> {
        if self.config.standby && !data_dir.join(STANDBY_FILE).try_exists()? {
            self.set_problem(LEFTOVER_PROMOTION.to_owned());
            // Fixing the settings restarts the process.
            return std::future::pending().await;
        }
        let mut destination = self.destination.clone();
        let (directory, takeover) = loop {
            match self.state() {
                State::Waiting => {
                    let destination = destination
                        .as_mut()
                        .expect("only a broker with a destination waits");
                    if destination.wait(|reason| self.set_problem(reason)).await == Finding::Empty {
                        return Ok(false);
                    }
                    self.progress.lock().state = State::Restoring;
                    self.metrics.problems.clear(ProblemKind::RestoreFailed);
                }
                State::Restoring => {
                    let mut directory = self.open_directory(data_dir)?;
                    let takeover = self.follow(&mut directory).await;
                    // The writer may have come back during the download.
                    if let Some(destination) = &mut destination
                        && destination.examine().await != Finding::Abandoned
                    {
                        self.progress.lock().state = State::Waiting;
                        continue;
                    }
                    break (directory, takeover);
                }
                State::Following { .. } => {
                    let mut directory = self.open_directory(data_dir)?;
                    let takeover = tokio::select! {
                        takeover = self.follow(&mut directory) => takeover,
                        never = self.watch_lag() => match never {},
                    };
                    break (directory, takeover);
                }
                State::FailingOver => {
                    let mut directory = self.open_directory(data_dir)?;
                    self.follow_while_possible(&mut directory).await;
                    // An older backup at our own destination must not delay an emergency. A newer one has to, because it may
                    // hold the messages published since an earlier promotion.
                    while let Err(error) = self.check_next_backup(directory.recovery_point()).await
                    {
                        self.failed(&error);
                        sleep(RETRY_DELAY_MAX).await;
                    }
                    break (directory, Takeover::Failover);
                }
            }
        };
        if let Some(loss) = directory.recent_loss() {
            self.accept_loss(loss.to_string());
        }
        let settings = match &self.destination {
            Some(destination) => destination
                .restore()
                .map(RestoreSettings::of)
                .unwrap_or_default(),
            None => RestoreSettings::of(&self.config),
        };
        let corruption = self.progress.lock().corruption.take();
        let missing_until = self.progress.lock().missing_until.take();
        if missing_until.is_some() {
            warn!(
                missing_until,
                "the backup is missing the last changes announced in its writer's heartbeat"
            );
        }
        block_in_place(|| {
            directory.finish(
                &Location::of_restore(&self.config),
                settings,
                takeover,
                corruption,
                missing_until,
            )
        })?;
        let source = &self.config.source;
        let time = self.time();
        match takeover {
            Takeover::Restore | Takeover::Automatic => {
                info!(source, time, "backup restored")
            }
            Takeover::Switchover => info!(
                source,
                time,
                "switchover: this standby is taking over with all messages of the demoted broker"
            ),
            Takeover::Failover => warn!(
                source,
                time,
                "failover: this standby is taking over without a token. Messages published after this time are \
                 missing, and messages acknowledged after it will be redelivered"
            ),
        }
        Ok(self.config.standby)
    }

    fn state(&self) -> State {
        self.progress.lock().state.clone()
    }

    fn open_directory(&self, data_dir: &Path) -> anyhow::Result<RestoredDirectory> {
        let directory = RestoredDirectory::open(data_dir)?;
        self.report(&directory);
        Ok(directory)
    }

    /// Downloads recovery points until this broker may serve clients.
    async fn follow(&self, directory: &mut RestoredDirectory) -> Takeover {
        let mut source = None;
        let mut delay = POLL_INTERVAL;
        let mut checks = Checks::default();
        loop {
            match catch_panic(self.step(directory, &mut source, &mut checks)).await {
                Ok(Some(takeover)) => return takeover,
                Ok(None) => self.metrics.problems.clear(ProblemKind::RestoreFailed),
                Err(error) => self.failed(&error),
            }
            // Only a standby advances from the point that it has. A restore starts each attempt afresh.
            if !self.config.standby {
                source = None;
            }
            delay = match source {
                Some(_) => POLL_INTERVAL,
                None => RETRY_DELAY_MAX.min(2 * delay),
            };
            sleep(delay).await;
        }
    }

    /// Reports lag. Runs alongside the downloads, so that a long download can't hide it.
    async fn watch_lag(&self) -> Infallible {
        let source = Location::of_restore(&self.config);
        let mut watch = LagWatch::default();
        loop {
            sleep(POLL_INTERVAL).await;
            let Some(own) = self.progress.lock().recovery_point else {
                continue;
            };
            let is_demoted = matches!(
                self.state(),
                State::Following {
                    is_writer_demoted: true,
                    ..
                }
            );
            let failure = catch_panic(watch.check(&source, &own, is_demoted))
                .await
                .err();
            if let State::Following { lag, .. } = &mut self.progress.lock().state {
                *lag = failure.as_ref().map(reason);
            }
            // Don't overwrite a download failure, which is the more specific reason.
            if let Some(error) = failure
                && self.problem().is_none()
            {
                self.failed(&error);
            }
        }
    }

    /// Downloads and checks the next recovery point. Returns `Some` once this broker may serve clients.
    async fn step(
        &self,
        directory: &mut RestoredDirectory,
        source: &mut Option<Source>,
        checks: &mut Checks,
    ) -> anyhow::Result<Option<Takeover>> {
        let source = self.download(directory, source).await?;
        if let State::Following {
            is_writer_demoted, ..
        } = &mut self.progress.lock().state
        {
            *is_writer_demoted = source.plan.manifest.demotion.is_some();
        }
        let takeover = self.takeover(&source.plan.manifest)?;
        checks
            .volume
            .run(self.check_volume(directory, source))
            .await?;
        if takeover.is_none() {
            ensure!(
                !source.plan.contents.has_corrupt_records(),
                "{CORRUPT_RECORDS}. Run `warren backup status` on the writer to see how to fix this"
            );
            if let State::Following { lag: Some(lag), .. } = self.state() {
                bail!("{lag}");
            }
        }
        checks.next_backup.run(self.check_next_backup(None)).await?;
        Ok(takeover)
    }

    /// Fails if the downloaded log has corruption that downloading again can't repair, unless the user accepts the
    /// loss.
    async fn check_volume(
        &self,
        directory: &mut RestoredDirectory,
        source: &Source,
    ) -> anyhow::Result<()> {
        for lost in &source.losses {
            self.accept_loss(lost.clone());
        }
        if let Some(corruption) = directory.check(&source.bucket, &source.plan).await? {
            ensure!(
                self.config.accept_loss,
                "{corruption}. {}",
                self.fix_for_corruption()
            );
            self.accept_loss(corruption);
        }
        Ok(())
    }

    fn accept_loss(&self, lost: String) {
        warn!(
            lost,
            "the restore is skipping corrupt data, so messages from before its recovery point may be missing"
        );
        self.progress.lock().corruption.get_or_insert(lost);
    }

    fn fix_for_corruption(&self) -> &'static str {
        if self.config.standby {
            "Cancel any demotion of the writer and take a full backup there, or fail over to this standby with \
             accept_loss (acceptLoss) and no token"
        } else if self.destination.is_some() {
            "To choose a time or accept the loss, create a broker with this URL as restore.source and an empty destination"
        } else {
            "Set restore.time or restore.accept_loss (acceptLoss)"
        }
    }

    /// Fails if this broker's own destination already holds a backup. With `after`, only a backup newer than that
    /// counts. An unreachable store is reported while the standby waits, but never blocks a promotion.
    async fn check_next_backup(&self, after: Option<RecoveryPoint>) -> anyhow::Result<()> {
        let Some(location) = &self.next_backup else {
            return Ok(());
        };
        let read = async {
            location.create()?;
            last_manifest(location).await
        };
        let last = match read.await {
            Err(error) if self.config.is_waiting() => bail!(
                "this broker's own destination, {}, cannot be read, so it would have no backup after promotion: {}",
                location.url,
                reason(&error)
            ),
            last => last.unwrap_or_default(),
        };
        if let Some(last) = last
            && after.is_none_or(|recovery_point| last.end.time > recovery_point.time)
        {
            bail!(
                "this broker's own destination, {}, has a backup up to {}. If an earlier broker with these settings \
                 already took over, remove the standby settings and empty the volume to restore that backup. \
                 Otherwise, choose an empty destination",
                location.url,
                rfc3339(last.end.time)
            );
        }
        Ok(())
    }

    /// Downloads the latest recovery point for a failover. If the source keeps failing, settles for the last one
    /// downloaded.
    async fn follow_while_possible(&self, directory: &mut RestoredDirectory) {
        let mut source = None;
        let mut failures = 0;
        let mut is_source_corrupt = false;
        while failures < FAILOVER_ATTEMPTS || directory.recovery_point().is_none() {
            let limit = directory
                .recovery_point()
                .map_or(Duration::MAX, |_| FAILOVER_TIMEOUT);
            let parts = directory.pending_parts();
            match while_reading(&self.reads, limit, self.download(directory, &mut source)).await {
                Some(Ok(source)) => {
                    if let Err(error) = self.check_volume(directory, source).await {
                        self.accept_loss(reason(&error));
                    }
                    return;
                }
                // Don't count this as a failure: the source works and has more messages, and a full volume would block
                // publishers anyway.
                Some(Err(error)) if is_volume_full(&error) => {
                    self.failed(&error.context(
                        "the promotion is waiting for a larger volume; alternatively, restore \
                        the backup to a new broker",
                    ));
                }
                Some(Err(error)) => {
                    self.failed(&error);
                    is_source_corrupt |= error.is::<Corrupt>();
                    let has_advanced = directory.pending_parts() > parts;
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
                    failures = FAILOVER_ATTEMPTS;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        if is_source_corrupt {
            let download = catch_panic(self.download_until_corruption(directory));
            if let Some(Err(error)) = while_reading(&self.reads, FAILOVER_TIMEOUT, download).await {
                self.failed(&error);
            }
            self.report(directory);
        }
        match directory.corrupt_files().await {
            Ok(corrupt) => corrupt.into_values().for_each(|it| self.accept_loss(it)),
            Err(error) => self.accept_loss(reason(&error)),
        }
    }

    /// Downloads the remaining manifests one at a time, to get as close to the corrupt object as possible.
    async fn download_until_corruption(
        &self,
        directory: &mut RestoredDirectory,
    ) -> anyhow::Result<()> {
        let bucket =
            Bucket::open(&Location::of_restore(&self.config))?.notifying(Arc::clone(&self.reads));
        let time = directory
            .recovery_point()
            .map(|recovery_point| recovery_point.time);
        let number = RestorePlan::find(&bucket, time).await?.manifest.number;
        let mut plan = RestorePlan::at_end(&bucket, number).await?;
        while let Some(next) = bucket.intact_manifest(plan.manifest.number + 1).await? {
            plan.advance(&bucket, next)?;
            directory.follow(&bucket, &plan).await?;
        }
        Ok(())
    }

    /// Downloads the configured recovery point, or the latest one. Updates `known` on success, and clears it on error.
    async fn download<'a>(
        &self,
        directory: &mut RestoredDirectory,
        known: &'a mut Option<Source>,
    ) -> anyhow::Result<&'a Source> {
        let source = catch_panic(self.download_next(directory, known.take())).await;
        self.report(directory);
        Ok(known.insert(source?))
    }

    async fn download_next(
        &self,
        directory: &mut RestoredDirectory,
        known: Option<Source>,
    ) -> anyhow::Result<Source> {
        let source = match known {
            Some(source) => source.advance().await?,
            None => Source::open(&self.config, &self.reads).await?,
        };
        self.progress
            .lock()
            .missing_until
            .clone_from(&source.missing_until);
        if self.config.standby {
            directory.follow(&source.bucket, &source.plan).await?;
        } else {
            directory.download(&source.bucket, &source.plan).await?;
        }
        Ok(source)
    }

    /// Decides whether this broker may take over, given the `last` downloaded manifest.
    fn takeover(&self, last: &Manifest) -> anyhow::Result<Option<Takeover>> {
        if self.destination.is_some() {
            return Ok(Some(Takeover::Automatic));
        }
        if !self.config.standby {
            return Ok(Some(Takeover::Restore));
        }
        ensure!(!last.has_loss_in_demotion(), NO_TOKEN);
        match self.config.token() {
            None => Ok(None),
            Some(given) if last.accepts_token(given) => Ok(Some(Takeover::Switchover)),
            Some(given) => bail!(
                "the backup does not end with the promotion token {given}. Demote the source broker and use its \
                 current token. If the bucket is a replica, wait for replication to catch up"
            ),
        }
    }

    fn report(&self, directory: &RestoredDirectory) {
        let time = directory
            .recovery_point()
            .map(|recovery_point| recovery_point.time);
        self.progress.lock().recovery_point = directory.recovery_point();
        let seconds = time.unwrap_or_default() / 1_000;
        self.metrics.backup.restored.set(seconds as i64);
    }

    fn failed(&self, error: &anyhow::Error) {
        let source = &self.config.source;
        let mut message = format!("cannot restore the backup at {source}: {}", reason(error));
        if error.is::<Corrupt>() && !self.config.accept_loss {
            message = format!("{message}. {}", self.fix_for_corruption());
        }
        self.set_problem(message);
    }

    /// Sets the health issue, at most once per [`PROBLEM_PERIOD`]. Every change is logged, and the text differs on each
    /// attempt because it contains durations and request ids.
    fn set_problem(&self, message: String) {
        let is_recent = self.progress.lock().problem_since.elapsed() < PROBLEM_PERIOD;
        if !is_recent || self.problem().is_none() {
            self.progress.lock().problem_since = Instant::now();
            self.metrics
                .problems
                .set(ProblemKind::RestoreFailed, message);
        }
    }

    /// Returns the time of the last downloaded recovery point in RFC 3339.
    fn time(&self) -> Option<String> {
        self.progress
            .lock()
            .recovery_point
            .map(|recovery_point| rfc3339(recovery_point.time))
    }

    fn problem(&self) -> Option<String> {
        self.metrics.problems.message(&[ProblemKind::RestoreFailed])
    }
}

impl Source {
    async fn open(config: &RestoreConfig, reads: &Arc<Notify>) -> anyhow::Result<Self> {
        let bucket = Bucket::open(&Location::of_restore(config))?.notifying(Arc::clone(reads));
        let Salvaged {
            plan,
            losses,
            missing_until,
        } = if config.standby {
            // A heartbeat error isn't fatal, nor is a heartbeat that is ahead: in a bucket replica, it can arrive
            // before the manifests.
            let beat = Beat::read(&bucket).await.unwrap_or_default();
            Salvaged::new(RestorePlan::find(&bucket, None).await?, Vec::new(), beat)
        } else {
            salvage::find(&bucket, config.time_ms(), config.accept_loss).await?
        };
        Ok(Self {
            bucket,
            plan,
            losses,
            missing_until,
            compared: None,
            next_search: Instant::now() + SEARCH_PERIOD,
        })
    }

    /// Returns whether the bucket still has the current manifest unchanged. If the bucket loses its last manifest, the
    /// writer reuses the number.
    async fn is_unchanged(&mut self) -> anyhow::Result<bool> {
        let current = &self.plan.manifest;
        let Some(time) = self.bucket.manifest_time(current.number).await? else {
            return Ok(false);
        };
        // Compare contents only when the timestamp changes, since a base can be too large to download every second.
        if self.compared != Some((current.number, time)) {
            let stored = self.bucket.intact_manifest(current.number).await?;
            if stored.as_ref() != Some(current) {
                return Ok(false);
            }
            self.compared = Some((current.number, time));
        }
        Ok(true)
    }

    /// Looks for manifests after a hole, at most once per [`SEARCH_PERIOD`].
    async fn has_later_manifest(&mut self) -> anyhow::Result<bool> {
        if Instant::now() < self.next_search {
            return Ok(false);
        }
        self.next_search = Instant::now() + SEARCH_PERIOD;
        let number = self.plan.manifest.number;
        let listed = self.bucket.list_manifests_after(number);
        listed
            .try_any(|it| std::future::ready(it.number > number))
            .await
    }

    /// Advances to the newest manifest.
    async fn advance(mut self) -> anyhow::Result<Self> {
        self.missing_until = None;
        loop {
            let number = self.plan.manifest.number;
            match self.bucket.find_manifest(number + 1).await? {
                Some(next) if next.check_start(&self.plan.recovery_point).is_ok() => {
                    self.plan.advance(&self.bucket, next)?;
                }
                None if self.is_unchanged().await? && !self.has_later_manifest().await? => {
                    return Ok(self);
                }
                // The current or next manifest was lost, replaced, or deleted by retention.
                _ => {
                    self.plan = RestorePlan::find(&self.bucket, None).await?;
                    return Ok(self);
                }
            }
        }
    }
}

fn is_volume_full(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|cause| {
        matches!(
            cause.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        )
    })
}

/// Runs `work`, giving up with `None` if `reads` isn't notified for `limit`.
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

async fn readyz(standby: extract::State<Arc<Standby>>) -> (StatusCode, String) {
    let source = &standby.config.source;
    let state = match standby.time() {
        Some(time) => format!("this standby has the backup at {source} up to {time}"),
        None => format!("this broker is downloading the backup at {source}"),
    };
    let reason = standby.problem().unwrap_or(state);
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}

async fn progress(standby: extract::State<Arc<Standby>>) -> String {
    let time = standby.time();
    let is_waiting = standby.state() == State::Waiting;
    json!({"source": standby.config.source, "time": time, "problem": standby.problem(), "waiting": is_waiting}).to_string()
}

async fn metrics(standby: extract::State<Arc<Standby>>) -> Response {
    let page = prometheus::TextEncoder::new().encode_to_string(&standby.metrics.gather(0, 0));
    page_response(page.map(Into::into))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::{MANIFESTS, numbered};
    use crate::catalog::tests::backup;
    use crate::manifest::tests::manifest;

    #[tokio::test(start_paused = true)]
    async fn failover_waits_while_requests_succeed() {
        let (reads, (_directory, bucket)) = (Arc::<Notify>::default(), backup().await);
        let bucket = bucket.notifying(Arc::clone(&reads));
        for (pause, expected) in [(29, Some(())), (31, None)] {
            let download = async {
                for number in 1..=5 {
                    bucket.manifest(number).await.unwrap();
                    sleep(Duration::from_secs(pause)).await;
                }
            };
            assert_eq!(
                while_reading(&reads, FAILOVER_TIMEOUT, download).await,
                expected
            );
        }
    }

    #[tokio::test]
    async fn standby_continues_behind_a_missing_manifest_or_fails() {
        let (_directory, bucket) = backup().await;
        let at = async |number| Source {
            bucket: bucket.clone(),
            plan: RestorePlan::at_end(&bucket, number).await.unwrap(),
            losses: Vec::new(),
            missing_until: None,
            compared: None,
            next_search: Instant::now(),
        };
        bucket.delete(MANIFESTS, &[numbered(3)]).await.unwrap();
        assert_eq!(
            at(2)
                .await
                .advance()
                .await
                .unwrap()
                .plan
                .recovery_point
                .time,
            90
        );
        bucket.delete(MANIFESTS, &[numbered(5)]).await.unwrap();
        let error = at(2).await.advance().await.err().unwrap();
        assert_eq!(error.to_string(), "manifest 3 is missing or corrupt");
    }

    #[tokio::test]
    async fn standby_notices_another_manifest_with_the_number_of_its_last_one() {
        let (_directory, bucket) = backup().await;
        let source = Source {
            bucket: bucket.clone(),
            plan: RestorePlan::at_end(&bucket, 5).await.unwrap(),
            losses: Vec::new(),
            missing_until: None,
            compared: Some((5, 0)),
            next_search: Instant::now(),
        };
        bucket.delete(MANIFESTS, &[numbered(5)]).await.unwrap();
        bucket
            .create_manifest(&manifest(5, 5, &[95]))
            .await
            .unwrap();
        assert_eq!(source.advance().await.unwrap().plan.recovery_point.time, 95);
    }
}
