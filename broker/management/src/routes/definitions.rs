//! Export and import of definitions.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value as Json, json};
use tracing::{Instrument, warn};
use warren_contract::node::RABBITMQ_VERSION;
use warren_definitions::limits::DEFINITIONS_BYTES;
use warren_definitions::{Definition, Skipped};
use warren_json::tables::of_table;
use warren_node::cluster_name::cluster_name;
use warren_platform::blocking;
use warren_topology::{ExchangeRecord, QueueRecord, Topology, Vhost};

use super::{
    bindings, cluster_parameters, parameters, permissions, policies, queues, user_and_vhost_limits,
    users, vhosts,
};
use crate::form::uploaded_file;
use crate::limits::IMPORT_TIMEOUT;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, get, post};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/definitions",
        Access::Administrator,
        ResponseSize::Topology,
        "Export the cluster's definitions.",
        Sync(export),
    )
    .with_timeout(IMPORT_TIMEOUT),
    post(
        "/api/definitions",
        Access::Administrator,
        "Import definitions. Existing objects that aren't in the document are kept.",
        Async(|request| Box::pin(import(request))),
    )
    .with_timeout(IMPORT_TIMEOUT)
    .with_body_limit(DEFINITIONS_BYTES),
    get(
        "/api/definitions/{vhost}",
        Access::Administrator,
        ResponseSize::Topology,
        "Export a virtual host's definitions.",
        Sync(export_vhost),
    )
    .with_timeout(IMPORT_TIMEOUT),
    post(
        "/api/definitions/{vhost}",
        Access::Administrator,
        "Import definitions into a virtual host.",
        Async(|request| Box::pin(import(request))),
    )
    .with_timeout(IMPORT_TIMEOUT)
    .with_body_limit(DEFINITIONS_BYTES),
];

fn export(request: &ApiRequest) -> ApiResult {
    let topology = &request.topology;
    // Export the built-in guest, since a broker that loads definitions doesn't create it. Leave out a user defined in
    // the configuration.
    let is_exported = |user: &str| !request.handles.authentication.is_reserved(user);
    let mut users: Vec<_> = topology.users().map(|user| users::to_json(user)).collect();
    if let Some(name) = request.node_user()
        && is_exported(&name)
    {
        users.push(users::node_user_to_json(request, &name));
    }
    let mut document = json!({
        "rabbit_version": RABBITMQ_VERSION,
        "rabbitmq_version": RABBITMQ_VERSION,
        "product_name": cluster_parameters::PRODUCT_NAME,
        "product_version": cluster_parameters::PRODUCT_VERSION,
        "rabbitmq_definition_format": "cluster",
        "original_cluster_name": cluster_name(&request.topology),
        "explanation": "Definitions of a whole cluster",
        "users": users,
        "vhosts": topology.vhosts().map(|it| vhost(topology, it)).collect::<Json>(),
        "permissions": permissions::to_json_list(request, |user, _| is_exported(user)),
        "topic_permissions":
            topology.topic_permissions().map(|record| permissions::topic_to_json(record)).collect::<Json>(),
        "global_parameters": cluster_parameters::global_parameters(request),
    });
    for (key, list) in IN_VHOST {
        document[key] = with_vhost_names(request, list)?.into();
    }
    Ok(ApiResponse::Json(document))
}

fn export_vhost(request: &ApiRequest) -> ApiResult {
    let vhost = request.vhost()?;
    let mut document = json!({
        "rabbit_version": RABBITMQ_VERSION,
        "rabbitmq_version": RABBITMQ_VERSION,
        "product_name": cluster_parameters::PRODUCT_NAME,
        "product_version": cluster_parameters::PRODUCT_VERSION,
        "rabbitmq_definition_format": "single_virtual_host",
        "original_vhost_name": &**vhost.name(),
        "explanation": format!("Definitions of virtual host '{}'", vhost.name()),
        "description": &*vhost.record().description,
        "metadata": vhosts::metadata(&request.topology, vhost),
        "limits": user_and_vhost_limits::named(&vhost.record().limits),
    });
    for (key, list) in IN_VHOST {
        document[key] = list(request, vhost)?.into();
    }
    Ok(ApiResponse::Json(document))
}

/// Exports one kind of object from a virtual host.
type List = fn(&ApiRequest, &Vhost) -> Result<Vec<Json>, ApiError>;

/// The per-vhost sections of an export, by key.
const IN_VHOST: [(&str, List); 5] = [
    ("parameters", |request, vhost| {
        request
            .memory
            .collect(parameters::exported(vhost).into_iter())
    }),
    ("policies", |request, vhost| {
        let records = policies::records(vhost, false).into_iter();
        request.memory.collect(records.map(policy))
    }),
    ("queues", |request, vhost| {
        // Exclusive queues don't outlive their connection, so don't export them.
        let records = queues::records(vhost)
            .into_iter()
            .filter(|queue| queue.exclusive_owner.is_none());
        request.memory.collect(records.map(|record| queue(record)))
    }),
    ("exchanges", |request, vhost| {
        let mut records: Vec<_> = vhost
            .exchanges()
            .filter(|record| is_own(&record.name))
            .collect();
        records.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        request
            .memory
            .collect(records.into_iter().map(|record| exchange(record)))
    }),
    ("bindings", |request, vhost| {
        let all = bindings::explicit(vhost, &request.topology);
        let lasting = all.iter().filter(|of| lasts(of, vhost));
        request.memory.collect(lasting.map(binding))
    }),
];

