//! Moves dead letters and delayed messages from their queues to the next ones.
//!
//! Shards never wait for this task. They limit the messages that are waiting here. During a disk
//! alarm, messages move slowly and wait here and in their queues.
//!
//! A message that [grows](Growth) needs room in the memory and in its virtual host. Without it, the message waits in its queue.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;
use warren_core::dead_letter::{DeadLetterRouter, Growth, RouterContext};
use warren_core::limits::ROUTING_COST_OF_TURN;
use warren_core::queue::Event;
use warren_core::topology::Topology;
use warren_core::{ConnectionId, ShardId};
use warren_platform::random::random;

use super::dead_letter_memory::{DeadLetterAllowance, dead_letter_allowance, has_list_memory};
use crate::alarms::Alarms;
use crate::connections::{ConnectionMessage, Connections};
use crate::limits::{
    DEAD_LETTER_BATCH_BYTES, DEAD_LETTER_BATCHES_AT_ONCE, DEAD_LETTER_MEMORY_INTERVAL,
    DEAD_LETTER_SPACE_SHARE, LARGE_FANOUT_BYTES, MEMORY_INTERVAL,
};
use crate::mailbox::inbox::{InboxSender, ShardMessage, ShardStopped};
use crate::observability::metrics::Metrics;
use crate::overload::stored_bytes::Access;
use crate::overload::vhost_quotas::{Reservation, VhostQuotas};

/// The parts of the node that the task uses.
pub(crate) struct DeadLetterHandles {
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    /// The shards' inboxes by shard number.
    pub(crate) shards: Vec<InboxSender>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) quotas: Arc<VhostQuotas>,
    pub(crate) metrics: Metrics,
}

/// The task with its channels.
pub(crate) struct DeadLetterTask {
    router: DeadLetterRouter,
    events: UnboundedReceiver<ConnectionMessage>,
    handles: DeadLetterHandles,
    /// The bytes that may be routed until the next measurement of the free disk space.
    space: watch::Receiver<Option<u64>>,
    budget: DiskAllowance,
    memory: MemoryBudget,
    /// The space of messages that have not reached their next queues, by their numbers in the router.
    reservations: Vec<(u64, Reservation)>,
    /// Events that wait for disk space, in order.
    waiting: VecDeque<(ShardId, Event)>,
    /// Bytes of routed publishes that have not been sent to their shards.
    unsent_bytes: u64,
    /// Work of routing since other tasks had their turn, as compared bindings.
    routing_cost: usize,
}

/// The bytes that may be routed until the next measurement of the free disk space.
#[derive(Debug, Default)]
struct DiskAllowance {
    /// Remaining bytes. `None`: no limit, because there is enough disk space.
    left: Option<u64>,
}

impl DiskAllowance {
    /// Returns whether a message of `bytes` may be routed. The last one may exceed the budget, but not the space of which the
    /// budget is a share.
    fn allows(&self, bytes: u64) -> bool {
        self.left
            .is_none_or(|left| left > 0 && bytes <= left.saturating_mul(DEAD_LETTER_SPACE_SHARE))
    }

    fn spend(&mut self, bytes: u64) {
        self.left = self.left.map(|left| left.saturating_sub(bytes));
    }
}

/// The memory by which messages may grow during a memory alarm.
#[derive(Debug)]
struct MemoryBudget {
    /// Growth in the current [`DEAD_LETTER_MEMORY_INTERVAL`], in bytes.
    used: u64,
    renewed: Instant,
    /// Messages for many queues that the last measurement may not contain.
    fanouts: Vec<Fanout>,
}

/// A message that needs much memory in its next queues.
#[derive(Debug)]
struct Fanout {
    /// Its number in the router.
    number: u64,
    bytes: u64,
    /// The time at which its queues had confirmed it.
    arrived: Option<Instant>,
}

impl MemoryBudget {
    /// Returns whether a message for many queues fits into the `free` memory. The alarm would come too late: dozens of
    /// them can be on their way, with megabytes each.
    fn fits(&mut self, growth: &Growth, free: u64, now: Instant) -> bool {
        if growth.queue_bytes < LARGE_FANOUT_BYTES {
            return true;
        }
        let is_unmeasured =
            |fanout: &Fanout| fanout.arrived.is_none_or(|at| now < at + MEMORY_INTERVAL);
        self.fanouts.retain(is_unmeasured);
        let unmeasured: u64 = self.fanouts.iter().map(|fanout| fanout.bytes).sum();
        unmeasured + growth.queue_bytes <= free
    }

