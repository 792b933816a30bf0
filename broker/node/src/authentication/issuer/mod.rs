//! Token issuers (OAuth 2, OpenID Connect): their keys, and the claims that their tokens need.

use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwapOption;
use prometheus::IntGauge;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};
use warren_config::{IssuerConfig, RightsFrom};
use warren_core::limits::NAME_BYTES;
use warren_core::topology::{Identity, TokenIdentity, TooManyScopes};
use warren_platform::https_client::{HttpsClient, HttpsError};
use warren_platform::wall_clock::unix_seconds;

use super::Authenticated;
use super::jwt::{Claims, JwtError, KeySetError, UnverifiedToken, VerificationKeys};
use crate::limits::{
    KEYS_LIFETIME, KEYS_REFRESH, KEYS_REFRESH_MIN, KEYS_RETRY, MISSING_KEY_TIMEOUT,
    NOT_BEFORE_LEEWAY,
};
use crate::observability::metrics::Metrics;

/// An issuer with the keys that were fetched last.
pub(super) struct Issuer {
    config: IssuerConfig,
    scope_prefix: String,
    client: HttpsClient,
    keys: ArcSwapOption<FetchedKeys>,
    /// Notified when a token names an unknown key.
    refresh_needed: Notify,
    /// Counts the attempts to fetch keys.
    refreshes: watch::Sender<u64>,
    metrics: Metrics,
    /// The metric with the time of the last successful refresh.
    refreshed_at: IntGauge,
}

struct FetchedKeys {
    keys: VerificationKeys,
    at: Instant,
}

