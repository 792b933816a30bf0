//! Permissions from the scopes of a token, as in RabbitMQ's OAuth 2 plugin.
//!
//! ```text
//! scope       permission `:` pattern `/` pattern [ `/` pattern ]   virtual host, name, routing key
//!           | `tag:` tag
//! permission  `configure` | `write` | `read`
//! pattern     percent-encoded text; `*` matches any text
//! ```

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::permission_records::Permission;
use crate::limits::TOKEN_SCOPES;

/// A token user with the permissions from the token. The topology does not store them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenIdentity {
    name: Arc<str>,
    tags: Vec<Arc<str>>,
    permissions: Vec<ScopePermission>,
}

/// Error for a token with too many scopes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("it has more than {TOKEN_SCOPES} scopes")]
pub struct TooManyScopes;

/// Permission from one scope.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ScopePermission {
    permission: Permission,
    vhost: Wildcards,
    name: Wildcards,
    /// Pattern for routing keys. Without it, the scope does not allow access to topics (RabbitMQ).
    routing_key: Option<Wildcards>,
}

/// A pattern, split at its asterisks.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Wildcards(Vec<Vec<u8>>);

impl TokenIdentity {
    /// Creates the identity from the scopes for this broker, without their prefix. Like RabbitMQ,
    /// ignores invalid scopes.
    ///
    /// # Errors
    /// Returns an error if there are more than [`TOKEN_SCOPES`] scopes.
    pub fn new<'s>(
        name: &str,
        scopes: impl IntoIterator<Item = &'s str>,
    ) -> Result<Self, TooManyScopes> {
        let mut tags = Vec::new();
        let mut permissions = Vec::new();
        for scope in scopes {
            if tags.len() + permissions.len() >= TOKEN_SCOPES {
                return Err(TooManyScopes);
            }
            match scope.strip_prefix("tag:") {
                Some(tag) => tags.push(Arc::from(tag)),
                None => permissions.extend(ScopePermission::read(scope)),
            }
        }
        Ok(Self {
            name: Arc::from(name),
            tags,
            permissions,
        })
    }

    /// Returns the user name from the token.
    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Returns RabbitMQ's user tags, such as `administrator` and `monitoring`.
    pub fn tags(&self) -> &[Arc<str>] {
        &self.tags
    }

    /// Returns true if a scope contains a permission in the virtual host.
    pub(super) fn has_access_to(&self, vhost: &str) -> bool {
        self.permissions
            .iter()
            .any(|granted| granted.vhost.matches(vhost))
    }

    pub(super) fn permits(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.permissions
            .iter()
            .any(|granted| granted.is_for(permission, vhost, name))
    }

    pub(super) fn permits_topic(
        &self,
        permission: Permission,
        vhost: &str,
        exchange: &str,
        key: &str,
    ) -> bool {
        self.permissions.iter().any(|granted| {
            granted.is_for(permission, vhost, exchange)
                && granted
                    .routing_key
                    .as_ref()
                    .is_some_and(|keys| keys.matches(key))
        })
    }
}

impl ScopePermission {
    fn read(scope: &str) -> Option<Self> {
        let (permission, patterns) = scope.split_once(':')?;
        let permission = match permission {
            "configure" => Permission::Configure,
            "write" => Permission::Write,
            "read" => Permission::Read,
            _ => return None,
        };
        let mut patterns = patterns.split('/');
        let vhost = patterns.next()?;
        let name = patterns.next()?;
        let routing_key = patterns.next();
        if patterns.next().is_some() {
            return None;
        }
        let routing_key = match routing_key {
            Some(pattern) => Some(Wildcards::read(pattern)?),
            None => None,
        };
        Some(Self {
            permission,
            vhost: Wildcards::read(vhost)?,
            name: Wildcards::read(name)?,
            routing_key,
        })
    }

    fn is_for(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.permission == permission && self.vhost.matches(vhost) && self.name.matches(name)
    }
}

impl Wildcards {
    fn read(pattern: &str) -> Option<Self> {
        pattern
            .split('*')
            .map(percent_decode)
            .collect::<Option<_>>()
            .map(Self)
    }

    /// The text must start with the first part and end with the last one. Each part between them is
    /// matched at its first occurrence.
    fn matches(&self, text: &str) -> bool {
        let Some((first, rest)) = self.0.split_first() else {
            return false;
        };
        let Some((last, middle)) = rest.split_last() else {
            return text.as_bytes() == first;
        };
        let Some(text) = text.as_bytes().strip_prefix(&first[..]) else {
            return false;
        };
        let Some(mut text) = text.strip_suffix(&last[..]) else {
            return false;
        };
        for piece in middle.iter().filter(|piece| !piece.is_empty()) {
            let Some(at) = text.windows(piece.len()).position(|window| window == piece) else {
                return false;
            };
            text = &text[at + piece.len()..];
        }
        true
    }
}

