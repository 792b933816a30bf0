//! Reports messages that are corrupt on disk and cannot be repaired from any node.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tracing::error;
use warren_model::QueueId;
use warren_telemetry::metrics::Metrics;
use warren_telemetry::problems::ProblemKind;
use warren_topology::Topology;

/// Maximum number of queues that the report names.
const QUEUES_MAX: usize = 20;

/// Tracks the messages lost since the process started. Clones share their state.
#[derive(Clone)]
pub struct CorruptionReport {
    topology: Arc<ArcSwap<Topology>>,
    metrics: Metrics,
    lost: Arc<Mutex<LostMessages>>,
}

#[derive(Default)]
struct LostMessages {
    /// Number of removed messages by queue.
    queues: BTreeMap<String, u64>,
    /// Number of unreadable log ranges. Each may have held several messages from any queue.
    parts: u64,
}

impl CorruptionReport {
    /// Creates an empty report. Losses are counted in `metrics`, and `topology` provides the queue names.
    pub fn new(topology: Arc<ArcSwap<Topology>>, metrics: Metrics) -> Self {
        Self {
            topology,
            metrics,
            lost: Arc::default(),
        }
    }

    /// Reports that `queue` has dropped a corrupt message.
    pub(crate) fn add(&self, queue: QueueId) {
        let topology = self.topology.load();
        let queue = match topology.queue_by_id(queue) {
            Some(queue) => format!(
                "queue \"{}\" in virtual host \"{}\"",
                queue.name, queue.vhost
            ),
            None => "deleted queues".to_owned(),
        };
        error!(queue, "removed a message that was corrupt on disk");
        let mut lost = self.lost.lock();
        if lost.queues.len() < QUEUES_MAX || lost.queues.contains_key(&queue) {
            *lost.queues.entry(queue).or_default() += 1;
        }
        self.metrics.message_corrupt();
        self.metrics
            .problems
            .set(ProblemKind::MessagesCorrupt, lost.description());
    }

    /// Reports unreadable log ranges that were skipped at startup.
    pub fn add_parts(&self, parts: u64) {
        if parts == 0 {
            return;
        }
        let mut lost = self.lost.lock();
        lost.parts += parts;
        self.metrics.log_parts_lost(parts);
        self.metrics
            .problems
            .set(ProblemKind::MessagesCorrupt, lost.description());
    }
}

impl LostMessages {
    /// Returns the message for the health issue, which stays raised until the process exits.
    fn description(&self) -> String {
        let mut text = String::from("stored data is corrupt on disk, and there is no other copy. ");
        if self.parts > 0 {
            text += &format!("{} parts of the message log are unreadable. ", self.parts);
        }
        let queues: Vec<String> = self
            .queues
            .iter()
            .map(|(queue, messages)| format!("{messages} of {queue}"))
            .collect();
        if !queues.is_empty() {
            text += &format!("Removed messages: {}. ", queues.join(", "));
        }
        text + "Restore the messages from a backup or publish them again if possible, and replace the volume"
    }
}
