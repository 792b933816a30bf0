//! Tests token reviews against a fake API server.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::routing::post;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures::FutureExt;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::Barrier;

use super::*;
use crate::limits::{FAILURES_PER_MINUTE, REVIEW_TIMEOUT, REVIEWS_OF_SOURCE_AT_ONCE};

const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const BILLING: &str = "system:serviceaccount:shop:billing";

/// A fake API server that accepts tokens with the claim `good`.
struct ApiServer {
    address: SocketAddr,
    asked: Arc<AtomicUsize>,
    /// The maximum number of simultaneous reviews.
    at_once: Arc<AtomicUsize>,
    directory: tempfile::TempDir,
    reviews: Arc<TokenReviews>,
}

impl ApiServer {
    /// Starts a server that holds requests until `together` of them have arrived, then answers them all.
    async fn answering(together: usize) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("a port");
        let server = Self::at(listener.local_addr().expect("an address"));
        let asked = Arc::clone(&server.asked);
        let at_once = Arc::clone(&server.at_once);
        let barrier = Arc::new(Barrier::new(together));
        let under_way = Arc::<AtomicUsize>::default();
        let answer = async move |question: String| {
            asked.fetch_add(1, Ordering::SeqCst);
            at_once.fetch_max(
                under_way.fetch_add(1, Ordering::SeqCst) + 1,
                Ordering::SeqCst,
            );
            barrier.wait().await;
            under_way.fetch_sub(1, Ordering::SeqCst);
            let question: Value = serde_json::from_str(&question).expect("JSON");
            let token = question["spec"]["token"]
                .as_str()
                .expect("a token")
                .as_bytes()
                .to_vec();
            let good = UnverifiedToken::parse(&token)
                .is_ok_and(|token| token.unverified_claims().get("good").is_some());
            let user = json!({"username": BILLING});
            json!({"status": {"authenticated": good, "audiences": ["warren"], "user": user}})
                .to_string()
        };
        let router =
            Router::new().route("/apis/authentication.k8s.io/v1/tokenreviews", post(answer));
        tokio::spawn(async { axum::serve(listener, router).await });
        server
    }

    fn at(address: SocketAddr) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let token = directory.path().join("token");
        std::fs::write(&token, "our-own").expect("written");
        let config =
            format!("audience = 'warren'\napi_server = 'http://{address}'\ntoken_file = {token:?}");
        let accounts = TokenReviewClient::without_tls(toml::from_str(&config).expect("settings"));
        let problems = Problems::new(&prometheus::Registry::new()).expect("one metric");
        let reviews = Arc::new(TokenReviews::new(accounts, problems));
        Self {
            address,
            asked: Arc::default(),
            at_once: Arc::default(),
            directory,
            reviews,
        }
    }

    async fn login(&self, token: &str) -> Result<Arc<str>, LoginError> {
        self.login_from(PEER, token).await
    }

    async fn login_from(&self, peer: IpAddr, token: &str) -> Result<Arc<str>, LoginError> {
        let parsed = UnverifiedToken::parse(token.as_bytes()).expect("a token");
        self.reviews
            .login(
                TokenLogin {
                    encoded: token.as_bytes(),
                    token: &parsed,
                    peer,
                },
                Throttling::Applies,
            )
            .await
    }

    /// Returns whether the account is unthrottled.
    fn is_free(&self) -> bool {
        let now = Instant::now();
        self.reviews
            .throttle
            .reserve_turn(BILLING, PEER, Priority::Unknown, now)
            == Some(now)
    }
}

