//! RabbitMQ's settings that restrict OAuth 2 tokens.
//!
//! Warren does not convert them. Without an issuer it refuses all tokens, so they cause only a warning. Beside an issuer in
//! Warren's own settings, the broker could accept more tokens than RabbitMQ.

use super::convert::Converter;
use super::logins::BACKEND_SECTIONS;
use super::{Entry, InvalidSettings};

/// Returns the settings that are invalid if the broker has an issuer.
pub(super) fn restrictions(converter: &Converter<'_>) -> InvalidSettings {
    let mut invalid = InvalidSettings::default();
    // The second section is that of Erlang terms.
    for section in ["auth_oauth2", "auth_backend_oauth2"] {
        for entry in converter.section(section) {
            let text = "does not apply to [[authentication.issuers]], which could accept more tokens; move the setting there, \
                        and remove this key. docs/authentication.md has the names";
            invalid.add_at(entry.origin.clone(), entry.name(), text);
        }
    }
    for section in BACKEND_SECTIONS {
        let entries = converter.section(section);
        if let Some(first) = entries.first()
            && !accepts_scopes(section, &entries)
        {
            let text = format!(
                "does not let the backend `oauth2` authenticate and authorize, but the broker accepts the tokens of \
                 [[authentication.issuers]] on all ports; remove {section}, or the issuer. With `rights = \"user\"`, tokens have \
                 the permissions of stored users"
            );
            invalid.add_at(first.origin.clone(), first.name(), text);
        }
    }
    invalid
}

/// Returns whether the list has the backend `oauth2`, and never in a pair with another one.
fn accepts_scopes(section: &str, entries: &[&Entry]) -> bool {
    let mut is_listed = false;
    for entry in entries {
        let position = entry.key[section.len()..].trim_start_matches('.');
        // An Erlang pair `{Authentication, Authorization}` has its first backend in place of the position.
        if is_oauth2(position) || is_oauth2(&entry.value) {
            let authorization = format!("{}.authz", entry.key);
            if position.parse::<u32>().is_err() || entries.iter().any(|it| it.key == authorization)
            {
                return false;
            }
            is_listed = true;
        }
    }
    is_listed
}

fn is_oauth2(backend: &str) -> bool {
    matches!(backend, "oauth" | "oauth2" | "rabbit_auth_backend_oauth2")
}
