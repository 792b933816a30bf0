//! Checks the validity periods and chains of the server's own files. The TLS library checks only
//! those of its peers.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::ParsedCertificate;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::error::TlsError;
use super::material::{ConfiguredFile, unreadable_certificate};
use super::trust::is_self_signed;
use super::version_1;

/// Returns the end of the first certificate's validity, in seconds since 1970. `now`: the time at
/// which the certificate and its chain have to be valid; `None` skips that check.
///
/// # Errors
/// The certificate is not valid at `now`, or none of those behind it has signed it.
pub(super) fn check_server(
    file: ConfiguredFile<'_>,
    chain: &[CertificateDer<'static>],
    now: Option<SystemTime>,
) -> Result<i64, TlsError> {
    let Some((leaf, issuers)) = chain.split_first() else {
        return Ok(i64::MAX);
    };
    let validity = parse(file, leaf)?.validity().clone();
    if let Some(now) = now {
        if !(validity.not_before.timestamp()..=validity.not_after.timestamp())
            .contains(&seconds(now))
        {
            let period = format!("from {} to {}", validity.not_before, validity.not_after);
            return Err(TlsError::OutOfTime {
                path: file.path.to_path_buf(),
                period,
            });
        }
        check_chain(file, leaf, issuers, now)?;
    }
    Ok(validity.not_after.timestamp())
}

/// Returns an error if the certificates behind the first one do not sign it. Their order does not
/// matter.
fn check_chain(
    file: ConfiguredFile<'_>,
    leaf: &CertificateDer<'static>,
    issuers: &[CertificateDer<'static>],
    now: SystemTime,
) -> Result<(), TlsError> {
    if issuers.is_empty() {
        return Ok(());
    }
    let mut roots = RootCertStore::empty();
    for issuer in issuers {
        roots
            .add(issuer.clone())
            .map_err(|error| unreadable_certificate(file, &error))?;
    }
    let leaf = version_1::upgrade(leaf);
    let leaf =
        ParsedCertificate::try_from(&leaf).map_err(|error| unreadable_certificate(file, &error))?;
    let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
    let algorithms = version_1::provider().signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(&leaf, &roots, issuers, now, algorithms).map_err(
        |error| {
            let reason = match error {
                rustls::Error::InvalidCertificate(reason) => format!("{reason:?}"),
                other => other.to_string(),
            };
            TlsError::Chain {
                path: file.path.to_path_buf(),
                reason,
            }
        },
    )
}

/// Checks that at least one certificate is a CA that is valid at `now`. Handshakes ignore the others.
///
/// # Errors
/// A certificate cannot be parsed, or there is no valid CA.
pub(super) fn check_authorities(
    file: ConfiguredFile<'_>,
    authorities: &[CertificateDer<'static>],
    now: SystemTime,
) -> Result<(), TlsError> {
    let mut valid = false;
    for authority in authorities {
        let authority = parse(file, authority)?;
        // Certificates of X.509 version 1 have no CA flag. Self-signed ones are accepted.
        if !authority.is_ca() && !is_self_signed(&authority) {
            continue;
        }
        let period = authority.validity();
        valid |=
            (period.not_before.timestamp()..=period.not_after.timestamp()).contains(&seconds(now));
    }
    if valid {
        Ok(())
    } else {
        Err(TlsError::OldAuthorities {
            path: file.path.to_path_buf(),
        })
    }
}

/// Returns the certificates to send to clients. As in RabbitMQ, a server certificate without a chain gets its intermediate
/// CAs from `authorities`.
pub(super) fn complete_chain(
    chain: &[CertificateDer<'static>],
    authorities: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    let mut complete = chain.to_vec();
    if chain.len() > 1 {
        return complete;
    }
    while let Some(issuer) = complete
        .last()
        .and_then(|last| intermediate_of(last, authorities))
        && !complete.contains(issuer)
    {
        complete.push(issuer.clone());
    }
    complete
}

/// Returns the intermediate CA with the name of the issuer of `certificate`. Of several, it is the last one to expire.
fn intermediate_of<'a>(
    certificate: &CertificateDer<'_>,
    authorities: &'a [CertificateDer<'static>],
) -> Option<&'a CertificateDer<'static>> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    authorities
        .iter()
        .filter_map(|der| Some((der, X509Certificate::from_der(der).ok()?.1)))
        .filter(|(_, ca)| {
            ca.subject().as_raw() == certificate.issuer().as_raw() && !is_self_signed(ca)
        })
        .max_by_key(|(_, ca)| ca.validity().not_after.timestamp())
        .map(|(der, _)| der)
}

/// Returns the times at which the CAs among these certificates expire, in seconds since 1970.
pub(super) fn expiries(certificates: &[CertificateDer<'static>]) -> impl Iterator<Item = i64> {
    certificates
        .iter()
        .filter_map(|certificate| X509Certificate::from_der(certificate).ok())
        .filter(|(_, parsed)| parsed.is_ca() || is_self_signed(parsed))
        .map(|(_, parsed)| parsed.validity().not_after.timestamp())
}

/// Returns the time at which the first revocation list expires, in seconds since 1970. `now`: the
/// time at which no list may have expired; `None` skips that check.
///
/// # Errors
/// A list has expired or cannot be parsed.
pub(super) fn check_lists(
    file: ConfiguredFile<'_>,
    lists: &[CertificateRevocationListDer<'static>],
    now: Option<SystemTime>,
) -> Result<Option<i64>, TlsError> {
    let mut first = None;
    for list in lists {
        let (_, list) = CertificateRevocationList::from_der(list)
            .map_err(|error| cannot_be_read(file, &error))?;
        let Some(next_update) = list.next_update() else {
            continue;
        };
        if now.is_some_and(|now| next_update.timestamp() < seconds(now)) {
            return Err(TlsError::OldList {
                path: file.path.to_path_buf(),
                next_update: next_update.to_string(),
            });
        }
        let earlier = first.unwrap_or(i64::MAX).min(next_update.timestamp());
        first = Some(earlier);
    }
    Ok(first)
}

pub(super) fn parse<'a>(
    file: ConfiguredFile<'_>,
    certificate: &'a CertificateDer<'static>,
) -> Result<X509Certificate<'a>, TlsError> {
    X509Certificate::from_der(certificate)
        .map(|(_, parsed)| parsed)
        .map_err(|error| cannot_be_read(file, &error))
}

fn cannot_be_read(
    ConfiguredFile { path, setting }: ConfiguredFile<'_>,
    error: &impl ToString,
) -> TlsError {
    TlsError::Certificate {
        path: Path::to_path_buf(path),
        setting,
        reason: error.to_string(),
    }
}

fn seconds(now: SystemTime) -> i64 {
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}
