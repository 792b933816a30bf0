//! A TCP socket with bounded kernel buffers.
//!
//! By default, Linux keeps up to 4 MB of output for a client that does not read, and 6 to 32 MB of
//! input from a blocked publisher. See [`socket_memory`](super::socket_memory) for why that
//! matters, and for the limit across all sockets.

use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::{Mutex, MutexGuard};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tracing::debug;

use super::socket_memory::{Registration, SocketMemory};
use crate::limits::{RECEIVE_BUFFER_CHECK_BYTES, SOCKET_UNSENT_BYTES};

/// A socket that uses the kernel's default buffer sizes until `Self::limit` is called.
#[derive(Debug)]
pub struct LimitedSocket {
    /// Only [`SocketMemory`] competes for the lock, when it resets the connection.
    stream: Arc<Mutex<TcpStream>>,
    /// `None` without limits.
    registration: Option<Registration>,
    /// Received bytes since the last check of the receive buffer.
    received: usize,
}

impl LimitedSocket {
    /// Wraps `stream` without limiting its buffers yet.
    pub fn new(stream: TcpStream) -> Self {
        Self {
            stream: Arc::new(Mutex::new(stream)),
            registration: None,
            received: 0,
        }
    }

    /// Returns the socket, for its options and its state.
    pub fn tcp(&self) -> MutexGuard<'_, TcpStream> {
        self.stream.lock()
    }

    /// Limits the socket's buffers and attributes them to `client`.
    ///
    /// # Errors
    /// The socket's inode can't be read.
    pub(crate) fn limit(
        &mut self,
        memory: &'static SocketMemory,
        client: IpAddr,
    ) -> io::Result<()> {
        // Unlike a small send buffer, this option doesn't limit the bytes in flight, so
        // high-latency clients keep their throughput.
        let limited = SockRef::from(&*self.tcp()).set_tcp_notsent_lowat(SOCKET_UNSENT_BYTES);
        if let Err(error) = limited {
            // Sandboxes such as gVisor may lack the option.
            debug!(%error, "cannot limit a socket's unsent bytes");
        }
        self.registration = Some(memory.register(&self.stream, client)?);
        Ok(())
    }

    /// Stops the growth of the receive buffer if it is beyond its limit.
    ///
    /// The kernel enlarges the buffer of a fast client during reads. A fixed size from the start would also give a large
    /// buffer to thousands of slow clients.
    fn check_receive_buffer(&self) -> io::Result<()> {
        let Some(registration) = &self.registration else {
            return Ok(());
        };
        let Some(limit) = registration.receive_buffer_bytes() else {
            return Ok(());
        };
        let stream = self.tcp();
        let socket = SockRef::from(&*stream);
        if socket.recv_buffer_size()? > limit {
            // Linux doubles the value: socket(7).
            socket.set_recv_buffer_size(limit / 2)?;
        }
        Ok(())
    }
}

impl Drop for LimitedSocket {
    fn drop(&mut self) {
        let is_exceeded = self
            .registration
            .as_ref()
            .is_some_and(Registration::is_exceeded);
        if is_exceeded {
            // Reset the connection, or the kernel would hold the unread output for minutes with no
            // way to free it. This can fail if the client is already gone.
            let _ = self.tcp().set_zero_linger();
        }
    }
}

impl AsyncRead for LimitedSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let result = Pin::new(&mut *self.tcp()).poll_read(context, buffer);
        self.received += buffer.filled().len() - before;
        if self.received >= RECEIVE_BUFFER_CHECK_BYTES {
            self.received = 0;
            if let Err(error) = self.check_receive_buffer() {
                debug!(%error, "cannot limit the receive buffer of a socket");
            }
        }
        result
    }
}

impl AsyncWrite for LimitedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.tcp()).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.tcp()).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp().is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.tcp()).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.tcp()).poll_shutdown(context)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    /// Returns the socket of the node, and that of a client with a small receive buffer.
    pub(crate) async fn connection(
        memory: &'static SocketMemory,
        client: Ipv4Addr,
    ) -> io::Result<(LimitedSocket, TcpStream)> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(16 << 10)?;
        let stream = socket.connect(listener.local_addr()?).await?;
        let mut server = LimitedSocket::new(listener.accept().await?.0);
        server.limit(memory, client.into())?;
        Ok((server, stream))
    }

    /// Writes until the kernel accepts no more, and returns the number of bytes.
    pub(crate) fn fill(socket: &LimitedSocket) -> usize {
        let bytes = vec![0; 1 << 20];
        std::iter::from_fn(|| rustix::io::write(&*socket.tcp(), &bytes).ok()).sum()
    }

    #[tokio::test]
    async fn kernel_keeps_little_output_for_a_client_that_does_not_read() -> io::Result<()> {
        static MEMORY: SocketMemory = SocketMemory::new();
        let (server, _client) = connection(&MEMORY, Ipv4Addr::LOCALHOST).await?;
        let written = fill(&server);
        assert!(written < 256 << 10, "{written} bytes");
        Ok(())
    }

    #[tokio::test]
    async fn receive_buffer_of_a_fast_client_is_limited() -> io::Result<()> {
        static MEMORY: SocketMemory = SocketMemory::new();
        MEMORY.set_memory_limit(256 << 20);
        let (mut server, mut client) = connection(&MEMORY, Ipv4Addr::LOCALHOST).await?;
        // The kernel's own growth depends on the speed of the machine.
        SockRef::from(&*server.tcp()).set_recv_buffer_size(1 << 20)?;
        let sent = vec![0; 2 * RECEIVE_BUFFER_CHECK_BYTES];
        let mut received = sent.clone();
        tokio::try_join!(client.write_all(&sent), server.read_exact(&mut received))?;
        assert_eq!(SockRef::from(&*server.tcp()).recv_buffer_size()?, 256 << 10);
        Ok(())
    }
}
