//! A broker that fills its empty data directory from a backup before it serves clients. A standby does so until its promotion.
//! A new broker also waits here while its own destination has a backup.
//!
//! Only the metrics port is open meanwhile:
//!
//! | path | response |
//! |---|---|
//! | `/startupz`, `/livez` | 200 |
//! | `/readyz` | 503 with the progress |
//! | `/restore` | JSON with the `source`, the `time` of the last downloaded moment, a `problem`, and whether the broker is `waiting` at its destination |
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
use serde_json::json;
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_config::{Config, RestoreConfig};
use warren_node::metrics_server::{TEXT, page_response};
use warren_node::network::http::server;
use warren_node::node_log::data_directory;
use warren_node::observability::metrics::Metrics;
use warren_node::observability::problems::ProblemKind;
use warren_platform::sync::Mutex;
use warren_platform::wall_clock::rfc3339;

use crate::bucket::Bucket;
use crate::catalog::RestorePlan;
use crate::destination::{Destination, Finding, last_manifest};
use crate::disk_loss::NO_TOKEN;
use crate::files::{remove_if_present, replace_file};
use crate::heartbeat::Beat;
use crate::lag::LagWatch;
use crate::location::Location;
use crate::manifest::{CORRUPT_RECORDS, Corrupt, Manifest, RecoveryPoint};
use crate::parameters::Takeover;
use crate::restore::{RestoredDirectory, has_data, is_unfinished};
use crate::restore_settings::RestoreSettings;
use crate::salvage::{self, Salvaged};
use crate::scheduled_check::ScheduledCheck;
use crate::status::{catch_panic, reason};

/// Marks a volume that has waited as a standby, and contains the URL of its source. Only such a volume can be promoted, so a
/// leftover setting can't promote a new standby.
///
/// A node that has joined a promoted standby needs no token if it has this file, because it got its log after the promotion.
const STANDBY_FILE: &str = "standby.url";

const LEFTOVER_PROMOTION: &str = "this standby was created with promotion_token or accept_loss already set, probably from an \
     earlier promotion, so it serves no clients. Create it again without them. To start a new broker from the backup instead, \
     restore it";

/// Time between two searches for later manifests. A listing costs more than a read.
const SEARCH_PERIOD: Duration = Duration::from_secs(20);

/// Maximum time between two failing attempts. Each of them reads all manifests after the last base.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(16);

/// Time between two looks for the next manifest.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between two changes of a problem's text.
const PROBLEM_PERIOD: Duration = Duration::from_secs(10);

/// Time without a successful request after which a forced promotion continues with the moment that it has.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of failures in a row after which a forced promotion continues with the moment that it has.
const FAILOVER_ATTEMPTS: u32 = 3;

