//! Reads selected queues from a backup, so that a running broker can republish their messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::time::timeout;
use warren_budget::Class;
use warren_config::LimitsConfig;
use warren_engine::node_log::log::replay_files;
use warren_engine::node_log::recovery::RecoveredState;
use warren_engine::node_log::replay::LogReplay;
use warren_model::command::Message;
use warren_model::{Location as LogLocation, Place, ShardId};
use warren_platform::wall_clock::wall_clock_ms;
use warren_queue::StoredMessage;
use warren_resources::alarms::Alarms;
use warren_storage::{LogReader, OpenError};
use warren_topology::{QueueRecord, Topology};

use crate::bucket::Bucket;
use crate::location::Location;
use crate::manifest::{CORRUPT_RECORDS, Corrupt};
use crate::salvage::{self, Salvaged};
use crate::status::Backup;
use crate::stored_log::StoredLog;
use crate::verify::{is_stored, read_message};

/// Upper bound on how much larger a shard or topology is in memory than its snapshot.
const SNAPSHOT_GROWTH: u64 = 16;

/// Memory in bytes to reserve for downloading and caching parts.
const DOWNLOAD_BYTES: u64 = 20 << 20;

/// How long a restore waits for the newest records to be uploaded.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// A recovery point in a running broker's own backup.
pub struct StoredRecoveryPoint {
    files: StoredLog,
    salvaged: Salvaged,
}

/// The messages of selected queues at a recovery point. All methods block, so call them outside the async runtime.
pub struct StoredQueues<'a> {
    recovery_point: &'a StoredRecoveryPoint,
    state: RecoveredState,
    reader: LogReader<StoredLog>,
}

impl StoredRecoveryPoint {
    /// Finds the last recovery point at or before `time`. With `accepts_loss`, skips corrupt objects instead of
    /// failing.
    ///
    /// # Errors
    /// The backup has no such recovery point, or cannot be read.
    pub async fn find(backup: &Backup, mut time: u64, accepts_loss: bool) -> anyhow::Result<Self> {
        let is_past = time <= wall_clock_ms();
        // Right after an accident, the recovery point may not be uploaded yet. If the upload fails, the search below
        // reports it.
        let is_complete = timeout(UPLOAD_TIMEOUT, backup.upload_now()).await == Ok(true);
        // Unlike other readers, the writer knows that nothing has changed since the latest recovery point.
        if is_past
            && is_complete
            && let Some(latest) = backup.latest()
        {
            time = time.min(latest);
        }
        let bucket = Bucket::open(&Location::of_backup(&backup.config))?
            .reporting_corruption(Arc::clone(&backup.has_new_gaps));
        let found = salvage::find(&bucket, Some(time), accepts_loss).await;
        let has_corruption = match &found {
            Ok(salvaged) => !salvaged.losses.is_empty(),
            Err(error) => error.is::<Corrupt>(),
        };
        if has_corruption {
            backup.has_new_gaps.notify_one();
        }
        let salvaged = found?;
        Ok(Self {
            files: StoredLog::new(&bucket, salvaged.plan.clone()),
            salvaged,
        })
    }

    /// Returns the time of the recovery point in Unix milliseconds.
    pub fn time(&self) -> u64 {
        self.salvaged.plan.recovery_point.time
    }

    /// Describes the corrupt objects that were skipped, and any recent loss on the writer's disk.
    pub fn losses(&self) -> Vec<String> {
        self.salvaged.describe_losses()
    }

