//! Reads the TLS files and creates server configurations from them.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertRevocationListError, ServerConfig, SupportedCipherSuite};
use sha2::{Digest, Sha256};
use warren_config::{CipherSuite, ClientCertificates, TlsConfig, TlsVersion};
use warren_model::Secret;

use super::error::TlsError;
use super::trust::{Authority, ClientVerifier, Trust};
use super::validity;
use super::version_1::{self, UpgradingVerifier};
use crate::limits::TLS_FILE_BYTES;

/// The contents of the TLS files from a single read.
pub(super) struct Material {
    certificate: Vec<u8>,
    key: Secret,
    ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

/// The server configurations from one [`Material`].
#[derive(Debug)]
pub(super) struct ServerConfigs {
    /// For AMQP.
    pub(super) amqps: Arc<ServerConfig>,
    /// For HTTP.
    pub(super) https: Arc<ServerConfig>,
    /// Earliest expiry among the server certificate and its intermediate CAs, in seconds since 1970.
    pub(super) not_after: i64,
    /// Earliest expiry among the CAs in `tls.ca`, in seconds since 1970.
    pub(super) ca_not_after: Option<i64>,
    /// Earliest expiry among the revocation lists, in seconds since 1970.
    pub(super) next_update: Option<i64>,
    pub(super) expiry: Expiry,
}

/// When handshakes will start to fail because a file has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Expiry {
    /// In seconds since 1970.
    pub(super) not_after: i64,
    /// The setting that names the file.
    pub(super) setting: &'static str,
}

/// A file and the setting that names it.
#[derive(Debug, Clone, Copy)]
pub(super) struct ConfiguredFile<'a> {
    pub(super) path: &'a Path,
    pub(super) setting: &'static str,
}

/// Validates the TLS files as of `now` and returns the errors found. The files are only checked against each other if each is
/// valid on its own.
pub fn check_files(config: &TlsConfig, now: SystemTime) -> Vec<TlsError> {
    let TlsConfig {
        certificate,
        key,
        ca,
        crl,
        ..
    } = config;
    let errors: Vec<_> = [
        check_file(Some(certificate), "tls.certificate", check_certificates),
        check_file(Some(key), "tls.key", check_private_key),
        check_file(ca.as_ref(), "tls.ca", check_certificates),
        check_file(crl.as_ref(), "tls.crl", check_revocation_lists),
    ]
    .into_iter()
    .flatten()
    .collect();
    if !errors.is_empty() {
        return errors;
    }
    let combined =
        Material::read(config).and_then(|material| material.server_configs(config, Some(now)));
    combined.err().into_iter().collect()
}

