//! Decides which certificates in `tls.ca` may act as trust anchors for client certificates.
//!
//! rustls only looks at a trust anchor's name, key and name constraints. An expired CA, or a server certificate in the same file,
//! could therefore sign certificates for any user. This module filters the anchors on each handshake and leaves the verification
//! to rustls.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::error::TlsError;
use super::material::{ConfiguredFile, unreadable_certificate};
use super::validity::parse;

/// A certificate from `tls.ca`.
#[derive(Debug)]
pub(super) struct Authority {
    certificate: CertificateDer<'static>,
    /// Contains only this certificate.
    anchor: RootCertStore,
    /// In seconds since 1970.
    validity: RangeInclusive<i64>,
    is_self_signed: bool,
    may_sign: bool,
}

impl Authority {
    /// Parses a certificate. `file` is used for error messages.
    pub(super) fn new(
        file: ConfiguredFile<'_>,
        certificate: &CertificateDer<'static>,
    ) -> Result<Self, TlsError> {
        let mut anchor = RootCertStore::empty();
        anchor
            .add(certificate.clone())
            .map_err(|error| unreadable_certificate(file, &error))?;
        let parsed = parse(file, certificate)?;
        let validity = parsed.validity();
        Ok(Self {
            certificate: certificate.clone(),
            anchor,
            validity: validity.not_before.timestamp()..=validity.not_after.timestamp(),
            is_self_signed: is_self_signed(&parsed),
            may_sign: may_sign(&parsed),
        })
    }
}

pub(super) fn is_self_signed(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// Returns whether the key of a certificate may sign others (RFC 5280 §4.2.1.3 and §4.2.1.9).
fn may_sign(certificate: &X509Certificate<'_>) -> bool {
    let (Ok(constraints), Ok(usage)) = (certificate.basic_constraints(), certificate.key_usage())
    else {
        return false;
    };
    let is_ca = match constraints {
        Some(constraints) => constraints.value.ca,
        // X.509 version 1 roots have no extensions.
        None => is_self_signed(certificate),
    };
    is_ca && usage.is_none_or(|usage| usage.value.key_cert_sign())
}

/// The settings and files used to verify client certificates.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) authorities: Vec<Authority>,
    /// If there are any lists, every CA in a client's chain needs a current one.
    pub(super) revocation_lists: Vec<CertificateRevocationListDer<'static>>,
    /// The setting `tls.require_root_ca`.
    pub(super) requires_root: bool,
    /// Whether clients must present a certificate.
    pub(super) is_mandatory: bool,
    pub(super) provider: Arc<CryptoProvider>,
}

impl Trust {
    /// Rejects client certificates that rustls would accept but RabbitMQ would not.
    fn check_client(&self, client: &CertificateDer<'_>) -> Result<(), CertificateError> {
        let (_, client) =
            X509Certificate::from_der(client).map_err(|_| CertificateError::BadEncoding)?;
        if self.requires_root && is_self_signed(&client) {
            return Err(CertificateError::UnknownIssuer);
        }
        // RFC 5280 §4.2.1.12: if a certificate has both extensions, both must allow the use.
        if let (Ok(Some(usage)), Ok(Some(_))) = (client.key_usage(), client.extended_key_usage())
            && !usage.value.digital_signature()
            && !usage.value.key_agreement()
        {
            return Err(CertificateError::InvalidPurpose);
        }
        Ok(())
    }

    /// Returns whether `authority` may be the trust anchor for `client`.
    fn is_anchor(&self, authority: &Authority, client: &CertificateDer<'_>, now: UnixTime) -> bool {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if !authority.validity.contains(&now) {
            return false;
        }
        if authority.certificate == *client {
            return authority.is_self_signed;
        }
        authority.may_sign && (authority.is_self_signed || !self.requires_root)
    }

    /// Creates a verifier whose anchors are the authorities with these indices.
    fn select(&self, indices: Vec<usize>) -> Result<Arc<Selection>, VerifierBuilderError> {
        let anchors = indices
            .iter()
            .flat_map(|index| self.authorities[*index].anchor.roots.clone())
            .collect();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(anchors), self.provider.clone())
                .with_crls(self.revocation_lists.iter().cloned())
                .enforce_revocation_expiration()
                .build()?;
        Ok(Arc::new(Selection { indices, verifier }))
    }
}

/// A verifier that trusts a subset of the authorities.
#[derive(Debug)]
struct Selection {
    indices: Vec<usize>,
    verifier: Arc<dyn ClientCertVerifier>,
}

/// Verifies client certificates against the anchors that are valid at the time of the handshake.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Trust,
    /// A verifier with all authorities. Used for CA hints and handshake signatures, never to verify a chain.
    all: Arc<dyn ClientCertVerifier>,
    /// Cached from the last handshake, because building a verifier reparses the revocation lists.
    last: ArcSwap<Selection>,
}

impl ClientVerifier {
    /// Fails if there is no authority, or if a revocation list is invalid.
    pub(super) fn new(trust: Trust) -> Result<Self, VerifierBuilderError> {
        let all = trust.select((0..trust.authorities.len()).collect())?;
        Ok(Self {
            trust,
            all: all.verifier.clone(),
            last: ArcSwap::new(all),
        })
    }

