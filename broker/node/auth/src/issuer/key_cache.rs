//! Caches an issuer's signing keys and schedules the requests that refresh them.
//!
//! Only the issuer can tell a new key from a forged one. A token that no cached key verifies therefore waits for a request that
//! starts after the token arrived. Any number of tokens can share that request, so there is no queue for unauthenticated clients
//! to fill.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};
use warren_config::SignatureAlgorithm;

use super::TokenError;
use crate::jwt::{Claims, JwtError, UnverifiedToken, VerificationKeys};
use crate::limits::{KEYS_LIFETIME, KEYS_REFRESH, KEYS_REFRESH_MIN, KEYS_RETRY};

/// An issuer's latest keys, fetched by a single task.
#[derive(Default)]
pub(super) struct KeyCache {
    /// Notifies receivers whenever a request completes.
    state: watch::Sender<State>,
    request_needed: Notify,
}

#[derive(Default, Clone)]
struct State {
    fetched: Option<Arc<FetchedKeys>>,
    /// Sequence number of the request that returned `fetched`.
    fetched_by: u64,
    /// Sequence number of the latest request, starting at 1.
    started: u64,
    /// Highest sequence number of any completed request.
    ended: u64,
    last_start: Option<Instant>,
}

struct FetchedKeys {
    keys: VerificationKeys,
    at: Instant,
}

impl KeyCache {
    /// Creates a cache seeded with the keys from `other`.
    pub(super) fn with_keys_of(other: &Self) -> Self {
        let state = State {
            fetched: other.state.borrow().fetched.clone(),
            ..State::default()
        };
        Self {
            state: watch::Sender::new(state),
            request_needed: Notify::new(),
        }
    }

    /// Waits until a request is due, and returns its sequence number for [`Self::end_request`].
    ///
    /// Requests to a slow issuer may overlap. Otherwise, a request triggered by a forged token would double the wait for a real
    /// login. Completing a request changes the schedule, so call this again afterwards.
    pub(super) async fn start_request(&self) -> u64 {
        let state = self.state.borrow().clone();
        if let Some(last_start) = state.last_start {
            let interval = if state.has_failed() {
                KEYS_RETRY
            } else {
                KEYS_REFRESH
            };
            sleep_until(last_start + KEYS_REFRESH_MIN).await;
            let _ = timeout_at(last_start + interval, self.request_needed.notified()).await;
        }
        let number = state.started + 1;
        self.state.send_if_modified(|state| {
            state.started = number;
            state.last_start = Some(Instant::now());
            false
        });
        number
    }

    /// Stores a request's result. `None` means that it failed, and the existing keys stay in use.
    pub(super) fn end_request(&self, number: u64, keys: Option<VerificationKeys>) {
        self.state.send_modify(|state| {
            state.ended = state.ended.max(number);
            // A late response must not bring back withdrawn keys.
            if let Some(keys) = keys
                && number >= state.fetched_by
            {
                let at = Instant::now();
                state.fetched = Some(Arc::new(FetchedKeys { keys, at }));
                state.fetched_by = number;
            }
        });
    }

    /// Verifies the signature of a token with the cached keys.
    pub(super) fn verify_cached<'t>(
        &self,
        token: &'t UnverifiedToken<'_>,
        allowed: &[SignatureAlgorithm],
    ) -> Result<&'t Claims, TokenError> {
        let state = self.state.borrow().clone();
        state.verify(token, allowed)
    }

    /// Verifies a token's signature, waiting for fresh keys if the cached ones reject it. Retries failed requests for
    /// `retry_time`.
    pub(super) async fn verify<'t>(
        &self,
        token: &'t UnverifiedToken<'_>,
        allowed: &[SignatureAlgorithm],
        retry_time: Duration,
    ) -> Result<&'t Claims, TokenError> {
        let retry_until = Instant::now() + retry_time;
        let mut states = self.state.subscribe();
        // Wait for the next request, because one already in flight may return keys from before a rotation.
        let needed = states.borrow().started + 1;
        loop {
            let state = states.borrow_and_update().clone();
            let error = match state.verify(token, allowed) {
                Err(error) if other_keys_may_help(&error) => error,
                result => return result,
            };
            if state.fetched_by >= needed {
                return Err(error);
            }
            let has_failed = state.ended >= needed;
            if has_failed && Instant::now() >= retry_until {
                return Err(TokenError::KeysUnavailable);
            }
            if has_failed || state.started < needed {
                self.request_needed.notify_one();
            }
            // Requests have a timeout, and `self` keeps the channel open.
            let _ = states.changed().await;
        }
    }
}

