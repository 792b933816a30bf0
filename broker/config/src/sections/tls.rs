//! `[tls]`: server and client certificates.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;

/// Certificates for all TLS listeners, as PEM files. The files are reloaded every ten seconds, so renewed certificates
/// apply to new connections without a restart. Unusable files are logged.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The server certificate, followed by any intermediates.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
    /// CAs to trust for client certificates. Required unless `client_certificates` is `none`.
    pub ca: Option<PathBuf>,
    /// Certificate revocation lists. If set, every CA in a client's chain needs a valid list. Default: none, so
    /// revocation isn't checked.
    pub crl: Option<PathBuf>,
    /// Whether clients on `listeners.amqps` present a certificate: `none`, `optional` or `required`. Default: `none`.
    #[serde(default)]
    pub client_certificates: ClientCertificates,
    /// Whether clients on the HTTPS listeners present a certificate. They still need a password or token to log in.
    /// Default: `none`.
    #[serde(default)]
    pub https_client_certificates: ClientCertificates,
    /// Minimum TLS version: `1.2` or `1.3`. Default: `1.2`.
    #[serde(default)]
    pub min_version: TlsVersion,
    /// Cipher suites to accept. A TLS version is disabled if none of its suites are listed. Default: all supported
    /// suites.
    #[serde(default = "all_cipher_suites")]
    pub cipher_suites: Vec<CipherSuite>,
    /// Enables certificate authentication (SASL EXTERNAL), and selects the certificate field that holds the user name.
    /// Default: disabled.
    pub login_from: Option<CertificateLogin>,
    /// Requires AMQP clients on all ports to authenticate with a certificate. Default: false.
    #[serde(default)]
    pub login_required: bool,
    /// Requires a client's chain to end at a root CA in `ca`, as RabbitMQ does. Default: false, so an intermediate CA
    /// or the client's own self-signed certificate in `ca` is enough.
    #[serde(default)]
    pub require_root_ca: bool,
    /// Accepts legacy X.509 version 1 certificates, both in `certificate` and from clients. Default: false.
    #[serde(default)]
    pub allow_x509_version_1: bool,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
pub enum TlsVersion {
    /// RFC 5246, with ephemeral keys and authenticated ciphers only.
    #[default]
    #[serde(rename = "1.2")]
    Tls12,
    /// RFC 8446.
    #[serde(rename = "1.3")]
    Tls13,
}

/// A cipher suite, with the name that OpenSSL and RabbitMQ use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub enum CipherSuite {
    /// TLS 1.3 with AES-256-GCM.
    #[serde(rename = "TLS_AES_256_GCM_SHA384")]
    Aes256Gcm,
    /// TLS 1.3 with AES-128-GCM.
    #[serde(rename = "TLS_AES_128_GCM_SHA256")]
    Aes128Gcm,
    /// TLS 1.3 with ChaCha20-Poly1305.
    #[serde(rename = "TLS_CHACHA20_POLY1305_SHA256")]
    ChaCha20,
    /// TLS 1.2 with an ECDSA key and AES-256-GCM.
    #[serde(rename = "ECDHE-ECDSA-AES256-GCM-SHA384")]
    EcdsaAes256Gcm,
    /// TLS 1.2 with an ECDSA key and AES-128-GCM.
    #[serde(rename = "ECDHE-ECDSA-AES128-GCM-SHA256")]
    EcdsaAes128Gcm,
    /// TLS 1.2 with an ECDSA key and ChaCha20-Poly1305.
    #[serde(rename = "ECDHE-ECDSA-CHACHA20-POLY1305")]
    EcdsaChaCha20,
    /// TLS 1.2 with an RSA key and AES-256-GCM.
    #[serde(rename = "ECDHE-RSA-AES256-GCM-SHA384")]
    RsaAes256Gcm,
    /// TLS 1.2 with an RSA key and AES-128-GCM.
    #[serde(rename = "ECDHE-RSA-AES128-GCM-SHA256")]
    RsaAes128Gcm,
    /// TLS 1.2 with an RSA key and ChaCha20-Poly1305.
    #[serde(rename = "ECDHE-RSA-CHACHA20-POLY1305")]
    RsaChaCha20,
}

