//! Uploads the leader's committed records to the bucket.
//!
//! The archiver runs on its own thread and runtime, so that log reads, checksums and TLS never delay clients. It holds
//! no segment open; instead, checkpoints retain segments for it up to a limit. If a segment that it needs is deleted,
//! or the bucket loses or corrupts an object, it starts over with a new base and the backup has a gap.
//!
//! A *full backup* re-uploads the segments one at a time between regular manifests, so it neither delays new records
//! nor causes a gap. Recovery points after it don't depend on any earlier object.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};
use warren_config::BackupConfig;
use warren_engine::node_log::backup_needs::Kept;
use warren_node::lifecycle::Handles;
use warren_platform::random::random;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};
use warren_replication::{Member, SharedMember};
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_storage::{FileDisk, ReadError, RecoveryFiles, Retention};

use crate::bucket::Bucket;
use crate::catalog::{RestorePlan, last_intact, last_number};
use crate::disk_loss::DiskLoss;
use crate::heartbeat::{Heartbeat, Written};
use crate::location::Location;
use crate::maintenance::{find_missing_objects, maintain};
use crate::manifest::{
    Contents, Corrupt, FORMAT, MANIFESTS_PER_BASE, Manifest, RecoveryPoint, Segments,
};
use crate::parameters::Parameters;
use crate::status::{Backup, catch_panic, reason};
use crate::upload::{Upload, checkpoint_id};

/// Allow one concurrent upload per this many bytes of memory limit. An upload uses up to 8 MiB.
const MEMORY_PER_UPLOAD: u64 = 256 << 20;

const UPLOADS_MAX: u64 = 4;

/// Delay before retrying after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay before retrying after a [`Refusal`].
const REFUSAL_DELAY: Duration = Duration::from_secs(30);

/// The destination holds the backup of a different log, which the archiver must not append to.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "the destination has the backup of another cluster ({0}). If that cluster has replaced this one, stop this \
         one. Otherwise, choose an empty destination"
    )]
    OtherCluster(String),
    #[error(
        "the destination has records that this broker's log lacks: a clone of this volume is writing there, this \
         volume is an old copy, or its disk lost those records. Choose an empty destination"
    )]
    Diverged,
}

/// Starts the thread that writes the backup.
///
/// # Errors
/// The thread cannot be started.
pub fn start_archiver(
    config: BackupConfig,
    node: &Handles,
    parameters: Arc<Parameters>,
) -> anyhow::Result<Arc<Backup>> {
    let backup = Arc::new(Backup::new(config, node));
    let archiver = Archiver {
        backup: Arc::clone(&backup),
        log: node.log.clone(),
        process: random() as u64,
        recorded_losses: Cell::new(0),
        demotion: parameters.demotion.clone(),
        parameters,
        concurrency: (process_memory_limit()? / MEMORY_PER_UPLOAD).clamp(1, UPLOADS_MAX) as usize,
        heartbeat: Arc::new(Mutex::new(Heartbeat::new(backup.config.interval_seconds))),
        bucket: None,
        progress: None,
    };
    tokio::spawn(Arc::clone(&backup).watch_log());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let maintained = Arc::clone(&backup);
    let run =
        move || runtime.block_on(async { tokio::join!(archiver.run(), maintain(&maintained)) });
    let thread = std::thread::Builder::new().name("backup".to_owned());
    thread
        .spawn(run)
        .context("cannot start the backup thread")?;
    Ok(backup)
}

struct Archiver {
    backup: Arc<Backup>,
    log: Retention<FileDisk>,
    /// See [`Manifest::process`].
    process: u64,
    /// How many of this process's disk losses [`Self::record_losses`] has handled.
    recorded_losses: Cell<u64>,
    parameters: Arc<Parameters>,
    /// Id of the cluster's demotion, if it is demoted. The backup ends there.
    demotion: Option<String>,
    concurrency: usize,
    heartbeat: Arc<Mutex<Heartbeat>>,
    /// `None` makes the next attempt reload the credentials.
    bucket: Option<Bucket>,
    /// `None` makes the next attempt re-read the last manifest.
    progress: Option<Progress>,
}

