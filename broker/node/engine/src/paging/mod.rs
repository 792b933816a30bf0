//! Writes transient messages to disk when memory is short.
//!
//! Paging starts at half of the watermark, so that a backlog doesn't trigger the memory alarm. Each
//! shard then keeps a small allowance in memory, and [pages the rest out](Shard::page_out). No
//! publisher waits for a sync. A shard stops accepting inputs only while the disk is so far behind
//! that the kernel's buffers would use the memory instead.
//!
//! `file` describes the format and lifetime of the page files, which also hold the `output`
//! of busy consumers.

mod file;
mod output;
mod upkeep;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::block_in_place;
use tracing::{info, warn};
use warren_model::Message;
use warren_queue::{Page, PagedMessage, Pager, Shard};
use warren_resources::alarms::Alarms;
use warren_resources::alarms::disk::DiskMonitor;

use crate::limits::{
    PAGE_BYTES, PAGING_ALLOWANCE_SHARE, PAGING_STEP_BYTES, PAGING_TURN, UNSYNCED_PAGES_SHARE,
};
use crate::mailbox::signal::ShardSignal;
use file::PageFiles;
use output::OutputPages;
pub use output::{OutputPage, PageOutError};
use upkeep::{SYNC_BYTES, Upkeep};

/// Delay before paging is retried after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between two searches for shared messages that no queue has in memory any more.
const FORGET_INTERVAL: Duration = Duration::from_millis(10);

/// The result of [`Paging::page_out`], which decides when the shard calls it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PagingState {
    /// No paging is due or possible. The shard tries again after its next input.
    Idle,
    /// More messages have to go to disk. The shard continues after its other work.
    Unfinished,
    /// The disk is behind. The shard accepts no inputs, and tries again soon.
    WaitsForDisk,
}

/// Pages out the messages of all shards.
pub struct Paging {
    alarms: Arc<Alarms>,
    space: DiskMonitor,
    upkeep: Upkeep,
    /// Serializes writes, so that two shards don't both write a message that they have in common.
    writer: Mutex<PageWriter>,
    output: Arc<OutputPages>,
}

impl Paging {
    /// Starts the background thread. No file is created until the first page is written.
    /// `paged_bytes` tracks the total size of all pages.
    ///
    /// # Errors
    /// The thread can't be spawned.
    pub fn start(
        data_dir: PathBuf,
        alarms: Arc<Alarms>,
        space: DiskMonitor,
        paged_bytes: IntGauge,
    ) -> io::Result<Self> {
        let upkeep = Upkeep::start(paged_bytes)?;
        let files = PageFiles::new(data_dir, upkeep.clone());
        Ok(Self {
            alarms,
            space,
            upkeep,
            writer: Mutex::new(PageWriter::new(files)),
            output: Arc::default(),
        })
    }

    /// Returns the bytes of transient messages that a shard may keep in memory. `None`: memory is not short.
    pub(crate) fn allowance(&self) -> Option<u64> {
        let level = self.alarms.memory();
        (level.committed() >= level.watermark / 2)
            .then_some(level.watermark / PAGING_ALLOWANCE_SHARE)
    }

    /// Pages out messages of `shard` for a few milliseconds, if it has more than `allowance`.
    pub(crate) fn page_out(&self, shard: &mut Shard, allowance: u64) -> PagingState {
        if shard.pageable_bytes() <= allowance || self.alarms.current().disk().is_some() {
            return PagingState::Idle;
        }
        if self.is_disk_behind() {
            return PagingState::WaitsForDisk;
        }
        // Page down to half of the allowance, so that later pages aren't tiny.
        block_in_place(|| self.write(shard, allowance / 2))
    }

    /// Returns whether further pages would only move into the kernel's buffers.
    fn is_disk_behind(&self) -> bool {
        let unsynced_max = self.alarms.memory().watermark / UNSYNCED_PAGES_SHARE;
        self.upkeep.unsynced_bytes() > unsynced_max.max(2 * SYNC_BYTES)
    }

    fn write(&self, shard: &mut Shard, keep: u64) -> PagingState {
        let mut writer = self.writer.lock();
        let began = Instant::now();
        let state = loop {
            let step = shard.pageable_bytes().saturating_sub(PAGING_STEP_BYTES);
            if !shard.page_out(step.max(keep), &mut *writer) || shard.pageable_bytes() <= keep {
                break PagingState::Idle;
            }
            if began.elapsed() >= PAGING_TURN {
                break PagingState::Unfinished;
            }
        };
        writer.forget_unused();
        drop(writer);
        // Measure now, so that pages don't eat into the disk reserve that the message log needs.
        self.space.measure();
        state
    }

