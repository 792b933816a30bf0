//! JSON Web Tokens (RFC 7519) and the keys that verify them (RFC 7517).
//!
//! The `jsonwebtoken` crate parses keys and verifies signatures, while this module decides which key and algorithm may verify a
//! token. Keys supplied by the token itself (`jwk`, `jku`, `x5c`, `x5u`) are ignored.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::verify;
use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse,
};
use jsonwebtoken::{Algorithm, DecodingKey};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};
use warren_config::SignatureAlgorithm;
use warren_net::client_id::PodUid;

use crate::limits::{ISSUER_KEYS, TOKEN_BYTES};

/// A well-formed token whose signature has not been verified.
pub(super) struct UnverifiedToken<'t> {
    /// The encoded header and claims, with the dot between them.
    signed: &'t [u8],
    signature: &'t str,
    algorithm: SignatureAlgorithm,
    key_id: Option<String>,
    claims: Claims,
}

/// The claims of a token.
pub(super) struct Claims(Map<String, Value>);

/// Why a token is not accepted. No variant contains a part of the token, so the error can be logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    #[error("the token is longer than {TOKEN_BYTES} bytes")]
    TooLong,
    #[error("the token is not a signed JSON Web Token")]
    Malformed,
    #[error(
        "the token's header has critical extensions (crit), which this broker does not support"
    )]
    Critical,
    #[error("the token's signature algorithm is not allowed")]
    Algorithm,
    #[error("none of the issuer's keys matches the token's key ID and signature algorithm")]
    UnknownKey,
    #[error("the token's signature is invalid")]
    Signature,
}

/// The header parameters of a token that matter here.
#[derive(Deserialize)]
struct TokenHeader {
    alg: String,
    kid: Option<String>,
    /// True if the parameter is there, even if it is empty or null (RFC 7515 §4.1.11).
    #[serde(default, rename = "crit", deserialize_with = "is_present")]
    has_critical: bool,
}

fn is_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    IgnoredAny::deserialize(deserializer).map(|_| true)
}

impl<'t> UnverifiedToken<'t> {
    /// Parses a token without verifying it.
    pub(super) fn parse(encoded: &'t [u8]) -> Result<Self, JwtError> {
        if encoded.len() > TOKEN_BYTES {
            return Err(JwtError::TooLong);
        }
        let [header, claims, signature] = split(encoded).ok_or(JwtError::Malformed)?;
        let signed = &encoded[..header.len() + 1 + claims.len()];
        let header: TokenHeader = decode_json(header).ok_or(JwtError::Malformed)?;
        let claims = decode_json(claims).ok_or(JwtError::Malformed)?;
        let signature = std::str::from_utf8(signature).map_err(|_| JwtError::Malformed)?;
        if BASE64_URL_SAFE_NO_PAD.decode(signature).is_err() {
            return Err(JwtError::Malformed);
        }
        if header.has_critical {
            return Err(JwtError::Critical);
        }
        let algorithm = serde_json::from_value(Value::from(header.alg));
        Ok(Self {
            signed,
            signature,
            algorithm: algorithm.map_err(|_| JwtError::Algorithm)?,
            key_id: header.kid,
            claims: Claims(claims),
        })
    }

    /// Returns the claim `iss`.
    pub(super) fn issuer(&self) -> Option<&str> {
        self.claims.get("iss")?.as_str()
    }

    /// Returns the algorithm of the signature.
    pub(super) fn algorithm(&self) -> SignatureAlgorithm {
        self.algorithm
    }

    /// Returns the claims, which may be forged.
    pub(super) fn unverified_claims(&self) -> &Claims {
        &self.claims
    }

    /// Verifies the signature and returns the claims.
    pub(super) fn verify(
        &self,
        keys: &VerificationKeys,
        allowed: &[SignatureAlgorithm],
    ) -> Result<&Claims, JwtError> {
        if !allowed.contains(&self.algorithm) {
            return Err(JwtError::Algorithm);
        }
        let algorithm = library_algorithm(self.algorithm);
        let mut error = JwtError::UnknownKey;
        // During key rotation, a token without a key ID may match several keys.
        for key in keys.0.iter().filter(|key| key.fits(self)) {
            if verify(self.signature, self.signed, &key.key, algorithm).unwrap_or(false) {
                return Ok(&self.claims);
            }
            error = JwtError::Signature;
        }
        Err(error)
    }
}

impl Claims {
    /// Returns a claim, unless it is missing or `null`. Dots in the name lead into nested objects.
    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        let value = self.0.get(name).or_else(|| {
            let (first, rest) = name.split_once('.')?;
            rest.split('.')
                .try_fold(self.0.get(first)?, |value, name| value.get(name))
        })?;
        (!value.is_null()).then_some(value)
    }

    /// Returns the claim with exactly this name.
    pub(super) fn top_level(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Returns whether a claim is `text`, or a list that contains it.
    pub(super) fn contains(&self, name: &str, text: &str) -> bool {
        match self.get(name) {
            Some(Value::String(one)) => one == text,
            Some(Value::Array(list)) => list.iter().any(|one| one == text),
            _ => false,
        }
    }

    /// Returns the pod that Kubernetes bound the token to.
    pub(super) fn pod(&self) -> Option<PodUid> {
        let pod = self.0.get("kubernetes.io")?.get("pod")?;
        PodUid::parse(pod.get("uid")?.as_str()?)
    }

    /// Returns a time in seconds since 1970 (RFC 7519 §2), or `None` if the claim is missing.
    pub(super) fn time(&self, name: &str) -> Result<Option<SystemTime>, InvalidTime> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let seconds = value
            .as_f64()
            .filter(|seconds| seconds.is_finite())
            .ok_or(InvalidTime)?;
        // Clamp, because a huge value would overflow `SystemTime`.
        let since_epoch = Duration::from_secs_f64(seconds.clamp(0.0, LATEST_SECONDS));
        Ok(Some(UNIX_EPOCH + since_epoch))
    }
}