    /// Counts a message that is routed.
    fn spend(&mut self, growth: &Growth) {
        self.used += growth.memory_bytes;
        if growth.queue_bytes >= LARGE_FANOUT_BYTES {
            self.fanouts.push(Fanout {
                number: growth.number,
                bytes: growth.queue_bytes,
                arrived: None,
            });
        }
    }

    /// Notes the messages that have reached their queues.
    fn note_arrivals(&mut self, router: &DeadLetterRouter) {
        for fanout in &mut self.fanouts {
            if fanout.arrived.is_none() && !router.is_in_flight(fanout.number) {
                fanout.arrived = Some(Instant::now());
            }
        }
    }

    /// Returns whether a message may grow. The last one may exceed the allowance, which is `None` without an alarm.
    fn allows(
        &mut self,
        growth: &Growth,
        allowance: Option<DeadLetterAllowance>,
        now: Instant,
    ) -> bool {
        if now.duration_since(self.renewed) >= DEAD_LETTER_MEMORY_INTERVAL {
            self.used = 0;
            self.renewed = now;
        }
        match allowance {
            None => true,
            Some(_) if growth.memory_bytes == 0 => true,
            Some(allowance) if growth.is_repeated => self.used < allowance.repeated,
            Some(allowance) => self.used < allowance.first,
        }
    }
}

impl DeadLetterTask {
    /// Registers the task, so that shards can send events to it.
    pub(crate) fn new(handles: DeadLetterHandles, space: watch::Receiver<Option<u64>>) -> Self {
        let events = handles
            .connections
            .insert(ConnectionId::NODE, None)
            .messages;
        let budget = DiskAllowance {
            left: *space.borrow(),
        };
        Self {
            router: DeadLetterRouter::new(),
            events,
            handles,
            space,
            budget,
            memory: MemoryBudget {
                used: 0,
                renewed: Instant::now(),
                fanouts: Vec::new(),
            },
            reservations: Vec::new(),
            waiting: VecDeque::new(),
            unsent_bytes: 0,
            routing_cost: 0,
        }
    }

    /// Runs until the shards stop.
    pub(crate) async fn run(mut self) {
        let mut messages = Vec::with_capacity(DEAD_LETTER_BATCHES_AT_ONCE);
        loop {
            let result = tokio::select! {
                count = self.events.recv_many(&mut messages, DEAD_LETTER_BATCHES_AT_ONCE) => match count {
                    0 => return,
                    _ => self.handle_messages(&mut messages).await,
                },
                // Fails only if the log has stopped.
                Ok(()) = self.space.changed() => {
                    self.budget.left = *self.space.borrow_and_update();
                    self.resume().await
                }
            };
            self.memory.note_arrivals(&self.router);
            self.reservations
                .retain(|(number, _)| self.router.is_in_flight(*number));
            self.handles
                .metrics
                .count_dead_letters(&std::mem::take(&mut self.router.counts));
            self.record_drops();
            if let Err(ShardStopped) = result {
                return info!("the node is stopping: no more dead letters are routed");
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
                let is_dead_letter = matches!(event, Event::DeadLetter(_));
                // A dead letter stays behind those that wait already, so that their order does not
                // change.
                if is_dead_letter && !(self.waiting.is_empty() && self.may_route(&event)) {
                    self.waiting.push_back((shard, event));
                } else {
                    self.handle_event(shard, event).await?;
                }
            }
        }
        self.send_shard_inputs().await
    }

    /// Handles waiting events after a new measurement of the disk space.
    async fn resume(&mut self) -> Result<(), ShardStopped> {
        while self
            .waiting
            .front()
            .is_some_and(|(_, event)| self.may_route(event))
            && let Some((shard, event)) = self.waiting.pop_front()
        {
            self.handle_event(shard, event).await?;
        }
        self.send_shard_inputs().await
    }

    /// Returns whether the message of `event` may be routed. A new measurement of the disk space has to be
    /// applied first.
    fn may_route(&self, event: &Event) -> bool {
        let bytes = match event {
            Event::DeadLetter(dead_letter) => dead_letter.message.size() as u64,
            _ => 0,
        };
        self.budget.allows(bytes) && !self.space.has_changed().unwrap_or(false)
    }

