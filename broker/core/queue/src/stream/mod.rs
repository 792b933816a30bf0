//! Messages of a stream and the read positions of its consumers.
//!
//! A stream keeps messages after their delivery, until it reaches a retention limit.
//!
//! ```text
//!          dropped     chunk         chunk          chunk
//!          ×××××××  [ 256 msgs ]  [ 256 msgs ]  [ 17 msgs ]
//!                   ^ first offset      ^ reader         ^ reader that waits for new messages
//! ```
//!
//! The *offset* of a message is its sequence number. It starts at 0 and has no gaps, because all
//! messages of a stream are logged. Each message takes a few bytes of memory (see [`record`]).
//!
//! Retention drops the oldest messages and logs them as a settlement. It drops only those beyond a limit, so the result does not
//! depend on when the limit was set. Readers of dropped messages continue with the oldest remaining one.
//!
//! A *reader* is the read position of one consumer. It returns all messages that match the filter
//! of the consumer, in order. Acknowledgements only free the prefetch window of the consumer. Each
//! delivery therefore has its own *position*, which identifies the reader.

mod chunk;
mod filter;
mod messages;
mod reader;
mod record;
mod snapshot;

#[cfg(test)]
mod tests;

pub(super) use messages::{Messages, Retention};
pub(super) use reader::Readers;
pub(super) use record::{Record, fingerprint};
pub(super) use snapshot::SharedStream;

/// State of a stream. It replaces the message store of other queue types.
#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) messages: Messages,
    pub(super) readers: Readers,
}

impl Stream {
    /// Returns the number of messages that the consumer `number` has not reached yet.
    pub(super) fn lag(&self, number: u32) -> u64 {
        let next = self
            .readers
            .next_offset(number)
            .max(self.messages.first_offset());
        self.messages.next_offset().saturating_sub(next)
    }
}
