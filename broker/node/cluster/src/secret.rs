//! Authenticates nodes that run on one host without certificates.
//!
//! Every user of the host can reach a loopback port, or listen on the port of a stopped node. Both ends of a connection
//! therefore prove that they can read the same secret file, as Erlang nodes do with their cookie:
//!
//! | from | bytes | content |
//! | --- | ---: | --- |
//! | client | 16 | a nonce |
//! | server | 16 + 32 | a nonce, and the server's proof |
//! | client | 32 | the client's proof |
//!
//! A proof is the HMAC-SHA-256 of the sender's role, both nonces and both addresses. The addresses stop a process that relays
//! the proofs between two nodes. Later bytes are not protected, because only root can change them on a loopback connection.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use aws_lc_rs::hmac;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use warren_config::ClusterConfig;
use warren_platform::random::random;

/// The default of `cluster.secret_file`, relative to the home directory.
const DEFAULT_FILE: &str = ".warren/cluster-secret";

/// Minimum secret length in bytes. Any client can obtain a proof and brute-force it offline.
const MIN_SECRET_BYTES: usize = 32;

/// Maximum length of a secret in bytes.
const MAX_SECRET_BYTES: usize = 4_096;

/// Length of a proof in bytes.
const PROOF_BYTES: usize = 32;

/// Loads the secret if this node will need it, so that an unusable file fails startup rather than every connection. Blocks the
/// thread.
///
/// # Errors
/// As for `ClusterSecret::load`.
pub fn check_secret(config: &ClusterConfig) -> anyhow::Result<()> {
    if config.certificate.is_none() && !config.nodes.is_empty() {
        ClusterSecret::load(config.secret_file.as_deref())?;
    }
    Ok(())
}

/// The secret that the nodes of one host share.
#[derive(Clone)]
pub(super) struct ClusterSecret {
    key: hmac::Key,
    path: PathBuf,
}

/// The values that bind a proof to a single connection.
struct Handshake {
    client: SocketAddr,
    server: SocketAddr,
    client_nonce: u128,
    server_nonce: u128,
}

/// An end of a connection.
#[derive(Debug, Clone, Copy)]
enum Role {
    Client,
    Server,
}

impl ClusterSecret {
    /// Reads the file `configured`, or the default file. Creates a missing file with a random secret. Blocks the thread.
    ///
    /// # Errors
    /// The file cannot be read or created, other users have access to it, or its secret is too short or too long.
    pub(super) fn load(configured: Option<&Path>) -> anyhow::Result<Self> {
        let path = match configured {
            Some(path) => path.to_owned(),
            None => std::env::home_dir()
                .context("cannot store the cluster secret: this user has no home directory; set cluster.secret_file")?
                .join(DEFAULT_FILE),
        };
        let secret = read_or_create(&path)
            .with_context(|| format!("cannot use {} as cluster.secret_file", path.display()))?;
        Ok(Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            path,
        })
    }

    /// Authenticates an outgoing connection.
    ///
    /// # Errors
    /// Fails on an I/O error, or if the peer has a different secret.
    pub(super) async fn connect(&self, stream: &mut TcpStream) -> anyhow::Result<()> {
        let client_nonce = random();
        stream.write_u128(client_nonce).await?;
        let server_nonce = stream.read_u128().await.context(
            "the other node closed the connection; check that cluster.certificate is set on all nodes or on none",
        )?;
        let handshake = Handshake {
            client: stream.local_addr()?,
            server: stream.peer_addr()?,
            client_nonce,
            server_nonce,
        };
        self.verify(stream, &handshake, Role::Server).await?;
        let proof = hmac::sign(&self.key, &handshake.statement(Role::Client));
        Ok(stream.write_all(proof.as_ref()).await?)
    }

    /// Authenticates an incoming connection.
    ///
    /// # Errors
    /// As for [`Self::connect`].
    pub(super) async fn accept(&self, stream: &mut TcpStream) -> anyhow::Result<()> {
        let handshake = Handshake {
            client: stream.peer_addr()?,
            server: stream.local_addr()?,
            client_nonce: stream.read_u128().await?,
            server_nonce: random(),
        };
        let proof = hmac::sign(&self.key, &handshake.statement(Role::Server));
        let answer = [&handshake.server_nonce.to_be_bytes(), proof.as_ref()].concat();
        stream.write_all(&answer).await?;
        self.verify(stream, &handshake, Role::Client).await
    }

    /// Reads and verifies the peer's proof. `sender` is the peer's role.
    async fn verify(
        &self,
        stream: &mut TcpStream,
        handshake: &Handshake,
        sender: Role,
    ) -> anyhow::Result<()> {
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await?;
        ensure!(
            hmac::verify(&self.key, &handshake.statement(sender), &proof).is_ok(),
            "the process at {} does not have the secret in {}; give all nodes the same cluster.secret_file, and connect them \
             without a proxy",
            stream.peer_addr()?,
            self.path.display()
        );
        Ok(())
    }
}

