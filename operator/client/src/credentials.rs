//! Broker credentials, and how to generate them.

use std::fmt;

use aws_lc_rs::error::Unspecified;
use aws_lc_rs::rand;

/// Characters of names and passwords. They need no quoting in URIs, shells and configuration files.
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Random characters in a user name. They distinguish a new user from an earlier one.
const NAME_SUFFIX_LENGTH: usize = 12;

/// Random characters in a password, with 6 bits each: 192 bits.
const PASSWORD_LENGTH: usize = 32;

/// Name and password of a broker user.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// Name of the user. It is not secret.
    pub username: String,
    /// Password of the user. It is never logged.
    pub password: String,
}

impl Credentials {
    /// Generates a user with a random name and password.
    ///
    /// # Errors
    /// The operating system gives no random bytes.
    pub fn generate() -> Result<Self, Unspecified> {
        Ok(Self {
            username: format!("default_user_{}", random_text(NAME_SUFFIX_LENGTH)?),
            password: generate_password()?,
        })
    }
}

/// Generates a random password.
///
/// # Errors
/// The operating system gives no random bytes.
pub fn generate_password() -> Result<String, Unspecified> {
    random_text(PASSWORD_LENGTH)
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// A password that only the brokers know. It is never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct NextPassword(pub String);

impl fmt::Debug for NextPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NextPassword")
    }
}

fn random_text(length: usize) -> Result<String, Unspecified> {
    let mut bytes = vec![0; length];
    rand::fill(&mut bytes)?;
    // 256 is a multiple of 64, so all characters have the same probability.
    Ok(bytes
        .into_iter()
        .map(|byte| char::from(ALPHABET[usize::from(byte % 64)]))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_users_share_neither_name_nor_password() {
        let first = Credentials::generate().unwrap();
        let second = Credentials::generate().unwrap();
        assert_ne!(first.username, second.username);
        assert_ne!(first.password, second.password);
        assert_eq!(first.password.len(), PASSWORD_LENGTH);
    }

    #[test]
    fn the_password_is_absent_from_debug_output() {
        let user = Credentials {
            username: "app".into(),
            password: "opensesame".into(),
        };
        assert_eq!(format!("{user:?}"), "Credentials { username: \"app\", .. }");
    }
}
