//! Sockets: ports, AMQP connections, the HTTP server and TLS.

pub(crate) mod acceptor;
pub(crate) mod amqp_listener;
pub(crate) mod buffers;
pub(crate) mod client;
pub(crate) mod client_stream;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod handshakes;
pub(crate) mod http;
pub mod https_client;
pub(crate) mod local_user;
pub(crate) mod node_handshakes;
pub(crate) mod peer;
pub(crate) mod ports;
mod proxy_protocol;
pub(crate) mod relay;
pub(crate) mod socket;
pub(crate) mod tls;
