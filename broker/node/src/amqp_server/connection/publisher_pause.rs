//! A publisher stops reading for a short time while fast consumers of its queue are behind.

use tokio::time::Instant;
use warren_core::session::{ConnectionState, SessionStatistics};
use warren_core::{QueueId, ShardId};

use super::{Connection, HoldReason};
use crate::limits::{OUTRUN_MESSAGES, OUTRUN_PAUSE, OUTRUN_TIME};
use crate::network::client_stream::ClientStream;

/// A queue whose consumers are behind this publisher.
pub(super) struct OutrunQueue {
    shard: ShardId,
    queue: QueueId,
    /// The connection reads again at this time, even if the consumers are still behind.
    until: Instant,
}

impl OutrunQueue {
    pub(super) fn new(shard: ShardId, queue: QueueId) -> Self {
        Self {
            shard,
            queue,
            until: Instant::now() + OUTRUN_TIME,
        }
    }
}

/// Messages that a publisher has sent to queues whose consumers are behind, since it last waited for them.
#[derive(Debug, Default)]
pub(super) struct OutrunMessages(u32);

impl OutrunMessages {
    /// Adds messages. Returns true if the publisher has to wait now.
    pub(super) fn add(&mut self, messages: u32) -> bool {
        self.0 = self.0.saturating_add(messages);
        let waits = self.0 >= OUTRUN_MESSAGES;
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
        self.outrun = self.outrun.take().filter(|outrun| {
            let inbox = shards.get(usize::from(outrun.shard.0));
            outrun.until > Instant::now()
                && inbox.is_some_and(|inbox| inbox.outrun.contains(outrun.queue))
        });
        if self.outrun.is_some() {
            self.pause(HoldReason::ConsumersBehind, OUTRUN_PAUSE);
        }
    }

    pub(super) fn statistics(&self) -> SessionStatistics {
        let mut statistics = self.session.statistics();
        if self.outrun.is_some() && statistics.state == ConnectionState::Running {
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
        let mut messages = OutrunMessages::default();
        let waits: Vec<u32> = (1..=250).filter(|_| messages.add(1)).collect();
        assert_eq!(waits, [100, 200]);
    }
}
