//! Revokes tokens before they expire, when their pod is deleted or the configuration stops trusting their issuer.

use std::fmt;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use warren_model::Secret;
use warren_platform::random::random;
use warren_topology::Identity;

use super::issuer::{Issuer, TokenError};
use super::jwt::UnverifiedToken;
use super::token_verifiers::{TokenVerifier, TokenVerifiers};
use crate::limits::{KEYS_REFRESH_MIN, TOKEN_RECHECK_TIME};

/// The token of an open connection.
#[derive(Clone)]
pub struct RevocableToken {
    pub(super) token: Secret,
    pub(super) identity: Identity,
    pub(super) verifier: TokenVerifier,
    /// Watches for configurations newer than the one that `verifier` came from.
    pub(super) verifiers: watch::Receiver<Arc<TokenVerifiers>>,
}

/// The `connection.close` reply text for a revoked token.
const GONE: &str = "the token is no longer valid: its pod or ServiceAccount was deleted";
const UNTRUSTED: &str = "the token is no longer valid: its issuer is no longer trusted";
const CHANGED: &str = "the token is no longer valid: the settings for its issuer have changed";

impl RevocableToken {
    /// Waits until the token is revoked, and returns the reason to send to the client.
    pub async fn wait_until_revoked(self) -> &'static str {
        let Self {
            token,
            identity,
            mut verifier,
            mut verifiers,
        } = self;
        let accepted_by = verifier.clone();
        loop {
            tokio::select! {
                reason = verifier.wait_until_rejected(&token, &identity, &accepted_by) => return reason,
                next = next_verifier(&mut verifiers, &token, &verifier) => match next {
                    Some(next) => verifier = next,
                    None => return UNTRUSTED,
                },
            }
        }
    }
}

impl fmt::Debug for RevocableToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RevocableToken")
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// Waits until a configuration change replaces or reconfigures the token's verifier. Returns `None` if the token no longer has
/// one.
async fn next_verifier(
    verifiers: &mut watch::Receiver<Arc<TokenVerifiers>>,
    token: &Secret,
    verifier: &TokenVerifier,
) -> Option<TokenVerifier> {
    loop {
        if verifiers.changed().await.is_err() {
            // The node is shutting down.
            return pending().await;
        }
        let token = UnverifiedToken::parse(token.expose()).ok()?;
        let next = verifiers.borrow_and_update().verifier_for(&token)?;
        if let (TokenVerifier::Issuer(_), TokenVerifier::ApiServer(_)) = (verifier, &next) {
            // The issuer was removed, and the API server can't verify its tokens.
            return None;
        }
        if !next.is_same(verifier) {
            return Some(next);
        }
    }
}

impl TokenVerifier {
    /// Waits until this verifier rejects the token, and returns the reason to send to the client. `accepted_by` is the verifier
    /// that accepted it at login.
    async fn wait_until_rejected(
        &self,
        token: &Secret,
        identity: &Identity,
        accepted_by: &Self,
    ) -> &'static str {
        match self {
            Self::Issuer(_) if self.is_same(accepted_by) => pending().await,
            Self::Issuer(issuer) => {
                sleep(recheck_delay(random())).await;
                issuer
                    .wait_until_rejected(token, identity, accepted_by)
                    .await
            }
            Self::ApiServer(reviews) => {
                let is_accepted = UnverifiedToken::parse(token.expose())
                    .is_ok_and(|token| reviews.client.expiry(&token).is_ok());
                if !is_accepted {
                    return CHANGED;
                }
                reviews.wait_until_rejected(token.expose()).await;
                GONE
            }
        }
    }
}

impl Issuer {
    /// Rechecks a token against new settings. Only returns if they reject it or grant different permissions.
    async fn wait_until_rejected(
        &self,
        token: &Secret,
        identity: &Identity,
        accepted_by: &TokenVerifier,
    ) -> &'static str {
        loop {
            let Ok(token) = UnverifiedToken::parse(token.expose()) else {
                return CHANGED;
            };
            let authenticated = match accepted_by {
                TokenVerifier::Issuer(earlier) => self.authenticate_again(&token, earlier),
                TokenVerifier::ApiServer(_) => self.authenticate_cached(&token),
            };
            match authenticated {
                Ok(authenticated) if authenticated.identity == *identity => return pending().await,
                // Keep accepting the token until the keys have been fetched.
                Err(TokenError::KeysUnavailable) => sleep(KEYS_REFRESH_MIN).await,
                Ok(_) | Err(_) => return CHANGED,
            }
        }
    }
}

