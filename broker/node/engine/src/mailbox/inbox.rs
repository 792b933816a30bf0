//! A shard's inbox: a channel bounded by bytes.
//!
//! Senders reserve space for each message and wait in FIFO order when the inbox is full. A waiting
//! connection stops reading from its client, which applies backpressure. Space is freed when the
//! shard receives the message. A message larger than the whole inbox waits until the inbox is
//! empty.

use std::sync::Arc;

use tokio::sync::{Semaphore, TryAcquireError, mpsc, oneshot};
use warren_model::QueueId;
use warren_queue::{Flushed, ShardInput};

use crate::mailbox::lagging_queues::LaggingQueues;

/// Bytes represented by one semaphore permit.
const UNIT: usize = 1 << 10;

/// A message to a shard's inbox.
#[derive(Debug)]
pub enum ShardMessage {
    /// Inputs, in order.
    Inputs(Vec<ShardInput>),
    /// Reply when the log contains all earlier inputs.
    Drain(oneshot::Sender<()>),
    /// Reply with the queues that are sending dead letters.
    SendingQueues(oneshot::Sender<Vec<QueueId>>),
    /// Reply after a [flush](ShardInput::FlushDeadLetters) of the queue.
    FlushDeadLetters {
        /// The source queue of the dead letters.
        queue: QueueId,
        /// Maximum time to wait, in milliseconds. With `None`, the flush waits for as long as the
        /// dead letters make progress.
        timeout_ms: Option<u64>,
        /// Receives whether the flush completed or left dead letters behind.
        reply: oneshot::Sender<Flushed>,
    },
}

/// The error if the shard has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the shard has stopped")]
pub struct ShardStopped;

/// The sending end of an inbox. Clones share its space.
#[derive(Debug, Clone)]
pub struct InboxSender {
    messages: mpsc::UnboundedSender<(usize, ShardMessage)>,
    space: Arc<Semaphore>,
    /// Size of the inbox in units.
    units: usize,
    /// The shard's queues that are applying backpressure to publishers.
    pub lagging: Arc<LaggingQueues>,
}

/// The receiving end of an inbox.
#[derive(Debug)]
pub struct Inbox {
    messages: mpsc::UnboundedReceiver<(usize, ShardMessage)>,
    space: Arc<Semaphore>,
    /// See [`InboxSender::lagging`].
    pub(crate) lagging: Arc<LaggingQueues>,
    /// Reusable buffer for received messages.
    received: Vec<(usize, ShardMessage)>,
}

/// Creates an empty inbox with space for `bytes` bytes.
pub fn inbox(bytes: usize) -> (InboxSender, Inbox) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let units = bytes / UNIT;
    let space = Arc::new(Semaphore::new(units));
    let lagging = Arc::new(LaggingQueues::default());
    (
        InboxSender {
            messages: sender,
            space: space.clone(),
            units,
            lagging: Arc::clone(&lagging),
        },
        Inbox {
            messages: receiver,
            space,
            lagging,
            received: Vec::new(),
        },
    )
}

impl InboxSender {
    /// Waits for space and sends a message.
    ///
    /// # Errors
    /// The shard stops before it receives the message.
    pub async fn send(&self, message: ShardMessage) -> Result<(), ShardStopped> {
        let units = units(&message).min(self.units);
        // The size of the inbox in units fits into 32 bits.
        let permits = u32::try_from(units).unwrap_or(u32::MAX);
        let space = match self.space.try_acquire_many(permits) {
            Err(TryAcquireError::NoPermits) => self
                .space
                .acquire_many(permits)
                .await
                .map_err(|_| ShardStopped)?,
            Err(TryAcquireError::Closed) => return Err(ShardStopped),
            Ok(space) => space,
        };
        // The shard returns the permits when it receives the message.
        space.forget();
        self.messages
            .send((units, message))
            .map_err(|_| ShardStopped)
    }
}

