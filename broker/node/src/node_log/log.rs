//! The node's log: opens it and reports durable records to the shards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;
use tracing::{error, info, warn};
use warren_config::Config;
use warren_core::command::{EntryError, PendingLinks, place_compaction};
use warren_core::limits::{ENTRY_BYTES, MESSAGE_BYTES_MAX};
use warren_core::topology::ChangeError;
use warren_core::{Location, Place, ShardId};
use warren_platform::logging;
use warren_platform::sync::Mutex;
use warren_replication::{MEMBERS_SHARD, Members, RecordId, SharedMember};
use warren_storage::{
    Batch, Completion, DamagedPart, Disk, FileDisk, Kind, Log, LogEnd, LogError, LogWriter,
    MAX_PAYLOAD_LEN, Options, Position, Record, RecordError, Recovered, Retention, Tag,
};

use crate::alarms::Alarms;
use crate::alarms::disk::DiskMonitor;
use crate::alarms::memory_limit::process_memory_limit;
use crate::consensus::Consensus;
use crate::mailbox::signal::ShardSignal;
use crate::node_log::body_reader::{LogBodyReader, SharedReads, SyncedEnd};
use crate::node_log::loader::Loader;
use crate::node_log::repair::LogRepair;
use crate::node_log::sizes::LogSizes;
use crate::observability::metrics::Metrics;

/// The largest message has to fit into one record, with the other commands of its entry and the
/// header.
const _: () =
    assert!(MESSAGE_BYTES_MAX + 2 * ENTRY_BYTES as u64 + (1 << 20) < MAX_PAYLOAD_LEN as u64);

/// Receives the contents of the log in the order in which they apply.
pub trait LogReplay {
    /// A shard's state up to an entry. It comes before all entries.
    fn snapshot(&mut self, _shard: ShardId, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// An entry that the shard's snapshot does not contain.
    fn entry(&mut self, _shard: ShardId, _at: Place, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// Messages of any shards that compaction has written to a new place.
    fn compaction(&mut self, _at: Location, _bytes: &[u8]) -> anyhow::Result<()> {
        Ok(())
    }
    /// The members of the cluster from record `id` on.
    fn members(&mut self, _id: RecordId, _members: Members) {}
    /// Records that are damaged on the disk, in a log that opens without them. `shard`: `None` if they can belong to any shard.
    fn damaged(&mut self, _shard: Option<ShardId>, _at: Place, _bytes: &[u8]) {}
}

/// The last two changes of the cluster's members in a log. A cut can remove the last one.
#[derive(Debug, Default)]
pub(crate) struct LastMembers(pub(crate) VecDeque<(RecordId, Members)>);

impl LogReplay for LastMembers {
    fn members(&mut self, id: RecordId, members: Members) {
        self.0.push_back((id, members));
        if self.0.len() > 2 {
            self.0.pop_front();
        }
    }
}

/// The opened log.
pub(crate) struct OpenedLog {
    pub(crate) log: Log<FileDisk>,
    /// The last record of each shard.
    pub(crate) last: BTreeMap<ShardId, RecordId>,
    pub(crate) bounds: LogSizes,
    pub(crate) repair: LogRepair,
}

/// Opens the log of the cluster in the data directory, and replays it into `replay`. `accepts_loss`: opens the
/// log without damaged records, instead of failing. `lost_parts`: opens it without these records in any case.
pub(crate) fn open(
    config: &Config,
    cluster_id: u128,
    accepts_loss: bool,
    lost_parts: Vec<DamagedPart>,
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

/// Replays a log in other files than those of a running node into `replay`. `accepts_loss`: skips damaged records.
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

/// Locks the directory of the log, and returns the settings of the log for its volume.
pub(crate) fn volume(
    config: &Config,
    cluster_id: u128,
) -> anyhow::Result<(FileDisk, Options, LogSizes)> {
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
        // Publishers stop at the whole reserve. Acknowledgements may use all of it except this part,
        // which the next checkpoint needs.
        reserve: bounds.reserve_bytes / 8,
        // A checkpoint of a node with others waits for the log.
        has_spare_segment: config.cluster.is_some(),
        ..Options::default()
    };
    Ok((disk, options, bounds))
}

/// Replays the content of a log.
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

/// Replays a part of the log. `last`: the last record of each shard.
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
            let Err(error) = applied else {
                return Ok(());
            };
            skip_invalid(&error, id, tag).with_context(|| {
                format!(
                    "cannot apply record {id} of shard {} ({:?})",
                    shard.0, tag.kind
                )
            })?;
            if tag.kind == Kind::Entry {
                replay.damaged(Some(shard), place, &[]);
            }
            Ok(())
        }
        Recovered::Damaged {
            tag,
            position,
            stamp,
            payload,
        } => {
            // The log's own records have no content, and compacted messages are still at their old place.
            let is_entry = tag.is_none_or(|tag| tag.kind == Kind::Entry);
            if is_entry {
                let shard = tag.map(|tag| ShardId(tag.shard));
                replay.damaged(shard, location(position).stamped(stamp), &payload);
            }
            Ok(())
        }
    }
}

/// Continues without the rest of a record that is intact on the disk, but cannot be decoded. Otherwise no node could start
/// any more. Returns the error if another program can read the record.
fn skip_invalid(error: &anyhow::Error, id: RecordId, tag: Tag) -> anyhow::Result<()> {
    if let Some(EntryError::Version(version)) = error.downcast_ref() {
        return Err(EntryError::Version(*version).into());
    }
    if let Some(ChangeError::UnknownKind(kind)) = error.downcast_ref() {
        return Err(ChangeError::UnknownKind(*kind).into());
    }
    error!(
        %id,
        shard = tag.shard,
        kind = ?tag.kind,
        error = format!("{error:#}"),
        "skipping part of an invalid record; please report this as a bug in Warren"
    );
    Ok(())
}

