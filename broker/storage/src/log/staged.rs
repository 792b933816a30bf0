//! Buffers appended records until they are written to the file.

use std::io::IoSlice;

use bytes::Bytes;

use crate::segment::padded;

/// Number of staged bytes that triggers an early write. This bounds memory use and gets the disk
/// started before the sync.
pub(super) const STAGED_MAX: usize = 4 << 20;

/// Maximum length of payload parts that are copied into one buffer. Larger parts are written
/// without a copy.
const COPIED_MAX: usize = 4096;

/// Minimum capacity that the copy buffer shrinks to between batches, in bytes.
const KEPT_MIN: usize = 1 << 20;

const ZEROS: [u8; 4096] = [0; 4096];

/// Records that are not written yet, in as few slices as possible.
#[derive(Default)]
pub(super) struct Staged {
    copied: Vec<u8>,
    parts: Vec<Part>,
    pub(super) len: usize,
}

enum Part {
    /// The next so many bytes of `copied`.
    Copied(usize),
    Shared(Bytes),
}

impl Staged {
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn push(&mut self, header: &[u8], payload: &[Bytes], len: u32) {
        self.copy(header);
        for part in payload {
            if part.len() <= COPIED_MAX {
                self.copy(part);
            } else {
                self.len += part.len();
                self.parts.push(Part::Shared(part.clone()));
            }
        }
        self.copy(&ZEROS[..(padded(len) - len) as usize]);
    }

    fn copy(&mut self, bytes: &[u8]) {
        self.copied.extend_from_slice(bytes);
        self.len += bytes.len();
        match self.parts.last_mut() {
            Some(Part::Copied(count)) => *count += bytes.len(),
            _ => self.parts.push(Part::Copied(bytes.len())),
        }
    }

    /// Returns the slices to write, zero-padded to a page boundary so that the kernel doesn't have
    /// to read the last page from disk first. `end` is the segment offset where the staged records
    /// end.
    pub(super) fn slices(&self, end: u32) -> Vec<IoSlice<'_>> {
        let mut copied = self.copied.as_slice();
        let mut slices = Vec::with_capacity(self.parts.len() + 1);
        for part in &self.parts {
            match part {
                Part::Copied(count) => {
                    let (now, later) = copied.split_at(*count);
                    copied = later;
                    slices.push(IoSlice::new(now));
                }
                Part::Shared(bytes) => slices.push(IoSlice::new(bytes)),
            }
        }
        let rest = (end.next_multiple_of(4096) - end) as usize;
        slices.push(IoSlice::new(&ZEROS[..rest]));
        slices
    }

    pub(super) fn clear(&mut self) {
        self.parts.clear();
        self.len = 0;
        // The next batch is probably of a similar size.
        let kept = (2 * self.copied.len()).clamp(KEPT_MIN, 2 * STAGED_MAX);
        self.copied.clear();
        self.copied.shrink_to(kept);
    }
}
