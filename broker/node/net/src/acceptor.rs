//! Accepts TCP connections on a port, subject to its rate limits.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::{debug, warn};
use warren_config::{AcceptConfig, Network};
use warren_resources::throttling::rate_limiter::{KeyedRateLimiter, Rate};
use warren_resources::throttling::source_network;
use warren_telemetry::metrics::Metrics;

use crate::client::Client;
use crate::limits::{ACCEPT_BURST, ACCEPT_BURST_OF_SOURCE, ACCEPT_SOURCES};
use crate::proxy_protocol::{Proxied, Proxies};

/// The minimum time between two warnings about dropped connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Accepts connections on one port.
///
/// Over the port's rate limit, connections wait in the kernel's accept queue. Over the per-source
/// rate limit, a connection is closed immediately and doesn't count against the port's. Forwarded
/// connections have already passed the forwarding node's limits.
pub struct Acceptor {
    listener: LimitedListener,
    /// Connections forwarded by other nodes, or `None` if another port of the same service takes
    /// them.
    forwarded: Option<mpsc::Receiver<Client>>,
}

/// Accepts the clients that connect to this node.
struct LimitedListener {
    listener: TcpListener,
    /// `None`: the port has no rate limits.
    limits: Option<AcceptLimits>,
    proxies: Proxies,
    last_warning: Option<Instant>,
    metrics: Metrics,
}

/// The rate limits of a port.
struct AcceptLimits {
    rate: Rate,
    /// See [`Rate::next_event_at`].
    used_until: Instant,
    sources: SourceLimits,
}

/// The rate limits of source addresses.
struct SourceLimits {
    limiter: KeyedRateLimiter<IpAddr>,
    /// Networks without limits.
    unlimited: Vec<Network>,
}

impl Acceptor {
    /// Creates an acceptor that enforces the per-port and per-source rate limits in `config`.
    pub fn new(listener: TcpListener, config: &AcceptConfig, metrics: Metrics) -> Self {
        metrics.accepting.per_second.set(config.per_second.into());
        let limits = AcceptLimits {
            rate: Rate::new(config.per_second, ACCEPT_BURST),
            used_until: Instant::now(),
            sources: SourceLimits::new(config),
        };
        Self::with_limits(listener, Some(limits), metrics)
    }

    /// Creates an acceptor without rate limits. The server behind it has to limit the cost of a
    /// connection.
    pub fn unlimited(listener: TcpListener, metrics: Metrics) -> Self {
        Self::with_limits(listener, None, metrics)
    }

    fn with_limits(listener: TcpListener, limits: Option<AcceptLimits>, metrics: Metrics) -> Self {
        let listener = LimitedListener {
            listener,
            limits,
            proxies: Proxies::default(),
            last_warning: None,
            metrics,
        };
        Self {
            listener,
            forwarded: None,
        }
    }

    /// Expects a header of the PROXY protocol on connections from these networks.
    pub fn with_proxies(mut self, networks: &[Network]) -> Self {
        self.listener.proxies = Proxies::new(networks);
        self
    }

    /// Accepts forwarded connections, too.
    pub fn with_forwarded(self, forwarded: Option<mpsc::Receiver<Client>>) -> Self {
        Self { forwarded, ..self }
    }

    /// Waits for the next connection. This method is cancel safe.
    pub async fn accept(&mut self) -> Client {
        let Self {
            listener,
            forwarded: Some(forwarded),
        } = self
        else {
            return self.accept_direct().await;
        };
        tokio::select! {
            client = listener.accept() => client,
            Some(client) = forwarded.recv() => client,
        }
    }

    /// Waits for the next connection to this node. This method is cancel safe.
    pub async fn accept_direct(&mut self) -> Client {
        self.listener.accept().await
    }
}

impl LimitedListener {
    async fn accept(&mut self) -> Client {
        loop {
            let client = tokio::select! {
                // Complete headers come first, so that they cannot pile up.
                biased;
                Some(proxied) = self.proxies.next() => self.admit_proxied(proxied),
                accepted = accept_at_rate(&self.listener, self.limits.as_ref()) => self.admit(accepted),
            };
            if let Some(client) = client {
                return client;
            }
        }
    }

    /// Admits a new connection. Returns `None` if it was refused or is waiting for a PROXY protocol
    /// header.
    fn admit(&mut self, (stream, peer): (TcpStream, SocketAddr)) -> Option<Client> {
        if !self.proxies.contains(peer.ip()) {
            return self.admit_client(stream, peer);
        }
        if self.proxies.add(stream, peer) {
            self.metrics.accepting.shed.inc();
        }
        None
    }

