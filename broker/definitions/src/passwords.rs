//! Password hashes in RabbitMQ's export format.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use warren_topology::{HashingAlgorithm, PasswordHash};

/// Decodes a password hash.
///
/// If `algorithm` is missing or doesn't match the hash length, it is inferred from the length. Exports before RabbitMQ
/// 3.6 and hashes from rabbitmqadmin don't name an algorithm, and RabbitMQ later exports those with the wrong one.
///
/// # Errors
/// Fails if the hash is not Base64 or the algorithm is unknown.
pub fn password_hash(hash: &str, algorithm: Option<&str>) -> Result<PasswordHash, String> {
    // The `base64` command wraps long lines, and RabbitMQ accepts that.
    let hash: String = hash.split_ascii_whitespace().collect();
    let bytes = BASE64_STANDARD.decode(hash).map_err(|error| {
        let sentence = error.to_string();
        let reason = sentence.trim_end_matches('.');
        format!(
            "password_hash is not Base64 ({reason}); `warren hash-password` writes a valid hash"
        )
    })?;
    let named = match algorithm {
        Some(name) => HashingAlgorithm::from_name(name).ok_or_else(|| unknown_algorithm(name))?,
        None => HashingAlgorithm::Sha256,
    };
    let fitting = [named, HashingAlgorithm::Md5, HashingAlgorithm::Sha512]
        .into_iter()
        .find(|algorithm| algorithm.salt_bytes() + algorithm.digest_bytes() == bytes.len());
    Ok(PasswordHash {
        algorithm: fitting.unwrap_or(named),
        bytes: bytes.into(),
    })
}

/// Like [`password_hash`], but also rejects a hash of the wrong length, which no password could match.
pub(crate) fn usable_hash(hash: &str, algorithm: Option<&str>) -> Result<PasswordHash, String> {
    let hash = password_hash(hash, algorithm)?;
    let length = hash.bytes.len();
    let expected = hash.algorithm.salt_bytes() + hash.algorithm.digest_bytes();
    if length != expected {
        return Err(format!(
            "password_hash has {length} bytes instead of {expected}; correct it, or remove it to lock the user"
        ));
    }
    Ok(hash)
}

fn unknown_algorithm(name: &str) -> String {
    let known = HashingAlgorithm::ALL.map(HashingAlgorithm::name).join(", ");
    format!("unknown hashing_algorithm '{name}'; the known algorithms are {known}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn length_of_a_hash_names_its_algorithm() {
        let [md5, sha256, sha512] = [20, 36, 68].map(|len| BASE64_STANDARD.encode(vec![1; len]));
        for (hash, algorithm, expected) in [
            (&md5, None, HashingAlgorithm::Md5),
            (&sha256, None, HashingAlgorithm::Sha256),
            (&sha512, None, HashingAlgorithm::Sha512),
            (&md5, Some(HashingAlgorithm::Sha256), HashingAlgorithm::Md5),
            (
                &sha256,
                Some(HashingAlgorithm::Sha256),
                HashingAlgorithm::Sha256,
            ),
        ] {
            let hash = password_hash(hash, algorithm.map(HashingAlgorithm::name)).expect("valid");
            assert_eq!(hash.algorithm, expected, "{algorithm:?}");
        }
    }
}
