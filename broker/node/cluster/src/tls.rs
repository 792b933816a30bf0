//! Authentication between the nodes of a cluster: mutual TLS, or a [secret](super::secret) for nodes on one host.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use warren_config::ClusterConfig;
use warren_net::limited_socket::LimitedSocket;
use warren_net::node_stream::NodeStream;
use warren_net::tls::LimitedTls;
use warren_platform::blocking;

use super::secret::ClusterSecret;

/// How long credentials are cached before the files are reread to pick up renewed certificates. Caching enables TLS session
/// resumption, which matters because a follower opens one connection per client.
const LIFETIME: Duration = Duration::from_secs(10);

/// Authenticates the connections between this node and others, and encrypts them if there are certificates.
pub(super) struct NodeTls {
    config: ClusterConfig,
    /// Held while reading the files, so that concurrent connections trigger only one read.
    last: Mutex<Option<(Instant, Credentials)>>,
}

/// What this node uses to prove that it belongs to the cluster.
#[derive(Clone)]
enum Credentials {
    Certificate(TlsSettings),
    Secret(Arc<ClusterSecret>),
}

/// The TLS settings of this node.
#[derive(Clone)]
struct TlsSettings {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl NodeTls {
    pub(super) fn new(config: ClusterConfig) -> Self {
        Self {
            config,
            last: Mutex::new(None),
        }
    }

    /// Authenticates an incoming connection from another node.
    pub(super) async fn accept(&self, mut stream: TcpStream) -> anyhow::Result<NodeStream> {
        match self.credentials().await? {
            Credentials::Certificate(tls) => {
                let socket = LimitedSocket::new(stream);
                Ok(Box::pin(LimitedTls::accept(tls.server, socket).await?))
            }
            Credentials::Secret(secret) => {
                secret.accept(&mut stream).await?;
                Ok(Box::pin(LimitedSocket::new(stream)))
            }
        }
    }

    /// Authenticates an outgoing connection to `address`. With TLS, the peer's certificate must match the host name.
    pub(super) async fn connect(
        &self,
        address: &str,
        mut stream: TcpStream,
    ) -> anyhow::Result<NodeStream> {
        match self.credentials().await? {
            Credentials::Certificate(tls) => {
                let host = address
                    .rsplit_once(':')
                    .map_or(address, |(host, _)| host)
                    .trim_start_matches('[')
                    .trim_end_matches(']');
                let name = ServerName::try_from(host.to_owned())?;
                let socket = LimitedSocket::new(stream);
                Ok(Box::pin(
                    LimitedTls::connect(tls.client, name, socket).await?,
                ))
            }
            Credentials::Secret(secret) => {
                // The secret only protects the handshake, so traffic that leaves this host could be read or modified.
                ensure!(
                    stream.peer_addr()?.ip().to_canonical().is_loopback(),
                    "{address} is not a loopback address, so it needs cluster.certificate"
                );
                secret.connect(&mut stream).await?;
                Ok(Box::pin(LimitedSocket::new(stream)))
            }
        }
    }

    async fn credentials(&self) -> anyhow::Result<Credentials> {
        let mut last = self.last.lock().await;
        if let Some((read_at, credentials)) = &*last
            && read_at.elapsed() < LIFETIME
        {
            return Ok(credentials.clone());
        }
        let config = self.config.clone();
        let credentials = blocking::run(move || Credentials::load(&config)).await??;
        *last = Some((Instant::now(), credentials.clone()));
        Ok(credentials)
    }
}

impl Credentials {
    fn load(config: &ClusterConfig) -> anyhow::Result<Self> {
        if let (Some(certificate), Some(key), Some(ca)) =
            (&config.certificate, &config.key, &config.ca)
        {
            return Ok(Self::Certificate(read(certificate, key, ca)?));
        }
        let secret = ClusterSecret::load(config.secret_file.as_deref())?;
        Ok(Self::Secret(Arc::new(secret)))
    }
}

fn read(certificate: &Path, key: &Path, ca: &Path) -> anyhow::Result<TlsSettings> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    for authority in certificates(ca)? {
        roots
            .add(authority)
            .with_context(|| format!("cannot use {}", ca.display()))?;
    }
    let roots = Arc::new(roots);
    let chain = certificates(certificate)?;
    let key = PrivateKeyDer::from_pem_file(key)
        .with_context(|| format!("cannot read {}", key.display()))?;
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
            .build()?;
    let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())?;
    let client = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    Ok(TlsSettings {
        server: Arc::new(server),
        client: Arc::new(client),
    })
}

fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    let found = found.with_context(|| format!("cannot read {}", path.display()))?;
    if found.is_empty() {
        bail!("{} contains no certificate", path.display());
    }
    Ok(found)
}
