//! Routes dead letters and delayed messages to their next queues.

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;

use warren_model::{ChannelKey, ConnectionId, QueueId, ShardId};
use warren_queue::{
    BatchKind, DeadLetter, DeadLetterReason, Event, PositionRange, Receipt, Settlement, ShardInput,
};
use warren_topology::{Route, Routes, Topology};

use super::outgoing::OutgoingMessage;
use super::partial_delivery::PartialDeliveries;
use super::target::TargetCache;
use crate::shard_inputs::{Parts, ShardInputs, bytes_per_queue, split_into_batches};

/// Dependencies of the router.
pub struct RouterContext<'a> {
    /// The current topology.
    pub topology: &'a Topology,
    /// Returns random bits for exchanges that choose queues at random.
    pub random: &'a mut dyn FnMut() -> u128,
    /// Returns whether the node has room for a message, and reserves it. Otherwise the message returns to its queue,
    /// which retries later.
    pub admit: &'a mut dyn FnMut(&Demand) -> bool,
}

/// What a routed message needs in its target queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Demand {
    /// Identifies the message for [`DeadLetterRouter::is_in_flight`].
    pub number: u64,
    /// Size of the publish, which is what it may add to the disk.
    pub bytes: u64,
    /// Growth of the virtual host's stored bytes. A message grows by its `x-death` header, and counts once per queue.
    pub stored_growth: u64,
    /// Estimated growth of memory. Zero if `stored_growth` is.
    pub memory_growth: u64,
    /// The part of `memory_growth` for the indexes of several queues. It can't be paged to disk.
    pub fanout_bytes: u64,
    /// The message was already a dead letter, and no consumer has rejected it since.
    pub is_repeated: bool,
    /// A timer is moving the message to exactly one queue, as when it leaves a retry queue.
    pub is_timed_move: bool,
}

/// State machine for all messages between two queues. Its size is bounded by the number of messages
/// that queues have in flight.
#[derive(Debug, Default)]
pub struct DeadLetterRouter {
    /// Messages in flight by number.
    in_flight_messages: BTreeMap<u64, InFlight>,
    last_in_flight: u64,
    /// Unconfirmed publishes by number.
    publishes: BTreeMap<u64, Publish>,
    last_publish: u64,
    partial_deliveries: PartialDeliveries,
    target_cache: TargetCache,
    shards: ShardInputs,
    /// Work of routing since the last [`Self::take_routing_cost`].
    routing_cost: usize,
    /// Dropped messages since the last [`Self::take_dropped`], by source queue.
    dropped: BTreeMap<QueueId, u64>,
    /// Buffer that is empty between calls.
    routes: Routes,
    /// Counters since they were last taken.
    pub counts: RouterCounts,
}

/// Counters for metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RouterCounts {
    /// Messages that all their next queues have accepted, including delayed messages.
    pub confirmed: u64,
    /// The part of `confirmed` from queues with the strategy `at-least-once`.
    pub at_least_once: u64,
    /// Messages that were dropped because they were unroutable or rejected.
    pub dropped: u64,
}

/// Identifies a message in its source queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) shard: ShardId,
    pub(super) queue: QueueId,
    pub(super) position: u64,
}

/// A message with unconfirmed publishes.
#[derive(Debug)]
struct InFlight {
    source: Source,
    at_least_once: bool,
    /// Set if a queue rejected the message before. A shard does not report which queue did, so a
    /// retry uses one publish per queue.
    is_retry: bool,
    /// Number of unconfirmed publishes.
    unconfirmed: usize,
    refused: bool,
    /// Queues that accepted an at-least-once message.
    accepted: Vec<QueueId>,
}

/// A publish to queues of one shard.
#[derive(Debug)]
struct Publish {
    in_flight: u64,
    /// Target queues of an at-least-once message.
    queues: Vec<QueueId>,
}

impl DeadLetterRouter {
    /// Creates a router without messages.
    pub fn new() -> Self {
        Self::default()
    }

    /// Handles an event of a shard. Irrelevant events are ignored.
    pub fn handle_shard_event(
        &mut self,
        shard: ShardId,
        event: Event,
        context: &mut RouterContext<'_>,
    ) {
        match event {
            Event::DeadLetter(dead_letter) => self.route(shard, &dead_letter, context),
            Event::Confirmed { first, len, .. } => self.handle_result(first, len, true),
            Event::Refused { first, len, .. } => self.handle_result(first, len, false),
            _ => {}
        }
    }

