//! Copies bytes between two connections.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use warren_platform::limits::{CLOSE_TIMEOUT, READ_BYTES};
use warren_platform::socket::buffers::with_read_buffer;
use warren_platform::socket::wait_for_close;

/// Copies bytes between a client and its server until the server closes its side or a connection fails. The client
/// then has [`CLOSE_TIMEOUT`] to close its own side.
///
/// An idle connection has no buffer. If a side does not read, at most [`READ_BYTES`] wait for it.
///
/// # Errors
/// One of the connections has failed.
pub(crate) async fn relay<C, S>(mut client: C, mut server: S) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut requests = Direction::default();
    let mut responses = Direction::default();
    poll_fn(|context| {
        if let Poll::Ready(Err(error)) = requests.poll(&mut client, &mut server, context) {
            return Poll::Ready(Err(error));
        }
        responses.poll(&mut server, &mut client, context)
    })
    .await?;
    if requests.state != State::Closed {
        let _ = timeout(CLOSE_TIMEOUT, wait_for_close(&mut client)).await;
    }
    Ok(())
}

/// One direction of a relay.
#[derive(Default)]
struct Direction {
    /// Received bytes. Those before `written` are written.
    bytes: Vec<u8>,
    written: usize,
    /// True if the receiver may still buffer bytes, as TLS does.
    is_unflushed: bool,
    state: State,
}

#[derive(Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// The sender has closed its side, and the receiver does not know it yet.
    Closing,
    Closed,
}

impl Direction {
    /// Copies until one side has to wait. Ready when the sender's close has been passed on.
    fn poll(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_write(to, context))?;
            match self.state {
                State::Open => match self.poll_read(from, to, context) {
                    Poll::Ready(result) => result?,
                    Poll::Pending => {
                        if self.is_unflushed {
                            ready!(Pin::new(&mut *to).poll_flush(context))?;
                            self.is_unflushed = false;
                        }
                        return Poll::Pending;
                    }
                },
                State::Closing => {
                    ready!(Pin::new(&mut *to).poll_shutdown(context))?;
                    self.state = State::Closed;
                }
                State::Closed => return Poll::Ready(Ok(())),
            }
        }
    }

    /// Writes the bytes that the receiver did not accept before.
    fn poll_write(
        &mut self,
        to: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.written < self.bytes.len() {
            let written =
                ready!(Pin::new(&mut *to).poll_write(context, &self.bytes[self.written..]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += written;
        }
        if !self.bytes.is_empty() {
            self.bytes = Vec::new();
            self.written = 0;
        }
        Poll::Ready(Ok(()))
    }

    /// Reads into the buffer of this thread, and writes at once. Keeps the bytes that the receiver does not accept.
    fn poll_read(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        with_read_buffer(|scratch| {
            let mut buffer = ReadBuf::new(&mut scratch[..READ_BYTES]);
            ready!(Pin::new(from).poll_read(context, &mut buffer))?;
            let received = buffer.filled();
            if received.is_empty() {
                self.state = State::Closing;
                return Poll::Ready(Ok(()));
            }
            self.is_unflushed = true;
            let written = match Pin::new(to).poll_write(context, received) {
                Poll::Ready(written) => written?,
                Poll::Pending => 0,
            };
            self.bytes.extend_from_slice(&received[written..]);
            Poll::Ready(Ok(()))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::Instant;

    use super::*;

    /// Smaller than one read, so that writes are partial.
    const PIPE_BYTES: usize = 1_000;

    #[tokio::test]
    async fn bytes_arrive_in_order_although_the_receiver_is_slow() {
        let (mut client, near) = duplex(PIPE_BYTES);
        let (far, mut server) = duplex(PIPE_BYTES);
        let relayed = tokio::spawn(relay(near, far));
        let sent: Vec<u8> = (0..300_000_u32).map(|at| (at % 251) as u8).collect();
        let request = sent.clone();
        let echo = tokio::spawn(async move {
            let mut received = Vec::new();
            server
                .read_to_end(&mut received)
                .await
                .expect("the request");
            server.write_all(&received).await.expect("the response");
        });
        client.write_all(&request).await.expect("written");
        client.shutdown().await.expect("closed");
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.expect("a response");
        assert!(received == sent);
        echo.await.expect("no panic");
        relayed.await.expect("no panic").expect("no error");
    }

    #[tokio::test(start_paused = true)]
    async fn relay_ends_although_the_client_stays_connected() {
        let (mut client, near) = duplex(PIPE_BYTES);
        let (far, server) = duplex(PIPE_BYTES);
        let begin = Instant::now();
        drop(server);
        relay(near, far).await.expect("no error");
        assert_eq!(begin.elapsed(), CLOSE_TIMEOUT);
        assert_eq!(client.read(&mut [0]).await.expect("the end"), 0);
    }
}
