//! The interface through which a shard reads messages back from the message log.

use alloc::vec::Vec;
use core::task::Poll;

use bytes::Bytes;
use warren_model::command::Message;
use warren_model::{Location, QueueId};

/// Reads messages from the message log. The shard's owner implements this trait and passes it to
/// every call that may deliver messages.
pub trait BodyReader {
    /// Reads the message in the publish command at `at` (see [`Message::from_log`]). Returns `None`
    /// if the bytes on disk are corrupt and no other node has a good copy, in which case the queue
    /// drops the message.
    ///
    /// If the message log cannot be read at all, the node's state is unknown and the implementation
    /// must terminate the process.
    fn read(&mut self, at: Location) -> Option<Message>;

    /// Returns whether another node may still be able to supply the message for which
    /// [`read`](Self::read) just returned `None`. If so, the queue keeps the message and retries
    /// later.
    fn awaits_repair(&self, _at: Location) -> bool {
        false
    }

    /// Like [`read`](Self::read), but returns [`Poll::Pending`] instead of blocking on the disk.
    /// Callers that prefetch with [`read_ahead`](Self::read_ahead) set `is_cold`, so that the
    /// reader doesn't also prefetch speculatively.
    fn read_now(&mut self, at: Location, _is_cold: bool) -> Poll<Option<Message>> {
        Poll::Ready(self.read(at))
    }

    /// Reads `part`, a prefix of a publish command. The bytes are only used for statistics, so they
    /// are neither verified nor repaired. Returns `None` if they are unreadable, or if they are not
    /// cached and `may_wait` is false.
    fn read_start(&mut self, _part: Location, _may_wait: bool) -> Option<Bytes> {
        None
    }

    /// Starts loading a message for which [`read_now`](Self::read_now) returned [`Poll::Pending`].
    /// When the load finishes, the shard's owner must call
    /// [`Shard::loaded`](crate::Shard::loaded) with `queue`.
    fn load(&mut self, _queue: QueueId, _at: Location) {}

    /// Prefetches messages that a queue will read soon.
    fn read_ahead(&mut self, _messages: Vec<Location>) {}

    /// Reserves memory for a message about to leave its queue, if the message is large or memory is
    /// low. The reservation is held until the shard's owner has forwarded the shard's output. On
    /// `false`, the queue keeps the message and retries later.
    fn reserve(&mut self, _bytes: u32, _purpose: MemoryPurpose) -> bool {
        true
    }
}

/// Why a message is leaving its queue. Each purpose has a separate memory budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryPurpose {
    /// For a consumer, or `basic.get`.
    Delivery,
    /// For the dead-letter router.
    DeadLetter,
}