fn check_file(
    path: Option<&PathBuf>,
    setting: &'static str,
    check: fn(ConfiguredFile<'_>, &[u8]) -> Result<(), TlsError>,
) -> Option<TlsError> {
    let file = ConfiguredFile {
        path: path?,
        setting,
    };
    read_file(file).and_then(|pem| check(file, &pem)).err()
}

fn check_certificates(file: ConfiguredFile<'_>, pem: &[u8]) -> Result<(), TlsError> {
    certificates(file, pem).map(drop)
}

fn check_private_key(file: ConfiguredFile<'_>, pem: &[u8]) -> Result<(), TlsError> {
    private_key(file, pem).map(drop)
}

fn check_revocation_lists(file: ConfiguredFile<'_>, pem: &[u8]) -> Result<(), TlsError> {
    revocation_lists(file, pem).map(drop)
}

/// The parsed contents of the files.
struct ParsedMaterial {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    /// The CAs that sign client certificates.
    authorities: Vec<CertificateDer<'static>>,
    revocation_lists: Vec<CertificateRevocationListDer<'static>>,
}

impl Material {
    /// Reads the files.
    ///
    /// # Errors
    /// A file cannot be read, or is longer than [`TLS_FILE_BYTES`].
    pub(super) fn read(config: &TlsConfig) -> Result<Self, TlsError> {
        let certificate = ConfiguredFile {
            path: &config.certificate,
            setting: "tls.certificate",
        };
        let key = ConfiguredFile {
            path: &config.key,
            setting: "tls.key",
        };
        Ok(Self {
            certificate: read_file(certificate)?,
            key: Secret::from(read_file(key)?),
            ca: read_optional_file(config.ca.as_ref(), "tls.ca")?,
            crl: read_optional_file(config.crl.as_ref(), "tls.crl")?,
        })
    }

    /// Returns a digest of the contents. A missing file is treated as an empty one.
    pub(super) fn digest(&self) -> [u8; 32] {
        let files = [
            &self.certificate,
            self.key.expose(),
            self.ca.as_deref().unwrap_or_default(),
            self.crl.as_deref().unwrap_or_default(),
        ];
        files
            .into_iter()
            .fold(Sha256::new(), |digest, file| {
                digest.chain_update(Sha256::digest(file))
            })
            .finalize()
            .into()
    }

    /// Builds the server configurations, checking validity periods against `now` if it is given.
    ///
    /// # Errors
    /// Fails if a file is invalid, the files don't match each other, or a certificate is not valid at `now`.
    pub(super) fn server_configs(
        &self,
        config: &TlsConfig,
        now: Option<SystemTime>,
    ) -> Result<ServerConfigs, TlsError> {
        let parsed = self.parse(config)?;
        if !config.allow_x509_version_1 && parsed.chain.first().is_some_and(version_1::is_version_1)
        {
            let path = config.certificate.clone();
            return Err(TlsError::Version1 { path });
        }
        let amqps = Arc::new(parsed.server_config(config, config.client_certificates)?);
        let mut https = parsed.server_config(config, config.https_client_certificates)?;
        // The HTTP server does not support HTTP/2.
        https.alpn_protocols = vec![b"http/1.1".to_vec()];
        let certificate = ConfiguredFile {
            path: &config.certificate,
            setting: "tls.certificate",
        };
        validity::check_server(certificate, &parsed.chain, now)?;
        // Don't fail on an expired intermediate CA from `tls.ca`, so that the file can still be updated to remove other CAs. The
        // expiry is only reported.
        let sent = validity::complete_chain(&parsed.chain, &parsed.authorities);
        let not_after = validity::check_server(certificate, &sent, None)?;
        if let (Some(path), Some(now)) = (&config.ca, now) {
            let setting = "tls.ca";
            let file = ConfiguredFile { path, setting };
            validity::check_authorities(file, &parsed.authorities, now)?;
        }
        let next_update = match &config.crl {
            Some(path) => {
                let setting = "tls.crl";
                let file = ConfiguredFile { path, setting };
                validity::check_lists(file, &parsed.revocation_lists, now)?
            }
            None => None,
        };
        let mut expiry = Expiry {
            not_after,
            setting: "tls.certificate",
        };
        if config
            .client_certificates
            .max(config.https_client_certificates)
            != ClientCertificates::None
        {
            let last_authority = validity::expiries(&parsed.authorities).max();
            for (not_after, setting) in [(last_authority, "tls.ca"), (next_update, "tls.crl")] {
                if let Some(not_after) = not_after {
                    expiry = expiry.min(Expiry { not_after, setting });
                }
            }
        }
        Ok(ServerConfigs {
            amqps,
            https: Arc::new(https),
            not_after,
            ca_not_after: validity::expiries(&parsed.authorities).min(),
            expiry,
            next_update,
        })
    }

    fn parse(&self, config: &TlsConfig) -> Result<ParsedMaterial, TlsError> {
        let certificate = ConfiguredFile {
            path: &config.certificate,
            setting: "tls.certificate",
        };
        let key = ConfiguredFile {
            path: &config.key,
            setting: "tls.key",
        };
        let mut parsed = ParsedMaterial {
            chain: certificates(certificate, &self.certificate)?,
            key: private_key(key, self.key.expose())?,
            authorities: Vec::new(),
            revocation_lists: Vec::new(),
        };
        if let (Some(path), Some(pem)) = (&config.ca, &self.ca) {
            let setting = "tls.ca";
            parsed.authorities = certificates(ConfiguredFile { path, setting }, pem)?;
        }
        if let (Some(path), Some(pem)) = (&config.crl, &self.crl) {
            let setting = "tls.crl";
            parsed.revocation_lists = revocation_lists(ConfiguredFile { path, setting }, pem)?;
        }
        Ok(parsed)
    }
}

impl ParsedMaterial {
    fn server_config(
        &self,
        config: &TlsConfig,
        clients: ClientCertificates,
    ) -> Result<ServerConfig, TlsError> {
        let mut provider = if config.allow_x509_version_1 {
            version_1::provider()
        } else {
            aws_lc_rs::default_provider()
        };
        let suites = config.cipher_suites.iter().copied();
        provider.cipher_suites = suites.map(cipher_suite).collect();
        let provider = Arc::new(provider);
        let mut versions = Vec::new();
        if config.accepts(TlsVersion::Tls13) {
            versions.push(&TLS13);
        }
        if config.accepts(TlsVersion::Tls12) {
            versions.push(&TLS12);
        }
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&versions)
            .map_err(|error| TlsError::Other(error.to_string()))?;
        let verifier = match clients {
            ClientCertificates::None => None,
            _ => Some(self.client_verifier(config, clients, provider.clone())?),
        };
        let builder = match &verifier {
            Some(verifier) if config.allow_x509_version_1 => {
                builder.with_client_cert_verifier(Arc::new(UpgradingVerifier(verifier.clone())))
            }
            Some(verifier) => builder.with_client_cert_verifier(verifier.clone()),
            None => builder.with_no_client_auth(),
        };
        let key = certified_key(
            &self.chain,
            self.key.clone_key(),
            &self.authorities,
            &provider,
        )
        .map_err(|error| unusable(&config.certificate, &config.key, error))?;
        let mut server = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        // Disable the session cache: like tickets, it would resume sessions without checking the client certificate.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        if verifier.is_some() {
            // A resumed session skips the client certificate, which may have been revoked since.
            server.send_tls13_tickets = 0;
        } else {
            // The ticket keys change every six hours, and with each reload.
            server.ticketer =
                aws_lc_rs::Ticketer::new().map_err(|error| TlsError::Other(error.to_string()))?;
        }
        Ok(server)
    }

    /// Creates the verifier of client certificates.
    fn client_verifier(
        &self,
        config: &TlsConfig,
        clients: ClientCertificates,
        provider: Arc<CryptoProvider>,
    ) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
        let path = config.ca.as_deref().unwrap_or_else(|| Path::new(""));
        let setting = "tls.ca";
        let authorities = self
            .authorities
            .iter()
            .map(|certificate| Authority::new(ConfiguredFile { path, setting }, certificate))
            .collect::<Result<_, _>>()?;
        let trust = Trust {
            authorities,
            revocation_lists: self.revocation_lists.clone(),
            requires_root: config.require_root_ca,
            is_mandatory: clients == ClientCertificates::Required,
            provider,
        };
        let verifier = ClientVerifier::new(trust).map_err(|error| match (error, &config.crl) {
            (rustls::server::VerifierBuilderError::InvalidCrl(error), Some(crl)) => {
                unreadable_list(crl, &error)
            }
            (error, _) => TlsError::Other(format!(
                "the CA certificates in {}: {error}",
                path.display()
            )),
        })?;
        Ok(Arc::new(verifier))
    }
}

