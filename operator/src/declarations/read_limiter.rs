//! Rate-limits reads of users' Secrets and ConfigMaps.
//!
//! The operator can't list or watch Secrets, so it polls them by name. All MessageQueues share one limit, which bounds the load
//! on the API server. Call [`ReadQuota::wait`] before each read, and [`ReadQuota::set_objects`] after each round.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// Minimum time between reads. Mostly matters at startup, when no password is cached.
pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(10);

/// Each object lengthens the polling period by this much, for 20 reads per second overall.
const PERIOD_PER_OBJECT: Duration = Duration::from_millis(50);

pub(crate) struct ReadLimiter {
    interval: Mutex<Interval>,
    objects: AtomicU32,
}

impl ReadLimiter {
    pub(crate) fn new() -> Arc<Self> {
        let mut interval = interval(READ_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Arc::new(Self {
            interval: interval.into(),
            objects: AtomicU32::new(0),
        })
    }
}

/// The objects that one MessageQueue reads.
pub(crate) struct ReadQuota {
    limiter: Arc<ReadLimiter>,
    objects: u32,
}

impl ReadQuota {
    pub(crate) fn new(limiter: &Arc<ReadLimiter>) -> Self {
        Self {
            limiter: limiter.clone(),
            objects: 0,
        }
    }

    /// Waits until the next read is allowed.
    pub(crate) async fn wait(&self) {
        self.limiter.interval.lock().await.tick().await;
    }

    /// Sets the number of objects. Returns the time after which they may be read again.
    pub(crate) fn set_objects(&mut self, objects: u32) -> Duration {
        let total = &self.limiter.objects;
        let others = total.fetch_sub(self.objects, Ordering::Relaxed) - self.objects;
        self.objects = objects;
        total.fetch_add(objects, Ordering::Relaxed);
        PERIOD_PER_OBJECT * (others + objects)
    }
}

impl Drop for ReadQuota {
    fn drop(&mut self) {
        self.limiter
            .objects
            .fetch_sub(self.objects, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_message_queues_together_read_twenty_objects_per_second() {
        let limiter = ReadLimiter::new();
        let mut one = ReadQuota::new(&limiter);
        assert_eq!(one.set_objects(1), PERIOD_PER_OBJECT);
        let mut others = ReadQuota::new(&limiter);
        assert_eq!(others.set_objects(499), Duration::from_secs(25));
        assert_eq!(one.set_objects(1), Duration::from_secs(25));
        drop(others);
        assert_eq!(one.set_objects(2), 2 * PERIOD_PER_OBJECT);
    }
}
