//! Tests of valid tokens, and of the known ways to get an invalid one accepted.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
    KeyPair, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512, RSA_PSS_SHA256, RSA_PSS_SHA384,
    RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
};
use serde_json::json;

use super::*;

/// A key that signs tokens.
pub(crate) struct Signer {
    algorithm: SignatureAlgorithm,
    key: Private,
}

enum Private {
    Rsa(RsaKeyPair),
    Elliptic(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Signer {
    pub(crate) fn new(algorithm: SignatureAlgorithm) -> Self {
        let elliptic = |of| Private::Elliptic(EcdsaKeyPair::generate(of).expect("a key"));
        let key = match algorithm {
            SignatureAlgorithm::ES256 => elliptic(&ECDSA_P256_SHA256_FIXED_SIGNING),
            SignatureAlgorithm::ES384 => elliptic(&ECDSA_P384_SHA384_FIXED_SIGNING),
            SignatureAlgorithm::EdDSA => {
                Private::Ed25519(Ed25519KeyPair::generate().expect("a key"))
            }
            _ => Private::Rsa(RsaKeyPair::generate(KeySize::Rsa2048).expect("a key")),
        };
        Self { algorithm, key }
    }

    /// The public key, as issuers publish it.
    pub(crate) fn public(&self, id: &str) -> Value {
        let base64 = |octets: &[u8]| BASE64_URL_SAFE_NO_PAD.encode(octets);
        match &self.key {
            Private::Rsa(key) => {
                let [n, e] = rsa_numbers(key.public_key().as_ref());
                json!({"kty": "RSA", "kid": id, "use": "sig", "n": base64(n), "e": base64(e)})
            }
            Private::Elliptic(key) => {
                let point = &key.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                let curve = match self.algorithm {
                    SignatureAlgorithm::ES256 => "P-256",
                    _ => "P-384",
                };
                json!({"kty": "EC", "crv": curve, "kid": id, "x": base64(x), "y": base64(y)})
            }
            Private::Ed25519(key) => {
                json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": base64(key.public_key().as_ref())})
            }
        }
    }

    fn sign(&self, signed: &[u8]) -> Vec<u8> {
        let random = SystemRandom::new();
        match &self.key {
            Private::Rsa(key) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(self.encoding(), &random, signed, &mut signature)
                    .expect("signed");
                signature
            }
            Private::Elliptic(key) => key.sign(&random, signed).expect("signed").as_ref().to_vec(),
            Private::Ed25519(key) => key.sign(signed).as_ref().to_vec(),
        }
    }

    fn encoding(&self) -> &'static dyn RsaEncoding {
        match self.algorithm {
            SignatureAlgorithm::RS384 => &RSA_PKCS1_SHA384,
            SignatureAlgorithm::RS512 => &RSA_PKCS1_SHA512,
            SignatureAlgorithm::PS256 => &RSA_PSS_SHA256,
            SignatureAlgorithm::PS384 => &RSA_PSS_SHA384,
            SignatureAlgorithm::PS512 => &RSA_PSS_SHA512,
            _ => &RSA_PKCS1_SHA256,
        }
    }

    /// Signs a token with the given header and claims.
    pub(crate) fn token_with(&self, head: &Value, claims: &Value) -> String {
        let part = |value: &Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        let signed = format!("{}.{}", part(head), part(claims));
        let signature = BASE64_URL_SAFE_NO_PAD.encode(self.sign(signed.as_bytes()));
        format!("{signed}.{signature}")
    }

    pub(crate) fn token(&self, id: &str, claims: &Value) -> String {
        self.token_with(
            &json!({"alg": self.algorithm, "kid": id, "typ": "JWT"}),
            claims,
        )
    }
}

/// Modulus and exponent of an RSA key (RFC 8017 A.1.1: a sequence of two integers).
fn rsa_numbers(der: &[u8]) -> [&[u8]; 2] {
    let (_, _, sequence) = element(der);
    let (n, behind, _) = element(sequence);
    let (e, _, _) = element(behind);
    // DER adds a leading zero to an integer whose top bit is set.
    [n, e].map(|number| number.strip_prefix(&[0]).unwrap_or(number))
}

/// Parses the first DER element. Returns its contents, the bytes after it, and its contents again.
fn element(der: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let long = der[1].checked_sub(0x80).map_or(0, usize::from);
    let len = match long {
        0 => usize::from(der[1]),
        _ => der[2..2 + long]
            .iter()
            .fold(0, |len, octet| len << 8 | usize::from(*octet)),
    };
    let (content, behind) = der[2 + long..].split_at(len);
    (content, behind, content)
}

