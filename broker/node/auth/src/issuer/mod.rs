//! Verifies tokens from OAuth 2 and OpenID Connect issuers: fetches their keys and validates claims.

mod authorization_details;
mod key_cache;
mod scopes;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use prometheus::IntGauge;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;
use tracing::{debug, warn};
use warren_config::{IssuerConfig, RightsFrom};
use warren_platform::https_client::{HttpsClient, HttpsError};
use warren_platform::wall_clock::unix_seconds;
use warren_telemetry::metrics::Metrics;
use warren_topology::limits::NAME_BYTES;
use warren_topology::{Identity, TokenIdentity, TooManyScopes};

use super::Authenticated;
use super::jwt::{Claims, JwtError, KeySetError, UnverifiedToken, VerificationKeys};
use crate::limits::{KEYS_REFRESH, NOT_BEFORE_LEEWAY};
use key_cache::KeyCache;

/// A token issuer and its cached keys.
pub(super) struct Issuer {
    config: IssuerConfig,
    client: HttpsClient,
    keys: KeyCache,
    metrics: Metrics,
    /// The metric with the time of the last successful refresh.
    refreshed_at: IntGauge,
}

/// An issuer's JWKS URL and when it was discovered.
#[derive(Clone)]
struct KeysUrl {
    url: String,
    at: Instant,
}

