//! Caches and rate limits Kubernetes reviews of ServiceAccount tokens.
//!
//! Concurrent logins with the same token share one review. Concurrency is limited both overall and per source address, and
//! rejected tokens throttle further logins for their account.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use warren_model::Secret;
use warren_platform::random::random;
use warren_resources::throttling::permits::{KeyedPermit, KeyedPermits};
use warren_resources::throttling::{lru_cache, source_network};
use warren_telemetry::problems::{ProblemKind, Problems};

use super::jwt::UnverifiedToken;
use super::token_review_client::{ReviewError, TokenReviewClient};
use super::{LoginError, Throttling};
use crate::limits::{
    REPEATED_REVIEWS_AT_ONCE, REVIEW_INTERVAL, REVIEW_LIFETIME, REVIEW_LIFETIME_REFUSED,
    REVIEW_PROBE_INTERVAL, REVIEW_QUEUE_TIMEOUT, REVIEWS, REVIEWS_AT_ONCE,
    REVIEWS_OF_SOURCE_AT_ONCE,
};
use crate::login_throttle::{LoginThrottle, Priority};

/// Reviews tokens and caches the results for a while.
pub(super) struct TokenReviews {
    pub(super) client: TokenReviewClient,
    /// Keyed by token digest.
    cache: Mutex<LruCache<[u8; 32], CachedReview>>,
    permits: KeyedPermits<IpAddr>,
    /// Limits periodic re-reviews for open connections, so that they don't starve new logins.
    repeated: Semaphore,
    throttle: LoginThrottle,
    /// True while [`report_outage`] runs.
    is_probing: AtomicBool,
    problems: Problems,
}

/// The review of a token, which is `None` until the API server has responded.
#[derive(Clone)]
struct CachedReview(watch::Receiver<Option<Review>>);

#[derive(Clone)]
struct Review {
    /// The name of the ServiceAccount.
    result: Result<Arc<str>, ReviewError>,
    valid_until: Instant,
}

/// A login with a token.
#[derive(Clone, Copy)]
pub(super) struct TokenLogin<'t> {
    pub(super) encoded: &'t [u8],
    pub(super) token: &'t UnverifiedToken<'t>,
    pub(super) peer: IpAddr,
}

/// The account and source address that a rejected token counts against.
struct ThrottledLogin {
    account: Box<str>,
    peer: IpAddr,
}

impl TokenReviews {
    pub(super) fn new(client: TokenReviewClient, problems: Problems) -> Self {
        Self {
            client,
            cache: Mutex::new(lru_cache(REVIEWS)),
            permits: KeyedPermits::new(REVIEWS_AT_ONCE, REVIEWS_OF_SOURCE_AT_ONCE),
            repeated: Semaphore::new(REPEATED_REVIEWS_AT_ONCE),
            throttle: LoginThrottle::new(),
            is_probing: AtomicBool::new(false),
            problems,
        }
    }

    /// Returns the name of the ServiceAccount that a token belongs to.
    pub(super) async fn login(
        self: &Arc<Self>,
        login: TokenLogin<'_>,
        throttling: Throttling,
    ) -> Result<Arc<str>, LoginError> {
        let review = match self.cached(&digest(login.encoded)) {
            Some(review) => review,
            None => self.review(login, throttling).await?,
        };
        Ok(review.result().await?)
    }

    /// Starts a review once the concurrency limits and the throttle allow it.
    ///
    /// The throttle is consulted after the permit is acquired, so that each login sees the failures of those ahead of it.
    async fn review(
        self: &Arc<Self>,
        login: TokenLogin<'_>,
        throttling: Throttling,
    ) -> Result<CachedReview, LoginError> {
        let account = login
            .token
            .unverified_claims()
            .get("sub")
            .and_then(serde_json::Value::as_str)
            .unwrap_or_default();
        let mut permit = self.acquire_permit(login.peer).await?;
        if let Some(review) = self.cached(&digest(login.encoded)) {
            return Ok(review);
        }
        if throttling == Throttling::Exempt {
            return Ok(self.start_review(login.encoded, permit, None));
        }
        let now = Instant::now();
        let turn = self
            .throttle
            .reserve_turn(account, login.peer, Priority::Unknown, now)
            .ok_or(LoginError::TooManyFailures)?;
        if turn > now {
            drop(permit);
            sleep_until(turn).await;
            permit = self.acquire_permit(login.peer).await?;
        }
        let throttled = ThrottledLogin {
            account: account.into(),
            peer: login.peer,
        };
        Ok(self.start_review(login.encoded, permit, Some(throttled)))
    }

    async fn acquire_permit(&self, peer: IpAddr) -> Result<KeyedPermit, ReviewError> {
        timeout(
            REVIEW_QUEUE_TIMEOUT,
            self.permits.acquire(source_network(peer)),
        )
        .await
        .map_err(|_| ReviewError::Unavailable("too many token reviews are in progress".into()))
    }

