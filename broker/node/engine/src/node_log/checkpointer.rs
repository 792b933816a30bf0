//! Writes checkpoints, which keep the log short.
//!
//! For a checkpoint, every shard snapshots its state. After a restart, the node loads the snapshots and replays only the records
//! after them. Older segments are then only needed for the bodies of queued messages, and the checkpoint deletes those that have
//! none. The same snapshots are used to plan a [compaction](super::compaction_schedule), which runs concurrently with later
//! checkpoints.
//!
//! ```text
//! due, or quiet ─▶ shard snapshots ─▶ plan ─▶ checkpoint file ─▶ delete segments ─▶ compact ─▶ (next: delete segments)
//! ```

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::time::sleep;
use tracing::{debug, error, warn};
use warren_model::command::PendingLinks;
use warren_platform::{blocking, logging};
use warren_queue::{Snapshot, live_bytes};
use warren_replication::{Member, SharedMember};
use warren_resources::alarms::disk::DiskMonitor;
use warren_storage::{CheckpointPlan, FileDisk, LogEnd, LogError, LogReader, Retained, Retention};
use warren_telemetry::metrics::Metrics;

use crate::consensus::Consensus;
use crate::mailbox::signal::{Contribution, ShardSignal, ShardState};
use crate::node_log::backup_needs::BackupNeeds;
use crate::node_log::compaction_schedule::{CompactionSchedule, LogUsage, Occasion, ReservedPlan};
use crate::node_log::log::CheckpointTrigger;

/// The task that writes checkpoints.
pub struct Checkpointer {
    /// Wakes the task when a checkpoint is due, and counts the bytes written to the log.
    pub due: CheckpointTrigger,
    /// The minimum number of log bytes between two checkpoints.
    pub min_bytes: u64,
    /// Provides the committed end of the log, the cluster membership and the followers' positions.
    pub consensus: Consensus,
    /// Writes the checkpoint file and deletes obsolete segments.
    pub retention: Retention<FileDisk>,
    /// Provides segment lengths for compaction planning.
    pub reader: LogReader<FileDisk>,
    /// Channels to the shards, indexed by shard number. The first is the metadata shard.
    pub signals: Vec<UnboundedSender<ShardSignal>>,
    /// Messages that may not be in any snapshot yet, but whose segments must be retained.
    pub pending_links: Arc<Mutex<PendingLinks>>,
    /// The records that the backup still needs, and its checkpoint requests.
    pub backup: BackupNeeds,
    /// Reports free disk space, which limits compaction and the segments retained for followers and the backup.
    pub space: DiskMonitor,
    /// Counts completed checkpoints.
    pub metrics: Metrics,
}

/// The state that a checkpoint stores.
struct Content {
    /// When the snapshots were requested.
    begun: Instant,
    replay_from: LogEnd,
    members: warren_storage::Snapshot,
    contributions: Vec<Contribution>,
    /// Per segment, the bytes of messages whose link records may be appended after the snapshots.
    pending: BTreeMap<u32, u64>,
}

/// The result of a checkpoint.
struct WrittenCheckpoint {
    bytes: u64,
    plan: Option<ReservedPlan>,
}

/// State carried from one round of snapshots to the next.
struct Progress {
    schedule: CompactionSchedule,
    /// Bytes written by the last checkpoint.
    checkpoint_bytes: u64,
    /// How long the log must be quiet before the next round.
    quiet_time: Duration,
}

impl Progress {
    /// Returns how many bytes of records must be written to keep checkpoints at no more than a fifth of all writes.
    fn worthwhile_bytes(&self) -> u64 {
        4 * self.checkpoint_bytes
    }
}

/// Minimum time that the log must be quiet before an opportunistic compaction.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The log counts as quiet while it grows more slowly than this.
const QUIET_BYTES_PER_SECOND: u64 = 1 << 20;

/// A quiet log is snapshotted once it has grown by the minimum checkpoint distance divided by this.
const QUIET_GROWTH_SHARE: u64 = 16;

/// Rounds that produce no checkpoint may take about one part in this many of the time. They are slow when queues hold millions of
/// messages.
const QUIET_TIME_SHARE: u32 = 20;

