//! Repairs damaged records of the log with those of other nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::sleep;
use tracing::warn;
use warren_core::command::Publish;
use warren_core::{Location, Place};
use warren_platform::blocking;
use warren_platform::sync::Mutex;
use warren_replication::{FoundRecords, OtherLogs, Repaired, repair_segment};
use warren_storage::segment::file_name;
use warren_storage::{
    DamagedPart, FileDisk, LogError, LogReader, Position, ReadError, is_bad_sector,
};

use crate::node_log::log::{CheckpointTrigger, position};
use crate::observability::problems::{ProblemKind, Problems};

/// Time between two repairs of a segment that stays damaged. Each damaged message would otherwise read the whole
/// segment.
const REPAIR_INTERVAL: Duration = Duration::from_secs(10);

/// Time before the next attempt if a node that could have the records does not answer. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A publish command that matches its checksum at its place.
pub(crate) struct PlacedCommand {
    pub(crate) bytes: Bytes,
    pub(crate) place: Place,
}

/// A publish command that was read from the log.
pub(crate) enum StoredCommand {
    Intact(PlacedCommand),
    /// It is damaged, and a node that could have it does not answer.
    Awaited,
    /// No node has it any more.
    Lost,
}

/// The copies of this leader's messages on the other members.
pub(crate) trait OtherCopies: OtherLogs {
    /// Returns the first copy at `position` that `check` accepts. Waits for the other members.
    fn command(
        &self,
        position: Position,
        check: &dyn Fn(Bytes) -> Option<PlacedCommand>,
    ) -> StoredCommand;
}

/// The logs of the other nodes. `cluster` has the connections to them.
#[derive(Clone)]
pub(crate) struct OtherNodes(pub(crate) Arc<dyn OtherCopies + Send + Sync>);

impl OtherLogs for OtherNodes {
    fn records(&self, part: &DamagedPart) -> FoundRecords {
        self.0.records(part)
    }

    fn report_failed_repair(&self) {
        self.0.report_failed_repair();
    }
}

/// Repairs segments of this node's log. Clones share their state.
#[derive(Clone)]
pub(crate) struct LogRepair {
    reader: LogReader<FileDisk>,
    /// `None`: the node has no section `[cluster]`.
    others: Option<OtherNodes>,
    /// Locked during a repair. Several shards can find the same damage at once.
    running: Arc<Mutex<()>>,
    /// Segments that stay damaged, and the time of their last repair.
    unrepaired: Arc<Mutex<BTreeMap<u32, Instant>>>,
    /// Segments with damaged messages that queues wait for, each with one of these messages.
    awaited: Arc<Mutex<BTreeMap<u32, Location>>>,
    /// Notified when a segment is added to `awaited`.
    has_awaited: Arc<Notify>,
    /// Set when the node serves clients.
    checkpoint: Arc<OnceLock<CheckpointTrigger>>,
}

impl LogRepair {
    pub(crate) fn new(reader: LogReader<FileDisk>, others: Option<OtherNodes>) -> Self {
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

    pub(crate) fn reader(&self) -> &LogReader<FileDisk> {
        &self.reader
    }

    /// Lets [`Self::request_checkpoint`] use this trigger.
    pub(crate) fn set_checkpoint_trigger(&self, trigger: CheckpointTrigger) {
        let _ = self.checkpoint.set(trigger);
    }

    /// Requests a checkpoint, after which the log does not need its damaged parts. Has no effect unless this node serves clients.
    pub(crate) fn request_checkpoint(&self) {
        if let Some(trigger) = self.checkpoint.get() {
            trigger.now();
        }
    }

    /// Returns the publish command at `at`, after a repair if it does not match its checksum. Waits for the disk, and asks the
    /// other nodes once, so do not call this from async tasks.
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
        // Only the answers about this message decide whether it is lost. The result of a repair depends on further reads
        // from a disk that has just failed.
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
            // A leader lacks a segment only if it had the last copy, or no queue needs the segment any more.
            Some(others) if self.reader.has_segment(at.segment) => others
                .0
                .command(position(at), &|bytes| self.checked(at, bytes)),
            _ => StoredCommand::Lost,
        }
    }

    /// Lets queues that wait for damaged messages try again, as soon as the other nodes answer. Runs until the node stops.
    pub(crate) async fn watch_awaited(self, problems: Problems) {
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

    /// Returns the publish command at `at`, or `None` if it is damaged or belongs to another place. Waits for the disk.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn read(&self, at: Location) -> Result<Option<PlacedCommand>, ReadError> {
        match self.reader.read_part(position(at)) {
            Ok(bytes) => Ok(self.checked(at, bytes)),
            Err(ReadError::Io { source, position }) if !is_bad_sector(&source) => {
                Err(ReadError::Io { source, position })
            }
            // The segment was lost, or the disk cannot read this part of it.
            Err(_) => Ok(None),
        }
    }

    /// Returns the publish command in `bytes`, if it matches its checksum at the location `at`.
    fn checked(&self, at: Location, bytes: Bytes) -> Option<PlacedCommand> {
        let place = at.stamped(self.reader.stamp(position(at))?.stamp);
        Publish::decode(&bytes).ok()?.check_at(place).ok()?;
        Some(PlacedCommand { bytes, place })
    }

    /// Verifies all records of a segment, and replaces damaged ones. Waits for the disk and for other nodes, so do not
    /// call this from async tasks.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn repair(&self, segment: u32) -> Result<Repaired, LogError> {
        self.check(segment, |_| ())
    }

    /// As [`Self::repair`], but calls `pause` with the length of each record in bytes.
    ///
    /// # Errors
    /// The disk fails.
    pub(crate) fn check(&self, segment: u32, pause: impl FnMut(u32)) -> Result<Repaired, LogError> {
        let parts = self.reader.check_slowly(segment, pause)?;
        if parts.is_empty() {
            return Ok(Repaired::Completely);
        }
        // Another thread may have repaired them meanwhile.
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

/// Describes the problem that queues wait for messages in these segments.
fn unavailable(segments: &BTreeMap<u32, Location>) -> String {
    let files: Vec<String> = segments.keys().copied().map(file_name).collect();
    format!(
        "messages in {} are corrupt on the leader's disk, and a node that may have a copy is not responding. Deliveries from \
         the affected queues are paused until all nodes have responded. Start the missing node, or remove it from the \
         cluster",
        files.join(", ")
    )
}
