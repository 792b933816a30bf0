//! Opens and replays the node's message log, starts the log thread, and reports synced records to consensus.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tracing::{error, info, warn};
use warren_config::Config;
use warren_model::command::{PendingLinks, place_compaction};
use warren_model::limits::ENTRY_BYTES;
use warren_model::{Location, Place, ShardId};
use warren_platform::logging;
use warren_replication::{MEMBERS_SHARD, Members, RecordId, SharedMember};
use warren_resources::alarms::Alarms;
use warren_resources::alarms::disk::DiskMonitor;
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_session::limits::MESSAGE_BYTES_MAX;
use warren_storage::{
    Batch, Completion, CorruptPart, Disk, FileDisk, Kind, Log, LogEnd, LogError, LogWriter,
    MAX_PAYLOAD_LEN, Options, Position, Record, RecordError, Recovered, Retention, Tag,
};
use warren_telemetry::metrics::Metrics;

use crate::consensus::Consensus;
use crate::mailbox::signal::ShardSignal;
use crate::node_log::body_reader::{LogBodyReader, SharedReads, SyncedEnd};
use crate::node_log::loader::Loader;
use crate::node_log::repair::LogRepair;
use crate::node_log::sizes::LogSizes;

/// The largest message must fit in one record, together with the header and the other commands in its entry.
const _: () =
    assert!(MESSAGE_BYTES_MAX + 2 * ENTRY_BYTES as u64 + (1 << 20) < MAX_PAYLOAD_LEN as u64);

