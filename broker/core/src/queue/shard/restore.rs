//! The messages of a shard that was replayed from a backup.

use alloc::vec::Vec;

use super::Shard;
use crate::command;
use crate::identity::QueueId;
use crate::location::Location;
use crate::queue::store::Body;
use crate::queue::{Queue, QueueKind};

/// A message in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredMessage {
    /// Location of its publish command.
    pub location: Location,
    /// The time at which it expires, or at which a delayed exchange routes it, in milliseconds since the Unix epoch.
    pub deadline_ms: Option<u64>,
}

impl Shard {
    /// Returns the messages of a queue in the order of delivery. Call this before [`Self::become_leader`], while all of them
    /// are ready.
    pub fn stored_messages(&self, queue: QueueId) -> impl Iterator<Item = StoredMessage> {
        self.queues.get(&queue).into_iter().flat_map(|queue| {
            // A queue has messages in its stream or in its store.
            let streamed = queue
                .stream
                .iter()
                .flat_map(|stream| stream.peek(0))
                .map(|found| (found.body, 0));
            let stored = queue
                .store
                .peek(0)
                .map(|found| (found.body, queue.store.extra(found.position).time_ms));
            streamed
                .chain(stored)
                .filter_map(|(body, time_ms)| match body {
                    Body::Log { location, .. } => Some(StoredMessage {
                        location,
                        deadline_ms: (time_ms != 0).then_some(time_ms),
                    }),
                    Body::Memory(_) | Body::Paged(_) => None,
                })
        })
    }

    /// Gives messages the time to live that they had `millis` ago, and logs this. Call it after [`Self::become_leader`] and
    /// before the first input.
    ///
    /// Delays, and the times in streams without a maximum age, are not affected, because applications use them as times of day.
    pub fn postpone_expiry(&mut self, millis: u64) {
        let mut changed = Vec::new();
        for (id, queue) in &mut self.queues {
            if queue.postpone_expiry(millis) {
                queue.count_memory(&mut self.memory_use);
                changed.push(*id);
            }
        }
        for id in changed {
            self.log_command(|commands| command::encode_postpone_expiry(id, millis, commands));
        }
    }
}

impl Queue {
    /// See [`Shard::postpone_expiry`]. Returns whether any message may have changed.
    pub(in crate::queue) fn postpone_expiry(&mut self, millis: u64) -> bool {
        if let Some(stream) = &mut self.stream
            && self.settings.max_age.is_some()
        {
            stream.messages.postpone(millis);
            return true;
        }
        self.settings.kind != QueueKind::Delayed && self.store.postpone_expiry(millis)
    }
}
