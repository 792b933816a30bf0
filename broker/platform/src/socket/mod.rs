//! Non-blocking socket I/O, with deadlines that disconnect clients that read too slowly.

mod address;
pub mod buffers;
pub mod peer;

pub use address::socket_address;

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, timeout};

use crate::limits::{CLOSE_TIMEOUT, SEND_BYTES_PER_SECOND, SEND_TIMEOUT, WRITTEN_BYTES};
use crate::socket::buffers::with_read_buffer;

/// A stream that tracks how much of the caller's output buffer has been written.
#[derive(Debug)]
pub struct Socket<S> {
    stream: S,
    /// The number of output bytes that have been written.
    written: usize,
    /// True if the stream may still buffer output, as TLS does.
    unflushed: bool,
    /// True if the client may have received only part of a frame.
    is_partial: bool,
    read_deadline: ReadDeadline,
}

/// The outcome of polling a socket.
#[derive(Debug)]
pub enum SocketEvent {
    /// This many bytes were read into the thread's read buffer, after the leftover bytes.
    Read(usize),
    /// The stream has accepted this number of bytes.
    Wrote(usize),
    /// The socket has failed or is closed.
    Lost(io::Error),
}

/// The leftover bytes from the previous read and the maximum number of bytes to read, or `None` to
/// skip reading.
pub type ReadRequest<'a> = Option<(&'a [u8], usize)>;

impl<S: AsyncRead + AsyncWrite + Unpin> Socket<S> {
    /// Wraps a stream. Allocates no buffer.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            written: 0,
            unflushed: false,
            is_partial: false,
            read_deadline: ReadDeadline::default(),
        }
    }

    /// Returns the stream.
    pub fn stream(&self) -> &S {
        &self.stream
    }

    /// Returns the number of bytes of `bytes` that have not been written.
    pub fn unsent(&self, bytes: &[u8]) -> usize {
        bytes.len() - self.written
    }

    /// Tries to write without registering a waker. Returns `None` if there is nothing to write or
    /// the write would block.
    pub fn write_now(&mut self, bytes: &[u8]) -> Option<SocketEvent> {
        let unsent = bytes
            .get(self.written..)
            .filter(|unsent| !unsent.is_empty())?;
        let event = poll_fn(|context| poll_write(&mut self.stream, unsent, context)).now_or_never();
        if event.is_none() {
            self.read_deadline.begin(Instant::now());
        }
        event
    }

    /// Writes output if the socket accepts it, and reads otherwise.
    pub fn poll(
        &mut self,
        bytes: &[u8],
        reading: ReadRequest<'_>,
        context: &mut Context<'_>,
    ) -> Poll<SocketEvent> {
        let unsent = &bytes[self.written..];
        if !unsent.is_empty()
            && let Poll::Ready(event) = poll_write(&mut self.stream, unsent, context)
        {
            return Poll::Ready(event);
        }
        if unsent.is_empty() && self.unflushed {
            match Pin::new(&mut self.stream).poll_flush(context) {
                Poll::Ready(Ok(())) => self.unflushed = false,
                Poll::Ready(Err(error)) => return Poll::Ready(SocketEvent::Lost(error)),
                Poll::Pending => {}
            }
        }
        match reading {
            None => Poll::Pending,
            Some((partial, max_bytes)) => poll_read(&mut self.stream, partial, max_bytes, context),
        }
    }

    /// Records that output was written, for callers that do not use [`Self::remove_written`].
    pub fn mark_written(&mut self) {
        self.unflushed = true;
    }

    /// Removes `len` written bytes from the output.
    pub fn remove_written(&mut self, len: usize, bytes: &mut Vec<u8>) {
        self.written += len;
        self.unflushed = true;
        let all = self.written == bytes.len();
        self.is_partial = !all;
        if all {
            self.written = 0;
            bytes.clear();
            self.read_deadline.end();
        } else {
            self.read_deadline.extend(len, Instant::now());
            if self.written >= WRITTEN_BYTES {
                // Compact now, or the buffer would grow forever for a client that is always
                // slightly behind.
                bytes.drain(..self.written);
                self.written = 0;
            }
        }
    }

    /// Discards unsent output. Returns false and keeps it if a frame may be partly written, because
    /// the client could not parse anything else sent in its place.
    pub fn discard_unsent(&mut self, bytes: &mut Vec<u8>) -> bool {
        if !self.is_partial {
            bytes.clear();
        }
        !self.is_partial
    }

    /// Moves unsent output to a smaller buffer if it fills less than a quarter of the current one,
    /// so that stalled clients don't each pin a large buffer.
    pub fn shrink(&mut self, bytes: &mut Vec<u8>) {
        let unsent = &bytes[self.written..];
        if !unsent.is_empty() && unsent.len() < bytes.capacity() / 4 {
            let unsent = unsent.to_vec();
            buffers::return_write_buffer(std::mem::replace(bytes, unsent));
            self.written = 0;
        }
    }

    /// Resets the write position after the caller has moved the unsent output to a new buffer.
    pub fn forget_written(&mut self) {
        self.written = 0;
    }

    /// Restarts the [`SEND_TIMEOUT`] for a client with unsent output. [`Self::finish_within`] still
    /// applies.
    pub fn restart_deadline(&mut self) {
        self.read_deadline.end();
        self.read_deadline.begin(Instant::now());
    }

    /// Sets a deadline for the client to read all remaining output, unless one is already set.
    pub fn finish_within(&mut self, time: Duration) {
        self.read_deadline
            .all_by
            .get_or_insert_with(|| Instant::now() + time);
    }

    /// Returns the time by which the client must read more output.
    pub fn deadline(&self) -> Option<Instant> {
        self.read_deadline.deadline()
    }

    /// Closes the socket. If `client_closes` is set, first waits briefly for the client to close
    /// its side.
    pub async fn close(mut self, client_closes: bool) {
        if client_closes {
            let _ = timeout(CLOSE_TIMEOUT, wait_for_close(&mut self.stream)).await;
        }
        // TLS sends `close_notify`. The client may already be gone.
        let _ = timeout(CLOSE_TIMEOUT, self.stream.shutdown()).await;
    }
}