/// Returns a key set as issuers publish it.
pub(crate) fn document(keys: &[Value]) -> Vec<u8> {
    json!({ "keys": keys }).to_string().into_bytes()
}

fn keys(keys: &[Value]) -> VerificationKeys {
    VerificationKeys::parse(&document(keys)).expect("usable keys")
}

fn check(token: &str, keys: &VerificationKeys) -> Result<(), JwtError> {
    UnverifiedToken::parse(token.as_bytes())?
        .verify(keys, &SignatureAlgorithm::ALL)
        .map(drop)
}

#[test]
fn each_algorithm_is_verified() {
    for algorithm in SignatureAlgorithm::ALL {
        let signer = Signer::new(algorithm);
        let other = Signer::new(algorithm);
        let own = keys(&[signer.public("k")]);
        let others = keys(&[other.public("k")]);
        let token = signer.token("k", &json!({"sub": "alice"}));
        assert_eq!(check(&token, &own), Ok(()), "{algorithm:?}");
        assert_eq!(
            check(&token, &others),
            Err(JwtError::Signature),
            "{algorithm:?}"
        );
        let [head, _, signature] = split(token.as_bytes())
            .expect("three parts")
            .map(|part| String::from_utf8_lossy(part));
        let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"sub":"mallory"}"#);
        assert_eq!(
            check(&format!("{head}.{claims}.{signature}"), &own),
            Err(JwtError::Signature)
        );
        assert_eq!(
            check(&format!("{head}.{claims}."), &own),
            Err(JwtError::Signature),
            "no signature"
        );
    }
}

#[test]
fn unsigned_tokens_and_shared_secrets_are_refused() {
    let signer = Signer::new(SignatureAlgorithm::RS256);
    let mut secret = signer.public("k");
    secret["kty"] = json!("oct");
    secret["k"] = secret["n"].clone();
    let keys = keys(&[
        signer.public("k"),
        secret,
        json!({"kty": "oct", "kid": "s", "k": "c2VjcmV0"}),
    ]);
    for name in [
        "none", "None", "nOnE", "", "HS256", "HS384", "HS512", "rs256", "ES256K", "RS256 ",
    ] {
        for id in ["k", "s"] {
            let token = signer.token_with(&json!({"alg": name, "kid": id}), &json!({}));
            assert_eq!(check(&token, &keys), Err(JwtError::Algorithm), "{name}");
            let unsigned = token.rsplit_once('.').expect("three parts").0;
            assert!(check(&format!("{unsigned}."), &keys).is_err(), "{name}");
        }
    }
}

#[test]
fn a_key_is_used_for_its_own_algorithm_only() {
    let rsa = Signer::new(SignatureAlgorithm::RS256);
    let claims = json!({});
    let mut named = rsa.public("k");
    named["alg"] = json!("PS256");
    assert_eq!(
        check(&rsa.token("k", &claims), &keys(&[named])),
        Err(JwtError::UnknownKey)
    );
    let elliptic = Signer::new(SignatureAlgorithm::ES256);
    for name in ["ES256", "ES384", "EdDSA"] {
        let token = rsa.token_with(&json!({"alg": name, "kid": "k"}), &claims);
        assert_eq!(
            check(&token, &keys(&[rsa.public("k")])),
            Err(JwtError::UnknownKey),
            "{name}"
        );
    }
    let token = elliptic.token_with(&json!({"alg": "RS256", "kid": "k"}), &claims);
    assert_eq!(
        check(&token, &keys(&[elliptic.public("k")])),
        Err(JwtError::UnknownKey)
    );
    let mut encrypting = rsa.public("e");
    encrypting["use"] = json!("enc");
    assert!(matches!(
        VerificationKeys::parse(&document(&[encrypting])),
        Err(KeySetError::NoneUsable)
    ));
    for (operations, is_usable) in [
        (json!(["verify"]), true),
        (json!(["sign", "verify"]), true),
        (json!(["sign"]), false),
        (json!([]), false),
    ] {
        let mut limited = rsa.public("o");
        limited["key_ops"] = operations;
        assert_eq!(
            VerificationKeys::parse(&document(&[limited.clone()])).is_ok(),
            is_usable,
            "{limited}"
        );
    }
    let allowed = UnverifiedToken::parse(elliptic.token("k", &claims).as_bytes())
        .expect("well-formed")
        .verify(&keys(&[elliptic.public("k")]), &[SignatureAlgorithm::RS256])
        .map(drop);
    assert_eq!(
        allowed,
        Err(JwtError::Algorithm),
        "the issuer does not sign with it"
    );
}

