//! Moves transient messages to disk when memory is short.
//!
//! A paged message keeps its slot, so its order, state and expiry do not change. The queue reads it for each delivery.
//! Pages are not part of the log: no other node has them, and they do not survive the process.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt::Debug;

use warren_model::command::Message;

use super::shard::Shard;

/// Writes transient messages to disk.
pub trait Pager {
    /// Writes `messages` and returns their locations in the same order, or `None` if the disk can't take them now.
    fn write(&mut self, messages: &[Message]) -> Option<Vec<PagedMessage>>;
}

/// Consecutive messages on disk. Dropping a page frees its space.
pub trait Page: Debug + Send + Sync {
    /// Reads the message at `offset` with the given [size](Message::size). Returns `None` if it is missing or corrupt,
    /// in which case the queue removes and reports it.
    fn read(&self, offset: u32, size: u32) -> Option<Message>;

    /// Reads the first `len` bytes of the message at `offset`, as a message with a truncated body. This is only for
    /// statistics, so the bytes are not verified. Returns `None` if they are unreadable or don't contain the whole
    /// header.
    fn read_start(&self, offset: u32, len: u32) -> Option<Message>;

    /// Size of all messages that were written to the page, in bytes.
    fn size(&self) -> u64;
}

/// The location of a transient message on disk.
#[derive(Debug, Clone)]
pub struct PagedMessage {
    /// The page that contains the message.
    pub page: Arc<dyn Page>,
    /// Offset in the page.
    pub offset: u32,
    /// See [`Message::size`].
    pub size: u32,
}

impl PagedMessage {
    pub(super) fn read(&self) -> Option<Message> {
        self.page.read(self.offset, self.size)
    }
}

impl PartialEq for PagedMessage {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.page, &other.page) && self.offset == other.offset
    }
}

impl Eq for PagedMessage {}

impl Shard {
    /// Returns the memory of transient messages in bytes. A message counts once for each of its queues.
    pub fn pageable_bytes(&self) -> u64 {
        self.memory_use.pageable_bytes
    }

    /// Pages messages out until [`Self::pageable_bytes`] is at most `keep`. Returns false if the pager accepts no more.
    ///
    /// The largest queues go first, so that short queues stay in memory. Each queue starts with the messages it will
    /// deliver last.
    pub fn page_out(&mut self, keep: u64, pager: &mut dyn Pager) -> bool {
        let mut queues: Vec<_> = self
            .queues
            .values_mut()
            .filter(|queue| queue.memory_use.pageable_bytes > 0)
            .collect();
        queues.sort_unstable_by_key(|queue| Reverse(queue.memory_use.pageable_bytes));
        for queue in queues {
            let excess = self.memory_use.pageable_bytes.saturating_sub(keep);
            if excess == 0 {
                break;
            }
            let is_written = queue.store.page_out(excess, pager);
            queue.count_memory(&mut self.memory_use);
            if !is_written {
                return false;
            }
        }
        true
    }
}
