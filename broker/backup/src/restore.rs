//! Restores a backup into an empty data directory, and turns it into a new cluster.
//!
//! ```text
//! restoring/     the log files; a checkpoint's name identifies its upload
//! restoring.json the recovery point that `restoring/` holds completely
//! replacement/   the same two for a recovery point that shares no files with them, while a standby downloads it
//! ```
//!
//! Renaming `restoring` to `log` is the last step, so a broker never opens a partial log, and a restore can resume
//! after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;
use warren_cluster::found_with_log;
use warren_contract::backup::Takeover;
use warren_engine::node_log::data_directory;
use warren_node::lifecycle::raise_file_limit;
use warren_platform::blocking;
use warren_platform::random::random;
use warren_platform::wall_clock::rfc3339;
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_storage::segment::file_name;
use warren_storage::{Disk, FileDisk, Files, ReadOnlyDirectory, change_owner, checkpoint};

use crate::bucket::Bucket;
use crate::catalog::RestorePlan;
use crate::disk_loss::DiskLoss;
use crate::downloaded_log::DownloadedLog;
use crate::files::{remove_if_present, replace_file};
use crate::location::Location;
use crate::manifest::{Manifest, Part, RecoveryPoint, StoredFile, cluster_name};
use crate::parameters::{Predecessor, Restored};
use crate::restore_settings::RestoreSettings;
use crate::salvage;
use crate::timeline::{Downloaded, Relation};
use crate::verify::{Verified, replay};

const STAGING_DIRECTORY: &str = "restoring";
const STATE_FILE: &str = "restoring.json";
const REPLACEMENT_DIRECTORY: &str = "replacement";

/// Allow one concurrent download per this many bytes of memory limit. A download uses up to 12 MiB.
const MEMORY_PER_DOWNLOAD: u64 = 64 << 20;

const DOWNLOADS_MAX: u64 = 8;

const NO_RECOVERY_POINT: &str = "no recovery point has been downloaded yet";

/// Restores the last recovery point at or before `time`, or the latest one, into a data directory without a log.
/// Requires a multi-threaded runtime.
///
/// With `accepts_loss`, skips corrupt objects and lists them in the result.
///
/// # Errors
/// The directory has a log, or the backup has no such recovery point, cannot be read, or is corrupt.
pub async fn restore(
    location: &Location,
    time: Option<u64>,
    accepts_loss: bool,
    data_dir: &Path,
) -> anyhow::Result<Verified> {
    ensure!(
        !has_data(data_dir),
        "{} is the data directory of a broker, and a restore never overwrites messages. Choose an empty directory",
        data_dir.display()
    );
    // The restore keeps every segment open at once.
    raise_file_limit();
    let bucket = Bucket::open(location)?;
    let mut salvaged = salvage::find(&bucket, time, accepts_loss).await?;
    let mut directory = RestoredDirectory::open(data_dir)?;
    directory.download(&bucket, &salvaged.plan).await?;
    if salvaged.losses.is_empty()
        && let Some(corruption) = directory.check(&bucket, &salvaged.plan).await?
    {
        ensure!(
            accepts_loss,
            "{corruption}. Choose another time, or add --accept-loss"
        );
        salvaged.losses.push(corruption);
    }
    block_in_place(|| {
        let cluster_id = directory.finish(
            location,
            RestoreSettings::of_command(&location.url, time),
            Takeover::Restore,
            salvaged.describe_losses().into_iter().next(),
            salvaged.missing_until.clone(),
        )?;
        let log = FileDisk::open(data_dir.join("log"))?;
        replay(log, cluster_id, &salvaged)
    })
}

/// Returns whether a data directory belongs to a cluster.
pub(crate) fn has_data(data_dir: &Path) -> bool {
    let is_member = data_dir.join("members").exists() && !is_unfinished(data_dir);
    is_member || data_dir.join("log").exists()
}

/// Returns whether a data directory holds an unfinished restore.
pub(crate) fn is_unfinished(data_dir: &Path) -> bool {
    data_dir.join(STAGING_DIRECTORY).exists() && !data_dir.join("log").exists()
}