impl CipherSuite {
    /// All suites, in the order of the broker's preference.
    pub const ALL: [Self; 9] = [
        Self::Aes256Gcm,
        Self::Aes128Gcm,
        Self::ChaCha20,
        Self::EcdsaAes256Gcm,
        Self::EcdsaAes128Gcm,
        Self::EcdsaChaCha20,
        Self::RsaAes256Gcm,
        Self::RsaAes128Gcm,
        Self::RsaChaCha20,
    ];

    /// Returns the TLS version that uses the suite.
    pub fn version(self) -> TlsVersion {
        match self {
            Self::Aes256Gcm | Self::Aes128Gcm | Self::ChaCha20 => TlsVersion::Tls13,
            _ => TlsVersion::Tls12,
        }
    }
}

fn all_cipher_suites() -> Vec<CipherSuite> {
    CipherSuite::ALL.to_vec()
}

/// The certificate field that holds the user name, like RabbitMQ's `ssl_cert_login_from`. If there are several subject
/// alternative names (SANs) of one type, the first is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateLogin {
    /// The URI SAN, such as a SPIFFE ID.
    SanUri,
    /// The DNS SAN.
    SanDns,
    /// The email SAN.
    SanEmail,
    /// The subject's common name, of which there must be exactly one.
    CommonName,
    /// The subject in RFC 4514 format, such as `CN=alice,O=example`.
    DistinguishedName,
}

impl fmt::Display for CertificateLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SanUri => "URI among its alternative names",
            Self::SanDns => "DNS name among its alternative names",
            Self::SanEmail => "e-mail address among its alternative names",
            Self::CommonName => "common name",
            Self::DistinguishedName => "subject",
        })
    }
}

/// Whether clients must present a certificate, ordered from least to most strict.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientCertificates {
    /// The server does not request certificates.
    #[default]
    None,
    /// Clients may present a certificate from a CA in `tls.ca`.
    Optional,
    /// Clients must present a certificate from a CA in `tls.ca`.
    Required,
}

impl TlsConfig {
    /// Returns whether the broker accepts a version of TLS.
    pub fn accepts(&self, version: TlsVersion) -> bool {
        let mut suites = self.cipher_suites.iter();
        version >= self.min_version && suites.any(|suite| suite.version() == version)
    }

    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        let Self {
            client_certificates,
            https_client_certificates,
            ..
        } = self;
        let modes = [
            ("tls.client_certificates", client_certificates),
            ("tls.https_client_certificates", https_client_certificates),
        ];
        let requesting = modes
            .into_iter()
            .filter(|(_, mode)| **mode != ClientCertificates::None);
        if self.ca.is_none() {
            for (setting, _) in requesting.clone() {
                invalid.add(
                    setting,
                    "needs tls.ca, a file with the CAs of client certificates",
                );
            }
        }
        if self.crl.is_some() && requesting.count() == 0 {
            let text = "needs tls.client_certificates or tls.https_client_certificates to be \
                        optional or required";
            invalid.add("tls.crl", text);
        }
        if !self.accepts(TlsVersion::Tls12) && !self.accepts(TlsVersion::Tls13) {
            let text = "has no suite for tls.min_version or later; add one, such as TLS_AES_256_GCM_SHA384";
            invalid.add("tls.cipher_suites", text);
        }
        if self.login_required && self.login_from.is_none() {
            invalid.add(
                "tls.login_required",
                "needs tls.login_from, or no AMQP client can log in",
            );
        }
        if self.login_from.is_some() && *client_certificates == ClientCertificates::None {
            invalid.add(
                "tls.login_from",
                "needs tls.client_certificates to be optional or required",
            );
        }
    }
}
