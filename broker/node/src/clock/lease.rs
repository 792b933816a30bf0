//! The time until which this node may serve clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::boot_time::now;

/// The end of a node without other voters.
const NO_END: u64 = u64::MAX;

/// The lease of this node, which is valid while no other node can lead. Clones share their state.
///
/// Connections check the lease before they send data to clients. The process may have been paused since the
/// consensus last checked it, or a disk may block the task that would close the connections.
#[derive(Debug, Clone, Default)]
pub struct Lease(Arc<AtomicU64>);

impl Lease {
    /// Sets the end of the lease. [`Duration::MAX`]: it has none.
    pub(crate) fn set_end(&self, end: Duration) {
        let end = u64::try_from(end.as_nanos()).unwrap_or(NO_END);
        // All connections read the number, so a write without a change would slow them down.
        if self.0.load(Ordering::Relaxed) != end {
            self.0.store(end, Ordering::Release);
        }
    }

    /// Returns whether this node may still serve clients. A node without other voters does not read the clock.
    pub fn is_valid(&self) -> bool {
        let end = self.0.load(Ordering::Acquire);
        end == NO_END || now() < Duration::from_nanos(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_is_valid_until_its_end() {
        let lease = Lease::default();
        assert!(!lease.is_valid(), "the node does not lead");
        lease.set_end(now() + Duration::from_hours(1));
        assert!(lease.clone().is_valid());
        lease.set_end(now());
        assert!(!lease.is_valid());
        lease.set_end(Duration::MAX);
        assert!(lease.is_valid());
    }
}
