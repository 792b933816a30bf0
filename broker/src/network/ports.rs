//! The node's ports. The node binds them before any other step, so that it reports an unusable
//! address at once, and serves them after recovery.

use std::future::pending;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use futures::future::join_all;
use rustix::net::sockopt::set_ipv6_v6only;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket};
use tokio::task::JoinHandle;
use tracing::{info, warn};

use crate::cluster::Forwarder;
use crate::config::{AcceptConfig, Config, ManagementConfig, Network};
use crate::limits::LISTEN_BACKLOG;
use crate::management;
use crate::network::acceptor::Acceptor;
use crate::network::amqp_listener;
use crate::network::client::ClientSenders;
use crate::network::http::host;
use crate::network::http::server::HttpServer;
use crate::network::tls::ReloadableTls;
use crate::node::Shared;
use crate::observability::metrics::Metrics;

/// The ports of a node. Each one waits for its server.
pub(crate) struct Ports {
    ports: Vec<Port>,
    addresses: Vec<(Service, SocketAddr)>,
    /// Connects other nodes with the servers of these ports.
    pub(crate) clients: ClientSenders,
}

struct Port {
    service: Service,
    acceptor: Acceptor,
}

/// The TLS settings of the ports. `None` without TLS ports, which the configuration check ensures.
#[derive(Clone, Default)]
pub(crate) struct PortsTls {
    pub(crate) amqps: Option<Arc<ReloadableTls>>,
    pub(crate) https: Option<Arc<ReloadableTls>>,
}

impl PortsTls {
    /// Returns the settings for a port. `None`: it has no TLS.
    fn of(&self, service: Service) -> Option<Arc<ReloadableTls>> {
        match service {
            Service::Amqps => self.amqps.clone(),
            Service::MetricsHttps | Service::ManagementHttps => self.https.clone(),
            Service::Amqp | Service::Metrics | Service::Management => None,
        }
    }
}

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Service {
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
#[derive(Debug, Clone)]
pub(crate) struct ListeningPort {
    /// The protocol, by RabbitMQ's name.
    pub(crate) protocol: &'static str,
    /// The address with the actual port number, if the configured one is 0.
    pub(crate) address: SocketAddr,
}

/// The tasks that serve the ports.
pub(crate) struct Servers {
    /// AMQP listeners. They end when the node stops.
    pub(crate) amqp: Vec<JoinHandle<()>>,
    /// HTTP servers. They respond until [`HttpServer::stop`].
    pub(crate) http: Vec<HttpServer>,
}

impl Service {
    /// Returns RabbitMQ's name of the protocol.
    fn protocol(self) -> &'static str {
        match self {
            Self::Amqp => "amqp",
            Self::Amqps => "amqp/ssl",
            Self::Metrics => "http/prometheus",
            Self::MetricsHttps => "https/prometheus",
            Self::Management => "http",
            Self::ManagementHttps => "https",
        }
    }

    fn is_metrics(self) -> bool {
        matches!(self, Self::Metrics | Self::MetricsHttps)
    }
}

impl Ports {
    /// Binds all addresses of the configuration.
    ///
    /// # Errors
    /// An address cannot be bound.
    pub(crate) fn bind(config: &Config, metrics: &Metrics) -> anyhow::Result<Self> {
        if config
            .accept
            .proxy_sources
            .iter()
            .any(Network::is_everything)
        {
            warn!(
                "accept.proxy_sources trusts PROXY protocol headers from all addresses, so a client that reaches the AMQP port directly can forge its address; list only the networks of your load balancers"
            );
        }
        let listeners = &config.listeners;
        let all = [
            (Service::Amqp, listeners.amqp.clone()),
            (Service::Amqps, config.amqps()),
            (Service::Metrics, vec![listeners.metrics]),
            (Service::MetricsHttps, listeners.metrics_https.clone()),
            (Service::Management, vec![listeners.management]),
            (Service::ManagementHttps, listeners.management_https.clone()),
        ];
        let mut bound = Self {
            ports: Vec::new(),
            addresses: Vec::new(),
            clients: ClientSenders::default(),
        };
        for (service, addresses) in all {
            for listener in bind(&addresses)? {
                bound.add(service, listener, &config.accept, metrics)?;
            }
        }
        Ok(bound)
    }

