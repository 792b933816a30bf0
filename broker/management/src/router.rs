//! Assembles the HTTP router: API routes, the UI, CORS and the path prefix.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Uri};
use axum::response::{IntoResponse, Redirect};
use axum::routing::on;
use tower::Service;
use tower_http::cors::{AllowHeaders, AllowMethods, AllowOrigin, CorsLayer};
use warren_config::ManagementConfig;

use crate::dispatch::Dispatcher;
use crate::handles::ApiHandles;
use crate::response::ApiError;
use crate::{routes, ui};

/// Returns the router of the API and the management UI.
pub(crate) fn router(handles: Arc<ApiHandles>, config: &ManagementConfig) -> Router {
    let page = ui::router(&handles);
    let dispatcher = Arc::new(Dispatcher::new(handles, config));
    let mut api = router_by_path(&dispatcher);
    if !config.cors_origins.is_empty() {
        api = api.layer(cors(config.clone()));
    }
    let routes = api.merge(page);
    let prefix: Arc<str> = config.normalized_prefix().into();
    Router::new().fallback(async move |mut request: Request<Body>| {
        // The UI uses relative links, which only resolve with a trailing slash.
        if request.uri().path() == &*prefix && !prefix.is_empty() {
            return Ok(Redirect::temporary(&format!("{prefix}/")).into_response());
        }
        normalize_path(request.uri_mut(), &prefix);
        routes.clone().call(request).await
    })
}

/// Answers preflight requests and lets the allowed origins read responses.
fn cors(config: ManagementConfig) -> CorsLayer {
    // With `*`, don't allow the browser's cached credentials: a page must supply the password itself.
    let is_public = config.allows_all_origins();
    CorsLayer::new()
        .allow_origin(AllowOrigin::predicate(move |origin, _| {
            config.allows_origin(origin.as_bytes())
        }))
        .allow_methods(AllowMethods::mirror_request())
        .allow_headers(AllowHeaders::mirror_request())
        .allow_credentials(!is_public)
}

fn router_by_path(dispatcher: &Arc<Dispatcher>) -> Router {
    let mut router = Router::new();
    for route in routes::all() {
        let dispatcher = Arc::clone(dispatcher);
        let serve = async move |request| dispatcher.serve(route, request).await;
        router = router.route(route.path, on(route.method.filter(), serve));
    }
    router.fallback(async || ApiError::not_found())
}

/// Strips `prefix` from the path, along with the trailing slashes that some clients add.
///
/// The prefix is optional, because our own CLI and the operator don't use it.
fn normalize_path(uri: &mut Uri, prefix: &str) {
    let below = uri.path().strip_prefix(prefix);
    let path = below.filter(|path| path.starts_with('/'));
    let trimmed = match path.unwrap_or_else(|| uri.path()).trim_end_matches('/') {
        "" => "/",
        trimmed => trimmed,
    };
    if trimmed == uri.path() {
        return;
    }
    let query = uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    if let Ok(path) = format!("{trimmed}{query}").parse() {
        *uri = path;
    }
}
