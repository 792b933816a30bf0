//! Decides when compaction runs and how much it may write.
//!
//! Compaction empties segments while the log is much larger than its live data. It also *gathers* (defragments) the scattered
//! messages of waiting queues. Gathering is optional, so it has a budget: it never writes more in total than clients have, and at
//! most a quarter of that while the log is busy. The rest waits until the log is quiet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tracing::error;
use warren_budget::{Charge, Class};
use warren_model::Location;
use warren_queue::{CompactionLimits, CompactionPlan, CompactionPlanner, RunLimits, Snapshot};
use warren_resources::alarms::Alarms;
use warren_storage::Retained;

use crate::limits::{COMPACTION_MEMORY_SHARE, COMPACTION_REFERENCES, COMPACTION_REFERENCES_MIN};
use crate::node_log::compactor::Compactor;

/// Compaction empties segments while the log is longer than `SIZE_PER_LIVE` times its live bytes plus `SPARE_SEGMENTS` segments.
const SIZE_PER_LIVE: u64 = 2;
const SPARE_SEGMENTS: u64 = 4;

/// While the log is busy, clients must write this many bytes for each byte that is gathered.
const GROWTH_PER_GATHERED: u64 = 4;

/// Minimum number of scattered messages that justifies an extra checkpoint.
const QUIET_MESSAGES: u64 = 256;

/// How many bytes of an extra checkpoint one scattered message justifies. Writing them costs less disk time than one random read.
const CHECKPOINT_BYTES_PER_MESSAGE: u64 = 8 << 10;

/// Why snapshots were taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// A checkpoint is due.
    Due,
    /// The log is quiet. A checkpoint follows only if compaction has work.
    Quiet,
}

/// The state of the log at the time of the snapshots.
pub(crate) struct LogUsage<'a> {
    /// Live bytes by segment.
    pub(crate) live: &'a BTreeMap<u32, u64>,
    /// The segments with live messages before the replay position.
    pub(crate) retained: Vec<Retained>,
    /// Total bytes written to the log. See [`CheckpointTrigger::total`](super::log::CheckpointTrigger::total).
    pub(crate) written: u64,
    /// Free bytes on the volume in excess of twice the disk alarm threshold.
    pub(crate) spare_space: u64,
    /// Bytes written by the last checkpoint.
    pub(crate) checkpoint_bytes: u64,
}

/// A compaction plan and its memory reservation.
pub(crate) struct ReservedPlan {
    plan: CompactionPlan,
    memory: Option<Charge>,
}

/// Plans and starts compactions on the leader.
pub struct CompactionSchedule {
    planner: CompactionPlanner,
    compactor: Compactor,
    /// Maximum bytes of messages that are rewritten after one checkpoint.
    max_bytes: u64,
    began: Instant,
    /// Receives the locations of the running compaction's records when it finishes.
    running: Option<oneshot::Receiver<Vec<Location>>>,
    /// Written bytes that don't count as new growth: everything before the last plan, plus compaction records since.
    counted: u64,
    /// Bytes that compaction may still gather.
    budget: u64,
    /// True if the last plan may have left scattered messages.
    may_have_more: bool,
}

impl CompactionSchedule {
    /// Creates an idle schedule whose compactions each rewrite at most `max_bytes` of messages.
    pub fn new(compactor: Compactor, max_bytes: u64) -> Self {
        Self {
            planner: CompactionPlanner::default(),
            compactor,
            max_bytes,
            began: Instant::now(),
            running: None,
            counted: 0,
            budget: 0,
            may_have_more: false,
        }
    }

    /// Returns whether every shard has applied all compaction records. Only snapshots requested after that can be used for a
    /// plan.
    pub(crate) fn is_idle(&mut self) -> bool {
        let Some(running) = &mut self.running else {
            return true;
        };
        let records = match running.try_recv() {
            Ok(records) => records,
            Err(TryRecvError::Empty) => return false,
            Err(TryRecvError::Closed) => {
                error!("a compaction ended early; the next checkpoint will schedule another one");
                Vec::new()
            }
        };
        // Nothing was written, so the messages are corrupt or need too much memory. Another plan would just select them again.
        if records.is_empty() {
            self.may_have_more = false;
        }
        for at in records {
            self.planner.add_record(at);
            self.counted += u64::from(at.len);
        }
        self.running = None;
        true
    }