    fn route(&mut self, shard: ShardId, event: Event) {
        let topology = self.handles.topology.load();
        let source = match &event {
            Event::DeadLetter(dead_letter) => topology.queue_by_id(dead_letter.queue),
            _ => None,
        };
        let quota = source.and_then(|queue| self.handles.quotas.get(&queue.vhost));
        let alarms = &self.handles.alarms;
        let memory_alarm = alarms.current().memory();
        let allowance = memory_alarm.map(|_| dead_letter_allowance(alarms.memory()));
        let mut reserve = |growth: &Growth| {
            let free = self.handles.alarms.free_memory();
            let now = Instant::now();
            if !self.memory.allows(growth, allowance, now) || !self.memory.fits(growth, free, now) {
                return false;
            }
            if let Some(quota) = &quota {
                let Some(reservation) = quota.reserve(growth.stored_bytes, Access::Reserve) else {
                    return false;
                };
                self.reservations.push((growth.number, reservation));
            }
            self.memory.spend(growth);
            true
        };
        let mut context = RouterContext {
            topology: &topology,
            random: &mut random,
            reserve: &mut reserve,
            has_list_memory: &|reason, queues| {
                has_list_memory(self.handles.alarms.memory(), reason, queues)
            },
        };
        self.router.handle_shard_event(shard, event, &mut context);
        let bytes = self.router.take_published();
        self.budget.spend(bytes);
        self.unsent_bytes += bytes;
    }

    async fn handle_event(&mut self, shard: ShardId, event: Event) -> Result<(), ShardStopped> {
        self.route(shard, event);
        self.routing_cost += self.router.take_routing_cost();
        if self.routing_cost >= ROUTING_COST_OF_TURN {
            self.routing_cost = 0;
            tokio::task::yield_now().await;
        }
        if self.unsent_bytes >= DEAD_LETTER_BATCH_BYTES {
            self.send_shard_inputs().await
        } else {
            Ok(())
        }
    }

    /// Sends the shards their inputs. Waits for shards whose inbox is full.
    async fn send_shard_inputs(&mut self) -> Result<(), ShardStopped> {
        self.unsent_bytes = 0;
        while let Some((shard, inputs)) = self.router.next_shard_inputs() {
            if let Some(sender) = self.handles.shards.get(usize::from(shard.0)) {
                sender.send(ShardMessage::Inputs(inputs)).await?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_message_waits_until_the_volume_has_space_for_it() {
        let budget = DiskAllowance {
            left: Some(1 << 20),
        };
        assert!(budget.allows(8 << 20) && !budget.allows(15 << 20));
    }

    #[test]
    fn growth_in_memory_is_limited_during_an_alarm() {
        let now = Instant::now();
        let mut budget = MemoryBudget {
            used: 100,
            renewed: now,
            fanouts: Vec::new(),
        };
        let allowance = Some(DeadLetterAllowance {
            first: 101,
            repeated: 100,
        });
        let first = Growth {
            stored_bytes: 300,
            memory_bytes: 300,
            queue_bytes: 0,
            is_repeated: false,
            number: 1,
        };
        let repeated = Growth {
            is_repeated: true,
            ..first
        };
        let logged = Growth {
            memory_bytes: 0,
            ..repeated
        };
        assert!(budget.allows(&first, allowance, now));
        assert!(!budget.allows(&repeated, allowance, now));
        assert!(budget.allows(&logged, allowance, now));
        assert!(budget.allows(&repeated, None, now));
        assert!(budget.allows(&repeated, allowance, now + DEAD_LETTER_MEMORY_INTERVAL));
    }

    #[test]
    fn messages_for_many_queues_count_until_a_measurement_contains_them() {
        let now = Instant::now();
        let mut budget = MemoryBudget {
            used: 0,
            renewed: now,
            fanouts: Vec::new(),
        };
        let growth = Growth {
            stored_bytes: 1 << 20,
            memory_bytes: 10 << 20,
            queue_bytes: 10 << 20,
            is_repeated: false,
            number: 1,
        };
        let free = 15 << 20;
        let later = now + 1_000 * MEMORY_INTERVAL;
        assert!(budget.fits(&growth, free, now));
        budget.spend(&growth);
        assert!(!budget.fits(&growth, free, later), "it is on its way");
        budget.note_arrivals(&DeadLetterRouter::new());
        assert!(!budget.fits(&growth, free, now));
        assert!(budget.fits(&growth, free, later));
    }

    #[test]
    fn last_message_may_exceed_the_budget() {
        let mut budget = DiskAllowance { left: Some(100) };
        budget.spend(99);
        assert!(budget.allows(1));
        budget.spend(1_000);
        assert!(!budget.allows(1));
        let mut budget = DiskAllowance::default();
        budget.spend(u64::MAX);
        assert!(budget.allows(1), "no limit while there is enough space");
    }
}
