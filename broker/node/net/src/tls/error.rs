//! Errors in TLS files.

use std::path::PathBuf;

use super::version_1::RENEWAL;
use crate::limits::TLS_FILE_BYTES;

/// Why the TLS files cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error(
        "cannot read {path} ({setting}): {reason}; configure a file that exists and that this process can read"
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// The configuration key.
        setting: &'static str,
        /// The cause.
        reason: String,
    },
    /// A file is not valid PEM.
    #[error(
        "{path} ({setting}) is not a PEM file: {reason}; expected base64 between -----BEGIN …----- and -----END …----- lines"
    )]
    Pem {
        /// The file.
        path: PathBuf,
        /// The configuration key.
        setting: &'static str,
        /// The cause.
        reason: &'static str,
    },
    /// A file lacks a required item.
    #[error(
        "{path} ({setting}) has no {what}: the file needs a section that begins with -----BEGIN {label}-----"
    )]
    Missing {
        /// The file.
        path: PathBuf,
        /// The configuration key.
        setting: &'static str,
        /// The missing item.
        what: &'static str,
        /// The PEM label of the missing item.
        label: &'static str,
    },
    /// A certificate cannot be parsed.
    #[error("{path} ({setting}) is invalid: {reason}; issue a new one")]
    Certificate {
        /// The file.
        path: PathBuf,
        /// The configuration key.
        setting: &'static str,
        /// The cause.
        reason: String,
    },
    /// The private key is invalid.
    #[error(
        "{path} (tls.key) has an invalid private key: {reason}; use an RSA, ECDSA or Ed25519 key without a password"
    )]
    Key {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The private key is password-protected.
    #[error(
        "{path} (tls.key) is encrypted, and the broker cannot decrypt keys; remove the password with `openssl pkey -in \
         {path} -out key.pem`"
    )]
    EncryptedKey {
        /// The file.
        path: PathBuf,
    },
    /// Certificate and key do not match.
    #[error(
        "the private key in {key} (tls.key) does not match the first certificate in {certificate} (tls.certificate); \
         configure a matching pair"
    )]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// The key's file.
        key: PathBuf,
    },
    /// A file exceeds the size limit.
    #[error(
        "{path} ({setting}) is longer than the limit of {TLS_FILE_BYTES} bytes; check that the setting names the right file"
    )]
    TooLong {
        /// The file.
        path: PathBuf,
        /// The configuration key.
        setting: &'static str,
    },
    /// The server certificate or one of its intermediate CAs has expired or is not yet valid.
    #[error(
        "the certificate of '{subject}' in {path} (tls.certificate) has expired or is not yet valid; it is valid {period}; \
         issue a new one"
    )]
    OutOfTime {
        /// The file.
        path: PathBuf,
        /// The distinguished name in the certificate.
        subject: String,
        /// The period of validity.
        period: String,
    },
    /// The server certificate has X.509 version 1, which the settings do not allow.
    #[error("the first certificate in {path} (tls.certificate) has X.509 version 1; {RENEWAL}")]
    Version1 {
        /// The file.
        path: PathBuf,
    },
    /// The first certificate is not signed by any of the others in the file.
    #[error(
        "the first certificate in {path} (tls.certificate) is not signed by the certificates that follow it: {reason}; \
         include either the complete chain of intermediate certificates or none"
    )]
    Chain {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// None of the CA certificates is currently valid.
    #[error(
        "no CA certificate in {path} (tls.ca) is currently valid; add the current CAs that sign client certificates"
    )]
    OldAuthorities {
        /// The file.
        path: PathBuf,
    },
    /// A certificate revocation list has expired.
    #[error(
        "a certificate revocation list in {path} (tls.crl) expired at {next_update}; install the current list"
    )]
    OldList {
        /// The file.
        path: PathBuf,
        /// The time at which the list expired.
        next_update: String,
    },
    /// TLS cannot be configured for another reason.
    #[error("cannot configure TLS: {0}")]
    Other(String),
}

impl TlsError {
    /// Returns the configuration key that names the file.
    pub fn setting(&self) -> &'static str {
        match self {
            Self::Read { setting, .. }
            | Self::Pem { setting, .. }
            | Self::Missing { setting, .. }
            | Self::Certificate { setting, .. }
            | Self::TooLong { setting, .. } => setting,
            Self::Key { .. } | Self::EncryptedKey { .. } | Self::Mismatch { .. } => "tls.key",
            Self::OutOfTime { .. } | Self::Version1 { .. } | Self::Chain { .. } => {
                "tls.certificate"
            }
            Self::OldAuthorities { .. } => "tls.ca",
            Self::OldList { .. } => "tls.crl",
            Self::Other(_) => "tls",
        }
    }
}
