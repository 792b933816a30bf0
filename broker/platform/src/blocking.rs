//! Runs blocking work, such as reading files and hashing passwords, on separate threads.

#![expect(
    clippy::disallowed_methods,
    reason = "all blocking work starts here, so that its permit cannot be forgotten"
)]

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// The result of blocking work, or an error if the work has panicked.
///
/// A runtime that shuts down cancels work that has not started. The future then stays pending until the runtime drops its
/// task, so that no caller mistakes the shutdown for a failure of the disk.
#[derive(Debug)]
pub struct BlockingWork<T>(Option<JoinHandle<T>>);

impl<T> Future for BlockingWork<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(handle) = &mut self.0 else {
            return Poll::Pending;
        };
        match Pin::new(handle).poll(context) {
            Poll::Ready(Err(error)) if error.is_cancelled() => {
                self.0 = None;
                Poll::Pending
            }
            polled => polled,
        }
    }
}

/// Runs blocking work that is limited by a semaphore. The work holds `permit` until it ends.
///
/// Dropping the future does not stop work that has started. A permit in the future would therefore admit more work than
/// the semaphore allows when clients disconnect early.
///
/// # Errors
/// The work panicked.
pub async fn run_with_permit<P: Send + 'static, T: Send + 'static>(
    permit: P,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    run(move || {
        let _permit = permit;
        work()
    })
    .await
}

/// Runs blocking work without a permit. Only the node's own tasks may use it, or work of a few
/// system calls. For work that clients can start many times, use [`run_with_permit`].
///
/// # Errors
/// The work panicked.
pub fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingWork<T> {
    BlockingWork(Some(spawn_blocking(work)))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn work_that_a_shutdown_cancels_is_no_error() {
        let runtime = Builder::new_current_thread().build().expect("a runtime");
        let handle = runtime.handle().clone();
        runtime.shutdown_background();
        let _context = handle.enter();
        let mut work = run(|| ());
        assert!((&mut work).now_or_never().is_none());
        assert!(work.now_or_never().is_none());
    }

    #[tokio::test]
    async fn work_that_panics_is_an_error() {
        assert!(run(|| panic!("a defect")).await.is_err());
    }
}
