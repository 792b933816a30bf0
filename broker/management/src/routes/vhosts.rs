//! Virtual hosts.

use std::collections::HashMap;
use std::sync::Arc;

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_contract::node;
use warren_engine::statistics::QueueNames;
use warren_json::fields;
use warren_json::tables::texts;
use warren_queue::QueueFilter;
use warren_topology::{Administration, Topology, Vhost};

use super::overview;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, post, put};
use crate::statistics_json::{Count, Fields};
use crate::vhost_warnings::warnings;

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/vhosts",
        Access::Management,
        ResponseSize::List,
        "List the virtual hosts visible to the caller.",
        Async(|request| Box::pin(list(request))),
    ),
    get(
        "/api/vhosts/{vhost}",
        Access::Administrator,
        ResponseSize::Object,
        "Get a virtual host.",
        Async(|request| Box::pin(one(request))),
    ),
    put(
        "/api/vhosts/{vhost}",
        Access::Administrator,
        "Create or update a virtual host. With `store_guest=true`, the built-in `guest` first becomes an ordinary user.",
        Async(|request| Box::pin(make(request))),
    ),
    delete(
        "/api/vhosts/{vhost}",
        Access::Administrator,
        "Delete a virtual host and everything in it. With `if-empty=true`, fails if it has queues or delayed exchanges.",
        Async(|request| Box::pin(remove(request))),
    ),
    post(
        "/api/vhosts/{vhost}/deletion/protection",
        Access::Administrator,
        "Protect a virtual host from deletion.",
        Async(|request| Box::pin(protect(request))),
    ),
    delete(
        "/api/vhosts/{vhost}/deletion/protection",
        Access::Administrator,
        "Turn off deletion protection.",
        Async(|request| Box::pin(unprotect(request))),
    ),
    post(
        "/api/vhosts/{vhost}/start/{node}",
        Access::Administrator,
        "Has no effect: virtual hosts are always running.",
        Sync(start),
    ),
];

async fn list(request: ApiRequest) -> ApiResult {
    // Monitoring users see all virtual hosts, but not their objects.
    let shown = request
        .topology
        .vhosts()
        .filter(|vhost| {
            request.caller.is_monitor() || request.caller.sees(&request.topology, vhost.name())
        })
        .collect();
    request.paginated(with_totals(&request, shown).await)
}

async fn one(request: ApiRequest) -> ApiResult {
    let shown = with_totals(&request, vec![request.vhost()?]).await;
    shown
        .into_iter()
        .next()
        .map(ApiResponse::Json)
        .ok_or_else(ApiError::not_found)
}

/// Converts virtual hosts to JSON with the totals of their queues.
async fn with_totals(request: &ApiRequest, vhosts: Vec<&Vhost>) -> Vec<Json> {
    let statistics = &request.handles.statistics;
    let undeliverable = statistics.undeliverable_dead_letters().await;
    if request.query.flag("disable_stats") {
        return vhosts
            .into_iter()
            .map(|vhost| Json::Object(to_json(request, vhost, &undeliverable)))
            .collect();
    }
    let mut by_vhost: HashMap<_, Vec<_>> = HashMap::new();
    for report in statistics
        .queues(&request.topology, &QueueFilter::default())
        .await
    {
        by_vhost
            .entry(Arc::clone(&report.record.vhost))
            .or_default()
            .push(report);
    }
    let exchanges = statistics.exchanges();
    let rates = statistics.rates();
    let shown = vhosts.into_iter().map(|vhost| {
        let mut out = to_json(request, vhost, &undeliverable);
        let own = exchanges
            .iter()
            .filter(|((of, _), _)| of == vhost.name())
            .map(|(_, report)| report);
        let mut published = Count::default();
        for report in own {
            published.total += report.counters.published_in;
            published.recent += report.sample.published_in;
        }
        let queues = by_vhost
            .get(vhost.name())
            .map(Vec::as_slice)
            .unwrap_or_default();
        overview::put_vhost(&mut out, queues, published, &rates);
        Json::Object(out)
    });
    shown.collect()
}

