//! SASL mechanisms: PLAIN (RFC 4616), RabbitMQ's AMQPLAIN, and EXTERNAL (RFC 4422) for client
//! certificates.

use alloc::string::{String, ToString};
use alloc::sync::Arc;

use warren_amqp::{Table, Value, limits};
use warren_model::Secret;

use super::{Login, LoginRequest};

/// Which password or token mechanisms a session accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PasswordMechanisms {
    /// PLAIN.
    pub plain: bool,
    /// AMQPLAIN.
    pub amqplain: bool,
}

impl PasswordMechanisms {
    /// Both mechanisms.
    pub const ALL: Self = Self {
        plain: true,
        amqplain: true,
    };

    /// No mechanism: clients log in only with a certificate.
    pub const NONE: Self = Self {
        plain: false,
        amqplain: false,
    };

    /// Returns whether `mechanism` is a password mechanism that is disabled.
    pub fn excludes(self, mechanism: &str) -> bool {
        match mechanism {
            "PLAIN" => !self.plain,
            "AMQPLAIN" => !self.amqplain,
            _ => false,
        }
    }
}

/// Returns the mechanisms to offer, separated by spaces.
pub(super) fn mechanisms(is_certified: bool, passwords: PasswordMechanisms) -> &'static [u8] {
    match (passwords.plain, passwords.amqplain, is_certified) {
        (true, true, true) => b"PLAIN AMQPLAIN EXTERNAL",
        (true, true, false) => b"PLAIN AMQPLAIN",
        (true, false, true) => b"PLAIN EXTERNAL",
        (true, false, false) => b"PLAIN",
        (false, true, true) => b"AMQPLAIN EXTERNAL",
        (false, true, false) => b"AMQPLAIN",
        (false, false, _) => b"EXTERNAL",
    }
}

/// Decodes a SASL response. `certified` is the user name from the client certificate. Returns
/// `None` if the mechanism is not offered, and `Some(None)` if the response is malformed.
pub(super) fn read_response(
    mechanism: &str,
    response: &[u8],
    certified: Option<&Arc<str>>,
) -> Option<Option<LoginRequest>> {
    match (mechanism, certified) {
        ("PLAIN", _) => Some(plain(response).map(LoginRequest::Password)),
        ("AMQPLAIN", _) => Some(amqplain(response).map(LoginRequest::Password)),
        ("EXTERNAL", Some(user)) => Some(external(response, user)),
        _ => None,
    }
}

/// Accepts an empty response or the user name of the certificate. Other authorization identities
/// are rejected.
fn external(response: &[u8], user: &Arc<str>) -> Option<LoginRequest> {
    let is_own = response.is_empty() || response == user.as_bytes();
    is_own.then(|| LoginRequest::Certificate(Arc::clone(user)))
}

/// Decodes `NUL authcid NUL passwd`. An authorization identity before the first NUL is rejected, as
/// in RabbitMQ.
fn plain(response: &[u8]) -> Option<Login> {
    let mut parts = response.strip_prefix(&[0])?.splitn(2, |byte| *byte == 0);
    login(parts.next()?, parts.next()?)
}

/// Decodes the entries `LOGIN` and `PASSWORD` of a field table without its length.
fn amqplain(response: &[u8]) -> Option<Login> {
    let table = Table::new(response);
    table.validate(&limits::TABLE_BEFORE_LOGIN).ok()?;
    match (table.get("LOGIN").ok()??, table.get("PASSWORD").ok()??) {
        (Value::LongString(user), Value::LongString(password)) => login(user, password),
        _ => None,
    }
}

fn login(user: &[u8], password: &[u8]) -> Option<Login> {
    let user: String = core::str::from_utf8(user).ok()?.to_string();
    Some(Login {
        user,
        password: Secret::from(password),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp::TableBuilder;

    /// Returns user and password, or `None` if the response is malformed.
    fn read(mechanism: &str, response: &[u8]) -> Option<(String, alloc::vec::Vec<u8>)> {
        match read_response(mechanism, response, None).expect("the mechanism is offered")? {
            LoginRequest::Password(login) => Some((login.user, login.password.expose().to_vec())),
            LoginRequest::Certificate(_) => None,
        }
    }

    fn expected() -> Option<(String, alloc::vec::Vec<u8>)> {
        Some(("guest".into(), b"se\0cret".to_vec()))
    }

    #[test]
    fn plain_contains_user_and_password() {
        assert_eq!(read("PLAIN", b"\0guest\0se\0cret"), expected());
    }

    #[test]
    fn amqplain_contains_login_and_password() {
        let table = TableBuilder::build(|table| {
            table
                .put("LOGIN", Value::LongString(b"guest"))
                .put("PASSWORD", Value::LongString(b"se\0cret"));
        });
        assert_eq!(read("AMQPLAIN", &table), expected());
    }

    #[test]
    fn malformed_responses_are_rejected() {
        for response in [
            &b""[..],
            b"guest",
            b"\0guest",
            b"\0\xff\0x",
            b"other\0guest\0secret",
        ] {
            assert_eq!(read("PLAIN", response), None, "{response:?}");
        }
        assert_eq!(read("AMQPLAIN", b"\x05LOGINS\xff\xff\xff\xff"), None);
    }

    #[test]
    fn external_requires_a_certificate_and_allows_no_other_identity() {
        let alice = Arc::from("alice");
        for response in [&b""[..], b"alice"] {
            let claim = read_response("EXTERNAL", response, Some(&alice));
            assert!(
                matches!(claim, Some(Some(LoginRequest::Certificate(user))) if *user == *"alice"),
                "{response:?}"
            );
            assert!(
                read_response("EXTERNAL", response, None).is_none(),
                "{response:?}"
            );
        }
        for response in [&b"bob"[..], b"alice\0", b"alic"] {
            assert!(
                matches!(
                    read_response("EXTERNAL", response, Some(&alice)),
                    Some(None)
                ),
                "{response:?}"
            );
        }
    }
}
