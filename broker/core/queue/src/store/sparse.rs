//! Frees the unused slots of chunks in which only a few messages are left.
//!
//! In a queue with keys, messages don't leave in order. If a rate-limited key gets one message in a thousand, each of
//! them would keep a whole chunk of 14 KiB alive while it waits.

use alloc::vec::Vec;

use super::Store;
use super::chunk::Chunk;

/// A chunk is split once at most one in this many slots is in use. A chunk of its own costs a message about as much
/// memory as this many slots.
const SPARSE_RATIO: usize = 16;

impl Store {
    /// Replaces the chunk that contains `position` with smaller ones, if it is sparse and no longer growing.
    pub(crate) fn split_if_sparse(&mut self, position: u64) {
        let at = self.chunk_at(position);
        if at + 1 >= self.chunks.len() || !self.chunks[at].is_sparse() {
            return;
        }
        let Some(chunk) = self.chunks.remove(at) else {
            return;
        };
        for (offset, run) in chunk.runs().into_iter().enumerate() {
            self.chunks.insert(at + offset, run);
        }
    }
}

impl Chunk {
    /// Returns whether few messages are left, and all of them are simple to copy.
    fn is_sparse(&self) -> bool {
        usize::from(self.live) * SPARSE_RATIO <= self.slots.len()
            && self.live == self.ready
            && self.transient.paged.messages == 0
    }

    /// Copies each run of consecutive ready messages into a chunk of its own.
    fn runs(&self) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for index in self.ready_indices(0) {
            let slot = self.slots.get(index).expect("a ready message has a slot");
            let body = self.body(index).expect("a ready message has a body");
            let position = self.position + index as u64;
            let sequence = self.sequence + u64::from(slot.sequence);
            let mut run = runs
                .pop_if(|last| last.end() == position)
                .unwrap_or_else(|| Self::new(position, sequence, 1));
            let new_index = run.slots.len();
            run.push(sequence, body, slot.body_len, self.extra(index));
            run.slots.to_mut()[new_index].flags = slot.flags;
            if let Some(key) = self.key(index) {
                run.set_key(new_index, key);
            }
            runs.push(run);
        }
        runs
    }
}