/// A data directory that is being restored. It stays locked against other processes.
pub(crate) struct RestoredDirectory {
    data_dir: PathBuf,
    disk: FileDisk,
    /// `None` until a recovery point is completely downloaded.
    state: Option<State>,
    /// Objects written to the files since the last complete recovery point.
    written: BTreeSet<String>,
    /// Files that were still corrupt after a second download, each with the
    /// [full backup](Manifest::full_backup_started) that was tried.
    corrupt_in_backup: BTreeMap<String, u64>,
    /// The [process](Manifest::process) whose timeline is known to have diverged. Cached because each comparison
    /// downloads a segment.
    diverged: Option<u64>,
    /// The unfinished download in [`REPLACEMENT_DIRECTORY`].
    replacement: Option<Box<Self>>,
}

/// A recovery point that the files hold completely. They may contain later bytes too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    cluster: String,
    /// See [`Manifest::origin`].
    origin: u64,
    #[serde(flatten)]
    end: Downloaded,
    /// See [`Manifest::recent_loss`].
    recent_loss: Option<DiskLoss>,
    /// Whether the writer marked any of the bytes as corrupt.
    #[serde(default)]
    has_corrupt_records: bool,
    /// Name of the checkpoint file.
    checkpoint: Option<String>,
    /// How many bytes of each file belong to the recovery point.
    used: BTreeMap<String, u64>,
}

impl RestoredDirectory {
    /// Starts a restore, or resumes an interrupted one.
    pub(crate) fn open(data_dir: &Path) -> anyhow::Result<Self> {
        data_directory::create(data_dir)?;
        let is_continued = is_unfinished(data_dir);
        let disk = FileDisk::open(data_dir.join(STAGING_DIRECTORY))?;
        let mut directory = Self {
            data_dir: data_dir.to_owned(),
            disk,
            state: State::read(data_dir)?,
            written: BTreeSet::new(),
            corrupt_in_backup: BTreeMap::new(),
            diverged: None,
            replacement: None,
        };
        if is_continued {
            directory.adopt_replacement()?;
        }
        directory.remove_replacement()?;
        if !is_continued || directory.state.is_none() {
            directory.save(None)?;
        }
        Ok(directory)
    }

    /// Returns the last recovery point that is completely downloaded.
    pub(crate) fn recovery_point(&self) -> Option<RecoveryPoint> {
        self.state.as_ref().map(|state| state.end.recovery_point)
    }

    /// Returns the writer's last loss before this recovery point.
    pub(crate) fn recent_loss(&self) -> Option<&DiskLoss> {
        self.state.as_ref()?.recent_loss.as_ref()
    }

    /// Returns how many parts have been downloaded towards the next recovery point.
    pub(crate) fn pending_parts(&self) -> usize {
        let replacement = self.replacement.as_ref();
        self.written.len() + replacement.map_or(0, |directory| directory.written.len())
    }

    /// Like [`download`](Self::download), but never gives up the current recovery point before `plan` is complete.
    /// Fails unless `plan` is on the same timeline.
    pub(crate) async fn follow(
        &mut self,
        bucket: &Bucket,
        plan: &RestorePlan,
    ) -> anyhow::Result<()> {
        self.adopt_replacement()?;
        self.check_timeline(bucket, plan).await?;
        if self
            .state
            .as_ref()
            .is_none_or(|state| state.has_origin_of(&plan.manifest))
        {
            self.remove_replacement()?;
            return self.extend(bucket, plan).await;
        }
        if let Some(state) = &self.state {
            ensure!(
                state.has_corrupt_records || !plan.contents.has_corrupt_records(),
                "the writer has re-uploaded its message log with corrupt records, and this standby may hold their \
                 last intact copy. It stays at {}, even in a failover, until the writer's backup is intact. Unless a \
                 cluster repairs the records, promote this standby in isolation from your applications and move its \
                 messages",
                rfc3339(state.end.recovery_point.time)
            );
        }
        let replacement = match self.replacement.take() {
            Some(replacement) => replacement,
            None => Box::new(Self::open(&self.data_dir.join(REPLACEMENT_DIRECTORY))?),
        };
        self.replacement
            .insert(replacement)
            .download(bucket, plan)
            .await?;
        self.adopt_replacement()
    }

