//! OAuth 2 token issuers that clients can log in with (`spec.auth.oauth`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An OAuth 2 or OpenID Connect token issuer.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "self.rights != 'User' || !(has(self.scopePrefix) || has(self.scopeAliases) || has(self.additionalScopesKeys) || has(self.resourceServerType))"
).message(
    "auth.oauth: with rights User, scopes are not used: remove scopePrefix, scopeAliases, additionalScopesKeys and resourceServerType"
))]
pub struct Issuer {
    /// Issuer URL, which must match the `iss` claim exactly. The broker discovers the signing keys
    /// through `/.well-known/openid-configuration` under this URL.
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new(url_rule("")).message(
        "auth.oauth: issuer must be a URL that begins with https:// and has no query, such as https://login.example.com/realms/shop"
    ))]
    pub issuer: String,

    /// Audience that tokens must list in their `aud` claim.
    #[schemars(length(min = 1, max = 256))]
    pub audience: String,

    /// URL of the issuer's signing keys. Default: found through OpenID discovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    #[x_kube(validation = Rule::new(url_rule("([?][-A-Za-z0-9._~%!$&*+,;=:@/?]*)?")).message(
        "auth.oauth: jwksUri must be a URL that begins with https://, such as https://login.example.com/realms/shop/keys"
    ))]
    pub jwks_uri: Option<String>,

    /// ConfigMap with a PEM CA bundle for verifying the issuer's TLS certificate. Default: public
    /// CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map_ref: Option<ConfigMapKey>,

    /// Accepted signature algorithms. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 10))]
    pub algorithms: Vec<SignatureAlgorithm>,

    /// Claims to take the username from; the first one present wins. Use dots for nested claims.
    /// Default: sub, client_id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 253)))]
    pub username_claims: Vec<String>,

    /// Where permissions come from. Scopes uses the token's scopes, such as
    /// `<audience>.read:<vhost>/<queue>`. User uses the broker user with the same name. Avoid User
    /// if people can choose their own name at the issuer, because they could impersonate any user.
    /// Default: Scopes.
    #[serde(default)]
    pub rights: RightsFrom,

    /// Claims to read scopes from in addition to `scope`. Use dots for nested claims.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(min = 1, max = 253)))]
    pub additional_scopes_keys: Vec<String>,

    /// Prefix that marks scopes meant for this broker. Default: the audience followed by a dot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 256))]
    pub scope_prefix: Option<String>,

    /// Maps a scope or role to the scopes it grants. Granted scopes must include the prefix.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 64))]
    pub scope_aliases: BTreeMap<String, Vec<String>>,

    /// The `authorization_details` type that applies to this broker (rich authorization requests,
    /// RFC 9396). Default: the claim is ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub resource_server_type: Option<String>,

    /// OAuth client ID that enables single sign-on to the management UI. No client secret is
    /// needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub client_id: Option<String>,

    /// Space-separated scopes that the management UI requests. Default: openid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub client_scope: Option<String>,
}

/// Selects a key in a ConfigMap.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ConfigMapKey {
    /// Name of the ConfigMap, in the MessageQueue's namespace.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "caConfigMapRef.name must be the name of a ConfigMap: lower-case letters, digits, - and ."
    ))]
    pub name: String,

    /// Key that holds the certificates. Default: ca.crt.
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

/// Where a token's permissions come from.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RightsFrom {
    /// The token's scopes.
    #[default]
    Scopes,
    /// The broker user with the same name.
    User,
}

fn default_key() -> String {
    "ca.crt".into()
}

/// Builds a CEL rule that rejects URLs the broker would fail to start with. `query` is the regex
/// for whatever follows the path.
fn url_rule(query: &str) -> String {
    let host = "[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?";
    let port = "6553[0-5]|655[0-2][0-9]|65[0-4][0-9]{2}|6[0-4][0-9]{3}|[1-5]?[0-9]{1,4}";
    let path = "/[-A-Za-z0-9._~%!$&*+,;=:@/]*";
    format!("self.matches('^https://{host}(:({port}))?({path})?{query}$')")
}
