//! `[authentication]`: token issuers and localhost-only users.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use warren_platform::https_client::{PlainHttp, check_url};

use crate::error::InvalidSettings;

/// Token authentication and localhost-only users.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuthenticationConfig {
    /// Users that may only connect from localhost, as in RabbitMQ. This doesn't apply to the user set by
    /// `[default_user]` or `WARREN_DEFAULT_USER`. Default: `guest`.
    pub loopback_users: Vec<String>,
    /// OAuth 2 or OpenID Connect issuers to trust. Clients send their token as the password; the user name is ignored.
    /// Default: none.
    pub issuers: Vec<IssuerConfig>,
    /// Lets pods authenticate with their Kubernetes ServiceAccount token. Default: disabled.
    pub kubernetes: Option<KubernetesConfig>,
}

impl Default for AuthenticationConfig {
    fn default() -> Self {
        Self {
            loopback_users: vec!["guest".to_owned()],
            issuers: Vec::new(),
            kubernetes: None,
        }
    }
}

/// A SASL mechanism that carries a password or token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum PasswordMechanism {
    /// RFC 4616.
    Plain,
    /// RabbitMQ's variant of PLAIN, encoded as a field table.
    Amqplain,
}

/// Authentication with Kubernetes ServiceAccount tokens, which the broker validates through the TokenReview API.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct KubernetesConfig {
    /// The audience that tokens must have. Request it in the pod's projected `serviceAccountToken` volume.
    pub audience: String,
    /// URL of the API server. Default: `https://kubernetes.default.svc`.
    #[serde(default = "in_cluster_api_server")]
    pub api_server: String,
    /// PEM file with the API server's CA. Default: the one that Kubernetes mounts into the pod.
    #[serde(default = "in_cluster_ca")]
    pub ca: PathBuf,
    /// File with the broker's own token, re-read for every request. Its ServiceAccount needs permission to create
    /// `tokenreviews`. Default: the one that Kubernetes mounts into the pod.
    #[serde(default = "in_cluster_token")]
    pub token_file: PathBuf,
}

/// An issuer of OAuth 2 tokens.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct IssuerConfig {
    /// The expected `iss` claim. Unless you set `jwks_uri`, the signing keys are discovered from
    /// `/.well-known/openid-configuration` under this URL.
    pub issuer: String,
    /// The expected `aud` claim. RabbitMQ calls this `resource_server_id`.
    pub audience: String,
    /// URL of the signing keys (JWKS). Default: discovered from the issuer.
    pub jwks_uri: Option<String>,
    /// PEM file with the CAs to trust when connecting to the issuer. Default: the system's CAs.
    pub ca: Option<PathBuf>,
    /// Accepted signature algorithms. Default: RS256 to RS512, PS256 to PS512, ES256, ES384 and EdDSA.
    #[serde(default = "all_algorithms")]
    pub algorithms: Vec<SignatureAlgorithm>,
    /// Claims to take the user name from. The first one present in the token wins. Default: `sub`, `client_id`.
    #[serde(default = "default_username_claims")]
    pub username_claims: Vec<String>,
    /// Where permissions come from: the token's `scopes`, or the stored `user` with the same name. Default: `scopes`.
    #[serde(default)]
    pub rights: RightsFrom,
    /// Claims to read scopes from in addition to `scope`. Use dots for nested claims. Default: none.
    #[serde(default)]
    pub additional_scopes_keys: Vec<String>,
    /// Prefix that marks a scope as meant for this broker. Default: the audience followed by a dot.
    pub scope_prefix: Option<String>,
    /// Maps an alias, such as a role name, to the scopes that it grants. Include the prefix in those scopes. Default:
    /// none.
    #[serde(default)]
    pub scope_aliases: BTreeMap<String, Vec<String>>,
    /// The `type` that marks `authorization_details` entries (RFC 9396) as meant for this broker. Default: none, which
    /// ignores that claim.
    pub resource_server_type: Option<String>,
    /// OAuth client id for the management UI. Set it to offer single sign-on through this issuer; no client secret is
    /// needed. Default: none.
    pub client_id: Option<String>,
    /// Scopes that the management UI requests, separated by spaces. Default: `openid`.
    #[serde(default = "default_client_scope")]
    pub client_scope: String,
    /// Allows fetching keys over plain HTTP from loopback addresses. Intended for testing. Default: false.
    #[serde(default)]
    pub allow_http_on_loopback: bool,
}

