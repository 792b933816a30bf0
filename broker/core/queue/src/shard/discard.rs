//! Removes selected messages from anywhere in a queue.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use warren_model::QueueId;

use super::{Shard, ShardContext};
use crate::body_reader::BodyReader;
use crate::dispatch::QueueContext;
use crate::event::ShardOutput;
use crate::message_id::MessageId;
use crate::store::State;
use crate::{Queue, QueueKind};

impl Shard {
    /// Deletes those of the given messages that are ready, and returns the IDs of the rest. Other messages keep their
    /// order and their flags. Streams and the queues of delayed exchanges never lose messages this way.
    ///
    /// The removal is logged like an acknowledgement. To learn when it is committed, follow it with a
    /// [`Mark`](crate::ShardInput::Mark).
    pub fn discard(
        &mut self,
        queue: QueueId,
        ids: &[MessageId],
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) -> Vec<MessageId> {
        let shard_context = &mut ShardContext { bodies, out };
        self.update(queue, shard_context, |queue, context| {
            queue.discard(ids, context)
        })
        .unwrap_or_else(|| ids.to_vec())
    }
}

impl Queue {
    fn discard(&mut self, ids: &[MessageId], context: &mut QueueContext<'_>) -> Vec<MessageId> {
        if matches!(self.settings.kind, QueueKind::Stream | QueueKind::Delayed) {
            return ids.to_vec();
        }
        let mut missing = Vec::new();
        let mut in_line = BTreeSet::new();
        let mut behind_key = BTreeSet::new();
        for &id in ids {
            match self.ready_message(id, context.started_ms) {
                None => missing.push(id),
                Some(found) if self.store.ready_body(found.position).is_some() => {
                    in_line.insert(found.position);
                }
                Some(found) => {
                    behind_key.insert(found.position);
                }
            }
        }
        // Unpark first, or removing a key's owner could pass the key to a message that is also being removed.
        if !behind_key.is_empty()
            && let Some(order) = self.key_order()
        {
            order.unpark(&behind_key);
        }
        for position in behind_key {
            self.remove(position, State::BehindKey, context);
        }
        for position in in_line {
            self.remove(position, State::Ready, context);
        }
        context.source.reads.has_skipped = true;
        missing
    }
}