    /// Fails if `plan` may be missing records that the directory already has.
    async fn check_timeline(&mut self, bucket: &Bucket, plan: &RestorePlan) -> anyhow::Result<()> {
        let Some(state) = &self.state else {
            return Ok(());
        };
        let process = Some(plan.manifest.process);
        let relation = if self.diverged == process {
            Relation::Diverged
        } else {
            state.end.compare(bucket, plan).await?
        };
        if relation == Relation::Diverged {
            self.diverged = process;
        }
        let cause = match relation {
            Relation::Continues => return Ok(()),
            _ if state.cluster != plan.manifest.cluster => {
                "the source now has the backup of another cluster, which may be missing messages that this standby has"
            }
            Relation::Shorter => {
                "the backup has lost records that this standby has. Wait for the writer to upload them again, unless \
                 it was rolled back to a snapshot"
            }
            Relation::Diverged => {
                "the backup's timeline has diverged from this standby's, so its writer was rolled back to a snapshot"
            }
            Relation::Unknown => {
                "the backup no longer has this standby's recovery point, so its writer may have been rolled back to a \
                 snapshot"
            }
        };
        bail!(
            "{cause}. This standby stays at {}, even in a failover. To discard its data and follow the backup, which \
             ends at {}, restart the standby with an empty volume",
            rfc3339(state.end.recovery_point.time),
            rfc3339(plan.recovery_point.time)
        )
    }

    /// Moves the files of a completed replacement into this directory. Safe to repeat after a crash or error.
    fn adopt_replacement(&mut self) -> anyhow::Result<()> {
        let directory = self.data_dir.join(REPLACEMENT_DIRECTORY);
        let Some(state) = State::read(&directory)? else {
            return Ok(());
        };
        // Until all files have moved, the directory is a mix of two recovery points.
        self.state = None;
        for name in state.used.keys() {
            let source = directory.join(STAGING_DIRECTORY).join(name);
            if source.try_exists()? {
                fs::rename(source, self.disk.path().join(name))?;
            }
        }
        self.disk.sync_dir()?;
        self.save(Some(state))?;
        self.remove_replacement()
    }

    fn remove_replacement(&mut self) -> anyhow::Result<()> {
        self.replacement = None;
        let directory = self.data_dir.join(REPLACEMENT_DIRECTORY);
        if directory.try_exists()? {
            fs::remove_dir_all(directory)?;
            File::open(&self.data_dir)?.sync_all()?;
        }
        Ok(())
    }

    /// Downloads whatever the directory is missing for `plan`. After an error, the directory still has its last
    /// recovery point, unless `plan` doesn't build on it.
    pub(crate) async fn download(
        &mut self,
        bucket: &Bucket,
        plan: &RestorePlan,
    ) -> anyhow::Result<()> {
        if let Some(state) = &self.state
            && (!state.has_origin_of(&plan.manifest)
                || state.end.compare(bucket, plan).await? != Relation::Continues)
        {
            self.save(None)?;
        }
        self.extend(bucket, plan).await
    }

    /// Downloads the bytes between the directory's recovery point and `plan`, which must build on it.
    async fn extend(&mut self, bucket: &Bucket, plan: &RestorePlan) -> anyhow::Result<()> {
        let (next, files) = State::of(plan);
        if self.state.as_ref() == Some(&next) {
            return Ok(());
        }
        let mut missing = Vec::new();
        for (name, stored) in files {
            let known = self
                .state
                .as_ref()
                .and_then(|state| state.used.get(&name))
                .copied()
                .unwrap_or_default();
            let mut parts = stored
                .parts
                .iter()
                .filter(|part| part.end() > known)
                .peekable();
            if parts.peek().is_some() {
                let file = self.open_file(&name, stored.len)?;
                missing.extend(parts.map(|part| Download::new(&file, part, known)));
            }
        }
        self.write_parts(bucket, missing).await?;
        self.save(Some(next))
    }

