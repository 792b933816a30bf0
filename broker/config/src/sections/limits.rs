//! `[limits]`: object counts, and default limits for users and virtual hosts.

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;
use crate::limits::PUBLISH_RATE_MIN;

/// Limits on object counts, and defaults for users and virtual hosts that have no limits of their own.
///
/// Creating an object beyond a limit fails with 406. Lowering a limit doesn't remove existing objects. The built-in
/// administrator is exempt from all per-user limits except `user_bytes_per_second`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Maximum connections per user. Excess connections are refused with 530. Default: 10000.
    pub user_connections: u32,
    /// Maximum channels per user. Opening one more closes its connection with 530. Default: 100000.
    pub user_channels: u32,
    /// Maximum connections per virtual host. Excess connections are refused with 530. Default: 50000.
    pub vhost_connections: u32,
    /// Maximum bytes per second that a user may send across all connections. Minimum: 65536. Default: unlimited.
    pub user_bytes_per_second: Option<u64>,
    /// Maximum number of users. Default: 100000.
    pub users: usize,
    /// Maximum number of permissions and topic permissions across all users. Default: 200000.
    pub permissions: usize,
    /// Memory budget in bytes for all exchanges, queues and bindings, as estimated by the broker. Default: a quarter of
    /// the memory limit.
    pub topology_bytes: Option<u64>,
    /// Maximum number of virtual hosts. Default: 10000.
    pub vhosts: usize,
    /// Maximum queues per virtual host. Default: 200000.
    pub vhost_queues: usize,
    /// Maximum exchanges per virtual host, including the predeclared ones. Default: 50000.
    pub vhost_exchanges: usize,
    /// Maximum bindings per virtual host. Default: 1000000.
    pub vhost_bindings: usize,
    /// Maximum policies and operator policies per virtual host. Default: 1000.
    pub vhost_policies: usize,
    /// Maximum bindings per exchange, which also caps the subscribers of a topic. For a direct exchange, the limit
    /// applies per binding key. Default: 50000.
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
