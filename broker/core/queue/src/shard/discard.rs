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
        let mut positions = BTreeSet::new();
        for &id in ids {
            match self.ready_message(id, context.started_ms) {
                Some(found) => _ = positions.insert(found.position),
                None => missing.push(id),
            }
        }
        for position in positions {
            self.remove(position, State::Ready, context);
        }
        context.source.reads.has_skipped = true;
        missing
    }
}
