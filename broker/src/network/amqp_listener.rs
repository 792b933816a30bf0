//! Accepts AMQP connections and starts a task for each.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::timeout;
use tracing::{Instrument, debug, error_span};
use warren_core::ConnectionId;
use warren_core::limits::HANDSHAKE_MILLIS;

use crate::clock::wall_clock_ms;
use crate::network::connection;
use crate::network::tls::ReloadableTls;
use crate::node::Shared;
use crate::observability::statistics::connection::{ConnectionInfo, TlsInfo};

use crate::network::acceptor::Acceptor;
use crate::network::client::{Client, ClientSocket};
use crate::network::handshakes::{Handshake, HandshakeStream};

/// Accepts connections until the node stops. `tls`: `None` for a port without TLS.
pub(crate) async fn listen(
    mut acceptor: Acceptor,
    tls: Option<Arc<ReloadableTls>>,
    shared: Arc<Shared>,
) {
    let mut stopping = shared.stopping();
    loop {
        let next = async {
            let client = acceptor.accept().await;
            // The clients of a demoted broker then try their next address.
            if shared.demotion.is_none() {
                admit(client, tls.as_ref(), &shared).await;
            }
        };
        tokio::select! {
            () = next => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}

/// Starts the connection's task when fewer than [`HANDSHAKES`] connections are before their login.
async fn admit(client: Client, tls: Option<&Arc<ReloadableTls>>, shared: &Arc<Shared>) {
    let Client {
        stream,
        peer,
        local,
        via,
    } = client;
    let id = ConnectionId(shared.last_connection.fetch_add(1, Ordering::Relaxed) + 1);
    let facts = ConnectionInfo {
        via,
        ..ConnectionInfo::new(id, peer, local, wall_clock_ms())
    };
    let span = error_span!("connection", connection_id = id.0, %peer);
    let (handshake, stream) = HandshakeGuard::begin(shared, id, stream).await;
    match tls {
        None => shared
            .tasks
            .spawn(connection::serve(facts, stream, handshake).instrument(span)),
        Some(tls) => shared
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
    let mut stopping = handshake.node().stopping();
    let accepted = tokio::select! {
        accepted = timeout(Duration::from_millis(HANDSHAKE_MILLIS), tls.acceptor().accept(stream)) => accepted,
        _ = stopping.wait_for(|stopping| *stopping) => return,
    };
    match accepted {
        // The TLS stream is large, and most connections have none.
        Ok(Ok(stream)) => {
            let facts = ConnectionInfo {
                tls: TlsInfo::of(stream.get_ref().1, tls.login_from()),
                ..facts
            };
            connection::serve(facts, Box::new(stream), handshake).await;
        }
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionAborted => {
            debug!(%error, "the connection ended during the TLS handshake")
        }
        Ok(Err(error)) => tls.log_failure(facts.peer.ip(), Some(&error)),
        Err(_) => tls.log_failure(facts.peer.ip(), None),
    }
}

/// A connection that has not opened a virtual host. Dropping this value ends its handshake.
pub(crate) struct HandshakeGuard {
    node: Arc<Shared>,
    /// Time of acceptance. TLS handshake and login together may take [`HANDSHAKE_MILLIS`].
    pub(crate) accepted: warren_core::Instant,
    /// The slot in `Shared::handshakes`. `None` for a connection of the node itself.
    place: Option<(ConnectionId, Arc<Handshake>)>,
}

impl HandshakeGuard {
    /// Begins the handshake of a client, and limits its socket until the login.
    async fn begin(
        shared: &Arc<Shared>,
        connection: ConnectionId,
        stream: ClientSocket,
    ) -> (Self, HandshakeStream) {
        let handshake = shared.handshakes.begin(connection, &shared.metrics).await;
        let stream = HandshakeStream::new(stream, Arc::clone(&handshake));
        let place = Some((connection, handshake));
        (
            Self {
                node: Arc::clone(shared),
                accepted: shared.now(),
                place,
            },
            stream,
        )
    }

    /// Creates the guard of a connection that the node makes to itself.
    pub(crate) fn inside(shared: &Arc<Shared>) -> Self {
        Self {
            node: Arc::clone(shared),
            accepted: shared.now(),
            place: None,
        }
    }

    /// Ready when another connection has replaced this one, which then has to close.
    pub(crate) fn poll_shed(&self, context: &Context<'_>) -> Poll<()> {
        self.place
            .as_ref()
            .map_or(Poll::Pending, |(_, handshake)| handshake.poll_shed(context))
    }

    /// Returns the node that the client connects to.
    pub(crate) fn node(&self) -> &Arc<Shared> {
        &self.node
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        if let Some((connection, handshake)) = &self.place {
            self.node.handshakes.end(*connection, handshake);
        }
    }
}