    fn admit_proxied(&mut self, proxied: Proxied) -> Option<Client> {
        let peer = proxied
            .client
            .inspect_err(|error| self.record_invalid_header(proxied.proxy, error));
        self.admit_client(proxied.stream, peer.ok()?)
    }

    fn admit_client(&mut self, stream: TcpStream, peer: SocketAddr) -> Option<Client> {
        let limits = self.limits.as_mut();
        if limits.is_some_and(|limits| !limits.admit(peer, Instant::now())) {
            self.record_refusal(peer);
            return None;
        }
        Client::direct(stream, peer)
            .inspect_err(
                |error| debug!(%peer, %error, "the client closed the connection immediately"),
            )
            .ok()
    }

    fn record_refusal(&mut self, peer: SocketAddr) {
        self.metrics.accepting.refused_by_rate.inc();
        debug!(%peer, "connection closed: its source address exceeds accept.per_second_and_source");
        if self.is_warning_due() {
            warn!(
                %peer,
                "a source address has exceeded accept.per_second_and_source; closing its excess connections"
            );
        }
    }

    fn record_invalid_header(&mut self, peer: SocketAddr, error: &io::Error) {
        // Load balancer health checks connect and close without a header, so don't warn about them.
        if !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::TimedOut) {
            return debug!(%peer, %error, "the proxy closed the connection before sending the PROXY protocol header");
        }
        self.metrics.accepting.without_proxy_header.inc();
        if self.is_warning_due() {
            warn!(
                %peer,
                %error,
                "connection closed: its PROXY protocol header is invalid or missing. Enable the protocol in the load balancer, or remove the address from accept.proxy_sources"
            );
        }
    }

    fn is_warning_due(&mut self) -> bool {
        let is_due = self
            .last_warning
            .is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.last_warning = Some(Instant::now());
        }
        is_due
    }
}

