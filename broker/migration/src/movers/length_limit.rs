//! Destinations that drop their oldest messages at a length limit.
//!
//! After a failure, the unacknowledged messages of a mover arrive again. They must not push out others, so the mover takes few
//! at a time if the destination will be nearly full.

use warren_core::queue::{Overflow, QueueKind, QueueSettings};

/// The part of the free space that the messages of one round may take.
const SHARE_OF_FREE: u64 = 4;

/// A round may always take the limit divided by this number. A full queue would otherwise move one message for each disk sync.
const SHARE_OF_LIMIT: u64 = 1_000;

/// The limits of a queue that drops messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LengthLimit {
    pub(super) messages: u64,
    bytes: u64,
}

impl LengthLimit {
    /// `None`: the queue drops no message for its length.
    pub(crate) fn of(settings: &QueueSettings) -> Option<Self> {
        let has_limit = settings.max_length.is_some() || settings.max_length_bytes.is_some();
        let drops = has_limit
            && settings.overflow == Overflow::DropHead
            && settings.kind != QueueKind::Stream;
        drops.then(|| Self {
            messages: settings.max_length.unwrap_or(u64::MAX),
            bytes: settings.max_length_bytes.unwrap_or(u64::MAX),
        })
    }

    /// Returns the messages for one round, if the queue will have `length` messages of about `body_bytes` each.
    pub(super) fn window(self, length: u64, body_bytes: u64) -> u64 {
        let limit = self.messages.min(self.bytes / body_bytes.max(1));
        (limit.saturating_sub(length) / SHARE_OF_FREE)
            .max(limit.max(length) / SHARE_OF_LIMIT)
            .max(1)
    }
}