    /// Asks `shards` to page out if memory is short, because idle ones would not notice. Call this after each
    /// measurement of memory. It does not wait.
    pub fn after_measurement(&self, shards: &[UnboundedSender<ShardSignal>]) {
        if let Some(mut writer) = self.writer.try_lock() {
            writer.forget_unused();
        }
        let Some(mut allowance) = self.allowance() else {
            return;
        };
        if self.alarms.current().memory().is_some() {
            // Page out everything: even a few messages can pin the large buffers they arrived in.
            allowance = 0;
        }
        for shard in shards {
            // Shards stop only when the node stops.
            let _ = shard.send(ShardSignal::PageOut(allowance));
        }
    }
}

/// Writes messages to pages, storing a message only once even if several queues hold it.
struct PageWriter {
    files: PageFiles,
    /// Paged messages that other queues may still have in memory, by their address.
    shared: HashMap<usize, SharedCopy>,
    forgotten_at: Instant,
    /// The time of the last write, if it has failed.
    failed_at: Option<Instant>,
}

/// The on-disk location of a message held by several queues.
struct SharedCopy {
    /// Keeps the allocation alive, so that no other message reuses its address.
    message: Message,
    page: Weak<dyn Page>,
    offset: u32,
}

impl Pager for PageWriter {
    fn write(&mut self, messages: &[Message]) -> Option<Vec<PagedMessage>> {
        self.attempt(|writer| writer.write_pages(messages))
    }
}

impl PageWriter {
    fn new(files: PageFiles) -> Self {
        Self {
            files,
            shared: HashMap::new(),
            forgotten_at: Instant::now(),
            failed_at: None,
        }
    }

    /// Calls `write` unless a write failed recently. Logs when failures start and stop.
    fn attempt<T>(&mut self, write: impl FnOnce(&mut Self) -> io::Result<T>) -> Option<T> {
        if self
            .failed_at
            .is_some_and(|at| at.elapsed() < RETRY_INTERVAL)
        {
            return None;
        }
        match write(self) {
            Ok(paged) => {
                if self.failed_at.take().is_some() {
                    info!("paging transient and unread messages to disk works again");
                }
                Some(paged)
            }
            Err(error) => {
                if self.failed_at.replace(Instant::now()).is_none() {
                    warn!(
                        %error,
                        directory = %self.files.directory().display(),
                        "cannot write transient and unread messages to disk; they stay in memory, and the memory alarm may block publishers"
                    );
                }
                None
            }
        }
    }

    fn write_pages(&mut self, messages: &[Message]) -> io::Result<Vec<PagedMessage>> {
        let mut paged = Vec::with_capacity(messages.len());
        while let Some(first) = messages.get(paged.len()) {
            if let Some(copy) = self.copy_of(first) {
                paged.push(copy);
                continue;
            }
            let rest = &messages[paged.len()..];
            let page = &rest[..self.page_len(rest)];
            for (message, written) in page.iter().zip(self.files.write(page)?) {
                if message.is_shared() {
                    let copy = SharedCopy {
                        message: message.clone(),
                        page: Arc::downgrade(&written.page),
                        offset: written.offset,
                    };
                    self.shared.insert(address(message), copy);
                }
                paged.push(written);
            }
        }
        Ok(paged)
    }

    /// Returns how many of `messages` go into the next page, at least 1.
    fn page_len(&self, messages: &[Message]) -> usize {
        let mut bytes = 0;
        let fitting = messages.iter().take_while(|message| {
            bytes += message.size();
            bytes <= PAGE_BYTES && self.copy_of(message).is_none()
        });
        fitting.count().max(1)
    }

    /// Returns the location of a message that another queue has already paged out.
    fn copy_of(&self, message: &Message) -> Option<PagedMessage> {
        if !message.is_shared() {
            return None;
        }
        let copy = self.shared.get(&address(message))?;
        Some(PagedMessage {
            page: copy.page.upgrade()?,
            offset: copy.offset,
            size: message.size() as u32,
        })
    }

    fn forget_unused(&mut self) {
        if self.forgotten_at.elapsed() < FORGET_INTERVAL {
            return;
        }
        self.forgotten_at = Instant::now();
        self.shared
            .retain(|_, copy| copy.message.has_clones() && copy.page.strong_count() > 0);
        self.shared.shrink_to(2 * self.shared.len());
    }
}

fn address(message: &Message) -> usize {
    message.as_bytes().as_ptr().addr()
}
