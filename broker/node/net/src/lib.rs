//! The transport layer: accepting clients, pre-login limits, TLS and the HTTP server.

pub mod acceptor;
pub mod client;
pub mod client_id;
pub mod client_stream;
mod client_tcp;
mod evictable;
pub mod handshakes;
pub mod http;
pub mod limited_socket;
pub mod limits;
pub mod node_handshakes;
pub mod node_stream;
pub mod port;
mod proxy_protocol;
pub mod relay;
pub mod socket_memory;
pub mod stalled_clients;
pub mod tls;
