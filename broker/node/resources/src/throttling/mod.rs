//! Building blocks that bound work and memory for each client.
//!
//! [`permits`] limit concurrent work, [`rate_limiter`] events per second, and `log_sampling` log lines.

pub mod log_sampling;
pub mod permits;
pub mod rate_limiter;

use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroUsize;

use lru::LruCache;

/// Returns a cache for up to `capacity` clients. Unlike [`LruCache::new`], it allocates on demand.
pub fn lru_cache<K: Hash + Eq, V>(capacity: usize) -> LruCache<K, V> {
    let mut cache = LruCache::unbounded();
    cache.resize(NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN));
    cache
}

/// Returns the key by which limits count a client: its IPv4 address, or the /64 network of its IPv6
/// address.
///
/// A client with one IPv6 address usually has its whole /64 network.
pub fn source_network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}
