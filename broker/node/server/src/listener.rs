//! Accepts AMQP connections and starts a task for each.

use std::io::ErrorKind;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::timeout;
use tracing::{Instrument, debug, error_span};
use warren_budget::Class;
use warren_engine::connections::info::{ConnectionInfo, TlsInfo};
use warren_model::ConnectionId;
use warren_net::acceptor::Acceptor;
use warren_net::client::{Client, ClientSocket};
use warren_net::client_stream::ClientStream;
use warren_net::handshakes::{Handshake, HandshakeStream, Peer};
use warren_net::limits::TLS_SESSION_MEMORY;
use warren_net::tls::ReloadableTls;
use warren_platform::wall_clock::wall_clock_ms;
use warren_session::limits::HANDSHAKE_MILLIS;

use super::AmqpServer;
use crate::connection;

/// Whether the AMQP ports serve their clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// Serve connections normally.
    Open,
    /// Close each connection immediately, so that the client tries its next address.
    Closed,
}

/// Accepts connections until the node shuts down. `tls` is `None` for a plaintext port.
pub async fn listen(
    mut acceptor: Acceptor,
    tls: Option<Arc<ReloadableTls>>,
    server: Arc<AmqpServer>,
    admission: Admission,
) {
    let mut stopping = server.stopping.subscribe();
    loop {
        let next = async {
            let client = acceptor.accept().await;
            if admission == Admission::Open {
                admit(client, tls.as_ref(), &server).await;
            }
        };
        tokio::select! {
            () = next => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// Waits for a pre-login slot, then spawns the connection's task.
async fn admit(client: Client, tls: Option<&Arc<ReloadableTls>>, server: &Arc<AmqpServer>) {
    let Client {
        stream,
        peer,
        local,
        via,
    } = client;
    let id = server.next_connection_id();
    let facts = ConnectionInfo {
        via,
        ..ConnectionInfo::new(id, peer, local, wall_clock_ms())
    };
    let span = error_span!("connection", connection_id = id.0, %peer);
    let peer = Peer {
        address: peer.ip(),
        tls_bytes: stream.tls_bytes() + tls.map_or(0, |_| TLS_SESSION_MEMORY),
    };
    let (handshake, stream) = HandshakeGuard::begin(server, id, peer, stream).await;
    match tls {
        None => server
            .tasks
            .spawn(connection::serve(facts, stream, handshake).instrument(span)),
        Some(tls) => server
            .tasks
            .spawn(serve_tls(facts, stream, Arc::clone(tls), handshake).instrument(span)),
    };
}

/// Performs the TLS handshake and serves the connection.
async fn serve_tls(
    facts: ConnectionInfo,
    stream: HandshakeStream,
    tls: Arc<ReloadableTls>,
    handshake: HandshakeGuard,
) {
    let mut stopping = handshake.server().stopping.subscribe();
    let accepted = tokio::select! {
        accepted = timeout(Duration::from_millis(HANDSHAKE_MILLIS), tls.accept(stream)) => accepted,
        _ = stopping.wait_for(|stopping| *stopping) => return,
    };
    match accepted {
        Ok(Ok(stream)) => {
            let facts = ConnectionInfo {
                tls: TlsInfo::of(stream.state(), tls.login_from()),
                ..facts
            };
            connection::serve(facts, stream, handshake).await;
        }
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionAborted => {
            debug!(%error, "the connection ended during the TLS handshake")
        }
        Ok(Err(error)) => tls.log_failure(facts.peer.ip(), Some(&error)),
        Err(_) => tls.log_failure(facts.peer.ip(), None),
    }
}

/// Holds a connection's pre-login slot until it opens a virtual host. Dropping the guard frees the
/// slot.
pub(crate) struct HandshakeGuard {
    server: Arc<AmqpServer>,
    /// Time of acceptance. TLS handshake and login together may take [`HANDSHAKE_MILLIS`].
    pub(crate) accepted: warren_model::Instant,
    /// The slot in [`AmqpServer::handshakes`]. `None` for a connection of the node itself.
    place: Option<(ConnectionId, Arc<Handshake>)>,
}

impl HandshakeGuard {
    /// Takes a pre-login slot for a client, and applies the pre-login limits to its socket.
    async fn begin(
        server: &Arc<AmqpServer>,
        connection: ConnectionId,
        peer: Peer,
        stream: ClientSocket,
    ) -> (Self, HandshakeStream) {
        let handshakes = &server.handshakes;
        let handshake = handshakes.begin(connection, peer, &server.metrics).await;
        let free = server.alarms.budget.usage(Class::Tasks).free;
        handshakes.limit_memory(free, &server.metrics);
        let stream = HandshakeStream::new(stream, Arc::clone(&handshake));
        let place = Some((connection, handshake));
        (
            Self {
                server: Arc::clone(server),
                accepted: server.now(),
                place,
            },
            stream,
        )
    }

    /// Creates the guard of a connection that the node makes to itself.
    pub(crate) fn inside(server: &Arc<AmqpServer>) -> Self {
        Self {
            server: Arc::clone(server),
            accepted: server.now(),
            place: None,
        }
    }

    /// Ready once this connection has been evicted from its slot and must close.
    pub(crate) fn poll_shed(&self, context: &Context<'_>) -> Poll<()> {
        self.place
            .as_ref()
            .map_or(Poll::Pending, |(_, handshake)| handshake.poll_shed(context))
    }

    /// Returns the server that the client connects to.
    pub(crate) fn server(&self) -> &Arc<AmqpServer> {
        &self.server
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        if let Some((connection, handshake)) = &self.place {
            self.server.handshakes.end(*connection, handshake);
        }
    }
}
