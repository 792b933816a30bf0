//! The transports for AMQP clients: TCP, TLS and in-process pipes.

use std::io;

use futures::FutureExt;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, Interest};

use super::handshakes::HandshakeStream;
use super::limited_socket::LimitedSocket;
use super::tls::LimitedTls;
use crate::limits::{PROBE_INTERVAL, PROBE_TIMEOUT_MILLIS};

/// A stream that can tell whether its client is alive without reading from it.
pub trait ClientStream: AsyncRead + AsyncWrite + Unpin {
    /// Returns the underlying socket, or `None` for an in-process connection.
    fn socket(&self) -> Option<&LimitedSocket>;

    /// Returns whether the socket leads to a follower that forwards the client.
    fn is_forwarded(&self) -> bool {
        false
    }

    /// Returns the memory that the client can tie up in TLS buffers, including those of the link to
    /// a forwarding follower.
    fn tls_bytes(&self) -> u64 {
        0
    }

    /// Returns whether the client has closed its side, even if unread data remains.
    ///
    /// A read reports EOF only after all the data. Without this check, a node that stops reading
    /// during an alarm would keep the connections of departed clients.
    fn is_closed_by_client(&self) -> bool {
        let Some(socket) = self.socket() else {
            return false;
        };
        // `READABLE` would be ready because of the unread data.
        let ready = socket.tcp().ready(Interest::PRIORITY).now_or_never();
        ready.is_some_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed()))
    }

    /// Returns the received bytes that wait in the socket.
    fn unread_bytes(&self) -> u64 {
        self.socket().map_or(0, |socket| {
            rustix::io::ioctl_fionread(&*socket.tcp()).unwrap_or(0)
        })
    }

    /// Enables or disables TCP keepalive, which fails the socket if the client's host is
    /// unresponsive for [`PROBE_TIMEOUT_MILLIS`]. Inter-node connections keep their own settings.
    ///
    /// `limits_sending` applies the same timeout to data that the host doesn't accept, which also
    /// disconnects a client that is merely too busy to read.
    fn set_keepalive(&self, is_on: bool, limits_sending: bool) -> io::Result<()> {
        let Some(socket) = self.socket() else {
            return Ok(());
        };
        if self.is_forwarded() {
            return Ok(());
        }
        let tcp = &*socket.tcp();
        sockopt::set_tcp_keepidle(tcp, PROBE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(tcp, PROBE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(
            tcp,
            PROBE_TIMEOUT_MILLIS / PROBE_INTERVAL.as_millis() as u32,
        )?;
        let is_limited = is_on && limits_sending;
        sockopt::set_tcp_user_timeout(tcp, if is_limited { PROBE_TIMEOUT_MILLIS } else { 0 })?;
        Ok(sockopt::set_socket_keepalive(tcp, is_on)?)
    }
}

impl ClientStream for LimitedSocket {
    fn socket(&self) -> Option<&LimitedSocket> {
        Some(self)
    }
}

impl<S: ClientStream> ClientStream for HandshakeStream<S> {
    fn socket(&self) -> Option<&LimitedSocket> {
        self.get_ref().socket()
    }

    fn is_forwarded(&self) -> bool {
        self.get_ref().is_forwarded()
    }

    fn tls_bytes(&self) -> u64 {
        self.get_ref().tls_bytes()
    }
}

impl<S: ClientStream> ClientStream for LimitedTls<S> {
    fn socket(&self) -> Option<&LimitedSocket> {
        self.get_ref().socket()
    }

    fn is_forwarded(&self) -> bool {
        self.get_ref().is_forwarded()
    }

    fn tls_bytes(&self) -> u64 {
        self.memory_bytes() + self.get_ref().tls_bytes()
    }
}

impl ClientStream for DuplexStream {
    fn socket(&self) -> Option<&LimitedSocket> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn closed_client_is_noticed_before_its_data_is_read() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
        let listener = listener.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let mut client = TcpStream::connect(address).await.expect("connected");
        let (stream, _) = listener.accept().await.expect("accepted");
        client.write_all(b"unread").await.expect("sent");
        stream.readable().await.expect("the data has arrived");
        let socket = LimitedSocket::new(stream);
        assert!(!socket.is_closed_by_client());
        drop(client);
        while !socket.is_closed_by_client() {
            tokio::task::yield_now().await;
        }
        assert_eq!(socket.unread_bytes(), 6);
    }
}