/// Deadlines for a client to read its pending output.
///
/// A slow client must average [`SEND_BYTES_PER_SECOND`]. Each byte it reads extends the deadline,
/// up to [`SEND_TIMEOUT`] from now.
#[derive(Debug, Default)]
struct ReadDeadline {
    /// Deadline for reading more. `None` while the socket accepts all output.
    more_by: Option<Instant>,
    /// Deadline for reading all output.
    all_by: Option<Instant>,
}

impl ReadDeadline {
    /// Starts the deadline, unless it is already running. Called when a write would block.
    fn begin(&mut self, now: Instant) {
        self.more_by.get_or_insert(now + SEND_TIMEOUT);
    }

    /// Extends the deadline by the time that reading `bytes` takes at the minimum rate.
    fn extend(&mut self, bytes: usize, now: Instant) {
        if let Some(more_by) = &mut self.more_by {
            let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
            *more_by = (*more_by + Duration::from_secs(1) * bytes / SEND_BYTES_PER_SECOND)
                .min(now + SEND_TIMEOUT);
        }
    }

    /// Clears the deadline once the client has read all output.
    fn end(&mut self) {
        self.more_by = None;
    }

    fn deadline(&self) -> Option<Instant> {
        self.more_by.into_iter().chain(self.all_by).min()
    }
}

/// Waits until the client closes its side, as RabbitMQ does. Client libraries distinguish a
/// requested close from an unexpected one by the side that closes first. That side's port also
/// stays in TIME_WAIT.
pub async fn wait_for_close<S: AsyncRead + Unpin>(stream: &mut S) {
    while stream.read(&mut [0; 64]).await.is_ok_and(|len| len > 0) {}
}

fn poll_write<S: AsyncWrite + Unpin>(
    stream: &mut S,
    unsent: &[u8],
    context: &mut Context<'_>,
) -> Poll<SocketEvent> {
    Pin::new(stream)
        .poll_write(context, unsent)
        .map(|result| match result {
            Ok(0) => SocketEvent::Lost(io::ErrorKind::WriteZero.into()),
            Ok(len) => SocketEvent::Wrote(len),
            Err(error) => SocketEvent::Lost(error),
        })
}

/// Reads up to `max_bytes` into the thread's read buffer, after a copy of `partial`.
fn poll_read<S: AsyncRead + Unpin>(
    stream: &mut S,
    partial: &[u8],
    max_bytes: usize,
    context: &mut Context<'_>,
) -> Poll<SocketEvent> {
    let read = with_read_buffer(|scratch| {
        let (front, room) = scratch.split_at_mut(partial.len());
        let len = max_bytes.min(room.len());
        let mut buffer = ReadBuf::new(&mut room[..len]);
        let result = ready!(Pin::new(stream).poll_read(context, &mut buffer));
        let len = buffer.filled().len();
        if len > 0 {
            front.copy_from_slice(partial);
        }
        Poll::Ready(result.map(|()| len))
    });
    Poll::Ready(match ready!(read) {
        Ok(0) => SocketEvent::Lost(io::ErrorKind::UnexpectedEof.into()),
        Ok(len) => SocketEvent::Read(len),
        Err(error) => SocketEvent::Lost(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how long a client stays connected if it reads `bytes` bytes after each `pause`, or
    /// `None` if that is over an hour.
    fn time_until_disconnect(bytes: usize, pause: Duration) -> Option<Duration> {
        let begin = Instant::now();
        let mut read_deadline = ReadDeadline::default();
        read_deadline.begin(begin);
        let mut now = begin;
        while now < begin + Duration::from_secs(3_600) {
            let deadline = read_deadline.deadline()?;
            now += pause;
            if deadline <= now {
                return Some(deadline - begin);
            }
            read_deadline.extend(bytes, now);
        }
        None
    }

    #[test]
    fn client_that_reads_single_bytes_is_disconnected_and_a_slow_one_is_not() {
        let second = Duration::from_secs(1);
        let rate = SEND_BYTES_PER_SECOND as usize;
        assert_eq!(time_until_disconnect(0, second), Some(SEND_TIMEOUT));
        let trickle = time_until_disconnect(1, second * 14).expect("the client is disconnected");
        assert!(trickle < SEND_TIMEOUT + second, "{trickle:?}");
        assert_eq!(
            time_until_disconnect(rate, second),
            None,
            "at the minimum rate"
        );
        assert_eq!(
            time_until_disconnect(14 * rate, 14 * second),
            None,
            "the minimum rate in larger pieces"
        );
        assert!(
            time_until_disconnect(rate - rate / 10, second).is_some(),
            "a tenth below the minimum rate"
        );
        assert!(
            time_until_disconnect(100 * rate, SEND_TIMEOUT).is_some(),
            "a pause longer than the timeout"
        );
    }

    #[test]
    fn fast_reads_extend_the_deadline_by_at_most_the_timeout() {
        let begin = Instant::now();
        let mut read_deadline = ReadDeadline::default();
        read_deadline.begin(begin);
        read_deadline.extend(WRITTEN_BYTES, begin);
        assert_eq!(read_deadline.deadline(), Some(begin + SEND_TIMEOUT));
        read_deadline.end();
        assert_eq!(read_deadline.deadline(), None);
    }
}
