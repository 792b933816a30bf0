//! Applies publish batches and reports their outcome.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;
use warren_model::command::{Message, Publish, PublishNumber, SharedMessage};
use warren_model::{Location, QueueId};

use super::{Shard, ShardContext};
use crate::admission::Arrival;
use crate::dispatch::{MessageSource, QueueContext};
use crate::event::{Event, ShardOutput};
use crate::input::{PublishBatch, Receipt};
use crate::outbox::PublishOutcome;
use crate::publish_once::PublishState;
use crate::store::Body;
use crate::{BatchKind, Queue};

impl Shard {
    /// Enqueues and delivers a batch, then notifies its publishers.
    ///
    /// `at` is the batch's location if it is logged. `time_ms` is when the leader received it.
    pub(super) fn apply_batch(
        &mut self,
        batch: PublishBatch,
        at: Option<Location>,
        time_ms: u64,
        shard_context: &mut ShardContext<'_>,
    ) {
        self.enqueue(&batch, at, time_ms, shard_context);
        let mut updated = core::mem::take(&mut self.updated);
        updated.sort_unstable();
        for id in updated.drain(..) {
            self.update(id, shard_context, |queue, _| queue.in_batch = false);
            if let Some(queue) = self.queues.get_mut(&id) {
                let pinned = at.is_none().then_some(batch.commands.len());
                queue.store.end_batch(pinned, self.now_ms);
            }
        }
        self.updated = updated;
        let is_awaited = !batch.receipts.is_empty() || !self.outcome.refused_keys.is_empty();
        if core::mem::take(&mut self.outcome_waits) && is_awaited {
            let outcome = PublishOutcome {
                receipts: batch.receipts,
                ..core::mem::take(&mut self.outcome)
            };
            return self.outbox.push_outcome(outcome);
        }
        batch.receipts.iter().for_each(|receipt| {
            notify_publisher(receipt, &self.outcome.refused, shard_context.out)
        });
        self.outcome.refused.clear();
    }

    /// Notifies publishers after the outcome has been committed.
    pub(super) fn report_outcome(
        &mut self,
        outcome: PublishOutcome,
        shard_context: &mut ShardContext<'_>,
    ) {
        for (id, refused_keys) in outcome.refused_keys {
            self.update(id, shard_context, |queue, _| {
                queue.finish_refusal(refused_keys)
            });
        }
        outcome
            .receipts
            .iter()
            .for_each(|receipt| notify_publisher(receipt, &outcome.refused, shard_context.out));
    }

