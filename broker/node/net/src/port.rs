//! The protocols of the node's ports, and their listening sockets.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};

use rustix::net::sockopt::set_ipv6_v6only;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket};
use tracing::info;

use crate::limits::LISTEN_BACKLOG;

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// AMQP 0-9-1.
    Amqp,
    /// AMQP 0-9-1 over TLS.
    Amqps,
    /// HTTP with probes and metrics.
    Metrics,
    /// Like `Metrics`, over TLS.
    MetricsHttps,
    /// HTTP with the management API.
    Management,
    /// Like `Management`, over TLS.
    ManagementHttps,
}

/// An address that the node listens on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListeningPort {
    /// The protocol, by RabbitMQ's name.
    pub protocol: String,
    /// The bound address, with the actual port number if 0 was configured.
    pub address: SocketAddr,
}

impl ListeningPort {
    /// Returns whether clients connect with TLS.
    pub fn has_tls(&self) -> bool {
        self.protocol.ends_with("/ssl") || self.protocol.starts_with("https")
    }
}

impl Service {
    /// Returns RabbitMQ's name of the protocol.
    pub fn protocol(self) -> &'static str {
        match self {
            Self::Amqp => "amqp",
            Self::Amqps => "amqp/ssl",
            Self::Metrics => "http/prometheus",
            Self::MetricsHttps => "https/prometheus",
            Self::Management => "http",
            Self::ManagementHttps => "https",
        }
    }

    /// Returns whether the port serves probes and metrics, with or without TLS.
    pub fn is_metrics(self) -> bool {
        matches!(self, Self::Metrics | Self::MetricsHttps)
    }
}

/// Binds all addresses. An IPv6 loopback address that the host does not have is skipped, because it
/// is in the defaults.
///
/// # Errors
/// Fails if any other address can't be bound, or if the IPv6 loopback address fails and is first in the list.
/// The error names the address and suggests a fix.
pub fn bind(addresses: &[SocketAddr]) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in addresses {
        match listen(*address) {
            Ok(listener) => listeners.push(listener),
            Err(error)
                if address.is_ipv6() && address.ip().is_loopback() && !listeners.is_empty() =>
            {
                info!(%address, %error, "this host has no IPv6 loopback address; not listening on it");
            }
            Err(error) => return Err(cannot_listen(*address, error)),
        }
    }
    Ok(listeners)
}

/// Listens like [`TcpListener::bind`] with a longer backlog. The standard backlog of 128 overflows
/// when all clients reconnect at once.
fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    bind_socket(address)?.listen(LISTEN_BACKLOG)
}

/// Binds an address without listening, so the kernel still refuses connections. `[::]` includes all
/// IPv4 addresses.
///
/// # Errors
/// Fails if the socket can't be created, configured or bound, for example because the port is in use.
pub fn bind_socket(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        match TcpSocket::new_v6() {
            // The kernel has no IPv6.
            Err(_) if address.ip().is_unspecified() => {
                return bind_socket((Ipv4Addr::UNSPECIFIED, address.port()).into());
            }
            socket => socket?,
        }
    };
    if address.is_ipv6() && address.ip().is_unspecified() {
        set_ipv6_v6only(&socket, false)?;
    }
    // Connections of the previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Adds the address and a suggested fix to a bind error.
pub fn cannot_listen(address: SocketAddr, error: std::io::Error) -> anyhow::Error {
    let advice = match error.kind() {
        ErrorKind::AddrInUse => {
            "another process is using this port; stop that process or configure another port"
        }
        ErrorKind::PermissionDenied => {
            "this process may not use ports below 1024; configure another port"
        }
        ErrorKind::AddrNotAvailable => {
            "this host does not have that address; configure one of its addresses, or 0.0.0.0 for all of them"
        }
        _ => "configure another address",
    };
    anyhow::Error::new(error).context(format!("cannot listen on {address}: {advice}"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    /// More than the standard backlog of 128, and less than the limit of open files.
    const CLIENTS: usize = 400;

    /// The test accepts no connection, so a client beyond the backlog would time out.
    #[tokio::test]
    async fn clients_that_connect_at_once_wait_in_the_backlog() {
        let backlog: usize = std::fs::read_to_string("/proc/sys/net/core/somaxconn")
            .unwrap()
            .trim()
            .parse()
            .unwrap();
        let listener = listen("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.local_addr().unwrap();
        let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(10)).unwrap();
        let clients: Vec<TcpStream> = (0..CLIENTS.min(backlog)).map(connect).collect();
        assert!(!clients.is_empty());
    }
}
