//! Stores connections' output on disk while their consumers aren't reading.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::Buf;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::block_in_place;
use tokio::time::timeout;
use warren_net::limits::UNREAD_INTERVAL;

use super::Paging;
use super::file::FilePage;
use crate::limits::{
    PAGED_OUTPUT_DISK_SHARE, PAGED_OUTPUT_MEMORY_FACTOR, PAGED_OUTPUT_PART_BYTES,
    PAGED_OUTPUT_READERS,
};

/// Why output couldn't be paged out.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum PageOutError {
    /// Waiting for another connection's write timed out, or too many paged bytes are still unsynced.
    #[error("the disk is too slow for unread output")]
    DiskIsBehind,
    /// The page would exceed the virtual host's share of the disk budget for output.
    #[error("unread output has used up its disk budget")]
    NoSpace,
    /// The page could not be written to a page file.
    #[error("cannot write unread output to the disk")]
    WriteFailed,
}

/// Disk usage and I/O permits for all paged output. Concurrency is limited because each connection
/// that waits for the disk occupies a thread.
#[derive(Debug)]
pub(super) struct OutputPages {
    bytes_by_vhost: Mutex<HashMap<String, u64>>,
    writer: Semaphore,
    readers: Semaphore,
}

impl Default for OutputPages {
    fn default() -> Self {
        Self {
            bytes_by_vhost: Mutex::default(),
            writer: Semaphore::new(1),
            readers: Semaphore::new(PAGED_OUTPUT_READERS),
        }
    }
}

impl OutputPages {
    /// Reserves disk space for a page of `len` bytes. A virtual host may use half of what the
    /// others leave of `limit`.
    fn reserve(self: &Arc<Self>, vhost: &str, len: usize, limit: u64) -> Option<Space> {
        // Count a minimum size, because tracking a tiny page takes more memory than it frees.
        let bytes = len.max(PAGED_OUTPUT_PART_BYTES) as u64;
        let mut by_vhost = self.bytes_by_vhost.lock();
        let own = by_vhost.get(vhost).copied().unwrap_or(0);
        let others = by_vhost.values().sum::<u64>() - own;
        if own + bytes > limit.saturating_sub(others) / 2 {
            return None;
        }
        by_vhost.insert(vhost.to_owned(), own + bytes);
        Some(Space {
            all: Arc::clone(self),
            vhost: vhost.to_owned(),
            bytes,
        })
    }
}

/// Disk space that is reserved until this value is dropped.
#[derive(Debug)]
struct Space {
    all: Arc<OutputPages>,
    vhost: String,
    bytes: u64,
}

impl Drop for Space {
    fn drop(&mut self) {
        let mut by_vhost = self.all.bytes_by_vhost.lock();
        if let Some(own) = by_vhost.get_mut(&self.vhost) {
            *own -= self.bytes;
            if *own == 0 {
                by_vhost.remove(&self.vhost);
            }
        }
    }
}

impl Paging {
    /// Writes unsent bytes of a connection in `vhost` to disk.
    ///
    /// # Errors
    /// Fails if the disk budget is used up, the disk is too slow, or the write fails. See [`PageOutError`].
    pub async fn page_out_output(
        &self,
        vhost: &str,
        bytes: &[u8],
    ) -> Result<OutputPage, PageOutError> {
        let Some(space) = self.output.reserve(vhost, bytes.len(), self.output_limit()) else {
            return Err(PageOutError::NoSpace);
        };
        // Bound the wait, because the connection isn't serving its client in the meantime.
        let turn = timeout(UNREAD_INTERVAL, self.output.writer.acquire()).await;
        if turn.is_err() || self.is_disk_behind() {
            return Err(PageOutError::DiskIsBehind);
        }
        block_in_place(|| {
            let page = self
                .writer
                .lock()
                .attempt(|it| it.files.write_bytes(bytes))
                .ok_or(PageOutError::WriteFailed)?;
            Ok(OutputPage::new(page, bytes, space))
        })
    }

