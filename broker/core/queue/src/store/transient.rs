//! The transient messages of a chunk, in memory or in [pages](crate::paging).

use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::Location;
use warren_model::command::Message;

use super::Body;
use super::chunk::{Amount, PAGED, Slot};
use crate::paging::{Page, PagedMessage};

/// Memory of a transient message besides its bytes.
const MESSAGE_OVERHEAD: u64 = size_of::<Option<Message>>() as u64;

/// The messages of the slots that are not logged. Paged slots precede those in memory.
#[derive(Debug, Default)]
pub(super) struct TransientMessages {
    /// Messages in the order of their slots. `None` after they were removed or paged.
    memory: Vec<Option<Message>>,
    /// Ascending by slot.
    runs: Vec<PageRun>,
    /// The messages in memory.
    pub(super) in_memory: Amount,
    /// The paged messages.
    pub(super) paged: Amount,
    /// Size of the paged messages with their properties and names.
    paged_size: u64,
    /// Bytes that paging would free.
    pub(super) pageable_bytes: u64,
}

/// Consecutive paged slots whose messages are in the same page.
#[derive(Debug)]
struct PageRun {
    first_slot: u16,
    /// Number of messages that are not removed.
    live: u16,
    /// `None` after the last message was removed.
    page: Option<Arc<dyn Page>>,
}

impl TransientMessages {
    /// Adds a message whose body has `body_len` bytes. Returns the location for its slot.
    #[inline]
    pub(super) fn push(&mut self, message: Message, body_len: u32) -> Location {
        let location = Location {
            segment: self.memory.len() as u32,
            offset: 0,
            len: message.size() as u32,
        };
        self.memory.push(Some(message));
        self.in_memory.add(body_len);
        self.pageable_bytes += u64::from(location.len) + MESSAGE_OVERHEAD;
        location
    }

    /// Returns the message of the slot at `index`.
    #[inline]
    pub(super) fn get(&self, index: usize, slot: &Slot) -> Option<Body> {
        if slot.has(PAGED) {
            let page = self.runs.get(self.run_of(index)?)?.page.clone()?;
            return Some(paged_body(page, slot));
        }
        let message = self.memory.get(slot.location.segment as usize)?;
        message.clone().map(Body::Memory)
    }

    /// Removes and returns the message of the slot at `index`.
    #[inline(always)]
    pub(super) fn remove(&mut self, index: usize, slot: &Slot) -> Option<Body> {
        if slot.has(PAGED) {
            return self.remove_paged(index, slot);
        }
        let message = self
            .memory
            .get_mut(slot.location.segment as usize)?
            .take()?;
        self.in_memory.subtract(slot.body_len);
        self.pageable_bytes -= u64::from(slot.location.len) + MESSAGE_OVERHEAD;
        Some(Body::Memory(message))
    }

    fn remove_paged(&mut self, index: usize, slot: &Slot) -> Option<Body> {
        let run = self.run_of(index)?;
        let run = &mut self.runs[run];
        let page = run.page.clone()?;
        run.live -= 1;
        if run.live == 0 {
            run.page = None;
        }
        self.paged.subtract(slot.body_len);
        self.paged_size -= u64::from(slot.location.len);
        Some(paged_body(page, slot))
    }

    /// Replaces the message in slot `index`, which must be the first one still in memory, with its location on disk.
    pub(super) fn replace(&mut self, index: usize, slot: &mut Slot, paged: PagedMessage) {
        self.remove(index, slot);
        if self.in_memory.messages == 0 {
            self.memory = Vec::new();
        }
        match self.runs.last_mut() {
            Some(PageRun {
                page: Some(page),
                live,
                ..
            }) if Arc::ptr_eq(page, &paged.page) => *live += 1,
            _ => self.runs.push(PageRun {
                first_slot: index as u16,
                live: 1,
                page: Some(paged.page),
            }),
        }
        self.paged.add(slot.body_len);
        self.paged_size += u64::from(slot.location.len);
        slot.flags |= PAGED;
        slot.location.segment = 0;
        slot.location.offset = paged.offset;
    }

    /// Returns the in-memory messages from `slot` onwards, except those shared between queues.
    pub(super) fn unshared_from(
        &mut self,
        slot: Option<Slot>,
    ) -> impl Iterator<Item = &mut Message> {
        let start = slot.map_or(self.memory.len(), |slot| slot.location.segment as usize);
        self.memory[start..]
            .iter_mut()
            .flatten()
            .filter(|message| !message.is_shared())
    }

    /// Resets the lists. All messages must have been removed already.
    pub(super) fn clear(&mut self) {
        self.memory.clear();
        self.runs.clear();
    }

    /// Returns the disk space that the paged messages pin beyond their own size. A page's size is split evenly among
    /// its users.
    pub(super) fn unused_page_bytes(&self) -> u64 {
        let pages = self.runs.iter().filter_map(|run| run.page.as_ref());
        let share: u64 = pages
            .map(|page| page.size() / Arc::strong_count(page) as u64)
            .sum();
        share.saturating_sub(self.paged_size)
    }

    /// Size of the messages in memory with their properties and names.
    pub(super) fn message_bytes(&self) -> u64 {
        self.pageable_bytes - self.in_memory.messages * MESSAGE_OVERHEAD
    }

    /// Bytes of memory without the messages.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory.capacity() * size_of::<Option<Message>>()
            + self.runs.capacity() * size_of::<PageRun>()
    }

    fn run_of(&self, index: usize) -> Option<usize> {
        self.runs
            .partition_point(|run| usize::from(run.first_slot) <= index)
            .checked_sub(1)
    }
}

fn paged_body(page: Arc<dyn Page>, slot: &Slot) -> Body {
    Body::Paged(PagedMessage {
        page,
        offset: slot.location.offset,
        size: slot.location.len,
    })
}
