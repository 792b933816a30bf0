//! Applies inputs to a shard, deferring those that must wait for a commit.

use warren_model::QueueId;
use warren_model::command;

use super::clients::ConnectionEnd;
use super::{Shard, ShardContext};
use crate::body_reader::BodyReader;
use crate::event::{Event, ShardOutput};
use crate::input::ShardInput;
use crate::limits::DEAD_LETTER_RETRY_MILLIS;
use crate::{Queue, QueueSettings};

impl Shard {
    /// Applies an input, or queues it behind earlier ones. `bodies` reads the bodies of delivered
    /// messages.
    pub fn handle(
        &mut self,
        input: ShardInput,
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) {
        match input {
            ShardInput::Publish(batch) if batch.logged => self.outbox.push_batch(batch),
            ShardInput::ForgetPublishers { vhost } => self.forget_publishers(&vhost),
            input if self.must_wait(&input) => {
                self.stop_deliveries(&input);
                self.outbox.defer(input);
            }
            input => self.perform(input, &mut ShardContext { bodies, out }),
        }
    }

    /// Returns true if `input` must be deferred until earlier commands are committed.
    ///
    /// Also logs any command that the input itself depends on: an attach, a new claimant or a settings change.
    fn must_wait(&mut self, input: &ShardInput) -> bool {
        let queue = match input {
            ShardInput::Publish(batch) => {
                let logged = self
                    .first_queue(batch)
                    .is_some_and(|queue| queue.settings.logged);
                return logged && self.outbox.has_unapplied();
            }
            ShardInput::Subscribe { queue, .. }
            | ShardInput::Unsubscribe { queue, .. }
            | ShardInput::Get { queue, .. }
            | ShardInput::Count { queue, .. }
            | ShardInput::Purge { queue, .. }
            | ShardInput::FlushDeadLetters { queue, .. }
            | ShardInput::Delete { queue, .. } => Some(*queue),
            ShardInput::Claimant(request) => Some(request.queue),
            ShardInput::Detach { queue, .. }
            | ShardInput::DetachInternal { queue, .. }
            | ShardInput::Disconnect { queue, .. } => {
                if queue.is_none() {
                    return self.outbox.has_unapplied();
                }
                *queue
            }
            ShardInput::Settle { .. }
            | ShardInput::GrantCredit { .. }
            | ShardInput::SetPrefetch { .. }
            | ShardInput::ExtendAckTimeout { .. }
            | ShardInput::PauseConsumer { .. }
            | ShardInput::ResumeConsumer { .. }
            | ShardInput::ExtendClaimWindow { .. } => None,
            ShardInput::Mark | ShardInput::Sync { .. } => return !self.outbox.is_empty(),
            ShardInput::ForgetPublishers { .. } | ShardInput::RestartExpiry { .. } => return false,
            ShardInput::Create { queue, settings } => return self.reconfigure(*queue, settings),
        };
        let Some(queue) = queue.and_then(|id| self.queues.get(&id)) else {
            return false;
        };
        if !queue.settings.logged {
            return false;
        }
        if let ShardInput::Claimant(request) = input {
            let attaches = self.attach(request.queue);
            return self.register_claimant(request) || attaches || self.outbox.has_unapplied();
        }
        let delivers = matches!(input, ShardInput::Subscribe { .. } | ShardInput::Get { .. });
        if delivers && queue.stream.is_none() && self.attach(queue.id) {
            return true;
        }
        self.outbox.has_unapplied()
    }

    /// Logs an attach command before the queue's first delivery in this epoch, so that the next leader flags its
    /// messages as redelivered. Returns true if the input must wait for that commit.
    fn attach(&mut self, id: QueueId) -> bool {
        let Some(queue) = self.queues.get_mut(&id) else {
            return false;
        };
        if queue.attached {
            return false;
        }
        queue.attached = true;
        self.log_command(|commands| command::encode_attach(id, commands));
        true
    }

    /// Logs a settings change for an existing queue. Returns true if the input must wait for the commit, which ensures
    /// that each publish sees the settings in force at its position in the log.
    fn reconfigure(&mut self, id: QueueId, settings: &QueueSettings) -> bool {
        let Some(queue) = self
            .queues
            .get_mut(&id)
            .filter(|queue| queue.settings.logged)
        else {
            return false;
        };
        let changes = queue.configuring > 0 || *queue.settings != *settings;
        if changes {
            queue.configuring += 1;
            self.log_command(|commands| command::encode_configure(id, settings, commands));
        }
        changes
    }