    /// Verifies every record of the downloaded `plan`, and downloads corrupt files again. Returns any corruption that
    /// remains.
    pub(crate) async fn check(
        &mut self,
        bucket: &Bucket,
        plan: &RestorePlan,
    ) -> anyhow::Result<Option<String>> {
        let (_, files) = State::of(plan);
        let full_backup_started = plan.manifest.full_backup_started;
        loop {
            let mut corrupt = self.corrupt_files().await?;
            let Some(first) = corrupt.values().next().cloned() else {
                self.corrupt_in_backup.clear();
                return Ok(None);
            };
            corrupt
                .retain(|name, _| self.corrupt_in_backup.get(name) != Some(&full_backup_started));
            if corrupt.is_empty() {
                return Ok(Some(format!(
                    "the message log in the backup has corrupt records ({first})"
                )));
            }
            for (name, reason) in corrupt {
                if let Some((_, stored)) = files.iter().find(|(other, _)| *other == name) {
                    warn!(reason, "downloading a corrupt log file again");
                    self.download_again(bucket, &name, stored)
                        .await
                        .context(reason)?;
                }
                self.corrupt_in_backup.insert(name, full_backup_started);
            }
        }
    }

    /// Verifies every record of the last complete recovery point. Returns the corrupt files by name, each with a
    /// reason.
    pub(crate) async fn corrupt_files(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let state = self.state.clone().context(NO_RECOVERY_POINT)?;
        let log = DownloadedLog {
            directory: ReadOnlyDirectory::open(self.disk.path())?,
            recovery_point: state.end.recovery_point,
            checkpoint: state.checkpoint,
            used: state.used,
        };
        blocking::run(move || log.corrupt_files()).await?
    }

    /// Downloads a file again, and replaces the old one only when the new copy is complete.
    async fn download_again(
        &self,
        bucket: &Bucket,
        name: &str,
        stored: &StoredFile,
    ) -> anyhow::Result<()> {
        let unfinished = format!("{name}.new");
        let file = Arc::new(self.disk.create(&unfinished, stored.len)?);
        for part in &stored.parts {
            let (download, bytes) = Download::new(&file, part, 0).run(bucket.clone()).await?;
            block_in_place(|| download.write(&bytes))?;
        }
        block_in_place(|| file.sync_data())?;
        self.disk.rename(&unfinished, name)?;
        Ok(self.disk.sync_dir()?)
    }

    fn open_file(&self, name: &str, len: u64) -> anyhow::Result<Arc<File>> {
        let file = match self.disk.open(name) {
            Ok(file) if self.disk.len(&file)? == len => Ok(file),
            _ => self.disk.create(name, len),
        };
        let directory = self.disk.path().display();
        let file = file.with_context(|| format!("cannot create {name} in {directory}"))?;
        Ok(Arc::new(file))
    }

    /// Writes and syncs the parts.
    async fn write_parts(&mut self, bucket: &Bucket, parts: Vec<Download>) -> anyhow::Result<()> {
        let mut files: Vec<_> = parts.iter().map(|part| Arc::clone(&part.file)).collect();
        files.dedup_by(|one, other| Arc::ptr_eq(one, other));
        let mut parts = parts;
        parts.retain(|download| !self.written.contains(&download.part.object));
        let concurrency = (process_memory_limit()? / MEMORY_PER_DOWNLOAD).clamp(1, DOWNLOADS_MAX);
        let mut downloads = stream::iter(parts)
            .map(|download| AbortOnDropHandle::new(tokio::spawn(download.run(bucket.clone()))))
            .buffer_unordered(concurrency as usize);
        while let Some(downloaded) = downloads.try_next().await? {
            let (download, bytes) = downloaded?;
            block_in_place(|| download.write(&bytes))
                .context("cannot write to the data directory")?;
            self.written.insert(download.part.object);
        }
        block_in_place(|| files.iter().try_for_each(|file| file.sync_data()))?;
        Ok(self.disk.sync_dir()?)
    }

    /// Persists `state`, then deletes the files that it doesn't need.
    fn save(&mut self, state: Option<State>) -> anyhow::Result<()> {
        replace_file(&self.data_dir, STATE_FILE, &serde_json::to_vec(&state)?)?;
        self.state = state;
        self.written.clear();
        self.remove_other_files()
    }