    /// Takes the inputs for one shard, in order. Returns `None` if there are no more.
    pub fn next_shard_inputs(&mut self) -> Option<(ShardId, Vec<ShardInput>)> {
        self.shards.take_next()
    }

    /// Number of messages in flight.
    #[cfg(test)]
    pub(super) fn in_flight_count(&self) -> usize {
        self.in_flight_messages.len()
    }

    /// Returns true until all next queues have answered the message with this [`Demand::number`].
    pub fn is_in_flight(&self, number: u64) -> bool {
        self.in_flight_messages.contains_key(&number)
    }

    /// Returns the size of the publishes that [`Self::next_shard_inputs`] hasn't taken yet, in bytes.
    pub fn publish_bytes(&self) -> usize {
        self.shards.publish_bytes()
    }

    /// Work of routing since the last call, as compared bindings.
    pub fn take_routing_cost(&mut self) -> usize {
        core::mem::take(&mut self.routing_cost)
    }

    /// Numbers of unroutable and rejected messages since the last call, by source queue.
    pub fn take_dropped(&mut self) -> BTreeMap<QueueId, u64> {
        core::mem::take(&mut self.dropped)
    }

    fn count_drop(&mut self, source: Source) {
        self.counts.dropped += 1;
        *self.dropped.entry(source.queue).or_default() += 1;
    }

    fn route(&mut self, shard: ShardId, dead_letter: &DeadLetter, context: &mut RouterContext<'_>) {
        let source = Source {
            shard,
            queue: dead_letter.queue,
            position: dead_letter.position,
        };
        let Some(dead_letter_target) = self.target_cache.find(dead_letter.queue, context.topology)
        else {
            // The queue was deleted, or its dead-letter exchange was removed, after the message had left.
            self.count_drop(source);
            return self.acknowledge(source);
        };
        let mut outgoing = OutgoingMessage::new(dead_letter, &dead_letter_target);
        self.routes.clear();
        outgoing.route(context, &mut self.routes);
        self.routing_cost += self.routes.cost();
        let mut targets: Vec<Route> = self
            .routes
            .as_slice()
            .iter()
            .filter(|route| !outgoing.is_cycle(route, context.topology))
            .copied()
            .collect();
        if !outgoing.multiply(targets.len()) {
            targets.clear();
        }
        // With `at-least-once`, the message waits until its exchange has a queue for it.
        if targets.is_empty() && dead_letter_target.at_least_once {
            return self.return_to_queue(source);
        }
        if targets.is_empty() {
            self.count_drop(source);
        }
        // Queues that accepted the message at an earlier try must not get it twice.
        let accepted = self.partial_deliveries.take(source);
        if let Some(accepted) = &accepted {
            targets.retain(|target| accepted.binary_search(&target.queue).is_err());
        }
        if targets.is_empty() {
            return self.acknowledge(source);
        }
        let parts = outgoing.parts(&self.routes);
        let persistent = outgoing.is_persistent(context.topology);
        let before = dead_letter.message.size() as u64;
        let after = parts.len() as u64;
        let per_queue = bytes_per_queue(parts.attributes().priority, targets.len());
        let fanout_bytes = (targets.len() * per_queue) as u64;
        let stored_growth = (after * targets.len() as u64).saturating_sub(before);
        let is_timed = matches!(
            dead_letter.reason,
            DeadLetterReason::Expired | DeadLetterReason::DelayElapsed
        );
        let demand = Demand {
            number: self.last_in_flight + 1,
            bytes: after + fanout_bytes,
            stored_growth,
            memory_growth: match stored_growth {
                0 => 0,
                _ => fanout_bytes + bytes_in_memory(&targets, persistent, after),
            },
            fanout_bytes,
            is_repeated: outgoing.is_repeated(),
            is_timed_move: is_timed && targets.len() == 1,
        };
        if !(context.admit)(&demand) {
            if let Some(accepted) = accepted {
                self.partial_deliveries.insert(source, accepted);
            }
            return self.settle(source, Settlement::Requeue);
        }
        self.publish(
            InFlight::new(source, dead_letter_target.at_least_once, accepted),
            &targets,
            persistent,
            &parts,
        );
    }

