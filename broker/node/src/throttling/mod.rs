//! Building blocks that bound work and memory for each client.
//!
//! [`permits`] limit concurrent work, [`rate_limiter`] events per second, and `log_sampling` log lines. `lru_cache` bounds
//! the number of clients that they remember.

pub(crate) mod log_sampling;
pub(crate) mod lru_cache;
pub mod permits;
pub mod rate_limiter;

use std::net::{IpAddr, Ipv6Addr};

/// Returns the key by which limits count a client: its IPv4 address, or the /64 network of its IPv6
/// address.
///
/// A client with one IPv6 address usually has its whole /64 network.
pub(crate) fn source_network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}
