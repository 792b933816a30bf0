//! Targets of the messages that leave a queue.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;

use warren_model::QueueId;
use warren_queue::DeadLettering;
use warren_topology::{QueueRecord, Topology};

use crate::limits::DEAD_LETTER_TARGETS;

/// Dead-letter exchange of a queue, or the exchange of a delayed queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DeadLetterTarget {
    pub(super) queue: Arc<QueueRecord>,
    /// The target exchange.
    pub(super) exchange: Arc<str>,
    /// The new routing key. `None` keeps the routing keys of the message.
    pub(super) routing_key: Option<Arc<str>>,
    /// Set for the dead-letter strategy `at-least-once`.
    pub(super) at_least_once: bool,
}

/// Cached targets for one version of the topology.
#[derive(Debug, Default)]
pub(super) struct TargetCache {
    version: u64,
    known: BTreeMap<QueueId, Option<Arc<DeadLetterTarget>>>,
}

impl TargetCache {
    /// Returns the target of a queue, or `None` if the queue does not exist or has no dead-letter
    /// exchange.
    pub(super) fn find(
        &mut self,
        queue: QueueId,
        topology: &Topology,
    ) -> Option<Arc<DeadLetterTarget>> {
        if self.version != topology.version() || self.known.len() >= DEAD_LETTER_TARGETS {
            self.known.clear();
            self.version = topology.version();
        }
        self.known
            .entry(queue)
            .or_insert_with(|| DeadLetterTarget::of(queue, topology).map(Arc::new))
            .clone()
    }
}

impl DeadLetterTarget {
    fn of(queue: QueueId, topology: &Topology) -> Option<Self> {
        let queue = topology.queue_by_id(queue)?.clone();
        if let Some(exchange) = queue.delayed_exchange() {
            let exchange = Arc::from(exchange);
            return Some(Self {
                queue,
                exchange,
                routing_key: None,
                at_least_once: false,
            });
        }
        let (exchange, routing_key) = topology.dead_letter(&queue)?;
        let at_least_once = topology.settings(&queue).dead_lettering == DeadLettering::AtLeastOnce;
        Some(Self {
            queue,
            exchange,
            routing_key,
            at_least_once,
        })
    }
}