impl Checkpointer {
    /// Runs until the node stops.
    pub async fn run(self, schedule: CompactionSchedule) {
        let this = Arc::new(self);
        let mut progress = Progress {
            schedule,
            checkpoint_bytes: 0,
            quiet_time: QUIET_TIME,
        };
        loop {
            // Keep this future across quiet rounds, because it may hold the timer started by a topology change.
            let mut due = pin!(this.due.wait(this.consensus.read(Member::has_others)));
            let mut is_due = false;
            while !is_due {
                // Collect inside the `select!`: snapshots can block on a full log, which in turn waits for a due checkpoint.
                let quiet = tokio::select! {
                    biased;
                    () = &mut due => None,
                    () = this.backup.checkpoint_requested() => None,
                    Some(content) = this.collect_when_quiet(&mut progress) => Some(content),
                };
                is_due = quiet.is_none();
                let next = match quiet {
                    Some(content) => {
                        Some(this.round(progress, content, Occasion::Quiet, true).await)
                    }
                    None => this.due_round(progress).await,
                };
                let Some(next) = next else {
                    return;
                };
                progress = next;
            }
        }
    }

    /// Collects snapshots once the log is quiet, no compaction is running, and there may be messages to defragment.
    async fn collect_when_quiet(&self, progress: &mut Progress) -> Option<Content> {
        let min_growth = (self.min_bytes / QUIET_GROWTH_SHARE).max(progress.worthwhile_bytes());
        let quiet_bytes = QUIET_BYTES_PER_SECOND * progress.quiet_time.as_secs();
        loop {
            let before = self.due.total();
            sleep(progress.quiet_time).await;
            let written = self.due.total();
            let is_quiet = written - before < quiet_bytes;
            if is_quiet && progress.schedule.may_have_work(written, min_growth) {
                return self.collect().await;
            }
        }
    }

    /// Collects snapshots and writes a checkpoint that is due. Returns `None` if the node is shutting down.
    async fn due_round(self: &Arc<Self>, mut progress: Progress) -> Option<Progress> {
        let has_others = self.consensus.read(Member::has_others);
        // On a full volume, the log and this checkpoint would otherwise deadlock.
        if has_others {
            self.retention.use_spare_segment(true);
        }
        self.due.begin();
        let total = self.due.total();
        // Check this before taking snapshots: a plan needs snapshots taken after the last compaction finished.
        let may_compact = progress.schedule.is_idle();
        let content = self.collect().await?;
        let progress = self
            .round(progress, content, Occasion::Due, may_compact)
            .await;
        if has_others {
            self.retention.use_spare_segment(false);
        }
        self.due.finish(total);
        Some(progress)
    }

    /// Writes a checkpoint and starts a compaction, if `occasion` calls for them.
    async fn round(
        self: &Arc<Self>,
        mut progress: Progress,
        content: Content,
        occasion: Occasion,
        may_compact: bool,
    ) -> Progress {
        let begun = content.begun;
        let this = Arc::clone(self);
        let written = blocking::run(move || {
            let written = this.write(content, may_compact.then_some(&mut progress), occasion);
            (progress, written)
        })
        .await;
        let (mut progress, written) = written.unwrap_or_else(|panic| end_process(&panic.into()));
        match written {
            Ok(Some(written)) => self.finish(written, &mut progress, begun),
            Ok(None) => progress.quiet_time = QUIET_TIME.max(QUIET_TIME_SHARE * begun.elapsed()),
            Err(error) => handle_failure(&error),
        }
        progress
    }

    /// Reports a checkpoint, schedules the next one, and starts the compaction.
    fn finish(&self, written: WrittenCheckpoint, progress: &mut Progress, begun: Instant) {
        debug!(elapsed = ?begun.elapsed(), bytes = written.bytes, "checkpoint");
        self.metrics.checkpoint_made();
        progress.quiet_time = QUIET_TIME;
        let oldest = self.retention.oldest();
        self.consensus.step(|member| member.add_checkpoint(oldest));
        // A standalone node writes two copies of each checkpoint.
        let has_others = self.consensus.read(Member::has_others);
        let copies = if has_others { 1 } else { 2 };
        progress.checkpoint_bytes = copies * written.bytes;
        self.due
            .set_enough(self.min_bytes.max(progress.worthwhile_bytes()));
        if let Some(plan) = written.plan {
            progress.schedule.start(plan);
        }
    }

    /// Requests a snapshot from every shard. A shard handles the request after all earlier records,
    /// so a restart can replay the log from the end that was committed at the time of the request.
    async fn collect(&self) -> Option<Content> {
        let begun = Instant::now();
        let (sender, mut answers) = mpsc::unbounded_channel();
        let (replay_from, members) = self
            .consensus
            .read(|member| (member.committed_end(), member.members_snapshot()));
        let pending = self.pending_links.lock().live();
        for signals in &self.signals {
            signals.send(ShardSignal::Checkpoint(sender.clone())).ok()?;
        }
        drop(sender);
        let mut contributions = Vec::with_capacity(self.signals.len());
        while let Some(contribution) = answers.recv().await {
            contributions.push(contribution);
        }
        (contributions.len() == self.signals.len()).then_some(Content {
            begun,
            replay_from,
            members,
            contributions,
            pending,
        })
    }

