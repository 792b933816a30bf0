//! The state of a shovel that outlasts its connection to the source.

use std::time::{Duration, Instant};

use warren_amqp::{Table, TableBuilder};

use super::definition::{DeleteAfter, Source};
use super::link::Link;
use super::status::Blockage;
use super::transfer::StreamPlace;
use crate::limits::SHOVEL_PENDING_BYTES;

/// The consumer argument with the first message of a stream.
const STREAM_OFFSET: &str = "x-stream-offset";

/// Minimum time between two log lines of a shovel with the same reason for the state `blocked`.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// The settings for the next consumer of a shovel.
pub(super) struct Progress {
    /// Messages to move, if `src-delete-after` is a number.
    pub(super) remaining: Option<u64>,
    pub(super) stream: Option<StreamPlace>,
    pub(super) prefetch: u16,
    /// The last reason for the state `blocked` in the log, and the time of its line.
    logged: Option<(Blockage, Instant)>,
}

impl Progress {
    pub(super) fn new(source: &Source) -> Self {
        let arguments = Table::new(&source.consumer_arguments);
        let is_stream = arguments.get(STREAM_OFFSET).is_ok_and(|it| it.is_some());
        Self {
            remaining: match source.delete_after {
                DeleteAfter::Messages(count) => Some(count),
                DeleteAfter::Never | DeleteAfter::QueueLength => None,
            },
            stream: is_stream.then(StreamPlace::default),
            prefetch: source.prefetch,
            logged: None,
        }
    }

    /// Returns whether a blockage gets a log line. A slow destination can block a shovel again after each message.
    pub(super) fn should_log(&mut self, blockage: Blockage, now: Instant) -> bool {
        if let Some((logged, at)) = self.logged
            && logged == blockage
            && now < at + LOG_INTERVAL
        {
            return false;
        }
        self.logged = Some((blockage, now));
        true
    }

    /// Records where a link has ended.
    pub(super) fn record(&mut self, link: &Link) {
        let transfer = &link.transfer;
        // The source delivers the unconfirmed messages again.
        let left = self.remaining.and_then(|_| transfer.remaining());
        self.remaining = left.map(|left| left + transfer.pending() as u64);
        self.stream = transfer.stream_place();
        if link.has_stalled && transfer.pending() > 0 {
            // A source disconnects a consumer that does not read, and counts that towards its delivery limit. From now on, it
            // sends no more than the shovel can read while its destination accepts nothing.
            let fitting = SHOVEL_PENDING_BYTES / 2 / transfer.largest_bytes().max(1);
            let fitting = u16::try_from(fitting).unwrap_or(u16::MAX).max(1);
            self.prefetch = match self.prefetch {
                0 => fitting,
                prefetch => fitting.min(prefetch / 2).max(1),
            };
        }
    }

    /// Returns the consumer arguments of the definition, with the offset at which a stream continues.
    pub(super) fn consumer_arguments(&self, source: &Source) -> Vec<u8> {
        let next = self.stream.and_then(|place| place.next);
        TableBuilder::build(|table| {
            for (name, value) in Table::new(&source.consumer_arguments).into_iter().flatten() {
                match next {
                    Some(next) if name == STREAM_OFFSET => table.put(name, next),
                    _ => table.put(name, value),
                };
            }
        })
    }
}
