//! In-process AMQP connections, for features such as shovels and the management API.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use tokio::io::{DuplexStream, duplex};
use tracing::{Instrument, error_span};
use warren_auth::Authenticated;
use warren_engine::connections::info::ConnectionInfo;
use warren_model::ConnectionId;
use warren_platform::wall_clock::wall_clock_ms;

use super::AmqpServer;
use crate::connection;
use crate::limits::INTERNAL_CLIENT_PIPE_BYTES;
use crate::listener::HandshakeGuard;

/// Opens an in-process connection, which the broker treats like a client logged in as `user`.
/// `peer` is the address of the client on whose behalf it is opened.
pub fn connect_inside(
    server: &Arc<AmqpServer>,
    user: Authenticated,
    peer: SocketAddr,
) -> (DuplexStream, ConnectionId) {
    connect(server, user, peer, false)
}

/// Like [`connect_inside`], for a client that moves messages by acknowledging one for each that it
/// publishes. It may use the whole reserve of a full virtual host. Its messages go to the queue it
/// declared last, and keep their exchange and routing key.
pub fn connect_mover(
    server: &Arc<AmqpServer>,
    user: Authenticated,
    peer: SocketAddr,
) -> (DuplexStream, ConnectionId) {
    connect(server, user, peer, true)
}

fn connect(
    server: &Arc<AmqpServer>,
    user: Authenticated,
    peer: SocketAddr,
    is_mover: bool,
) -> (DuplexStream, ConnectionId) {
    let handshake = HandshakeGuard::inside(server);
    let (ours, theirs) = duplex(INTERNAL_CLIENT_PIPE_BYTES);
    let local: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
    let id = server.next_connection_id();
    let facts = ConnectionInfo {
        inside: Some(user),
        is_mover,
        ..ConnectionInfo::new(id, peer, local, wall_clock_ms())
    };
    let span = error_span!("connection", connection_id = id.0, %peer);
    server
        .tasks
        .spawn(connection::serve(facts, theirs, handshake).instrument(span));
    (ours, id)
}
