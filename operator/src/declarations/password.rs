//! Password hashes with Argon2id, as the broker computes them.
//!
//! The operator sends the hash and not the password. The broker stores it without a change: a salt
//! of 16 bytes and a digest of 32 bytes, in Base64.

use std::fmt;

use argon2::{Algorithm, Argon2, Block, Params, Version};
use aws_lc_rs::{constant_time, rand};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

/// Name of this algorithm in the management API.
pub(crate) const ALGORITHM: &str = "warren_password_hashing_argon2id";

const SALT_LENGTH: usize = 16;
const DIGEST_LENGTH: usize = 32;

/// Allows one hash at a time, because each needs 19 MiB of memory.
static HASHING: Semaphore = Semaphore::const_new(1);

/// Number of 1 KiB blocks to reserve. This is more than the hash needs, because glibc returns allocations of 32 MiB or more to
/// the OS as soon as they are freed.
const RESERVED_BLOCKS: usize = 33 << 10;

/// A password. It is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub Vec<u8>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

/// Error while hashing a password.
#[derive(Debug, thiserror::Error)]
#[error("failed to hash the password")]
pub(crate) struct HashError;

/// Runs the hashing in `work` on a blocking thread, one call at a time. Waiting calls hold no thread. Returns `None` on shutdown
/// or if `work` panics.
pub(crate) async fn run_exclusively<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let permit = HASHING.acquire().await.ok()?;
    let task = spawn_blocking(move || {
        let _permit = permit;
        work()
    });
    task.await.ok()
}

/// Hashes a password with a new salt. It takes tens of milliseconds; see [`run_exclusively`].
///
/// # Errors
/// The operating system gives no random bytes, or the password is longer than 4 GiB.
pub(crate) fn hash(password: &Password) -> Result<String, HashError> {
    let mut salt = [0; SALT_LENGTH];
    rand::fill(&mut salt).map_err(|_| HashError)?;
    let digest = digest(&salt, password)?;
    Ok(BASE64_STANDARD.encode([&salt[..], &digest].concat()))
}

/// Returns whether `hash` matches the password. Costs as much as computing a hash.
pub fn is_hash_of(hash: &str, password: &Password) -> bool {
    let Ok(bytes) = BASE64_STANDARD.decode(hash) else {
        return false;
    };
    if bytes.len() != SALT_LENGTH + DIGEST_LENGTH {
        return false;
    }
    let (salt, expected) = bytes.split_at(SALT_LENGTH);
    digest(salt, password)
        .is_ok_and(|digest| constant_time::verify_slices_are_equal(&digest, expected).is_ok())
}

fn digest(salt: &[u8], password: &Password) -> Result<[u8; DIGEST_LENGTH], HashError> {
    // The hash does not contain these parameters, so they must be those of the broker.
    let params = Params::new(19 << 10, 2, 1, None).map_err(|_| HashError)?;
    let mut memory = Vec::with_capacity(RESERVED_BLOCKS);
    memory.resize(params.block_count(), Block::new());
    let mut digest = [0; DIGEST_LENGTH];
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    argon2
        .hash_password_into_with_memory(&password.0, salt, &mut digest, &mut memory)
        .map_err(|_| HashError)?;
    Ok(digest)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use futures::future::join_all;

    use super::*;

    #[test]
    fn a_hash_belongs_to_one_password() {
        let secret = Password(b"secret".to_vec());
        let made = hash(&secret).unwrap();
        assert_ne!(made, hash(&secret).unwrap());
        assert!(is_hash_of(&made, &secret));
        assert!(!is_hash_of(&made, &Password(b"Secret".to_vec())));
        assert!(!is_hash_of("?", &secret) && !is_hash_of("", &secret));
    }

    #[tokio::test]
    async fn only_one_hash_is_computed_at_a_time() {
        let working = Arc::new(AtomicUsize::new(0));
        let work = |working: Arc<AtomicUsize>| {
            move || {
                let count = working.fetch_add(1, Ordering::SeqCst) + 1;
                std::thread::sleep(Duration::from_millis(1));
                working.fetch_sub(1, Ordering::SeqCst);
                count
            }
        };
        let counts = join_all((0..8).map(|_| run_exclusively(work(working.clone())))).await;
        assert_eq!(counts, [Some(1); 8]);
    }

    #[test]
    fn password_hashes_match_the_reference_implementation() {
        let known = "kI3GCgECAwQFBgcICQoLDF/77AdGCP8sV+N5/tWMabxdkR4JzyRN+tlVf521x2aZ";
        assert!(is_hash_of(known, &Password(b"secret".to_vec())));
    }

    #[test]
    fn a_password_is_absent_from_debug_output() {
        assert_eq!(
            format!("{:?}", Password(b"opensesame".to_vec())),
            "Password"
        );
    }
}
