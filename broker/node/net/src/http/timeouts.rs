//! Time limits for HTTP streams and request bodies.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};
use warren_resources::clock::lease::Lease;

/// A stream or request body with a time limit. A stream fails if its client reads no bytes for that
/// time. A body fails if it is incomplete after that time.
pub(super) struct TimeLimited<T> {
    inner: T,
    limit: Duration,
    /// Runs while the client is idle.
    timer: Option<Pin<Box<Sleep>>>,
    /// The leader lease that writes require, if any.
    lease: Option<Lease>,
    /// Present while a write waits for the lease.
    renewal: Option<BoxFuture<'static, bool>>,
}

impl<T> TimeLimited<T> {
    pub(super) fn new(inner: T, limit: Duration) -> Self {
        Self {
            inner,
            limit,
            timer: None,
            lease: None,
            renewal: None,
        }
    }

    /// Allows writes only while the leader lease is valid, since another leader may have newer
    /// data. Writes wait for a renewal, and fail if leadership is lost.
    pub(super) fn with_lease(self, lease: Option<Lease>) -> Self {
        Self { lease, ..self }
    }

    fn poll_lease(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(lease) = &self.lease
            && !lease.is_valid()
        {
            let renewal = self
                .renewal
                .get_or_insert_with(|| Box::pin(lease.clone().wait()));
            let is_renewed = ready!(renewal.as_mut().poll(context));
            self.renewal = None;
            if !is_renewed {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ready when the time limit has passed.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(sleep(self.limit)));
        timer.as_mut().poll(context)
    }

    /// Returns the result of a write, or a timeout if the stream accepts no bytes for too long.
    fn written<R>(
        &mut self,
        result: Poll<io::Result<R>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<R>> {
        if result.is_ready() {
            self.timer = None;
        } else if self.poll_end(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        result
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeLimited<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimeLimited<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_lease(context))?;
        let result = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.written(result, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_lease(context))?;
        let result = Pin::new(&mut self.inner).poll_write_vectored(context, bytes);
        self.written(result, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_flush(context);
        self.written(result, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_shutdown(context);
        self.written(result, context)
    }
}

impl<B> Body for TimeLimited<B>
where
    B: Body + Unpin,
    B::Error: Into<axum::BoxError>,
{
    type Data = B::Data;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        match Pin::new(&mut self.inner).poll_frame(context) {
            Poll::Ready(frame) => Poll::Ready(frame.map(|frame| frame.map_err(Into::into))),
            Poll::Pending if self.poll_end(context).is_ready() => {
                Poll::Ready(Some(Err("timeout: the request body is incomplete".into())))
            }
            Poll::Pending => Poll::Pending,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