/// Returns a random delay that spreads out rechecks, since all connections see a configuration change at once.
fn recheck_delay(random: u128) -> Duration {
    let millis = random % TOKEN_RECHECK_TIME.as_millis();
    Duration::from_millis(u64::try_from(millis).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;
    use tokio::time::{Instant, timeout};
    use warren_config::SignatureAlgorithm;
    use warren_telemetry::metrics::Metrics;

    use super::super::jwt::VerificationKeys;
    use super::super::jwt::tests::{Signer, document};
    use super::*;

    /// No server answers at this address, so only the keys of the test are used.
    const ISSUER: &str =
        "[[issuers]]\nissuer = 'https://127.0.0.1:1'\njwks_uri = 'https://127.0.0.1:1/keys'\n";
    const KUBERNETES: &str = "[kubernetes]\naudience = 'orders'";

    /// Switches to `config` and returns why the token is revoked, if that happens within an hour.
    async fn end_after(config: &str) -> Option<&'static str> {
        let metrics = Metrics::new().expect("metrics");
        let next = |before: &TokenVerifiers, config: &str| {
            Arc::new(before.with_config(toml::from_str(config).expect("settings"), &metrics))
        };
        let before = next(
            &TokenVerifiers::default(),
            &format!("{ISSUER}audience = 'orders'"),
        );
        let (verifiers, receiver) = watch::channel(Arc::clone(&before));
        let signer = Signer::new(SignatureAlgorithm::EdDSA);
        let expires = SystemTime::UNIX_EPOCH.elapsed().expect("a time").as_secs() + 36_000;
        let claims = json!({
            "iss": "https://127.0.0.1:1", "aud": "orders", "exp": expires, "sub": "alice", "scope": "orders.read:*/* staff",
        });
        let token = signer.token("k", &claims);
        let parsed = || UnverifiedToken::parse(token.as_bytes()).expect("a token");
        let verifier = before.verifier_for(&parsed()).expect("it is of the issuer");
        let TokenVerifier::Issuer(issuer) = &verifier else {
            panic!("an issuer has signed it")
        };
        issuer.set_keys(VerificationKeys::parse(&document(&[signer.public("k")])).expect("a key"));
        let identity = issuer
            .authenticate_cached(&parsed())
            .expect("a good token")
            .identity;
        // The issuer rotates out the key that signed the token.
        issuer.set_keys(VerificationKeys::default());
        let token = RevocableToken {
            token: token.as_bytes().into(),
            identity,
            verifier,
            verifiers: receiver,
        };
        verifiers.send_replace(next(&before, config));
        timeout(Duration::from_secs(3_600), token.wait_until_revoked())
            .await
            .ok()
    }

    #[tokio::test(start_paused = true)]
    async fn token_is_revoked_with_its_issuer_or_its_permissions() {
        let with = |more: &str| format!("{ISSUER}{more}");
        for (config, expected) in [
            (with("audience = 'orders'"), None),
            (
                with(
                    "audience = 'orders'\n[[issuers]]\nissuer = 'https://127.0.0.1:2'\naudience = 'a'",
                ),
                None,
            ),
            (
                with("audience = 'orders'\nusername_claims = ['name', 'sub']"),
                None,
            ),
            (
                with("audience = 'others'\n") + &with("audience = 'orders'"),
                None,
            ),
            // The other keys have not been fetched yet.
            (
                with("audience = 'orders'").replace("/keys", "/others"),
                None,
            ),
            (with("audience = 'others'"), Some(CHANGED)),
            (
                with("audience = 'orders'\nalgorithms = ['RS256']"),
                Some(CHANGED),
            ),
            (with("audience = 'orders'\nrights = 'user'"), Some(CHANGED)),
            (
                with("audience = 'orders'\nscope_aliases = {staff = ['orders.write:*/*']}"),
                Some(CHANGED),
            ),
            (String::new(), Some(UNTRUSTED)),
            (KUBERNETES.to_owned(), Some(UNTRUSTED)),
        ] {
            let begin = Instant::now();
            assert_eq!(end_after(&config).await, expected, "{config}");
            assert!(
                expected.is_none() || begin.elapsed() <= TOKEN_RECHECK_TIME,
                "{config}"
            );
        }
    }
}