/// Why a token is not accepted. No variant contains a part of the token, so the error can be logged.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    Jwt(#[from] JwtError),
    #[error("the issuer's keys have not been fetched yet, or the last ones are older than a day")]
    NoKeys,
    #[error("the claim '{0}' is missing or invalid")]
    Claim(&'static str),
    #[error("the token has expired")]
    Expired,
    #[error("the token is not valid yet")]
    NotYet,
    #[error("no claim has a valid user name")]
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
    #[error("the OpenID configuration is another issuer's")]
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
    /// Creates an issuer. It takes over the keys of `before` if both have the same source of keys.
    pub(super) fn new(config: IssuerConfig, before: Option<&Self>, metrics: Metrics) -> Self {
        let keys = before
            .filter(|before| before.config.has_keys_of(&config))
            .and_then(|before| before.keys.load_full());
        Self {
            scope_prefix: config.prefix(),
            client: HttpsClient::new(config.ca.clone(), config.plain_http()),
            keys: ArcSwapOption::new(keys),
            refresh_needed: Notify::new(),
            refreshes: watch::Sender::new(0),
            refreshed_at: metrics.issuer_keys(&config.issuer),
            config,
            metrics,
        }
    }

    pub(super) fn config(&self) -> &IssuerConfig {
        &self.config
    }

    /// Returns the value of `iss` in its tokens.
    pub(super) fn name(&self) -> &str {
        &self.config.issuer
    }

    /// Fetches the keys every [`KEYS_REFRESH`], and earlier when a token names an unknown key. Runs for ever.
    pub(super) async fn refresh_keys(self: Arc<Self>) {
        let issuer = self.name();
        loop {
            let wait = match self.fetch_keys().await {
                Ok(keys) => {
                    debug!(issuer, "fetched the issuer's keys");
                    self.set_keys(keys);
                    self.refreshed_at.set(unix_seconds());
                    KEYS_REFRESH
                }
                Err(error) => {
                    self.metrics.issuer_refresh_failures.inc();
                    warn!(issuer, %error, "the issuer's keys cannot be fetched; the last ones are used for a day");
                    KEYS_RETRY
                }
            };
            self.refreshes.send_modify(|count| *count += 1);
            // Limits the requests that clients can cause with tokens of unknown keys.
            sleep(KEYS_REFRESH_MIN).await;
            let wait = wait.saturating_sub(KEYS_REFRESH_MIN);
            let _ = timeout(wait, self.refresh_needed.notified()).await;
        }
    }

    pub(super) fn set_keys(&self, keys: VerificationKeys) {
        let at = Instant::now();
        self.keys.store(Some(Arc::new(FetchedKeys { keys, at })));
    }

    async fn fetch_keys(&self) -> Result<VerificationKeys, RefreshError> {
        let url = match &self.config.jwks_uri {
            Some(url) => url.clone(),
            None => self.discover_keys().await?,
        };
        Ok(VerificationKeys::parse(&self.client.get(&url).await?)?)
    }

    /// Returns the URL of the keys from the issuer's OpenID configuration.
    async fn discover_keys(&self) -> Result<String, RefreshError> {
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

    /// Verifies a token and returns its holder. `waits_for_key`: waits for an unknown key.
    pub(super) async fn authenticate(
        &self,
        token: &UnverifiedToken<'_>,
        waits_for_key: bool,
    ) -> Result<Authenticated, TokenError> {
        let fetched = self.keys_for(token, waits_for_key).await;
        let fetched = fetched.ok_or(TokenError::NoKeys)?;
        let claims = token.verify(&fetched.keys, &self.config.algorithms)?;
        self.check_claims(claims, SystemTime::now())
    }

    /// Returns the keys. If the node has never requested them, this waits for the end of the first attempt. If only the
    /// token's key is missing, the issuer may have added it a moment ago, so this waits for a refresh.
    async fn keys_for(
        &self,
        token: &UnverifiedToken<'_>,
        waits_for_key: bool,
    ) -> Option<Arc<FetchedKeys>> {
        let mut refreshes = self.refreshes.subscribe();
        let is_first_attempt = *refreshes.borrow_and_update() == 0;
        let fetched = self.keys();
        if is_first_attempt && fetched.is_none() {
            // All clients reconnect after a restart, and many of them do not retry a refused login. So all of them wait. The
            // requests of the attempt have a timeout.
            let _ = refreshes.changed().await;
            return self.keys();
        }
        if let Some(fetched) = fetched
            && fetched.keys.has_key_for(token)
        {
            return Some(fetched);
        }
        self.refresh_needed.notify_one();
        if waits_for_key {
            let _ = timeout(MISSING_KEY_TIMEOUT, refreshes.changed()).await;
        }
        self.keys()
    }

    fn keys(&self) -> Option<Arc<FetchedKeys>> {
        self.keys
            .load_full()
            .filter(|fetched| fetched.at.elapsed() < KEYS_LIFETIME)
    }

    /// Checks the claims of a verified token, and returns its holder.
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
                let scopes = self.scopes(claims);
                let own = scopes
                    .iter()
                    .filter_map(|scope| scope.strip_prefix(&self.scope_prefix));
                Identity::Token(Arc::new(TokenIdentity::new(name, own)?))
            }
        };
        Ok(Authenticated {
            expires: Some(expires),
            ..Authenticated::permanent(identity)
        })
    }

    /// Returns the user name from the first configured claim that the token has. The holder may be free to choose a later one.
    fn user_name<'c>(&self, claims: &'c Claims) -> Option<&'c str> {
        let mut names = self.config.username_claims.iter();
        let name = names.find_map(|claim| claims.get(claim))?.as_str()?;
        let is_valid =
            !name.is_empty() && name.len() <= NAME_BYTES && !name.chars().any(char::is_control);
        is_valid.then_some(name)
    }

    /// Returns all scopes, with aliases replaced by the scopes that they stand for.
    fn scopes(&self, claims: &Claims) -> Vec<String> {
        let additional = self.config.additional_scopes_keys.iter();
        let keys = std::iter::once("scope").chain(additional.map(String::as_str));
        keys.filter_map(|key| claims.get(key))
            .flat_map(words)
            .flat_map(|scope| match self.config.scope_aliases.get(scope) {
                Some(scopes) => scopes.clone(),
                None => vec![scope.to_owned()],
            })
            .collect()
    }
}

fn time(claims: &Claims, name: &'static str) -> Result<Option<SystemTime>, TokenError> {
    claims.time(name).map_err(|_| TokenError::Claim(name))
}

/// Returns the words of a claim, which is a text with spaces or a list of texts.
fn words(claim: &Value) -> Vec<&str> {
    let texts = match claim {
        Value::Array(list) => list.as_slice(),
        text => std::slice::from_ref(text),
    };
    texts
        .iter()
        .filter_map(Value::as_str)
        .flat_map(|text| text.split(' '))
        .filter(|word| !word.is_empty())
        .collect()
}

#[cfg(test)]
mod tests;
