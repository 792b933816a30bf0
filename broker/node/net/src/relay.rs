//! Copies bytes between two connections.

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use warren_platform::limits::{CLOSE_TIMEOUT, READ_BYTES};
use warren_platform::socket::buffers::with_read_buffer;
use warren_platform::socket::wait_for_close;

use super::stalled_clients::StalledClients;

/// Copies bytes between the client at `peer` and its server until the server closes its side or a
/// connection fails. The client then has [`CLOSE_TIMEOUT`] to close its own side.
///
/// An idle connection has no buffer. If one side stops reading, at most one read is buffered for
/// it. `read_bytes` returns the maximum size of the next read.
///
/// # Errors
/// One of the connections has failed. The kind is [`io::ErrorKind::QuotaExceeded`] if `stalled` has evicted the client.
pub async fn relay<C, S>(
    mut client: C,
    peer: IpAddr,
    mut server: S,
    stalled: &StalledClients,
    read_bytes: impl Fn() -> usize,
) -> io::Result<()>
where
    C: AsyncRead + AsyncWrite + Unpin,
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut requests = Direction::default();
    let mut responses = Direction::default();
    let mut stall = None;
    poll_fn(|context| {
        let max_bytes = read_bytes().min(READ_BYTES);
        if let Poll::Ready(Err(error)) = requests.poll(&mut client, &mut server, max_bytes, context)
        {
            return Poll::Ready(Err(error));
        }
        if let Poll::Ready(result) = responses.poll(&mut server, &mut client, max_bytes, context) {
            return Poll::Ready(result);
        }
        if std::mem::take(&mut responses.has_written) {
            stall = None;
        }
        if responses.bytes.is_empty() {
            return Poll::Pending;
        }
        let stall = stall.get_or_insert_with(|| Box::pin(stalled.wait_for_eviction(peer)));
        ready!(stall.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()))
    })
    .await?;
    drop(stall);
    if requests.state != State::Closed {
        let _ = timeout(CLOSE_TIMEOUT, wait_for_close(&mut client)).await;
    }
    Ok(())
}

/// One direction of a relay.
#[derive(Default)]
struct Direction {
    /// Received bytes, of which the first `written` have been passed on.
    bytes: Vec<u8>,
    written: usize,
    /// True if the receiver has accepted some of `bytes` since the caller has reset this flag.
    has_written: bool,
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
        max_bytes: usize,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_write(to, context))?;
            // Flush before reading more, or TLS would keep filling its own buffer.
            if self.is_unflushed {
                ready!(Pin::new(&mut *to).poll_flush(context))?;
                self.is_unflushed = false;
            }
            match self.state {
                State::Open => ready!(self.poll_read(from, to, max_bytes, context))?,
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
            self.has_written = true;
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
        max_bytes: usize,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        with_read_buffer(|scratch| {
            let mut buffer = ReadBuf::new(&mut scratch[..max_bytes]);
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
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, DuplexStream, duplex};
    use tokio::task::JoinHandle;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Smaller than one read, so that writes are partial.
    const PIPE_BYTES: usize = 1_000;

    const WORKER: [u8; 4] = [192, 0, 2, 1];
    const ATTACKER: [u8; 4] = [192, 0, 2, 2];

    /// A time after which a client that does not read counts as stalled.
    const STALL: Duration = Duration::from_secs(3);

    async fn relay_alone(
        client: DuplexStream,
        server: impl AsyncRead + AsyncWrite + Unpin,
        read_bytes: usize,
    ) -> io::Result<()> {
        relay(
            client,
            WORKER.into(),
            server,
            &StalledClients::new(1),
            || read_bytes,
        )
        .await
    }

    /// Returns a client with much output, and the task of its relay.
    async fn client_with_output(
        stalled: &Arc<StalledClients>,
        peer: [u8; 4],
    ) -> io::Result<(DuplexStream, JoinHandle<io::Result<()>>)> {
        let (client, near) = duplex(PIPE_BYTES);
        let (far, mut server) = duplex(READ_BYTES);
        server.write_all(&[0; 10 * PIPE_BYTES]).await?;
        let stalled = Arc::clone(stalled);
        let relayed = async move { relay(near, peer.into(), far, &stalled, || READ_BYTES).await };
        Ok((client, tokio::spawn(relayed)))
    }

    #[tokio::test(start_paused = true)]
    async fn source_with_the_most_stalled_clients_loses_its_longest_stall() -> io::Result<()> {
        let stalled = Arc::new(StalledClients::new(3));
        let connect = async |peer| {
            let connected = client_with_output(&stalled, peer).await;
            // The paused clock advances when the relay waits.
            sleep(STALL).await;
            connected
        };
        let (_busy_client, busy) = connect(WORKER).await?;
        let (mut slow_client, slow) = connect(ATTACKER).await?;
        let (_silent_client, silent) = connect(ATTACKER).await?;
        slow_client.read_exact(&mut [0; PIPE_BYTES]).await?;
        sleep(STALL).await;
        let (_newest_client, newest) = connect(ATTACKER).await?;
        assert!(silent.is_finished());
        assert!(!busy.is_finished() && !slow.is_finished() && !newest.is_finished());
        let error = silent.await?.expect_err("it is evicted");
        assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn slow_readers_are_not_stalled() -> io::Result<()> {
        let stalled = Arc::new(StalledClients::new(1));
        let (mut first, _) = client_with_output(&stalled, WORKER).await?;
        let (mut second, _) = client_with_output(&stalled, WORKER).await?;
        for _ in 0..10 {
            sleep(STALL / 3).await;
            first.read_exact(&mut [0; PIPE_BYTES]).await?;
            second.read_exact(&mut [0; PIPE_BYTES]).await?;
        }
        Ok(())
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_although_the_receiver_is_slow() {
        let (mut client, near) = duplex(PIPE_BYTES);
        let (far, mut server) = duplex(PIPE_BYTES);
        let relayed = tokio::spawn(relay_alone(near, far, READ_BYTES));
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
    async fn relay_keeps_one_read_for_a_server_that_does_not_read() {
        const READ: usize = 4_000;
        let (mut client, near) = duplex(PIPE_BYTES);
        let (far, _server) = duplex(PIPE_BYTES);
        // Like TLS, this stream accepts bytes that it cannot send yet.
        let far = BufWriter::with_capacity(READ_BYTES, far);
        tokio::spawn(relay_alone(near, far, READ));
        let mut sent = 0;
        while let Ok(written) = timeout(CLOSE_TIMEOUT, client.write(&[0; 100])).await {
            sent += written.expect("the relay runs");
        }
        assert!(sent <= 2 * PIPE_BYTES + READ, "{sent} bytes");
    }

    #[tokio::test(start_paused = true)]
    async fn relay_ends_although_the_client_stays_connected() {
        let (mut client, near) = duplex(PIPE_BYTES);
        let (far, server) = duplex(PIPE_BYTES);
        let begin = Instant::now();
        drop(server);
        relay_alone(near, far, READ_BYTES).await.expect("no error");
        assert_eq!(begin.elapsed(), CLOSE_TIMEOUT);
        assert_eq!(client.read(&mut [0]).await.expect("the end"), 0);
    }
}
