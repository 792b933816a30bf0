//! The task that moves dead letters and due delayed messages to their target queues.
//!
//! It routes each message as soon as it arrives, or returns it to its source queue.
//! Shards never wait for this task: their dead-letter credit bounds its channel.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;
use warren_model::{ConnectionId, ShardId};
use warren_platform::random::random;
use warren_queue::Event;
use warren_resources::alarms::Alarms;
use warren_session::dead_letter::{DeadLetterRouter, Demand, RouterContext};
use warren_session::limits::ROUTING_COST_OF_TURN;
use warren_telemetry::metrics::Metrics;
use warren_topology::Topology;

use super::dead_letter_admission::Admission;
use crate::connections::{ConnectionMessage, Connections};
use crate::limits::{DEAD_LETTER_BATCH_BYTES, DEAD_LETTER_BATCHES_AT_ONCE};
use crate::mailbox::inbox::{InboxSender, ShardMessage, ShardStopped};
use crate::overload::stored_bytes::Access;
use crate::overload::vhost_quotas::{Reservation, VhostQuotas};

/// The parts of the node that the task uses.
pub struct DeadLetterHandles {
    /// The current topology, which messages are routed against.
    pub topology: Arc<ArcSwap<Topology>>,
    /// The shards' inboxes by shard number.
    pub shards: Vec<InboxSender>,
    /// The registry through which shards send events. The task registers in it as [`ConnectionId::NODE`].
    pub connections: Arc<Connections>,
    /// Reports memory usage, which decides whether a message can be routed now.
    pub alarms: Arc<Alarms>,
    /// Reserves storage quota for routed messages, and records dropped ones.
    pub quotas: Arc<VhostQuotas>,
    /// Receives the router's dead-letter counts.
    pub metrics: Metrics,
}

/// The task with its channels.
pub struct DeadLetterTask {
    router: DeadLetterRouter,
    events: UnboundedReceiver<ConnectionMessage>,
    handles: DeadLetterHandles,
    /// The bytes that may be routed until the next measurement of free disk space.
    disk_allowance: watch::Receiver<Option<u64>>,
    admission: Admission,
    /// Virtual host quota reserved for messages in flight, by their numbers in the router.
    reservations: Vec<(u64, Reservation)>,
    /// Bindings compared since the task last yielded.
    routing_cost: usize,
}

impl DeadLetterTask {
    /// Registers the task, so that shards can send events to it.
    pub fn new(handles: DeadLetterHandles, disk_allowance: watch::Receiver<Option<u64>>) -> Self {
        let events = handles
            .connections
            .insert(ConnectionId::NODE, None)
            .messages;
        let admission = Admission::new(*disk_allowance.borrow());
        Self {
            router: DeadLetterRouter::new(),
            events,
            handles,
            disk_allowance,
            admission,
            reservations: Vec::new(),
            routing_cost: 0,
        }
    }

    /// Runs until the shards stop.
    pub async fn run(mut self) {
        let mut messages = Vec::with_capacity(DEAD_LETTER_BATCHES_AT_ONCE);
        while self
            .events
            .recv_many(&mut messages, DEAD_LETTER_BATCHES_AT_ONCE)
            .await
            > 0
        {
            let result = self.handle_messages(&mut messages).await;
            self.reservations
                .retain(|(number, _)| self.router.is_in_flight(*number));
            self.handles
                .metrics
                .count_dead_letters(&std::mem::take(&mut self.router.counts));
            self.record_drops();
            if let Err(ShardStopped) = result {
                return info!("the node is stopping; stopping the dead-letter router");
            }
        }
    }

    /// Records dropped dead letters for their virtual hosts. An unroutable delayed message is only a late unroutable publish.
    fn record_drops(&mut self) {
        let topology = self.handles.topology.load();
        for (queue, count) in self.router.take_dropped() {
            let Some(queue) = topology.queue_by_id(queue) else {
                continue;
            };
            let dropped = &self.handles.quotas.dropped;
            if let Some(exchange) = queue.delayed_exchange() {
                dropped.record_unroutable(&queue.vhost, count);
                dropped.record_misrouted(&queue.vhost, exchange, None);
            } else {
                dropped.record_dead_letters(queue, count);
            }
        }
    }

    async fn handle_messages(
        &mut self,
        messages: &mut Vec<ConnectionMessage>,
    ) -> Result<(), ShardStopped> {
        for message in messages.drain(..) {
            let ConnectionMessage::Events { shard, events, .. } = message else {
                continue;
            };
            for event in events {
                self.route(shard, event);
                self.routing_cost += self.router.take_routing_cost();
                if self.routing_cost >= ROUTING_COST_OF_TURN {
                    self.routing_cost = 0;
                    tokio::task::yield_now().await;
                }
                if self.router.publish_bytes() as u64 >= DEAD_LETTER_BATCH_BYTES {
                    self.send_shard_inputs().await?;
                }
            }
        }
        self.send_shard_inputs().await
    }

    fn route(&mut self, shard: ShardId, event: Event) {
        if self.disk_allowance.has_changed().unwrap_or(false) {
            self.admission
                .set_disk_allowance(*self.disk_allowance.borrow_and_update());
        }
        let topology = self.handles.topology.load();
        let source = match &event {
            Event::DeadLetter(dead_letter) => topology.queue_by_id(dead_letter.queue),
            _ => None,
        };
        let quota = source.and_then(|queue| self.handles.quotas.get(&queue.vhost));
        let mut admit = |demand: &Demand| {
            if !self
                .admission
                .has_room(demand, self.handles.alarms.memory(), Instant::now())
            {
                return false;
            }
            if let Some(quota) = &quota
                && demand.stored_growth > 0
            {
                let Some(reservation) = quota.reserve(demand.stored_growth, Access::Reserve) else {
                    return false;
                };
                self.reservations.push((demand.number, reservation));
            }
            self.admission.spend(demand);
            true
        };
        let mut context = RouterContext {
            topology: &topology,
            random: &mut random,
            admit: &mut admit,
        };
        self.router.handle_shard_event(shard, event, &mut context);
    }

    /// Sends the router's output to the shards. Waits for shards whose inbox is full.
    async fn send_shard_inputs(&mut self) -> Result<(), ShardStopped> {
        while let Some((shard, inputs)) = self.router.next_shard_inputs() {
            if let Some(sender) = self.handles.shards.get(usize::from(shard.0)) {
                sender.send(ShardMessage::Inputs(inputs)).await?;
            }
        }
        Ok(())
    }
}
