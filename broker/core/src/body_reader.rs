//! Access to the messages in the log, which the owner of a shard provides.

use alloc::vec::Vec;
use core::task::Poll;

use bytes::Bytes;

use crate::command::Message;
use crate::identity::QueueId;
use crate::location::Location;

/// Reads logged messages. Each call that may deliver messages receives one.
pub trait BodyReader {
    /// Returns the message of the publish command at `at`, see [`Message::from_log`]. Returns
    /// `None` if the disk has other bytes there and no other node has a good copy. The queue then
    /// removes the message.
    ///
    /// If the log is not readable, the state of the node is unknown, and the implementation ends the
    /// process.
    fn read(&mut self, at: Location) -> Option<Message>;

    /// Returns whether another node may still have the message for which [`read`](Self::read) has just returned `None`. The
    /// queue then keeps the message, and reads it again later.
    fn awaits_repair(&self, _at: Location) -> bool {
        false
    }

    /// Like [`read`](Self::read), but returns [`Poll::Pending`] instead of waiting for the disk. `is_cold`: the caller uses
    /// [`read_ahead`](Self::read_ahead), so the reader should not guess which bytes come next.
    fn read_now(&mut self, at: Location, _is_cold: bool) -> Poll<Option<Message>> {
        Poll::Ready(self.read(at))
    }

    /// Returns the bytes at `part`, which is the start of a publish command. They are for statistics, so the reader neither
    /// verifies nor repairs them. Returns `None` if they are not readable, or if they are not in memory and `may_wait` is false.
    fn read_start(&mut self, _part: Location, _may_wait: bool) -> Option<Bytes> {
        None
    }

    /// Starts to load a message for which [`read_now`](Self::read_now) has returned [`Poll::Pending`]. When the load has ended,
    /// the owner of the shard must call [`Shard::loaded`](crate::queue::Shard::loaded) with `queue`.
    fn load(&mut self, _queue: QueueId, _at: Location) {}

    /// Starts to load messages that a queue will read soon.
    fn read_ahead(&mut self, _messages: Vec<Location>) {}

    /// Reserves memory for a message before it leaves its queue, if it is large or memory is short. The reservation lasts until the owner of the shard
    /// has passed on the shard's output. If the result is false, the queue keeps the message and asks again later.
    fn reserve(&mut self, _bytes: u32, _purpose: MemoryPurpose) -> bool {
        true
    }
}

/// The reason for which a message leaves its queue. Each has its own share of the memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryPurpose {
    /// For a consumer of this queue, or `basic.get`.
    Delivery(QueueId),
    /// For the dead-letter router.
    DeadLetter,
}