/// Where the backup ends, and what has been uploaded for the next manifest.
#[derive(Default)]
struct Progress {
    /// `None` if the destination is empty.
    last: Option<Manifest>,
    /// The files at the end of `last`, plus the parts already uploaded for the next manifest.
    staged: Contents,
    /// Whether the log has deleted records that follow `last`, or `last` cannot be restored.
    has_gap: bool,
    /// Whether `staged` started from the files of `last` rather than from scratch.
    shares_parts: bool,
    /// Whether `staged` has a checkpoint that no manifest lists yet.
    needs_base: bool,
    /// The full backup in progress.
    full_backup: Option<FullBackup>,
}

#[derive(Clone, Copy)]
struct FullBackup {
    /// When it started, in Unix milliseconds.
    began: u64,
    /// Parts uploaded for manifests before this number get replaced.
    number: u64,
    /// Whether all segments are done, leaving only the checkpoint and the base.
    has_segments: bool,
}

impl Archiver {
    /// Writes a manifest twice per interval, which leaves half an interval for the upload itself.
    async fn run(mut self) {
        let period = Duration::from_secs(self.backup.config.interval_seconds) / 2;
        loop {
            let next = Instant::now() + period;
            match catch_panic(self.round(next)).await {
                Ok(()) => {
                    self.backup.succeeded();
                    if self
                        .progress
                        .as_ref()
                        .is_none_or(|progress| progress.full_backup.is_none())
                    {
                        let _ = timeout_at(next, self.backup.urgent.notified()).await;
                    }
                }
                Err(error) => {
                    let is_refused = error.is::<Refusal>();
                    self.backup.failed(&error, is_refused);
                    // A store may reject parts but still accept the heartbeat, which tells readers that changes are
                    // missing.
                    if let Some(bucket) = self.bucket.take()
                        && self.backup.is_accepted()
                    {
                        let _ = timeout(RETRY_DELAY, self.beat(&bucket)).await;
                    }
                    sleep(if is_refused {
                        REFUSAL_DELAY
                    } else {
                        RETRY_DELAY
                    })
                    .await;
                }
            }
        }
    }

    /// Uploads new records, then works on a full backup until `next`.
    async fn round(&mut self, next: Instant) -> anyhow::Result<()> {
        self.record_losses().await;
        let bucket = self.open_bucket()?;
        let backup = Arc::clone(&self.backup);
        let heartbeat = Arc::clone(&self.heartbeat);
        let uploads = async {
            self.archive(&bucket).await?;
            self.continue_full_backup(&bucket, next).await
        };
        // Keep the heartbeat going, so that a long upload doesn't make this broker look dead.
        let beats = async {
            loop {
                sleep(RETRY_DELAY).await;
                if backup.is_accepted() {
                    // The final heartbeat below reports any failure.
                    let _ = heartbeat
                        .lock()
                        .await
                        .write_if_due(&bucket, &backup.note_recovery_point())
                        .await;
                }
            }
        };
        tokio::select! {
            uploaded = uploads => uploaded?,
            () = beats => {}
        }
        self.beat(&bucket).await
    }

    /// Records, for the next manifest, that the node has dropped corrupt records. Uses a timeout so that a full log
    /// can't stall uploads.
    async fn record_losses(&self) {
        let losses = self.backup.metrics.disk_losses();
        if losses == self.recorded_losses.get() {
            return;
        }
        // If the backup contains the corrupt records, it already reports them and has no intact copy to point to.
        if self.backup.has_corrupt_records()
            || matches!(
                timeout(RETRY_DELAY, self.parameters.record_loss()).await,
                Ok(Ok(()))
            )
        {
            self.recorded_losses.set(losses);
        }
    }

