//! Moves dead letters and delayed messages from their queues to the next ones.
//!
//! Shards never wait for this task. They limit the messages that are waiting here. During a disk
//! alarm, messages move slowly and wait here and in their queues. During a memory alarm, this applies to
//! messages with several target queues, which wait in their queues. They also wait in a virtual host that has twice its
//! `max-stored-bytes`.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;
use warren_core::dead_letter::{CopyMemory, DeadLetterRouter, RouterContext};
use warren_core::limits::ROUTING_COST_OF_TURN;
use warren_core::queue::Event;
use warren_core::{ConnectionId, ShardId};

use crate::limits::{
    DEAD_LETTER_BATCH_BYTES, DEAD_LETTER_BATCHES_AT_ONCE, DEAD_LETTER_MEMORY_INTERVAL,
};
use crate::network::connections::ConnectionMessage;
use crate::node::Shared;
use crate::random::random;
use crate::shard::ShardMessage;
use crate::shard::inbox::ShardStopped;

/// The task with its channels.
pub(crate) struct DeadLetterTask {
    router: DeadLetterRouter,
    events: UnboundedReceiver<ConnectionMessage>,
    shared: Arc<Shared>,
    /// The bytes that may be routed until the next measurement of the free disk space.
    space: watch::Receiver<Option<u64>>,
    budget: RoutingBudget,
    copies: CopyBudget,
    /// Events that wait for disk space, in order.
    waiting: VecDeque<(ShardId, Event)>,
    /// Bytes of routed publishes that have not been sent to their shards.
    unsent_bytes: u64,
    /// Work of routing since other tasks had their turn, as compared bindings.
    routing_cost: usize,
}

/// The bytes that may be routed until the next measurement of the free disk space.
#[derive(Debug, Default)]
struct RoutingBudget {
    /// Remaining bytes. `None`: no limit, because there is enough disk space.
    left: Option<u64>,
}

impl RoutingBudget {
    /// Returns whether another message may be routed. The last one may exceed the budget.
    fn allows(&self) -> bool {
        self.left.is_none_or(|left| left > 0)
    }

    fn spend(&mut self, bytes: u64) {
        self.left = self.left.map(|left| left.saturating_sub(bytes));
    }
}

/// The memory for copies of messages during a memory alarm.
#[derive(Debug)]
struct CopyBudget {
    /// Remaining bytes in the current [`DEAD_LETTER_MEMORY_INTERVAL`].
    left: u64,
    renewed: Instant,
}

impl CopyBudget {
    /// Returns the memory for copies. `allowance`: bytes for each interval, or `None` without an alarm.
    fn memory(&mut self, allowance: Option<u64>, now: Instant) -> CopyMemory {
        let Some(allowance) = allowance else {
            return CopyMemory::Plenty;
        };
        if now.duration_since(self.renewed) >= DEAD_LETTER_MEMORY_INTERVAL {
            (self.left, self.renewed) = (allowance, now);
        }
        if self.left > 0 {
            CopyMemory::Low
        } else {
            CopyMemory::Exhausted
        }
    }
}

impl DeadLetterTask {
    /// Registers the task, so that shards can send events to it.
    pub(crate) fn new(shared: Arc<Shared>, space: watch::Receiver<Option<u64>>) -> Self {
        let events = shared.connections.insert(ConnectionId::NODE, None).messages;
        let budget = RoutingBudget {
            left: *space.borrow(),
        };
        Self {
            router: DeadLetterRouter::new(),
            events,
            shared,
            space,
            budget,
            copies: CopyBudget {
                left: 0,
                renewed: Instant::now(),
            },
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
            self.shared
                .metrics
                .count_dead_letters(&std::mem::take(&mut self.router.counts));
            if let Err(ShardStopped) = result {
                return info!("the node is stopping: no more dead letters are routed");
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
                if is_dead_letter && !(self.waiting.is_empty() && self.may_route()) {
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
        while self.may_route()
            && let Some((shard, event)) = self.waiting.pop_front()
        {
            self.handle_event(shard, event).await?;
        }
        self.send_shard_inputs().await
    }

    /// Returns whether another message may be routed. A new measurement of the disk space has to be
    /// applied first.
    fn may_route(&self) -> bool {
        self.budget.allows() && !self.space.has_changed().unwrap_or(false)
    }

    fn route(&mut self, shard: ShardId, event: Event) {
        let topology = self.shared.topology.load();
        let source = match &event {
            Event::DeadLetter(dead_letter) => topology.queue_by_id(dead_letter.queue),
            _ => None,
        };
        let quota = source.and_then(|queue| self.shared.quotas.get(&queue.vhost));
        let allowance = self.shared.alarms.dead_letter_allowance();
        let mut context = RouterContext {
            topology: &topology,
            random: &mut random,
            copies: match &quota {
                Some(quota) if !quota.permits_copies() => CopyMemory::Exhausted,
                _ => self.copies.memory(allowance, Instant::now()),
            },
        };
        self.router.handle_shard_event(shard, event, &mut context);
        let bytes = self.router.take_published();
        if let Some(quota) = &quota {
            self.shared.quotas.record_routed(quota, bytes);
        }
        self.budget.spend(bytes);
        self.copies.left = self.copies.left.saturating_sub(bytes);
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
            if let Some(sender) = self.shared.shards.get(usize::from(shard.0)) {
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
    fn last_message_may_exceed_the_budget() {
        let mut budget = RoutingBudget { left: Some(100) };
        budget.spend(99);
        assert!(budget.allows());
        budget.spend(1_000);
        assert!(!budget.allows());
        let mut budget = RoutingBudget::default();
        budget.spend(u64::MAX);
        assert!(budget.allows(), "no limit while there is enough space");
    }
}