/// Returns the chain and key that this node presents to peers. As in RabbitMQ, a lone certificate is completed with intermediate
/// CAs from `authorities`, and it may be X.509 version 1.
///
/// # Errors
/// The key is unusable, or does not belong to the first certificate.
pub fn certified_key(
    chain: &[CertificateDer<'static>],
    key: PrivateKeyDer<'static>,
    authorities: &[CertificateDer<'static>],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let upgraded = chain
        .iter()
        .map(version_1::upgrade)
        .map(CertificateDer::into_owned)
        .collect();
    let checked = CertifiedKey::from_der(upgraded, key, provider)?;
    let chain = validity::complete_chain(chain, authorities);
    Ok(CertifiedKey::new(chain, checked.key))
}

fn read_optional_file(
    path: Option<&PathBuf>,
    setting: &'static str,
) -> Result<Option<Vec<u8>>, TlsError> {
    path.map(|path| read_file(ConfiguredFile { path, setting }))
        .transpose()
}

fn read_file(ConfiguredFile { path, setting }: ConfiguredFile<'_>) -> Result<Vec<u8>, TlsError> {
    let bytes = read_bytes(path).map_err(|error| TlsError::Read {
        path: path.to_path_buf(),
        setting,
        reason: error.to_string(),
    })?;
    if bytes.len() as u64 > TLS_FILE_BYTES {
        return Err(TlsError::TooLong {
            path: path.to_path_buf(),
            setting,
        });
    }
    Ok(bytes)
}

fn certificates(
    file: ConfiguredFile<'_>,
    bytes: &[u8],
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let wanted = PemItem {
        what: "certificate",
        label: "CERTIFICATE",
    };
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    let certificates = found.map_err(|error| unreadable(file, wanted, error))?;
    if certificates.is_empty() {
        return Err(unreadable(file, wanted, pem::Error::NoItemsFound));
    }
    Ok(certificates)
}

fn private_key(file: ConfiguredFile<'_>, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    let wanted = PemItem {
        what: "private key without a password",
        label: "PRIVATE KEY",
    };
    PrivateKeyDer::from_pem_slice(bytes).map_err(|error| {
        // PKCS #8 has this word in its label, and OpenSSL's older format in a header.
        if String::from_utf8_lossy(bytes).contains("ENCRYPTED") {
            return TlsError::EncryptedKey {
                path: file.path.to_path_buf(),
            };
        }
        unreadable(file, wanted, error)
    })
}

fn revocation_lists(
    file: ConfiguredFile<'_>,
    bytes: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let wanted = PemItem {
        what: "certificate revocation list",
        label: "X509 CRL",
    };
    let found: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(bytes).collect();
    let lists = found.map_err(|error| unreadable(file, wanted, error))?;
    if lists.is_empty() {
        return Err(unreadable(file, wanted, pem::Error::NoItemsFound));
    }
    Ok(lists)
}

/// Reads at most one byte more than the size limit, so that the caller can detect an oversized file.
fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(TLS_FILE_BYTES + 1)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A kind of item in a PEM file.
#[derive(Clone, Copy)]
struct PemItem {
    what: &'static str,
    /// The text between `-----BEGIN ` and `-----`.
    label: &'static str,
}

/// Returns the error for a file that lacks an item or has an invalid one.
fn unreadable(
    ConfiguredFile { path, setting }: ConfiguredFile<'_>,
    item: PemItem,
    error: pem::Error,
) -> TlsError {
    let path = path.to_path_buf();
    let reason = match error {
        pem::Error::Io(error) => {
            return TlsError::Read {
                path,
                setting,
                reason: error.to_string(),
            };
        }
        pem::Error::NoItemsFound => {
            return TlsError::Missing {
                path,
                setting,
                what: item.what,
                label: item.label,
            };
        }
        // The parser's own messages quote the invalid line, which may be part of the key.
        pem::Error::MissingSectionEnd { .. } => "a section has no matching -----END …----- line",
        pem::Error::IllegalSectionStart { .. } => {
            "a -----BEGIN …----- line is incomplete or has extra text"
        }
        pem::Error::Base64Decode(_) => "a section is not valid base64",
        _ => "the file cannot be parsed",
    };
    TlsError::Pem {
        path,
        setting,
        reason,
    }
}

pub(super) fn unreadable_certificate(
    ConfiguredFile { path, setting }: ConfiguredFile<'_>,
    error: &rustls::Error,
) -> TlsError {
    // rustls's own message blames a peer's certificate, which would be misleading for the server's own.
    let reason = match error {
        rustls::Error::InvalidCertificate(reason) => format!("{reason:?}"),
        other => other.to_string(),
    };
    TlsError::Certificate {
        path: path.to_path_buf(),
        setting,
        reason,
    }
}

fn unreadable_list(path: &Path, error: &CertRevocationListError) -> TlsError {
    TlsError::Certificate {
        path: path.to_path_buf(),
        setting: "tls.crl",
        reason: format!("{error:?}"),
    }
}

/// Returns the error for a certificate and key that parse but cannot be used together.
fn unusable(certificate: &Path, key: &Path, error: rustls::Error) -> TlsError {
    match error {
        rustls::Error::InconsistentKeys(_) => TlsError::Mismatch {
            certificate: certificate.to_path_buf(),
            key: key.to_path_buf(),
        },
        rustls::Error::InvalidCertificate(_) => unreadable_certificate(
            ConfiguredFile {
                path: certificate,
                setting: "tls.certificate",
            },
            &error,
        ),
        rustls::Error::General(reason) => TlsError::Key {
            path: key.to_path_buf(),
            reason,
        },
        other => TlsError::Other(other.to_string()),
    }
}

fn cipher_suite(suite: CipherSuite) -> SupportedCipherSuite {
    use aws_lc_rs::cipher_suite as suites;
    match suite {
        CipherSuite::Aes256Gcm => suites::TLS13_AES_256_GCM_SHA384,
        CipherSuite::Aes128Gcm => suites::TLS13_AES_128_GCM_SHA256,
        CipherSuite::ChaCha20 => suites::TLS13_CHACHA20_POLY1305_SHA256,
        CipherSuite::EcdsaAes256Gcm => suites::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        CipherSuite::EcdsaAes128Gcm => suites::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::EcdsaChaCha20 => suites::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        CipherSuite::RsaAes256Gcm => suites::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        CipherSuite::RsaAes128Gcm => suites::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::RsaChaCha20 => suites::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
    }
}