/// A signature algorithm from RFC 7518 or RFC 8037. Shared-secret (HMAC) algorithms are not supported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub enum SignatureAlgorithm {
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    RS256,
    /// RSASSA-PKCS1-v1_5 with SHA-384.
    RS384,
    /// RSASSA-PKCS1-v1_5 with SHA-512.
    RS512,
    /// RSASSA-PSS with SHA-256.
    PS256,
    /// RSASSA-PSS with SHA-384.
    PS384,
    /// RSASSA-PSS with SHA-512.
    PS512,
    /// ECDSA on P-256 with SHA-256.
    ES256,
    /// ECDSA on P-384 with SHA-384.
    ES384,
    /// Ed25519.
    EdDSA,
}

impl SignatureAlgorithm {
    /// All supported algorithms.
    pub const ALL: [Self; 9] = [
        Self::RS256,
        Self::RS384,
        Self::RS512,
        Self::PS256,
        Self::PS384,
        Self::PS512,
        Self::ES256,
        Self::ES384,
        Self::EdDSA,
    ];
}

/// The source of a token's permissions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RightsFrom {
    /// The token's scopes.
    #[default]
    Scopes,
    /// The stored user with the token's user name. The token only stands in for the password.
    User,
}

impl AuthenticationConfig {
    /// Returns whether `name` is a configured issuer.
    pub fn has_issuer(&self, name: &str) -> bool {
        self.issuers.iter().any(|issuer| issuer.issuer == name)
    }

    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        for (index, issuer) in self.issuers.iter().enumerate() {
            if let Err(text) = issuer.check() {
                invalid.add(
                    "authentication.issuers",
                    format!("the issuer '{}': {text}", issuer.issuer),
                );
            }
            if self.issuers[..index]
                .iter()
                .any(|other| other.issuer == issuer.issuer && other.audience == issuer.audience)
            {
                let text = format!(
                    "the issuer '{}' is configured twice with the audience '{}'",
                    issuer.issuer, issuer.audience
                );
                invalid.add("authentication.issuers", text);
            }
        }
        if let Some(kubernetes) = &self.kubernetes {
            if kubernetes.audience.is_empty() {
                let text = "must not be empty; set it to the tokens' audience, such as \"warren\"";
                invalid.add("authentication.kubernetes.audience", text);
            }
            if let Err(error) = check_url(&kubernetes.api_server, PlainHttp::Forbidden) {
                invalid.add("authentication.kubernetes.api_server", error.to_string());
            }
        }
    }
}

impl IssuerConfig {
    /// Returns whether both issuers get their signing keys from the same place.
    pub fn has_keys_of(&self, other: &Self) -> bool {
        (&self.issuer, &self.jwks_uri, &self.ca) == (&other.issuer, &other.jwks_uri, &other.ca)
    }

    /// Returns the prefix of scopes for this broker.
    pub fn prefix(&self) -> String {
        self.scope_prefix
            .clone()
            .unwrap_or_else(|| format!("{}.", self.audience))
    }

    /// Returns where the broker may fetch the keys without TLS.
    pub fn plain_http(&self) -> PlainHttp {
        if self.allow_http_on_loopback {
            PlainHttp::LoopbackOnly
        } else {
            PlainHttp::Forbidden
        }
    }

    fn check(&self) -> Result<(), String> {
        let plain_http = self.plain_http();
        // If nothing is fetched from the issuer, it needn't be a URL: it is only compared with the `iss` claim.
        let is_fetched = self.jwks_uri.is_none() || self.client_id.is_some();
        let addresses = [
            ("issuer", is_fetched.then_some(&self.issuer)),
            ("jwks_uri", self.jwks_uri.as_ref()),
        ];
        for (name, address) in addresses
            .into_iter()
            .filter_map(|(name, address)| Some((name, address?)))
        {
            check_url(address, plain_http).map_err(|error| format!("{name}: {error}"))?;
        }
        let needed = [
            ("issuer", self.issuer.is_empty()),
            ("audience", self.audience.is_empty()),
            (
                "resource_server_type",
                self.resource_server_type.as_deref() == Some(""),
            ),
            ("algorithms", self.algorithms.is_empty()),
            ("username_claims", self.username_claims.is_empty()),
        ];
        match needed.into_iter().find(|(_, is_empty)| *is_empty) {
            Some((name, _)) => Err(format!("{name} must not be empty")),
            None => Ok(()),
        }
    }
}

fn all_algorithms() -> Vec<SignatureAlgorithm> {
    SignatureAlgorithm::ALL.to_vec()
}

fn default_username_claims() -> Vec<String> {
    ["sub", "client_id"].map(String::from).to_vec()
}

fn default_client_scope() -> String {
    "openid".into()
}

fn in_cluster_api_server() -> String {
    "https://kubernetes.default.svc".into()
}

fn in_cluster_ca() -> PathBuf {
    "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt".into()
}

fn in_cluster_token() -> PathBuf {
    "/var/run/secrets/kubernetes.io/serviceaccount/token".into()
}
