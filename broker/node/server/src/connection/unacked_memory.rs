//! Measures the memory that a session uses to track unacknowledged deliveries.
//!
//! A stream delivers each message to any number of consumers, so queue size doesn't bound this
//! memory. It is charged as [incomplete input](warren_engine::overload::input_memory), because only the
//! client can release it.

use warren_session::{Client, Counts};

/// Deliveries between measurements while a session has few unacknowledged messages.
const CHECK_DELIVERIES: u64 = 128;

/// Number of deliveries that a `basic.get` or `basic.cancel` counts as, because the queue may keep
/// an entry of that size afterwards.
const HOLDER_DELIVERIES: u64 = 16;

/// Memory for unacknowledged deliveries that counts as connection overhead and isn't charged
/// separately.
const FREE_BYTES: u64 = 4 << 10;

/// The most recently measured memory of a session's unacknowledged deliveries.
#[derive(Debug, Default)]
pub(super) struct UnackedMemory {
    bytes: u64,
    /// Deliveries since the last measurement.
    deliveries: u64,
}

impl UnackedMemory {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Measures again if the memory may be significant.
    pub(super) fn update(&mut self, counts: &Counts, client: &Client) {
        self.deliveries += counts.delivered - counts.delivered_no_ack;
        self.deliveries += HOLDER_DELIVERIES * (counts.got + counts.consumers_cancelled);
        if self.bytes > 0 || self.deliveries >= CHECK_DELIVERIES {
            self.bytes = client.unacked_memory_bytes().saturating_sub(FREE_BYTES);
            self.deliveries = 0;
        }
    }
}