    async fn beat(&self, bucket: &Bucket) -> anyhow::Result<()> {
        let mut heartbeat = self.heartbeat.lock().await;
        heartbeat
            .write_if_due(bucket, &self.backup.note_recovery_point())
            .await
    }

    /// Starts a full backup if one is due. Uploads at least one segment, and more until `end`.
    async fn continue_full_backup(&mut self, bucket: &Bucket, end: Instant) -> anyhow::Result<()> {
        let Some(Progress {
            last: Some(last),
            staged,
            full_backup,
            needs_base,
            ..
        }) = &mut self.progress
        else {
            return Ok(());
        };
        if self.demotion.is_some()
            || (full_backup.is_none() && !self.backup.needs_full_backup(last.full_backup_started))
        {
            return Ok(());
        }
        let full_backup = full_backup.get_or_insert(FullBackup {
            began: self.backup.full_backup_time(),
            number: last.number + 1,
            has_segments: false,
        });
        let upload = Upload {
            bucket,
            log: &self.log,
            metrics: &self.backup.metrics.backup,
            number: last.number + 1,
            end: last.end,
            concurrency: self.concurrency,
        };
        loop {
            match upload.renew_segment(staged, full_backup.number).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) if is_deleted(&error) => {}
                Err(error) => return Err(error),
            }
            if Instant::now() >= end || self.backup.is_stopping() {
                return Ok(());
            }
        }
        full_backup.has_segments = true;
        staged.checkpoint = None;
        *needs_base = true;
        Ok(())
    }

    /// Returns once the bucket has every record that was committed before the call.
    async fn archive(&mut self, bucket: &Bucket) -> anyhow::Result<()> {
        loop {
            let mut progress = match self.progress.take() {
                Some(progress) => progress,
                None => self.read_progress(bucket).await?,
            };
            if let Some(last) = progress
                .last
                .take_if(|last| progress.shares_parts && self.backup.check_corruption(last))
            {
                progress = Progress::after_gap(last);
            }
            let written = self.write_manifest(bucket, &mut progress).await;
            // On `Ok(false)`, another archiver won the race or our response was lost, so re-read the progress.
            if !matches!(written, Ok(false)) {
                self.progress = Some(progress);
            }
            match written {
                Ok(true) => return Ok(()),
                Err(error) if !is_deleted(&error) => return Err(error),
                Ok(false) | Err(_) => sleep(Duration::from_millis(100)).await,
            }
        }
    }

    fn open_bucket(&mut self) -> anyhow::Result<Bucket> {
        if let Some(bucket) = &self.bucket {
            return Ok(bucket.clone());
        }
        let location = Location::of_backup(&self.backup.config);
        location.create()?;
        Ok(self.bucket.insert(Bucket::open(&location)?).clone())
    }

    /// Reads where the backup ends, and checks that this log continues it.
    async fn read_progress(&self, bucket: &Bucket) -> anyhow::Result<Progress> {
        let written = Written::read(bucket).await?;
        let Some(number) = last_number(bucket).await? else {
            let has_gap = self.backup.set_empty(written.is_some());
            bucket.check_conditional_writes().await?;
            self.parameters.set_diverged_from(None).await?;
            return Ok(Progress {
                has_gap,
                ..Progress::default()
            });
        };
        let mut last = last_intact(bucket, number).await?;
        if self.backup.is_stopping()
            && last.cluster == self.backup.cluster
            && last.end.last() > self.backup.note_recovery_point().last()
        {
            // The next leader has already taken over the backup.
            self.backup.continues(&last, false);
            return std::future::pending().await;
        }
        let has_lost_end = last.number < number
            || self.backup.had_records_after(&last.end)
            || written.is_some_and(|written| written.is_after(&last.end));
        let continues = self.continues(&last).await?;
        self.backup.set_accepted();
        if !continues || has_lost_end {
            last.number = number;
            return Ok(Progress::after_gap(last));
        }
        let end = async {
            // Check the objects first: a promotion token promises that a standby can take over.
            if self.demotion.is_some() && !self.ends_demotion(&last) {
                find_missing_objects(bucket, number).await?;
            }
            RestorePlan::at_end(bucket, number).await
        };
        let staged = match end.await {
            Err(error) if error.is::<Corrupt>() => {
                self.backup.set_corrupt(number, &error);
                return Ok(Progress::after_gap(last));
            }
            plan => plan?.contents,
        };
        self.backup
            .set_corrupt_records(staged.has_corrupt_records());
        self.backup.continues(&last, self.ends_demotion(&last));
        Ok(Progress {
            last: Some(last),
            staged,
            shares_parts: true,
            ..Progress::default()
        })
    }

    /// Returns true if the log contains the end of `last`, and false if the backup can only continue after a gap. Fails
    /// with a [`Refusal`] if the backup belongs to a different log.
    async fn continues(&self, last: &Manifest) -> anyhow::Result<bool> {
        if last.cluster != self.backup.cluster {
            if self.parameters.is_successor_of(last) {
                return Ok(false);
            }
            bail!(Refusal::OtherCluster(last.cluster.clone()));
        }
        let committed = self.backup.note_recovery_point();
        let is_behind = committed.point() < last.end.point() || committed.last() < last.end.last();
        let digests = self.log.digest(last.end.point())?.zip(last.digest);
        let destination = &self.backup.config.destination;
        if is_behind || digests.is_some_and(|(own, stored)| own != stored) {
            // A deposed leader is also missing records, so record the divergence only while holding the lease.
            if self.backup.consensus.lease().wait().await
                && let Err(error) = self.parameters.set_diverged_from(Some(destination)).await
            {
                warn!(
                    reason = reason(&error),
                    "cannot record that the message log has diverged from the backup"
                );
            }
            bail!(Refusal::Diverged);
        }
        if digests.is_none() && self.parameters.diverged_from().as_ref() == Some(destination) {
            bail!(Refusal::Diverged);
        }
        self.parameters.set_diverged_from(None).await?;
        Ok(digests.is_some())
    }

    /// Returns whether `manifest` completes the current demotion.
    fn ends_demotion(&self, manifest: &Manifest) -> bool {
        self.demotion.is_some() && manifest.demotion == self.demotion
    }

    /// Writes the next manifest if there are new records. Returns false if the bucket doesn't end with the expected
    /// manifest.
    async fn write_manifest(
        &self,
        bucket: &Bucket,
        progress: &mut Progress,
    ) -> anyhow::Result<bool> {
        if !progress.has_gap
            && let Some(last) = &progress.last
        {
            let is_idle = self.backup.note_recovery_point().index <= last.end.index;
            if self.ends_demotion(last)
                || (is_idle && self.demotion.is_none() && !progress.needs_base)
            {
                // Even when idle, check that the store still has the backup and that no other broker has appended to
                // it.
                return Ok(bucket.has_manifest(last.number).await?
                    && !bucket.has_manifest(last.number + 1).await?);
            }
        }
        let files = self.recovery_files(&progress.staged)?;
        let end = self.recovery_point_after_checkpoint().await;
        // The first manifest that is missing a message must report the loss.
        self.record_losses().await;
        let manifest = self.upload(bucket, progress, files, end).await?;
        // Without this check, an archiver that was idle for a long time could reuse a number that retention has
        // deleted.
        if manifest.number > 1 && !bucket.has_manifest(manifest.number - 1).await? {
            return Ok(false);
        }
        let Some(len) = bucket.create_manifest(&manifest).await? else {
            return Ok(false);
        };
        self.backup.metrics.backup.uploaded(len);
        // Announce first, because reporting allows a process that is shutting down to exit.
        self.announce(bucket, &manifest).await;
        self.report(&manifest, progress);
        progress.finish(manifest);
        Ok(true)
    }

    /// Returns the log's files. Verifies a checkpoint before its first upload, because no restore can get past a
    /// corrupt one.
    fn recovery_files(&self, staged: &Contents) -> anyhow::Result<RecoveryFiles<FileDisk>> {
        if let Ok(files) = self.log.recovery_files()
            && staged.checkpoint.as_ref().map(|stored| stored.id) == checkpoint_id(&files)
        {
            return Ok(files);
        }
        if !self.log.check_checkpoint()? {
            self.backup.needs.request_checkpoint();
            bail!("the checkpoint on this node's disk is corrupt; the node is writing a new one");
        }
        // The check may have replaced the file with its second copy, so open it again.
        Ok(self.log.recovery_files()?)
    }

    /// Announces a new manifest in the heartbeat.
    async fn announce(&self, bucket: &Bucket, manifest: &Manifest) {
        let is_last = self.backup.is_stopping() || self.demotion.is_some();
        let mut heartbeat = self.heartbeat.lock().await;
        heartbeat.set_written(&manifest.end, is_last);
        // On failure, the end of the round retries and reports the error.
        let _ = heartbeat
            .write_if_due(bucket, &self.backup.note_recovery_point())
            .await;
    }

    /// Waits for a recovery point that includes every record in the current checkpoint's snapshots.
    async fn recovery_point_after_checkpoint(&self) -> RecoveryPoint {
        let released = self.backup.consensus.read(Member::last_released);
        loop {
            let recovery_point = self.backup.note_recovery_point();
            if recovery_point.index >= released.index {
                return recovery_point;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Uploads the parts up to `end`, and returns their manifest.
    async fn upload(
        &self,
        bucket: &Bucket,
        progress: &mut Progress,
        files: RecoveryFiles<FileDisk>,
        end: RecoveryPoint,
    ) -> anyhow::Result<Manifest> {
        let mut manifest = self.next_manifest(progress, end)?;
        let upload = Upload {
            bucket,
            log: &self.log,
            metrics: &self.backup.metrics.backup,
            number: manifest.number,
            end,
            concurrency: self.concurrency,
        };
        if !progress.has_gap
            && let Some(last) = &progress.last
        {
            let segments = last.end.segment..=end.segment;
            let uploaded = upload.segments(&mut progress.staged, segments).await;
            progress.has_gap = uploaded.as_ref().is_err_and(is_deleted);
            uploaded?;
            manifest.appended = progress.staged.after(last.end.point());
            let stored = progress.staged.checkpoint.as_ref().map(|stored| stored.id);
            progress.needs_base |= stored != checkpoint_id(&files);
            if !progress.needs_base && manifest.number - last.base < MANIFESTS_PER_BASE {
                manifest.base = last.base;
                return Ok(manifest);
            }
        } else {
            self.backup
                .needs
                .keep(Kept::After(files.replay_from.last.index));
        }
        manifest.contents = Some(upload.base(&mut progress.staged, files).await?);
        Ok(manifest)
    }

    /// Returns the next manifest as a base without parts.
    fn next_manifest(
        &self,
        progress: &Progress,
        mut end: RecoveryPoint,
    ) -> anyhow::Result<Manifest> {
        let last = progress.last.as_ref();
        let number = last.map_or(1, |last| last.number + 1);
        let mut earlier = self.backup.recovery_points_before(&end);
        earlier.retain(|recovery_point| {
            !progress.has_gap && last.is_some_and(|last| last.end.index < recovery_point.index)
        });
        // Searching by time requires ordered timestamps, even if the previous leader's clock was ahead. The extra
        // millisecond gives an idle broker's full backup its own timestamp, so that a restore can pick whichever copy
        // is intact.
        let mut time = last.map_or(0, |last| last.end.time.saturating_add(1));
        for recovery_point in earlier.iter_mut().chain([&mut end]) {
            time = time.max(recovery_point.time);
            recovery_point.time = time;
        }
        let shared = if progress.shares_parts { last } else { None };
        let full_backup_started = match (progress.full_backup, shared) {
            (Some(full_backup), _) if full_backup.has_segments => full_backup.began,
            (_, Some(last)) => last.full_backup_started,
            (_, None) => wall_clock_ms(),
        };
        let loss = self.parameters.loss();
        let is_unrecorded = self.backup.metrics.disk_losses() != self.recorded_losses.get();
        let follows_loss =
            last.is_some_and(|last| is_unrecorded || (loss.is_some() && last.loss != loss));
        Ok(Manifest {
            format: FORMAT,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: self.backup.cluster.clone(),
            process: self.process,
            number,
            base: number,
            origin: shared.map_or(number, |last| last.origin),
            follows_gap: progress.has_gap,
            follows_loss,
            loss,
            recent_loss: last.and_then(|last| self.recent_loss(last, follows_loss)),
            follows_restart: follows_loss
                || last.is_some_and(|last| !self.backup.has_recovery_points_after(&last.end)),
            demotion: self.demotion.clone(),
            full_backup_started,
            start: last.map(|last| last.end),
            earlier,
            end,
            digest: self.log.digest(end.point())?,
            appended: Segments::new(),
            contents: None,
        })
    }

    /// Returns [`Manifest::recent_loss`] for the manifest after `last`.
    fn recent_loss(&self, last: &Manifest, follows_loss: bool) -> Option<DiskLoss> {
        // Repairing a demoted broker's backup must not produce a token that the loss had ruled out.
        if self.ends_demotion(last) && last.has_loss_in_demotion() {
            return last.recent_loss.clone();
        }
        if follows_loss {
            return Some(DiskLoss {
                noticed: wall_clock_ms(),
                demotion: self.demotion.clone(),
            });
        }
        let oldest = wall_clock_ms().saturating_sub(self.backup.config.retention_seconds * 1_000);
        last.recent_loss
            .clone()
            .filter(|loss| loss.noticed >= oldest)
    }

    fn report(&self, manifest: &Manifest, progress: &Progress) {
        match &progress.last {
            None => self.backup.set_earliest(manifest.end.time),
            Some(last) if manifest.follows_gap => {
                self.backup.metrics.backup.gaps.inc();
                warn!(
                    after = rfc3339(last.end.time),
                    before = rfc3339(manifest.end.time),
                    "the backup has a gap: records were deleted before they could be uploaded, the bucket was \
                     corrupt, or this broker was restored. Later recovery points are not affected"
                );
            }
            Some(_) => {}
        }
        if !progress.shares_parts {
            self.backup.set_repaired();
        }
        if !progress.shares_parts || manifest.follows_gap || manifest.follows_restart {
            self.backup.has_new_gaps.notify_one();
        }
        let contents = manifest.contents.as_ref().unwrap_or(&progress.staged);
        self.backup
            .set_corrupt_records(contents.has_corrupt_records());
        self.backup
            .continues(manifest, self.ends_demotion(manifest));
        if manifest.token().is_some() && !contents.has_corrupt_records() {
            info!("the backup now contains all messages of this demoted broker");
        }
    }
}

impl Progress {
    /// Starts over with a base that shares no parts with earlier manifests.
    fn after_gap(last: Manifest) -> Self {
        Self {
            last: Some(last),
            has_gap: true,
            ..Self::default()
        }
    }

    /// Moves past a manifest that this archiver has just written.
    fn finish(&mut self, mut manifest: Manifest) {
        if let Some(contents) = manifest.contents.take() {
            self.staged = contents;
        }
        self.full_backup
            .take_if(|full_backup| full_backup.has_segments);
        self.last = Some(manifest);
        self.has_gap = false;
        self.shares_parts = true;
        self.needs_base = false;
    }
}

/// Returns whether `error` means that a checkpoint deleted a segment during the upload.
fn is_deleted(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ReadError::Deleted { .. }))
}
