//! Lets administrators read, watch and delete a queue's messages without being a consumer.

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use warren_queue::{MessageId, PeekError, PeekRange, Peeked};
use warren_topology::QueueRecord;

use crate::mailbox::inbox::ShardStopped;
use crate::mailbox::signal::{PeekRequest, ShardSignal};
use crate::mailbox::tail::{self, TailReceiver};

/// A handle to the messages in all shards. The caller must check permissions.
#[derive(Debug, Clone)]
pub struct QueueMessages {
    /// The channels to the shards, by shard number.
    signals: Vec<UnboundedSender<ShardSignal>>,
}

impl QueueMessages {
    /// Creates the handle. `signals` holds the shards' channels, with the metadata shard first.
    pub fn new(signals: Vec<UnboundedSender<ShardSignal>>) -> Self {
        Self { signals }
    }

    /// Returns ready messages without delivering them. A background thread waits for the disk, so the shard's other
    /// queues carry on in the meantime.
    ///
    /// # Errors
    /// The outer error means that the node is shutting down.
    pub async fn peek(
        &self,
        queue: &QueueRecord,
        range: PeekRange,
    ) -> Result<Result<Peeked, PeekError>, ShardStopped> {
        let (reply, answer) = oneshot::channel();
        let request = PeekRequest {
            queue: queue.id,
            range,
            reply,
        };
        self.send(queue, ShardSignal::LoadAndPeek(Box::new(request)))?;
        answer.await.map_err(|_| ShardStopped)
    }

    /// Deletes ready messages and waits for the commit. Returns the IDs of those that were not ready.
    ///
    /// # Errors
    /// Fails if the node is shutting down. The messages may or may not have been deleted.
    pub async fn discard(
        &self,
        queue: &QueueRecord,
        ids: Vec<MessageId>,
    ) -> Result<Vec<MessageId>, ShardStopped> {
        let (reply, answer) = oneshot::channel();
        self.send(queue, ShardSignal::Discard(queue.id, ids, reply))?;
        answer.await.map_err(|_| ShardStopped)
    }

    /// Starts copying the messages that are routed to a queue, with up to `body_bytes` of each body. Covers every
    /// publish that reaches the shard after this call, until the receiver is dropped.
    ///
    /// # Errors
    /// Fails if the node is shutting down.
    pub fn tail(
        &self,
        queue: &QueueRecord,
        body_bytes: usize,
    ) -> Result<TailReceiver, ShardStopped> {
        let (sender, receiver) = tail::channel(body_bytes);
        self.send(queue, ShardSignal::Tail(queue.id, sender))?;
        Ok(receiver)
    }

    fn send(&self, queue: &QueueRecord, signal: ShardSignal) -> Result<(), ShardStopped> {
        let shard = self.signals.get(usize::from(queue.shard.0));
        let shard = shard.ok_or(ShardStopped)?;
        shard.send(signal).map_err(|_| ShardStopped)
    }
}
