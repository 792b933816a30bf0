//! The issuers and the API server of Kubernetes that `[authentication]` trusts to verify tokens.

use std::sync::Arc;

use tokio_util::task::AbortOnDropHandle;
use warren_config::{AuthenticationConfig, IssuerConfig};

use super::issuer::Issuer;
use super::jwt::UnverifiedToken;
use super::token_review_client::TokenReviewClient;
use super::token_reviews::TokenReviews;
use crate::observability::metrics::Metrics;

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
    /// The API server of Kubernetes, which reviews tokens of ServiceAccounts.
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
        let issuers = config.issuers.iter();
        let issuers = issuers.map(|config| self.issuer(config, metrics)).collect();
        let service_accounts = if config.kubernetes == self.config.kubernetes {
            self.service_accounts.clone()
        } else {
            config
                .kubernetes
                .clone()
                .map(|kubernetes| Arc::new(TokenReviews::new(TokenReviewClient::new(kubernetes))))
        };
        Self {
            config,
            issuers,
            service_accounts,
        }
    }

    fn issuer(&self, config: &IssuerConfig, metrics: &Metrics) -> Arc<RefreshedIssuer> {
        let mut issuers = self.issuers.iter();
        let before = issuers.find(|before| before.issuer.name() == config.issuer);
        match before {
            Some(before) if before.issuer.config() == config => Arc::clone(before),
            before => {
                let before = before.map(|before| &*before.issuer);
                let issuer = Issuer::new(config.clone(), before, metrics.clone());
                Arc::new(RefreshedIssuer::start(issuer))
            }
        }
    }

    /// Returns the settings of all issuers.
    pub(super) fn issuers(&self) -> &[IssuerConfig] {
        &self.config.issuers
    }

    /// Returns whether any token can be verified.
    pub(super) fn accepts_tokens(&self) -> bool {
        !self.issuers.is_empty() || self.service_accounts.is_some()
    }

    /// Returns the verifier of a token: its issuer, or the API server for tokens of unknown issuers.
    pub(super) fn verifier_for(&self, token: &UnverifiedToken<'_>) -> Option<TokenVerifier> {
        let mut issuers = self.issuers.iter();
        let issuer = issuers.find(|known| token.issuer() == Some(known.issuer.name()));
        match issuer {
            Some(known) => Some(TokenVerifier::Issuer(Arc::clone(&known.issuer))),
            None => self.service_accounts.clone().map(TokenVerifier::ApiServer),
        }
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