impl State {
    /// Returns whether the latest completed request failed.
    fn has_failed(&self) -> bool {
        self.ended > self.fetched_by
    }

    fn verify<'t>(
        &self,
        token: &'t UnverifiedToken<'_>,
        allowed: &[SignatureAlgorithm],
    ) -> Result<&'t Claims, TokenError> {
        match &self.fetched {
            Some(fetched) if fetched.at.elapsed() < KEYS_LIFETIME => {
                Ok(token.verify(&fetched.keys, allowed)?)
            }
            _ => Err(TokenError::KeysUnavailable),
        }
    }
}

/// Returns whether fresh keys might fix `error`. That includes a bad signature, because a new key may reuse an old key ID or have
/// none.
fn other_keys_may_help(error: &TokenError) -> bool {
    matches!(
        error,
        TokenError::KeysUnavailable | TokenError::Jwt(JwtError::UnknownKey | JwtError::Signature)
    )
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use parking_lot::Mutex;
    use serde_json::{Value, json};
    use tokio::task::JoinSet;
    use tokio::time::sleep;
    use tokio_util::task::AbortOnDropHandle;

    use super::*;
    use crate::jwt::tests::{Signer, document};
    use crate::limits::RENEWAL_RETRY_TIME;

    const SECOND: Duration = Duration::from_secs(1);
    const LOGIN: Duration = Duration::ZERO;

    /// A cache whose issuer answers with the keys that it had at the start of the request.
    struct Fixture {
        cache: Arc<KeyCache>,
        /// Requests fail while the list is empty.
        published: Arc<Mutex<Vec<Value>>>,
        _requests: AbortOnDropHandle<()>,
    }

    impl Fixture {
        fn start(keys: &[Value], response_time: Duration) -> Self {
            let cache = Arc::new(KeyCache::default());
            let published = Arc::new(Mutex::new(keys.to_vec()));
            let requests = serve(Arc::clone(&cache), Arc::clone(&published), response_time);
            Self {
                cache,
                published,
                _requests: AbortOnDropHandle::new(tokio::spawn(requests)),
            }
        }

        fn publish(&self, keys: &[Value]) {
            *self.published.lock() = keys.to_vec();
        }

        fn requests(&self) -> u64 {
            self.cache.state.borrow().started
        }

        async fn verify(&self, token: &str, retry_time: Duration) -> Result<(), TokenError> {
            let token = UnverifiedToken::parse(token.as_bytes())?;
            let allowed = [SignatureAlgorithm::EdDSA];
            self.cache.verify(&token, &allowed, retry_time).await?;
            Ok(())
        }

        /// Sends a forged token every 100 ms.
        async fn flood(&self, duration: Duration) {
            let forged = &signer().token("forged", &json!({}));
            let count = u32::try_from(duration.as_millis() / 100).expect("a short flood");
            let logins = (0..count).map(|number| async move {
                sleep(SECOND / 10 * number).await;
                assert!(self.verify(forged, LOGIN).await.is_err());
            });
            join_all(logins).await;
        }
    }

    async fn serve(cache: Arc<KeyCache>, published: Arc<Mutex<Vec<Value>>>, delay: Duration) {
        let mut requests = JoinSet::new();
        loop {
            tokio::select! {
                number = cache.start_request() => {
                    let answer = document(&published.lock());
                    let cache = Arc::clone(&cache);
                    requests.spawn(async move {
                        sleep(delay).await;
                        cache.end_request(number, VerificationKeys::parse(&answer).ok());
                    });
                }
                Some(_) = requests.join_next() => {}
            }
        }
    }

    fn signer() -> Signer {
        Signer::new(SignatureAlgorithm::EdDSA)
    }

    #[tokio::test(start_paused = true)]
    async fn new_key_is_accepted_at_each_moment_of_a_flood() {
        let old = signer();
        let new = signer();
        let token = new.token("new", &json!({}));
        for response_time in [SECOND / 100, SECOND * 4, SECOND * 9] {
            for step in 0..20 {
                let fixture = Fixture::start(&[old.public("old")], response_time);
                let rotation = async {
                    sleep(SECOND / 2 * step).await;
                    fixture.publish(&[new.public("new")]);
                    let begin = Instant::now();
                    assert_eq!(fixture.verify(&token, LOGIN).await, Ok(()));
                    assert!(begin.elapsed() <= KEYS_REFRESH_MIN + response_time);
                };
                tokio::join!(fixture.flood(SECOND * 12), rotation);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_unknown_keys_causes_one_request_in_two_seconds() {
        // The second issuer fails.
        for keys in [vec![signer().public("k")], Vec::new()] {
            let fixture = Fixture::start(&keys, SECOND / 100);
            fixture.flood(SECOND * 60).await;
            assert_eq!(fixture.requests(), 31);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn known_key_causes_no_request_and_does_not_wait() {
        let key = signer();
        let token = key.token("k", &json!({}));
        let fixture = Fixture::start(&[key.public("k")], SECOND);
        assert_eq!(fixture.verify(&token, LOGIN).await, Ok(()));
        let requests = fixture.requests();
        let begin = Instant::now();
        assert_eq!(fixture.verify(&token, LOGIN).await, Ok(()));
        assert_eq!(
            (begin.elapsed(), fixture.requests()),
            (Duration::ZERO, requests)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn new_key_may_have_the_id_of_the_old_one_or_none() {
        for header in [json!({"alg": "EdDSA", "kid": "k"}), json!({"alg": "EdDSA"})] {
            let old = signer();
            let new = signer();
            let [old_token, new_token] =
                [&old, &new].map(|key| key.token_with(&header, &json!({})));
            let fixture = Fixture::start(&[old.public("k")], SECOND);
            assert_eq!(fixture.verify(&old_token, LOGIN).await, Ok(()));
            sleep(SECOND * 60).await;
            fixture.publish(&[old.public("k"), new.public("k")]);
            assert_eq!(fixture.verify(&new_token, LOGIN).await, Ok(()));
            assert_eq!(fixture.verify(&old_token, LOGIN).await, Ok(()));
            fixture.publish(&[new.public("k")]);
            sleep(KEYS_REFRESH + SECOND).await;
            assert_eq!(
                fixture.verify(&old_token, LOGIN).await,
                Err(JwtError::Signature.into())
            );
        }
    }

    #[test]
    fn late_response_does_not_replace_newer_keys() {
        let old = signer();
        let new = signer();
        let cache = KeyCache::default();
        for (number, key) in [(2, &new), (1, &old)] {
            cache.end_request(
                number,
                VerificationKeys::parse(&document(&[key.public("k")])).ok(),
            );
        }
        let token = new.token("k", &json!({}));
        let token = UnverifiedToken::parse(token.as_bytes()).expect("a token");
        assert!(
            cache
                .verify_cached(&token, &SignatureAlgorithm::ALL)
                .is_ok()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn renewal_outlasts_a_short_outage_of_the_issuer() {
        let key = signer();
        let token = key.token("k", &json!({}));
        let fixture = Fixture::start(&[], SECOND / 100);
        for retry_time in [LOGIN, RENEWAL_RETRY_TIME] {
            let begin = Instant::now();
            assert_eq!(
                fixture.verify(&token, retry_time).await,
                Err(TokenError::KeysUnavailable)
            );
            assert!((retry_time..retry_time + SECOND * 3).contains(&begin.elapsed()));
        }
        let recovery = async {
            sleep(RENEWAL_RETRY_TIME - SECOND).await;
            fixture.publish(&[key.public("k")]);
        };
        let (renewed, ()) = tokio::join!(fixture.verify(&token, RENEWAL_RETRY_TIME), recovery);
        assert_eq!(renewed, Ok(()));
    }
}
