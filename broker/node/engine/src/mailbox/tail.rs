//! Carries copies of a queue's incoming messages from its shard to somebody who is watching.
//!
//! The shard never waits for the reader. While the channel is full, messages are counted instead of copied.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use warren_model::Message;

use crate::limits::TAIL_BYTES;

/// The shard's end of a tail.
#[derive(Debug)]
pub struct TailSender {
    messages: mpsc::UnboundedSender<TailedMessage>,
    /// One permit for each free byte.
    space: Arc<Semaphore>,
    missed: Arc<AtomicU64>,
    /// How much of each body to copy.
    body_bytes: usize,
}

/// The reader's end of a tail.
#[derive(Debug)]
pub struct TailReceiver {
    messages: mpsc::UnboundedReceiver<TailedMessage>,
    missed: Arc<AtomicU64>,
}

/// A copy of a message. It takes up space in the channel until it is dropped.
#[derive(Debug)]
pub struct TailedMessage {
    /// The message, possibly with a truncated body.
    pub message: Message,
    /// The size of the original body in bytes.
    pub body_bytes: usize,
    _space: OwnedSemaphorePermit,
}

pub(super) fn channel(body_bytes: usize) -> (TailSender, TailReceiver) {
    let (sender, receiver) = mpsc::unbounded_channel();
    let missed = Arc::<AtomicU64>::default();
    let sender = TailSender {
        messages: sender,
        space: Arc::new(Semaphore::new(TAIL_BYTES)),
        missed: Arc::clone(&missed),
        body_bytes,
    };
    let receiver = TailReceiver {
        messages: receiver,
        missed,
    };
    (sender, receiver)
}

impl TailSender {
    /// Returns whether the reader has gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.messages.is_closed()
    }

    /// Sends a copy, because the original would keep its whole publish batch in memory.
    pub(crate) fn send(&self, message: &Message) {
        let body_bytes = message.body().len();
        let cut = body_bytes.saturating_sub(self.body_bytes);
        let size = size_of::<TailedMessage>() + message.size() - cut;
        let Ok(space) = Arc::clone(&self.space).try_acquire_many_owned(size as u32) else {
            self.missed.fetch_add(1, Ordering::Relaxed);
            return;
        };
        // The reader may have gone.
        let _ = self.messages.send(TailedMessage {
            message: message.truncated_copy(self.body_bytes),
            body_bytes,
            _space: space,
        });
    }
}

impl TailReceiver {
    /// Waits for the next message. Returns `None` once the shard has stopped. Cancel safe.
    pub async fn recv(&mut self) -> Option<TailedMessage> {
        self.messages.recv().await
    }

    /// Returns how many messages didn't fit in the channel since the last call.
    pub fn take_missed(&self) -> u64 {
        self.missed.swap(0, Ordering::Relaxed)
    }
}
