//! Connections of the node to itself.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::io::{DuplexStream, duplex};
use tracing::{Instrument, error_span};
use warren_core::ConnectionId;

use crate::authentication::Authenticated;
use crate::clock::wall_clock_ms;
use crate::limits::INTERNAL_CLIENT_PIPE_BYTES;
use crate::network::amqp_listener::HandshakeGuard;
use crate::network::connection;
use crate::node::Shared;
use crate::observability::statistics::connection::ConnectionInfo;

/// Connects a pipe. The broker serves its end like the socket of a client that has logged in as `user`. `peer`: the address of
/// the client on whose behalf the node connects.
pub(crate) fn connect_inside(
    shared: &Arc<Shared>,
    user: Authenticated,
    peer: SocketAddr,
) -> (DuplexStream, ConnectionId) {
    let handshake = HandshakeGuard::inside(shared);
    let (ours, theirs) = duplex(INTERNAL_CLIENT_PIPE_BYTES);
    let local: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
    let id = ConnectionId(shared.last_connection.fetch_add(1, Ordering::Relaxed) + 1);
    let facts = ConnectionInfo {
        inside: Some(user),
        ..ConnectionInfo::new(id, peer, local, wall_clock_ms())
    };
    let span = error_span!("connection", connection_id = id.0, %peer);
    shared
        .tasks
        .spawn(connection::serve(facts, theirs, handshake).instrument(span));
    (ours, id)
}
