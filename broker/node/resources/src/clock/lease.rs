//! The leader lease, which bounds how long this node may serve clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::boot_time::now;

/// Expiry value for the only voter, whose lease never expires.
const NO_END: u64 = u64::MAX;

/// Expiry value for a node that is not the leader.
const REVOKED: u64 = 0;

/// This node's leader lease. While it is valid, no other node can be the leader. Clones share their state.
///
/// Connections check the lease themselves before sending to clients, because the process may have been paused since consensus
/// last checked, or the task that would close them may be blocked on disk.
#[derive(Debug, Clone, Default)]
pub struct Lease(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Expiry time in nanoseconds on the consensus clock.
    end: AtomicU64,
    changed: Notify,
}

impl Lease {
    /// Sets the expiry time, which may be in the past. [`Duration::MAX`] means never.
    pub fn set_end(&self, end: Duration) {
        let end = u64::try_from(end.as_nanos()).unwrap_or(NO_END);
        self.store(end.max(REVOKED + 1));
    }

    /// Revokes the lease because this node is not the leader, and wakes everyone waiting for a renewal.
    pub fn revoke(&self) {
        self.store(REVOKED);
    }

    fn store(&self, end: u64) {
        // Skip redundant writes, which would invalidate a cache line that every connection reads.
        if self.0.end.load(Ordering::Relaxed) != end {
            self.0.end.store(end, Ordering::Release);
            self.0.changed.notify_waiters();
        }
    }

    /// Returns whether this node may serve clients right now. Avoids reading the clock if this node is the only voter.
    pub fn is_valid(&self) -> bool {
        let end = self.0.end.load(Ordering::Acquire);
        end == NO_END || now() < Duration::from_nanos(end)
    }

    /// Waits until the lease is valid. Returns false if this node is no longer the leader.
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
