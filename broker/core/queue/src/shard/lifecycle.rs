//! Creates, configures and deletes queues.

use alloc::boxed::Box;

use warren_model::QueueId;
use warren_model::command;

use super::{Shard, ShardContext};
use crate::event::{DeleteError, Event, Flushed, ShardOutput};
use crate::input::DeleteConditions;
use crate::limits::REMEMBERED_DELETIONS;
use crate::memory_use::MemoryUse;
use crate::message_cache::MessageCache;
use crate::{DeadLettering, Queue, QueueKind, QueueSettings};

impl Shard {
    pub(super) fn create(
        &mut self,
        id: QueueId,
        settings: QueueSettings,
        shard_context: &mut ShardContext<'_>,
    ) {
        if let Some(queue) = self.queues.get(&id) {
            if *queue.settings == settings && queue.configuring == 0 {
                return;
            }
            self.update(id, shard_context, |queue, context| {
                queue.configuring = queue.configuring.saturating_sub(1);
                queue.configure(settings, context.now_ms);
                queue.cancel_no_ack_consumers(context);
            });
            return;
        }
        if settings.logged {
            self.log_command(|commands| command::encode_create(id, commands));
            if !settings.is_plain() {
                self.log_command(|commands| command::encode_configure(id, &settings, commands));
            }
        }
        self.queues
            .insert(id, Box::new(Queue::new(id, settings, self.now_ms)));
        self.visit::<false, _>(id, shard_context, |_, _| ());
    }

    pub(super) fn flush_dead_letters(
        &mut self,
        id: QueueId,
        request: u64,
        timeout_ms: Option<u64>,
        shard_context: &mut ShardContext<'_>,
    ) {
        if self.sending.contains(&id) {
            let deadline_ms = timeout_ms.map(|timeout| self.now_ms.saturating_add(timeout));
            self.update(id, shard_context, |queue, _| {
                queue.start_flush(request, deadline_ms);
            });
        } else {
            shard_context
                .out
                .flushed
                .push((request, Flushed::Completely));
        }
    }

    /// Returns why the queue cannot be deleted under `conditions`, if there is a reason.
    pub(super) fn refusal(&self, id: QueueId, conditions: DeleteConditions) -> Option<DeleteError> {
        let queue = self.queues.get(&id)?;
        let in_use = conditions.unused && queue.consumers.consumer_count() > 0;
        if in_use || conditions.still_unused && !queue.is_unused() && !queue.has_expired() {
            return Some(DeleteError::InUse);
        }
        if conditions.no_messages && queue.messages().total() > 0 {
            return Some(DeleteError::NotEmpty);
        }
        // Check this before `empty`, which may be satisfied once the dead letters have left.
        if conditions.no_dead_letters && queue.is_sending_dead_letters() {
            return Some(DeleteError::SendsDeadLetters);
        }
        let remaining = match queue.settings.kind {
            QueueKind::Quorum | QueueKind::Stream => queue.messages().total(),
            // A client can still process messages it has received, but assigned ones would be lost.
            QueueKind::Classic | QueueKind::Delayed => {
                queue.messages().waiting() + queue.consumers.assigned()
            }
        };
        if conditions.empty && remaining > 0 {
            return Some(DeleteError::NotEmpty);
        }
        None
    }

    /// Deletes a queue and returns how many ready and assigned messages it contained.
    pub(super) fn delete(
        &mut self,
        id: QueueId,
        conditions: DeleteConditions,
        out: &mut ShardOutput,
    ) -> u64 {
        let Some(queue) = self.queues.remove(&id) else {
            return 0;
        };
        if conditions.no_messages {
            if self.deleted_without_messages.len() == REMEMBERED_DELETIONS {
                self.deleted_without_messages.pop_front();
            }
            self.deleted_without_messages.push_back(id);
        }
        for key in queue.consumers.consumer_keys() {
            out.send(key.connection, Event::ConsumerCancelled(key));
        }
        if let Some(at) = queue.deadline {
            self.deadlines.remove(&(at, id));
        }
        self.used.remove(&id);
        self.head_timestamps.remove(&id);
        self.memory_use
            .replace(queue.memory_use, MemoryUse::default());
        self.lagging.remove(&id);
        self.deleted_counters[queue.settings.kind as usize].add(&queue.activity.counters());
        self.sending.remove(&id);
        if let Some(features) = &queue.features {
            self.dead_letter_credit
                .release(features.dead_letters.credit_used());
            for request in features.flushes.requests() {
                out.flushed.push((request, Flushed::Completely));
            }
            let dead_letters = features.dead_letters.count();
            if dead_letters > 0 && queue.settings.dead_lettering == DeadLettering::AtMostOnce {
                out.removed_dead_letters.push((id, dead_letters));
            }
        }
        if queue.settings.logged {
            // Only new messages evict cached ones, so an idle shard would keep this queue's messages forever.
            self.message_cache = MessageCache::default();
            self.log_command(|commands| command::encode_delete(id, commands));
        }
        queue.store.ready() + queue.consumers.assigned()
    }
}