    /// Stops deliveries to consumers whose removal is deferred. They would otherwise receive their own requeued
    /// messages again.
    fn stop_deliveries(&mut self, input: &ShardInput) {
        match *input {
            ShardInput::Unsubscribe { queue, consumer } => {
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.consumers.stop_deliveries(|key| *key == consumer);
                }
            }
            ShardInput::Detach { connection, queue }
            | ShardInput::DetachInternal { connection, queue }
            | ShardInput::Disconnect { connection, queue } => {
                for (_, left) in self
                    .queues
                    .iter_mut()
                    .filter(|(id, _)| queue.is_none_or(|queue| queue == **id))
                    .filter(|(_, left)| left.consumers.has_connection(connection))
                {
                    left.consumers
                        .stop_deliveries(|key| key.connection == connection);
                }
            }
            _ => {}
        }
    }

    pub(super) fn perform(&mut self, input: ShardInput, shard_context: &mut ShardContext<'_>) {
        match input {
            ShardInput::Mark => shard_context.out.marks += 1,
            ShardInput::ForgetPublishers { vhost } => self.forget_publishers(&vhost),
            ShardInput::Publish(batch) => self.apply_batch(batch, None, self.now_ms, shard_context),
            ShardInput::Settle {
                queue,
                holder,
                ranges,
                settlement,
            } => {
                self.update(queue, shard_context, |queue, context| {
                    queue.settle(holder, &ranges, settlement, context)
                });
                self.resume_dead_lettering(shard_context);
            }
            ShardInput::Subscribe {
                queue,
                consumer,
                subscription,
            } => {
                self.subscribe(queue, consumer, subscription, shard_context);
            }
            ShardInput::Unsubscribe { queue, consumer } => {
                self.unsubscribe(queue, consumer, shard_context)
            }
            ShardInput::GrantCredit {
                queue,
                consumer,
                messages,
                bytes,
            } => {
                self.update(queue, shard_context, |queue, _| {
                    queue.consumers.grant(consumer, messages, bytes)
                });
            }
            ShardInput::SetPrefetch {
                queue,
                consumer,
                prefetch_count,
            } => {
                self.update(queue, shard_context, |queue, _| {
                    queue.consumers.set_prefetch(consumer, prefetch_count);
                });
            }
            ShardInput::Get {
                queue,
                holder,
                no_ack,
            } => self.get(queue, holder, no_ack, shard_context),
            ShardInput::RestartExpiry { queue } => {
                self.visit::<false, _>(queue, shard_context, |queue, context| {
                    // The extra time keeps a queue with a very short period from expiring again at once.
                    queue.record_use(context.now_ms + DEAD_LETTER_RETRY_MILLIS);
                });
            }
            ShardInput::Count { queue, connection } => {
                let counts = self.visit::<false, _>(queue, shard_context, |queue, context| {
                    queue.record_use(context.now_ms);
                    (
                        queue.messages().ready,
                        queue.consumers.consumer_count() as u64,
                    )
                });
                shard_context.out.send(connection, Event::Counted(counts));
            }
            ShardInput::Purge { queue, connection } => {
                let count = self.update(queue, shard_context, Queue::purge);
                shard_context
                    .out
                    .send(connection, Event::Purged(count.unwrap_or(0)));
                self.resume_dead_lettering(shard_context);
            }
            ShardInput::ExtendAckTimeout { queue, channel } => {
                self.update(queue, shard_context, |queue, context| {
                    queue.consumers.extend(channel, context.now_ms);
                });
            }
            ShardInput::PauseConsumer { queue, consumer } => {
                self.update(queue, shard_context, |queue, _| {
                    queue.consumers.set_paused(consumer, true);
                });
                let answer = Event::ConsumerPaused(consumer);
                shard_context.out.send(consumer.connection, answer);
            }
            ShardInput::ResumeConsumer { queue, consumer } => {
                self.update(queue, shard_context, |queue, _| {
                    queue.consumers.set_paused(consumer, false);
                });
                let answer = Event::ConsumerResumed(consumer);
                shard_context.out.send(consumer.connection, answer);
            }
            ShardInput::Create { queue, settings } => self.create(queue, settings, shard_context),
            ShardInput::FlushDeadLetters {
                queue,
                request,
                timeout_ms,
            } => self.flush_dead_letters(queue, request, timeout_ms, shard_context),
            ShardInput::Delete {
                queue,
                conditions,
                request,
            } => {
                let deleted = match self.refusal(queue, conditions) {
                    Some(refusal) => Err(refusal),
                    None => Ok(self.delete(queue, conditions, shard_context.out)),
                };
                shard_context.out.deleted.push((request, deleted));
                self.resume_dead_lettering(shard_context);
            }
            ShardInput::Detach { connection, queue } => {
                self.detach(connection, queue, ConnectionEnd::Closed, shard_context)
            }
            ShardInput::DetachInternal { connection, queue } => {
                self.detach(connection, queue, ConnectionEnd::Internal, shard_context)
            }
            ShardInput::Disconnect { connection, queue } => {
                self.detach(connection, queue, ConnectionEnd::Failed, shard_context)
            }
            ShardInput::Claimant(request) => self.serve_claimant(*request, shard_context),
            ShardInput::Sync { connection } => shard_context.out.send(connection, Event::Synced),
            ShardInput::ExtendClaimWindow { queue, below } => {
                self.update(queue, shard_context, |queue, _| {
                    if let Some(claimants) = &mut queue.claimants {
                        claimants.window.commit(below);
                    }
                });
            }
        }
    }
}
