//! A queue of bytes waiting to be written to a socket.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::limits::OUTPUT_BYTES;

/// Outgoing frames for one socket, in order. Large messages are shared rather than copied, because
/// a publish is also kept in memory until the broker confirms it.
#[derive(Debug, Default)]
pub struct SendQueue {
    /// Large messages, and the frames queued before them.
    parts: VecDeque<Bytes>,
    parts_len: usize,
    /// Frames queued after `parts`.
    end: Vec<u8>,
    /// Bytes already consumed from the first part, or from `end` if there are no parts. They stay
    /// in memory until the whole part has been consumed.
    removed: usize,
}

impl SendQueue {
    /// Returns the number of bytes left to send.
    pub fn len(&self) -> usize {
        self.used_memory() - self.removed
    }

    /// Returns the number of bytes held in memory, including those that were removed but not yet
    /// freed.
    pub fn used_memory(&self) -> usize {
        self.parts_len + self.end.len()
    }

    /// Returns true if there is nothing left to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the next contiguous bytes to send, or an empty slice if the queue is empty.
    pub fn first(&self) -> &[u8] {
        let part = self.parts.front().map_or(&*self.end, |part| part);
        &part[self.removed..]
    }

    /// Removes `len` bytes of [`Self::first`].
    pub fn remove(&mut self, len: usize) {
        self.removed += len;
        if let Some(first) = self.parts.front() {
            if self.removed == first.len() {
                self.parts_len -= first.len();
                self.parts.pop_front();
                self.removed = 0;
            }
        } else if self.removed == self.end.len() {
            self.clear();
        } else if self.removed >= OUTPUT_BYTES {
            // Compact the buffer, because it never drains completely if the reader is always
            // slightly behind.
            self.end.drain(..self.removed);
            self.removed = 0;
        }
    }

    /// Removes all bytes.
    pub fn clear(&mut self) {
        self.parts.clear();
        self.parts_len = 0;
        self.removed = 0;
        self.end.clear();
        if self.end.capacity() > KEPT_BYTES {
            self.end = Vec::new();
        }
    }

    /// Returns the buffer to append new frames to.
    pub(crate) fn end(&mut self) -> &mut Vec<u8> {
        &mut self.end
    }

    /// Appends a message.
    pub(crate) fn push(&mut self, frames: &Bytes) {
        if frames.len() < SHARED_BYTES {
            return self.end.extend_from_slice(frames);
        }
        for part in [core::mem::take(&mut self.end).into(), frames.clone()] {
            if !part.is_empty() {
                self.parts_len += part.len();
                self.parts.push_back(part);
            }
        }
    }
}

/// Messages of at least this size are shared instead of copied.
const SHARED_BYTES: usize = 16 << 10;

/// Largest allocation that an empty queue holds on to.
const KEPT_BYTES: usize = 4 << 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_keep_their_order() {
        let mut queue = SendQueue::default();
        let mut expected = Vec::new();
        let mut sent = Vec::new();
        for (number, len) in [5, SHARED_BYTES, SHARED_BYTES, 3, 70_000, 1]
            .into_iter()
            .enumerate()
        {
            let frames = alloc::vec![number as u8; len];
            expected.extend_from_slice(&frames);
            queue.push(&frames.into());
            sent.extend_from_slice(&queue.first()[..1]);
            queue.remove(1);
        }
        assert_eq!(queue.len(), expected.len() - sent.len());
        assert!(queue.used_memory() > 70_000 + SHARED_BYTES);
        while !queue.is_empty() {
            let len = queue.first().len().min(1_000);
            sent.extend_from_slice(&queue.first()[..len]);
            queue.remove(len);
        }
        assert!(sent == expected);
    }
}
