//! Client connections, either direct or forwarded by another node.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use warren_replication::NodeId;

use super::client_stream::ClientStream;
use super::client_tcp::ClientTcp;
use super::limited_socket::LimitedSocket;
use super::port::Service;
use super::socket_memory::SOCKET_MEMORY;
use crate::node_stream::NodeStream;

/// Maximum number of forwarded connections queued for a port's server.
const WAITING_CLIENTS: usize = 64;

/// An accepted connection.
pub struct Client {
    /// The transport for the client's bytes. On a TLS port, the client's TLS handshake hasn't happened yet.
    pub stream: ClientSocket,
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that the client connected to.
    pub local: SocketAddr,
    /// The follower that forwards this client, or `None` if it is connected directly.
    pub via: Option<NodeId>,
}

/// The stream of an accepted connection.
pub enum ClientSocket {
    /// The client is connected to this node.
    Direct(ClientTcp),
    /// The client is connected to another node, which forwards its bytes.
    Forwarded(NodeStream),
}

impl Client {
    /// Wraps a direct connection and limits its socket buffers.
    ///
    /// # Errors
    /// The client has already closed the connection.
    pub(super) fn direct(stream: TcpStream, peer: SocketAddr) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        // A port on `[::]` also accepts IPv4 clients, as `::ffff:192.0.2.1`.
        let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port()).into();
        let local = canonical(stream.local_addr()?);
        let mut socket = LimitedSocket::new(stream);
        socket.limit(&SOCKET_MEMORY, peer.ip())?;
        Ok(Self {
            peer: canonical(peer),
            local,
            stream: ClientSocket::Direct(ClientTcp::new(socket)),
            via: None,
        })
    }
}

/// Passes forwarded connections to the servers of this node's ports.
#[derive(Debug, Clone, Default)]
pub struct ClientSenders(Vec<(Service, mpsc::Sender<Client>)>);

impl ClientSenders {
    /// Adds a service, and returns the receiver for its server.
    pub fn add(&mut self, service: Service) -> mpsc::Receiver<Client> {
        let (sender, receiver) = mpsc::channel(WAITING_CLIENTS);
        self.0.push((service, sender));
        receiver
    }

    /// Queues the connection for the service's server, or drops it if there is none.
    pub async fn send(&self, service: Service, client: Client) {
        if let Some((_, server)) = self.0.iter().find(|(other, _)| *other == service) {
            let _ = server.send(client).await;
        }
    }

    /// Returns the service with this [protocol name](Service::protocol), unless the node has no port for it or is stopping.
    pub fn running_service(&self, protocol: &str) -> Option<Service> {
        let mut servers = self.0.iter();
        let (service, server) = servers.find(|(service, _)| service.protocol() == protocol)?;
        (!server.is_closed()).then_some(*service)
    }
}

macro_rules! delegate {
    ($self:ident, $method:ident $(, $argument:expr)*) => {
        match $self.get_mut() {
            ClientSocket::Direct(stream) => Pin::new(stream).$method($($argument),*),
            ClientSocket::Forwarded(stream) => stream.as_mut().$method($($argument),*),
        }
    };
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        delegate!(self, poll_read, context, buffer)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write, context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        delegate!(self, poll_write_vectored, context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Direct(stream) => stream.is_write_vectored(),
            Self::Forwarded(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_flush, context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        delegate!(self, poll_shutdown, context)
    }
}

impl ClientStream for ClientSocket {
    fn socket(&self) -> Option<&LimitedSocket> {
        match self {
            Self::Direct(stream) => Some(stream.get_ref()),
            // The forwarding node closes its side when the client does.
            Self::Forwarded(stream) => Some(stream.socket()),
        }
    }

    fn is_forwarded(&self) -> bool {
        matches!(self, Self::Forwarded(_))
    }

    fn tls_bytes(&self) -> u64 {
        match self {
            Self::Direct(_) => 0,
            Self::Forwarded(stream) => stream.tls_bytes(),
        }
    }
}
