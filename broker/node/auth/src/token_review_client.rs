//! Verifies ServiceAccount tokens with the Kubernetes TokenReview API (`authentication.k8s.io/v1`).
//!
//! The API server also rejects tokens whose pod or ServiceAccount has been deleted. A token logs in as the topology user named
//! `system:serviceaccount:<namespace>:<name>`.

use std::sync::Arc;
use std::time::SystemTime;

use serde::Deserialize;
use serde_json::json;
use tokio::time::timeout;
use tracing::warn;
use warren_config::KubernetesConfig;
use warren_platform::https_client::{HttpsClient, PlainHttp};
use warren_topology::limits::NAME_BYTES;

use super::jwt::UnverifiedToken;
use super::secret_files::{SecretFile, SecretFiles};
use crate::limits::REVIEW_TIMEOUT;

/// The prefix of all ServiceAccount names.
const PREFIX: &str = "system:serviceaccount:";

/// A client for token reviews.
pub(super) struct TokenReviewClient {
    config: KubernetesConfig,
    /// The broker's own token, which authorizes the reviews.
    own_token: SecretFiles,
    client: HttpsClient,
}

/// Why a ServiceAccount token is not accepted. No variant contains a part of the token, so the error can be logged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReviewError {
    /// The token wasn't issued for the broker. Contains the audience that the broker expects.
    #[error("the token is not meant for '{0}': mount one with that audience")]
    Audience(String),
    /// The token's `exp` claim is in the past, missing or invalid.
    #[error("the token has expired, or has no expiry time")]
    Expired,
    /// The API server rejected the token, for example because its pod or ServiceAccount was deleted.
    #[error("Kubernetes does not recognize the token, or has revoked it")]
    Unauthenticated,
    /// The token is valid, but its user name lacks the `system:serviceaccount:` prefix or is too long.
    #[error("the token does not belong to a ServiceAccount")]
    NotAServiceAccount,
    /// The review failed or timed out, so the token may still be valid. Contains the reason.
    #[error("the request to the Kubernetes API server failed: {0}")]
    Unavailable(String),
}

/// The fields of the response that matter here.
#[derive(Deserialize)]
struct TokenReview {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    authenticated: bool,
    #[serde(default)]
    audiences: Vec<String>,
    #[serde(default)]
    user: User,
}

#[derive(Default, Deserialize)]
struct User {
    #[serde(default)]
    username: String,
}

impl TokenReviewClient {
    pub(super) fn new(config: KubernetesConfig) -> Self {
        Self {
            own_token: SecretFiles::new([SecretFile::Required(config.token_file.clone())]),
            client: HttpsClient::new(Some(config.ca.clone()), PlainHttp::Forbidden),
            config,
        }
    }

    /// Creates a client for a test's server without TLS.
    #[cfg(test)]
    pub(super) fn without_tls(config: KubernetesConfig) -> Self {
        let mut client = Self::new(config);
        client.client.plain_http = PlainHttp::LoopbackOnly;
        client
    }

    /// Returns when a token expires. Rejects it early if its audience is wrong or it has expired, which saves a review.
    pub(super) fn expiry(&self, token: &UnverifiedToken<'_>) -> Result<SystemTime, ReviewError> {
        let claims = token.unverified_claims();
        if !claims.contains("aud", &self.config.audience) {
            return Err(ReviewError::Audience(self.config.audience.clone()));
        }
        let expires = claims.time("exp").ok().flatten();
        expires
            .filter(|expires| *expires > SystemTime::now())
            .ok_or(ReviewError::Expired)
    }

    /// Returns the name of the token's ServiceAccount. Times out after [`REVIEW_TIMEOUT`].
    pub(super) async fn review(&self, token: &[u8]) -> Result<Arc<str>, ReviewError> {
        let response = timeout(REVIEW_TIMEOUT, self.request_review(token))
            .await
            .unwrap_or_else(|_| {
                let seconds = REVIEW_TIMEOUT.as_secs();
                Err(format!("no response within {seconds} s"))
            });
        match response {
            Ok(review) => self.account_name(review),
            Err(reason) => {
                warn!(
                    reason,
                    "failed to verify a token with the Kubernetes API server"
                );
                Err(ReviewError::Unavailable(reason))
            }
        }
    }

    async fn request_review(&self, token: &[u8]) -> Result<TokenReview, String> {
        let file_content = self
            .own_token
            .read()
            .await
            .map_err(|error| error.to_string())?
            .concat();
        let own_token = String::from_utf8(file_content)
            .map_err(|_| "the broker's own ServiceAccount token is not valid text")?;
        // Nothing is lost: the token has already been parsed, so it is only base64 and dots.
        let token = String::from_utf8_lossy(token);
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1",
            "kind": "TokenReview",
            "spec": {"token": token, "audiences": [self.config.audience]},
        });
        let url = format!(
            "{}/apis/authentication.k8s.io/v1/tokenreviews",
            self.config.api_server.trim_end_matches('/')
        );
        let response = self
            .client
            .post_json(&url, Some(&own_token), request.to_string().into_bytes())
            .await
            .map_err(|error| error.to_string())?;
        Ok(serde_json::from_slice(&response).map_err(|_| "the response is not a TokenReview")?)
    }

    fn account_name(&self, review: TokenReview) -> Result<Arc<str>, ReviewError> {
        let Status {
            authenticated,
            audiences,
            user,
        } = review.status;
        if !authenticated {
            return Err(ReviewError::Unauthenticated);
        }
        // An API server that ignores audiences would accept tokens for other services.
        if !audiences.contains(&self.config.audience) {
            return Err(ReviewError::Audience(self.config.audience.clone()));
        }
        let name = user.username;
        if !name.starts_with(PREFIX) || name.len() > NAME_BYTES {
            return Err(ReviewError::NotAServiceAccount);
        }
        Ok(Arc::from(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service_accounts() -> TokenReviewClient {
        TokenReviewClient::new(toml::from_str("audience = 'warren'").expect("settings"))
    }

    #[test]
    fn only_a_service_account_for_our_audience_is_believed() {
        let name = "system:serviceaccount:shop:billing";
        let refused = |audiences: &[&str], user: &str| {
            let status =
                json!({"authenticated": true, "audiences": audiences, "user": {"username": user}});
            service_accounts()
                .account_name(serde_json::from_value(json!({"status": status})).expect("a review"))
        };
        assert_eq!(refused(&["other", "warren"], name), Ok(Arc::from(name)));
        for audiences in [&[][..], &["other"], &["warren2"]] {
            assert_eq!(
                refused(audiences, name),
                Err(ReviewError::Audience("warren".into())),
                "{audiences:?}"
            );
        }
        for user in [
            "",
            "admin",
            "system:node:a",
            "system:anonymous",
            &format!("{PREFIX}{}", "a".repeat(255)),
        ] {
            assert_eq!(
                refused(&["warren"], user),
                Err(ReviewError::NotAServiceAccount),
                "{user}"
            );
        }
        for status in [
            json!({}),
            json!({"authenticated": false, "audiences": ["warren"], "user": {"username": name}}),
        ] {
            let review = serde_json::from_value(json!({"status": status})).expect("a review");
            assert_eq!(
                service_accounts().account_name(review),
                Err(ReviewError::Unauthenticated)
            );
        }
    }
}
