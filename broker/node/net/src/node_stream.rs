//! A connection between two nodes, with or without TLS.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};

use super::limited_socket::LimitedSocket;
use super::socket_memory::SOCKET_MEMORY;
use super::tls::LimitedTls;
use crate::limits::TLS_RECORD_BYTES;

/// A connection between two nodes.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns the TCP connection below TLS.
    fn socket(&self) -> &LimitedSocket;

    /// Limits the socket and TLS buffers of a connection that forwards `client`.
    fn limit_buffers(&mut self, client: IpAddr) -> io::Result<()>;

    /// Returns the memory that a forwarded client can tie up in TLS buffers.
    fn tls_bytes(&self) -> u64;
}

/// A boxed [`Stream`], so that callers handle plain and TLS connections between nodes alike.
pub type NodeStream = Pin<Box<dyn Stream>>;

impl Stream for LimitedSocket {
    fn socket(&self) -> &LimitedSocket {
        self
    }

    fn limit_buffers(&mut self, client: IpAddr) -> io::Result<()> {
        self.limit(&SOCKET_MEMORY, client)
    }

    fn tls_bytes(&self) -> u64 {
        0
    }
}

impl Stream for LimitedTls<LimitedSocket> {
    fn socket(&self) -> &LimitedSocket {
        self.get_ref()
    }

    fn limit_buffers(&mut self, client: IpAddr) -> io::Result<()> {
        self.limit_output(TLS_RECORD_BYTES);
        self.get_mut().limit_buffers(client)
    }

    fn tls_bytes(&self) -> u64 {
        self.memory_bytes()
    }
}
