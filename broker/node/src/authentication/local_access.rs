//! Access to the management API for commands on the broker's own host, without a password.
//!
//! At each start, the broker writes a new token into its data directory. Only the broker's own user and root can
//! read the file, and the broker accepts the token only from its own host. A copy of the volume is therefore
//! useless to other hosts. In a cluster, the leader creates the token for the hosts of all nodes.

use std::net::{IpAddr, SocketAddr};

use warren_contract::local_access::{LocalAccess, local_host};
use warren_core::Secret;
use warren_platform::random::random;

use super::hashing::constant_time_eq;

/// The name of local commands in the audit log.
pub(super) const LOCAL_COMMAND: &str = "local command";

/// The token of a running broker.
pub(super) struct LocalToken {
    token: Secret,
    /// The address that local clients connect to, which is also their own address.
    host: IpAddr,
}

impl LocalToken {
    /// Creates a random token for a management API that listens on `address`.
    pub(super) fn new(address: IpAddr) -> Self {
        let token = format!("{:032x}{:032x}", random(), random());
        Self {
            token: Secret::from(token.into_bytes()),
            host: local_host(address),
        }
    }

    /// Returns whether a client at `peer` has presented the token from this host.
    pub(super) fn accepts(&self, token: &[u8], peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        let is_local = peer.is_loopback() || peer == self.host.to_canonical();
        is_local && bool::from(constant_time_eq(token, self.token.expose()))
    }

    /// Returns the content of the file for a management API on `port`.
    pub(super) fn access(&self, port: u16) -> LocalAccess {
        let token = String::from_utf8_lossy(self.token.expose()).into_owned();
        LocalAccess::new(SocketAddr::from((self.host, port)), token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn token_is_accepted_from_this_host_only() {
        for (listener, url, local) in [
            ("0.0.0.0", "http://127.0.0.1:15672", "127.0.0.1"),
            ("::", "http://127.0.0.1:15672", "::1"),
            ("127.0.0.1", "http://127.0.0.1:15672", "::ffff:127.0.0.1"),
            ("192.0.2.7", "http://192.0.2.7:15672", "192.0.2.7"),
        ] {
            let token = LocalToken::new(address(listener));
            let access = token.access(15672);
            assert_eq!(access.url, url);
            let presented = access.token.as_bytes();
            assert!(token.accepts(presented, address(local)), "{listener}");
            assert!(!token.accepts(presented, address("192.0.2.1")));
            assert!(!token.accepts(&presented[1..], address(local)));
            assert!(!token.accepts(b"", address(local)));
            let other = LocalToken::new(address(listener)).access(15672);
            assert!(!token.accepts(other.token.as_bytes(), address(local)));
        }
    }
}
