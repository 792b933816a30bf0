//! Client TLS for shovels, configured through RabbitMQ's URI query parameters.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use warren_net::tls::certified_key;
use warren_platform::blocking;
use warren_platform::https_client::{AUTHORITY_READS, Authorities, trusted_roots};

/// Maximum size of a certificate or key file, in bytes.
const PEM_BYTES: u64 = 1 << 20;

/// TLS client settings. Files are re-read on every connect, so renewed certificates are picked up without a restart.
#[derive(Debug, Clone)]
pub struct Tls {
    /// The CAs trusted to sign the server's certificate.
    pub authorities: Authorities,
    /// The name to verify the server's certificate against.
    name: String,
    /// Whether to send that name via SNI.
    sends_name: bool,
    versions: Vec<&'static SupportedProtocolVersion>,
    /// The PEM file with the client's certificate chain.
    certificate: Option<PathBuf>,
    /// The PEM file with the private key. Defaults to the certificate file.
    key: Option<PathBuf>,
}

impl Tls {
    pub(super) fn new(host: &str) -> Self {
        Self {
            authorities: Authorities::System,
            name: host.to_owned(),
            sends_name: true,
            versions: vec![&TLS13, &TLS12],
            certificate: None,
            key: None,
        }
    }

    /// Applies a URI parameter. Returns false if it is not a TLS parameter.
    ///
    /// # Errors
    /// Fails if the value is invalid or would make the connection insecure.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        match name {
            "cacertfile" => self.authorities = Authorities::File(value.into()),
            "certfile" => self.certificate = Some(value.into()),
            "keyfile" => self.key = Some(value.into()),
            "server_name_indication" if value == "disable" => self.sends_name = false,
            "server_name_indication" => value.clone_into(&mut self.name),
            "versions" => self.versions = versions(value)?,
            "verify" if value == "verify_peer" => {}
            "verify" => {
                let reason = "verify must be verify_peer, or any host could impersonate the broker; to trust a private CA, \
                              set cacertfile=/path/ca.pem";
                return Err(reason.to_owned());
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether a client certificate is configured.
    ///
    /// # Errors
    /// Fails if there is a key but no certificate.
    pub(super) fn has_certificate(&self) -> Result<bool, String> {
        if self.key.is_some() && self.certificate.is_none() {
            return Err("keyfile needs a certfile".to_owned());
        }
        Ok(self.certificate.is_some())
    }

    /// Performs the TLS handshake.
    ///
    /// # Errors
    /// Fails if a certificate or key file is unusable, or the handshake fails.
    pub(super) async fn connect(&self, stream: TcpStream) -> Result<TlsStream<TcpStream>, String> {
        let name = ServerName::try_from(self.name.clone())
            .map_err(|_| format!("'{}' is not a valid host name", self.name))?;
        let permit = AUTHORITY_READS.acquire().await;
        let tls = self.clone();
        let config = blocking::run_with_permit(permit, move || tls.config())
            .await
            .map_err(|error| error.to_string())??;
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        handshake
            .await
            .map_err(|error| format!("the TLS handshake failed: {error}"))
    }

    /// Builds the rustls configuration. Does blocking file IO.
    fn config(&self) -> Result<ClientConfig, String> {
        let roots = trusted_roots(&self.authorities).map_err(|error| error.to_string())?;
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&self.versions)
            .map_err(|error| error.to_string())?
            .with_root_certificates(roots);
        let mut config = match &self.certificate {
            None => builder.with_no_client_auth(),
            Some(certificate) => {
                let key = self.client_key(certificate, builder.crypto_provider())?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
            }
        };
        config.enable_sni = self.sends_name;
        Ok(config)
    }

    fn client_key(
        &self,
        certificate: &Path,
        provider: &CryptoProvider,
    ) -> Result<CertifiedKey, String> {
        let chain = read_chain(certificate)?;
        let key = read_key(self.key.as_deref().unwrap_or(certificate))?;
        let authorities = match &self.authorities {
            Authorities::File(path) => read_chain(path)?,
            Authorities::Text(text) => CertificateDer::pem_slice_iter(text.as_bytes())
                .flatten()
                .collect(),
            Authorities::System => Vec::new(),
        };
        certified_key(&chain, key, &authorities, provider)
            .map_err(|error| format!("certfile and keyfile are not a pair: {error}"))
    }
}

/// Parses a list such as `tlsv1.2,tlsv1.3`. Older versions are never used.
fn versions(list: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let known = [("tlsv1.3", &TLS13), ("tlsv1.2", &TLS12)].into_iter();
    let listed = known.filter(|(name, _)| list.split(',').any(|listed| listed == *name));
    let versions: Vec<_> = listed.map(|(_, version)| version).collect();
    if versions.is_empty() {
        return Err(format!(
            "versions={list:.32} contains neither tlsv1.2 nor tlsv1.3"
        ));
    }
    Ok(versions)
}

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = read_pem(path)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    chain.ok_or_else(|| format!("{} contains no PEM certificate", path.display()))
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    // Discard the parser's error, which could quote part of the key.
    PrivateKeyDer::from_pem_slice(&read_pem(path)?)
        .map_err(|_| format!("{} contains no unencrypted PEM key", path.display()))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, String> {
    let shown = path.display();
    let unreadable = |error| format!("cannot read {shown}: {error}");
    let file = std::fs::metadata(path).map_err(unreadable)?;
    // Reading a device or a pipe might never finish.
    if !file.is_file() || file.len() > PEM_BYTES {
        return Err(format!(
            "{shown} must be a regular file of at most {PEM_BYTES} bytes"
        ));
    }
    std::fs::read(path).map_err(unreadable)
}
