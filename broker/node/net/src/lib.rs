//! The transport layer: accepting clients, pre-login limits, TLS and the HTTP server.

pub(crate) mod acceptor;
pub(crate) mod client;
pub mod client_id;
pub(crate) mod client_stream;
mod client_tcp;
mod evictable;
pub(crate) mod handshakes;
pub mod http;
pub(crate) mod limited_socket;
pub(crate) mod node_handshakes;
pub(crate) mod node_stream;
pub mod port;
mod proxy_protocol;
pub(crate) mod relay;
pub(crate) mod socket_memory;
pub(crate) mod stalled_clients;
pub mod tls;