    /// Replays the topology and the given shards, skipping other shards to save memory. Blocks the thread.
    ///
    /// # Errors
    /// The backup cannot be read, or the node has too little free memory.
    pub fn replay(
        &self,
        shards: BTreeSet<ShardId>,
        alarms: &Alarms,
    ) -> anyhow::Result<StoredQueues<'_>> {
        let checkpoint = self.salvaged.plan.contents.checkpoint.as_ref();
        check_memory(alarms, checkpoint.map_or(0, |stored| stored.file.len))?;
        let mut replay = PartialReplay {
            state: RecoveredState::empty(&LimitsConfig::default(), u64::MAX, false),
            shards,
            alarms,
        };
        let accepts_loss = !self.salvaged.losses.is_empty();
        let log = replay_files(
            self.files.clone(),
            self.files.cluster()?,
            accepts_loss,
            &mut replay,
        )
        .map_err(|error| self.explain(error))?;
        let expected = self.salvaged.plan.recovery_point.last();
        ensure!(
            log.last() == expected,
            "the log does not end with record {expected}"
        );
        Ok(StoredQueues {
            recovery_point: self,
            state: replay.state,
            reader: log.reader(),
        })
    }

    /// Replaces a log error, which would blame this node's disk, with its cause in the backup.
    fn explain(&self, mut error: anyhow::Error) -> anyhow::Error {
        if error.is::<OpenError>() && self.salvaged.plan.contents.has_corrupt_records() {
            error = anyhow!(
                "{CORRUPT_RECORDS} at this point in time. Choose the `after` time of the corrupt gap in `warren \
                 backup status`, or add --accept-loss to skip them (unless they are the last records)"
            );
        }
        self.files.explain(error)
    }
}

impl StoredQueues<'_> {
    /// Returns the topology at the recovery point.
    pub fn topology(&self) -> &Topology {
        &self.state.topology
    }

    /// Returns the messages of a queue in a replayed shard in delivery order, including unacknowledged ones.
    pub fn messages(&self, queue: &QueueRecord) -> impl Iterator<Item = StoredMessage> {
        let shard = self.state.shards.get(&queue.shard);
        let id = queue.id;
        shard
            .into_iter()
            .flat_map(move |shard| shard.stored_messages(id))
    }

    /// Downloads a message. Returns `None` if it is corrupt, or lies in a skipped object or lost segment.
    ///
    /// # Errors
    /// The backup cannot be read or is corrupt.
    pub fn read(&self, at: LogLocation) -> anyhow::Result<Option<Message>> {
        if !is_stored(&self.recovery_point.salvaged.plan.contents, at) {
            return Ok(None);
        }
        read_message(&self.reader, at).with_context(|| {
            let offset = at.offset;
            let segment = at.segment;
            format!("cannot read the message at byte {offset} of segment {segment}")
        })
    }
}

/// Replays the topology and some shards.
struct PartialReplay<'a> {
    state: RecoveredState,
    shards: BTreeSet<ShardId>,
    alarms: &'a Alarms,
}

impl PartialReplay<'_> {
    fn is_wanted(&self, shard: ShardId) -> bool {
        shard == ShardId::METADATA || self.shards.contains(&shard)
    }
}

impl LogReplay for PartialReplay<'_> {
    fn reset(&mut self) {
        self.state.reset();
    }

    fn snapshot(&mut self, shard: ShardId, bytes: &[u8]) -> anyhow::Result<()> {
        if !self.is_wanted(shard) {
            return Ok(());
        }
        check_memory(self.alarms, bytes.len() as u64 * SNAPSHOT_GROWTH)?;
        self.state.snapshot(shard, bytes)
    }

    fn entry(&mut self, shard: ShardId, at: Place, bytes: &[u8]) -> anyhow::Result<()> {
        if !self.is_wanted(shard) {
            return Ok(());
        }
        self.state.entry(shard, at, bytes)
    }

    fn compaction(&mut self, at: LogLocation, bytes: &[u8]) -> anyhow::Result<()> {
        self.state.compaction(at, bytes)
    }

    fn corrupt(&mut self, shard: Option<ShardId>, at: Place, bytes: &[u8]) {
        self.state.corrupt(shard, at, bytes);
    }

    fn quarantined(&mut self, shard: ShardId, at: Place, bytes: &[u8]) {
        self.state.quarantined(shard, at, bytes);
    }
}

/// Checks that the node can allocate `bytes` on top of the download buffers.
fn check_memory(alarms: &Alarms, bytes: u64) -> anyhow::Result<()> {
    let needed = bytes.saturating_add(DOWNLOAD_BYTES);
    let room = alarms.budget.usage(Class::Tasks).free;
    ensure!(
        needed <= room,
        "the restore needs {needed} bytes of memory, but the broker has only {room} left. Increase its memory limit"
    );
    Ok(())
}