impl Handshake {
    /// Returns the bytes that `sender` signs.
    fn statement(&self, sender: Role) -> Vec<u8> {
        // An IPv6 socket reports an IPv4 peer as a mapped address, so normalize it for both ends to agree.
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        format!(
            "warren {sender:?} {} {} {:x} {:x}",
            canonical(self.client),
            canonical(self.server),
            self.client_nonce,
            self.server_nonce
        )
        .into_bytes()
    }
}

fn read_or_create(path: &Path) -> anyhow::Result<Vec<u8>> {
    if !path.try_exists()? {
        create(path)?;
    }
    let file = File::open(path)?;
    let mode = file.metadata()?.permissions().mode() & 0o777;
    ensure!(
        mode & 0o007 == 0,
        "the file's mode {mode:o} gives all users access; run `chmod 600` on it"
    );
    let mut content = Vec::new();
    file.take(MAX_SECRET_BYTES as u64 + 1)
        .read_to_end(&mut content)?;
    let secret = content.trim_ascii();
    ensure!(
        secret.len() >= MIN_SECRET_BYTES && content.len() <= MAX_SECRET_BYTES,
        "the secret must be {MIN_SECRET_BYTES} to {MAX_SECRET_BYTES} bytes long; delete the file to have the node generate a \
         random secret"
    );
    Ok(secret.to_vec())
}

/// Creates the file with a random secret, unless another node does so first.
fn create(path: &Path) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
    }
    let unfinished = path.with_added_extension(format!("{:x}", random()));
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&unfinished)?;
    // Nodes often start together. Unlike a rename, a link never replaces a secret that another node already uses.
    let linked = writeln!(file, "{:032x}{:032x}", random(), random())
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::hard_link(&unfinished, path));
    fs::remove_file(&unfinished)?;
    match linked {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use tempfile::TempDir;
    use tokio::net::TcpListener;

    use super::*;

    fn secret(directory: &TempDir) -> ClusterSecret {
        ClusterSecret::load(Some(&directory.path().join("new/secret"))).expect("a secret")
    }

    /// Returns the client's and the server's end of a connection.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let client = TcpStream::connect(address).await.expect("a connection");
        (client, listener.accept().await.expect("a connection").0)
    }

    /// Returns whether the client and the server accept the other end. Each closes its stream afterwards.
    async fn handshake(
        (client, mut client_stream): (ClusterSecret, TcpStream),
        (server, mut server_stream): (ClusterSecret, TcpStream),
    ) -> (bool, bool) {
        tokio::join!(
            async move { client.connect(&mut client_stream).await.is_ok() },
            async move { server.accept(&mut server_stream).await.is_ok() },
        )
    }

    #[tokio::test]
    async fn only_nodes_with_the_same_file_accept_each_other() {
        let own = TempDir::new().expect("a directory");
        let other = TempDir::new().expect("a directory");
        for (directory, is_accepted) in [(&own, true), (&other, false)] {
            let (client, server) = connection().await;
            let result = handshake((secret(directory), client), (secret(&own), server)).await;
            assert_eq!(result, (is_accepted, is_accepted));
        }
    }

    #[tokio::test]
    async fn client_cannot_answer_with_the_proof_of_the_server() {
        let directory = TempDir::new().expect("a directory");
        let (mut client, mut server) = connection().await;
        let reflect = async {
            let mut answer = [0; 16 + PROOF_BYTES];
            client.write_u128(1).await?;
            client.read_exact(&mut answer).await?;
            client.write_all(&answer[16..]).await
        };
        let secret = secret(&directory);
        let (reflected, accepted) = tokio::join!(reflect, secret.accept(&mut server));
        reflected.expect("the server answers");
        accepted.expect_err("the proof has the wrong role");
    }

    #[tokio::test]
    async fn process_that_relays_between_two_nodes_is_refused() {
        let directory = TempDir::new().expect("a directory");
        let (client, mut from_client) = connection().await;
        let (mut to_server, server) = connection().await;
        tokio::spawn(async move {
            tokio::io::copy_bidirectional(&mut from_client, &mut to_server).await
        });
        let result = handshake((secret(&directory), client), (secret(&directory), server)).await;
        assert_eq!(result, (false, false));
    }

    #[test]
    fn existing_secret_is_never_replaced() {
        let directory = TempDir::new().expect("a directory");
        let path = directory.path().join("secret");
        let first = read_or_create(&path).expect("a secret");
        create(&path).expect("another node was first");
        assert_eq!(read_or_create(&path).expect("a secret"), first);
        assert_eq!(fs::read_dir(&directory).expect("a list").count(), 1);
    }

    #[test]
    fn public_or_short_secret_is_refused() {
        let directory = TempDir::new().expect("a directory");
        let path = directory.path().join("secret");
        for (len, mode, remedy) in [(32, 0o644, "chmod 600"), (31, 0o600, "32 to 4096 bytes")] {
            fs::write(&path, "s".repeat(len) + "\n").expect("a file");
            fs::set_permissions(&path, Permissions::from_mode(mode)).expect("a mode");
            let error = read_or_create(&path).expect_err("unsafe").to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
