//! Support for X.509 version 1 certificates, which OpenSSL 3.0's `openssl x509 -req` produces without `-extfile`.
//!
//! The broker rejects them unless `tls.allow_x509_version_1` is set. Without that setting, no connection runs this code.
//!
//! rustls only parses version 3. Apart from the version field, a version 1 certificate is identical to a version 3 certificate
//! without extensions (RFC 5280, section 4.1). This module inserts the field before rustls parses the certificate, and removes it
//! again to verify the issuer's signature. rustls still performs all other checks. Having no extensions, such a certificate
//! cannot be an intermediate CA.

use std::sync::{Arc, LazyLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::asn1_rs::{Any, FromDer, Sequence, ToDer};

/// The DER-encoded `version` field for version 3. Version 1 omits the field.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];

/// Number of signed fields in version 1, from `serialNumber` to `subjectPublicKeyInfo`.
const FIELDS: usize = 6;

/// The suggested fix when a version 1 certificate is rejected.
pub(super) const RENEWAL: &str = "issue a version 3 certificate with `echo subjectAltName=DNS:localhost > names.ext; openssl x509 -x509toreq \
     -in old.crt -key old.key | openssl x509 -req -CA ca.crt -CAkey ca.key -days 365 -extfile names.ext -out new.crt`, \
     or set tls.allow_x509_version_1";

/// Returns whether the certificate has version 1.
pub(super) fn is_version_1(certificate: &CertificateDer<'_>) -> bool {
    with_version(certificate).is_some()
}

/// Rewrites a version 1 certificate as version 3, and returns any other certificate unchanged.
pub(super) fn upgrade<'a>(certificate: &'a CertificateDer<'_>) -> CertificateDer<'a> {
    with_version(certificate).map_or_else(|| certificate.as_ref().into(), CertificateDer::from)
}

fn with_version(certificate: &[u8]) -> Option<Vec<u8>> {
    let (&[], certificate) = Sequence::from_der(certificate).ok()? else {
        return None;
    };
    let (signature, signed) = Sequence::from_der(&certificate.content).ok()?;
    if !has_fields_of_version_1(&signed.content) {
        return None;
    }
    let signed = sequence(&[VERSION_3, &signed.content])?;
    sequence(&[&signed, signature])
}

/// Reverses [`upgrade`] for the signed part of a certificate. Returns `None` if it has extensions or is not a certificate.
fn without_version(signed: &[u8]) -> Option<Vec<u8>> {
    let (&[], signed) = Sequence::from_der(signed).ok()? else {
        return None;
    };
    let fields = signed.content.strip_prefix(VERSION_3)?;
    if !has_fields_of_version_1(fields) {
        return None;
    }
    sequence(&[fields])
}

/// Returns whether the signed fields are exactly those of version 1.
fn has_fields_of_version_1(fields: &[u8]) -> bool {
    let rest = (0..FIELDS).try_fold(fields, |rest, _| Some(Any::from_der(rest).ok()?.0));
    rest.is_some_and(<[u8]>::is_empty)
}

fn sequence(parts: &[&[u8]]) -> Option<Vec<u8>> {
    Sequence::new(parts.concat().into()).to_der_vec().ok()
}

/// Returns the provider that verifies the issuer's signature of an upgraded certificate.
pub(super) fn provider() -> CryptoProvider {
    static ALGORITHMS: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
        let known = aws_lc_rs::default_provider().signature_verification_algorithms;
        known.all.iter().copied().map(Algorithm).collect()
    });
    static REFERENCES: LazyLock<Vec<&dyn SignatureVerificationAlgorithm>> =
        LazyLock::new(|| ALGORITHMS.iter().map(|algorithm| algorithm as _).collect());
    let mut provider = aws_lc_rs::default_provider();
    // Handshake signatures use the `mapping` field, which is left unchanged.
    provider.signature_verification_algorithms.all = &REFERENCES;
    provider
}

/// Verifies a signature over the message as given or, failing that, over its original version 1 form.
#[derive(Debug)]
struct Algorithm(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for Algorithm {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let result = self.0.verify_signature(public_key, message, signature);
        result.or_else(|error| {
            let original = without_version(message).ok_or(error)?;
            self.0.verify_signature(public_key, &original, signature)
        })
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// Upgrades client certificates before passing them to the inner verifier, which must use [`provider`].
#[derive(Debug)]
pub(super) struct UpgradingVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for UpgradingVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0
            .verify_client_cert(&upgrade(certificate), intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls12_signature(message, &upgrade(certificate), signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, &upgrade(certificate), signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