/// Why a token is not accepted. No variant contains a part of the token, so the error can be logged.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    Jwt(#[from] JwtError),
    #[error(
        "the broker has no key to verify the token with, and failed to fetch the issuer's keys"
    )]
    KeysUnavailable,
    #[error("the claim '{0}' is missing or invalid")]
    Claim(&'static str),
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYet,
    #[error("no claim in the token contains a valid user name")]
    NoName,
    #[error(transparent)]
    TooManyScopes(#[from] TooManyScopes),
}

/// Why an issuer's keys could not be refreshed.
#[derive(Debug, thiserror::Error)]
enum RefreshError {
    #[error(transparent)]
    Fetch(#[from] HttpsError),
    #[error("the OpenID configuration is not a JSON object with issuer and jwks_uri")]
    Discovery,
    #[error("the OpenID configuration belongs to a different issuer")]
    OtherIssuer,
    #[error("the issuer's keys cannot be used: {0}")]
    Keys(#[from] KeySetError),
}

/// The fields of `/.well-known/openid-configuration` that matter here (OpenID Connect Discovery 1.0).
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

impl Issuer {
    /// Creates an issuer, reusing the keys of `before` if they come from the same source.
    pub(super) fn new(config: IssuerConfig, before: Option<&Self>, metrics: Metrics) -> Self {
        let keys = match before {
            Some(before) if before.config.has_keys_of(&config) => {
                KeyCache::with_keys_of(&before.keys)
            }
            _ => KeyCache::default(),
        };
        Self {
            client: HttpsClient::new(config.ca.clone(), config.plain_http()),
            keys,
            refreshed_at: metrics.issuer_keys(&config.issuer),
            config,
            metrics,
        }
    }

    pub(super) fn config(&self) -> &IssuerConfig {
        &self.config
    }

    /// Returns the `iss` claim that this issuer's tokens carry.
    pub(super) fn name(&self) -> &str {
        &self.config.issuer
    }

    /// Fetches the keys every [`KEYS_REFRESH`], or sooner if they fail to verify a token. Never returns.
    pub(super) async fn refresh_keys(self: Arc<Self>) {
        let mut requests = FuturesUnordered::new();
        let mut last_url = None;
        loop {
            tokio::select! {
                number = self.keys.start_request() => requests.push(self.request_keys(number, last_url.clone())),
                Some(url) = requests.next() => last_url = url,
            }
        }
    }

    /// Fetches and stores the keys. Returns their URL, or `None` after a failure.
    async fn request_keys(&self, number: u64, last_url: Option<KeysUrl>) -> Option<KeysUrl> {
        let issuer = self.name();
        match self.fetch_keys(last_url).await {
            Ok((keys, url)) => {
                debug!(issuer, "fetched the issuer's keys");
                self.keys.end_request(number, Some(keys));
                self.refreshed_at.set(unix_seconds());
                Some(url)
            }
            // Unlike a failed request, this is a valid response, so it withdraws the cached keys.
            Err(error @ RefreshError::Keys(KeySetError::NoneUsable)) => {
                self.metrics.issuer_refresh_failures.inc();
                warn!(issuer, %error, "the issuer has no usable keys; rejecting all of its tokens");
                self.keys
                    .end_request(number, Some(VerificationKeys::default()));
                None
            }
            Err(error) => {
                self.metrics.issuer_refresh_failures.inc();
                warn!(issuer, %error, "failed to fetch the issuer's keys; cached keys remain in use for up to a day");
                self.keys.end_request(number, None);
                None
            }
        }
    }

    #[cfg(test)]
    pub(super) fn set_keys(&self, keys: VerificationKeys) {
        self.keys.end_request(0, Some(keys));
    }

    /// Fetches the keys. Reusing a recent `last_url` skips discovery, which halves the time that logins wait.
    async fn fetch_keys(
        &self,
        last_url: Option<KeysUrl>,
    ) -> Result<(VerificationKeys, KeysUrl), RefreshError> {
        let url = match last_url {
            Some(last) if last.at.elapsed() < KEYS_REFRESH => last,
            _ => KeysUrl {
                at: Instant::now(),
                url: self.keys_url().await?,
            },
        };
        let keys = VerificationKeys::parse(&self.client.get(&url.url).await?)?;
        Ok((keys, url))
    }

    /// Returns the configured JWKS URL, or discovers it from the issuer's OpenID configuration.
    async fn keys_url(&self) -> Result<String, RefreshError> {
        if let Some(url) = &self.config.jwks_uri {
            return Ok(url.clone());
        }
        let base = self.config.issuer.trim_end_matches('/');
        let url = format!("{base}/.well-known/openid-configuration");
        let document = self.client.get(&url).await?;
        let discovery: Discovery =
            serde_json::from_slice(&document).map_err(|_| RefreshError::Discovery)?;
        // OpenID Connect Discovery 1.0 requires this in section 4.3.
        if discovery.issuer != self.config.issuer {
            return Err(RefreshError::OtherIssuer);
        }
        Ok(discovery.jwks_uri)
    }

    /// Verifies a token and returns the identity that it grants. If the cached keys reject it, waits for fresh ones and retries
    /// failed requests for `retry_time`. Hangs if [`Self::refresh_keys`] stops in the meantime.
    pub(super) async fn authenticate(
        &self,
        token: &UnverifiedToken<'_>,
        retry_time: Duration,
    ) -> Result<Authenticated, TokenError> {
        let allowed = &self.config.algorithms;
        let claims = self.keys.verify(token, allowed, retry_time).await?;
        self.check_claims(claims, SystemTime::now())
    }

    /// Verifies a token using only the cached keys.
    pub(super) fn authenticate_cached(
        &self,
        token: &UnverifiedToken<'_>,
    ) -> Result<Authenticated, TokenError> {
        let claims = self.keys.verify_cached(token, &self.config.algorithms)?;
        self.check_claims(claims, SystemTime::now())
    }

    /// Rechecks a token that `earlier` accepted. If the key source is unchanged, the signature is still trusted, even if the
    /// issuer has since withdrawn the key.
    pub(super) fn authenticate_again(
        &self,
        token: &UnverifiedToken<'_>,
        earlier: &Self,
    ) -> Result<Authenticated, TokenError> {
        if self.config.has_keys_of(&earlier.config)
            && self.config.algorithms.contains(&token.algorithm())
        {
            return self.check_claims(token.unverified_claims(), SystemTime::now());
        }
        self.authenticate_cached(token)
    }

    /// Validates the claims of a verified token and returns the identity that it grants.
    fn check_claims(&self, claims: &Claims, now: SystemTime) -> Result<Authenticated, TokenError> {
        if claims.get("iss").and_then(Value::as_str) != Some(self.name()) {
            return Err(TokenError::Claim("iss"));
        }
        if !claims.contains("aud", &self.config.audience) {
            return Err(TokenError::Claim("aud"));
        }
        let expires = time(claims, "exp")?.ok_or(TokenError::Claim("exp"))?;
        if expires <= now {
            return Err(TokenError::Expired);
        }
        if time(claims, "nbf")?.is_some_and(|not_before| not_before > now + NOT_BEFORE_LEEWAY) {
            return Err(TokenError::NotYet);
        }
        let name = self.user_name(claims).ok_or(TokenError::NoName)?;
        let identity = match self.config.rights {
            RightsFrom::User => Identity::User(Arc::from(name)),
            RightsFrom::Scopes => {
                let granted = scopes::scopes_of(claims, &self.config);
                let scopes = granted.iter().map(String::as_str);
                let claim = |variable: &str| claims.top_level(variable)?.as_str();
                Identity::Token(Arc::new(TokenIdentity::with_claims(name, scopes, claim)?))
            }
        };
        Ok(Authenticated {
            expires: Some(expires),
            ..Authenticated::permanent(identity)
        })
    }

    /// Returns the user name from the first configured claim that is present. An invalid value doesn't fall through to later
    /// claims, which the token's holder may control.
    fn user_name<'c>(&self, claims: &'c Claims) -> Option<&'c str> {
        let mut names = self.config.username_claims.iter();
        let name = names.find_map(|claim| claims.get(claim))?.as_str()?;
        let is_valid =
            !name.is_empty() && name.len() <= NAME_BYTES && !name.chars().any(char::is_control);
        is_valid.then_some(name)
    }
}

fn time(claims: &Claims, name: &'static str) -> Result<Option<SystemTime>, TokenError> {
    claims.time(name).map_err(|_| TokenError::Claim(name))
}

#[cfg(test)]
mod tests;
