//! Finds the queues with dead letters in flight, and waits for those to arrive.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use warren_model::QueueId;
use warren_queue::Flushed;
use warren_topology::QueueRecord;

use crate::mailbox::inbox::{InboxSender, ShardMessage, ShardStopped};

/// Returns the queues that are sending dead letters, including ones caused by inputs still in an
/// inbox.
///
/// `shards` is indexed by shard number, with the metadata shard first.
pub async fn sending_queues(shards: &[InboxSender]) -> Result<Vec<QueueId>, ShardStopped> {
    let mut answers = Vec::with_capacity(shards.len());
    for shard in shards.iter().skip(1) {
        let (reply, answer) = oneshot::channel();
        shard.send(ShardMessage::SendingQueues(reply)).await?;
        answers.push(answer);
    }
    let mut queues = Vec::new();
    for answer in answers {
        queues.extend(answer.await.map_err(|_| ShardStopped)?);
    }
    Ok(queues)
}

/// Waits until the current dead letters of `queues` have reached their target queues. Returns the
/// queues whose dead letters stalled or took longer than `timeout`.
pub async fn flush(
    shards: &[InboxSender],
    queues: &[Arc<QueueRecord>],
    timeout: Option<Duration>,
) -> Result<Vec<QueueId>, ShardStopped> {
    let mut answers = Vec::with_capacity(queues.len());
    for queue in queues {
        let shard = shards.get(usize::from(queue.shard.0)).ok_or(ShardStopped)?;
        let (reply, answer) = oneshot::channel();
        let message = ShardMessage::FlushDeadLetters {
            queue: queue.id,
            timeout_ms: timeout.map(|timeout| timeout.as_millis() as u64),
            reply,
        };
        shard.send(message).await?;
        answers.push((queue.id, answer));
    }
    let mut unflushed = Vec::new();
    for (queue, answer) in answers {
        if answer.await.map_err(|_| ShardStopped)? == Flushed::Partly {
            unflushed.push(queue);
        }
    }
    Ok(unflushed)
}