/// The progress of a restore.
pub struct Standby {
    config: RestoreConfig,
    /// The broker's own backup, if that is the source.
    destination: Option<Destination>,
    /// The place of the backup that the broker will write.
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

/// The last moment of the source that a standby knows.
struct Source {
    bucket: Bucket,
    plan: RestorePlan,
    /// The damaged objects that `plan` omits.
    losses: Vec<String>,
    /// See [`Beat::missing_until`]. Unknown after the first moment.
    missing_until: Option<String>,
    /// The number of the last manifest that was found unchanged, and the time at which the store has received it.
    compared: Option<(u64, u64)>,
    /// Earliest time of the next search for manifests behind a missing one.
    next_search: Instant,
}

/// The checks that accompany the downloads. A promotion starts the process again, so all of them are due then.
#[derive(Default)]
struct Checks {
    volume: ScheduledCheck,
    next_backup: ScheduledCheck,
}

impl Standby {
    /// Returns `None` unless this node has to fill its data directory, or to wait, before it serves clients.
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
        // The other nodes copy the log from the one that creates the cluster. They have a member file before that.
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
                "restore.standby is true, but {shown} is the data directory of a broker. If this cluster has taken over, remove \
                 the section [restore]. A new standby needs an empty directory"
            );
            return Ok(None);
        }
        // The promotion of a standby must not depend on another store.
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
                "{shown} contains an unfinished restore or the data of a standby. Configure the section [restore] again, or \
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

    /// Returns the router of the metrics port.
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

    /// Returns when the data directory has the log of a new cluster, or when the broker's destination is empty. Tries again
    /// while the backup cannot be read. The process then has to start again.
    ///
    /// The result is true for a standby, which may lead before the other listed nodes exist. After a restore, these nodes
    /// could still form the original cluster.
    ///
    /// # Errors
    /// The data directory cannot be changed.
    pub async fn run(&self, data_dir: &Path) -> anyhow::Result<bool> {
        if self.config.standby && !data_dir.join(STANDBY_FILE).try_exists()? {
            self.set_problem(LEFTOVER_PROMOTION.to_owned());
            // A change of the settings restarts the process.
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
                "the backup lacks the last changes that the heartbeat of its writer names"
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
                info!(source, time, "the backup is restored")
            }
            Takeover::Switchover => info!(
                source,
                time, "this standby takes over with all messages of the demoted broker"
            ),
            Takeover::Failover => warn!(
                source,
                time,
                "this standby takes over without a token; messages that were published after this time are missing, and \
                 those that were acknowledged after it arrive again"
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

    /// Downloads moments until this broker may serve clients.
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
            // Only a standby continues with later moments.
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

    /// Reports a lag, also during a long download.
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
            // A failed download is the more exact reason.
            if let Some(error) = failure
                && self.problem().is_none()
            {
                self.failed(&error);
            }
        }
    }

    /// Downloads and checks the next moment. Returns whether this broker may serve clients.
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
                "{CORRUPT_RECORDS}. `warren backup status` there shows the remedy"
            );
            if let State::Following { lag: Some(lag), .. } = self.state() {
                bail!("{lag}");
            }
        }
        checks.next_backup.run(self.check_next_backup(None)).await?;
        Ok(takeover)
    }

    /// Fails if the downloaded log has damage that the backup cannot repair, unless the user accepts the loss.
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
            "the restore continues past damage, so messages from before its moment may be missing"
        );
        self.progress.lock().corruption.get_or_insert(lost);
    }

    fn fix_for_corruption(&self) -> &'static str {
        if self.config.standby {
            "Cancel a demotion of the writer, and let it make a full copy. Or promote this standby with accept_loss \
             (acceptLoss) and without a token"
        } else if self.destination.is_some() {
            "To choose a time or accept the loss, create a broker with this URL as restore.source, and with an empty destination"
        } else {
            "Set restore.time or restore.accept_loss (acceptLoss)"
        }
    }

    /// Fails if this broker's own destination has a backup, or one that ends `after` a moment. A store that fails is reported,
    /// but does not prevent a promotion.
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
                "this broker's own destination, {}, cannot be read, so it would have no backup after its promotion: {}",
                location.url,
                reason(&error)
            ),
            last => last.unwrap_or_default(),
        };
        if let Some(last) = last
            && after.is_none_or(|recovery_point| last.end.time > recovery_point.time)
        {
            bail!(
                "this broker's own destination, {}, has a backup up to {}. If an earlier broker with these settings has \
                 taken over, remove those of the standby and empty its volume to restore that backup. Otherwise choose an empty destination",
                location.url,
                rfc3339(last.end.time)
            );
        }
        Ok(())
    }

    /// Downloads the latest moment. If the source fails, the last downloaded one is sufficient.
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
                // The source works and has further messages, and a broker with a full volume would block its publishers.
                Some(Err(error)) if is_volume_full(&error) => {
                    self.failed(&error.context("the promotion waits for a larger volume; a new broker can restore the backup instead"));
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

    /// Downloads the manifests after the directory's moment one by one, so that it gets all moments before a damaged object.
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

    /// Downloads the configured moment, or the latest one. `known` has this moment afterwards, or none after an error.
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

    /// Returns whether this broker may serve clients. `last`: the last manifest, which is downloaded.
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
                "the backup does not end with the promotion token {given}. Demote the other broker, and use its current \
                 token. If the bucket is a copy of another one, wait for its last objects"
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

    /// Each change of the problem is logged, and reasons contain durations and ids of requests. So it changes only now and then.
    fn set_problem(&self, message: String) {
        let is_recent = self.progress.lock().problem_since.elapsed() < PROBLEM_PERIOD;
        if !is_recent || self.problem().is_none() {
            self.progress.lock().problem_since = Instant::now();
            self.metrics
                .problems
                .set(ProblemKind::RestoreFailed, message);
        }
    }

    /// Returns the time of the last downloaded moment in RFC 3339.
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
            // In a copy of the bucket, the heartbeat can arrive before the last manifests.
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

    /// Returns whether the bucket still has the current manifest. If the bucket loses its last one, the broker uses the
    /// number again.
    async fn is_unchanged(&mut self) -> anyhow::Result<bool> {
        let current = &self.plan.manifest;
        let Some(time) = self.bucket.manifest_time(current.number).await? else {
            return Ok(false);
        };
        // A base can be too large for a download in each second.
        if self.compared != Some((current.number, time)) {
            let stored = self.bucket.intact_manifest(current.number).await?;
            if stored.as_ref() != Some(current) {
                return Ok(false);
            }
            self.compared = Some((current.number, time));
        }
        Ok(true)
    }

    /// Looks for manifests behind a missing one, at most once in [`SEARCH_PERIOD`].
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

    /// Continues with the last manifest.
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
                // One of both manifests is lost or replaced, or the maintenance has deleted them.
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

async fn readyz(standby: extract::State<Arc<Standby>>) -> (StatusCode, String) {
    let source = &standby.config.source;
    let state = match standby.time() {
        Some(time) => format!("this standby has the backup at {source} up to {time}"),
        None => format!("this broker downloads the backup at {source}"),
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
    page_response(standby.metrics.render(0, 0).map(Into::into))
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
        assert_eq!(error.to_string(), "manifest 3 is missing or damaged");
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
