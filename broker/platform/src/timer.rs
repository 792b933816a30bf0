//! A timer for deadlines that change with nearly every event of a task.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Wakes a task at its deadline, or earlier.
///
/// Setting a timer of Tokio can interrupt the runtime's wait for sockets, which costs two system calls.
/// This timer therefore keeps its time if the new deadline is later. The task then wakes once too early,
/// and sets the deadline again.
#[derive(Debug)]
pub struct Timer(Pin<Box<Sleep>>);

impl Default for Timer {
    fn default() -> Self {
        Self::new()
    }
}

impl Timer {
    /// Creates a timer without a deadline. Needs a runtime of Tokio.
    pub fn new() -> Self {
        // Any deadline is earlier.
        Self(Box::pin(sleep(Duration::MAX)))
    }

    /// Waits until `deadline` or an earlier one that was set before. `None` waits for ever.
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
        // The earlier time stays.
        timer.wait_until(at(30)).await;
        assert_eq!(start.elapsed().as_secs(), 10);
        timer.wait_until(at(30)).await;
        assert_eq!(start.elapsed().as_secs(), 30);
        assert!(timeout(short, timer.wait_until(None)).await.is_err());
    }
}
