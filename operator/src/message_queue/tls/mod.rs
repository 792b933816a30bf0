//! TLS certificates of one MessageQueue: the CA, and the certificate of the brokers.
//!
//! A new CA replaces the old one without an interruption for clients. The operator first adds the
//! next CA to the trust bundle. After [`Lifetimes::overlap`] the next CA signs the certificates.
//! After another overlap the operator removes the previous CA.
//!
//! ```text
//!              added                signs                 removed
//! previous ──────────────────────────┤·······················│        ── signs   ·· is trusted
//! next              │················├───────────────────────────────
//!                   ├──── overlap ───┼────── overlap ────────┤
//! ```
//!
//! The operator stores only certificates and keys. All times follow from the creation times in the
//! certificates (`rotation.rs`), so a reconcile may come at any time and some Secrets may be lost.
//! `x509.rs` reads and issues certificates.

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

/// Requirements for the certificates.
#[derive(Clone, Copy, Debug)]
pub struct CertificateRequest<'a> {
    /// All DNS names and IP addresses of the brokers. The first one is also part of the CA's name.
    pub names: &'a [String],
    /// True if the brokers also connect to each other with the certificate.
    pub is_for_clients: bool,
    /// Lifetimes of new certificates.
    pub lifetimes: Lifetimes,
    /// Value of the annotation that asks for a new CA. Each new value asks once.
    pub rotate: Option<&'a str>,
    /// Seconds since 1970.
    pub now: i64,
}

/// Valid certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates {
    /// CA certificates and their keys.
    pub ca: PemPair,
    /// Broker certificate.
    pub leaf: PemPair,
    /// Expiry of the broker certificate, in seconds since 1970.
    pub leaf_not_after: i64,
    /// Time until the next change can be due.
    pub due_in: Duration,
    /// Expiry of the stored broker certificate, if its renewal is overdue. In seconds since 1970.
    pub overdue: Option<i64>,
}

/// Renews the stored certificates if that is due.
///
/// # Errors
/// The operating system gives no random bytes for a key.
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