#[test]
fn keys_in_the_token_header_are_ignored() {
    let signer = Signer::new(SignatureAlgorithm::ES256);
    let mallory = Signer::new(SignatureAlgorithm::ES256);
    let keys = keys(&[
        signer.public("k"),
        Signer::new(SignatureAlgorithm::ES256).public("other"),
    ]);
    let long = "k".repeat(4_000);
    for id in [
        "",
        "K",
        "k ",
        "k\u{0}",
        "../k",
        "k' OR '1'='1",
        "/dev/null",
        "http://[::1]/k",
        &long,
    ] {
        assert_eq!(
            check(&signer.token(id, &json!({})), &keys),
            Err(JwtError::UnknownKey),
            "{id}"
        );
    }
    let head = json!({
        "alg": "ES256", "kid": "mine", "jwk": mallory.public("mine"), "jku": "https://127.0.0.1/keys",
        "x5u": "https://127.0.0.1/chain", "x5c": ["MIIB"],
    });
    assert_eq!(
        check(&mallory.token_with(&head, &json!({})), &keys),
        Err(JwtError::UnknownKey)
    );
    for critical in [json!(["exp"]), json!([]), json!(null), json!("")] {
        let head = json!({"alg": "ES256", "kid": "k", "crit": critical});
        assert_eq!(
            check(&signer.token_with(&head, &json!({})), &keys),
            Err(JwtError::Critical),
            "{critical}"
        );
    }
}

#[test]
fn token_without_key_id_is_verified_with_each_key() {
    let [old, new, mallory] = [(); 3].map(|()| Signer::new(SignatureAlgorithm::ES256));
    let keys = keys(&[old.public("old"), new.public("new")]);
    let token = |signer: &Signer| signer.token_with(&json!({"alg": "ES256"}), &json!({}));
    assert_eq!(check(&token(&old), &keys), Ok(()));
    assert_eq!(check(&token(&new), &keys), Ok(()));
    assert_eq!(check(&token(&mallory), &keys), Err(JwtError::Signature));
    assert_eq!(
        check(&new.token("old", &json!({})), &keys),
        Err(JwtError::Signature),
        "a key ID selects its key"
    );
}

