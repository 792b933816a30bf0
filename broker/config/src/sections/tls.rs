//! `[tls]`: certificates of the TLS listeners and of their clients.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;

/// Certificates for all TLS listeners, as PEM files. The broker reads the files every ten seconds. It uses
/// new certificates for new connections, and logs unusable files.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// The server's certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// CAs of client certificates. Required unless `client_certificates` is `none`.
    pub ca: Option<PathBuf>,
    /// Revocation lists. With it, each CA of a client certificate needs a valid list. Default: none, and the
    /// broker does not check revocation.
    pub crl: Option<PathBuf>,
    /// Client certificates on `listeners.amqps`. Default: `none`.
    #[serde(default)]
    pub client_certificates: ClientCertificates,
    /// Client certificates on the HTTPS listeners. Clients still log in with a password or token. Default:
    /// `none`.
    #[serde(default)]
    pub https_client_certificates: ClientCertificates,
    /// The oldest TLS version that the broker accepts. Default: `1.2`.
    #[serde(default)]
    pub min_version: TlsVersion,
    /// The cipher suites that the broker accepts. A TLS version without a listed suite is off. Default: all.
    #[serde(default = "all_cipher_suites")]
    pub cipher_suites: Vec<CipherSuite>,
    /// The name in a client certificate that is the user's name (SASL EXTERNAL). Default: none, and
    /// certificates do not log in.
    pub login_from: Option<CertificateLogin>,
    /// True if AMQP clients can log in only with their certificate, on all ports. Default: false.
    #[serde(default)]
    pub login_required: bool,
    /// True if the chain of a client must end at a root CA in `ca`, as in RabbitMQ. Default: false, so an intermediate CA
    /// or the client's own self-signed certificate in `ca` is enough.
    #[serde(default)]
    pub require_root_ca: bool,
    /// True to accept certificates of X.509 version 1, in `certificate` and from clients. Default: false.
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

/// A name in a certificate, as in RabbitMQ's `ssl_cert_login_from`. The broker uses the first of several
/// alternative names of one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateLogin {
    /// The alternative name of type URI, such as a SPIFFE ID.
    SanUri,
    /// The alternative name of type DNS.
    SanDns,
    /// The alternative name of type e-mail.
    SanEmail,
    /// The subject's only common name.
    CommonName,
    /// The subject in the format of RFC 4514: `CN=alice,O=example`.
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

/// Requirement for client certificates, from the weakest to the strictest.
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
