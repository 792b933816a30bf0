//! The file with which commands on the host of a node log in to its management API.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tracing::warn;

/// The file in the data directory.
const FILE: &str = "local-access.json";

/// The header with the token that admits a request to a closed management port. The header `Authorization` can then have the
/// password that `rabbitmqctl authenticate_user` checks.
pub const LOCAL_TOKEN_HEADER: &str = "x-warren-local-token";

/// The address of a broker's management API, and the token for it.
#[derive(Deserialize, Serialize)]
pub struct LocalAccess {
    /// The URL without a path, such as `http://127.0.0.1:15672`.
    pub url: String,
    /// The token for the header `Authorization: Bearer`.
    pub token: String,
}

impl LocalAccess {
    /// Creates the content of the file for a management API that listens on `address`.
    pub fn new(address: SocketAddr, token: String) -> Self {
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
    pub fn offer(&self, data_dir: &Path) {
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
    pub fn remove(data_dir: &Path) {
        let _ = fs::remove_file(data_dir.join(FILE));
    }
}

/// Returns the address to which clients on this host connect if a port listens on `address`.
pub fn local_host(address: IpAddr) -> IpAddr {
    match address {
        // A container may have no IPv6 loopback address, and a port on `[::]` accepts IPv4 clients.
        address if address.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn file_is_readable_by_its_owner_only() {
        let directory = tempfile::tempdir().expect("a directory");
        assert!(LocalAccess::read(directory.path()).is_err());
        for token in ["first", "second"] {
            let access = LocalAccess::new((Ipv4Addr::LOCALHOST, 1).into(), token.to_owned());
            access.write(directory.path()).expect("written");
            let read = LocalAccess::read(directory.path()).expect("read");
            assert_eq!((read.url, read.token), (access.url, access.token));
            let file = fs::metadata(directory.path().join(FILE)).expect("a file");
            assert_eq!(file.permissions().mode() & 0o777, 0o600);
        }
        LocalAccess::remove(directory.path());
        assert!(LocalAccess::read(directory.path()).is_err());
    }
}
