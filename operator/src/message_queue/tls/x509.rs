//! Reads and issues X.509 certificates and their keys.

use std::cmp::Reverse;
use std::net::IpAddr;

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
};
use time::OffsetDateTime;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;
use x509_parser::prelude::X509Certificate;

use super::rotation::{BACKDATED_SECONDS, Validity, seconds};
use super::{CertificateRequest, PemPair, StoredCertificates};
use crate::platform::fingerprint::fingerprint;

/// Limit for a common name, in characters (RFC 5280, appendix A.1).
pub(crate) const COMMON_NAME_MAX: usize = 64;

/// Error while issuing a certificate.
#[derive(Debug, thiserror::Error)]
#[error("cannot issue a certificate: {0}")]
pub struct CertificateError(#[from] rcgen::Error);

/// A CA. Clients trust it as long as the operator stores it.
pub(super) struct Ca {
    pair: PemPair,
    /// A CA whose key is lost cannot sign.
    pub(super) has_key: bool,
    pub(super) validity: Validity,
    /// [`rotation_id`] of the request for this CA, if a user requested it.
    pub(super) rotation: Option<String>,
    /// Broker certificate, if this CA signed it.
    pub(super) leaf: Option<Leaf>,
}

/// A certificate of the brokers.
#[derive(Clone)]
pub(super) struct Leaf {
    pub(super) pair: PemPair,
    pub(super) validity: Validity,
    /// DNS names and IP addresses.
    pub(super) names: Vec<String>,
}

/// Hashes the rotation annotation's value, which can be arbitrary text, for embedding in the CA certificate.
pub(super) fn rotation_id(value: &str) -> String {
    format!("rotation {}", fingerprint([value]))
}

/// Reads the stored CAs, newest first.
///
/// If none of them signed the leaf, some were lost, so recover them from the trust bundle stored with the leaf. Recover all of
/// them, because some brokers may still serve the previous certificate.
pub(super) fn read(stored: &StoredCertificates) -> Vec<Ca> {
    let leaf = Leaf::read(&stored.leaf);
    let mut cas = read_cas(&stored.ca.certificate, &stored.ca.key, leaf.as_ref());
    if cas.iter().all(|ca| ca.leaf.is_none()) {
        for lost in read_cas(&stored.trust_bundle, &stored.ca.key, leaf.as_ref()) {
            let certificate = &lost.pair.certificate;
            let is_known = cas.iter().any(|ca| ca.pair.certificate == *certificate);
            if !is_known {
                cas.push(lost);
            }
        }
    }
    cas.sort_by_key(|ca| Reverse(ca.validity.not_before));
    cas
}

fn read_cas(certificates: &str, keys: &str, leaf: Option<&Leaf>) -> Vec<Ca> {
    let mut cas = Vec::new();
    for certificate in blocks(certificates) {
        cas.extend(Ca::read(&certificate, keys, leaf));
    }
    cas
}

/// The certificates and keys of all CAs, as they are stored.
pub(super) fn to_pem(cas: &[Ca]) -> PemPair {
    let mut all = PemPair::default();
    for ca in cas {
        all.certificate += &ca.pair.certificate;
        all.key += &ca.pair.key;
    }
    all
}

impl Ca {
    /// Reads a CA certificate, and its key from `keys`. Returns `None` if the certificate is not
    /// one of a CA.
    fn read(certificate: &str, keys: &str, leaf: Option<&Leaf>) -> Option<Self> {
        let pem = pem(certificate)?;
        let parsed = pem.parse_x509().ok()?;
        if !parsed.is_ca() {
            return None;
        }
        let key = blocks(keys).into_iter().find(|key| is_key_of(key, &parsed));
        let mut units = parsed.subject().iter_organizational_unit();
        Some(Self {
            has_key: key.is_some(),
            pair: PemPair {
                certificate: certificate.to_owned(),
                key: key.unwrap_or_default(),
            },
            validity: validity(&parsed),
            rotation: units
                .next()
                .and_then(|unit| unit.as_str().ok())
                .map(str::to_owned),
            leaf: leaf.filter(|leaf| has_signed(&parsed, leaf)).cloned(),
        })
    }

    /// Creates a CA.
    pub(super) fn new(request: &CertificateRequest<'_>) -> Result<Self, CertificateError> {
        let (mut params, validity) = params(request, seconds(request.lifetimes.ca))?;
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        // Some clients look up the issuer by name, so each CA needs a unique one.
        let mark: String = key
            .public_key_raw()
            .iter()
            .rev()
            .take(4)
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let name = format!("{} CA {mark}", common_name(request, 13));
        params.distinguished_name.push(DnType::CommonName, name);
        let rotation = request.rotate.map(rotation_id);
        if let Some(rotation) = &rotation {
            params
                .distinguished_name
                .push(DnType::OrganizationalUnitName, rotation.as_str());
        }
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(Self {
            pair: PemPair {
                certificate: params.self_signed(&key)?.pem(),
                key: key.serialize_pem(),
            },
            has_key: true,
            validity,
            rotation,
            leaf: None,
        })
    }

    /// Issues a broker certificate. It expires with this CA at the latest.
    pub(super) fn sign(&self, request: &CertificateRequest<'_>) -> Result<Leaf, CertificateError> {
        let ca_key = KeyPair::from_pem(&self.pair.key)?;
        let issuer = Issuer::from_ca_cert_pem(&self.pair.certificate, ca_key)?;
        let rest = self.validity.not_after - request.now;
        let lifetime = seconds(request.lifetimes.certificate).min(rest);
        let (mut params, validity) = params(request, lifetime)?;
        params
            .distinguished_name
            .push(DnType::CommonName, common_name(request, 0));
        for name in request.names {
            let name = match name.parse() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(name.as_str().try_into()?),
            };
            params.subject_alt_names.push(name);
        }
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        if request.is_for_clients {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ClientAuth);
        }
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        Ok(Leaf {
            pair: PemPair {
                certificate: params.signed_by(&key, &issuer)?.pem(),
                key: key.serialize_pem(),
            },
            validity,
            names: request.names.to_vec(),
        })
    }
}

