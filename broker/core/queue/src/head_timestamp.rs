//! Finds the `timestamp` property of a queue's oldest message, for alerts on backlog age.
//!
//! To keep publishes and deliveries cheap, the shard reads the header only when statistics are requested. It caches the
//! result for as long as that message remains the oldest.

use alloc::vec::Vec;

use warren_amqp::Header;
use warren_model::Location;
use warren_model::command::Publish;

use super::dead_letters::HELD_BY_ROUTER;
use super::message_cache::MessageCache;
use super::paging::PagedMessage;
use super::store::Body;
use super::{QueueKind, QueueStatistics, Shard};
use crate::body_reader::BodyReader;
use crate::limits::{HEAD_READ_BYTES, HEAD_READ_WAITS};

/// The timestamp of the oldest message of one priority.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeadTimestamp {
    position: u64,
    /// Seconds since the Unix epoch. `None`: the message has no timestamp.
    seconds: Option<u64>,
}

impl Shard {
    /// Fills in [`QueueStatistics::head_timestamp`]. For a priority queue, this is the earliest timestamp among the
    /// oldest messages of each priority.
    ///
    /// Blocks on the disk at most [`HEAD_READ_WAITS`] times.
    pub fn add_head_timestamps(
        &mut self,
        statistics: &mut [QueueStatistics],
        bodies: &mut dyn BodyReader,
    ) {
        let mut reader = HeadReader {
            message_cache: &mut self.message_cache,
            bodies,
            waits_left: HEAD_READ_WAITS,
        };
        for statistics in statistics {
            let Some(queue) = self.queues.get(&statistics.queue) else {
                continue;
            };
            if queue.settings.kind == QueueKind::Delayed {
                continue;
            }
            let cached = self.head_timestamps.remove(&queue.id).unwrap_or_default();
            let mut heads = Vec::new();
            for (position, body) in queue.store.oldest(HELD_BY_ROUTER) {
                if let Some(head) = cached.iter().find(|head| head.position == position) {
                    heads.push(*head);
                } else if let Ok(seconds) = reader.timestamp(&body) {
                    heads.push(HeadTimestamp { position, seconds });
                }
            }
            statistics.head_timestamp = heads.iter().filter_map(|head| head.seconds).min();
            if !heads.is_empty() {
                self.head_timestamps.insert(queue.id, heads.into());
            }
        }
    }
}

/// Reads message headers for one statistics request.
struct HeadReader<'a> {
    message_cache: &'a mut MessageCache,
    bodies: &'a mut dyn BodyReader,
    waits_left: u32,
}

/// The request has used up its [`HEAD_READ_WAITS`].
struct NoWaitLeft;

impl HeadReader<'_> {
    fn timestamp(&mut self, body: &Body) -> Result<Option<u64>, NoWaitLeft> {
        match body {
            Body::Memory(message) => Ok(timestamp(message.header())),
            Body::Paged(paged) => self.read_page(paged),
            Body::Log { location, .. } => match self.message_cache.message(*location) {
                Some(message) => Ok(timestamp(message.header())),
                None => self.read_log(*location),
            },
        }
    }

    fn read_log(&mut self, at: Location) -> Result<Option<u64>, NoWaitLeft> {
        for max_len in HEAD_READ_BYTES {
            let len = at.len.min(max_len);
            let part = Location { len, ..at };
            let mut start = self.bodies.read_start(part, false);
            if start.is_none() {
                self.count_wait()?;
                start = self.bodies.read_start(part, true);
            }
            if let Some(header) = start.as_deref().and_then(Publish::header_in) {
                return Ok(timestamp(header));
            }
        }
        Ok(None)
    }

    fn read_page(&mut self, paged: &PagedMessage) -> Result<Option<u64>, NoWaitLeft> {
        for max_len in HEAD_READ_BYTES {
            self.count_wait()?;
            let len = paged.size.min(max_len);
            if let Some(start) = paged.page.read_start(paged.offset, len) {
                return Ok(timestamp(start.header()));
            }
        }
        Ok(None)
    }

    fn count_wait(&mut self) -> Result<(), NoWaitLeft> {
        self.waits_left = self.waits_left.checked_sub(1).ok_or(NoWaitLeft)?;
        Ok(())
    }
}

fn timestamp(header: &[u8]) -> Option<u64> {
    Header::decode(header).ok()?.properties.timestamp().ok()?
}