/// Returns false for the predeclared exchanges that every virtual host has.
pub(super) fn is_own(exchange: &str) -> bool {
    !exchange.is_empty() && !exchange.starts_with("amq.")
}

/// Returns false for bindings of queues that are not exported.
fn lasts(binding: &bindings::BindingView, vhost: &Vhost) -> bool {
    let queue = vhost.queue(&binding.destination);
    !binding.to_queue || queue.is_some_and(|queue| queue.exclusive_owner.is_none())
}

pub(super) fn vhost(topology: &Topology, vhost: &Vhost) -> Json {
    json!({
        "name": &**vhost.name(),
        "limits": user_and_vhost_limits::named(&vhost.record().limits),
        "metadata": vhosts::metadata(topology, vhost),
    })
}

pub(super) fn policy(policy: &warren_topology::Policy) -> Json {
    let mut entry = policies::rule(policy);
    entry["name"] = (*policy.name).into();
    entry
}

pub(super) fn queue(record: &QueueRecord) -> Json {
    let mut arguments = of_table(&record.arguments);
    arguments["x-queue-type"] = record.queue_type().into();
    json!({
        "name": &*record.name,
        "type": record.queue_type(),
        "durable": record.durable,
        "auto_delete": record.auto_delete,
        "arguments": arguments,
    })
}

pub(super) fn exchange(record: &ExchangeRecord) -> Json {
    json!({
        "name": &*record.name,
        "type": record.type_name(),
        "durable": record.durable,
        "auto_delete": record.auto_delete,
        "internal": record.internal,
        "arguments": of_table(&record.arguments),
    })
}

pub(super) fn binding(binding: &bindings::BindingView) -> Json {
    json!({
        "source": binding.source,
        "destination": binding.destination,
        "destination_type": binding.destination_type(),
        "routing_key": binding.routing_key,
        "arguments": of_table(&binding.arguments),
    })
}

/// Imports the definitions in the body, and reports any skipped entries.
async fn import(mut request: ApiRequest) -> ApiResult {
    let body = request.body.clone();
    let content_type = request.content_type.clone();
    let read = move || uploaded_file(&content_type, &body);
    let skipped = apply(&mut request, read).await?;
    report(&skipped)
}

/// Applies the definitions of a document, and returns the entries that are skipped.
async fn apply(
    request: &mut ApiRequest,
    document: impl FnOnce() -> Result<Bytes, ApiError> + Send + 'static,
) -> Result<Vec<Skipped>, ApiError> {
    let vhost = match request.path.is_empty() {
        true => None,
        false => Some(request.target_vhost()?.name().clone()),
    };
    // Both parsing and applying must hold the permit and the memory, even if the client disconnects.
    let permit = request.amqp_clients.acquire(request.caller.tenant()).await;
    let permit = Arc::new((permit, Arc::clone(&request.memory)));
    // Parsing a large document is slow, so do it on the blocking pool.
    let definitions = blocking::run_with_permit(Arc::clone(&permit), move || {
        let definitions = warren_definitions::read(&document()?, vhost.as_deref())?;
        match definitions.check_restrictions() {
            Ok(()) => Ok(definitions),
            Err(unusable) => Err(ApiError::bad_request(unusable.to_string())),
        }
    });
    let definitions = definitions.await.map_err(|_| ApiError::stopping())??;
    if definitions.list.iter().any(Definition::concerns_user) {
        request.store_built_in_user().await?;
    }
    let importer = request.handles.importer.clone();
    let caller = Arc::clone(request.caller.identity.name());
    let work = async move {
        let _permit = permit;
        warren_definitions::apply(definitions, &caller, &importer).await
    };
    // Spawn a task so that the import completes even if the client disconnects.
    tokio::spawn(work.in_current_span())
        .await
        .map_err(|_| ApiError::stopping())?
        .map_err(|_| ApiError::stopping())
}

/// Like RabbitMQ, responds with 204 for a complete import and 400 for an invalid entry. If entries were skipped only
/// because Warren lacks a feature, responds with 200 and lists them.
fn report(skipped: &[Skipped]) -> ApiResult {
    let lines = warren_definitions::report(skipped);
    for line in &lines {
        warn!("definitions: {line}");
    }
    if skipped.iter().any(|skipped| skipped.is_error) {
        return Err(ApiError::bad_request(lines.join("; ")));
    }
    Ok(match skipped.iter().all(|skipped| skipped.is_reserved) {
        true => ApiResponse::Done,
        false => ApiResponse::Json(json!({"skipped": lines})),
    })
}

/// Exports one section across all virtual hosts, adding a `vhost` field to each entry.
fn with_vhost_names(request: &ApiRequest, list: List) -> Result<Vec<Json>, ApiError> {
    let mut entries = Vec::new();
    for vhost in request.topology.vhosts() {
        for mut entry in list(request, vhost)? {
            entry["vhost"] = (**vhost.name()).into();
            entries.push(entry);
        }
    }
    Ok(entries)
}
