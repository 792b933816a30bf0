//! The management HTTP API under `/api`, with RabbitMQ's paths, fields and status codes, and the management UI that uses it.
//!
//! Each kind of object has a file with its routes and handlers, and `routes` lists them all. `Dispatcher` authenticates
//! a request and checks its limits. Handlers read from a snapshot of the topology, or ask the metadata task for a change in
//! the caller's name, so AMQP and HTTP have the same access rules.

mod backup;
mod bindings;
mod caller;
mod cluster;
mod connections;
mod dead_letters;
mod definitions;
mod diagnosed_queues;
mod diagnosis;
mod dispatch;
mod drains;
mod exchanges;
mod figures;
mod form;
mod handles;
mod health;
mod history;
mod json;
mod listing;
mod members;
mod memory;
mod messages;
mod migration;
mod missing_definitions;
mod moves;
mod nodes;
mod openapi;
mod overview;
mod parameters;
mod peek;
mod permissions;
mod policies;
mod problems;
mod queue_restore;
mod queue_restore_report;
mod queues;
mod request;
mod request_body;
mod response;
mod route_types;
mod scaling;
pub(crate) mod scaling_report;
mod set_aside;
mod shovels;
mod statistics_json;
#[cfg(test)]
mod tests;
mod topology;
mod ui;
mod user_and_vhost_limits;
mod users;
mod vhosts;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Uri};
use axum::response::{IntoResponse, Redirect};
use axum::routing::on;
use tower::Service;
use warren_config::ManagementConfig;

use dispatch::Dispatcher;
use response::ApiError;
use route_types::Route;

pub(crate) use handles::ApiHandles;
pub use set_aside::export_set_aside;

/// Returns all routes.
fn routes() -> impl Iterator<Item = &'static Route> {
    let all: &[&'static [Route]] = &[
        cluster::ROUTES,
        members::ROUTES,
        problems::ROUTES,
        backup::ROUTES,
        queue_restore::ROUTES,
        vhosts::ROUTES,
        users::ROUTES,
        permissions::ROUTES,
        exchanges::ROUTES,
        queues::ROUTES,
        diagnosed_queues::ROUTES,
        bindings::ROUTES,
        messages::ROUTES,
        peek::ROUTES,
        dead_letters::ROUTES,
        moves::ROUTES,
        policies::ROUTES,
        parameters::ROUTES,
        shovels::ROUTES,
        migration::ROUTES,
        user_and_vhost_limits::ROUTES,
        nodes::ROUTES,
        overview::ROUTES,
        history::ROUTES,
        connections::ROUTES,
        figures::ROUTES,
        drains::ROUTES,
        scaling::ROUTES,
        topology::ROUTES,
        health::ROUTES,
        definitions::ROUTES,
        openapi::ROUTES,
    ];
    all.iter().copied().flatten()
}

/// Returns the router of the API and the management UI.
pub(crate) fn router(handles: Arc<ApiHandles>, config: &ManagementConfig) -> Router {
    let page = ui::router(&handles);
    let dispatcher = Arc::new(Dispatcher::new(handles, config.requests_per_second));
    let routes = router_by_path(&dispatcher).merge(page);
    let prefix: Arc<str> = config.normalized_prefix().into();
    Router::new().fallback(async move |mut request: Request<Body>| {
        // The page has relative links, which need the slash.
        if request.uri().path() == &*prefix && !prefix.is_empty() {
            return Ok(Redirect::temporary(&format!("{prefix}/")).into_response());
        }
        normalize_path(request.uri_mut(), &prefix);
        routes.clone().call(request).await
    })
}

fn router_by_path(dispatcher: &Arc<Dispatcher>) -> Router {
    let mut router = Router::new();
    for route in routes() {
        let dispatcher = Arc::clone(dispatcher);
        let serve = async move |request| dispatcher.serve(route, request).await;
        router = router.route(route.path, on(route.method.filter(), serve));
    }
    router.fallback(async || ApiError::not_found())
}

/// Removes `prefix` from the path, and slashes at its end, which some clients add.
///
/// Paths without the prefix work too, because the broker's own commands and the operator use them.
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
