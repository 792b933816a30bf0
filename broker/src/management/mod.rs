//! The management HTTP API under `/api`, with RabbitMQ's paths, fields and status codes, and the web page that uses it.
//!
//! Each kind of object has a file with its routes and handlers, and [`routes`] lists them all. [`Dispatcher`] authenticates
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
mod health;
mod history;
mod json;
mod listing;
mod members;
mod messages;
mod migration;
mod moves;
mod nodes;
mod openapi;
mod overview;
mod page;
mod page_login;
mod parameters;
mod peek;
mod permissions;
mod policies;
mod problems;
mod queues;
mod request;
mod request_body;
mod response;
mod route;
mod scaling;
mod shovels;
mod statistics_json;
#[cfg(test)]
mod tests;
mod topology;
mod user_and_vhost_limits;
mod users;
mod vhosts;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Uri};
use axum::routing::on;
use tower::Service;

use crate::node::Shared;
pub(crate) use cluster::cluster_name;
use dispatch::Dispatcher;
use response::ApiError;
use route::Route;

/// Returns all routes.
fn routes() -> impl Iterator<Item = &'static Route> {
    let all: &[&'static [Route]] = &[
        cluster::ROUTES,
        members::ROUTES,
        problems::ROUTES,
        backup::ROUTES,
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

/// Returns the router of the API. `requests_per_second` is the limit of each user; 0 is unlimited.
pub(crate) fn router(shared: Arc<Shared>, requests_per_second: u32) -> Router {
    let page = page::router(&shared);
    let dispatcher = Arc::new(Dispatcher::new(shared, requests_per_second));
    let routes = router_by_path(&dispatcher).merge(page);
    Router::new().fallback(move |mut request: Request<Body>| {
        let mut routes = routes.clone();
        async move {
            trim_slashes(request.uri_mut());
            routes.call(request).await
        }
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

/// Removes slashes at the end of the path, which some clients add.
fn trim_slashes(uri: &mut Uri) {
    let trimmed = uri.path().trim_end_matches('/');
    if trimmed.len() == uri.path().len() || trimmed.is_empty() {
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
