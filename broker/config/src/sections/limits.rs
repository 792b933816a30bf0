//! `[limits]`: numbers of objects, and limits for users and virtual hosts.

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;
use crate::limits::PUBLISH_RATE_MIN;

/// Numbers of objects, and limits for users and virtual hosts without a limit of their own.
///
/// The broker refuses a further object with 406. After a restart with a lower number, existing objects stay.
/// Of the limits for users, only `user_bytes_per_second` applies to the node's own user.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Connections of one user. A further connection is refused with 530. Default: 10000.
    pub user_connections: u32,
    /// Channels of one user. A further channel closes its connection with 530. Default: 100000.
    pub user_channels: u32,
    /// Connections to one virtual host. A further connection is refused with 530. Default: 50000.
    pub vhost_connections: u32,
    /// Bytes per second that all connections of one user may send, at least 65536. Default: no limit.
    pub user_bytes_per_second: Option<u64>,
    /// Users. Default: 100000.
    pub users: usize,
    /// Permissions and topic permissions of all users. Default: 200000.
    pub permissions: usize,
    /// Bytes of memory for all exchanges, queues and bindings, as estimated by the broker. Default: a quarter of
    /// the broker's memory limit.
    pub topology_bytes: Option<u64>,
    /// Virtual hosts. Default: 10000.
    pub vhosts: usize,
    /// Queues of one virtual host. Default: 200000.
    pub vhost_queues: usize,
    /// Exchanges of one virtual host, including the predeclared ones. Default: 50000.
    pub vhost_exchanges: usize,
    /// Bindings of one virtual host. Default: 1000000.
    pub vhost_bindings: usize,
    /// Policies and operator policies of one virtual host. Default: 1000.
    pub vhost_policies: usize,
    /// Bindings of one exchange, and so the subscribers of a topic. At a direct exchange, the number applies
    /// to each binding key. Default: 50000.
    pub exchange_bindings: usize,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            user_connections: 10_000,
            user_channels: 100_000,
            vhost_connections: 50_000,
            user_bytes_per_second: None,
            users: 100_000,
            permissions: 200_000,
            topology_bytes: None,
            vhosts: 10_000,
            vhost_queues: 200_000,
            vhost_exchanges: 50_000,
            vhost_bindings: 1_000_000,
            vhost_policies: 1_000,
            exchange_bindings: 50_000,
        }
    }
}

impl LimitsConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if let Some(rate) = self
            .user_bytes_per_second
            .filter(|rate| *rate < PUBLISH_RATE_MIN)
        {
            let text = format!("is {rate}; must be at least {PUBLISH_RATE_MIN}");
            invalid.add("limits.user_bytes_per_second", text);
        }
    }
}