    /// Returns whether a quiet log may be worth compacting. `min_growth` is how many new bytes justify another look.
    pub(crate) fn may_have_work(&mut self, written: u64, min_growth: u64) -> bool {
        self.is_idle() && (self.may_have_more || written.saturating_sub(self.counted) >= min_growth)
    }

    /// Selects the messages to compact. Returns `None` if there are too few for this `occasion`.
    pub(crate) fn plan(
        &mut self,
        snapshots: &[&Snapshot],
        usage: LogUsage<'_>,
        occasion: Occasion,
    ) -> Option<ReservedPlan> {
        let growth = usage.written.saturating_sub(self.counted);
        self.counted = usage.written;
        let live: u64 = usage.live.values().sum();
        // Cap the budget at the live bytes, so that it can't accumulate indefinitely.
        self.budget = live.min(self.budget + growth);
        let (segments, emptied_bytes) = segments_to_empty(usage.retained, self.max_bytes);
        let allowed = match occasion {
            // Old copies stay until their segments are deleted, so gathering can double the log.
            _ if usage.spare_space < live => 0,
            Occasion::Due => growth / GROWTH_PER_GATHERED,
            Occasion::Quiet => u64::MAX,
        };
        let (references, memory) = reserve_references(&self.compactor.alarms);
        let limits = CompactionLimits {
            segments,
            gathered_bytes: allowed.min(self.budget).min(self.max_bytes - emptied_bytes),
            references,
            runs: RunLimits::default(),
        };
        self.planner.forget_dead_segments(usage.live);
        let now_ms = self.began.elapsed().as_millis() as u64;
        let plan = self.planner.plan(snapshots, &limits, now_ms);
        let enough = QUIET_MESSAGES.max(usage.checkpoint_bytes / CHECKPOINT_BYTES_PER_MESSAGE);
        let has_work = match occasion {
            Occasion::Due => !plan.is_empty(),
            Occasion::Quiet => plan.gathered_messages >= enough,
        };
        // Revisit queues that were skipped because their consumers are fast, since those may stop.
        self.may_have_more =
            occasion == Occasion::Due || has_work || plan.longest_skipped >= enough;
        has_work.then_some(ReservedPlan { plan, memory })
    }

    /// Starts a compaction. The snapshots behind the plan must already be checkpointed: a replay that skips a corrupt entry
    /// numbers later messages differently, so references must not depend on entries after the checkpoint.
    pub(crate) fn start(&mut self, ReservedPlan { plan, memory }: ReservedPlan) {
        self.budget = self.budget.saturating_sub(plan.gathered_bytes);
        let (sender, receiver) = oneshot::channel();
        self.running = Some(receiver);
        let compactor = self.compactor.clone();
        tokio::spawn(async move {
            let records = compactor.run(plan).await;
            drop(memory);
            // The receiver is only dropped at shutdown.
            let _ = sender.send(records);
        });
    }
}

/// Returns how many references a plan may hold, and the memory reserved for them. The minimum needs no reservation.
fn reserve_references(alarms: &Arc<Alarms>) -> (usize, Option<Charge>) {
    let each = CompactionPlan::REFERENCE_MEMORY as u64;
    let fitting = alarms.memory().limit / COMPACTION_MEMORY_SHARE / each;
    let references = fitting.clamp(COMPACTION_REFERENCES_MIN, COMPACTION_REFERENCES);
    match alarms.budget.try_charge(Class::Tasks, references * each) {
        Some(memory) => (references as usize, Some(memory)),
        None => (COMPACTION_REFERENCES_MIN as usize, None),
    }
}

/// Selects the emptiest segments until the log would be small enough. Returns them and their total live bytes.
fn segments_to_empty(mut retained: Vec<Retained>, max_bytes: u64) -> (BTreeSet<u32>, u64) {
    // The emptiest segments free the most space per byte rewritten.
    retained.sort_unstable_by_key(|segment| segment.live);
    let live: u64 = retained.iter().map(|segment| segment.live).sum();
    let mut size: u64 = retained.iter().map(|segment| u64::from(segment.len)).sum();
    let longest = retained.iter().map(|segment| segment.len).max();
    let spare = u64::from(longest.unwrap_or_default()) * SPARE_SEGMENTS;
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
    (chosen, compacted)
}
