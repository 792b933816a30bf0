//! Opens and replays the node's message log, starts the log thread, and reports synced records to consensus.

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
use warren_config::{Config, RecordName};
use warren_model::command::{PendingLinks, place_compaction};
use warren_model::limits::ENTRY_BYTES;
use warren_model::{Location, ShardId};
use warren_platform::logging;
use warren_replication::{RecordId, SharedMember};
use warren_resources::alarms::Alarms;
use warren_resources::alarms::disk::DiskMonitor;
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_session::limits::MESSAGE_BYTES_MAX;
use warren_storage::{
    Batch, Completion, CorruptPart, Disk, FileDisk, Kind, Log, LogEnd, LogError, LogWriter,
    MAX_PAYLOAD_LEN, Options, Position, Record, RecordError, Retention, Tag,
};
use warren_telemetry::metrics::Metrics;

use crate::consensus::Consensus;
use crate::mailbox::signal::ShardSignal;
use crate::node_log::body_reader::{LogBodyReader, SharedReads, SyncedEnd};
use crate::node_log::loader::Loader;
use crate::node_log::quarantine::with_advice;
use crate::node_log::repair::LogRepair;
use crate::node_log::replay::{LogReplay, Replayed, Replayer};
use crate::node_log::sizes::LogSizes;

/// The largest message must fit in one record, together with the header and the other commands in its entry.
const _: () =
    assert!(MESSAGE_BYTES_MAX + 2 * ENTRY_BYTES as u64 + (1 << 20) < MAX_PAYLOAD_LEN as u64);

/// A log that is open, but has no log thread yet.
pub struct OpenedLog {
    /// The log's files, recovered and ready for appending.
    pub log: Log<FileDisk>,
    /// The result of the latest replay.
    pub replayed: Replayed,
    /// The records in `log.quarantine`.
    quarantine: Vec<RecordName>,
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
    let mut replayer = Replayer::new(replay, &config.log.quarantine);
    let mut log = Log::open(disk, options, |found| replayer.add(found))?;
    let replayed = replayer.finish(&mut log).map_err(with_advice)?;
    Ok(OpenedLog {
        repair: LogRepair::new(log.reader(), None),
        log,
        replayed,
        quarantine: config.log.quarantine.clone(),
        bounds,
    })
}

/// Replays a log that doesn't belong to a running node into `replay`. Skips corrupt records if `accepts_loss` is set.
///
/// # Errors
/// Fails if the log cannot be read or recovered, a snapshot cannot be decoded, or a record cannot be replayed.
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
    let mut replayer = Replayer::new(replay, &[]);
    let mut log = Log::open(disk, options, |found| replayer.add(found))?;
    replayer.finish(&mut log)?;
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
    /// Fails if the log cannot be synced or read, a snapshot cannot be decoded, or a record cannot be replayed.
    pub fn replay(&mut self, replay: &mut impl LogReplay) -> anyhow::Result<()> {
        let mut replayer = Replayer::new(replay, &self.quarantine);
        self.log.replay(|found| replayer.add(found))?;
        self.replayed = replayer.finish(&mut self.log).map_err(with_advice)?;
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