    fn selection(&self, indices: Vec<usize>) -> Result<Arc<Selection>, Error> {
        if indices.is_empty() {
            return Err(CertificateError::UnknownIssuer.into());
        }
        let last = self.last.load_full();
        if last.indices == indices {
            return Ok(last);
        }
        let selection = self
            .trust
            .select(indices)
            .map_err(|error| Error::General(error.to_string()))?;
        self.last.store(selection.clone());
        Ok(selection)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.trust.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.all.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        client: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.check_client(client)?;
        // rustls ignores the key usage of intermediate CAs.
        let mut intermediates: Vec<CertificateDer<'_>> = sent
            .iter()
            .filter(|der| X509Certificate::from_der(der).is_ok_and(|(_, it)| may_sign(&it)))
            .map(|der| der.as_ref().into())
            .collect();
        let mut anchors = Vec::new();
        for (index, authority) in self.trust.authorities.iter().enumerate() {
            if self.trust.is_anchor(authority, client, now) {
                anchors.push(index);
            } else if authority.may_sign && !authority.is_self_signed {
                // As in RabbitMQ, clients may omit intermediate CAs that are in `tls.ca`.
                intermediates.push(authority.certificate.as_ref().into());
            }
        }
        self.selection(anchors)?
            .verifier
            .verify_client_cert(client, &intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.all
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.all.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use rcgen::{
        BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, KeyUsagePurpose, date_time_ymd,
    };

    use super::*;

    type Certificate = rcgen::CertifiedIssuer<'static, KeyPair>;

    const YEAR: i32 = 2030;

    /// Issues a CA certificate, after applying `change` to its parameters.
    fn issue(
        name: &str,
        issuer: Option<&Certificate>,
        change: fn(&mut CertificateParams),
    ) -> Certificate {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        match issuer {
            Some(issuer) => Certificate::signed_by(params, key, issuer),
            None => Certificate::self_signed(params, key),
        }
        .expect("a certificate")
    }

    fn no_ca(params: &mut CertificateParams) {
        params.is_ca = IsCa::ExplicitNoCa;
    }

    fn expired(params: &mut CertificateParams) {
        params.not_after = date_time_ymd(YEAR - 1, 6, 1);
    }

    fn client_of(issuer: &Certificate) -> Certificate {
        issue("client", Some(issuer), no_ca)
    }

    fn verifier(listed: &[&Certificate], requires_root: bool) -> ClientVerifier {
        let file = ConfiguredFile {
            path: Path::new("ca.crt"),
            setting: "tls.ca",
        };
        let authorities = listed
            .iter()
            .map(|it| Authority::new(file, it.der()).expect("it parses"))
            .collect();
        ClientVerifier::new(Trust {
            authorities,
            revocation_lists: Vec::new(),
            requires_root,
            is_mandatory: true,
            provider: Arc::new(rustls::crypto::aws_lc_rs::default_provider()),
        })
        .expect("there are authorities")
    }

    fn accepts(verifier: &ClientVerifier, chain: &[&Certificate], year: i32) -> bool {
        let seconds = date_time_ymd(year, 1, 1).unix_timestamp().unsigned_abs();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let chain: Vec<_> = chain.iter().map(|it| it.der().clone()).collect();
        verifier
            .verify_client_cert(&chain[0], &chain[1..], now)
            .is_ok()
    }

    /// Returns whether a chain is accepted without and with `tls.require_root_ca`.
    fn verdicts(listed: &[&Certificate], chain: &[&Certificate]) -> [bool; 2] {
        [false, true].map(|requires_root| accepts(&verifier(listed, requires_root), chain, YEAR))
    }

    #[test]
    fn expiry_of_an_authority_needs_no_reload() {
        let old = issue("old", None, expired);
        let new = issue("new", None, |_| ());
        let verifier = verifier(&[&old, &new], false);
        assert!(accepts(&verifier, &[&client_of(&old)], YEAR - 1));
        assert!(!accepts(&verifier, &[&client_of(&old)], YEAR));
        assert!(accepts(&verifier, &[&client_of(&new)], YEAR));
    }

    #[test]
    fn only_a_valid_ca_signs_certificates() {
        let root = issue("root", None, |_| ());
        let flaws: [fn(&mut CertificateParams); 4] = [
            expired,
            no_ca,
            |params| params.not_before = date_time_ymd(YEAR + 1, 1, 1),
            |params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature],
        ];
        for flaw in flaws {
            for issuer in [None, Some(&root)] {
                let signer = issue("signer", issuer, flaw);
                let chain = [&client_of(&signer), &signer];
                assert_eq!(verdicts(&[&signer], &chain), [false; 2]);
                assert_eq!(verdicts(&[&root, &signer], &chain), [false; 2]);
                assert_eq!(verdicts(&[&root], &chain), [false; 2]);
            }
        }
    }

    #[test]
    fn intermediate_ca_comes_from_the_client_or_from_the_file() {
        let root = issue("root", None, |_| ());
        let middle = issue("middle", Some(&root), |_| ());
        let client = client_of(&middle);
        assert_eq!(verdicts(&[&root], &[&client, &middle]), [true; 2]);
        assert_eq!(verdicts(&[&root, &middle], &[&client]), [true; 2]);
        assert_eq!(verdicts(&[&middle], &[&client, &root]), [true, false]);
    }

    #[test]
    fn client_whose_key_is_only_for_encryption_is_refused() {
        let root = issue("root", None, |_| ());
        let client = issue("client", Some(&root), |params| {
            no_ca(params);
            params.key_usages = vec![KeyUsagePurpose::KeyEncipherment];
            params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        });
        assert_eq!(verdicts(&[&root], &[&client]), [false; 2]);
    }

    #[test]
    fn listed_self_signed_client_is_accepted_unless_a_root_is_required() {
        let client = issue("client", None, no_ca);
        assert_eq!(verdicts(&[&client], &[&client]), [true, false]);
    }
}