/// Applies an entry that the shard's snapshot does not contain.
fn replay_entry(
    id: RecordId,
    last: &mut RecordId,
    apply: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // A log that has lost its end uses these indexes again, in a later term.
    if id <= *last {
        return Ok(());
    }
    *last = id;
    apply()
}

/// Returns the record for messages that compaction moves.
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

/// Converts a position of the log to the type that shards use.
pub fn location(position: Position) -> Location {
    Location {
        segment: position.segment,
        offset: position.offset,
        len: position.len,
    }
}

/// Converts a location of a shard to the type that the log uses.
pub fn position(location: Location) -> Position {
    Position {
        segment: location.segment,
        offset: location.offset,
        len: location.len,
    }
}

/// Time from a change of the topology to the next checkpoint. The log has each change only once, but the checkpoint has a
/// second copy.
const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(60);

/// Counts the bytes since the last checkpoint, and wakes the checkpoint task when the next one is
/// due.
#[derive(Debug, Clone)]
pub(crate) struct CheckpointTrigger {
    since: Arc<AtomicU64>,
    total: Arc<AtomicU64>,
    enough: Arc<AtomicU64>,
    notify: Arc<Notify>,
    /// Notified by the first change of the topology after a checkpoint.
    topology: Arc<Notify>,
}

impl CheckpointTrigger {
    pub(crate) fn new(since: u64, enough: u64) -> Self {
        let due = Self {
            since: Arc::default(),
            total: Arc::default(),
            enough: Arc::new(AtomicU64::new(enough)),
            notify: Arc::default(),
            topology: Arc::default(),
        };
        due.written(since);
        due
    }

    /// Returns the bytes that the log has written since the last checkpoint before the start of this leader.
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
    pub(crate) fn now(&self) {
        self.notify.notify_one();
    }

    /// Requests a checkpoint in a minute, because the topology has changed.
    pub(crate) fn topology_changed(&self) {
        self.topology.notify_one();
    }

    /// Waits until a checkpoint is due. `has_others`: other nodes have copies of the topology.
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
pub(crate) struct NodeLog {
    pub(crate) writer: LogWriter,
    pub(crate) repair: LogRepair,
    pub(crate) retention: Retention<FileDisk>,
    synced: SyncedEnd,
    pub(crate) consensus: Consensus,
    shared_reads: SharedReads,
    loader: Loader,
    pub(crate) pending_links: Arc<Mutex<PendingLinks>>,
    pub(crate) checkpoint: CheckpointTrigger,
    pub(crate) space: DiskMonitor,
    /// The channels to the shards, by shard number. The first one belongs to the metadata.
    pub(crate) signals: Vec<UnboundedSender<ShardSignal>>,
    pub(crate) bounds: LogSizes,
}

impl OpenedLog {
    /// Replays the log again. A node needs this when it begins to lead others.
    pub(crate) fn replay(&mut self, replay: &mut impl LogReplay) -> anyhow::Result<()> {
        let mut replayer = Replayer::new(replay);
        self.log.replay(|found| replayer.add(found))?;
        self.last = replayer.finish()?;
        Ok(())
    }

    /// Returns a reader of message bodies for the recovery, before the log thread runs.
    pub(crate) fn bodies(&self) -> LogBodyReader {
        // Recovery sends no messages to clients.
        let shared_reads = SharedReads::new(u64::MAX);
        LogBodyReader::new(self.repair.clone(), SyncedEnd::default(), shared_reads)
    }
}

impl NodeLog {
    /// Starts the log thread.
    pub(crate) fn start(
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
        // The log thread reports to the consensus, which then has to know the shards.
        consensus.serve(signals.clone(), log.end());
        let retention = log.retention();
        let synced = SyncedEnd::default();
        synced.set(log.end().point);
        let shared_reads = SharedReads::new(alarms.memory().limit);
        let loader = Loader::new(repair.reader().clone(), metrics.clone());
        let checkpoint =
            CheckpointTrigger::new(log.bytes_since_checkpoint(), bounds.checkpoint_bytes);
        repair.set_checkpoint_trigger(checkpoint.clone());
        let space = DiskMonitor::new(retention.clone(), bounds.reserve_bytes, alarms);
        // On a full volume, the alarm is on before the first client connects.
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

    /// Returns a reader of message bodies for one shard.
    pub(crate) fn bodies(&self, shard: ShardId) -> LogBodyReader {
        // A shard stops when all senders of its signals are gone.
        let signals = self.signals[usize::from(shard.0)].downgrade();
        LogBodyReader::new(
            self.repair.clone(),
            self.synced.clone(),
            self.shared_reads.clone(),
        )
        .with_loader(self.loader.clone(), signals)
    }
}

/// Reports durable records to the consensus, which notifies the shards.
struct ShardNotifier {
    consensus: Consensus,
    /// The channels to the shards, by shard number. The first one belongs to the metadata.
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
        // A new segment uses disk space, so the free space is measured now.
        if self.segment != end.point.segment {
            self.segment = end.point.segment;
            self.space.measure();
        }
    }
}

impl Drop for ShardNotifier {
    /// After a panic of the log thread, shards would wait forever.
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

    /// The contents of the disk are unknown after an error. A restart reads them again.
    fn failed(&mut self, error: LogError) {
        if !error.is_final() {
            // The node stops while the log waits for space. Records that were not written were not
            // confirmed.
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
