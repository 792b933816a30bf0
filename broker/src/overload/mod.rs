//! Protects the node against overload.
//!
//! - [`alarms`] block publishers while memory or disk space is low, except those with a small
//!   [`publish_volume`] during a memory alarm.
//! - [`input_memory`] limits incomplete messages, [`output_memory`] messages that clients do not read,
//!   and [`routing_budget`] expensive routes.
//! - [`vhost_quotas`] limit the stored and published bytes of single virtual hosts.
//! - [`permits`] limit concurrent work, and [`rate_limiter`] events per second.
//! - [`login_throttle`] slows down password guessing, and [`log_sampling`] limits log lines.

pub(crate) mod alarms;
pub(crate) mod input_memory;
pub(crate) mod log_sampling;
pub(crate) mod login_throttle;
pub(crate) mod lru_cache;
pub(crate) mod output_memory;
pub(crate) mod permits;
pub(crate) mod publish_volume;
pub(crate) mod rate_limiter;
pub(crate) mod routing_budget;
pub(crate) mod vhost_quotas;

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
