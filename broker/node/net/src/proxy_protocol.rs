//! HAProxy's PROXY protocol, versions 1 and 2: a load balancer sends the address of its client before
//! the client's bytes.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use proxy_header::{Error, ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use warren_config::Network;

use crate::limits::{PROXY_HEADER_BYTES, PROXY_HEADER_TIMEOUT, PROXY_HEADERS};

/// A port's connections from proxies that haven't sent their header yet.
#[derive(Default)]
pub(super) struct Proxies {
    networks: Vec<Network>,
    waiting: JoinSet<Proxied>,
    /// The tasks of the last [`PROXY_HEADERS`] connections, oldest first.
    recent: VecDeque<AbortHandle>,
}

/// A proxy's connection whose header has been read.
pub(super) struct Proxied {
    pub(super) stream: TcpStream,
    pub(super) proxy: SocketAddr,
    /// The client's address, or the reason why the header is unusable.
    pub(super) client: io::Result<SocketAddr>,
}

impl Proxies {
    pub(super) fn new(networks: &[Network]) -> Self {
        Self {
            networks: networks.to_vec(),
            ..Self::default()
        }
    }

    /// Returns whether connections from this address begin with a header.
    pub(super) fn contains(&self, peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        self.networks.iter().any(|network| network.contains(peer))
    }

    /// Starts reading a connection's header. Returns true if this evicted a connection that was
    /// still waiting after [`PROXY_HEADERS`] newer ones, which keeps idle connections from locking
    /// out a proxy.
    pub(super) fn add(&mut self, mut stream: TcpStream, proxy: SocketAddr) -> bool {
        let task = self.waiting.spawn(async move {
            let header = timeout(PROXY_HEADER_TIMEOUT, read_header(&mut stream))
                .await
                .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
            let client = header.map(|source| client_address(source, proxy));
            Proxied {
                stream,
                proxy,
                client,
            }
        });
        self.recent.push_back(task);
        if self.recent.len() <= PROXY_HEADERS {
            return false;
        }
        // The oldest entry may already have finished, in which case nothing is evicted.
        match self.recent.pop_front() {
            Some(oldest) if !oldest.is_finished() => {
                oldest.abort();
                true
            }
            _ => false,
        }
    }

    /// Waits for the next header. `None`: no connection is waiting. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<Proxied> {
        loop {
            if let Ok(proxied) = self.waiting.join_next().await? {
                return Some(proxied);
            }
        }
    }
}

/// Reads exactly the header. Returns `None` if it carries no address, as in a health check.
async fn read_header(stream: &mut TcpStream) -> io::Result<Option<SocketAddr>> {
    // Don't allocate a buffer until data arrives.
    stream.readable().await?;
    let mut buffer = vec![0; PROXY_HEADER_BYTES];
    let mut consumed = 0;
    while consumed < buffer.len() {
        let end = consumed + stream.peek(&mut buffer[consumed..]).await?;
        match ProxyHeader::parse(&buffer[..end], ParseConfig::default()) {
            Ok((header, len)) if len >= consumed => {
                let source = header.proxied_address().map(|address| address.source);
                stream.read_exact(&mut buffer[consumed..len]).await?;
                return Ok(source);
            }
            Err(Error::BufferTooShort) if end == consumed => {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            Err(Error::BufferTooShort) => {
                consumed += stream.read_exact(&mut buffer[consumed..end]).await?;
            }
            _ => break,
        }
    }
    Err(ErrorKind::InvalidData.into())
}

/// Returns the address that counts for limits and logins.
fn client_address(source: Option<SocketAddr>, proxy: SocketAddr) -> SocketAddr {
    let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
    // Don't let a client on the proxy's host pass as local to this host.
    let source = source.filter(|source| !is_loopback(source) || is_loopback(&proxy));
    source.unwrap_or(proxy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_on_another_machine_cannot_name_a_loopback_address() {
        for (source, proxy, expected) in [
            ("192.0.2.1:5", "10.0.0.1:7", "192.0.2.1:5"),
            ("127.0.0.1:5", "10.0.0.1:7", "10.0.0.1:7"),
            ("[::1]:5", "10.0.0.1:7", "10.0.0.1:7"),
            ("[::ffff:127.0.0.1]:5", "10.0.0.1:7", "10.0.0.1:7"),
            ("127.0.0.1:5", "127.0.0.1:7", "127.0.0.1:5"),
            ("none", "10.0.0.1:7", "10.0.0.1:7"),
        ] {
            let client = client_address(source.parse().ok(), proxy.parse().unwrap());
            assert_eq!(client.to_string(), expected, "{source} through {proxy}");
        }
    }
}