    /// Retains the records that followers or the backup still need, up to a limit. A follower that is further behind copies the
    /// whole log, and the backup starts over with a full backup.
    fn keep_segments_of_followers(&self) {
        if let Ok(space) = self.space.common_space() {
            let oldest = self.retention.oldest();
            let (mut last, limit) = self
                .consensus
                .read(|member| (member.last_of_followers(oldest), member.kept_bytes(space)));
            // The backup must not cause the disk alarm.
            if self.space.spare_bytes() > 0 {
                last.extend(self.backup.needed_after(oldest.index));
            }
            self.retention.keep_after(&last, limit);
        }
    }

    /// Plans a compaction if `progress` is given, writes the checkpoint and deletes obsolete segments. Returns `None` if the log
    /// is quiet and there is nothing to compact. Blocks on disk I/O.
    fn write(
        &self,
        content: Content,
        progress: Option<&mut Progress>,
        occasion: Occasion,
    ) -> anyhow::Result<Option<WrittenCheckpoint>> {
        let queues = content.queues();
        let mut live = live_bytes(queues.iter().copied());
        for (segment, bytes) in &content.pending {
            *live.entry(*segment).or_default() += bytes;
        }
        let plan = progress.and_then(|progress| {
            let usage = self.usage(&live, content.replay_from, progress.checkpoint_bytes);
            progress.schedule.plan(&queues, usage, occasion)
        });
        if occasion == Occasion::Quiet {
            if plan.is_none() {
                return Ok(None);
            }
            self.due.begin();
        }
        // Followers may need segments that the checkpoint would delete.
        self.keep_segments_of_followers();
        let contributions = content.contributions.iter();
        let last: Vec<_> = contributions.map(|it| (it.shard, it.last)).collect();
        let checkpoint = content.encode(live);
        let snapshots = checkpoint.snapshots.iter();
        let bytes = snapshots.map(|it| it.payload.len() as u64).sum();
        self.retention.checkpoint(checkpoint)?;
        for (shard, last) in last {
            // Shards stop only when the node stops.
            let _ = self.signals[usize::from(shard.0)].send(ShardSignal::Checkpointed(last));
        }
        Ok(Some(WrittenCheckpoint { bytes, plan }))
    }

    fn usage<'a>(
        &self,
        live: &'a BTreeMap<u32, u64>,
        replay_from: LogEnd,
        checkpoint_bytes: u64,
    ) -> LogUsage<'a> {
        let older = live.range(..replay_from.point.segment);
        let retained = older.filter_map(|(segment, live)| {
            Some(Retained {
                segment: *segment,
                len: self.reader.segment_len(*segment).ok()?,
                live: *live,
            })
        });
        LogUsage {
            live,
            retained: retained.collect(),
            written: self.due.total(),
            spare_space: self.space.spare_bytes(),
            checkpoint_bytes,
        }
    }
}

impl Content {
    /// Returns the snapshots of the shards with queues.
    fn queues(&self) -> Vec<&Snapshot> {
        let states = self.contributions.iter().map(|it| &it.state);
        let snapshots = states.filter_map(|state| match state {
            ShardState::Metadata(_) => None,
            ShardState::Queues(snapshot) => Some(snapshot),
        });
        snapshots.collect()
    }

    fn encode(self, live: BTreeMap<u32, u64>) -> CheckpointPlan {
        let mut snapshots = Vec::with_capacity(self.contributions.len() + 1);
        // Drop each snapshot as soon as it is encoded, because the shard has to copy on write while the snapshot is alive.
        for Contribution { shard, last, state } in self.contributions {
            let payload = match state {
                ShardState::Metadata(bytes) => bytes,
                ShardState::Queues(snapshot) => Bytes::from(snapshot.encode()),
            };
            snapshots.push(warren_storage::Snapshot {
                shard: shard.0,
                last,
                payload,
            });
        }
        snapshots.push(self.members);
        CheckpointPlan {
            replay_from: self.replay_from,
            snapshots,
            live,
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
                "cannot write a checkpoint: not enough disk space; the message log will grow until a checkpoint succeeds"
            )
        }
        _ => end_process(error),
    }
}

fn end_process(error: &anyhow::Error) -> ! {
    error!(
        error = format!("{error:#}"),
        "a checkpoint failed; ending the process"
    );
    logging::abort()
}
