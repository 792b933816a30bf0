//! Repairs corrupt log records with copies from other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;
use warren_model::command::Publish;
use warren_model::{Location, Place};
use warren_platform::blocking;
use warren_replication::{FoundRecords, OtherLogs, Repaired, repair_segment};
use warren_storage::segment::file_name;
use warren_storage::{
    CorruptPart, FileDisk, LogError, LogReader, Position, ReadError, is_bad_sector,
};
use warren_telemetry::problems::{ProblemKind, Problems};

use crate::node_log::log::{CheckpointTrigger, position};

/// Minimum time between repairs of a segment that stays corrupt. Without it, every corrupt message would trigger a scan of the
/// whole segment.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// Initial retry delay when a node that may have the records is unresponsive. Doubles on each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A publish command whose checksum has been verified against its location.
pub struct PlacedCommand {
    pub(crate) bytes: Bytes,
    pub(crate) place: Place,
}

/// The result of reading a publish command from the log.
pub enum StoredCommand {
    /// A copy with a valid checksum, from the local log or from another node.
    Intact(PlacedCommand),
    /// The local copy is corrupt, and a node that may have another is unresponsive.
    Awaited,
    /// No node has an intact copy.
    Lost,
}

/// Fetches copies of the leader's messages from other members.
pub trait OtherCopies: OtherLogs {
    /// Returns the first copy at `position` that `check` accepts. Blocks while asking the other members.
    fn command(
        &self,
        position: Position,
        check: &dyn Fn(Bytes) -> Option<PlacedCommand>,
    ) -> StoredCommand;
}

/// Access to the other nodes' logs, implemented by the `cluster` module.
#[derive(Clone)]
pub struct OtherNodes(pub Arc<dyn OtherCopies + Send + Sync>);

impl OtherLogs for OtherNodes {
    fn records(&self, part: &CorruptPart) -> FoundRecords {
        self.0.records(part)
    }

    fn report_failed_repair(&self) {
        self.0.report_failed_repair();
    }
}

/// Repairs segments of this node's log. Clones share their state.
#[derive(Clone)]
pub struct LogRepair {
    reader: LogReader<FileDisk>,
    /// `None` if the configuration has no `[cluster]` section.
    others: Option<OtherNodes>,
    /// Serializes repairs, because several shards may hit the same corruption at once.
    running: Arc<Mutex<()>>,
    /// Segments that are still corrupt, and when each was last repaired.
    unrepaired: Arc<Mutex<BTreeMap<u32, Instant>>>,
    /// Segments with corrupt messages that queues are waiting for, with one such message for each.
    awaited: Arc<Mutex<BTreeMap<u32, Location>>>,
    /// Notified when a segment is added to `awaited`.
    has_awaited: Arc<Notify>,
    /// Set when the node serves clients.
    checkpoint: Arc<OnceLock<CheckpointTrigger>>,
}

impl LogRepair {
    /// Creates a repairer for the log behind `reader`. `others` is `None` if there are no nodes to fetch copies from.
    pub fn new(reader: LogReader<FileDisk>, others: Option<OtherNodes>) -> Self {
        Self {
            reader,
            others,
            running: Arc::default(),
            unrepaired: Arc::default(),
            awaited: Arc::default(),
            has_awaited: Arc::default(),
            checkpoint: Arc::default(),
        }
    }

    /// Returns the underlying log reader, whose reads don't trigger repairs.
    pub fn reader(&self) -> &LogReader<FileDisk> {
        &self.reader
    }

    /// Sets the trigger that [`Self::request_checkpoint`] uses.
    pub(crate) fn set_checkpoint_trigger(&self, trigger: CheckpointTrigger) {
        let _ = self.checkpoint.set(trigger);
    }

    /// Requests a checkpoint, so that recovery no longer depends on the corrupt parts of the log. Does nothing unless this node
    /// serves clients.
    pub fn request_checkpoint(&self) {
        if let Some(trigger) = self.checkpoint.get() {
            trigger.now();
        }
    }

