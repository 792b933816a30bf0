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

/// Returns the earliest expiry among the leaf certificate and its intermediate CAs, in seconds since 1970. If `now` is given,
/// also validates the chain at that time.
///
/// # Errors
/// Fails if a certificate is not valid at `now`, or the leaf is not signed by any of the certificates that follow it.
pub(super) fn check_server(
    file: ConfiguredFile<'_>,
    chain: &[CertificateDer<'static>],
    now: Option<SystemTime>,
) -> Result<i64, TlsError> {
    let Some((leaf, issuers)) = chain.split_first() else {
        return Ok(i64::MAX);
    };
    let mut not_after = i64::MAX;
    for certificate in certification_path(leaf, issuers) {
        let certificate = parse(file, &certificate)?;
        let validity = certificate.validity();
        let period = validity.not_before.timestamp()..=validity.not_after.timestamp();
        if now.is_some_and(|now| !period.contains(&seconds(now))) {
            return Err(TlsError::OutOfTime {
                path: file.path.to_path_buf(),
                subject: certificate.subject().to_string(),
                period: format!("from {} to {}", validity.not_before, validity.not_after),
            });
        }
        not_after = not_after.min(*period.end());
    }
    if let Some(now) = now {
        check_chain(file, leaf, issuers, now)?;
    }
    Ok(not_after)
}

/// Checks that `leaf` is signed by one of `issuers`, in any order. Passes if there are none.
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
        // X.509 version 1 has no CA flag, so accept self-signed certificates too.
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

/// Returns the certificates to send to peers. As in RabbitMQ, a lone certificate is completed with intermediate CAs from
/// `authorities`.
pub(super) fn complete_chain(
    chain: &[CertificateDer<'static>],
    authorities: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    match chain {
        [leaf] => certification_path(leaf, authorities),
        _ => chain.to_vec(),
    }
}

/// Returns `leaf` followed by its intermediate CAs from `authorities`. Omits the root, because clients use their own copy.
fn certification_path(
    leaf: &CertificateDer<'static>,
    authorities: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    let mut path = vec![leaf.clone()];
    while let Some(issuer) = path
        .last()
        .and_then(|last| intermediate_of(last, authorities))
        && !path.contains(issuer)
    {
        path.push(issuer.clone());
    }
    path
}

/// Finds the intermediate CA whose subject is the issuer of `certificate`, preferring the one that expires last.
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

/// Returns the earliest expiry among the revocation lists, in seconds since 1970.
///
/// # Errors
/// Fails if a list cannot be parsed, or if `now` is given and a list has expired by then.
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

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    use super::*;

    type Certificate = rcgen::CertifiedIssuer<'static, KeyPair>;

    fn until(year: i32, name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        if name != "server" {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }
        params
    }

    fn sign(params: CertificateParams, issuer: &Certificate) -> Certificate {
        Certificate::signed_by(params, KeyPair::generate().unwrap(), issuer).unwrap()
    }

    #[test]
    fn server_certificate_ends_with_the_first_of_its_intermediate_authorities() {
        let key = KeyPair::generate().unwrap();
        let root = Certificate::self_signed(until(2050, "root"), key).unwrap();
        let upper = sign(until(2030, "upper"), &root);
        let lower = sign(until(2040, "lower"), &upper);
        let unrelated = sign(until(2020, "unrelated"), &root);
        let server = sign(until(2035, "server"), &lower);
        let chain = [server, unrelated, upper, lower].map(|it| it.der().clone());
        let file = ConfiguredFile {
            path: Path::new("tls.crt"),
            setting: "tls.certificate",
        };
        let check_in = |year| check_server(file, &chain, Some(date_time_ymd(year, 1, 1).into()));

        let end = date_time_ymd(2030, 1, 1).unix_timestamp();
        assert_eq!(check_in(2029).unwrap(), end);
        assert_eq!(check_server(file, &chain, None).unwrap(), end);
        let error = check_in(2031).unwrap_err().to_string();
        assert!(error.contains("CN=upper"), "{error}");
    }
}
