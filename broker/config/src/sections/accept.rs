//! `[accept]`: limits for new connections.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::InvalidSettings;

/// Rate limits for new connections. They apply to each port except `listeners.metrics`, so that Kubernetes probes
/// always get through.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct AcceptConfig {
    /// Maximum new connections per second on each port, after an initial burst of 2,000. Excess connections wait.
    /// Range: 1 to 1000000. Default: 500.
    pub per_second: u32,
    /// Maximum new connections per second from one IPv4 address or IPv6 /64 network, after an initial burst of 1,000.
    /// Excess connections are closed. Range: 1 to 1000000. Default: 150.
    pub per_second_and_source: u32,
    /// Networks exempt from the per-source limit. List your proxies and NAT gateways here, since many clients share
    /// their addresses. Default: the loopback networks.
    pub unlimited_sources: Vec<Network>,
    /// Networks of load balancers that send a PROXY protocol header (version 1 or 2) on each AMQP connection. The
    /// broker takes the client address from that header. Default: none.
    pub proxy_sources: Vec<Network>,
}

impl Default for AcceptConfig {
    fn default() -> Self {
        let this_host = [
            Network {
                address: IpAddr::from([127, 0, 0, 0]),
                bits: 8,
            },
            Network::of_one(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])),
        ];
        Self {
            per_second: 500,
            // At this rate, a single source can occupy at most 1,750 of the 2,000 slots for unauthenticated
            // connections.
            per_second_and_source: 150,
            unlimited_sources: this_host.to_vec(),
            proxy_sources: Vec::new(),
        }
    }
}

impl AcceptConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        let rates = [
            ("accept.per_second", self.per_second),
            ("accept.per_second_and_source", self.per_second_and_source),
        ];
        for (setting, rate) in rates
            .into_iter()
            .filter(|(_, rate)| !(1..=1_000_000).contains(rate))
        {
            invalid.add(setting, format!("is {rate}; must be from 1 to 1000000"));
        }
    }
}

/// A network in CIDR notation, such as `10.0.0.0/8`, or a single address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network {
    address: IpAddr,
    /// Prefix length: at most 32 for IPv4 and 128 for IPv6.
    bits: u8,
}

impl Network {
    fn of_one(address: IpAddr) -> Self {
        Self {
            address,
            bits: longest(address),
        }
    }

    /// Returns whether the network contains all addresses of its IP version.
    pub fn is_everything(&self) -> bool {
        self.bits == 0
    }

    /// Returns whether the network contains an address.
    pub fn contains(&self, address: IpAddr) -> bool {
        match (self.address, address) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                (network.to_bits() ^ address.to_bits())
                    .checked_shr(32 - u32::from(self.bits))
                    .unwrap_or(0)
                    == 0
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                (network.to_bits() ^ address.to_bits())
                    .checked_shr(128 - u32::from(self.bits))
                    .unwrap_or(0)
                    == 0
            }
            _ => false,
        }
    }
}

fn longest(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (address, bits) = text
            .split_once('/')
            .map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address = address.parse().map_err(|_| malformed_network(text))?;
        let Some(bits) = bits else {
            return Ok(Self::of_one(address));
        };
        let bits = bits
            .parse()
            .ok()
            .filter(|bits| *bits <= longest(address))
            .ok_or_else(|| malformed_network(text))?;
        Ok(Self { address, bits })
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.bits)
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Network {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(D::Error::custom)
    }
}

fn malformed_network(text: &str) -> String {
    format!("\"{text}\" is not a network: write it as 10.0.0.0/8, 2001:db8::/32 or 192.0.2.1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_contains_addresses_with_its_prefix() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.1.2", "11.0.0.0"),
            ("192.0.2.1", "192.0.2.1", "192.0.2.0"),
            ("192.0.2.0/31", "192.0.2.1", "192.0.2.2"),
            ("0.0.0.0/0", "203.0.113.9", "::1"),
            ("2001:db8::/33", "2001:db8:7fff::1", "2001:db8:8000::1"),
            ("::1/128", "::1", "::2"),
        ] {
            let contains = |address: &str| {
                network
                    .parse::<Network>()
                    .expect("a network")
                    .contains(address.parse().expect("an address"))
            };
            assert!(contains(inside) && !contains(outside), "{network}");
        }
    }

    #[test]
    fn invalid_network_is_refused() {
        for text in [
            "",
            "10.0.0.0/33",
            "::/129",
            "10.0.0/8",
            "10.0.0.0/",
            "10.0.0.0/-1",
            "localhost",
        ] {
            assert!(
                text.parse::<Network>()
                    .is_err_and(|error| error.contains("10.0.0.0/8")),
                "{text}"
            );
        }
    }
}