/// Receives the log's contents in replay order.
pub trait LogReplay {
    /// A shard's state as of the checkpoint. Snapshots arrive before any entries.
    fn snapshot(&mut self, _shard: ShardId, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// An entry that is newer than the shard's snapshot.
    fn entry(&mut self, _shard: ShardId, _at: Place, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// A compaction record, which moves messages of any shard to a new location.
    fn compaction(&mut self, _at: Location, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// The cluster membership as of record `id`.
    fn members(&mut self, _id: RecordId, _members: Members) {}
    /// Corrupt records that were skipped. `shard` is `None` if they could belong to any shard.
    fn corrupt(&mut self, _shard: Option<ShardId>, _at: Place, _bytes: &[u8]) {}
}

/// The last two membership changes in a log. Both are kept because truncation may remove the newer one.
#[derive(Debug, Default)]
pub struct LastMembers(pub VecDeque<(RecordId, Members)>);

impl LogReplay for LastMembers {
    fn members(&mut self, id: RecordId, members: Members) {
        self.0.push_back((id, members));
        if self.0.len() > 2 {
            self.0.pop_front();
        }
    }
}

/// A log that is open, but has no log thread yet.
pub struct OpenedLog {
    /// The log's files, recovered and ready for appending.
    pub log: Log<FileDisk>,
    /// The last record of each shard.
    pub last: BTreeMap<ShardId, RecordId>,
    /// Size limits derived from the configuration, the volume size and the memory limit.
    pub bounds: LogSizes,
    /// Reads and repairs records. As returned by [`open`], it has no other nodes to fetch copies from.
    pub repair: LogRepair,
}

/// Opens the log in the data directory and replays it into `replay`.
///
/// Corrupt records are an error, unless `accepts_loss` is set or they are listed in `lost_parts`, in which case they are skipped.
///
/// # Errors
/// Fails if [`volume`] fails, the log cannot be read or recovered, or a snapshot or record cannot be replayed.
pub fn open(
    config: &Config,
    cluster_id: u128,
    accepts_loss: bool,
    lost_parts: Vec<CorruptPart>,
    replay: &mut impl LogReplay,
) -> anyhow::Result<OpenedLog> {
    let (disk, options, bounds) = volume(config, cluster_id)?;
    let options = Options {
        accepts_loss,
        lost_parts,
        ..options
    };
    let mut replayer = Replayer::new(replay);
    let log = Log::open(disk, options, |found| replayer.add(found))?;
    let last = replayer.finish()?;
    Ok(OpenedLog {
        repair: LogRepair::new(log.reader(), None),
        log,
        last,
        bounds,
    })
}

/// Replays a log that doesn't belong to a running node into `replay`. Skips corrupt records if `accepts_loss` is set.
///
/// # Errors
/// Fails if the log cannot be read or recovered, a snapshot cannot be decoded, or a record has an unknown format.
pub fn replay_files<D: Disk>(
    disk: D,
    cluster_id: u128,
    accepts_loss: bool,
    replay: &mut impl LogReplay,
) -> anyhow::Result<Log<D>> {
    let options = Options {
        cluster_id,
        accepts_loss,
        ..Options::default()
    };
    let mut replayer = Replayer::new(replay);
    let log = Log::open(disk, options, |found| replayer.add(found))?;
    replayer.finish()?;
    Ok(log)
}

/// Locks the log directory and returns log options sized for its volume.
///
/// # Errors
/// Fails if the directory cannot be created or locked, or the volume size or memory limit cannot be read.
pub fn volume(config: &Config, cluster_id: u128) -> anyhow::Result<(FileDisk, Options, LogSizes)> {
    let directory = config.data_dir.join("log");
    let disk = FileDisk::open(&directory)?;
    if !disk.is_private().unwrap_or(true) {
        let directory = directory.display();
        warn!(directory = %directory, "cannot restrict the permissions of the message log directory, so other users may be \
            able to read messages; another user owns the directory, or the volume does not support permissions");
    }
    let volume = disk.space().with_context(|| {
        format!(
            "cannot read the size of the volume of {}",
            directory.display()
        )
    })?;
    let bounds = LogSizes::new(&config.log, volume.total, process_memory_limit()?);
    let options = Options {
        cluster_id,
        segment_len: bounds.segment_bytes,
        // Publishers are blocked once free space drops to the reserve. Acknowledgements may use all of it except this eighth,
        // which is kept for the next checkpoint.
        reserve: bounds.reserve_bytes / 8,
        // In a cluster, a checkpoint waits for the log, so a full log needs a spare segment to make progress.
        has_spare_segment: config.cluster.is_some(),
        ..Options::default()
    };
    Ok((disk, options, bounds))
}

/// Feeds a log's contents to a [`LogReplay`], stopping at the first error.
struct Replayer<'a, R> {
    replay: &'a mut R,
    /// The last record of each shard.
    last: BTreeMap<ShardId, RecordId>,
    failure: Option<anyhow::Error>,
}

impl<'a, R: LogReplay> Replayer<'a, R> {
    fn new(replay: &'a mut R) -> Self {
        Self {
            replay,
            last: BTreeMap::new(),
            failure: None,
        }
    }

    fn add(&mut self, found: Recovered) {
        if self.failure.is_none() {
            self.failure = recovered(found, &mut self.last, self.replay).err();
        }
    }

    fn finish(self) -> anyhow::Result<BTreeMap<ShardId, RecordId>> {
        self.failure.map_or(Ok(self.last), Err)
    }
}

/// Replays one snapshot or record, updating `last`, the last record of each shard.
fn recovered(
    found: Recovered,
    last: &mut BTreeMap<ShardId, RecordId>,
    replay: &mut impl LogReplay,
) -> anyhow::Result<()> {
    match found {
        Recovered::Snapshot(snapshot) if snapshot.shard == MEMBERS_SHARD => {
            let members = Members::decode(&snapshot.payload)
                .context("cannot decode the cluster membership in the checkpoint")?;
            replay.members(snapshot.last, members);
            Ok(())
        }
        Recovered::Snapshot(snapshot) => {
            let shard = ShardId(snapshot.shard);
            last.insert(shard, snapshot.last);
            replay
                .snapshot(shard, &snapshot.payload)
                .with_context(|| format!("cannot decode the snapshot of shard {}", shard.0))
        }
        Recovered::Record {
            tag,
            id,
            position,
            stamp,
            payload,
        } => {
            let shard = ShardId(tag.shard);
            let place = location(position).stamped(stamp);
            let applied = match tag.kind {
                Kind::Entry => replay_entry(id, last.entry(shard).or_default(), || {
                    replay.entry(shard, place, &payload)
                }),
                Kind::Compaction => replay.compaction(place.at, &payload),
                Kind::Members => Members::decode(&payload)
                    .context("the checkpoint contains no cluster membership")
                    .map(|members| replay.members(id, members)),
                _ => Ok(()),
            };
            applied.with_context(|| {
                format!(
                    "cannot apply record {id} of shard {} ({:?})",
                    shard.0, tag.kind
                )
            })
        }
        Recovered::Corrupt {
            tag,
            position,
            stamp,
            payload,
        } => {
            // Only entries matter: the log's internal records have no payload, and compacted messages still exist at their old
            // location.
            let is_entry = tag.is_none_or(|tag| tag.kind == Kind::Entry);
            if is_entry {
                let shard = tag.map(|tag| ShardId(tag.shard));
                replay.corrupt(shard, location(position).stamped(stamp), &payload);
            }
            Ok(())
        }
    }
}

/// Applies an entry unless the shard's snapshot already covers it.
fn replay_entry(
    id: RecordId,
    last: &mut RecordId,
    apply: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // Compare whole ids, not just indexes: a log that has lost its tail reuses indexes in a later term.
    if id <= *last {
        return Ok(());
    }
    *last = id;
    apply()
}

/// Wraps a compaction payload in a log record.
///
/// # Errors
/// The payload is too long.
pub(crate) fn compaction_record(payload: Bytes) -> Result<Record, RecordError> {
    let tag = Tag {
        kind: Kind::Compaction,
        shard: ShardId::METADATA.0,
    };
    Record::placed(tag, payload.len(), move |at, stamp| {
        place_compaction(std::slice::from_ref(&payload), location(at).stamped(stamp))
    })
}

/// Converts a log position to the equivalent type used by shards.
pub fn location(position: Position) -> Location {
    Location {
        segment: position.segment,
        offset: position.offset,
        len: position.len,
    }
}

/// Converts a shard's location to the equivalent type used by the log.
pub fn position(location: Location) -> Position {
    Position {
        segment: location.segment,
        offset: location.offset,
        len: location.len,
    }
}

/// Delay between a topology change and the checkpoint that it triggers. The log stores the change only once, whereas checkpoints
/// have a redundant copy.
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(60);

/// A shutdown writes a checkpoint if the log has grown by the usual checkpoint distance divided by this.
const SHUTDOWN_CHECKPOINT_SHARE: u64 = 16;

/// Counts the bytes since the last checkpoint, and wakes the checkpoint task when the next one is
/// due.
#[derive(Debug, Clone)]
pub struct CheckpointTrigger {
    since: Arc<AtomicU64>,
    total: Arc<AtomicU64>,
    enough: Arc<AtomicU64>,
    notify: Arc<Notify>,
    /// Notified when the topology changes.
    topology: Arc<Notify>,
    /// The value of `total` when the last finished round of the checkpoint task began.
    finished: watch::Sender<u64>,
}

impl CheckpointTrigger {
    pub(crate) fn new(since: u64, enough: u64) -> Self {
        let due = Self {
            since: Arc::default(),
            total: Arc::default(),
            enough: Arc::new(AtomicU64::new(enough)),
            notify: Arc::default(),
            topology: Arc::default(),
            finished: watch::Sender::new(0),
        };
        due.written(since);
        due
    }

    /// Returns the bytes written to the log, counting from the last checkpoint before this leader started.
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    fn written(&self, bytes: u64) {
        self.total.fetch_add(bytes, Ordering::Relaxed);
        let since = self.since.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if since >= self.enough.load(Ordering::Relaxed) {
            self.now();
        }
    }

    /// Requests a checkpoint now.
    pub fn now(&self) {
        self.notify.notify_one();
    }

    /// Requests a checkpoint and waits for it, unless so little has been written since the last one that
    /// replaying it is cheaper.
    pub async fn before_shutdown(&self) {
        let worthwhile = self.enough.load(Ordering::Relaxed) / SHUTDOWN_CHECKPOINT_SHARE;
        if self.since.load(Ordering::Relaxed) < worthwhile {
            return;
        }
        let written = self.total();
        self.now();
        // The channel can't close, because `self` holds a sender.
        let _ = self
            .finished
            .subscribe()
            .wait_for(|total| *total >= written)
            .await;
    }

    /// Records the end of a round that began after `total` bytes.
    pub(crate) fn finish(&self, total: u64) {
        self.finished.send_replace(total);
    }

    /// Schedules a checkpoint in one minute to protect a topology change.
    pub(crate) fn topology_changed(&self) {
        self.topology.notify_one();
    }

    /// Waits until a checkpoint is due. Topology changes are ignored if `has_others` is set, because other nodes replicate them.
    pub(crate) async fn wait(&self, has_others: bool) {
        let after_change = async {
            self.topology.notified().await;
            sleep(TOPOLOGY_INTERVAL).await;
        };
        tokio::select! {
            () = self.notify.notified() => {}
            () = after_change, if !has_others => {}
        }
    }

    /// Resets the count at the start of a checkpoint.
    pub(crate) fn begin(&self) {
        self.since.store(0, Ordering::Relaxed);
    }

    pub(crate) fn set_enough(&self, bytes: u64) {
        self.enough.store(bytes, Ordering::Relaxed);
    }
}

/// The running log with its readers and monitors.
pub struct NodeLog {
    /// Owns the log thread and provides handles for appending records.
    pub writer: LogWriter,
    /// Reads records, and repairs corrupt ones with copies from other nodes.
    pub repair: LogRepair,
    /// Writes checkpoints and deletes obsolete segments.
    pub retention: Retention<FileDisk>,
    synced: SyncedEnd,
    /// Is told which records are synced, and notifies the shards once they are committed.
    pub consensus: Consensus,
    shared_reads: SharedReads,
    loader: Loader,
    /// Messages whose links some shards haven't applied yet. Checkpoints must retain their segments.
    pub pending_links: Arc<Mutex<PendingLinks>>,
    /// Wakes the checkpoint task when the next checkpoint is due.
    pub checkpoint: CheckpointTrigger,
    /// Measures free space on the log's volume and sets the disk alarm.
    pub space: DiskMonitor,
    /// Channels to the shards, indexed by shard number. The first is the metadata shard.
    pub signals: Vec<UnboundedSender<ShardSignal>>,
    /// Size limits derived from the configuration, the volume size and the memory limit.
    pub bounds: LogSizes,
}

impl OpenedLog {
    /// Replays the log again, as a follower must when it becomes the leader.
    ///
    /// # Errors
    /// Fails if the log cannot be synced or read, a snapshot cannot be decoded, or a record has an unknown format.
    pub fn replay(&mut self, replay: &mut impl LogReplay) -> anyhow::Result<()> {
        let mut replayer = Replayer::new(replay);
        self.log.replay(|found| replayer.add(found))?;
        self.last = replayer.finish()?;
        Ok(())
    }

    /// Returns a message body reader for use during recovery, before the log thread starts.
    pub fn bodies(&self) -> LogBodyReader {
        // No limit is needed, because recovery sends no messages to clients.
        let shared_reads = SharedReads::new(Arc::default());
        LogBodyReader::new(self.repair.clone(), SyncedEnd::default(), shared_reads)
    }
}

impl NodeLog {
    /// Starts the log thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned, or the first record of a new term cannot be queued.
    pub fn start(
        opened: OpenedLog,
        consensus: Consensus,
        signals: Vec<UnboundedSender<ShardSignal>>,
        alarms: Arc<Alarms>,
        metrics: Metrics,
    ) -> anyhow::Result<Self> {
        let OpenedLog {
            log,
            bounds,
            repair,
            ..
        } = opened;
        let begins_term = log.last().term < consensus.view().borrow().term;
        // Register the shards before the log thread starts reporting records to consensus.
        consensus.serve(signals.clone(), log.end());
        let retention = log.retention();
        let synced = SyncedEnd::default();
        synced.set(log.end().point);
        let shared_reads = SharedReads::new(Arc::clone(&alarms.budget));
        let loader = Loader::new(repair.reader().clone(), metrics.clone());
        let checkpoint =
            CheckpointTrigger::new(log.bytes_since_checkpoint(), bounds.checkpoint_bytes);
        repair.set_checkpoint_trigger(checkpoint.clone());
        let space = DiskMonitor::new(retention.clone(), bounds.reserve_bytes, alarms);
        // Measure now, so that a full volume raises the alarm before the first client connects.
        space.measure();
        let completions = ShardNotifier {
            shards: signals.clone(),
            synced: synced.clone(),
            checkpoint: checkpoint.clone(),
            space: space.clone(),
            metrics,
            segment: log.active_segment(),
            consensus: consensus.clone(),
        };
        let writer = LogWriter::spawn_bounded(log, completions, bounds.queue_bytes)?;
        if begins_term {
            writer.handle().append(Record::first_of_term())?;
        }
        Ok(Self {
            writer,
            repair,
            retention,
            synced,
            consensus,
            shared_reads,
            loader,
            pending_links: Arc::default(),
            checkpoint,
            space,
            signals,
            bounds,
        })
    }

    /// Returns a message body reader for one shard.
    pub(crate) fn bodies(&self, shard: ShardId) -> LogBodyReader {
        // Use a weak sender, because a shard only stops once all of its signal senders are dropped.
        let signals = self.signals[usize::from(shard.0)].downgrade();
        LogBodyReader::new(
            self.repair.clone(),
            self.synced.clone(),
            self.shared_reads.clone(),
        )
        .with_loader(self.loader.clone(), signals)
    }
}

/// Reports synced records to consensus, which notifies the shards once they are committed.
struct ShardNotifier {
    consensus: Consensus,
    /// Channels to the shards, indexed by shard number. The first is the metadata shard.
    shards: Vec<UnboundedSender<ShardSignal>>,
    synced: SyncedEnd,
    checkpoint: CheckpointTrigger,
    space: DiskMonitor,
    metrics: Metrics,
    /// The segment that contains the end of the last batch.
    segment: u32,
}

impl ShardNotifier {
    /// Publishes the new end of the synced log.
    fn advance(&mut self, end: LogEnd) {
        self.synced.set(end.point);
        // Starting a segment allocates disk space, so measure the free space again.
        if self.segment != end.point.segment {
            self.segment = end.point.segment;
            self.space.measure();
        }
    }
}

impl Drop for ShardNotifier {
    /// Aborts if the log thread panics, because the shards would otherwise wait forever.
    fn drop(&mut self) {
        if std::thread::panicking() {
            error!("the message log thread panicked; ending the process");
            logging::abort();
        }
    }
}

impl Completion for ShardNotifier {
    fn written(&mut self, last: RecordId) {
        self.consensus.step(|member| member.written(last));
    }

    fn members_changed(&mut self, record: RecordId) {
        self.consensus.step(|member| member.change_members(record));
    }

    fn synced(&mut self, batch: Batch<'_>) {
        self.metrics.log_synced(&batch);
        self.consensus
            .step(|member| member.synced(batch.records, batch.end));
        self.advance(batch.end);
        self.checkpoint.written(batch.bytes);
    }

    /// Aborts after a disk error. What reached the disk is unknown until a restart reads it back.
    fn failed(&mut self, error: LogError) {
        if !error.is_final() {
            // The node is shutting down while the log waits for space. The unwritten records were never confirmed.
            return warn!(%error, "the node is stopping while the disk is full; unconfirmed messages will be lost");
        }
        error!(%error, "cannot write the message log; ending the process to avoid confirming unwritten messages");
        logging::abort();
    }

    fn writable(&mut self) {
        for sender in &self.shards {
            let _ = sender.send(ShardSignal::Writable);
        }
    }

    fn out_of_space(&mut self, waiting: bool) {
        self.space.set_log_waits(waiting);
        if waiting {
            warn!(
                "the volume is full: writes to the message log are paused; consume and acknowledge messages to free disk space"
            );
        } else {
            info!("the volume has free space again: writes to the message log have resumed");
        }
    }
}
