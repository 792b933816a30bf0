//! Checkpoints, which keep the log short.
//!
//! For a checkpoint, every shard takes a snapshot of its state. After a restart, the node reads the
//! snapshots and replays only the log behind them. Older segments are needed only for the bodies of
//! queued messages. The checkpoint deletes segments without such bodies. Compaction writes the live
//! records of nearly empty segments again at the end of the log, so that the next checkpoint can
//! delete those segments.
//!
//! ```text
//! due ─▶ shard snapshots ─▶ checkpoint file ─▶ delete segments ─▶ compact ─▶ (next: delete segments)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use bytes::Bytes;
use tokio::sync::mpsc::{self, UnboundedSender};
use tracing::{debug, error, warn};
use warren_core::ShardId;
use warren_core::command::encode_compaction;
use warren_core::queue::{LiveRecord, Shard, Snapshot};
use warren_replication::{Member, RecordId, SharedMember};
use warren_storage::{CheckpointPlan, FileDisk, LogEnd, LogError, Reclaimed, Retention};

use crate::backup::Backup;
use crate::blocking;
use crate::cluster::consensus::Consensus;
use crate::limits::COMPACTION_BYTES;
use crate::node_log::log::{CheckpointTrigger, ShardSignal};
use crate::node_log::repair::LogRepair;
use crate::observability::logging;
use crate::observability::metrics::Metrics;

/// A shard's part of a checkpoint.
#[derive(Debug)]
pub(crate) struct Contribution {
    pub(crate) shard: ShardId,
    /// The shard's last record in `state`.
    pub(crate) last: RecordId,
    pub(crate) state: ShardState,
}

/// The state of a shard after its entry `last`.
#[derive(Debug)]
pub(crate) enum ShardState {
    /// The encoded topology.
    Metadata(Bytes),
    /// The shard's queues.
    Queues(Snapshot),
}

/// Live messages that a shard writes to the log again.
#[derive(Debug)]
pub(crate) struct Compaction {
    /// The payload of the compaction record.
    pub(crate) payload: Bytes,
    /// Held until the messages are written. The next compaction would otherwise select them again.
    _running: Arc<()>,
}

/// The task that makes checkpoints.
pub(crate) struct Checkpointer {
    pub(crate) due: CheckpointTrigger,
    /// The minimum number of log bytes between two checkpoints.
    pub(crate) min_bytes: u64,
    pub(crate) consensus: Consensus,
    pub(crate) retention: Retention<FileDisk>,
    pub(crate) repair: LogRepair,
    /// The channels to the shards, by shard number. The first one belongs to the metadata.
    pub(crate) signals: Vec<UnboundedSender<ShardSignal>>,
    /// Maximum bytes of messages that are rewritten after one checkpoint.
    pub(crate) compaction_bytes: u64,
    /// Has other owners while a compaction is running.
    pub(crate) compacting: Arc<()>,
    pub(crate) backup: Option<Arc<Backup>>,
    /// Free space in bytes below which the disk alarm blocks publishers.
    pub(crate) reserve_bytes: u64,
    pub(crate) metrics: Metrics,
}

/// The result of a checkpoint.
struct WrittenCheckpoint {
    bytes: u64,
    compacted: Vec<(ShardId, Bytes)>,
}

/// Compaction runs while the log is longer than `SIZE_PER_LIVE` times its live bytes plus
/// `SPARE_SEGMENTS` segments.
const SIZE_PER_LIVE: u64 = 2;
const SPARE_SEGMENTS: u64 = 4;

