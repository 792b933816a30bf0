//! HTTP endpoints of the operator: `/livez`, `/readyz` and `/metrics`.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use tokio::net::TcpListener;
use tracing::warn;

use crate::metrics::Metrics;
use crate::platform::{Shutdown, server};

/// Liveness threshold. Every MessageQueue is reconciled at least every five minutes, even if the API server is down.
const RECONCILE_GAP_MAX: Duration = Duration::from_secs(600);

/// Value of [`Health::unsynced`] until an election has decided which operator is the leader.
const UNKNOWN: usize = usize::MAX;

/// State that the endpoints report.
#[derive(Clone)]
pub(super) struct Health {
    metrics: Arc<Metrics>,
    /// File with the bearer token that unlocks the metrics of tenants.
    token_file: Option<PathBuf>,
    /// Number of controllers whose caches haven't synced yet, or [`UNKNOWN`].
    unsynced: Arc<AtomicUsize>,
    /// True until the API server trusts the certificate of this pod's webhook.
    awaits_webhook: Arc<AtomicBool>,
}

impl Health {
    /// Starts out not ready, until the leader is known.
    pub(super) fn new(metrics: Arc<Metrics>, token_file: Option<PathBuf>) -> Self {
        Self {
            metrics,
            token_file,
            unsynced: Arc::new(AtomicUsize::new(UNKNOWN)),
            awaits_webhook: Arc::default(),
        }
    }

    /// Records that this operator is the leader. It is ready after `controllers` calls of
    /// [`Self::controller_synced`].
    pub(super) fn set_leader(&self, controllers: usize) {
        self.metrics.leader.set(1);
        self.unsynced.store(controllers, Ordering::Relaxed);
    }

    /// Records that another operator is the leader. This operator is ready to take over.
    pub(super) fn set_standby(&self) {
        self.metrics.set_standby();
        self.unsynced.store(0, Ordering::Relaxed);
    }

    /// Records that one controller's caches have synced.
    pub(super) fn controller_synced(&self) {
        self.unsynced.fetch_sub(1, Ordering::Relaxed);
    }

    /// Keeps this pod out of the webhook's Service until it can answer there.
    pub(super) fn set_awaits_webhook(&self, awaits: bool) {
        self.awaits_webhook.store(awaits, Ordering::Relaxed);
    }

    /// Serves the endpoints until `shutdown`.
    pub(super) async fn serve(self, listener: TcpListener, shutdown: Shutdown) {
        server::serve(listener, self.router(), || None, shutdown).await;
    }

    /// Returns whether a request has the metrics token. The file is read each time, because the kubelet fills it late.
    fn has_token(&self, headers: &HeaderMap) -> bool {
        let (Some(file), Some(given)) = (&self.token_file, headers.get(header::AUTHORIZATION))
        else {
            return false;
        };
        let token = std::fs::read_to_string(file).unwrap_or_default();
        let expected = format!("Bearer {}", token.trim());
        !token.trim().is_empty()
            && verify_slices_are_equal(given.as_bytes(), expected.as_bytes()).is_ok()
    }

    fn router(self) -> Router {
        Router::new()
            .route("/livez", get(livez))
            .route("/readyz", get(readyz))
            .route("/metrics", get(metrics))
            .with_state(self)
    }
}

/// Fails if reconciles no longer finish. The kubelet then restarts the operator, which would
/// otherwise remain the leader.
async fn livez(State(health): State<Health>) -> Response {
    if health.metrics.time_since_reconcile() < RECONCILE_GAP_MAX {
        "ok".into_response()
    } else {
        unavailable("no reconcile has finished for ten minutes")
    }
}

async fn readyz(State(health): State<Health>) -> Response {
    if health.awaits_webhook.load(Ordering::Relaxed) {
        return unavailable("the webhook certificate has not been published yet");
    }
    match health.unsynced.load(Ordering::Relaxed) {
        0 => "ok".into_response(),
        UNKNOWN => unavailable("the operator has not reached the API server yet"),
        _ => unavailable("the watches have not listed all existing objects yet"),
    }
}

