//! Routes of the metrics port: Kubernetes' probes and Prometheus' metrics.

use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{FromRequestParts, RawQuery, State};
use axum::http::header::WWW_AUTHENTICATE;
use axum::http::request::Parts;
use axum::http::{Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router, http};
use tower::ServiceExt;
use tracing::error;

use crate::authentication::{LoginError, MetricsAccess};
use crate::network::http::{query_pairs, server};
use crate::node::Shared;
use crate::observability::metrics::pages;
use crate::observability::metrics::selection::Selection;
use crate::observability::metrics::streamed_page::CachedPage;
use crate::observability::probes;
use crate::sync::Mutex;

/// The content type of Prometheus' text format.
pub(crate) const TEXT: [(http::HeaderName, &str); 1] = [(
    http::header::CONTENT_TYPE,
    "text/plain; version=0.0.4; charset=utf-8",
)];

/// The router of the metrics port. It changes when a follower becomes the leader.
#[derive(Clone)]
pub(crate) struct MetricsRouter(Arc<Mutex<Router>>);

impl MetricsRouter {
    pub(crate) fn new(router: Router) -> Self {
        Self(Arc::new(Mutex::new(router)))
    }

    /// Handles all later requests with another router.
    pub(crate) fn replace(&self, router: Router) {
        *self.0.lock() = router;
    }

    /// Returns a router that passes each request to the current one.
    pub(crate) fn current(&self) -> Router {
        let routers = Arc::clone(&self.0);
        Router::new().fallback(move |request: Request<Body>| {
            let router = routers.lock().clone();
            router.oneshot(request)
        })
    }
}

/// Returns the router of the metrics port.
pub(crate) fn router(shared: Arc<Shared>) -> Router {
    let router = Router::new()
        .route("/startupz", get(probes::startupz))
        .route("/readyz", get(probes::readyz))
        .route("/livez", get(probes::livez))
        .route("/metrics", get(metrics))
        .route("/metrics/per-object", get(metrics_per_object))
        .route("/metrics/detailed", get(metrics_detailed))
        .layer(Extension(CachedPages::default()))
        .with_state(shared);
    // No handler reads a request body.
    server::limit_bodies(router, 0)
}

/// The page `/metrics` for each [`MetricsAccess`].
#[derive(Clone, Default)]
struct CachedPages {
    totals: CachedPage,
    all: CachedPage,
}

impl FromRequestParts<Arc<Shared>> for MetricsAccess {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, shared: &Arc<Shared>) -> Result<Self, Response> {
        match shared.metrics_token.access(&parts.headers).await {
            Ok(access) => Ok(access),
            Err(LoginError::Secret { .. }) => Err(unavailable(
                "the broker cannot read the file of metrics.token_file\n",
            )),
            Err(_) => Err(unauthorized()),
        }
    }
}

/// Responds with the totals.
async fn metrics(
    State(shared): State<Arc<Shared>>,
    Extension(cached): Extension<CachedPages>,
    access: MetricsAccess,
) -> Response {
    let cached = match access {
        MetricsAccess::Totals => cached.totals,
        MetricsAccess::All => cached.all,
    };
    page_response(cached.page(pages::aggregated(&shared, access)).await)
}

/// Responds with a page of metrics.
pub(crate) fn page_response(page: Result<Bytes, prometheus::Error>) -> Response {
    match page {
        Ok(text) => (TEXT, text).into_response(),
        Err(error) => {
            error!(%error, "cannot write the metrics page");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Responds with a sample for each object.
async fn metrics_per_object(State(shared): State<Arc<Shared>>, access: MetricsAccess) -> Response {
    objects(shared, access, Selection::all())
}

/// Responds with a sample for each selected object.
async fn metrics_detailed(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
    access: MetricsAccess,
) -> Response {
    match Selection::from_query(query_pairs(query.as_deref().unwrap_or_default())) {
        Ok(selection) => objects(shared, access, selection),
        Err(error) => (StatusCode::BAD_REQUEST, format!("queue: {error}\n")).into_response(),
    }
}

fn objects(shared: Arc<Shared>, access: MetricsAccess, selection: Selection) -> Response {
    if access != MetricsAccess::All {
        return unauthorized();
    }
    let Ok(permit) = Arc::clone(&shared.metrics.scrapes).try_acquire_owned() else {
        return unavailable("too many metrics requests at once; try again later\n");
    };
    let alarms = &shared.alarms;
    let Some(memory) = alarms.try_reserve_response(alarms.client_bytes()) else {
        return unavailable("too little memory for the metrics of all objects; try again later\n");
    };
    (TEXT, pages::objects(shared, selection, (permit, memory))).into_response()
}

fn unauthorized() -> Response {
    let reason = "the bearer token is missing or wrong; send the one in metrics.token_file\n";
    let challenge = [(WWW_AUTHENTICATE, "Bearer")];
    (StatusCode::UNAUTHORIZED, challenge, reason).into_response()
}

fn unavailable(reason: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
}