/// Error: a time claim is not a number.
pub(super) struct InvalidTime;

/// The end of the year 9999.
const LATEST_SECONDS: f64 = 253_402_300_799.0;

/// Returns whether a password looks like a JSON Web Token.
pub(super) fn is_jwt(password: &[u8]) -> bool {
    split(password).is_some_and(|[header, ..]| decode_json::<Map<_, _>>(header).is_some())
}

fn split(token: &[u8]) -> Option<[&[u8]; 3]> {
    let mut parts = token.split(|byte| *byte == b'.');
    let three = [parts.next()?, parts.next()?, parts.next()?];
    parts.next().is_none().then_some(three)
}

fn decode_json<T: DeserializeOwned>(part: &[u8]) -> Option<T> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&json).ok()
}

/// Converts an algorithm to its `jsonwebtoken` equivalent.
fn library_algorithm(algorithm: SignatureAlgorithm) -> Algorithm {
    match algorithm {
        SignatureAlgorithm::RS256 => Algorithm::RS256,
        SignatureAlgorithm::RS384 => Algorithm::RS384,
        SignatureAlgorithm::RS512 => Algorithm::RS512,
        SignatureAlgorithm::PS256 => Algorithm::PS256,
        SignatureAlgorithm::PS384 => Algorithm::PS384,
        SignatureAlgorithm::PS512 => Algorithm::PS512,
        SignatureAlgorithm::ES256 => Algorithm::ES256,
        SignatureAlgorithm::ES384 => Algorithm::ES384,
        SignatureAlgorithm::EdDSA => Algorithm::EdDSA,
    }
}

/// The public keys of an issuer.
#[derive(Debug, Default)]
pub(super) struct VerificationKeys(Vec<VerificationKey>);

#[derive(Debug)]
struct VerificationKey {
    id: Option<String>,
    /// The only algorithms that this key may verify.
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// Why a JSON Web Key Set cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeySetError {
    #[error("the response is not a JSON Web Key Set")]
    Malformed,
    #[error("the key set has more than {ISSUER_KEYS} keys")]
    TooMany,
    #[error("the key set contains no signature verification key")]
    NoneUsable,
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

impl VerificationKeys {
    /// Reads a JSON Web Key Set. Keys for other purposes are skipped.
    pub(super) fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        let set: KeySet = serde_json::from_slice(json).map_err(|_| KeySetError::Malformed)?;
        if set.keys.len() > ISSUER_KEYS {
            return Err(KeySetError::TooMany);
        }
        let keys: Vec<_> = set
            .keys
            .into_iter()
            .filter_map(VerificationKey::read)
            .collect();
        if keys.is_empty() {
            return Err(KeySetError::NoneUsable);
        }
        Ok(Self(keys))
    }
}

impl VerificationKey {
    /// Returns whether this key supports the token's algorithm and matches its key ID, if it has one.
    fn fits(&self, token: &UnverifiedToken<'_>) -> bool {
        self.algorithms
            .contains(&library_algorithm(token.algorithm))
            && (token.key_id.is_none() || token.key_id == self.id)
    }

    fn read(mut key: Value) -> Option<Self> {
        normalize_rsa_key(&mut key);
        let jwk: Jwk = serde_json::from_value(key).ok()?;
        let common = &jwk.common;
        let may_verify = matches!(common.public_key_use, None | Some(PublicKeyUse::Signature))
            && common
                .key_operations
                .as_ref()
                .is_none_or(|operations| operations.contains(&KeyOperations::Verify));
        if !may_verify {
            return None;
        }
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let mut algorithms = algorithms(&jwk.algorithm, &key);
        if let Some(only) = common.key_algorithm {
            algorithms.retain(|algorithm| KeyAlgorithm::from(*algorithm) == only);
        }
        (!algorithms.is_empty()).then(|| Self {
            id: jwk.common.key_id,
            algorithms,
            key,
        })
    }
}

/// Normalizes the Java quirks in keys from UAA and other issuers: a leading sign byte, base64 padding, and Java's name for RS256.
fn normalize_rsa_key(key: &mut Value) {
    for name in ["n", "e"] {
        if let Some(Value::String(number)) = key.get_mut(name)
            && let Ok(bytes) = BASE64_URL_SAFE_NO_PAD.decode(number.trim_end_matches('='))
        {
            let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
            *number = BASE64_URL_SAFE_NO_PAD.encode(&bytes[zeros..]);
        }
    }
    if key["alg"] == "SHA256withRSA" {
        key["alg"] = Value::from("RS256");
    }
}

/// Returns the algorithms that a type of key can verify.
fn algorithms(parameters: &AlgorithmParameters, key: &DecodingKey) -> Vec<Algorithm> {
    /// An uncompressed point is one byte and two coordinates.
    fn is_point(key: &DecodingKey, coordinate_bytes: usize) -> bool {
        key.try_get_as_bytes()
            .is_ok_and(|point| point.len() == 1 + 2 * coordinate_bytes)
    }
    match parameters {
        AlgorithmParameters::RSA(_) => key.family().algorithms().to_vec(),
        AlgorithmParameters::EllipticCurve(curve) => match curve.curve {
            EllipticCurve::P256 if is_point(key, 32) => vec![Algorithm::ES256],
            EllipticCurve::P384 if is_point(key, 48) => vec![Algorithm::ES384],
            _ => Vec::new(),
        },
        AlgorithmParameters::OctetKeyPair(pair) if pair.curve == EllipticCurve::Ed25519 => {
            vec![Algorithm::EdDSA]
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests;
