//! The memory in which a session lists its unacknowledged deliveries.
//!
//! A stream delivers a message to any number of consumers, so the size of the queues does not limit these lists. The lists
//! share the [limit of incomplete input](crate::overload::input_memory), because only the client can shorten them.

use warren_core::session::{Counts, Session};

/// Deliveries between two measurements while the lists are short.
const CHECK_DELIVERIES: u64 = 128;

/// Deliveries that need as much memory as the entry that a queue may keep after a `basic.get` or `basic.cancel`.
const HOLDER_DELIVERIES: u64 = 16;

/// Bytes that belong to the memory of each connection.
const FREE_BYTES: u64 = 4 << 10;

/// The last measurement.
#[derive(Debug, Default)]
pub(super) struct UnackedMemory {
    bytes: u64,
    /// Deliveries since then.
    deliveries: u64,
}

impl UnackedMemory {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Measures again if the lists may be long.
    pub(super) fn update(&mut self, counts: &Counts, session: &Session) {
        self.deliveries += counts.delivered - counts.delivered_no_ack;
        self.deliveries += HOLDER_DELIVERIES * (counts.got + counts.consumers_cancelled);
        if self.bytes > 0 || self.deliveries >= CHECK_DELIVERIES {
            self.bytes = session.unacked_memory_bytes().saturating_sub(FREE_BYTES);
            self.deliveries = 0;
        }
    }
}