    fn add(
        &mut self,
        service: Service,
        listener: TcpListener,
        accept: &AcceptConfig,
        metrics: &Metrics,
    ) -> anyhow::Result<()> {
        let is_first = !self.ports.iter().any(|port| port.service == service);
        self.addresses.push((service, listener.local_addr()?));
        let acceptor = match service {
            // Kubernetes sends its probes to this port, so a flood of connections must not
            // block them. The server always has a slot for a new connection, and a connection
            // without TLS is cheap.
            Service::Metrics => Acceptor::unlimited(listener, metrics.clone()),
            Service::Amqp | Service::Amqps => {
                Acceptor::new(listener, accept, metrics.clone()).with_proxies(&accept.proxy_sources)
            }
            _ => Acceptor::new(listener, accept, metrics.clone()),
        };
        let forwarded = (is_first && !service.is_metrics()).then(|| self.clients.add(service));
        self.ports.push(Port {
            service,
            acceptor: acceptor.with_forwarded(forwarded),
        });
        Ok(())
    }

    /// Returns the addresses of a service with their actual port numbers.
    pub(crate) fn addresses(&self, service: Service) -> Vec<SocketAddr> {
        self.addresses
            .iter()
            .filter(|(other, _)| *other == service)
            .map(|(_, address)| *address)
            .collect()
    }

    /// Returns all bound addresses.
    pub(crate) fn listening(&self) -> Vec<ListeningPort> {
        self.addresses
            .iter()
            .map(|(service, address)| ListeningPort {
                protocol: service.protocol(),
                address: *address,
            })
            .collect()
    }

    /// Starts the servers of probes and metrics.
    pub(crate) fn serve_metrics(&mut self, tls: &PortsTls, router: &Router) -> Vec<HttpServer> {
        let router = host::refuse_web_pages(router.clone());
        let ports = self.ports.extract_if(.., |port| port.service.is_metrics());
        ports
            .map(|Port { service, acceptor }| {
                HttpServer::start(acceptor, tls.of(service), router.clone(), None)
            })
            .collect()
    }

    /// Forwards the clients of all other ports to the leader of the cluster. Drop the future to stop this; the ports stay
    /// open.
    pub(crate) async fn forward(&mut self, forwarder: &Forwarder) -> ! {
        let ports = self.ports.iter_mut();
        join_all(ports.map(async |Port { service, acceptor }| {
            loop {
                forwarder.forward(*service, acceptor.accept_direct().await);
            }
        }))
        .await;
        pending().await
    }

    /// Starts the servers of all other ports.
    pub(crate) fn serve(
        &mut self,
        tls: &PortsTls,
        config: &ManagementConfig,
        shared: &Arc<Shared>,
    ) -> Servers {
        let management = management::router(shared.clone(), config);
        let mut servers = Servers {
            amqp: Vec::new(),
            http: Vec::new(),
        };
        for Port { service, acceptor } in self.ports.drain(..) {
            let tls = tls.of(service);
            if matches!(service, Service::Amqp | Service::Amqps) {
                let listening = amqp_listener::listen(acceptor, tls, shared.clone());
                servers.amqp.push(tokio::spawn(listening));
            } else {
                let lease = shared.cluster.consensus.lease();
                let server = HttpServer::start(acceptor, tls, management.clone(), Some(lease));
                servers.http.push(server);
            }
        }
        servers
    }
}

/// Binds all addresses. An IPv6 loopback address that the host does not have is skipped, because it
/// is in the defaults.
fn bind(addresses: &[SocketAddr]) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in addresses {
        match listen(*address) {
            Ok(listener) => listeners.push(listener),
            Err(error)
                if address.is_ipv6() && address.ip().is_loopback() && !listeners.is_empty() =>
            {
                info!(%address, %error, "this host does not have the IPv6 loopback address; not listening on it");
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

/// Binds an address without listening on it. Until then, the kernel refuses connections. `[::]` includes all IPv4 addresses.
pub(crate) fn bind_socket(address: SocketAddr) -> std::io::Result<TcpSocket> {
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

/// Adds the address and the remedy to an error.
pub(crate) fn cannot_listen(address: SocketAddr, error: std::io::Error) -> anyhow::Error {
    let advice = match error.kind() {
        ErrorKind::AddrInUse => {
            "another process uses this port; stop that process or configure another port"
        }
        ErrorKind::PermissionDenied => {
            "this process may not use ports below 1024; configure another port"
        }
        ErrorKind::AddrNotAvailable => {
            "this host does not have the address; configure one that it has, or 0.0.0.0 for all"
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
