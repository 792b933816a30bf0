//! `spec.auth.oauth`: issuers of tokens with which clients log in.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A token issuer (OAuth 2, OpenID Connect).
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "self.rights != 'User' || !(has(self.scopePrefix) || has(self.scopeAliases) || has(self.additionalScopesKeys) || has(self.resourceServerType))"
).message(
    "auth.oauth: with rights User, scopes are not used: remove scopePrefix, scopeAliases, additionalScopesKeys and resourceServerType"
))]
pub struct Issuer {
    /// URL of the issuer. It must equal the claim `iss` of its tokens exactly. The broker reads the
    /// location of the keys from `/.well-known/openid-configuration` below this URL.
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new(url_rule("")).message(
        "auth.oauth: issuer must be a URL that begins with https:// and has no query, such as https://login.example.com/realms/shop"
    ))]
    pub issuer: String,

    /// Audience of tokens for this broker. The claim `aud` must contain it.
    #[schemars(length(min = 1, max = 256))]
    pub audience: String,

    /// URL of the issuer's keys. Default: the URL in the issuer's OpenID configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new(url_rule("([?][-A-Za-z0-9._~%!$&*+,;=:@/?]*)?")).message(
        "auth.oauth: jwksUri must be a URL that begins with https://, such as https://login.example.com/realms/shop/keys"
    ))]
    pub jwks_uri: Option<String>,

    /// ConfigMap with the CA certificates that may sign the certificate of the issuer's server, in
    /// PEM. Default: public CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map_ref: Option<ConfigMapKey>,

    /// Signature algorithms that the broker accepts. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 10))]
    pub algorithms: Vec<SignatureAlgorithm>,

    /// Claims with the name of the user. The broker uses the first one that a token contains.
    /// Nested claims are separated by a dot. Default: sub, client_id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 253)))]
    pub username_claims: Vec<String>,

    /// Source of permissions. Scopes: the scopes of the token, such as
    /// `<audience>.read:<vhost>/<queue>`. User: the permissions of the broker's user with the same
    /// name. Do not use User if people can choose their name at the issuer, because a token then
    /// replaces the password of any user. Default: Scopes.
    #[serde(default)]
    pub rights: RightsFrom,

    /// Claims with scopes, in addition to `scope`. Nested claims are separated by a dot.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 253)))]
    pub additional_scopes_keys: Vec<String>,

    /// Prefix of scopes for this broker. Default: the audience and a dot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub scope_prefix: Option<String>,

    /// Scopes or roles that grant other scopes. The granted scopes must contain the prefix.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    pub scope_aliases: BTreeMap<String, Vec<String>>,

    /// Type of the entries for this broker in the claim `authorization_details` (rich authorization
    /// requests, RFC 9396). Default: the broker ignores that claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub resource_server_type: Option<String>,

    /// Client of the issuer for the management UI, which then offers a login with this issuer. It needs
    /// no secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub client_id: Option<String>,

    /// Scopes that the management UI requests, separated by spaces. Default: openid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub client_scope: Option<String>,
}

/// An entry of a ConfigMap.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapKey {
    /// Name of a ConfigMap in the namespace of the MessageQueue.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "caConfigMapRef.name must be the name of a ConfigMap: lower-case letters, digits, - and ."
    ))]
    pub name: String,

    /// Entry of the ConfigMap with the certificates. Default: ca.crt.
    #[serde(default = "default_key")]
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[-._a-zA-Z0-9]+$')").message(
        "caConfigMapRef.key must be an entry of a ConfigMap: letters, digits, -, _ and ."
    ))]
    pub key: String,
}

/// Signature algorithm (RFC 7518, RFC 8037).
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "RFC 7518 and RFC 8037 define the names")]
pub enum SignatureAlgorithm {
    RS256,
    RS384,
    RS512,
    PS256,
    PS384,
    PS512,
    ES256,
    ES384,
    EdDSA,
}

/// Source of permissions for clients with a token.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RightsFrom {
    /// The scopes of the token.
    #[default]
    Scopes,
    /// The broker's user with the same name.
    User,
}

fn default_key() -> String {
    "ca.crt".into()
}

/// Validation rule for a URL. `query` is a pattern for the part after the path. A broker does not
/// start with other URLs.
fn url_rule(query: &str) -> String {
    let host = "[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?";
    let port = "6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5]?[0-9]{1,4}";
    let path = "/[-A-Za-z0-9._~%!$&*+,;=:@/]*";
    format!("self.matches('^https://{host}(:({port}))?({path})?{query}$')")
}
