//! Certificates that tests create, a directory that changes like a mounted Secret, and TLS clients.

pub mod certificates;

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    DistinguishedName, IsCa, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
    SerialNumber, SigningKey, date_time_ymd,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use tempfile::TempDir;
use x509_parser::asn1_rs::{Any, BitString, FromDer, Sequence, ToDer};

use crate::connection::Connection;

/// A CA, which signs certificates and CRLs.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    name: DistinguishedName,
    last_serial: AtomicU64,
}

/// A certificate and its key.
#[derive(Clone)]
pub struct Identity {
    /// The certificate or its chain, in PEM.
    pub certificate: String,
    /// The private key, in PEM.
    pub key: String,
    /// The serial number, by which a CRL revokes the certificate.
    pub serial: SerialNumber,
}

impl Authority {
    /// Creates a CA with a new key and a name of its own.
    pub fn new() -> Result<Self> {
        Self::with(|_| ())
    }

    /// Creates a CA as [`Self::new`] does, after `change` has changed its parameters.
    pub fn with(change: impl FnOnce(&mut CertificateParams)) -> Result<Self> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // The name contains part of the key, so that each CA has a different name.
        let key = KeyPair::generate()?;
        let name = key.public_key_raw()[1..9]
            .iter()
            .map(|octet| format!("{octet:02x}"))
            .collect::<String>();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, format!("authority {name}"));
        change(&mut params);
        Ok(Self {
            name: params.distinguished_name.clone(),
            issuer: CertifiedIssuer::self_signed(params, key)?,
            last_serial: AtomicU64::new(0),
        })
    }

    /// Returns the certificate of the CA in PEM.
    pub fn pem(&self) -> String {
        self.issuer.pem()
    }

    /// Signs a certificate for `localhost` after `change` has changed its parameters.
    pub fn sign(&self, change: impl FnOnce(&mut CertificateParams)) -> Result<Identity> {
        self.sign_for(&KeyPair::generate()?, change)
    }

    /// Signs a certificate as [`Self::sign`] does, for an existing key.
    pub fn sign_for(
        &self,
        key: &KeyPair,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Result<Identity> {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()])?;
        params
            .subject_alt_names
            .push(SanType::IpAddress(Ipv4Addr::LOCALHOST.into()));
        let serial = SerialNumber::from(self.last_serial.fetch_add(1, Ordering::Relaxed) + 1);
        params.serial_number = Some(serial.clone());
        change(&mut params);
        let certificate = params.signed_by(key, &self.issuer)?.pem();
        Ok(Identity {
            certificate,
            key: key.serialize_pem(),
            serial,
        })
    }

    /// Returns the same certificate in X.509 version 1, which has no extensions.
    pub fn sign_as_version_1(&self, identity: &Identity) -> Result<Identity> {
        let certificate = CertificateDer::from_pem_slice(identity.certificate.as_bytes())?;
        let [signed, algorithm, _] = &elements(&certificate)?[..] else {
            bail!("a certificate has three parts");
        };
        // The version is the first field, and the extensions follow the public key.
        let signed = sequence(&elements(signed)?[1..7])?;
        let signature = self.issuer.key().sign(&signed)?;
        let signature = BitString::new(0, &signature).to_der_vec()?;
        let certificate = STANDARD.encode(sequence(&[&signed, algorithm, &signature])?);
        Ok(Identity {
            certificate: format!(
                "-----BEGIN CERTIFICATE-----\n{certificate}\n-----END CERTIFICATE-----\n"
            ),
            ..identity.clone()
        })
    }

    /// Returns a certificate that makes `other` an intermediate CA below this one, in PEM.
    pub fn certify(&self, other: &Self) -> Result<String> {
        let signed = self.sign_for(other.issuer.key(), |params| {
            params.distinguished_name = other.name.clone();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        })?;
        Ok(signed.certificate)
    }

    /// Returns a chain whose intermediate certificate has version 1, and is therefore no CA.
    pub fn sign_through_version_1(&self) -> Result<Identity> {
        let middle = Self::new()?;
        let name = middle.name.clone();
        let issuer = self.sign_for(middle.issuer.key(), |params| {
            params.distinguished_name = name
        })?;
        let mut chain = middle.sign(|_| ())?;
        chain.certificate += &self.sign_as_version_1(&issuer)?.certificate;
        Ok(chain)
    }

    /// Creates a CRL with these certificates, which expires in the year `until`.
    pub fn revoke(&self, revoked: &[&Identity], until: i32) -> Result<String> {
        let of = |identity: &&Identity| RevokedCertParams {
            serial_number: identity.serial.clone(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(until, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(of).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

/// Returns the encoded elements of a DER sequence.
fn elements(sequence: &[u8]) -> Result<Vec<&[u8]>> {
    let mut rest = Any::from_der(sequence)?.1.data;
    let mut elements = Vec::new();
    while !rest.is_empty() {
        let (after, _) = Any::from_der(rest)?;
        elements.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Ok(elements)
}

fn sequence(elements: &[&[u8]]) -> Result<Vec<u8>> {
    Ok(Sequence::new(elements.concat().into()).to_der_vec()?)
}

/// A mounted Secret. Its files are links into a directory that Kubernetes replaces atomically.
pub struct Volume {
    directory: TempDir,
    versions: AtomicU64,
}

impl Volume {
    /// Creates a directory with these names and contents of files.
    pub fn new(files: &[(&str, &str)]) -> Result<Self> {
        let volume = Self {
            directory: TempDir::with_prefix("warren-tls-")?,
            versions: AtomicU64::new(0),
        };
        volume.publish(files)?;
        for (name, _) in files {
            std::os::unix::fs::symlink(Path::new("..data").join(name), volume.path(name))?;
        }
        Ok(volume)
    }

    /// Returns the path of the file `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Replaces all files.
    pub fn publish(&self, files: &[(&str, &str)]) -> Result<()> {
        let version = format!(
            "..version-{}",
            self.versions.fetch_add(1, Ordering::Relaxed)
        );
        std::fs::create_dir(self.path(&version))?;
        for (name, text) in files {
            std::fs::write(self.path(&version).join(name), text)?;
        }
        std::os::unix::fs::symlink(&version, self.path("..data_tmp"))?;
        std::fs::rename(self.path("..data_tmp"), self.path("..data"))?;
        Ok(())
    }
}

/// TLS settings of a client with this CA and client certificate. Clients with the same settings
/// resume sessions.
pub fn client_config(authority: &str, shows: Option<&Identity>) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes())?)?;
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    let builder = builder.with_root_certificates(roots);
    Ok(Arc::new(match shows {
        Some(shown) => {
            let chain = CertificateDer::pem_slice_iter(shown.certificate.as_bytes())
                .collect::<Result<_, _>>()?;
            // The client does not check its own certificate, so that tests can send any.
            let key = PrivateKeyDer::from_pem_slice(shown.key.as_bytes())?;
            let key = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key)))
        }
        None => builder.with_no_client_auth(),
    }))
}

/// A TLS stream of a client.
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// Connects over TLS. The handshake starts with the first read or write.
pub fn connect(address: SocketAddr, config: &Arc<ClientConfig>) -> Result<Connection<TlsStream>> {
    let (stream, _) = Connection::raw(address)?.into_parts();
    let client = ClientConnection::new(Arc::clone(config), ServerName::try_from("localhost")?)?;
    Ok(Connection::over(StreamOwned::new(client, stream)))
}
