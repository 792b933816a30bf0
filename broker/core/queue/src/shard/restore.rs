//! Supports restoring from a backup: lists the replayed messages and adjusts their expiry times.

use alloc::vec::Vec;

use warren_model::{Location, QueueId, command};

use super::Shard;
use crate::store::Body;
use crate::{Queue, QueueKind};

/// A message in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredMessage {
    /// Location of its publish command.
    pub location: Location,
    /// When the message expires, or is due in a delayed exchange, in milliseconds since the Unix epoch.
    pub deadline_ms: Option<u64>,
}

impl Shard {
    /// Returns the messages of a queue in the order of delivery. Call this before [`Self::become_leader`], while all of them
    /// are ready.
    pub fn stored_messages(&self, queue: QueueId) -> impl Iterator<Item = StoredMessage> {
        self.queues.get(&queue).into_iter().flat_map(|queue| {
            // Only one of the stream and the store is ever non-empty.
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

    /// Postpones the expiry of all messages by `millis` and logs the change. Call this after [`Self::become_leader`]
    /// and before the first input.
    ///
    /// Delays, and timestamps in streams without a maximum age, are left alone because applications treat them as
    /// wall-clock times.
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
    pub(crate) fn postpone_expiry(&mut self, millis: u64) -> bool {
        if let Some(stream) = &mut self.stream
            && self.settings.max_age.is_some()
        {
            stream.messages.postpone(millis);
            return true;
        }
        self.settings.kind != QueueKind::Delayed && self.store.postpone_expiry(millis)
    }
}