impl Leaf {
    /// Returns `None` if the certificate cannot be read, or the key does not belong to it.
    fn read(pair: &PemPair) -> Option<Self> {
        let pem = pem(&pair.certificate)?;
        let parsed = pem.parse_x509().ok()?;
        if !is_key_of(&pair.key, &parsed) {
            return None;
        }
        Some(Self {
            pair: pair.clone(),
            validity: validity(&parsed),
            names: names_of(&parsed)?,
        })
    }
}

/// Parameters of a certificate that is valid from now on for `lifetime` seconds.
fn params(
    request: &CertificateRequest<'_>,
    lifetime: i64,
) -> Result<(CertificateParams, Validity), CertificateError> {
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.not_before = date(request.now - BACKDATED_SECONDS);
    params.not_after = date(request.now.saturating_add(lifetime));
    let validity = Validity {
        not_before: params.not_before.unix_timestamp(),
        not_after: params.not_after.unix_timestamp(),
    };
    Ok((params, validity))
}

/// Converts Unix time to an X.509 date, clamped to the year 9999.
fn date(seconds: i64) -> OffsetDateTime {
    const LAST: i64 = 253_402_300_799;
    OffsetDateTime::from_unix_timestamp(seconds.min(LAST)).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// The first name, with space for `suffix` more characters.
fn common_name(request: &CertificateRequest<'_>, suffix: usize) -> String {
    let name = request.names.first().map_or("warren", String::as_str);
    name.chars().take(COMMON_NAME_MAX - suffix).collect()
}

fn is_key_of(key: &str, certificate: &X509Certificate<'_>) -> bool {
    let public = &certificate.public_key().subject_public_key.data;
    KeyPair::from_pem(key).is_ok_and(|key| key.der_bytes() == public.as_ref())
}

/// Checks the signature rather than the issuer name, since part of a Secret may have been restored from a backup.
fn has_signed(ca: &X509Certificate<'_>, leaf: &Leaf) -> bool {
    let Some(pem) = pem(&leaf.pair.certificate) else {
        return false;
    };
    let Ok(leaf) = pem.parse_x509() else {
        return false;
    };
    let public = &ca.public_key().subject_public_key.data;
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, public);
    let signature = &leaf.signature_value.data;
    key.verify(leaf.tbs_certificate.as_ref(), signature).is_ok()
}

/// Returns a server name that matches the first certificate in `chain`, or `None` if it already covers all `hosts`.
///
/// Corporate certificates often carry only a public name, while in-cluster clients connect through the Service.
pub(crate) fn other_server_name(chain: &str, hosts: &[String]) -> Option<String> {
    let pem = pem(chain)?;
    let certificate = pem.parse_x509().ok()?;
    let mut names = Vec::new();
    for name in &certificate
        .subject_alternative_name()
        .ok()??
        .value
        .general_names
    {
        if let GeneralName::DNSName(name) = name {
            names.push(name.to_ascii_lowercase());
        }
    }
    let covers = |host: &String| {
        let wildcard = host
            .split_once('.')
            .map(|(_, domain)| format!("*.{domain}"));
        names.contains(host) || wildcard.is_some_and(|it| names.contains(&it))
    };
    if hosts.iter().all(covers) {
        return None;
    }
    // Any label matches a wildcard.
    Some(names.first()?.replace('*', "warren"))
}

/// DNS names and IP addresses of a certificate. Returns `None` if it has names of other types.
fn names_of(certificate: &X509Certificate<'_>) -> Option<Vec<String>> {
    let names = certificate.subject_alternative_name().ok()??;
    names.value.general_names.iter().map(name_text).collect()
}

fn name_text(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => Some(ip_address(bytes)?.to_string()),
        _ => None,
    }
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(v4.into());
    }
    let v6 = <[u8; 16]>::try_from(bytes).ok()?;
    Some(v6.into())
}

fn validity(certificate: &X509Certificate<'_>) -> Validity {
    let validity = certificate.validity();
    Validity {
        not_before: validity.not_before.timestamp(),
        not_after: validity.not_after.timestamp(),
    }
}

fn pem(text: &str) -> Option<Pem> {
    Pem::iter_from_buffer(text.as_bytes()).next()?.ok()
}

/// Splits PEM text into blocks. A corrupt block doesn't affect the others.
pub(crate) fn blocks(text: &str) -> Vec<String> {
    const BEGIN: &str = "-----BEGIN ";
    text.split(BEGIN)
        .skip(1)
        .map(|block| format!("{BEGIN}{}\n", block.trim_end()))
        .collect()
}
