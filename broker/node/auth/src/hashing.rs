//! Password hashes: Argon2id for new passwords, and RabbitMQ's fast hashes for imported ones.

use argon2::{Algorithm, Argon2, Block, Params, Version};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use md5::Md5;
use sha2::{Digest, Sha256, Sha512};
use subtle::{Choice, ConstantTimeEq};
use warren_platform::random::random;
use warren_topology::{HashingAlgorithm, PasswordHash};

/// The passwords and hashes that a login may match.
#[derive(Debug, Default)]
pub(super) struct ExpectedPassword {
    /// The node user's plaintext passwords. An empty one never matches.
    pub(super) plain: [Vec<u8>; PLAIN_PASSWORDS],
    /// The password hash of a user in the topology.
    pub(super) hash: Option<PasswordHash>,
    /// The hash of the previous password, if it is still valid.
    pub(super) previous: Option<PasswordHash>,
}

/// How many passwords the node user can have at once: current, next and previous.
pub(super) const PLAIN_PASSWORDS: usize = 3;

/// The result of a comparison.
pub(super) struct Comparison {
    /// The password matches one of the node user's.
    pub(super) is_plain: bool,
    /// The password matches the hash.
    pub(super) is_hashed: bool,
    /// The password matches the previous hash.
    pub(super) is_previous: bool,
    /// The Argon2id hash of the password, with a new salt unless the expected hash is an Argon2id hash.
    pub(super) argon2id: PasswordHash,
}

impl Comparison {
    /// Returns whether the password is correct.
    pub(super) fn is_match(&self) -> bool {
        self.is_plain || self.is_hashed || self.is_previous
    }
}

/// Stand-in hash for unknown users, so that their logins take as long as any other.
const DUMMY_HASH: [u8; 80] = [0; _];

impl ExpectedPassword {
    /// Checks a password. Takes tens of milliseconds and 19 MiB of memory.
    ///
    /// Every failed check computes the same hashes, so timing doesn't reveal which users exist or recently changed their
    /// password.
    pub(super) fn compare(&self, password: &[u8]) -> Comparison {
        let (is_hashed, argon2id) = compare_hash(self.hash.as_ref(), password);
        let is_plain = self
            .plain
            .iter()
            .fold(Choice::from(0), |is_plain, expected| {
                // An empty password never matches, as in RabbitMQ.
                is_plain
                    | (constant_time_eq(expected, password)
                        & Choice::from(u8::from(!expected.is_empty())))
            });
        let is_plain = bool::from(is_plain);
        let is_hashed = bool::from(is_hashed);
        let is_previous =
            !is_plain && !is_hashed && compare_hash(self.previous.as_ref(), password).0.into();
        let argon2id = PasswordHash {
            algorithm: HashingAlgorithm::Argon2id,
            bytes: argon2id.into(),
        };
        Comparison {
            is_plain,
            is_hashed,
            is_previous,
            argon2id,
        }
    }
}

/// Returns whether the password matches `hash`, and the password's Argon2id hash. Always runs every algorithm, so that timing
/// doesn't reveal which one is in use.
fn compare_hash(hash: Option<&PasswordHash>, password: &[u8]) -> (Choice, Vec<u8>) {
    let algorithm = hash.map(|hash| hash.algorithm);
    let bytes = hash.map_or(&DUMMY_HASH[..], |hash| &hash.bytes);
    let mut is_hashed = Choice::from(0);
    let mut argon2id = Vec::new();
    for candidate in HashingAlgorithm::ALL {
        let is_it = Choice::from(u8::from(algorithm == Some(candidate)));
        let (salt, expected) = bytes.split_at(bytes.len().min(candidate.salt_bytes()));
        let fresh = fresh_salt();
        let salt = match candidate {
            HashingAlgorithm::Argon2id if algorithm != Some(candidate) => &fresh[..],
            _ => salt,
        };
        let digest = digest(candidate, salt, password);
        // Never match a digest of the wrong length, including the empty one from a failed computation.
        let is_whole = Choice::from(u8::from(digest.len() == candidate.digest_bytes()));
        is_hashed |= digest.ct_eq(expected) & is_it & is_whole;
        if candidate == HashingAlgorithm::Argon2id {
            argon2id = [salt, &digest].concat();
        }
    }
    // An empty password never matches, as in RabbitMQ.
    (
        is_hashed & Choice::from(u8::from(!password.is_empty())),
        argon2id,
    )
}

/// Returns whether `password` matches `hash`.
pub(super) fn matches(hash: &PasswordHash, password: &[u8]) -> bool {
    compare_hash(Some(hash), password).0.into()
}

/// Hashes a password with a new salt. Returns a JSON object with `password_hash` and `hashing_algorithm`, as in a
/// definitions file.
pub fn password_hash(password: &[u8]) -> String {
    let PasswordHash { algorithm, bytes } = hash(password);
    let hash = BASE64_STANDARD.encode(bytes);
    format!(
        r#"{{"password_hash": "{hash}", "hashing_algorithm": "{}"}}"#,
        algorithm.name()
    )
}

