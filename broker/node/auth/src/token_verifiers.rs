//! The token verifiers configured in `[authentication]`: OAuth 2 issuers and the Kubernetes API server.

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use warren_config::{AuthenticationConfig, IssuerConfig};
use warren_telemetry::metrics::Metrics;

use super::issuer::Issuer;
use super::jwt::UnverifiedToken;
use super::token_review_client::TokenReviewClient;
use super::token_reviews::TokenReviews;

/// The verifiers of one configuration.
#[derive(Default)]
pub(super) struct TokenVerifiers {
    config: AuthenticationConfig,
    issuers: Vec<Arc<RefreshedIssuer>>,
    service_accounts: Option<Arc<TokenReviews>>,
}

/// The issuer or server that verifies a token.
#[derive(Clone)]
pub(super) enum TokenVerifier {
    /// The issuer whose key has to verify the signature.
    Issuer(Arc<Issuer>),
    /// The Kubernetes API server, which reviews ServiceAccount tokens.
    ApiServer(Arc<TokenReviews>),
}

/// An issuer, whose keys are refreshed until this value is dropped.
struct RefreshedIssuer {
    issuer: Arc<Issuer>,
    _refresh: AbortOnDropHandle<()>,
}

impl RefreshedIssuer {
    fn start(issuer: Issuer) -> Self {
        let issuer = Arc::new(issuer);
        let refresh = tokio::spawn(Arc::clone(&issuer).refresh_keys());
        Self {
            issuer,
            _refresh: AbortOnDropHandle::new(refresh),
        }
    }
}

impl TokenVerifiers {
    /// Returns the verifiers of a new configuration. Those whose settings are unchanged keep their state.
    pub(super) fn with_config(&self, config: AuthenticationConfig, metrics: &Metrics) -> Self {
        for old in &self.config.issuers {
            if !config.has_issuer(&old.issuer) {
                metrics.forget_issuer(&old.issuer);
            }
        }
        let issuers = config
            .issuers
            .iter()
            .map(|config| self.issuer(config, metrics))
            .collect();
        let service_accounts = if config.kubernetes == self.config.kubernetes {
            self.service_accounts.clone()
        } else {
            config.kubernetes.clone().map(|kubernetes| {
                Arc::new(TokenReviews::new(
                    TokenReviewClient::new(kubernetes),
                    metrics.problems.clone(),
                ))
            })
        };
        Self {
            config,
            issuers,
            service_accounts,
        }
    }

    fn issuer(&self, config: &IssuerConfig, metrics: &Metrics) -> Arc<RefreshedIssuer> {
        if let Some(unchanged) = self
            .issuers
            .iter()
            .find(|before| before.issuer.config() == config)
        {
            return Arc::clone(unchanged);
        }
        let before = self
            .issuers
            .iter()
            .map(|before| &*before.issuer)
            .find(|before| before.config().has_keys_of(config));
        let issuer = Issuer::new(config.clone(), before, metrics.clone());
        Arc::new(RefreshedIssuer::start(issuer))
    }

    /// Returns the settings of all issuers.
    pub(super) fn issuers(&self) -> &[IssuerConfig] {
        &self.config.issuers
    }

    /// Returns whether any token verifier is configured.
    pub(super) fn accepts_tokens(&self) -> bool {
        !self.issuers.is_empty() || self.service_accounts.is_some()
    }

    /// Selects the verifier for a token: its issuer if that is configured, otherwise the API server.
    ///
    /// An issuer may be configured once per audience. As in RabbitMQ, a token that matches more than one gets no verifier.
    pub(super) fn verifier_for(&self, token: &UnverifiedToken<'_>) -> Option<TokenVerifier> {
        let named = self
            .issuers
            .iter()
            .map(|known| &known.issuer)
            .filter(|issuer| token.issuer() == Some(issuer.name()));
        let Some(first) = named.clone().next() else {
            return self.service_accounts.clone().map(TokenVerifier::ApiServer);
        };
        let claims = token.unverified_claims();
        let mut addressed =
            named.filter(|issuer| claims.contains("aud", &issuer.config().audience));
        // If no audience matches, let the first issuer report the mismatch.
        let issuer = addressed.next().unwrap_or(first);
        if addressed.next().is_some() {
            return None;
        }
        Some(TokenVerifier::Issuer(Arc::clone(issuer)))
    }
}

impl TokenVerifier {
    /// Returns whether both are the same verifier with the same settings.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Issuer(one), Self::Issuer(other)) => Arc::ptr_eq(one, other),
            (Self::ApiServer(one), Self::ApiServer(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use warren_config::SignatureAlgorithm;

    use super::super::jwt::tests::Signer;
    use super::*;

    #[tokio::test]
    async fn audience_selects_among_the_settings_of_one_issuer() {
        let section = "[[issuers]]\nissuer = 'https://127.0.0.1:1'\naudience = ";
        let config = toml::from_str(&format!("{section}'a'\n{section}'b'")).expect("settings");
        let verifiers =
            TokenVerifiers::default().with_config(config, &Metrics::new().expect("metrics"));
        let signer = Signer::new(SignatureAlgorithm::EdDSA);
        for (audience, expected) in [
            (json!("a"), Some("a")),
            (json!(["account", "b"]), Some("b")),
            (json!(["a", "b"]), None),
        ] {
            let token = signer.token("k", &json!({"iss": "https://127.0.0.1:1", "aud": audience}));
            let token = UnverifiedToken::parse(token.as_bytes()).expect("a token");
            let selected = match verifiers.verifier_for(&token) {
                Some(TokenVerifier::Issuer(issuer)) => Some(issuer.config().audience.clone()),
                _ => None,
            };
            assert_eq!(selected.as_deref(), expected, "{audience}");
        }
    }
}
