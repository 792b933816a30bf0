//! A timer for deadlines that change on almost every event.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Wakes a task at or before its deadline.
///
/// Resetting a Tokio timer can interrupt the runtime's I/O poll, which costs two system calls. This
/// timer therefore skips the reset when the deadline moves later. The task wakes early once and
/// sets the deadline again.
#[derive(Debug)]
pub struct Timer(Pin<Box<Sleep>>);

impl Default for Timer {
    fn default() -> Self {
        Self::new()
    }
}

impl Timer {
    /// Creates a timer with no deadline. Must be called within a Tokio runtime.
    pub fn new() -> Self {
        // Start in the far future, so that any real deadline resets the timer.
        Self(Box::pin(sleep(Duration::MAX)))
    }

    /// Waits until `deadline`, or until an earlier deadline that is still pending. `None` waits
    /// forever.
    pub async fn wait_until(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else {
            return std::future::pending().await;
        };
        if deadline < self.0.deadline() || self.0.is_elapsed() {
            self.0.as_mut().reset(deadline);
        }
        self.0.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_wakes_at_an_earlier_deadline_and_never_late() {
        let mut timer = Timer::new();
        let start = Instant::now();
        let at = |seconds| Some(start + Duration::from_secs(seconds));
        let short = Duration::from_millis(1);
        assert!(timeout(short, timer.wait_until(at(20))).await.is_err());
        assert!(timeout(short, timer.wait_until(at(10))).await.is_err());
        // The earlier deadline still fires.
        timer.wait_until(at(30)).await;
        assert_eq!(start.elapsed().as_secs(), 10);
        timer.wait_until(at(30)).await;
        assert_eq!(start.elapsed().as_secs(), 30);
        assert!(timeout(short, timer.wait_until(None)).await.is_err());
    }
}
