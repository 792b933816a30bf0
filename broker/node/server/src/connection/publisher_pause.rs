//! Backpressure that briefly pauses a publisher while its queue's fast consumers catch up.

use tokio::time::Instant;
use warren_model::{QueueId, ShardId};
use warren_net::client_stream::ClientStream;
use warren_session::{ConnectionState, SessionStatistics};

use super::{Connection, HoldReason};
use crate::limits::{LAGGING_MESSAGES, LAGGING_PAUSE, LAGGING_TIME};

/// A queue whose consumers are lagging behind this publisher.
pub(super) struct LaggingQueue {
    shard: ShardId,
    queue: QueueId,
    /// When reading resumes, even if the consumers haven't caught up.
    until: Instant,
}

impl LaggingQueue {
    pub(super) fn new(shard: ShardId, queue: QueueId) -> Self {
        Self {
            shard,
            queue,
            until: Instant::now() + LAGGING_TIME,
        }
    }
}

/// Messages sent to queues with lagging consumers since the publisher was last paused.
#[derive(Debug, Default)]
pub(super) struct LaggingMessages(u32);

impl LaggingMessages {
    /// Counts `messages`, and returns whether the publisher must now pause.
    pub(super) fn add(&mut self, messages: u32) -> bool {
        self.0 = self.0.saturating_add(messages);
        let waits = self.0 >= LAGGING_MESSAGES;
        if waits {
            self.0 = 0;
        }
        waits
    }
}

impl<S: ClientStream> Connection<S> {
    /// Pauses the connection while consumers are behind.
    pub(super) fn wait_for_consumers(&mut self) {
        let shards = &self.server.shards;
        self.lagging = self.lagging.take().filter(|lagging| {
            let inbox = shards.get(usize::from(lagging.shard.0));
            lagging.until > Instant::now()
                && inbox.is_some_and(|inbox| inbox.lagging.contains(lagging.queue))
        });
        if self.lagging.is_some() {
            self.pause(HoldReason::ConsumersBehind, LAGGING_PAUSE);
        }
    }

    pub(super) fn statistics(&self) -> SessionStatistics {
        let mut statistics = self.session.client.statistics();
        if self.lagging.is_some() && statistics.state == ConnectionState::Running {
            statistics.state = ConnectionState::Flow;
        }
        statistics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publisher_waits_after_each_hundred_messages() {
        let mut messages = LaggingMessages::default();
        let waits: Vec<u32> = (1..=250).filter(|_| messages.add(1)).collect();
        assert_eq!(waits, [100, 200]);
    }
}
