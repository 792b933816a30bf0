//! The time until which this node may serve clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::boot_time::now;

/// The end of a node without other voters.
const NO_END: u64 = u64::MAX;

/// The end of a node that does not lead.
const REVOKED: u64 = 0;

/// The lease of this node, which is valid while no other node can lead. Clones share their state.
///
/// Connections check the lease before they send data to clients. The process may have been paused since the
/// consensus last checked it, or a disk may block the task that would close the connections.
#[derive(Debug, Clone, Default)]
pub struct Lease(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// In nanoseconds on the clock of the consensus.
    end: AtomicU64,
    changed: Notify,
}

impl Lease {
    /// Sets the end of a leader's lease, which may have passed. [`Duration::MAX`]: it has none.
    pub(crate) fn set_end(&self, end: Duration) {
        let end = u64::try_from(end.as_nanos()).unwrap_or(NO_END);
        self.store(end.max(REVOKED + 1));
    }

    /// Ends the lease and the wait for its renewal, because this node does not lead.
    pub(crate) fn revoke(&self) {
        self.store(REVOKED);
    }

    fn store(&self, end: u64) {
        // All connections read the number, so a write without a change would slow them down.
        if self.0.end.load(Ordering::Relaxed) != end {
            self.0.end.store(end, Ordering::Release);
            self.0.changed.notify_waiters();
        }
    }

    /// Returns whether this node may serve clients now. A node without other voters does not read the clock.
    pub fn is_valid(&self) -> bool {
        let end = self.0.end.load(Ordering::Acquire);
        end == NO_END || now() < Duration::from_nanos(end)
    }

    /// Waits until the lease is valid. Returns false if this node does not lead any more.
    pub async fn wait(self) -> bool {
        loop {
            let changed = self.0.changed.notified();
            if self.is_valid() {
                return true;
            }
            if self.0.end.load(Ordering::Acquire) == REVOKED {
                return false;
            }
            changed.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn wait_ends_with_a_renewal_or_with_the_leadership() {
        for is_renewed in [true, false] {
            let lease = Lease::default();
            lease.set_end(Duration::ZERO);
            let mut waiting = pin!(lease.clone().wait());
            assert_eq!(waiting.as_mut().now_or_never(), None);
            lease.set_end(now());
            assert_eq!(waiting.as_mut().now_or_never(), None, "a late answer");
            if is_renewed {
                lease.set_end(Duration::MAX);
            } else {
                lease.revoke();
            }
            assert_eq!(waiting.now_or_never(), Some(is_renewed));
        }
    }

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