/// Accepts the next connection that the rate of the port allows.
async fn accept_at_rate(
    listener: &TcpListener,
    limits: Option<&AcceptLimits>,
) -> (TcpStream, SocketAddr) {
    let next = limits.map(|limits| limits.rate.next_event_at(limits.used_until));
    // Skip the timer if possible: even an expired one takes a millisecond.
    if let Some(next) = next.filter(|next| *next > Instant::now()) {
        sleep_until(next).await;
    }
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                // The process is probably out of file descriptors. Closing connections frees some.
                warn!(%error, "cannot accept a connection");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

impl AcceptLimits {
    /// Returns whether a connection is accepted, and counts it if so.
    fn admit(&mut self, peer: SocketAddr, now: Instant) -> bool {
        let is_admitted = self.sources.admit(peer.ip(), now);
        if is_admitted {
            self.used_until = self.rate.after_event(self.used_until, now);
        }
        is_admitted
    }
}

impl SourceLimits {
    fn new(config: &AcceptConfig) -> Self {
        let rate = Rate::new(config.per_second_and_source, ACCEPT_BURST_OF_SOURCE);
        Self {
            limiter: KeyedRateLimiter::new(rate, ACCEPT_SOURCES),
            unlimited: config.unlimited_sources.clone(),
        }
    }

    fn admit(&mut self, peer: IpAddr, now: Instant) -> bool {
        let peer = peer.to_canonical();
        self.unlimited.iter().any(|network| network.contains(peer))
            || self.limiter.admit(source_network(peer), now)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    fn limits(per_second: u32) -> SourceLimits {
        SourceLimits::new(&AcceptConfig {
            per_second_and_source: per_second,
            ..AcceptConfig::default()
        })
    }

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    /// Returns how many of `tries` simultaneous connections are admitted.
    fn admitted(limits: &mut SourceLimits, peer: &str, tries: u32, now: Instant) -> u32 {
        (0..tries)
            .map(|_| u32::from(limits.admit(address(peer), now)))
            .sum()
    }

    #[test]
    fn source_is_limited_to_its_burst_and_then_to_its_rate() {
        let mut limits = limits(20);
        let start = Instant::now();
        let burst = ACCEPT_BURST_OF_SOURCE;
        assert_eq!(admitted(&mut limits, "192.0.2.1", burst, start), burst);
        assert_eq!(admitted(&mut limits, "192.0.2.1", 1, start), 0);
        assert_eq!(admitted(&mut limits, "192.0.2.2", 1, start), 1);
        let second = Duration::from_secs(1);
        assert_eq!(admitted(&mut limits, "192.0.2.1", 100, start + second), 20);
        assert_eq!(
            admitted(&mut limits, "192.0.2.1", 100, start + 2 * second),
            20,
            "refused connections do not use up the rate"
        );
        let rested = start + 2 * second + Duration::from_secs(u64::from(burst / 20));
        assert_eq!(admitted(&mut limits, "192.0.2.1", 2 * burst, rested), burst);
    }

    #[tokio::test(start_paused = true)]
    async fn acceptor_applies_the_rates_of_its_port_and_of_a_source() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = listener.local_addr().expect("an address");
        let config = AcceptConfig {
            unlimited_sources: Vec::new(),
            ..AcceptConfig::default()
        };
        let metrics = Metrics::new().expect("names differ");
        let mut acceptor = Acceptor::new(listener, &config, metrics);
        let minute = Duration::from_secs(60);
        let begin = Instant::now();
        let limits = acceptor.listener.limits.as_mut().expect("limited");
        limits.used_until = begin + minute;
        let first = TcpStream::connect(server).await.expect("connected");
        acceptor.accept().await;
        assert!(begin.elapsed() > minute / 2, "{:?}", begin.elapsed());
        let limits = acceptor.listener.limits.as_mut().expect("limited");
        while limits.sources.admit(server.ip(), begin + 60 * minute) {}
        let mut second = TcpStream::connect(server).await.expect("connected");
        tokio::select! {
            _ = acceptor.accept() => panic!("the source has used up its rate"),
            read = second.read_u8() => assert!(read.is_err(), "closed"),
        }
        drop(first);
    }

    #[tokio::test]
    async fn proxied_client_beyond_its_rate_does_not_use_the_rate_of_the_port() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let server = listener.local_addr().expect("an address");
        let metrics = Metrics::new().expect("names differ");
        let mut listener = Acceptor::new(listener, &AcceptConfig::default(), metrics)
            .with_proxies(&["127.0.0.1".parse().expect("a network")])
            .listener;
        let limits = listener.limits.as_mut().expect("limited");
        let used_until = limits.used_until;
        let later = Instant::now() + Duration::from_secs(3_600);
        while limits.sources.admit(address("192.0.2.1"), later) {}

        let mut proxy = TcpStream::connect(server).await.expect("connected");
        let header = b"PROXY TCP4 192.0.2.1 192.0.2.9 1 2\r\n";
        proxy.write_all(header).await.expect("sent");
        tokio::select! {
            _ = listener.accept() => panic!("the source has used up its rate"),
            read = proxy.read_u8() => assert!(read.is_err(), "closed"),
        }
        assert_eq!(listener.limits.expect("limited").used_until, used_until);
    }

    #[test]
    fn source_is_an_ipv4_address_or_an_ipv6_network_of_64_bits() {
        let mut limits = limits(1);
        let start = Instant::now();
        for (peers, others) in [
            (["192.0.2.1", "::ffff:192.0.2.1"], "192.0.2.2"),
            (
                ["2001:db8::1", "2001:db8::ffff:ffff:ffff:ffff"],
                "2001:db8:0:1::1",
            ),
        ] {
            assert_eq!(
                admitted(&mut limits, peers[0], 2_000, start),
                ACCEPT_BURST_OF_SOURCE
            );
            assert_eq!(admitted(&mut limits, peers[1], 1, start), 0, "{peers:?}");
            assert_eq!(admitted(&mut limits, others, 1, start), 1, "{others}");
        }
    }

    #[test]
    fn loopback_addresses_are_not_limited_by_default() {
        let mut limits = limits(1);
        let start = Instant::now();
        for peer in ["127.0.0.1", "127.1.2.3", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(admitted(&mut limits, peer, 5_000, start), 5_000, "{peer}");
        }
        let mut strict = SourceLimits::new(&AcceptConfig {
            unlimited_sources: Vec::new(),
            ..AcceptConfig::default()
        });
        assert_eq!(
            admitted(&mut strict, "127.0.0.1", 5_000, start),
            ACCEPT_BURST_OF_SOURCE
        );
    }

    #[test]
    fn remembered_sources_are_bounded_and_the_oldest_is_evicted() {
        let mut limits = limits(1);
        let start = Instant::now();
        assert_eq!(
            admitted(&mut limits, "192.0.2.1", 2_000, start),
            ACCEPT_BURST_OF_SOURCE
        );
        let peer = |number: usize| IpAddr::from(u32::try_from(number).expect("few").to_be_bytes());
        for number in 0..3 * ACCEPT_SOURCES {
            assert!(limits.admit(peer(number + (10 << 24)), start));
        }
        assert!(limits.admit(address("192.0.2.1"), start));
    }
}