    /// Returns the publish command at `at`, repairing it first if its checksum doesn't match. Blocks on the disk and on one round
    /// of requests to other nodes, so do not call it from async tasks.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn publish_command(&self, at: Location) -> anyhow::Result<StoredCommand> {
        if let Some(command) = self.read(at)? {
            return Ok(StoredCommand::Intact(command));
        }
        if self.awaited.lock().contains_key(&at.segment) {
            return Ok(StoredCommand::Awaited);
        }
        // Decide whether the message is lost from the other nodes' responses alone. The outcome of a segment repair depends on
        // more reads from a disk that has just failed.
        let copy = self.copy_of_others(at);
        if matches!(copy, StoredCommand::Awaited) {
            self.awaited.lock().insert(at.segment, at);
            self.has_awaited.notify_one();
            return Ok(copy);
        }
        let last_repair = self.unrepaired.lock().get(&at.segment).copied();
        if last_repair.is_some_and(|last| last.elapsed() < REPAIR_INTERVAL) {
            return Ok(copy);
        }
        warn!(
            ?at,
            "a message is corrupt on disk; repairing its log segment"
        );
        self.repair(at.segment)?;
        if let Some(command) = self.read(at)? {
            return Ok(StoredCommand::Intact(command));
        }
        self.unrepaired.lock().insert(at.segment, Instant::now());
        if matches!(copy, StoredCommand::Intact(_)) {
            self.others.report_failed_repair();
        }
        Ok(copy)
    }

    /// Asks the other nodes for the publish command at `at`, and waits for their answers.
    fn copy_of_others(&self, at: Location) -> StoredCommand {
        match &self.others {
            // The leader only lacks a segment if it had the last copy, or if no queue needs the segment any more.
            Some(others) if self.reader.has_segment(at.segment) => others
                .0
                .command(position(at), &|bytes| self.checked(at, bytes)),
            _ => StoredCommand::Lost,
        }
    }

    /// Retries fetching the corrupt messages that queues are waiting for, and unblocks those queues once the other nodes respond.
    /// Runs until the node stops.
    pub async fn watch_awaited(self, problems: Problems) {
        let mut pause = FIRST_PAUSE;
        loop {
            let segments = self.awaited.lock().clone();
            if segments.is_empty() {
                problems.clear(ProblemKind::MessageUnavailable);
                pause = FIRST_PAUSE;
                self.has_awaited.notified().await;
                continue;
            }
            problems.set(ProblemKind::MessageUnavailable, unavailable(&segments));
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
            for (segment, at) in segments {
                let repair = self.clone();
                match blocking::run(move || repair.copy_of_others(at)).await {
                    Ok(StoredCommand::Awaited) | Err(_) => {}
                    Ok(StoredCommand::Intact(_) | StoredCommand::Lost) => {
                        self.awaited.lock().remove(&segment);
                    }
                }
            }
        }
    }

    /// Returns the publish command at `at`, or `None` if it is corrupt or was written for another location. Blocks on disk I/O.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn read(&self, at: Location) -> Result<Option<PlacedCommand>, ReadError> {
        match self.reader.read_part(position(at)) {
            Ok(bytes) => Ok(self.checked(at, bytes)),
            Err(ReadError::Io { source, position }) if !is_bad_sector(&source) => {
                Err(ReadError::Io { source, position })
            }
            // The segment is missing, or the disk has a bad sector here.
            Err(_) => Ok(None),
        }
    }

    /// Returns the publish command in `bytes`, if it matches its checksum at the location `at`.
    fn checked(&self, at: Location, bytes: Bytes) -> Option<PlacedCommand> {
        let place = at.stamped(self.reader.stamp(position(at))?.stamp);
        Publish::decode(&bytes).ok()?.check_at(place).ok()?;
        Some(PlacedCommand { bytes, place })
    }

    /// Verifies every record in a segment and replaces the corrupt ones. Blocks on the disk and on other nodes, so do not call it
    /// from async tasks.
    ///
    /// # Errors
    /// The disk fails.
    pub fn repair(&self, segment: u32) -> Result<Repaired, LogError> {
        self.check(segment, |_| ())
    }

    /// Like [`Self::repair`], but calls `pause` with each record's length in bytes, for rate limiting.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn check(&self, segment: u32, pause: impl FnMut(u32)) -> Result<Repaired, LogError> {
        let parts = self.reader.check_slowly(segment, pause)?;
        if parts.is_empty() {
            return Ok(Repaired::Completely);
        }
        // Check again under the lock, because another thread may have repaired the segment in the meantime.
        let _running = self.running.lock();
        let repaired = repair_segment(&self.reader, segment, &self.others)?;
        if self.others.is_some() {
            warn!(
                segment,
                ?repaired,
                "requested copies of corrupt records from the other nodes"
            );
        }
        Ok(repaired)
    }
}

/// Builds the health issue message for queues that are blocked on messages in these segments.
fn unavailable(segments: &BTreeMap<u32, Location>) -> String {
    let files: Vec<String> = segments.keys().copied().map(file_name).collect();
    format!(
        "messages in {} are corrupt on the leader's disk, and a node that may have a copy is not responding. Deliveries from \
         the affected queues are paused until all nodes have responded. Start the missing node, or remove it from the \
         cluster",
        files.join(", ")
    )
}
