//! Handles consumers, `basic.get`, drains and closed connections.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt::Debug;

use warren_model::{ConnectionId, ConsumerKey, QueueId};

use super::{Shard, ShardContext, WaitingGet};
use crate::body_reader::BodyReader;
use crate::dispatch::QueueContext;
use crate::event::{Event, GotMessage, ShardOutput, SubscribeError};
use crate::limits::{DELIVERY_RETRY_MILLIS, DISCONNECTED_CLAIMANTS};
use crate::{Queue, Settlement, Subscription};

/// Selects the queues that a drain applies to. Shards don't know queue names, so they ask about each queue that a
/// drained connection uses.
pub trait DrainScope: Debug + Send + Sync {
    /// Returns whether the drain stops deliveries from `queue`. The answer must not change while the queue exists.
    fn contains(&self, queue: QueueId) -> bool;
}

/// How a connection ended, which determines what happens to its unacknowledged messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ConnectionEnd {
    /// The messages are requeued and count as failed deliveries.
    Closed,
    /// Like `Closed`, except that claimants keep their messages so that they can resume.
    Failed,
    /// The client ran inside the node. No message is to blame, so the deliveries don't count as failed.
    Internal,
}

impl Shard {
    /// Starts or ends a drain for the current and future consumers of `connections`.
    ///
    /// A drain is identified by the address of `scope`. While any drain covers a queue, the connection gets no messages
    /// from it, not even through `basic.get`.
    ///
    /// Consumers keep their unacknowledged messages. Returns how many they hold in the queues of `scope`. Clients that
    /// are reconnecting may hold more; see [`Self::absent_claimants`].
    pub fn drain(
        &mut self,
        connections: &[ConnectionId],
        scope: &Arc<dyn DrainScope>,
        drained: bool,
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) -> u64 {
        let shard_context = &mut ShardContext { bodies, out };
        let mut held = 0;
        for &connection in connections {
            let changes = self.set_drain(connection, scope, drained);
            let mut ids = Vec::new();
            for queue in self.queues.values() {
                if queue.consumers.has_connection(connection) && scope.contains(queue.id) {
                    held += queue.consumers.held_by(connection);
                    ids.push(queue.id);
                }
            }
            if !changes {
                continue;
            }
            for id in ids {
                let is_drained = self.is_drained(connection, id);
                self.update(id, shard_context, |queue, _| {
                    queue.consumers.drain(connection, is_drained)
                });
            }
        }
        held
    }

    /// Counts the claimants in `scope` that have no connection. Any of them may be a drained client that is still
    /// working on a message.
    ///
    /// The input that closes a connection may still be waiting for a commit, so `is_open` decides which connections
    /// exist.
    pub fn absent_claimants(
        &self,
        scope: &dyn DrainScope,
        is_open: impl Fn(ConnectionId) -> bool,
    ) -> u64 {
        let mut absent = 0;
        for queue in self.queues.values() {
            if let Some(claimants) = &queue.claimants
                && scope.contains(queue.id)
            {
                absent += claimants.absent_count();
                absent += claimants.connections().filter(|id| !is_open(*id)).count();
            }
        }
        absent as u64
    }

    /// Adds or removes one drain on a connection. Returns whether anything changed.
    fn set_drain(
        &mut self,
        connection: ConnectionId,
        scope: &Arc<dyn DrainScope>,
        drained: bool,
    ) -> bool {
        let mut scopes = self.drained.remove(&connection).unwrap_or_default();
        let count = scopes.len();
        scopes.retain(|other| !Arc::ptr_eq(other, scope));
        if drained {
            scopes.push(Arc::clone(scope));
        }
        let changes = scopes.len() != count;
        if !scopes.is_empty() {
            self.drained.insert(connection, scopes);
        }
        changes
    }

    fn is_drained(&self, connection: ConnectionId, queue: QueueId) -> bool {
        let mut scopes = self.drained.get(&connection).into_iter().flatten();
        scopes.any(|scope| scope.contains(queue))
    }

    pub(super) fn subscribe(
        &mut self,
        id: QueueId,
        key: ConsumerKey,
        subscription: Subscription,
        shard_context: &mut ShardContext<'_>,
    ) {
        self.subscribe_after(|_, _| (), id, key, subscription, shard_context);
    }

