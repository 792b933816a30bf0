//! Passwordless access to the management API for commands run on the broker's own host.
//!
//! On every start, the broker writes a new token to its data directory. Only the broker's user and root can read the file, and
//! the token is only accepted from the local host, so a copy of the volume is useless elsewhere. In a cluster, the leader creates
//! one token for all nodes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn};
use axum::response::IntoResponse;
use warren_contract::local_access::{LOCAL_TOKEN_HEADER, LocalAccess, local_host};
use warren_model::Secret;
use warren_platform::random::random;
use warren_topology::Identity;

use super::Authenticator;
use super::hashing::constant_time_eq;

/// The user name under which local commands appear in the audit log.
pub(super) const LOCAL_COMMAND: &str = "local command";

/// Returns whether `identity` logged in with the local access token.
pub fn is_local_command(identity: &Identity) -> bool {
    matches!(identity, Identity::Node(name) if &**name == LOCAL_COMMAND)
}

/// The local access token of this broker process.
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

    /// Returns whether `token` is correct and `peer` is on this host.
    pub(super) fn accepts(&self, token: &[u8], peer: IpAddr) -> bool {
        let peer = peer.to_canonical();
        let is_local = peer.is_loopback() || peer == self.host.to_canonical();
        is_local && self.matches(token)
    }

    fn matches(&self, token: &[u8]) -> bool {
        constant_time_eq(token, self.token.expose()).into()
    }

    /// Returns the contents of the access file for a management API on `port`.
    pub(super) fn access(&self, port: u16) -> LocalAccess {
        let token = String::from_utf8_lossy(self.token.expose()).into_owned();
        LocalAccess::new(SocketAddr::from((self.host, port)), token)
    }
}

/// Rejects requests that lack the token in [`LOCAL_TOKEN_HEADER`]. Used when the management API is only open to local commands.
pub fn refuse_other_clients(router: Router, authentication: Arc<Authenticator>) -> Router {
    router.layer(from_fn(move |request: Request, next: Next| {
        let is_command = request
            .headers()
            .get(LOCAL_TOKEN_HEADER)
            .is_some_and(|token| authentication.local_token.matches(token.as_bytes()));
        async move {
            if is_command {
                return next.run(request).await;
            }
            let reason = "this port only serves commands run on the broker's host; set listeners.management to open the \
                management API\n";
            (StatusCode::FORBIDDEN, reason).into_response()
        }
    }))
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