/// Returns the Argon2id hash of a password with a new salt.
pub(super) fn hash(password: &[u8]) -> PasswordHash {
    let algorithm = HashingAlgorithm::Argon2id;
    let salt = fresh_salt();
    let digest = digest(algorithm, &salt, password);
    PasswordHash {
        algorithm,
        bytes: [&salt[..], &digest].concat().into(),
    }
}

/// Compares two byte strings in constant time by comparing their digests.
pub(super) fn constant_time_eq(expected: &[u8], given: &[u8]) -> Choice {
    let expected = digest(HashingAlgorithm::Sha256, &[], expected);
    let given = digest(HashingAlgorithm::Sha256, &[], given);
    expected.ct_eq(&given)
}

fn fresh_salt() -> [u8; HashingAlgorithm::Argon2id.salt_bytes()] {
    random().to_ne_bytes()
}

/// Computes a digest. It is empty if the algorithm rejects the salt or password.
fn digest(algorithm: HashingAlgorithm, salt: &[u8], password: &[u8]) -> Vec<u8> {
    #[cfg(test)]
    tests::COMPUTED
        .with_borrow_mut(|computed| computed.push((algorithm, salt.len() + password.len())));
    match algorithm {
        HashingAlgorithm::Sha256 => Sha256::new()
            .chain_update(salt)
            .chain_update(password)
            .finalize()
            .to_vec(),
        HashingAlgorithm::Sha512 => Sha512::new()
            .chain_update(salt)
            .chain_update(password)
            .finalize()
            .to_vec(),
        HashingAlgorithm::Argon2id => argon2id(salt, password),
        HashingAlgorithm::Md5 => Md5::new()
            .chain_update(salt)
            .chain_update(password)
            .finalize()
            .to_vec(),
    }
}

