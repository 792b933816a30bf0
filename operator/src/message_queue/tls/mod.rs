//! The operator-managed CA and broker certificate. Each reconcile passes the stored ones through [`renew`].
//!
//! CA rotation doesn't interrupt clients. The new CA is added to the trust bundle first and starts signing after
//! [`Lifetimes::overlap`]. The old CA is removed after a second overlap.
//!
//! ```text
//!              added                signs                 removed
//! previous ──────────────────────────┤·······················│        ── signs   ·· is trusted
//! next              │················├───────────────────────────────
//!                   ├──── overlap ───┼────── overlap ────────┤
//! ```
//!
//! Certificates and keys are the only state. The schedule (`rotation.rs`) derives from their creation times, so it tolerates
//! reconciles at any time and the loss of some Secrets. `x509.rs` parses and issues certificates.

pub mod cert_manager;
mod rotation;
mod trust_bundle;
mod x509;

use std::fmt;
use std::time::Duration;
pub(crate) use x509::{blocks as pem_blocks, other_server_name};

pub use trust_bundle::TrustBundle;
use warren_crds::Lifetimes;
pub(crate) use x509::COMMON_NAME_MAX;
use x509::Ca;
pub use x509::CertificateError;

/// Certificates and their keys, in PEM.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PemPair {
    /// Broker certificate, or all trusted CA certificates with the newest first.
    pub certificate: String,
    /// Private keys (PKCS #8). They are never logged. A CA whose key is lost has none.
    pub key: String,
}

impl fmt::Debug for PemPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PemPair")
            .field("certificate", &self.certificate)
            .finish_non_exhaustive()
    }
}

/// Certificates as stored in Secrets. The operator replaces missing and unreadable ones.
#[derive(Clone, Debug, Default)]
pub struct StoredCertificates {
    /// CA certificates and their keys.
    pub ca: PemPair,
    /// Broker certificate.
    pub leaf: PemPair,
    /// CA certificates that clients trusted when the broker certificate was stored.
    pub trust_bundle: String,
}

/// Inputs to certificate renewal.
#[derive(Clone, Copy, Debug)]
pub struct CertificateRequest<'a> {
    /// All DNS names and IP addresses of the brokers. The first one is also part of the CA's name.
    pub names: &'a [String],
    /// True if brokers also use the certificate for client authentication to each other.
    pub is_for_clients: bool,
    /// Lifetimes of new certificates.
    pub lifetimes: Lifetimes,
    /// Value of the CA rotation annotation. Each new value triggers one rotation.
    pub rotate: Option<&'a str>,
    /// Current Unix time, in seconds.
    pub now: i64,
}

/// Valid certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// CA certificates and their keys.
    pub ca: PemPair,
    /// Broker certificate.
    pub leaf: PemPair,
    /// Expiry of the broker certificate, as Unix time.
    pub leaf_not_after: i64,
    /// Time until the next rotation step may be due.
    pub due_in: Duration,
    /// Expiry of the stored broker certificate, if its renewal is overdue. As Unix time.
    pub overdue: Option<i64>,
}

/// Renews the stored certificates if that is due.
///
/// # Errors
/// The OS random number generator failed.
pub fn renew(
    stored: &StoredCertificates,
    request: &CertificateRequest<'_>,
) -> Result<Certificates, CertificateError> {
    let mut cas = x509::read(stored);
    let overdue = cas
        .iter()
        .find_map(|ca| rotation::overdue(ca.leaf.as_ref()?, request.now));
    if rotation::needs_new_ca(&cas, request) {
        cas.insert(0, Ca::new(request)?);
    }
    let active = rotation::active(&cas, request).unwrap_or(0);
    let leaf = cas[active].leaf_for(request)?;
    rotation::remove_retired(&mut cas, active, &leaf, request);
    let due = rotation::next_change(&cas, &leaf, request);
    Ok(Certificates {
        ca: x509::to_pem(&cas),
        leaf_not_after: leaf.validity.not_after,
        leaf: leaf.pair,
        due_in: Duration::from_secs(u64::try_from(due - request.now).unwrap_or(0)),
        overdue,
    })
}

#[cfg(test)]
mod tests;