    /// Returns the bytes of output that all connections may have on disk.
    fn output_limit(&self) -> u64 {
        let of_volume = self.alarms.volume().spare_bytes() / PAGED_OUTPUT_DISK_SHARE;
        let memory_limit = self.alarms.memory().limit;
        of_volume.min(memory_limit.saturating_mul(PAGED_OUTPUT_MEMORY_FACTOR))
    }
}

/// A page of one connection's output. It is read back in small chunks, because the client may stop
/// reading again.
#[derive(Debug)]
pub struct OutputPage {
    page: FilePage,
    len: usize,
    /// Number of bytes that have been read.
    offset: usize,
    /// The CRC-32C of each part.
    checksums: Box<[u32]>,
    space: Space,
}

impl OutputPage {
    /// Wraps `page`, to which `bytes` have been written.
    fn new(page: FilePage, bytes: &[u8], space: Space) -> Self {
        let parts = bytes.chunks(PAGED_OUTPUT_PART_BYTES);
        Self {
            page,
            len: bytes.len(),
            offset: 0,
            checksums: parts.map(crc32c::crc32c).collect(),
            space,
        }
    }

    /// Reads the next part. Returns `None` after the last one.
    ///
    /// # Errors
    /// The disk fails, or returns other bytes than were written.
    pub async fn next_part(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.offset == self.len {
            return Ok(None);
        }
        let index = self.offset / PAGED_OUTPUT_PART_BYTES;
        let start = index * PAGED_OUTPUT_PART_BYTES;
        let len = PAGED_OUTPUT_PART_BYTES.min(self.len - start);
        let _turn = self.space.all.readers.acquire().await;
        let mut part = self.page.read_bytes(start as u64, len)?;
        if crc32c::crc32c(&part) != self.checksums[index] {
            return Err(io::Error::other("checksum mismatch"));
        }
        part.advance(self.offset - start);
        self.offset = start + len;
        Ok(Some(part.into()))
    }

    /// Makes [`Self::next_part`] return the last `len` bytes again.
    pub fn rewind(&mut self, len: usize) {
        self.offset -= len;
    }
}

#[cfg(test)]
mod tests {
    use prometheus::IntGauge;
    use tempfile::TempDir;

    use super::*;
    use crate::paging::file::PageFiles;
    use crate::paging::upkeep::Upkeep;

    const MIB: usize = 1 << 20;

    /// Returns a page of `bytes`, for which the disk has `stored`.
    fn page(bytes: &[u8], stored: &[u8]) -> OutputPage {
        let directory = TempDir::new().unwrap();
        let upkeep = Upkeep::start(IntGauge::new("paged", "paged").unwrap()).unwrap();
        let mut files = PageFiles::new(directory.path().to_owned(), upkeep);
        let space = Arc::<OutputPages>::default().reserve("/", bytes.len(), u64::MAX);
        OutputPage::new(files.write_bytes(stored).unwrap(), bytes, space.unwrap())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn changed_part_is_an_error() {
        let mut page = page(b"frames", b"flames");
        assert!(page.next_part().await.is_err());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn rewound_bytes_are_read_again() {
        let bytes: Vec<u8> = (0..10_000).flat_map(u32::to_be_bytes).collect();
        let mut page = page(&bytes, &bytes);
        let mut sent = Vec::new();
        while let Some(part) = page.next_part().await.unwrap() {
            let (kept, rest) = part.split_at(part.len().min(5_000));
            sent.extend_from_slice(kept);
            page.rewind(rest.len());
        }
        assert_eq!(sent, bytes);
    }

    #[test]
    fn one_virtual_host_leaves_space_for_others() {
        let all = Arc::<OutputPages>::default();
        let limit = 8 * MIB as u64;
        let greedy = all.reserve("greedy", 4 * MIB, limit);
        assert!(greedy.is_some());
        assert!(all.reserve("greedy", 1, limit).is_none());
        assert!(all.reserve("other", 2 * MIB, limit).is_some());
        assert!(all.reserve("other", 3 * MIB, limit).is_none());
        drop(greedy);
        assert!(all.bytes_by_vhost.lock().is_empty());
    }
}
