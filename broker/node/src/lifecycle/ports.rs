//! The node's listening ports. They are bound first, so that an unusable address is reported
//! immediately, and served after recovery.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use futures::future::join_all;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tracing::warn;
use warren_auth::local_access::refuse_other_clients;
use warren_cluster::Forwarder;
use warren_config::{AcceptConfig, Config, Network};
use warren_net::acceptor::Acceptor;
use warren_net::client::ClientSenders;
use warren_net::http::host;
use warren_net::http::server::HttpServer;
use warren_net::port::{ListeningPort, Service, bind};
use warren_net::tls::ReloadableTls;
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_server::{Admission, AmqpServer};
use warren_telemetry::metrics::Metrics;

/// Ports that are bound and waiting for their servers to start.
pub(super) struct Ports {
    ports: Vec<Port>,
    addresses: Vec<(Service, SocketAddr)>,
    /// Whether the management HTTP port serves only local CLI commands.
    is_management_closed: bool,
    /// Passes connections forwarded by other nodes to these ports' servers.
    pub(super) clients: ClientSenders,
}

struct Port {
    service: Service,
    acceptor: Acceptor,
}

/// The TLS settings of the ports. `None` without TLS ports, which the configuration check ensures.
#[derive(Clone, Default)]
pub(super) struct PortsTls {
    pub(super) amqps: Option<Arc<ReloadableTls>>,
    pub(super) https: Option<Arc<ReloadableTls>>,
}

impl PortsTls {
    /// Returns the TLS settings for a port, or `None` if it is plaintext.
    fn of(&self, service: Service) -> Option<Arc<ReloadableTls>> {
        match service {
            Service::Amqps => self.amqps.clone(),
            Service::MetricsHttps | Service::ManagementHttps => self.https.clone(),
            Service::Amqp | Service::Metrics | Service::Management => None,
        }
    }
}

/// The tasks that serve the ports.
#[derive(Default)]
pub(super) struct Servers {
    /// AMQP listeners. They end when the node stops.
    pub(super) amqp: Vec<JoinHandle<()>>,
    /// HTTP servers. They respond until [`HttpServer::stop`].
    pub(super) http: Vec<HttpServer>,
}

impl Ports {
    /// Binds all addresses of the configuration.
    ///
    /// # Errors
    /// An address cannot be bound.
    pub(super) fn bind(config: &Config, metrics: &Metrics) -> anyhow::Result<Self> {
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
            (Service::Metrics, Vec::from_iter(listeners.metrics)),
            (Service::MetricsHttps, listeners.metrics_https.clone()),
            (Service::Management, vec![listeners.management_address()]),
            (Service::ManagementHttps, listeners.management_https.clone()),
        ];
        let mut bound = Self {
            ports: Vec::new(),
            addresses: Vec::new(),
            is_management_closed: listeners.management.is_none(),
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
            // No rate limit here, or a connection flood could block Kubernetes probes. This is safe
            // because the server always makes a slot for a new connection, and plaintext
            // connections are cheap.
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
    pub(super) fn addresses(&self, service: Service) -> Vec<SocketAddr> {
        self.addresses
            .iter()
            .filter(|(other, _)| *other == service)
            .map(|(_, address)| *address)
            .collect()
    }

    /// Returns all bound addresses.
    pub(super) fn listening(&self) -> Vec<ListeningPort> {
        self.addresses
            .iter()
            .map(|(service, address)| ListeningPort {
                protocol: service.protocol().to_owned(),
                address: *address,
            })
            .collect()
    }

    /// Starts the servers of probes and metrics.
    pub(super) fn serve_metrics(&mut self, tls: &PortsTls, router: &Router) -> Vec<HttpServer> {
        let router = host::refuse_web_pages(router.clone());
        let ports = self.ports.extract_if(.., |port| port.service.is_metrics());
        ports
            .map(|Port { service, acceptor }| {
                HttpServer::start(
                    acceptor,
                    tls.of(service),
                    router.clone(),
                    None,
                    memory_limit(),
                )
            })
            .collect()
    }

    /// Forwards clients on all non-metrics ports to the leader. Dropping the future stops
    /// forwarding but leaves the ports open.
    pub(super) async fn forward(&mut self, forwarder: &Forwarder) -> ! {
        let ports = self.ports.iter_mut();
        join_all(ports.map(async |Port { service, acceptor }| {
            loop {
                forwarder.forward(*service, acceptor.accept_direct().await);
            }
        }))
        .await;
        pending().await
    }

    /// Starts the AMQP and management servers.
    pub(super) fn serve(
        &mut self,
        tls: &PortsTls,
        amqp: &Arc<AmqpServer>,
        admission: Admission,
        management: &Router,
    ) -> Servers {
        let mut servers = Servers::default();
        for Port { service, acceptor } in self.ports.drain(..) {
            let tls = tls.of(service);
            if matches!(service, Service::Amqp | Service::Amqps) {
                let listening = warren_server::listen(acceptor, tls, Arc::clone(amqp), admission);
                servers.amqp.push(tokio::spawn(listening));
            } else {
                let lease = Some(amqp.lease.clone());
                let mut router = management.clone();
                if service == Service::Management && self.is_management_closed {
                    router = refuse_other_clients(router, Arc::clone(&amqp.authentication));
                }
                let server = HttpServer::start(acceptor, tls, router, lease, memory_limit());
                servers.http.push(server);
            }
        }
        servers
    }
}

/// Returns the process's memory limit. Errors are ignored here because the memory monitor reports
/// them and aborts startup.
fn memory_limit() -> u64 {
    process_memory_limit().unwrap_or(u64::MAX)
}