fn to_json(request: &ApiRequest, vhost: &Vhost, undeliverable: &QueueNames) -> Fields {
    let record = vhost.record();
    let quota = request.handles.quotas.get(vhost.name());
    let kind = request.topology.default_queue_type_of(vhost).name();
    let object = json!({
        "name": &*record.name,
        "description": &*record.description,
        "tags": texts(&record.tags),
        "default_queue_type": kind,
        "protected_from_deletion": record.protected,
        "metadata": metadata(&request.topology, vhost),
        "tracing": false,
        "cluster_state": {node::name(): "running"},
        "topology_memory": vhost.memory_bytes(),
        "publishers_blocked": quota.is_some_and(|quota| quota.alarm().is_some()),
        "dropped_copies": request.handles.quotas.dropped.of(vhost.name()).copies.count,
        "migration": warren_migration::role(&request.topology, vhost),
        "warnings": warnings(vhost, &request.handles, undeliverable),
    });
    object.as_object().cloned().unwrap_or_default()
}

/// Returns a virtual host's metadata. `protected_from_deletion` is omitted when false.
pub(super) fn metadata(topology: &Topology, vhost: &Vhost) -> Json {
    let record = vhost.record();
    let mut metadata = json!({
        "description": &*record.description,
        "tags": texts(&record.tags),
        "default_queue_type": topology.default_queue_type_of(vhost).name(),
    });
    if record.protected {
        metadata["protected_from_deletion"] = true.into();
    }
    metadata
}

/// The body of `PUT /api/vhosts/{vhost}`. Like RabbitMQ, we ignore `protected_from_deletion`, which has its own
/// endpoint.
#[derive(Deserialize)]
struct Body {
    #[serde(default)]
    description: String,
    #[serde(default, deserialize_with = "fields::tags")]
    tags: Vec<String>,
    // The name of the field in RabbitMQ 3.11.
    #[serde(alias = "defaultqueuetype")]
    default_queue_type: Option<String>,
    #[serde(default, deserialize_with = "fields::flag")]
    tracing: bool,
}

async fn make(mut request: ApiRequest) -> ApiResult {
    let Body {
        description,
        tags,
        default_queue_type,
        tracing,
    } = request.json()?;
    if tracing {
        return Err(ApiError::bad_request(
            "Warren does not support message tracing; remove `tracing` or set it to false",
        ));
    }
    // The built-in user can access every virtual host. Storing it first keeps it out of the new one.
    if request.query.flag("store_guest") {
        request.store_built_in_user().await?;
    }
    let name = request.parameter("vhost");
    let is_new = request.topology.vhost(name).is_none();
    let default_queue_type = default_queue_type.filter(|kind| kind != "undefined");
    request
        .administer(
            name,
            Administration::PutVhost {
                description,
                tags,
                default_queue_type,
            },
        )
        .await?;
    if is_new && matches!(request.caller.identity, warren_topology::Identity::User(_)) {
        // As in RabbitMQ, the creator of a virtual host gets all permissions there.
        let user = request.caller.identity.name().to_string();
        let all = || String::from(".*");
        let asked = Administration::SetPermissions {
            user,
            configure: all(),
            write: all(),
            read: all(),
        };
        request.administer(name, asked).await?;
    }
    Ok(ApiResponse::put(is_new))
}

async fn remove(request: ApiRequest) -> ApiResult {
    let vhost = request.vhost()?;
    let if_empty = request.query.flag("if-empty");
    let deleted = request
        .administer(vhost.name(), Administration::DeleteVhost { if_empty })
        .await;
    // RabbitMQ responds with 412 for a protected virtual host.
    deleted.map_err(|failure| match vhost.record().protected {
        true => ApiError::new(
            StatusCode::PRECONDITION_FAILED,
            "precondition_failed",
            failure.reason,
        ),
        false => failure,
    })?;
    Ok(ApiResponse::Done)
}

async fn protect(request: ApiRequest) -> ApiResult {
    let name = request.parameter("vhost");
    let name = request.vhost().map_err(|_| {
        ApiError::missing(format!(
            "Cannot enable deletion protection of virtual host '{name}' because it does not exist"
        ))
    })?.name();
    request
        .administer(name, Administration::ProtectVhost { protected: true })
        .await?;
    Ok(ApiResponse::Done)
}

async fn unprotect(request: ApiRequest) -> ApiResult {
    let name = request.vhost()?.name();
    request
        .administer(name, Administration::ProtectVhost { protected: false })
        .await?;
    Ok(ApiResponse::Done)
}

fn start(request: &ApiRequest) -> ApiResult {
    request.vhost()?;
    if request.parameter("node") != node::name() {
        Err(ApiError::not_found())
    } else {
        Ok(ApiResponse::Done)
    }
}
