//! The thread that syncs new pages and frees the disk space of dropped ones, so that no shard waits for either.
//!
//! Pages need not be durable. But the kernel can reuse their memory only after it has written them, and a control group
//! counts that memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Weak};
use std::{io, thread};

use parking_lot::Mutex;
use prometheus::IntGauge;
use rustix::fs::{FallocateFlags, fallocate};
use tracing::error;

/// Bytes of new pages that trigger a sync.
pub(super) const SYNC_BYTES: u64 = 4 << 20;

/// File systems free space in blocks of this size.
const BLOCK_BYTES: u64 = 4096;

/// A file of pages. Each of its pages has a reference to it.
#[derive(Debug)]
pub(super) struct PageFile {
    pub(super) file: File,
    free: Mutex<FreeRanges>,
}

impl PageFile {
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            free: Mutex::default(),
        }
    }

    /// Frees the blocks in `range` that no other page overlaps.
    fn punch_hole(&self, range: Range<u64>) {
        let hole = self.free.lock().add(range);
        if !hole.is_empty() {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            // Without hole punching, the space is freed along with the file.
            let _ = fallocate(&self.file, mode, hole.start, hole.end - hole.start);
        }
    }
}

/// The merged ranges of dropped pages, as a map from start to end.
#[derive(Debug, Default)]
struct FreeRanges(BTreeMap<u64, u64>);

impl FreeRanges {
    /// Adds a range and returns the whole blocks that it frees.
    fn add(&mut self, range: Range<u64>) -> Range<u64> {
        let start = match self.0.range(..range.start).next_back() {
            Some((start, end)) if *end == range.start => *start,
            _ => range.start,
        };
        let end = self.0.remove(&range.end).unwrap_or(range.end);
        self.0.insert(start, end);
        let down = |offset: u64| offset - offset % BLOCK_BYTES;
        let up = |offset: u64| offset.next_multiple_of(BLOCK_BYTES);
        up(start).max(down(range.start))..down(end).min(up(range.end))
    }
}

enum Work {
    Sync(Weak<PageFile>, u64),
    Release(Arc<PageFile>, Range<u64>),
}

/// A handle to the background thread, which exits when the last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct Upkeep(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    work: Sender<Work>,
    unsynced: Arc<AtomicU64>,
    paged_bytes: IntGauge,
}

impl Upkeep {
    /// Spawns the thread. `paged_bytes` tracks the total size of all pages.
    pub(super) fn start(paged_bytes: IntGauge) -> io::Result<Self> {
        let (work, received) = channel();
        let unsynced = Arc::<AtomicU64>::default();
        let counted = Arc::clone(&unsynced);
        thread::Builder::new()
            .name("pages".to_owned())
            .spawn(move || run(&received, &counted))?;
        Ok(Self(Arc::new(Handle {
            work,
            unsynced,
            paged_bytes,
        })))
    }

    /// Returns the bytes of pages that the kernel may not have written to the disk.
    pub(super) fn unsynced_bytes(&self) -> u64 {
        self.0.unsynced.load(Ordering::Relaxed)
    }

    /// Reports a new page of `len` bytes.
    pub(super) fn written(&self, file: &Arc<PageFile>, len: u64) {
        self.0.unsynced.fetch_add(len, Ordering::Relaxed);
        self.0.paged_bytes.add(len.cast_signed());
        // The thread runs as long as this sender exists.
        let _ = self.0.work.send(Work::Sync(Arc::downgrade(file), len));
    }

    /// Reports a dropped page.
    pub(super) fn release(&self, file: &Arc<PageFile>, range: Range<u64>) {
        self.0
            .paged_bytes
            .sub((range.end - range.start).cast_signed());
        let _ = self.0.work.send(Work::Release(Arc::clone(file), range));
    }
}

fn run(work: &Receiver<Work>, unsynced: &AtomicU64) {
    let mut written = Vec::<Weak<PageFile>>::new();
    let mut bytes = 0;
    while let Ok(first) = work.recv() {
        let mut released: Vec<(Arc<PageFile>, Range<u64>)> = Vec::new();
        for work in [first].into_iter().chain(work.try_iter()) {
            match work {
                Work::Sync(file, len) => {
                    bytes += len;
                    if !written.last().is_some_and(|last| last.ptr_eq(&file)) {
                        written.push(file);
                    }
                }
                Work::Release(file, range) => match released.last_mut() {
                    Some((same, last)) if Arc::ptr_eq(same, &file) && last.end == range.start => {
                        last.end = range.end;
                    }
                    _ => released.push((file, range)),
                },
            }
        }
        for (file, range) in released {
            file.punch_hole(range);
        }
        if bytes >= SYNC_BYTES {
            for file in written.drain(..).filter_map(|file| file.upgrade()) {
                if let Err(error) = file.file.sync_data() {
                    error!(%error, "cannot write transient messages to the disk; their queues will report those that are lost");
                }
            }
            unsynced.fetch_sub(std::mem::take(&mut bytes), Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_freed_with_the_last_page_that_has_a_part_of_it() {
        let mut free = FreeRanges::default();
        assert_eq!(free.add(5_000..13_000), 8_192..12_288);
        assert!(free.add(0..100).is_empty());
        assert!(free.add(13_000..13_100).is_empty());
        assert_eq!(free.add(100..5_000), 0..8_192);
        assert!(free.add(13_200..16_384).is_empty());
        assert_eq!(free.add(13_100..13_200), 12_288..16_384);
        assert!(free.0.into_iter().eq([(0, 16_384)]));
    }
}
