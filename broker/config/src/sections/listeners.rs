//! `[listeners]`: addresses that the node listens on.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use warren_platform::socket::socket_address;

use super::Config;
use crate::error::InvalidSettings;

/// The value that disables an HTTP listener.
pub(crate) const CLOSED: &str = "none";

/// Addresses to listen on. Use port 0 to pick a free port, which the broker logs.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ListenersConfig {
    /// Addresses for AMQP 0-9-1. Default: port 5672 on the IPv4 and IPv6 loopback addresses.
    #[serde(deserialize_with = "addresses")]
    pub amqp: Vec<SocketAddr>,
    /// Addresses for AMQP 0-9-1 over TLS. Default: port 5671 on the loopback addresses if `[tls]` is configured,
    /// otherwise none.
    #[serde(deserialize_with = "some_addresses")]
    pub amqps: Option<Vec<SocketAddr>>,
    /// HTTP address for `/livez`, `/readyz` and `/metrics`, or `"none"` to disable it. Default: 127.0.0.1:15692.
    #[serde(deserialize_with = "address_or_none", serialize_with = "write_address")]
    pub metrics: Option<SocketAddr>,
    /// HTTPS addresses for probes and metrics. Default: none.
    #[serde(deserialize_with = "addresses")]
    pub metrics_https: Vec<SocketAddr>,
    /// HTTP address for the management API. With `"none"`, the API is only available to local commands that can read
    /// the data directory. Default: 127.0.0.1:15672.
    #[serde(deserialize_with = "address_or_none", serialize_with = "write_address")]
    pub management: Option<SocketAddr>,
    /// HTTPS addresses for the management API. Default: none.
    #[serde(deserialize_with = "addresses")]
    pub management_https: Vec<SocketAddr>,
}

impl Default for ListenersConfig {
    fn default() -> Self {
        Self {
            amqp: loopbacks(5672),
            amqps: None,
            metrics: Some((Ipv4Addr::LOCALHOST, 15692).into()),
            metrics_https: Vec::new(),
            management: Some((Ipv4Addr::LOCALHOST, 15672).into()),
            management_https: Vec::new(),
        }
    }
}

impl ListenersConfig {
    /// Returns the HTTP address for the management API. If that listener is disabled, this is a free loopback port for
    /// local commands.
    pub fn management_address(&self) -> SocketAddr {
        self.management
            .unwrap_or_else(|| (Ipv4Addr::LOCALHOST, 0).into())
    }
}

impl Config {
    /// Returns the addresses for AMQP over TLS.
    pub fn amqps(&self) -> Vec<SocketAddr> {
        match &self.listeners.amqps {
            Some(addresses) => addresses.clone(),
            None if self.tls.is_some() => loopbacks(5671),
            None => Vec::new(),
        }
    }

    pub(crate) fn check_listeners(&self, invalid: &mut InvalidSettings) {
        if self.listeners.amqp.is_empty() && self.amqps().is_empty() {
            invalid.add(
                "listeners.amqp",
                "must contain at least one address, such as \"127.0.0.1:5672\"",
            );
        }
        let over_tls = [
            ("listeners.amqps", !self.amqps().is_empty()),
            (
                "listeners.metrics_https",
                !self.listeners.metrics_https.is_empty(),
            ),
            (
                "listeners.management_https",
                !self.listeners.management_https.is_empty(),
            ),
        ];
        for (setting, _) in over_tls
            .into_iter()
            .filter(|(_, listens)| *listens && self.tls.is_none())
        {
            invalid.add(setting, "needs a [tls] section with certificate and key");
        }
    }
}

fn loopbacks(port: u16) -> Vec<SocketAddr> {
    vec![
        (Ipv4Addr::LOCALHOST, port).into(),
        (Ipv6Addr::LOCALHOST, port).into(),
    ]
}

/// An address whose deserialization error contains an example.
struct Address(SocketAddr);

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        socket_address(&String::deserialize(deserializer)?)
            .map(Self)
            .map_err(D::Error::custom)
    }
}

fn address_or_none<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<SocketAddr>, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        CLOSED => Ok(None),
        text => socket_address(text).map(Some).map_err(D::Error::custom),
    }
}

fn write_address<S: Serializer>(
    address: &Option<SocketAddr>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match address {
        Some(address) => serializer.collect_str(address),
        None => serializer.serialize_str(CLOSED),
    }
}

fn addresses<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<SocketAddr>, D::Error> {
    let addresses = Vec::<Address>::deserialize(deserializer)?;
    Ok(addresses
        .into_iter()
        .map(|Address(address)| address)
        .collect())
}

fn some_addresses<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<SocketAddr>>, D::Error> {
    addresses(deserializer).map(Some)
}
