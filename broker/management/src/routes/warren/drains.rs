//! Drains stop new deliveries to the consumers of a pod or address, so that the pod can be deleted without causing
//! redeliveries.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::json;
use warren_contract::drains::{Drain, DrainProgress, DrainRequest, PATH, SelectedQueues};
use warren_net::client_id::ClientId;
use warren_topology::{QueueNames, QueueSelector};

use crate::limits::{DRAIN_SECONDS, SELECTOR_BYTES, STATISTICS_QUEUES};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        PATH,
        Access::Administrator,
        ResponseSize::List,
        "List the pods and addresses being drained.",
        Sync(list),
    ),
    put(
        "/api/warren/drains/{client}",
        Access::Administrator,
        "Drain a client, identified by pod UID or IP address: stop deliveries to its consumers for the given \
         `seconds`. `queues` selects the queues; the default is all but exclusive and auto-delete queues. The \
         response reports the client's `unacked` messages from those queues and its number of `connections`. \
         `renewed` is true if the client was already being drained. `node_started_ms` changes after a restart or \
         leader change.",
        Async(|request| Box::pin(begin(request))),
    ),
    delete(
        "/api/warren/drains/{client}",
        Access::Administrator,
        "End a drain and resume deliveries to the client's consumers.",
        Sync(end),
    ),
];

/// Validates and sorts the selectors, so that repeating a request renews the same drain.
fn selectors(queues: Vec<SelectedQueues>) -> Result<Vec<QueueSelector>, ApiError> {
    if queues.is_empty() || queues.len() > STATISTICS_QUEUES {
        return Err(ApiError::bad_request(format!(
            "queues must have 1 to {STATISTICS_QUEUES} items, but has {}; omit it to drain all queues except temporary ones",
            queues.len()
        )));
    }
    let mut selectors = BTreeSet::new();
    for (index, queue) in queues.into_iter().enumerate() {
        let fits = |text: &str| text.len() <= SELECTOR_BYTES && queue.vhost.len() <= SELECTOR_BYTES;
        let names = match (queue.name, queue.pattern) {
            (Some(name), None) if fits(&name) => QueueNames::Name(name),
            (None, Some(pattern)) if fits(&pattern) => QueueNames::Pattern(pattern),
            _ => {
                return Err(ApiError::bad_request(format!(
                    "queues[{index}] must have a vhost, and either a name or a pattern, each of at most {SELECTOR_BYTES} bytes"
                )));
            }
        };
        selectors.insert(QueueSelector {
            vhost: queue.vhost,
            names,
        });
    }
    Ok(selectors.into_iter().collect())
}

fn client(request: &ApiRequest) -> Result<ClientId, ApiError> {
    let text = request.parameter("client");
    ClientId::parse(text).ok_or_else(|| {
        ApiError::bad_request(format!(
            "{text} is neither an IP address (such as 10.0.0.7) nor a pod UID"
        ))
    })
}

fn list(request: &ApiRequest) -> ApiResult {
    request.sorted(
        request
            .handles
            .drains
            .all()
            .into_iter()
            .map(|(client, left)| {
                json!(Drain {
                    client: client.to_string(),
                    seconds: left.as_secs_f64().ceil()
                })
            })
            .collect(),
    )
}

async fn begin(request: ApiRequest) -> ApiResult {
    let client = client(&request)?;
    let DrainRequest { seconds, queues } = request.json()?;
    let selectors = queues.map(selectors).transpose()?;
    if !DRAIN_SECONDS.contains(&seconds) {
        let least = DRAIN_SECONDS.start();
        let most = DRAIN_SECONDS.end();
        return Err(ApiError::bad_request(format!(
            "seconds must be from {least} to {most}"
        )));
    }
    let is_renewed = request.handles.drains.contains(&client);
    let unacked = request
        .handles
        .drains
        .begin(&client, selectors, Duration::from_secs(seconds))
        .await
        .map_err(|error| {
            ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "busy", error.to_string())
        })?;
    // During shutdown or a leadership transfer the connections are already closed, so `unacked` would read 0 while jobs
    // are still running.
    if request.handles.stopping.is_set() {
        return Err(ApiError::stopping());
    }
    let connections = request.handles.connections.of_client(&client).len();
    Ok(ApiResponse::Json(json!(DrainProgress {
        client: client.to_string(),
        seconds,
        renewed: is_renewed,
        unacked,
        connections,
        node_started_ms: request.handles.clock.started_ms(),
    })))
}

fn end(request: &ApiRequest) -> ApiResult {
    let client = client(request)?;
    if request.handles.drains.end(&client) {
        Ok(ApiResponse::Done)
    } else {
        Err(ApiError::not_found())
    }
}