    /// Enqueues the messages of a batch and collects their queues in `updated`.
    fn enqueue(
        &mut self,
        batch: &PublishBatch,
        at: Option<Location>,
        time_ms: u64,
        shard_context: &mut ShardContext<'_>,
    ) {
        let mut publishes = Publishes::of(batch).peekable();
        while let Some(next) = publishes.next() {
            if next.publish.is_numbered() && self.is_repeated(&next, at.is_some(), time_ms) {
                continue;
            }
            for id in next.publish.queues() {
                let Some(queue) = self.queues.get_mut(&id) else {
                    // A queue is deleted before its routes, so publishes can still arrive for it. Reject those for
                    // which a confirm would lose data: a dead letter or moved message would be removed from its source,
                    // and a `no_messages` deletion has promised not to lose anything.
                    let must_refuse = batch.needs_queue(next.index)
                        || self.deleted_without_messages.contains(&id);
                    if must_refuse && !batch.is_copy(id) {
                        self.outcome.refused.push(next.index);
                        if let Some(number) = next.publish.number() {
                            // Otherwise a retry would be confirmed as a duplicate.
                            let kind = BatchKind::for_queue(at.is_some(), false);
                            self.settlements.refuse_number(kind, number);
                            self.log_settled(id);
                        }
                    }
                    continue;
                };
                if !queue.in_batch {
                    queue.prepare_activity(&mut self.used, self.now_ms);
                    queue.in_batch = true;
                    queue.store.begin_batch();
                    self.updated.push(id);
                }
                // Most batches target a single queue, so reuse the lookup for consecutive messages.
                let only = next.publish.only_queue().is_some();
                let same = |more: &BatchedPublish<'_>| {
                    only && more.publish.only_queue() == Some(id) && !more.publish.is_numbered()
                };
                let first = next.index;
                let mut last = first;
                let mut message = Some(next);
                while let Some(batched) = message {
                    let BatchedPublish { publish, index, .. } = batched;
                    let body = batched.body(&batch.commands, at);
                    if publish.is_plain() && queue.is_plain() {
                        queue.push_plain(&publish, body);
                    } else {
                        let source =
                            MessageSource::new(&mut self.message_cache, shard_context.bodies);
                        let now_ms = self.now_ms;
                        let out = &mut *shard_context.out;
                        let mut context = QueueContext {
                            claim_timeout: self.claim_timeout,
                            memory_alarm: self.memory_alarm,
                            backfills: self.memory_use.backfills,
                            now_ms,
                            started_ms: self.started_ms,
                            source,
                            out,
                            settlements: &mut self.settlements,
                            credit: &mut self.dead_letter_credit,
                            dead_letter_counts: &mut self.dead_letter_counts,
                        };
                        let arrival = Arrival {
                            publish,
                            linked: batched.shared.map(SharedMessage::message),
                            body,
                            time_ms,
                        };
                        let is_refused = !queue.admit(arrival, &mut context);
                        if is_refused && batch.is_copy(id) {
                            *shard_context.out.dropped_copies.entry(id).or_default() += 1;
                        } else if is_refused {
                            self.outcome.refused.push(index);
                            if let Some(number) = publish.number() {
                                let kind =
                                    BatchKind::for_queue(at.is_some(), queue.settings.logged);
                                self.settlements.refuse_number(kind, number);
                            }
                        }
                    }
                    last = index;
                    message = publishes.next_if(same);
                }
                queue.activity.counters_mut().published += u64::from(last - first) + 1;
                if !self.settlements.is_empty() {
                    self.log_settled(id);
                }
            }
        }
        self.outcome.refused.dedup();
    }

    /// Forgets the publishers of a deleted virtual host. This goes through the log, so that a replay forgets them at
    /// the same point.
    pub(super) fn forget_publishers(&mut self, vhost: &str) {
        let publisher = PublishNumber::publisher(vhost, 0);
        let mut kinds = self.publishers.iter();
        if !self.outbox.has_unapplied() && !kinds.any(|known| known.has_vhost(publisher)) {
            return;
        }
        self.outbox.push_batch(PublishBatch {
            logged: true,
            commands: PublishNumber::forget_vhost(publisher),
            linked: Vec::new(),
            queue_bytes: 0,
            count: 1,
            receipts: Vec::new(),
            copies: Vec::new(),
        });
    }

    /// Records a publish number. Returns true if the publish must be skipped because it was already applied, in which
    /// case the publisher gets the original answer.
    fn is_repeated(&mut self, next: &BatchedPublish<'_>, logged: bool, time_ms: u64) -> bool {
        if next.publish.queues().len() == 0 {
            if let Some(PublishNumber { publisher, .. }) = next.publish.number() {
                let kinds = self.publishers.iter_mut();
                kinds.for_each(|known| known.forget_vhost(publisher));
            }
            return true;
        }
        let queue = next.publish.queues().find_map(|id| self.queues.get(&id));
        let queue_logged = queue.is_some_and(|queue| queue.settings.logged);
        let publishers = &mut self.publishers[BatchKind::for_queue(logged, queue_logged) as usize];
        let state = next
            .publish
            .number()
            .map(|number| publishers.record(number, time_ms));
        if state == Some(PublishState::Refused) {
            self.outcome.refused.push(next.index);
            // The original's rejection may not be committed yet.
            self.outcome_waits |= logged && !self.outbox.is_empty();
        }
        state != Some(PublishState::New)
    }

    /// Returns the first of the batch's target queues that still exists. The targets are either all logged or all
    /// transient.
    pub(super) fn first_queue(&self, batch: &PublishBatch) -> Option<&Queue> {
        Publishes::of(batch)
            .flat_map(|next| next.publish.queues())
            .find_map(|id| self.queues.get(&id))
            .map(|queue| &**queue)
    }
}