    fn remove_other_files(&self) -> anyhow::Result<()> {
        for name in self.disk.list()? {
            let state = self.state.as_ref();
            if name != "lock" && state.is_none_or(|state| !state.used.contains_key(&name)) {
                self.disk.remove(&name)?;
            }
        }
        Ok(self.disk.sync_dir()?)
    }

    /// Turns the last complete recovery point into the log of a new cluster with this node as its only member. Returns
    /// the cluster id.
    ///
    /// See [`Restored`] for the arguments.
    pub(crate) fn finish(
        mut self,
        source: &Location,
        settings: RestoreSettings,
        takeover: Takeover,
        corruption: Option<String>,
        missing_until: Option<String>,
    ) -> anyhow::Result<u128> {
        self.adopt_replacement()?;
        self.remove_replacement()?;
        let state = self.state.as_ref().context(NO_RECOVERY_POINT)?;
        self.remove_other_files()?;
        self.erase_after(&state.end.recovery_point)?;
        let staging = self.disk.path();
        if let Some(name) = &state.checkpoint {
            fs::copy(staging.join(name), staging.join(checkpoint::FILE_NAME)).with_context(
                || format!("cannot copy {name}, without which the log cannot be read"),
            )?;
        }
        let cluster_id = random().max(1);
        change_owner(&self.disk, cluster_id)?;
        let restored = Restored {
            cluster: cluster_name(cluster_id),
            original: state.cluster.clone(),
            source: source.url.clone(),
            time: rfc3339(state.end.recovery_point.time),
            settings,
            takeover,
            corruption,
            missing_until,
            predecessor: (takeover == Takeover::Automatic).then(|| Predecessor {
                cluster: state.cluster.clone(),
                index: state.end.recovery_point.index,
            }),
        };
        restored.save(&self.data_dir)?;
        found_with_log(&self.data_dir, cluster_id, state.end.recovery_point.last())?;
        let log = self.data_dir.join("log");
        fs::rename(staging, &log)?;
        File::open(&self.data_dir)?.sync_all()?;
        remove_if_present(&self.data_dir.join(STATE_FILE))?;
        if let Some(name) = &state.checkpoint {
            remove_if_present(&log.join(name))?;
        }
        Ok(cluster_id)
    }

    /// Zeroes the records after a recovery point.
    fn erase_after(&self, recovery_point: &RecoveryPoint) -> io::Result<()> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let file = match self.disk.open(&file_name(recovery_point.segment)) {
            // A failover proceeds even if the segment is lost.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        let len = self.disk.len(&file)?;
        for offset in (u64::from(recovery_point.offset)..len).step_by(ZEROS.len()) {
            let count = (len - offset).min(ZEROS.len() as u64);
            file.write_all_at(&ZEROS[..count as usize], offset)?;
        }
        file.sync_data()
    }
}

impl State {
    /// Reads a data directory's state. Returns `None` if it has no complete recovery point.
    fn read(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = data_dir.join(STATE_FILE);
        match fs::read(&path) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Returns the state after downloading `plan`, and the plan's files by name.
    fn of(plan: &RestorePlan) -> (Self, Vec<(String, &StoredFile)>) {
        let mut files = Vec::new();
        let mut used = BTreeMap::new();
        for (seq, file) in &plan.contents.segments {
            used.insert(
                file_name(*seq),
                plan.recovery_point.used_len(*seq, file.len),
            );
            files.push((file_name(*seq), file));
        }
        let checkpoint = plan.contents.checkpoint.as_ref().map(|stored| {
            // Different nodes or timelines can produce different checkpoints with the same id, so mix in the random
            // object name.
            let object = stored.file.parts.first().map_or("", |part| &part.object);
            let name = format!(
                "checkpoint-{}-{:08x}",
                stored.id.0,
                crc32c::crc32c(object.as_bytes())
            );
            used.insert(name.clone(), stored.file.len);
            files.push((name.clone(), &stored.file));
            name
        });
        let state = Self {
            cluster: plan.manifest.cluster.clone(),
            origin: plan.manifest.origin,
            end: Downloaded::of(plan),
            recent_loss: plan.manifest.recent_loss.clone(),
            has_corrupt_records: plan.contents.has_corrupt_records(),
            checkpoint,
            used,
        };
        (state, files)
    }

    fn has_origin_of(&self, manifest: &Manifest) -> bool {
        self.cluster == manifest.cluster && self.origin == manifest.origin
    }
}

/// A part that has yet to be written to its file.
struct Download {
    file: Arc<File>,
    part: Part,
    /// Leading bytes of the part that the file already has. They aren't overwritten, because they may come from a
    /// different node.
    skipped: usize,
}

impl Download {
    /// `known` is how many bytes the file already has.
    fn new(file: &Arc<File>, part: &Part, known: u64) -> Self {
        Self {
            file: Arc::clone(file),
            part: part.clone(),
            skipped: known.saturating_sub(part.offset) as usize,
        }
    }

