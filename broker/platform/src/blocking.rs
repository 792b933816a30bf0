//! Runs blocking work, such as reading files and hashing passwords, on separate threads.

#![expect(
    clippy::disallowed_methods,
    reason = "all blocking work starts here, so that its permit cannot be forgotten"
)]

use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::task::{JoinError, JoinHandle, spawn_blocking};

/// A future for the result of blocking work. Resolves to an error if the work panicked.
///
/// At shutdown, the runtime cancels work that hasn't started. This future then stays pending until
/// its task is dropped, so that callers don't mistake the shutdown for a disk failure.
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

/// Runs blocking work, holding a semaphore `permit` until the work finishes.
///
/// Dropping the future doesn't stop work that has started. If the future owned the permit, clients
/// that disconnect early could therefore start more work than the semaphore allows.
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

/// Runs blocking work with no concurrency limit. Use this only for the node's own tasks or for a
/// few system calls. For work that clients can trigger repeatedly, use [`run_with_permit`].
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