    /// Starts reviewing a token, unless a review is already cached or in progress.
    ///
    /// The review runs to completion even if the client gives up on a slow API server. The result is cached for the next login,
    /// and a rejection counts against `login`.
    fn start_review(
        self: &Arc<Self>,
        encoded: &[u8],
        permit: KeyedPermit,
        login: Option<ThrottledLogin>,
    ) -> CachedReview {
        let key = digest(encoded);
        let mut cache = self.cache();
        if let Some(review) = cache.get(&key).filter(|review| review.is_valid()) {
            return review.clone();
        }
        let (sender, receiver) = watch::channel(None);
        let review = CachedReview(receiver);
        cache.put(key, review.clone());
        drop(cache);
        let reviews = Arc::clone(self);
        let token = Secret::from(encoded);
        tokio::spawn(async move {
            let result = reviews.client.review(token.expose()).await;
            if let (Err(ReviewError::Unauthenticated), Some(login)) = (&result, login) {
                let now = Instant::now();
                reviews
                    .throttle
                    .record_failure(&login.account, login.peer, now);
            }
            if matches!(result, Err(ReviewError::Unavailable(_)))
                && !reviews.is_probing.swap(true, Ordering::Relaxed)
            {
                tokio::spawn(report_outage(
                    Arc::downgrade(&reviews),
                    reviews.problems.clone(),
                ));
            }
            let lifetime = if result.is_ok() {
                REVIEW_LIFETIME
            } else {
                REVIEW_LIFETIME_REFUSED
            };
            sender.send_replace(Some(Review {
                result,
                valid_until: Instant::now() + lifetime,
            }));
            drop(permit);
        });
        review
    }

    /// Re-reviews a token periodically until the API server rejects it. API server errors don't revoke it.
    ///
    /// The first delay is random, so that connections opened together aren't all reviewed together.
    pub(super) async fn wait_until_rejected(self: &Arc<Self>, encoded: &[u8]) {
        let mut pause = first_pause(random());
        loop {
            sleep(std::mem::replace(&mut pause, REVIEW_INTERVAL)).await;
            if self.review_again(encoded).await == Err(ReviewError::Unauthenticated) {
                return;
            }
        }
    }

    async fn review_again(self: &Arc<Self>, encoded: &[u8]) -> Result<Arc<str>, ReviewError> {
        let _turn = self.repeated.acquire().await;
        let review = match self.cached(&digest(encoded)) {
            Some(review) => review,
            None => {
                let permit = self.permits.acquire_for_node().await;
                self.start_review(encoded, permit, None)
            }
        };
        review.result().await
    }

    /// Returns an unexpired or in-progress review.
    fn cached(&self, key: &[u8; 32]) -> Option<CachedReview> {
        self.cache()
            .get(key)
            .filter(|review| review.is_valid())
            .cloned()
    }

    fn cache(&self) -> MutexGuard<'_, LruCache<[u8; 32], CachedReview>> {
        self.cache.lock()
    }
}

/// Raises a health issue while token reviews keep failing, for as long as `reviews` is alive.
///
/// It sends its own probes, because a client's token can also cause errors, and because there may be no further logins.
async fn report_outage(reviews: Weak<TokenReviews>, problems: Problems) {
    loop {
        sleep(REVIEW_PROBE_INTERVAL).await;
        let Some(reviews) = reviews.upgrade() else {
            break;
        };
        let Err(ReviewError::Unavailable(reason)) = reviews.client.review(b"probe").await else {
            reviews.is_probing.store(false, Ordering::Relaxed);
            break;
        };
        let message = format!(
            "ServiceAccounts cannot log in, because token reviews by the Kubernetes API server are failing: {reason}. Check \
             that the broker can reach the API server, and that its ServiceAccount is allowed to create TokenReviews. If \
             that account was deleted, restart the broker"
        );
        problems.set(ProblemKind::TokenReviewFailed, message);
    }
    problems.clear(ProblemKind::TokenReviewFailed);
}

impl CachedReview {
    fn is_valid(&self) -> bool {
        match &*self.0.borrow() {
            Some(review) => review.valid_until > Instant::now(),
            None => self.0.has_changed().is_ok(),
        }
    }

    /// Waits for the response of the API server.
    async fn result(mut self) -> Result<Arc<str>, ReviewError> {
        let review = self
            .0
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|review| review.clone());
        match review {
            Some(review) => review.result,
            None => Err(ReviewError::Unavailable("the review was aborted".into())),
        }
    }
}

/// Returns the time from a login to the first repeated review, between [`REVIEW_LIFETIME`] and [`REVIEW_INTERVAL`].
fn first_pause(random: u128) -> Duration {
    let random = random % (REVIEW_INTERVAL - REVIEW_LIFETIME).as_millis();
    REVIEW_LIFETIME + Duration::from_millis(u64::try_from(random).unwrap_or_default())
}

fn digest(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}

#[cfg(test)]
mod tests;