impl Checkpointer {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        loop {
            self.due.wait(self.consensus.read(Member::has_others)).await;
            let begun = Instant::now();
            let has_others = self.consensus.read(Member::has_others);
            // On a full volume, the log and this checkpoint would otherwise wait for each other.
            if has_others {
                self.retention.use_spare_segment(true);
            }
            let Some((point, contributions)) = self.collect().await else {
                return;
            };
            // Followers may need segments that the checkpoint below would delete.
            self.keep_segments_of_followers();
            let (retention, repair) = (self.retention.clone(), self.repair.clone());
            let max_bytes = if Arc::strong_count(&self.compacting) == 1 {
                self.compaction_bytes
            } else {
                0
            };
            let written = blocking::run(move || {
                write_checkpoint(&retention, &repair, point, contributions, max_bytes)
            })
            .await;
            if has_others {
                self.retention.use_spare_segment(false);
            }
            // The runtime cancels waiting work when the node has stopped.
            if written.as_ref().is_err_and(|error| error.is_cancelled()) {
                return;
            }
            match written.context("the checkpoint task ended early").flatten() {
                Ok(written) => {
                    debug!(elapsed = ?begun.elapsed(), bytes = written.bytes, "checkpoint");
                    self.metrics.checkpoint_made();
                    let oldest = self.retention.oldest();
                    self.consensus.step(|member| member.add_checkpoint(oldest));
                    // A node without others writes each checkpoint twice.
                    let copies = if has_others { 1 } else { 2 };
                    // Checkpoints are then at most a fifth of all written bytes.
                    let enough = 4 * copies * written.bytes;
                    self.due.set_enough(self.min_bytes.max(enough));
                    self.compact(written.compacted);
                }
                Err(error) => handle_failure(&error),
            }
        }
    }

    /// Requests a snapshot from every shard. A shard handles the request after all earlier records,
    /// so a restart can replay the log from the end that was committed at the time of the request.
    async fn collect(&self) -> Option<(LogEnd, Vec<Contribution>)> {
        let (sender, mut answers) = mpsc::unbounded_channel();
        self.due.begin();
        let point = self.consensus.read(Member::committed_end);
        for signals in &self.signals {
            signals.send(ShardSignal::Checkpoint(sender.clone())).ok()?;
        }
        drop(sender);
        let mut contributions = Vec::with_capacity(self.signals.len());
        while let Some(contribution) = answers.recv().await {
            contributions.push(contribution);
        }
        (contributions.len() == self.signals.len()).then_some((point, contributions))
    }

    /// Keeps the records that followers or the backup lack, up to a limit. A follower that lacks more copies the whole log,
    /// and the backup continues with a new base.
    fn keep_segments_of_followers(&self) {
        if let Ok(space) = self.retention.space() {
            let oldest = self.retention.oldest();
            let (mut last, limit) = self
                .consensus
                .read(|member| (member.last_of_followers(oldest), member.kept_bytes(space)));
            // The backup must not cause the disk alarm.
            let has_space = space.available > 2 * self.reserve_bytes;
            let backup = self.backup.as_ref().filter(|_| has_space);
            last.extend(backup.and_then(|backup| backup.needed_after(oldest.index)));
            self.retention.keep_after(&last, limit);
        }
    }

    /// Sends each shard the messages to write again. They bypass the inbox, which may be full
    /// because the disk is.
    fn compact(&self, compacted: Vec<(ShardId, Bytes)>) {
        for (shard, payload) in compacted {
            if let Some(signals) = self.signals.get(usize::from(shard.0)) {
                // Shards stop only when the node stops.
                let _ = signals.send(ShardSignal::Compact(Compaction {
                    payload,
                    _running: self.compacting.clone(),
                }));
            }
        }
    }
}

/// Logs the failure. A checkpoint that failed for lack of space is retried later. After any other
/// error the disk cannot be trusted, so the process ends.
fn handle_failure(error: &anyhow::Error) {
    match error.downcast_ref::<LogError>() {
        Some(log) if !log.is_final() => {
            warn!(
                error = format!("{error:#}"),
                "cannot write a checkpoint for lack of disk space; the log grows until one succeeds"
            )
        }
        _ => {
            error!(
                error = format!("{error:#}"),
                "a checkpoint failed; ending the process"
            );
            logging::abort();
        }
    }
}