/// Computes Argon2id with the parameters of [`HashingAlgorithm::Argon2id`].
fn argon2id(salt: &[u8], password: &[u8]) -> Vec<u8> {
    let mut digest = vec![0; HashingAlgorithm::Argon2id.digest_bytes()];
    let params = Params::new(19 << 10, 2, 1, None).expect("the parameters are valid");
    let mut memory = vec![Block::new(); params.block_count()];
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    match argon2.hash_password_into_with_memory(password, salt, &mut digest, &mut memory) {
        Ok(()) => digest,
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::time::Duration;

    thread_local! {
        /// The algorithms and input lengths of the hashes that this thread has computed.
        pub(super) static COMPUTED: RefCell<Vec<(HashingAlgorithm, usize)>> = const { RefCell::new(Vec::new()) };
    }

    /// Runs a test on a runtime that computes all hashes on one thread.
    pub(crate) fn with_one_hashing_thread(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(1)
            .thread_keep_alive(Duration::from_secs(3_600))
            .build();
        runtime.expect("a runtime").block_on(test);
    }

    /// Returns the algorithms computed since the last call. Only works inside [`with_one_hashing_thread`].
    pub(crate) async fn take_computed() -> Vec<HashingAlgorithm> {
        let computed = warren_platform::blocking::run(|| COMPUTED.take()).await;
        let computed = computed.expect("no hash has panicked");
        computed
            .into_iter()
            .map(|(algorithm, _)| algorithm)
            .collect()
    }

    /// Hashes of `secret`: salt and digest. RabbitMQ 4.3.6 accepts the first two, and the reference implementation of
    /// Argon2 computed the third.
    const HASHES: [(HashingAlgorithm, &str); 4] = [
        (
            HashingAlgorithm::Sha256,
            "908dc60aa1be72aeb9ac143db6251409113280a8668a52ab64458a4b3f87d052757e4e3f",
        ),
        (
            HashingAlgorithm::Sha512,
            "908dc60ac42e993c422552d37a390855f459b99977c9f0e4aa6b3425bd3e8da1691499531074dbfcd3e831aed164779ad4f18b4aefa45a7ad6aedc71cb41d283657f75a6",
        ),
        (
            HashingAlgorithm::Argon2id,
            "908dc60a0102030405060708090a0b0c5ffbec074608ff2c57e379fed58c69bc5d911e09cf244dfad9557f9db5c76699",
        ),
        (
            HashingAlgorithm::Md5,
            "908dc60a3a7fe069832547a99c0d7e682cda6dae",
        ),
    ];

    fn bytes(hexadecimal: &str) -> Vec<u8> {
        let digits = hexadecimal
            .as_bytes()
            .chunks(2)
            .map(|pair| std::str::from_utf8(pair).expect("digits"));
        digits
            .map(|pair| u8::from_str_radix(pair, 16).expect("hexadecimal"))
            .collect()
    }

    /// Returns a hash of `secret`.
    pub(crate) fn hash(algorithm: HashingAlgorithm) -> PasswordHash {
        let (_, hash) = HASHES
            .iter()
            .find(|(of, _)| *of == algorithm)
            .expect("there is one of each");
        PasswordHash {
            algorithm,
            bytes: bytes(hash).into(),
        }
    }

    fn expecting(hash: Option<PasswordHash>) -> ExpectedPassword {
        ExpectedPassword {
            hash,
            ..ExpectedPassword::default()
        }
    }

    #[test]
    fn hash_matches_only_its_password() {
        for algorithm in HashingAlgorithm::ALL {
            let expected = expecting(Some(hash(algorithm)));
            assert!(expected.compare(b"secret").is_hashed, "{algorithm:?}");
            for wrong in ["Secret", "secret ", "secre", ""] {
                let compared = expected.compare(wrong.as_bytes());
                assert!(
                    !compared.is_hashed && !compared.is_plain,
                    "{algorithm:?} {wrong}"
                );
            }
        }
    }

    #[test]
    fn previous_and_plain_passwords_match() {
        let made = |password: &str| super::hash(password.as_bytes());
        let expected = ExpectedPassword {
            hash: Some(made("new")),
            previous: Some(made("old")),
            ..ExpectedPassword::default()
        };
        let of = |password: &str| expected.compare(password.as_bytes());
        assert!(of("new").is_hashed && !of("new").is_previous);
        assert!(of("old").is_previous && !of("old").is_hashed && !of("older").is_match());
        let expected = ExpectedPassword {
            plain: ["new", "next", ""].map(|text| text.as_bytes().to_vec()),
            ..ExpectedPassword::default()
        };
        let is_plain = |password: &str| expected.compare(password.as_bytes()).is_plain;
        assert!(is_plain("new") && is_plain("next") && !is_plain("") && !is_plain("old"));
    }

    #[test]
    fn empty_password_and_invalid_hash_never_match() {
        let of = |algorithm, bytes: Vec<u8>| {
            Some(PasswordHash {
                algorithm,
                bytes: bytes.into(),
            })
        };
        let empty = [
            b"salt".to_vec(),
            digest(HashingAlgorithm::Sha256, b"salt", b""),
        ]
        .concat();
        for hash in [
            None,
            of(HashingAlgorithm::Sha256, empty),
            of(HashingAlgorithm::Argon2id, vec![1]),
        ] {
            for password in [&b""[..], b"x"] {
                assert!(
                    !expecting(hash.clone()).compare(password).is_hashed,
                    "{hash:?}"
                );
            }
        }
        assert!(!ExpectedPassword::default().compare(b"").is_plain);
    }

    #[test]
    fn new_hashes_match_and_have_different_salts() {
        let made = password_hash(b"a secret");
        let entry: serde_json::Value = serde_json::from_str(&made).expect("an object");
        let algorithm =
            HashingAlgorithm::from_name(entry["hashing_algorithm"].as_str().expect("a name"));
        let bytes = BASE64_STANDARD
            .decode(entry["password_hash"].as_str().expect("text"))
            .expect("base64");
        let expected = expecting(Some(PasswordHash {
            algorithm: algorithm.expect("known"),
            bytes: bytes.into(),
        }));
        assert!(expected.compare(b"a secret").is_hashed && !expected.compare(b"a secre").is_hashed);
        assert_ne!(password_hash(b"a secret"), made);
    }

    #[test]
    fn replacement_of_a_weak_hash_has_the_same_password() {
        let made = expecting(Some(hash(HashingAlgorithm::Sha256)))
            .compare(b"secret")
            .argon2id;
        assert_eq!(made.algorithm, HashingAlgorithm::Argon2id);
        assert!(expecting(Some(made)).compare(b"secret").is_hashed);
    }

    #[test]
    fn each_refusal_computes_the_same_hashes() {
        let cost = |expected: &ExpectedPassword| {
            COMPUTED.take();
            assert!(!expected.compare(b"not it").is_match());
            let computed = COMPUTED.take();
            computed
                .into_iter()
                .map(|(algorithm, _)| algorithm)
                .collect::<Vec<_>>()
        };
        let nobody = cost(&expecting(None));
        for round in [&nobody[..4], &nobody[nobody.len() - 4..]] {
            assert_eq!(
                round,
                HashingAlgorithm::ALL,
                "each algorithm, for the password and for the one before"
            );
        }
        for algorithm in HashingAlgorithm::ALL {
            assert_eq!(
                cost(&expecting(Some(hash(algorithm)))),
                nobody,
                "{algorithm:?}"
            );
            let previous = Some(hash(algorithm));
            assert_eq!(
                cost(&ExpectedPassword {
                    previous,
                    ..ExpectedPassword::default()
                }),
                nobody,
                "before: {algorithm:?}"
            );
        }
        let plain = ["one", "", "two"].map(|text| text.as_bytes().to_vec());
        assert_eq!(
            cost(&ExpectedPassword {
                plain,
                ..ExpectedPassword::default()
            }),
            nobody
        );
    }
}