/// Decodes percent-encoded text. Returns `None` if two hexadecimal digits do not follow a percent
/// sign.
fn percent_decode(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((byte, behind)) = rest.split_first() {
        (bytes, rest) = match (byte, behind) {
            (b'%', [high, low, behind @ ..]) => {
                bytes.push(hex_digit(*high)? << 4 | hex_digit(*low)?);
                (bytes, behind)
            }
            (b'%', _) => return None,
            _ => {
                bytes.push(*byte);
                (bytes, behind)
            }
        };
    }
    Some(bytes)
}

fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte)
        .to_digit(16)
        .and_then(|digit| u8::try_from(digit).ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    fn wildcards(pattern: &str) -> Wildcards {
        Wildcards::read(pattern).expect("a pattern")
    }

    #[test]
    fn asterisk_is_the_only_wildcard_of_scopes() {
        for (pattern, matching, others) in [
            ("*", &["", "a", "a/b*"][..], &[][..]),
            ("", &[""], &["a"]),
            ("a", &["a"], &["", "A", "aa", "ab", "ba"]),
            ("a*", &["a", "ab", "a*"], &["", "ba"]),
            ("*a", &["a", "ba", "aba"], &["", "ab"]),
            ("a*a", &["aa", "aba", "aaa"], &["a", "ab"]),
            ("a*b*c", &["abc", "a-b-c", "abcbc"], &["ac", "acb", "abcd"]),
            ("**", &["", "a"], &[]),
            ("a.*", &["a.", "a.b"], &["ab", "a"]),
            ("%2F", &["/"], &["%2F", ""]),
            ("t%2A", &["t*"], &["t", "tx", "t**"]),
            ("a+b", &["a+b"], &["a b", "aab"]),
            ("%c3%a4*", &["ä", "äx"], &["a"]),
        ] {
            for text in matching {
                assert!(wildcards(pattern).matches(text), "{pattern} {text}");
            }
            for text in others {
                assert!(!wildcards(pattern).matches(text), "{pattern} {text}");
            }
        }
    }

    #[test]
    fn invalid_scope_grants_no_permission() {
        for scope in [
            "",
            "read",
            "read:",
            "read:*",
            "read:*/a/b/c",
            "READ:*/*",
            " read:*/*",
            "delete:*/*",
            "read:*/a%2",
            "read:%zz/*",
            "read:*/*/%",
            "rabbitmq.read:*/*",
            "tags:administrator",
        ] {
            let identity = TokenIdentity::new("alice", [scope]).expect("one scope");
            assert!(
                identity.permissions.is_empty() && identity.tags.is_empty(),
                "{scope}"
            );
        }
    }

    #[test]
    fn scope_has_permission_virtual_host_and_name() {
        let identity =
            TokenIdentity::new("alice", ["write:%2F/orders.*", "read:shop/*"]).expect("two scopes");
        let permits = |permission, vhost, name| identity.permits(permission, vhost, name);
        assert!(
            permits(Permission::Write, "/", "orders.new") && permits(Permission::Read, "shop", "x")
        );
        assert!(
            !permits(Permission::Read, "/", "orders.new")
                && !permits(Permission::Write, "shop", "orders.new")
        );
        assert!(!permits(Permission::Configure, "/", "orders.new"));
        assert!(
            identity.has_access_to("/")
                && identity.has_access_to("shop")
                && !identity.has_access_to("other")
        );
    }

    #[test]
    fn scope_may_limit_routing_keys() {
        let scopes = [
            "write:*/a/b*",
            "write:*/c",
            "write:*/d/",
            "read:*/e/x",
            "write:*/e/y",
        ];
        let identity = TokenIdentity::new("alice", scopes).expect("a few scopes");
        let may = |exchange, key| identity.permits_topic(Permission::Write, "/", exchange, key);
        assert!(may("a", "b.c") && may("d", "") && may("e", "y"));
        assert!(!may("a", "c") && !may("c", "") && !may("d", "x") && !may("e", "x"));
    }

    #[test]
    fn scopes_are_limited() {
        let scopes: Vec<_> = (0..=TOKEN_SCOPES)
            .map(|number| format!("read:*/q{number}"))
            .collect();
        let of = |count: usize| {
            TokenIdentity::new("alice", scopes[..count].iter().map(|scope| &**scope))
        };
        assert!(of(TOKEN_SCOPES).is_ok());
        assert_eq!(of(TOKEN_SCOPES + 1), Err(TooManyScopes));
    }
}