fn unavailable(reason: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
}

async fn metrics(State(health): State<Health>, headers: HeaderMap) -> Response {
    match health.metrics.encode(health.has_token(&headers)) {
        Ok(text) => ([(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)], text).into_response(),
        Err(error) => {
            warn!(%error, "failed to encode the metrics");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpStream;
    use tower::ServiceExt;

    use super::*;
    use crate::platform::server::CONNECTIONS_MAX;
    use axum::body::Body;
    use axum::http::Request;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use warren_crds::names::MessageQueueKey;

    async fn status(health: &Health, path: &str) -> StatusCode {
        let request = Request::get(path).body(Body::empty()).unwrap();
        health
            .clone()
            .router()
            .oneshot(request)
            .await
            .unwrap()
            .status()
    }

    #[tokio::test]
    async fn the_operator_is_ready_once_every_controller_is_in_sync() {
        let health = Health::new(Arc::new(Metrics::new().unwrap()), None);
        assert_eq!(status(&health, "/livez").await, StatusCode::OK);
        assert_eq!(
            status(&health, "/readyz").await,
            StatusCode::SERVICE_UNAVAILABLE
        );
        health.set_leader(2);
        health.controller_synced();
        assert_eq!(
            status(&health, "/readyz").await,
            StatusCode::SERVICE_UNAVAILABLE
        );
        health.controller_synced();
        assert_eq!(status(&health, "/readyz").await, StatusCode::OK);
    }

    #[tokio::test]
    async fn an_operator_that_stands_by_is_ready() {
        let health = Health::new(Arc::new(Metrics::new().unwrap()), None);
        health.set_standby();
        assert_eq!(status(&health, "/readyz").await, StatusCode::OK);
        health.set_leader(1);
        assert_eq!(
            status(&health, "/readyz").await,
            StatusCode::SERVICE_UNAVAILABLE
        );
        assert_eq!(health.metrics.leader.get(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn an_operator_without_finished_reconciles_is_not_alive() {
        let health = Health::new(Arc::new(Metrics::new().unwrap()), None);
        tokio::time::advance(RECONCILE_GAP_MAX).await;
        assert_eq!(
            status(&health, "/livez").await,
            StatusCode::OK,
            "no reconcile was necessary"
        );
        health
            .metrics
            .record_reconcile(&MessageQueueKey::new("a", "b"), "error");
        tokio::time::advance(RECONCILE_GAP_MAX / 2).await;
        assert_eq!(status(&health, "/livez").await, StatusCode::OK);
        tokio::time::advance(RECONCILE_GAP_MAX / 2).await;
        assert_eq!(
            status(&health, "/livez").await,
            StatusCode::SERVICE_UNAVAILABLE
        );
        health.set_standby();
        assert_eq!(
            status(&health, "/livez").await,
            StatusCode::OK,
            "another one works"
        );
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_probes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let health = Health::new(Arc::new(Metrics::new().unwrap()), None);
        let server = tokio::spawn(health.serve(listener, std::future::pending().boxed().shared()));
        let mut silent = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        let mut probe = TcpStream::connect(address).await.unwrap();
        probe
            .write_all(b"GET /livez HTTP/1.1\r\nhost: x\r\n\r\n")
            .await
            .unwrap();
        let mut answer = String::new();
        probe.read_to_string(&mut answer).await.unwrap();
        assert!(
            answer.starts_with("HTTP/1.1 200 OK") && answer.ends_with("ok"),
            "{answer}"
        );
        assert_eq!(
            silent[0].read(&mut [0]).await.unwrap(),
            0,
            "the first one has made room"
        );
        server.abort();
    }

    #[tokio::test]
    async fn only_the_three_endpoints_are_served() {
        let health = Health::new(Arc::new(Metrics::new().unwrap()), None);
        assert_eq!(status(&health, "/metrics").await, StatusCode::OK);
        assert_eq!(status(&health, "/debug").await, StatusCode::NOT_FOUND);
    }
}
