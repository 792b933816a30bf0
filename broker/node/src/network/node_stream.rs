//! A connection between two nodes, with or without TLS.

use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

/// A connection between two nodes.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send {
    /// Returns the TCP connection below TLS.
    fn socket(&self) -> &TcpStream;
}

pub(crate) type NodeStream = Pin<Box<dyn Stream>>;

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Stream for client::TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}

impl Stream for server::TlsStream<TcpStream> {
    fn socket(&self) -> &TcpStream {
        self.get_ref().0
    }
}
