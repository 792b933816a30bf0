//! Certificates for the TLS listener and its clients, created for each run.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, SanType,
};

/// Certificate of the CA.
pub const CA: &str = "ca.pem";
/// The broker's certificate for `localhost` and both loopback addresses.
pub const SERVER: Pair = Pair {
    certificate: "server.pem",
    key: "server.key",
};
/// A client's certificate.
pub const CLIENT: Pair = Pair {
    certificate: "client.pem",
    key: "client.key",
};

/// File names of a certificate and its key, in PEM.
#[derive(Debug, Clone, Copy)]
pub struct Pair {
    /// File of the certificate.
    pub certificate: &'static str,
    /// File of the key.
    pub key: &'static str,
}

/// Writes all files into `directory`.
///
/// # Errors
/// A certificate cannot be created or written.
pub fn write(directory: &Path) -> Result<()> {
    let mut params = named("conformance authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
        KeyUsagePurpose::DigitalSignature,
    ];
    let authority =
        CertifiedIssuer::self_signed(params, KeyPair::generate()?).context("make an authority")?;
    put(directory, CA, &authority.pem())?;
    let mut server = leaf("localhost", ExtendedKeyUsagePurpose::ServerAuth);
    server
        .subject_alt_names
        .push(SanType::DnsName("localhost".try_into()?));
    let loopback = [
        IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(Ipv6Addr::LOCALHOST),
    ];
    server
        .subject_alt_names
        .extend(loopback.map(SanType::IpAddress));
    for (pair, params) in [
        (SERVER, server),
        (CLIENT, leaf("guest", ExtendedKeyUsagePurpose::ClientAuth)),
    ] {
        let key = KeyPair::generate()?;
        let certificate = params
            .signed_by(&key, &authority)
            .context("sign a certificate")?;
        put(directory, pair.certificate, &certificate.pem())?;
        put(directory, pair.key, &key.serialize_pem())?;
    }
    Ok(())
}

fn put(directory: &Path, file: &str, text: &str) -> Result<()> {
    std::fs::write(directory.join(file), text).with_context(|| format!("write {file}"))
}

fn leaf(name: &str, purpose: ExtendedKeyUsagePurpose) -> CertificateParams {
    let mut params = named(name);
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    params.use_authority_key_identifier_extension = true;
    params
}

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}