    /// Publishes the message to the shards of its target queues.
    fn publish(
        &mut self,
        mut in_flight: InFlight,
        targets: &[Route],
        persistent: bool,
        parts: &Parts<'_>,
    ) {
        self.last_in_flight += 1;
        let payload = self.shards.payload(parts, targets.len());
        for group in targets.chunk_by(|a, b| !in_flight.is_retry && a.shard == b.shard) {
            for (kind, queues) in split_into_batches(group, persistent) {
                self.last_publish += 1;
                in_flight.unconfirmed += 1;
                let connection = ConnectionId::NODE;
                let receipt = Receipt {
                    connection,
                    channel: 0,
                    first: self.last_publish,
                    len: 1,
                    index: 0,
                    needs_queue: true,
                };
                let queues: Vec<QueueId> = queues.collect();
                let shard = group[0].shard;
                self.shards
                    .publish(shard, kind, queues.iter().copied(), &payload, Some(receipt));
                let queues = if in_flight.at_least_once {
                    queues
                } else {
                    Vec::new()
                };
                self.publishes.insert(
                    self.last_publish,
                    Publish {
                        in_flight: self.last_in_flight,
                        queues,
                    },
                );
            }
        }
        self.in_flight_messages
            .insert(self.last_in_flight, in_flight);
    }

    /// Handles confirms or rejections of publishes.
    fn handle_result(&mut self, first: u64, len: u64, confirmed: bool) {
        for number in first..first.saturating_add(len) {
            let Some(publish) = self.publishes.remove(&number) else {
                return;
            };
            let Entry::Occupied(mut entry) = self.in_flight_messages.entry(publish.in_flight)
            else {
                return;
            };
            let in_flight = entry.get_mut();
            in_flight.unconfirmed -= 1;
            if confirmed {
                in_flight.accepted.extend(publish.queues.iter());
            } else {
                in_flight.refused = true;
            }
            if in_flight.unconfirmed == 0 {
                let in_flight = entry.remove();
                self.complete(in_flight);
            }
        }
    }

    /// Settles a message after all publishes were answered.
    fn complete(&mut self, in_flight: InFlight) {
        if in_flight.refused && in_flight.at_least_once {
            self.partial_deliveries
                .insert(in_flight.source, in_flight.accepted);
            return self.return_to_queue(in_flight.source);
        }
        if in_flight.refused {
            self.count_drop(in_flight.source);
        }
        self.counts.confirmed += u64::from(!in_flight.refused);
        self.counts.at_least_once += u64::from(!in_flight.refused && in_flight.at_least_once);
        self.acknowledge(in_flight.source);
    }

    /// Returns a message that no queue accepts to its source queue, which retries later.
    fn return_to_queue(&mut self, source: Source) {
        self.settle(source, Settlement::Return);
    }

    fn acknowledge(&mut self, source: Source) {
        self.settle(source, Settlement::Ack);
    }

    fn settle(&mut self, source: Source, settlement: Settlement) {
        let range = PositionRange {
            first: source.position,
            len: 1,
        };
        self.shards.settle(
            source.shard,
            source.queue,
            ChannelKey::NODE,
            range,
            settlement,
        );
    }
}

/// Returns the memory that a message of `bytes` needs for itself in `targets`. The bytes of a logged message are not in memory.
/// Those of another one count in full, because the source queue may share its copy with other queues, or have it on disk.
fn bytes_in_memory(targets: &[Route], persistent: bool, bytes: u64) -> u64 {
    let mut batches = split_into_batches(targets, persistent);
    let is_logged = batches.all(|(kind, _)| kind == BatchKind::Logged);
    if is_logged { 0 } else { bytes }
}

impl InFlight {
    /// Creates a message in flight. `accepted` contains the queues that accepted the message in
    /// earlier attempts.
    fn new(source: Source, at_least_once: bool, accepted: Option<Vec<QueueId>>) -> Self {
        let is_retry = accepted.is_some();
        let accepted = accepted.unwrap_or_default();
        Self {
            source,
            at_least_once,
            is_retry,
            unconfirmed: 0,
            refused: false,
            accepted,
        }
    }
}
