//! Permissions from the scopes of a token, as in RabbitMQ's OAuth 2 plugin.
//!
//! ```text
//! scope       permission `:` pattern `/` pattern [ `/` pattern ]   virtual host, name, routing key
//!           | `tag:` tag
//! permission  `configure` | `write` | `read`
//! ```
//!
//! [`ScopePattern`] describes the patterns.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::permission_records::Permission;
use super::scope_pattern::ScopePattern;
use crate::limits::TOKEN_SCOPES;

/// A user authenticated by a token, with the permissions it grants. Not stored in the topology.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenIdentity {
    /// Set on identities that the node creates for a migration. No token issuer can set this.
    pub(super) is_migration: bool,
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
    vhost: ScopePattern,
    name: ScopePattern,
    /// Pattern for routing keys. As in RabbitMQ, a scope without one grants no topic access.
    routing_key: Option<ScopePattern>,
}

impl TokenIdentity {
    /// Creates an identity that has no claims.
    ///
    /// # Errors
    /// As for [`Self::with_claims`].
    pub fn new<'s>(
        name: &str,
        scopes: impl IntoIterator<Item = &'s str>,
    ) -> Result<Self, TooManyScopes> {
        Self::with_claims(name, scopes, |_| None)
    }

    /// Creates an identity from this broker's scopes, with their prefix already stripped. Invalid
    /// scopes are ignored, as in RabbitMQ. `claim` resolves a variable to one of the token's string
    /// claims.
    ///
    /// # Errors
    /// Returns an error if there are more than [`TOKEN_SCOPES`] scopes.
    pub fn with_claims<'s, 'c>(
        name: &str,
        scopes: impl IntoIterator<Item = &'s str>,
        claim: impl Fn(&str) -> Option<&'c str>,
    ) -> Result<Self, TooManyScopes> {
        let mut tags = Vec::new();
        let mut permissions = Vec::new();
        for scope in scopes {
            if tags.len() + permissions.len() >= TOKEN_SCOPES {
                return Err(TooManyScopes);
            }
            match scope.strip_prefix("tag:") {
                Some(tag) => tags.push(Arc::from(tag)),
                None => permissions.extend(ScopePermission::read(scope, &claim)),
            }
        }
        Ok(Self {
            is_migration: false,
            name: Arc::from(name),
            tags,
            permissions,
        })
    }

    /// Returns an identity that may open virtual hosts closed for migration, regardless of
    /// connection limits.
    #[must_use]
    pub fn for_migration(self) -> Self {
        Self {
            is_migration: true,
            ..self
        }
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
            .any(|granted| granted.vhost.matches(vhost, vhost))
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
                    .is_some_and(|keys| keys.matches(key, vhost))
        })
    }
}

impl ScopePermission {
    fn read<'c>(scope: &str, claim: impl Fn(&str) -> Option<&'c str>) -> Option<Self> {
        let (permission, patterns) = scope.split_once(':')?;
        let permission = match permission {
            "configure" => Permission::Configure,
            "write" => Permission::Write,
            "read" => Permission::Read,
            _ => return None,
        };
        // Given `{sub}.*`, a user named `#` could otherwise bind to every user's messages.
        let allows_no_key =
            permission == Permission::Read && has_wildcard_from_claim(patterns, &claim);
        let mut patterns = ScopePattern::read_all(patterns, claim)?.into_iter();
        let mut granted = Self {
            permission,
            vhost: patterns.next()?,
            name: patterns.next()?,
            routing_key: patterns.next(),
        };
        if allows_no_key {
            granted.routing_key = None;
        }
        patterns.next().is_none().then_some(granted)
    }

    fn is_for(&self, permission: Permission, vhost: &str, name: &str) -> bool {
        self.permission == permission
            && self.vhost.matches(vhost, vhost)
            && self.name.matches(name, vhost)
    }
}

/// Returns true if a variable in the routing key of `<vhost>/<name>/<routing key>` expands to a
/// value with `*` or `#` as one of its words.
fn has_wildcard_from_claim<'c>(patterns: &str, claim: impl Fn(&str) -> Option<&'c str>) -> bool {
    let routing_key = patterns.splitn(3, '/').nth(2).unwrap_or_default();
    routing_key
        .split('{')
        .filter_map(|part| part.split_once('}'))
        .filter_map(|(variable, _)| claim(variable))
        .flat_map(|value| value.split('.'))
        .any(|word| matches!(word, "*" | "#"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    /// Values that would act as syntax if they were inserted before the scope is parsed.
    const SPECIAL: [&str; 12] = [
        "*", "a*", "%2A", "%", "%61", "a/b", "/", "{vhost}", "{sub}", "a+b", ".+", "[a-z]",
    ];

    fn with_sub(scope: &str, sub: &str) -> TokenIdentity {
        TokenIdentity::with_claims("alice", [scope], |name| (name == "sub").then_some(sub))
            .expect("one scope")
    }

    #[test]
    fn value_of_a_claim_matches_only_itself() {
        for sub in SPECIAL {
            let identity = with_sub("write:{sub}/{sub}/{sub}", sub);
            for text in SPECIAL.into_iter().chain(["", "a", "ab", "a b"]) {
                let permitted = [[text, sub, sub], [sub, text, sub], [sub, sub, text]].map(
                    |[vhost, name, key]| {
                        identity.permits_topic(Permission::Write, vhost, name, key)
                    },
                );
                assert_eq!(permitted, [text == sub; 3], "{sub} {text}");
                assert_eq!(identity.has_access_to(text), text == sub, "{sub} {text}");
            }
        }
    }

    #[test]
    fn value_of_a_claim_is_no_wildcard_in_a_binding() {
        for (sub, expected) in [("#", false), ("a.*", false), ("a#EXT#b", true)] {
            let identity = with_sub("read:shop/events/{sub}.*", sub);
            let key = format!("{sub}.paid");
            assert_eq!(
                identity.permits_topic(Permission::Read, "shop", "events", &key),
                expected,
                "{sub}"
            );
        }
    }

    #[test]
    fn name_of_the_virtual_host_matches_only_itself() {
        let identity = with_sub("read:{vhost}/{vhost}-{sub}-*", "bob");
        for vhost in SPECIAL {
            assert!(identity.has_access_to(vhost), "{vhost}");
            for text in SPECIAL.into_iter().chain(["", "a"]) {
                let permitted = identity.permits(Permission::Read, vhost, &format!("{text}-bob-1"));
                assert_eq!(permitted, text == vhost, "{vhost} {text}");
            }
        }
    }

    #[test]
    fn claim_cannot_supply_a_permission_or_a_tag() {
        for (scope, sub) in [
            ("{sub}", "read:*/*"),
            ("{sub}", "tag:administrator"),
            ("{sub}:*/*", "read"),
            ("read:{sub}", "a/b"),
            ("read:*/%{sub}", "2A"),
        ] {
            let identity = with_sub(scope, sub);
            assert!(
                identity.permissions.is_empty() && identity.tags.is_empty(),
                "{scope}"
            );
        }
        assert_eq!(
            with_sub("tag:{sub}", "administrator").tags(),
            [Arc::from("{sub}")]
        );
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
            "read:*/{sub",
            "read:*/{a.b}",
            "read:*/{*}",
            "read:*/{{sub}}",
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