/// Writes the checkpoint, deletes obsolete segments, and reads the messages to compact.
fn write_checkpoint(
    retention: &Retention<FileDisk>,
    repair: &LogRepair,
    replay_from: LogEnd,
    contributions: Vec<Contribution>,
    max_bytes: u64,
) -> anyhow::Result<WrittenCheckpoint> {
    let mut live: BTreeMap<u32, u64> = BTreeMap::new();
    let mut snapshots = Vec::with_capacity(contributions.len());
    let mut encoded = Vec::with_capacity(contributions.len());
    // Each snapshot is dropped as soon as it is encoded, because a shard copies what it changes while
    // they share it.
    for Contribution { shard, last, state } in contributions {
        let payload = match state {
            ShardState::Metadata(bytes) => bytes,
            ShardState::Queues(snapshot) => {
                for (segment, bytes) in snapshot.live() {
                    *live.entry(segment).or_default() += bytes;
                }
                let payload = Bytes::from(snapshot.encode());
                encoded.push((shard, payload.clone()));
                payload
            }
        };
        snapshots.push(warren_storage::Snapshot {
            shard: shard.0,
            last,
            payload,
        });
    }
    let bytes = snapshots
        .iter()
        .map(|snapshot| snapshot.payload.len() as u64)
        .sum();
    let reclaimed = retention.checkpoint(CheckpointPlan {
        replay_from,
        snapshots,
        live,
    })?;
    let compacted = live_records(
        repair,
        &encoded,
        &segments_to_compact(&reclaimed, max_bytes),
    )?;
    Ok(WrittenCheckpoint { bytes, compacted })
}

/// Selects the segments to compact: those with the fewest live bytes, until the log is short
/// enough.
fn segments_to_compact(reclaimed: &Reclaimed, max_bytes: u64) -> BTreeSet<u32> {
    let mut retained = reclaimed.retained.clone();
    // Segments with few live bytes free the most space for each byte that is written again.
    retained.sort_unstable_by_key(|segment| segment.live);
    let live: u64 = retained.iter().map(|segment| segment.live).sum();
    let mut size: u64 = retained.iter().map(|segment| u64::from(segment.len)).sum();
    let spare = retained
        .iter()
        .map(|segment| u64::from(segment.len))
        .max()
        .unwrap_or_default()
        * SPARE_SEGMENTS;
    let mut compacted = 0;
    let mut chosen = BTreeSet::new();
    for segment in retained {
        if size <= SIZE_PER_LIVE * live + spare || compacted + segment.live > max_bytes {
            break;
        }
        size -= u64::from(segment.len);
        compacted += segment.live;
        chosen.insert(segment.segment);
    }
    chosen
}

/// Reads the live messages of these segments and returns them as payloads of compaction records.
/// `encoded`: the snapshots of the shards.
fn live_records(
    repair: &LogRepair,
    encoded: &[(ShardId, Bytes)],
    segments: &BTreeSet<u32>,
) -> anyhow::Result<Vec<(ShardId, Bytes)>> {
    let mut compacted = Vec::new();
    if segments.is_empty() {
        return Ok(compacted);
    }
    for (shard, snapshot) in encoded {
        let snapshot = Shard::restore(snapshot)?.snapshot();
        let mut batch: Vec<(LiveRecord, Bytes)> = Vec::new();
        let mut bytes = 0;
        for record in snapshot.live_records(segments) {
            // A damaged message stays in its segment until the log check or its delivery repairs it. A repair here could
            // wait for other nodes.
            let Some(command) = repair.read(record.location)? else {
                continue;
            };
            bytes += command.len();
            batch.push((record, command));
            if bytes >= COMPACTION_BYTES {
                compacted.push((*shard, payload(&batch)));
                batch.clear();
                bytes = 0;
            }
        }
        if !batch.is_empty() {
            compacted.push((*shard, payload(&batch)));
        }
    }
    Ok(compacted)
}

fn payload(live_records: &[(LiveRecord, Bytes)]) -> Bytes {
    let mut payload = Vec::new();
    let items = live_records
        .iter()
        .map(|(record, command)| (&record.references[..], &command[..]));
    encode_compaction(items, &mut payload);
    Bytes::from(payload)
}