impl Inbox {
    /// Waits for messages and appends at most `limit` of them to `messages`. Returns their number,
    /// or 0 if all senders are gone. This method is cancel safe.
    pub(crate) async fn recv_many(
        &mut self,
        messages: &mut Vec<ShardMessage>,
        limit: usize,
    ) -> usize {
        let count = self.messages.recv_many(&mut self.received, limit).await;
        let mut units = 0;
        for (size, message) in self.received.drain(..) {
            units += size;
            messages.push(message);
        }
        self.space.add_permits(units);
        count
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        // Wakes senders that wait for space.
        self.space.close();
    }
}

/// Returns the size of a message in units.
fn units(message: &ShardMessage) -> usize {
    let bytes = match message {
        ShardMessage::Inputs(inputs) => inputs.iter().map(input_size).sum(),
        ShardMessage::Drain(_)
        | ShardMessage::SendingQueues(_)
        | ShardMessage::FlushDeadLetters { .. } => 0,
    };
    1 + bytes / UNIT
}

/// Returns the approximate memory of an input, in bytes.
fn input_size(input: &ShardInput) -> usize {
    size_of::<ShardInput>()
        + match input {
            ShardInput::Publish(batch) => batch.size() + size_of_val(&*batch.receipts),
            ShardInput::Settle { ranges, .. } => size_of_val(&**ranges),
            _ => 0,
        }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;
    use warren_queue::PublishBatch;

    use super::*;

    const ROOM: usize = 256 << 10;

    fn publish(bytes: usize) -> ShardMessage {
        let commands = Bytes::from(vec![0; bytes]);
        ShardMessage::Inputs(vec![ShardInput::Publish(PublishBatch {
            logged: true,
            commands,
            linked: Vec::new(),
            queue_bytes: 0,
            count: 1,
            receipts: vec![],
            copies: Vec::new(),
        })])
    }

    fn sends(sender: &InboxSender, bytes: usize) -> bool {
        sender
            .send(publish(bytes))
            .now_or_never()
            .is_some_and(|sent| sent.is_ok())
    }

    fn takes(inbox: &mut Inbox, limit: usize) -> Option<usize> {
        inbox.recv_many(&mut Vec::new(), limit).now_or_never()
    }

    #[test]
    fn full_inbox_has_space_again_after_a_receive() {
        let (sender, mut inbox) = inbox(ROOM);
        let half = ROOM / 2 - UNIT;
        assert!(sends(&sender, half) && sends(&sender, half));
        assert!(!sends(&sender, half), "the inbox is full");
        assert_eq!(takes(&mut inbox, 1), Some(1));
        assert!(sends(&sender, half));
        assert!(!sends(&sender, half));
    }

    #[test]
    fn small_messages_are_limited_too() {
        let (sender, _inbox) = inbox(ROOM);
        let sent = (0..2 * ROOM / UNIT)
            .take_while(|_| sends(&sender, 1))
            .count();
        assert_eq!(sent, ROOM / UNIT);
    }

    #[test]
    fn message_larger_than_the_inbox_is_sent_when_the_inbox_is_empty() {
        let (sender, mut inbox) = inbox(ROOM);
        assert!(sends(&sender, 1));
        let mut large = Box::pin(sender.send(publish(2 * ROOM)));
        assert_eq!(large.as_mut().now_or_never(), None);
        assert!(!sends(&sender, 1), "a later message does not overtake it");
        assert_eq!(takes(&mut inbox, 64), Some(1));
        assert_eq!(large.as_mut().now_or_never(), Some(Ok(())));
        assert_eq!(takes(&mut inbox, 64), Some(1));
        assert!(sends(&sender, 1));
    }

    #[test]
    fn waiting_sender_gets_an_error_when_the_shard_stops() {
        let (sender, inbox) = inbox(ROOM);
        assert!(sends(&sender, 2 * ROOM));
        let mut waiting = Box::pin(sender.send(publish(1)));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        drop(inbox);
        assert_eq!(waiting.now_or_never(), Some(Err(ShardStopped)));
        assert!(!sends(&sender, 1));
    }
}