    /// Adds a consumer unless the queue refuses it. Runs `prepare` just before, with no deliveries in between.
    pub(super) fn subscribe_after(
        &mut self,
        prepare: impl FnOnce(&mut Queue, &mut QueueContext<'_>),
        id: QueueId,
        key: ConsumerKey,
        subscription: Subscription,
        shard_context: &mut ShardContext<'_>,
    ) {
        let refusal = match self.queues.get(&id) {
            None => Some(SubscribeError::QueueGone),
            Some(queue) => queue.refusal(&subscription),
        };
        if let Some(refusal) = refusal {
            let refused = Event::Subscribed(key, Err(refusal));
            shard_context.out.send(key.connection, refused);
        } else {
            let drained = self.is_drained(key.connection, id);
            self.update(id, shard_context, |queue, context| {
                prepare(queue, context);
                context
                    .out
                    .send(key.connection, Event::Subscribed(key, Ok(())));
                queue.subscribe(key, subscription, context.now_ms);
                if drained {
                    queue.consumers.drain(key.connection, drained);
                }
            });
        }
    }

    pub(super) fn unsubscribe(
        &mut self,
        id: QueueId,
        key: ConsumerKey,
        shard_context: &mut ShardContext<'_>,
    ) {
        let unused = self.update(id, shard_context, |queue, context| {
            queue.unsubscribe(key, context.now_ms);
            queue.is_unused()
        });
        if unused == Some(true) {
            shard_context.out.unused.push(id);
        }
        shard_context
            .out
            .send(key.connection, Event::Unsubscribed(key));
    }

    pub(super) fn get(
        &mut self,
        id: QueueId,
        holder: ConsumerKey,
        no_ack: bool,
        shard_context: &mut ShardContext<'_>,
    ) {
        let is_drained = self.is_drained(holder.connection, id);
        let mut awaits_memory = false;
        let got = self.update(id, shard_context, |queue, context| {
            let delivery = queue.get(holder, no_ack, is_drained, context);
            awaits_memory = context.source.awaits_memory;
            let delivery = delivery?;
            if queue.features.is_some() {
                // The count of ready messages must not include expired ones.
                queue.expire_heads(true, context);
            }
            Some(GotMessage {
                delivery,
                ready: queue.store.ready(),
            })
        });
        let got = got.flatten();
        if got.is_none() && awaits_memory {
            if self.waiting_gets.is_empty() {
                self.gets_due_ms = self.now_ms + DELIVERY_RETRY_MILLIS;
            }
            self.waiting_gets.push(WaitingGet {
                queue: id,
                holder,
                no_ack,
            });
            return;
        }
        shard_context.out.send(holder.connection, Event::Got(got));
    }

    /// Detaches a connection from `queue`, or from all queues if that is `None`.
    pub(super) fn detach(
        &mut self,
        connection: ConnectionId,
        queue: Option<QueueId>,
        end: ConnectionEnd,
        shard_context: &mut ShardContext<'_>,
    ) {
        if queue.is_none() {
            self.drained.remove(&connection);
        }
        let ended = self.waiting_gets.extract_if(.., |get| {
            get.holder.connection == connection && queue.is_none_or(|id| id == get.queue)
        });
        for _ in ended {
            shard_context.out.send(connection, Event::Got(None));
        }
        let ids: Vec<QueueId> = match queue {
            Some(id) => Vec::from([id]),
            None => self.queue_ids().collect(),
        };
        let settlement = match end {
            ConnectionEnd::Closed | ConnectionEnd::Failed => Settlement::Fail,
            ConnectionEnd::Internal => Settlement::Requeue,
        };
        for id in ids {
            let room = DISCONNECTED_CLAIMANTS.saturating_sub(self.memory_use.disconnected);
            let unused = self.update(id, shard_context, |queue, context| {
                if end == ConnectionEnd::Failed {
                    queue.disconnect_claimants(connection, room, context);
                }
                queue.detach(connection, settlement, context);
                queue.is_unused()
            });
            if unused == Some(true) {
                shard_context.out.unused.push(id);
            }
        }
    }
}