/// Returns a distinct token for each `number`. The API server accepts it if `good` is set.
fn token(number: usize, good: bool) -> String {
    let mut claims = json!({"sub": BILLING, "number": number});
    if good {
        claims["good"] = json!(true);
    }
    let [head, claims] = [json!({"alg": "RS256"}), claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
    format!("{head}.{claims}.c2lnbmF0dXJl")
}

#[tokio::test]
async fn simultaneous_valid_logins_succeed_with_few_reviews_at_a_time() {
    // With fewer concurrent reviews than this, the server would never respond.
    let server = ApiServer::answering(REVIEWS_OF_SOURCE_AT_ONCE).await;
    let tokens: Vec<_> = (0..5 * REVIEWS_OF_SOURCE_AT_ONCE)
        .map(|number| token(number, true))
        .collect();
    for result in join_all(tokens.iter().map(|token| server.login(token))).await {
        assert_eq!(&*result.expect("it is valid"), BILLING);
    }
    assert_eq!(
        server.at_once.load(Ordering::SeqCst),
        REVIEWS_OF_SOURCE_AT_ONCE
    );
    assert!(server.is_free());
}

#[tokio::test]
async fn reviews_are_limited_per_source_address_and_in_total() {
    for (sources, at_once) in [(1, REVIEWS_OF_SOURCE_AT_ONCE), (3, REVIEWS_AT_ONCE)] {
        let server = ApiServer::at((Ipv4Addr::LOCALHOST, 1).into());
        let logins = (0..2 * REVIEWS_AT_ONCE).map(async |number| {
            let peer = Ipv4Addr::new(192, 0, 2, (number % sources) as u8);
            server.login_from(peer.into(), &token(number, true)).await
        });
        assert!(join_all(logins).now_or_never().is_none());
        assert_eq!(server.reviews.cache().len(), at_once);
    }
}

#[tokio::test]
async fn logins_with_one_token_share_a_review() {
    let server = ApiServer::answering(1).await;
    for (token, is_good) in [(token(0, true), true), (token(1, false), false)] {
        server.asked.store(0, Ordering::SeqCst);
        let results = join_all((0..100).map(|_| server.login(&token))).await;
        assert!(
            results.iter().all(|result| result.is_ok() == is_good),
            "{results:?}"
        );
        assert_eq!(server.asked.load(Ordering::SeqCst), 1);
    }
}

#[tokio::test]
async fn rejected_tokens_delay_further_logins_after_five() {
    let server = ApiServer::answering(1).await;
    // One extra failure is needed, because the count decays a little while the test runs.
    let failing = FAILURES_PER_MINUTE as usize + 1;
    for number in 0..failing {
        assert!(server.is_free(), "{number}");
        let refused = server.login(&token(number, false)).await;
        assert!(
            matches!(
                refused,
                Err(LoginError::Review(ReviewError::Unauthenticated))
            ),
            "{refused:?}"
        );
    }
    assert!(!server.is_free());
    assert!(server.login(&token(0, false)).await.is_err(), "it is known");
    // Further reviews wait for earlier ones. Above a limit they fail without a request.
    let guesses: Vec<_> = (100..200).map(|number| token(number, false)).collect();
    let results = join_all(guesses.iter().map(|token| server.login(token))).await;
    let unasked = results
        .iter()
        .filter(|result| matches!(result, Err(LoginError::TooManyFailures)))
        .count();
    assert_eq!(
        results.len() - unasked,
        server.asked.load(Ordering::SeqCst) - failing
    );
    assert!(unasked > 85, "{unasked}");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_api_server_does_not_delay_later_logins() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .expect("a port");
    let server = ApiServer::at(listener.local_addr().expect("an address"));
    let begin = Instant::now();
    for number in 0..50 {
        let gone = timeout(
            Duration::from_millis(10),
            server.login(&token(number, true)),
        )
        .await;
        assert!(gone.is_err(), "{gone:?}");
    }
    // The cache keeps the result, so that further logins get it immediately.
    let refused = server.login(&token(0, true)).await;
    assert!(
        matches!(
            refused,
            Err(LoginError::Review(ReviewError::Unavailable(_)))
        ),
        "{refused:?}"
    );
    assert!(begin.elapsed() < Duration::from_millis(warren_session::limits::HANDSHAKE_MILLIS));
    let told = Instant::now();
    assert!(server.login(&token(0, true)).await.is_err());
    assert_eq!(told, Instant::now());
    assert!(server.is_free());
    assert!(REVIEW_TIMEOUT < REVIEW_QUEUE_TIMEOUT);
    assert!(
        TcpListener::bind(server.address).await.is_err(),
        "somebody is there and says nothing"
    );
}

#[tokio::test(start_paused = true)]
async fn rejected_token_is_revoked_and_an_outage_revokes_none() {
    let server = ApiServer::at((Ipv4Addr::LOCALHOST, 1).into());
    let said = |result: Result<Arc<str>, ReviewError>| {
        let review = Review {
            result,
            valid_until: Instant::now() + Duration::from_secs(7_200),
        };
        let answer = CachedReview(watch::channel(Some(review)).1);
        server.reviews.cache().put(digest(b"token"), answer);
    };
    for outcome in [
        Ok(Arc::from(BILLING)),
        Err(ReviewError::Unavailable("down".into())),
    ] {
        said(outcome);
        let revoked = timeout(
            Duration::from_secs(3_600),
            server.reviews.wait_until_rejected(b"token"),
        )
        .await;
        assert!(revoked.is_err(), "it is not");
    }
    said(Err(ReviewError::Unauthenticated));
    let begin = Instant::now();
    server.reviews.wait_until_rejected(b"token").await;
    assert!((REVIEW_LIFETIME..=REVIEW_INTERVAL).contains(&begin.elapsed()));
}

#[test]
fn repeated_reviews_are_spread_over_time() {
    let mut pauses: Vec<_> = (0..1_000).map(|_| first_pause(random())).collect();
    pauses.sort();
    assert!(
        pauses[0] >= REVIEW_LIFETIME && pauses[999] < REVIEW_INTERVAL,
        "{pauses:?}"
    );
    // The delays are spread over every tenth of the range.
    let tenth = (REVIEW_INTERVAL - REVIEW_LIFETIME) / 10;
    for number in 0..10 {
        let begin = REVIEW_LIFETIME + tenth * number;
        assert!(
            pauses
                .iter()
                .any(|pause| (begin..begin + tenth).contains(pause)),
            "none in {begin:?}"
        );
    }
}

#[tokio::test]
async fn repeated_reviews_leave_permits_for_logins() {
    // The server only responds once the re-reviews and the login are all in flight.
    let server = ApiServer::answering(REPEATED_REVIEWS_AT_ONCE + 1).await;
    let tokens: Vec<_> = (0..REVIEWS_AT_ONCE + REPEATED_REVIEWS_AT_ONCE)
        .map(|number| token(number, true))
        .collect();
    let again = join_all(
        tokens
            .iter()
            .map(|token| server.reviews.review_again(token.as_bytes())),
    );
    let login = token(1_000, true);
    tokio::select! {
        _ = again => panic!("the server waits for the login"),
        login = server.login(&login) => assert_eq!(&*login.expect("it is valid"), BILLING),
    }
}

#[tokio::test]
async fn failing_reviews_are_a_problem_that_ends_without_a_further_login() {
    let server = ApiServer::answering(1).await;
    let own_token = server.directory.path().join("token");
    std::fs::remove_file(&own_token).expect("removed");
    let mut problems = server.reviews.problems.subscribe();
    let mut wait_for_problem = async |expected: bool| {
        let changed =
            problems.wait_for(|all| all.contains_key(&ProblemKind::TokenReviewFailed) == expected);
        timeout(12 * REVIEW_PROBE_INTERVAL, changed).await.is_ok()
    };
    assert!(server.login(&token(0, true)).await.is_err());
    assert!(wait_for_problem(true).await);
    std::fs::write(&own_token, "our-own").expect("written");
    assert!(wait_for_problem(false).await);
}
