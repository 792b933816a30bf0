//! Routes of the metrics port: Kubernetes' probes and Prometheus' metrics.

mod capacity;
mod clients;
mod cluster;
mod families;
pub(crate) mod follower_probes;
mod node;
mod pages;
mod probes;
mod queues;
mod selection;
mod streamed_page;
mod vhosts;

use std::net::Ipv4Addr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, FromRequestParts, RawQuery, State};
use axum::http::header::WWW_AUTHENTICATE;
use axum::http::request::Parts;
use axum::http::{self, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use parking_lot::Mutex;
use tower::ServiceExt;
use tracing::error;
use warren_auth::{Authenticator, LoginError, MetricsAccess, MetricsToken};
use warren_budget::Class;
use warren_cluster::ClusterHandle;
use warren_engine::connections::Connections;
use warren_engine::mailbox::stopping::Stopping;
use warren_engine::overload::vhost_quotas::VhostQuotas;
use warren_engine::statistics::Statistics;
use warren_net::http::{query_pairs, server};
use warren_resources::alarms::Alarms;
use warren_telemetry::metrics::Metrics;
use warren_topology::Topology;

use crate::metrics_server::selection::Selection;
use crate::metrics_server::streamed_page::CachedPage;

/// The content type of Prometheus' text format.
pub const TEXT: [(http::HeaderName, &str); 1] = [(
    http::header::CONTENT_TYPE,
    "text/plain; version=0.0.4; charset=utf-8",
)];

/// The parts of the node that probes and metrics read.
pub(crate) struct MonitoringHandles {
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) statistics: Arc<Statistics>,
    pub(crate) metrics: Metrics,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) quotas: Arc<VhostQuotas>,
    pub(crate) cluster: ClusterHandle,
    pub(crate) stopping: Stopping,
    pub(crate) metrics_token: MetricsToken,
    /// The setting `metrics.per_object`.
    pub(crate) per_object: bool,
    /// Logs refused tokens.
    pub(crate) authentication: Arc<Authenticator>,
}

/// Per-virtual-host metrics, for users who aren't allowed to read all metrics.
pub struct VhostMetrics(pub(crate) Arc<MonitoringHandles>);

impl VhostMetrics {
    /// Returns the page with the queues and limits of a virtual host. It holds `permit` until the client has read it.
    pub fn page(&self, vhost: &str, permit: impl Send + 'static) -> Body {
        pages::objects(Arc::clone(&self.0), Selection::of_vhost(vhost), permit)
    }
}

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
pub(crate) fn router(handles: Arc<MonitoringHandles>) -> Router {
    let router = Router::new()
        .route("/startupz", get(probes::startupz))
        .route("/readyz", get(probes::readyz))
        .route("/livez", get(probes::livez))
        .route("/metrics", get(metrics))
        .route("/metrics/per-object", get(metrics_per_object))
        .route("/metrics/detailed", get(metrics_detailed))
        .layer(Extension(CachedPages::default()))
        .with_state(handles);
    // No handler reads a request body.
    server::limit_bodies(router, 0)
}

/// The page `/metrics` for each [`MetricsAccess`].
#[derive(Clone, Default)]
struct CachedPages {
    totals: CachedPage,
    all: CachedPage,
}

/// Extracts what a request's token may see.
struct Access(MetricsAccess);

impl FromRequestParts<Arc<MonitoringHandles>> for Access {
    type Rejection = Response;

    async fn from_request_parts(
        parts: &mut Parts,
        handles: &Arc<MonitoringHandles>,
    ) -> Result<Self, Response> {
        let client = parts.extensions.get::<ConnectInfo<server::ClientAddress>>();
        let peer = client.map_or_else(
            || Ipv4Addr::UNSPECIFIED.into(),
            |client| client.address.ip(),
        );
        match handles.metrics_token.access(&parts.headers, peer).await {
            Ok(access) => Ok(Self(access)),
            Err(LoginError::Secret { .. }) => {
                Err(unavailable("the broker cannot read metrics.token_file\n"))
            }
            Err(reason) => {
                handles.authentication.log_refused_scrape(&reason, peer);
                Err(unauthorized())
            }
        }
    }
}

/// Responds with the totals, unless `metrics.per_object` is set.
async fn metrics(
    State(handles): State<Arc<MonitoringHandles>>,
    Extension(cached): Extension<CachedPages>,
    Access(access): Access,
) -> Response {
    let cached = match access {
        MetricsAccess::Totals => cached.totals,
        MetricsAccess::All if handles.per_object => {
            return objects(handles, access, Selection::all());
        }
        MetricsAccess::All => cached.all,
    };
    page_response(cached.page(pages::aggregated(&handles, access)).await)
}

/// Responds with a page of metrics.
pub fn page_response(page: Result<Bytes, prometheus::Error>) -> Response {
    match page {
        Ok(text) => (TEXT, text).into_response(),
        Err(error) => {
            error!(%error, "cannot write the metrics page");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Responds with a sample for each object.
async fn metrics_per_object(
    State(handles): State<Arc<MonitoringHandles>>,
    Access(access): Access,
) -> Response {
    objects(handles, access, Selection::all())
}

/// Responds with a sample for each selected object.
async fn metrics_detailed(
    State(handles): State<Arc<MonitoringHandles>>,
    RawQuery(query): RawQuery,
    Access(access): Access,
) -> Response {
    match Selection::from_query(query_pairs(query.as_deref().unwrap_or_default())) {
        Ok(selection) => objects(handles, access, selection),
        Err(error) => (StatusCode::BAD_REQUEST, format!("queue: {error}\n")).into_response(),
    }
}

fn objects(
    handles: Arc<MonitoringHandles>,
    access: MetricsAccess,
    selection: Selection,
) -> Response {
    if access != MetricsAccess::All {
        return unauthorized();
    }
    let Ok(permit) = Arc::clone(&handles.metrics.scrapes).try_acquire_owned() else {
        return unavailable("too many metrics requests at once; try again later\n");
    };
    let bytes = handles.connections.object_bytes();
    let Some(memory) = handles.alarms.budget.try_charge(Class::Tasks, bytes) else {
        return unavailable("not enough memory to report per-object metrics; try again later\n");
    };
    (TEXT, pages::objects(handles, selection, (permit, memory))).into_response()
}

fn unauthorized() -> Response {
    let reason = "the bearer token is missing or wrong; send the one in metrics.token_file\n";
    let challenge = [(WWW_AUTHENTICATE, "Bearer")];
    (StatusCode::UNAUTHORIZED, challenge, reason).into_response()
}

fn unavailable(reason: &'static str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, reason).into_response()
}
