//! A connection between two nodes, with or without TLS.

use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{client, server};

use super::limited_socket::LimitedSocket;

/// A connection between two nodes.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    /// Returns the TCP connection below TLS.
    fn socket(&self) -> &LimitedSocket;

    /// Like [`Self::socket`].
    fn socket_mut(&mut self) -> &mut LimitedSocket;
}

pub(crate) type NodeStream = Pin<Box<dyn Stream>>;

impl Stream for LimitedSocket {
    fn socket(&self) -> &LimitedSocket {
        self
    }

    fn socket_mut(&mut self) -> &mut LimitedSocket {
        self
    }
}

impl Stream for client::TlsStream<LimitedSocket> {
    fn socket(&self) -> &LimitedSocket {
        self.get_ref().0
    }

    fn socket_mut(&mut self) -> &mut LimitedSocket {
        self.get_mut().0
    }
}

impl Stream for server::TlsStream<LimitedSocket> {
    fn socket(&self) -> &LimitedSocket {
        self.get_ref().0
    }

    fn socket_mut(&mut self) -> &mut LimitedSocket {
        self.get_mut().0
    }
}