/// Sends confirms and rejections for the publishes of a receipt. `refused` holds the indexes of
/// rejected publishes in the batch, ascending.
pub(crate) fn notify_publisher(receipt: &Receipt, refused: &[u32], out: &mut ShardOutput) {
    let mut next = u64::from(receipt.index);
    let end = next + receipt.len;
    let begin = refused.partition_point(|index| *index < receipt.index);
    let mut refused = refused[begin..]
        .iter()
        .map(|index| u64::from(*index))
        .take_while(|index| *index < end)
        .peekable();
    while let Some(first) = refused.next() {
        let mut last = first;
        while refused.next_if_eq(&(last + 1)).is_some() {
            last += 1;
        }
        receipt.confirm(next..first, out);
        next = last + 1;
        let event = Event::Refused {
            channel: receipt.channel,
            first: receipt.number_of(first),
            len: next - first,
        };
        out.send(receipt.connection, event);
    }
    receipt.confirm(next..end, out);
}

impl Receipt {
    /// Confirms the publishes at `indexes` of the batch.
    fn confirm(&self, indexes: Range<u64>, out: &mut ShardOutput) {
        if indexes.is_empty() {
            return;
        }
        let event = Event::Confirmed {
            channel: self.channel,
            first: self.number_of(indexes.start),
            len: indexes.end - indexes.start,
        };
        out.send(self.connection, event);
    }

    /// Returns the publish sequence number of the channel for an index of the batch.
    fn number_of(&self, index: u64) -> u64 {
        self.first + (index - u64::from(self.index))
    }
}

impl PublishBatch {
    /// Calls `visit` with each message and each of its target queues, in order.
    pub fn for_each_message(&self, mut visit: impl FnMut(QueueId, &Message)) {
        for batched in Publishes::of(self) {
            let message = match batched.shared {
                Some(shared) => shared.message().clone(),
                None => Message::within(&self.commands, batched.from, &batched.publish),
            };
            for queue in batched.publish.queues() {
                visit(queue, &message);
            }
        }
    }
}

/// Iterates over the publishes in a batch. The batch was encoded by this process, so decoding cannot fail.
struct Publishes<'a> {
    commands: &'a [u8],
    /// Shared messages for the links not yet visited.
    linked: &'a [SharedMessage],
    from: usize,
    index: u32,
}

impl<'a> Publishes<'a> {
    fn of(batch: &'a PublishBatch) -> Self {
        Self {
            commands: &batch.commands,
            linked: &batch.linked,
            from: 0,
            index: 0,
        }
    }
}

/// A publish with its offset and index in the batch.
#[derive(Clone, Copy)]
struct BatchedPublish<'a> {
    from: usize,
    publish: Publish<'a>,
    /// The shared message, if the publish is a link.
    shared: Option<&'a SharedMessage>,
    index: u32,
}

impl BatchedPublish<'_> {
    /// Returns the body in the form that a queue stores. `at` is the location of `commands` if the batch is logged.
    #[inline]
    fn body(&self, commands: &Bytes, at: Option<Location>) -> Body {
        if let Some(shared) = self.shared {
            if at.is_none() {
                return Body::Memory(shared.message().clone());
            }
            return Body::Log {
                location: shared
                    .location()
                    .expect("the log stores a message before its links"),
                shared: true,
            };
        }
        match at.and_then(|at| at.part(self.from as u32, self.publish.len() as u32)) {
            Some(location) => Body::logged(&self.publish, location),
            None => Body::Memory(Message::within(commands, self.from, &self.publish)),
        }
    }
}

impl<'a> Iterator for Publishes<'a> {
    type Item = BatchedPublish<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<BatchedPublish<'a>> {
        let from = self.from;
        let index = self.index;
        let publish = Publish::decode(&self.commands[from..]).ok()?;
        self.from += publish.len();
        self.index += 1;
        let shared = publish.link().and_then(|_| self.linked.split_off_first());
        Some(BatchedPublish {
            from,
            publish,
            shared,
            index,
        })
    }
}
