//! A client-side rate limiter. Call [`Pacer::wait`] before each request.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

/// Burst allowance: after a pause, this much time's worth of requests can go out at once.
const BURST: Duration = Duration::from_millis(200);

/// Spreads requests over time, in the order of their arrival.
#[derive(Debug)]
pub(crate) struct Pacer {
    interval: Duration,
    /// Time at which all earlier requests would have been sent without a burst.
    busy_until: Mutex<Instant>,
}

impl Pacer {
    pub(crate) fn new(per_second: u32) -> Self {
        Self {
            interval: Duration::from_secs(1) / per_second.max(1),
            busy_until: Mutex::new(Instant::now()),
        }
    }

    /// Waits until the next request may be sent.
    pub(crate) async fn wait(&self) {
        let now = Instant::now();
        let end = {
            let mut end = self
                .busy_until
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            *end = now.max(*end) + self.interval;
            *end
        };
        if end > now + BURST {
            sleep_until(end - BURST).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_after_a_burst_are_sent_at_the_rate() {
        let pacer = Pacer::new(100);
        let start = Instant::now();
        for (requests, elapsed_ms) in [(20, 0), (100, 1_000)] {
            for _ in 0..requests {
                pacer.wait().await;
            }
            assert_eq!(start.elapsed().as_millis(), elapsed_ms);
        }
    }
}