#[test]
fn malformed_tokens_are_refused() {
    let part = |text: &str| BASE64_URL_SAFE_NO_PAD.encode(text);
    let (head, claims) = (part(r#"{"alg":"RS256"}"#), part("{}"));
    let deep = part(&"[".repeat(10_000));
    for text in [
        String::new(),
        "..".into(),
        "a.b.c".into(),
        format!("{head}.{claims}"),
        format!("{head}.{claims}.AA.AA"),
        format!("{head}.{claims}.AA=="),
        format!("{head}.{claims}.A A"),
        format!("{head}.{}.AA", part("[]")),
        format!("{head}.{}.AA", part("{")),
        format!("{head}.{deep}.AA"),
        format!("{}.{claims}.AA", part(r#"{"alg":5}"#)),
        format!("{}.{claims}.AA", part("{}")),
    ] {
        assert_eq!(
            UnverifiedToken::parse(text.as_bytes()).err(),
            Some(JwtError::Malformed),
            "{text:.40}"
        );
    }
    for octets in [&b"\xff.\xff.\xff"[..], b"eyJ.\0.\n"] {
        assert_eq!(
            UnverifiedToken::parse(octets).err(),
            Some(JwtError::Malformed)
        );
    }
}

#[test]
fn token_has_three_parts_and_a_json_header() {
    let part = |text: &str| BASE64_URL_SAFE_NO_PAD.encode(text);
    for (password, is_token) in [
        (format!("{}.a.b", part(r#"{"alg":"RS256"}"#)), true),
        (format!("{}.a.b", part(r#"{ "alg": "RS256" }"#)), true),
        (format!("{}.a.b", part("\n{}")), true),
        (format!("{}.a", part("{}")), false),
        (format!("{}.a.b.c", part("{}")), false),
        (format!("{}.a.b", part("[]")), false),
        (format!("{}.a.b", part("{")), false),
        ("eyJ.is.mine".to_owned(), false),
        ("correct.horse.battery".to_owned(), false),
        (String::new(), false),
    ] {
        assert_eq!(is_jwt(password.as_bytes()), is_token, "{password}");
    }
}

#[test]
fn a_token_has_at_most_16_kib() {
    let signer = Signer::new(SignatureAlgorithm::EdDSA);
    let token = |len: usize| signer.token("k", &json!({"sub": "a".repeat(len)}));
    let short = token(0).len();
    let fits = token((TOKEN_BYTES - short) / 4 * 3);
    assert!(fits.len() <= TOKEN_BYTES && fits.len() > TOKEN_BYTES - 8);
    assert!(UnverifiedToken::parse(fits.as_bytes()).is_ok());
    assert_eq!(
        UnverifiedToken::parse(token(TOKEN_BYTES / 4 * 3).as_bytes()).err(),
        Some(JwtError::TooLong)
    );
}

#[test]
fn number_of_keys_is_limited() {
    let key = |number: usize| json!({"kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": BASE64_URL_SAFE_NO_PAD.encode([1; 32])});
    let many: Vec<_> = (0..=ISSUER_KEYS).map(key).collect();
    assert!(VerificationKeys::parse(&document(&many[..ISSUER_KEYS])).is_ok());
    assert!(matches!(
        VerificationKeys::parse(&document(&many)),
        Err(KeySetError::TooMany)
    ));
    for unusable in [
        "",
        "null",
        "[]",
        "{}",
        r#"{"keys": {}}"#,
        "<html>500</html>",
        r#"{"error": "unavailable"}"#,
    ] {
        assert!(
            matches!(
                VerificationKeys::parse(unusable.as_bytes()),
                Err(KeySetError::Malformed)
            ),
            "{unusable}"
        );
    }
    let broken = [
        json!({"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"}),
        json!({"kty": "EC", "crv": "P-224", "x": "AA", "y": "AA"}),
        json!({"kty": "RSA", "n": "*", "e": "AQAB"}),
        json!({"kty": "RSA"}),
        json!({"kty": 1}),
        json!(null),
    ];
    assert!(matches!(
        VerificationKeys::parse(&document(&broken)),
        Err(KeySetError::NoneUsable)
    ));
    assert!(matches!(
        VerificationKeys::parse(&document(&[])),
        Err(KeySetError::NoneUsable)
    ));
    let one_good: Vec<_> = broken.iter().cloned().chain([key(1)]).collect();
    assert!(
        VerificationKeys::parse(&document(&one_good)).is_ok(),
        "the others are passed over"
    );
}

#[test]
fn short_and_unknown_keys_are_ignored() {
    let signer = Signer::new(SignatureAlgorithm::RS256);
    let token = signer.token("k", &json!({}));
    let octets = |len: usize| BASE64_URL_SAFE_NO_PAD.encode(vec![0xff; len]);
    for (n, e) in [
        (octets(128), "AQAB".into()),
        (octets(0), "AQAB".into()),
        (octets(256), octets(0)),
        (octets(256), octets(300)),
    ] {
        let keys = keys(&[json!({"kty": "RSA", "kid": "k", "n": n, "e": e})]);
        assert_eq!(check(&token, &keys), Err(JwtError::Signature));
    }
}

#[test]
fn tokens_of_kubernetes_name_their_pod() {
    let pod = |claims: Value| Claims(claims.as_object().expect("claims").clone()).pod();
    let uid = "0f8e4c9e-5d0b-4a1b-9d3e-2f1a6b7c8d9e";
    let found =
        pod(json!({"kubernetes.io": {"namespace": "shop", "pod": {"name": "a", "uid": uid}}}));
    assert_eq!(found.expect("a pod"), PodUid::parse(uid).expect("a UID"));
    for claims in [
        json!({}),
        json!({"kubernetes.io": {"namespace": "shop"}}),
        json!({"kubernetes.io": {"pod": {"uid": 7}}}),
        json!({"kubernetes.io": {"pod": {"uid": "a"}}}),
    ] {
        assert_eq!(pod(claims), None);
    }
}

#[test]
fn rsa_key_can_have_the_encoding_of_java() {
    let signer = Signer::new(SignatureAlgorithm::RS256);
    let mut key = signer.public("k");
    let modulus = BASE64_URL_SAFE_NO_PAD.decode(key["n"].as_str().expect("a text"));
    let with_sign = [vec![0], modulus.expect("base64")].concat();
    key["n"] = base64::prelude::BASE64_URL_SAFE.encode(with_sign).into();
    key["alg"] = json!("SHA256withRSA");
    assert_eq!(check(&signer.token("k", &json!({})), &keys(&[key])), Ok(()));
}

#[test]
fn claim_with_null_counts_as_missing() {
    let claims = Claims(Map::from_iter([("user_name".to_owned(), Value::Null)]));
    assert_eq!(claims.get("user_name"), None);
}
