//! Access to the management API for commands on the broker's own host, without a password.
//!
//! At each start, the broker writes a new token into its data directory. Only the broker's own user and root can
//! read the file, and the broker accepts the token only from its own host. A copy of the volume is therefore
//! useless to other hosts. In a cluster, the leader creates the token for the hosts of all nodes.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tracing::warn;
use warren_core::Secret;

use super::hashing::constant_time_eq;
use crate::random::random;

/// The file in the data directory.
const FILE: &str = "local-access.json";

/// The name of local commands in the audit log.
pub(super) const LOCAL_COMMAND: &str = "local command";

/// The token of a running broker.
pub(super) struct LocalToken {
    token: Secret,
    /// The address that local clients connect to, which is also their own address.
    host: IpAddr,
}

/// The address of a broker's management API, and the token for it.
#[derive(Deserialize, Serialize)]
pub struct LocalAccess {
    /// The URL without a path, such as `http://127.0.0.1:15672`.
    pub url: String,
    /// The token for the header `Authorization: Bearer`.
    pub token: String,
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

/// Returns the address to which clients on this host connect if a port listens on `address`.
fn local_host(address: IpAddr) -> IpAddr {
    match address {
        // A container may have no IPv6 loopback address, and a port on `[::]` accepts IPv4 clients.
        address if address.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        address => address,
    }
}

impl LocalAccess {
    /// Creates the content of the file for a management API that listens on `address`.
    pub(crate) fn new(address: SocketAddr, token: String) -> Self {
        let address = SocketAddr::from((local_host(address.ip()), address.port()));
        Self {
            url: format!("http://{address}"),
            token,
        }
    }

    /// Reads the file of the broker that uses this data directory.
    ///
    /// # Errors
    /// No broker has written the file, or this user cannot read it.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let text = fs::read(data_dir.join(FILE))?;
        serde_json::from_slice(&text).map_err(io::Error::from)
    }

    /// Writes the file, or logs that this is not possible.
    pub(crate) fn offer(&self, data_dir: &Path) {
        if let Err(error) = self.write(data_dir) {
            warn!(%error, "commands on this host need a user name and a password, because the token for them cannot be written to the data directory");
        }
    }

    /// Writes the file. Another process never sees an incomplete file or wider permissions.
    fn write(&self, data_dir: &Path) -> io::Result<()> {
        let unfinished = data_dir.join(format!("{FILE}.new"));
        // A crash may have left the file.
        let _ = fs::remove_file(&unfinished);
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&unfinished)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        fs::rename(unfinished, data_dir.join(FILE))
    }

    /// Removes the file when the broker stops. After a crash the file stays, with a worthless token.
    pub(crate) fn remove(data_dir: &Path) {
        let _ = fs::remove_file(data_dir.join(FILE));
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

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

    #[test]
    fn file_is_readable_by_its_owner_only() {
        let folder = tempfile::tempdir().expect("a directory");
        assert!(LocalAccess::read(folder.path()).is_err());
        let token = LocalToken::new(address("127.0.0.1"));
        for _ in 0..2 {
            let access = token.access(1);
            access.write(folder.path()).expect("written");
            let read = LocalAccess::read(folder.path()).expect("read");
            assert_eq!((read.url, read.token), (access.url, access.token));
            let file = fs::metadata(folder.path().join(FILE)).expect("a file");
            assert_eq!(file.permissions().mode() & 0o777, 0o600);
        }
        LocalAccess::remove(folder.path());
        assert!(LocalAccess::read(folder.path()).is_err());
    }
}