    async fn run(self, bucket: Bucket) -> anyhow::Result<(Self, Bytes)> {
        let bytes = bucket.part(&self.part).await?;
        Ok((self, bytes))
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let offset = self.part.offset + self.skipped as u64;
        self.file.write_all_at(&bytes[self.skipped..], offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::PARTS;
    use crate::catalog::tests::empty_bucket;
    use crate::manifest::Contents;
    use crate::manifest::tests::manifest;

    /// Returns a plan with a new origin. Its time, and every byte of its two segments, equals `origin`.
    async fn point(bucket: &Bucket, origin: u8) -> RestorePlan {
        let number = origin.into();
        let mut contents = Contents::default();
        for seq in 0..2 {
            let (part, _) = bucket
                .put_part(number, 0, vec![origin; 4096])
                .await
                .unwrap();
            let file = StoredFile {
                len: 4096,
                parts: vec![part],
            };
            contents.segments.insert(seq, file);
        }
        let manifest = Manifest {
            origin: number,
            ..manifest(number, number, &[number])
        };
        RestorePlan {
            recovery_point: manifest.end,
            manifest,
            contents,
            contents_bytes: 0,
        }
    }

    #[track_caller]
    fn assert_has(directory: &RestoredDirectory, origin: u8) {
        assert_eq!(directory.recovery_point().unwrap().time, u64::from(origin));
        for seq in 0..2 {
            let bytes = fs::read(directory.disk.path().join(file_name(seq))).unwrap();
            assert!(bytes == [origin; 4096], "segment {seq}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn standby_keeps_its_recovery_point_until_a_later_origin_is_complete() {
        let ((_store, bucket), data) = (empty_bucket(), tempfile::tempdir().unwrap());
        let mut directory = RestoredDirectory::open(data.path()).unwrap();
        directory
            .follow(&bucket, &point(&bucket, 1).await)
            .await
            .unwrap();
        let broken = point(&bucket, 2).await;
        let lost = broken.contents.parts().last().unwrap().object.clone();
        bucket.delete(PARTS, &[lost]).await.unwrap();
        directory.follow(&bucket, &broken).await.unwrap_err();
        let mut marked = point(&bucket, 2).await;
        marked.contents.segments.get_mut(&0).unwrap().parts[0].has_corrupt_records = true;
        directory.follow(&bucket, &marked).await.unwrap_err();
        assert_has(&directory, 1);
        directory
            .follow(&bucket, &point(&bucket, 3).await)
            .await
            .unwrap();
        assert_has(&directory, 3);
        let earlier = point(&bucket, 2).await;
        directory.follow(&bucket, &earlier).await.unwrap_err();
        assert_has(&directory, 3);
        assert!(!data.path().join(REPLACEMENT_DIRECTORY).exists());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn replacement_is_completed_after_a_crash() {
        let ((_store, bucket), data) = (empty_bucket(), tempfile::tempdir().unwrap());
        let replacement = data.path().join(REPLACEMENT_DIRECTORY);
        for (path, origin) in [(data.path(), 1), (replacement.as_path(), 2)] {
            let mut directory = RestoredDirectory::open(path).unwrap();
            directory
                .download(&bucket, &point(&bucket, origin).await)
                .await
                .unwrap();
        }
        let moved = Path::new(STAGING_DIRECTORY).join(file_name(0));
        fs::rename(replacement.join(&moved), data.path().join(&moved)).unwrap();
        assert_has(&RestoredDirectory::open(data.path()).unwrap(), 2);
    }
}
