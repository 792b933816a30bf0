//! Limits the cost of metrics pages for frequent requests and slow clients.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures::stream;
use thiserror::Error;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use crate::limits::{SCRAPE_TIMEOUT, SUMS_LIFETIME};

/// The last `/metrics` page. Requests within [`SUMS_LIFETIME`] share it, because every shard has to
/// visit its queues for a new one.
#[derive(Debug, Clone, Default)]
pub(crate) struct CachedPage(Arc<Mutex<Option<(Instant, Bytes)>>>);

impl CachedPage {
    /// Returns the cached page, or a new one from `make` if it is too old.
    ///
    /// # Errors
    /// The error of `make`. The next request tries again.
    pub(crate) async fn page<E>(
        &self,
        make: impl Future<Output = Result<String, E>>,
    ) -> Result<Bytes, E> {
        let mut last = self.0.lock().await;
        let now = Instant::now();
        if let Some((_, page)) = last
            .as_ref()
            .filter(|(made, _)| now.duration_since(*made) < SUMS_LIFETIME)
        {
            return Ok(page.clone());
        }
        let page = Bytes::from(make.await?);
        *last = Some((now, page.clone()));
        Ok(page)
    }
}

/// The client has disconnected or reads too slowly.
#[derive(Debug)]
pub(super) struct ReaderGone;

/// Sends the chunks of a page while it is written.
#[derive(Debug)]
pub(super) struct ChunkSender {
    sender: mpsc::Sender<Bytes>,
    /// The remaining time to wait for the client.
    remaining_time: Duration,
}

impl ChunkSender {
    /// Waits until the client has read enough, and sends a chunk.
    ///
    /// # Errors
    /// The client has disconnected or exceeded its time.
    pub(super) async fn send(&mut self, piece: Bytes) -> Result<(), ReaderGone> {
        let begin = Instant::now();
        let sent = timeout(self.remaining_time, self.sender.send(piece)).await;
        self.remaining_time = self.remaining_time.saturating_sub(begin.elapsed());
        if let Ok(Ok(())) = sent {
            Ok(())
        } else {
            Err(ReaderGone)
        }
    }
}

/// The client did not read the page in time.
#[derive(Debug, Error)]
#[error("the metrics page was not read in time")]
struct PageTimeout;

/// Returns a response body that `write` produces while it is sent. The page holds `permit` until it
/// is complete or its client has taken longer than [`SCRAPE_TIMEOUT`].
pub(super) fn stream<W>(permit: impl Send + 'static, write: impl FnOnce(ChunkSender) -> W) -> Body
where
    W: Future<Output = Result<(), ReaderGone>> + Send + 'static,
{
    let (sender, mut received) = mpsc::channel(1);
    let (whole, mut is_whole) = oneshot::channel();
    // A second sender keeps the channel open until the result of `write` is known.
    let open = sender.clone();
    let write = write(ChunkSender {
        sender,
        remaining_time: SCRAPE_TIMEOUT,
    });
    tokio::spawn(async move {
        let _held = (permit, open);
        if write.await.is_ok() {
            // The client may have disconnected.
            let _ = whole.send(());
        }
    });
    Body::from_stream(stream::poll_fn(move |context| {
        received.poll_recv(context).map(|piece| match piece {
            Some(piece) => Some(Ok(piece)),
            // A truncated page must end with an error, because a client would otherwise accept it
            // as complete.
            None => is_whole.try_recv().err().map(|_| Err(PageTimeout)),
        })
    }))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::body::to_bytes;
    use futures::future::join_all;
    use tokio::sync::{OwnedSemaphorePermit, Semaphore};
    use tokio::time::{advance, pause, sleep};

    use super::*;

    async fn numbered(mut pieces: ChunkSender, count: u8) -> Result<(), ReaderGone> {
        for piece in 0..count {
            pieces.send(Bytes::from(vec![piece])).await?;
        }
        Ok(())
    }

    fn permit(permits: &Arc<Semaphore>) -> OwnedSemaphorePermit {
        Arc::clone(permits).try_acquire_owned().expect("a permit")
    }

    #[tokio::test]
    async fn complete_page_releases_its_permit() {
        let permits = Arc::new(Semaphore::new(1));
        let page = stream(permit(&permits), |pieces| numbered(pieces, 9));
        assert_eq!(
            to_bytes(page, 100).await.expect("whole"),
            (0..9).collect::<Vec<u8>>()
        );
        let place = permits.acquire().await;
        assert!(place.is_ok());
    }

    #[tokio::test]
    async fn unread_page_is_cancelled_after_thirty_seconds_and_releases_its_permit() {
        pause();
        let permits = Arc::new(Semaphore::new(1));
        let page = stream(permit(&permits), |pieces| numbered(pieces, 9));
        sleep(SCRAPE_TIMEOUT - Duration::from_millis(1)).await;
        assert_eq!(permits.available_permits(), 0);
        sleep(Duration::from_millis(2)).await;
        assert_eq!(permits.available_permits(), 1);
        assert!(
            to_bytes(page, 100).await.is_err(),
            "a truncated page ends with an error"
        );
    }

    #[tokio::test]
    async fn slowly_written_page_is_not_cancelled() {
        pause();
        let permits = Arc::new(Semaphore::new(1));
        let page = stream(permit(&permits), |mut pieces| async move {
            sleep(SCRAPE_TIMEOUT * 2).await;
            numbered(
                ChunkSender {
                    sender: pieces.sender.clone(),
                    remaining_time: pieces.remaining_time,
                },
                1,
            )
            .await?;
            sleep(SCRAPE_TIMEOUT * 2).await;
            pieces.send(Bytes::from_static(&[1])).await
        });
        assert_eq!(to_bytes(page, 100).await.expect("whole"), [0, 1][..]);
    }

    #[tokio::test]
    async fn totals_are_computed_once_a_second_for_all_requests() {
        pause();
        let sums = CachedPage::default();
        let made = AtomicUsize::new(0);
        let make = || async {
            made.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(10)).await;
            Ok::<_, Infallible>("sums".to_owned())
        };
        let pages = join_all((0..1_000).map(|_| sums.page(make()))).await;
        assert!(
            pages
                .into_iter()
                .all(|page| page.is_ok_and(|page| page == "sums"))
        );
        assert_eq!(made.load(Ordering::Relaxed), 1);
        advance(SUMS_LIFETIME).await;
        assert!(sums.page(make()).await.is_ok());
        assert_eq!(made.load(Ordering::Relaxed), 2);
    }
}
