//! A client socket that tells a slow reader from one that has stopped reading.
//!
//! Linux reports a full socket as writable only after a third of its buffer has become free, which can be more than a megabyte.
//! A client that reads slowly would look like one that does not read at all, and the node would disconnect it. A write succeeds
//! as soon as any space is free, so a socket that has been full for some time is tried without that report.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::limited_socket::LimitedSocket;
use crate::limits::FULL_SOCKET_RETRY;

/// The socket of a client that is connected to this node.
#[derive(Debug)]
pub struct ClientTcp {
    stream: LimitedSocket,
    /// When the socket was last found full, or `None` if the kernel has since reported it writable.
    full_at: Option<Instant>,
}

impl ClientTcp {
    pub(super) fn new(stream: LimitedSocket) -> Self {
        Self {
            stream,
            full_at: None,
        }
    }

    pub(super) fn get_ref(&self) -> &LimitedSocket {
        &self.stream
    }

    /// Passes on the result of a write, retrying a pending write once [`FULL_SOCKET_RETRY`] has
    /// elapsed.
    fn retry_if_full(
        &mut self,
        written: Poll<io::Result<usize>>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.full_at = None;
            return written;
        }
        let now = Instant::now();
        if now < *self.full_at.get_or_insert(now) + FULL_SOCKET_RETRY {
            return Poll::Pending;
        }
        let written = rustix::io::writev(&*self.stream.tcp(), bytes);
        match written {
            Err(Errno::AGAIN) => {
                self.full_at = Some(now);
                Poll::Pending
            }
            written => Poll::Ready(written.map_err(io::Error::from)),
        }
    }
}

impl AsyncRead for ClientTcp {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for ClientTcp {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.retry_if_full(written, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, bytes);
        self.retry_if_full(written, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::{interval, timeout};

    use super::*;

    /// Less than a third of the smallest send buffer that Linux gives a socket on the loopback interface.
    const READ_BYTES: usize = 200 << 10;

    #[tokio::test]
    async fn write_succeeds_after_the_client_has_read_a_little() -> io::Result<()> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let client = TcpSocket::new_v4()?;
        client.set_recv_buffer_size(16 << 10)?;
        let mut client = client.connect(listener.local_addr()?).await?;
        let mut server = ClientTcp::new(LimitedSocket::new(listener.accept().await?.0));
        let bytes = vec![0; 1 << 20];
        let mut checks = interval(2 * FULL_SOCKET_RETRY);
        let mut check = async || {
            checks.tick().await;
            let mut has_written = false;
            while let Some(written) = server.write(&bytes).now_or_never() {
                has_written = written.expect("the client is connected") > 0;
            }
            has_written
        };
        // The first check may find a socket that Tokio has not seen yet.
        while check().await || check().await {}
        client.read_exact(&mut vec![0; READ_BYTES]).await?;
        let written = async { while !check().await {} };
        Ok(timeout(Duration::from_secs(60), written).await?)
    }
}
