//! Loads messages into the page cache on background threads, so that shards don't block on the disk.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio::sync::mpsc::WeakUnboundedSender;
use warren_model::Location;
use warren_platform::blocking;
use warren_storage::{FileDisk, LogReader};
use warren_telemetry::metrics::Metrics;

use crate::limits::{LOAD_THREADS, READ_AHEAD_MERGED_GAP, READ_AHEAD_THREADS};
use crate::mailbox::signal::ShardSignal;
use crate::node_log::log::position;

/// Loads messages for all shards. Clones share their threads.
#[derive(Clone)]
pub(crate) struct Loader {
    reader: LogReader<FileDisk>,
    /// Limits the threads that issue read-ahead. They only block while the disk's request queue is full.
    read_aheads: Arc<Semaphore>,
    /// Limits the threads that block on reading a message.
    loads: Arc<Semaphore>,
    metrics: Metrics,
}

impl Loader {
    pub(crate) fn new(reader: LogReader<FileDisk>, metrics: Metrics) -> Self {
        Self {
            reader,
            read_aheads: Arc::new(Semaphore::new(READ_AHEAD_THREADS)),
            loads: Arc::new(Semaphore::new(LOAD_THREADS)),
            metrics,
        }
    }

    /// Counts a message that was not in the page cache.
    pub(crate) fn count_miss(&self) {
        self.metrics.log_read_missed();
    }

    /// Starts reading these messages in the background.
    pub(crate) fn read_ahead(&self, messages: Vec<Location>) {
        let reader = self.reader.clone();
        let metrics = self.metrics.clone();
        spawn(&self.read_aheads, move || {
            metrics.log_read_ahead(start_reads(&reader, messages));
        });
    }

    /// Reads messages into the page cache in the background, then sends `signal` to their shard.
    pub(crate) fn load(
        &self,
        messages: Vec<Location>,
        signal: ShardSignal,
        shard: WeakUnboundedSender<ShardSignal>,
    ) {
        let reader = self.reader.clone();
        spawn(&self.loads, move || {
            let ranges = merge_neighbours(messages);
            // Start all reads before waiting for the first, so that the disk can work on them in parallel.
            for range in ranges.iter().skip(1) {
                reader.start_read(position(*range));
            }
            for range in ranges {
                // The shard handles errors when it reads the messages.
                let _ = reader.load(position(range));
            }
            if let Some(shard) = shard.upgrade() {
                let _ = shard.send(signal);
            }
        });
    }
}

/// Runs blocking work as soon as it gets one of the permits.
fn spawn(permits: &Arc<Semaphore>, work: impl FnOnce() + Send + 'static) {
    let permits = Arc::clone(permits);
    tokio::spawn(async move {
        // Both steps fail only when the node stops.
        if let Ok(permit) = permits.acquire_owned().await {
            let _ = blocking::run_with_permit(permit, work).await;
        }
    });
}

/// Issues parallel reads for these messages and returns the number of bytes requested. May block, so do not call it from async
/// tasks.
pub(crate) fn start_reads(reader: &LogReader<FileDisk>, messages: Vec<Location>) -> u64 {
    let mut bytes = 0;
    for range in merge_neighbours(messages) {
        reader.start_read(position(range));
        bytes += u64::from(range.len);
    }
    bytes
}

/// Returns log ranges that cover all the messages. Nearby messages are merged into one range, because volumes limit IOPS.
fn merge_neighbours(mut messages: Vec<Location>) -> Vec<Location> {
    messages.sort_unstable();
    let mut ranges: Vec<Location> = Vec::new();
    for at in messages {
        if let Some(last) = ranges.last_mut()
            && last.segment == at.segment
            && at.offset - last.offset <= last.len.saturating_add(READ_AHEAD_MERGED_GAP)
        {
            last.len = last.len.max(at.offset - last.offset + at.len);
        } else {
            ranges.push(at);
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(segment: u32, offset: u32, len: u32) -> Location {
        Location {
            segment,
            offset,
            len,
        }
    }

    #[test]
    fn only_neighbours_in_one_segment_share_a_read() {
        let far = 3_000 + READ_AHEAD_MERGED_GAP + 1;
        let messages = vec![
            at(1, 2_000, 1_000),
            at(1, 100, 1_000),
            at(1, 100, 1_000),
            at(2, far + 10, 10),
            at(1, far, 10),
        ];
        assert_eq!(
            merge_neighbours(messages),
            [at(1, 100, 2_900), at(1, far, 10), at(2, far + 10, 10)]
        );
    }
}
