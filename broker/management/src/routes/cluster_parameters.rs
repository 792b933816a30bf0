//! The cluster's name, versions, global parameters and feature flags.

use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_contract::node::RABBITMQ_VERSION;
use warren_definitions::DIGEST_PARAMETER;
use warren_node::cluster_name::{CLUSTER_NAME, cluster_name};
use warren_topology::Administration;

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/cluster-name",
        Access::Management,
        ResponseSize::Fixed,
        "Get the cluster name.",
        Sync(show_cluster_name),
    ),
    put(
        "/api/cluster-name",
        Access::Administrator,
        "Set the cluster name.",
        Async(|request| Box::pin(rename(request))),
    ),
    get(
        "/api/global-parameters",
        Access::Policymaker,
        ResponseSize::List,
        "List global parameters.",
        Sync(list_parameters),
    ),
    get(
        "/api/global-parameters/{name}",
        Access::Policymaker,
        ResponseSize::List,
        "Get a global parameter.",
        Sync(parameter),
    ),
    put(
        "/api/global-parameters/{name}",
        Access::Administrator,
        "Set a global parameter. Only `cluster_name` has an effect.",
        Async(|request| Box::pin(put_parameter(request))),
    ),
    delete(
        "/api/global-parameters/{name}",
        Access::Administrator,
        "Delete a global parameter.",
        Async(|request| Box::pin(delete_parameter(request))),
    ),
    get(
        "/api/version",
        Access::Login,
        ResponseSize::Fixed,
        "Get the RabbitMQ version whose API Warren implements.",
        Sync(version),
    ),
    get(
        "/api/extensions",
        Access::Management,
        ResponseSize::Fixed,
        "List management UI extensions. Always empty.",
        Sync(nothing),
    ),
    get(
        "/api/feature-flags",
        Access::Management,
        ResponseSize::Fixed,
        "List the RabbitMQ feature flags that Warren supports. All of them are enabled.",
        Sync(feature_flags),
    ),
    put(
        "/api/feature-flags/{name}/enable",
        Access::Administrator,
        "Has no effect: feature flags are always enabled.",
        Sync(enable_feature_flag),
    ),
    get(
        "/api/deprecated-features",
        Access::Management,
        ResponseSize::Fixed,
        "List deprecated features. Always empty.",
        Sync(nothing),
    ),
    get(
        "/api/deprecated-features/used",
        Access::Management,
        ResponseSize::Fixed,
        "List deprecated features in use. Always empty.",
        Sync(nothing),
    ),
];

/// The RabbitMQ 4.3 feature flags that Warren supports. Some clients check these first; NServiceBus requires
/// `stream_queue`, for example.
const FEATURE_FLAGS: [(&str, &str); 14] = [
    (
        "detailed_queues_endpoint",
        "The /api/queues/detailed endpoint",
    ),
    (
        "drop_unroutable_metric",
        "Counts dropped unroutable messages",
    ),
    ("empty_basic_get_metric", "Counts basic.get on empty queues"),
    (
        "implicit_default_bindings",
        "Bindings to the default exchange are implicit",
    ),
    ("quorum_queue", "Quorum queues"),
    (
        "rabbit_exchange_type_local_random",
        "The x-local-random exchange type",
    ),
    ("rabbitmq_4.0.0", "RabbitMQ 4.0 features"),
    ("rabbitmq_4.1.0", "RabbitMQ 4.1 features"),
    ("rabbitmq_4.2.0", "RabbitMQ 4.2 features"),
    ("rabbitmq_4.3.0", "RabbitMQ 4.3 features"),
    ("stream_filtering", "Stream filtering"),
    ("stream_queue", "Streams"),
    ("user_limits", "Per-user connection and channel limits"),
    (
        "virtual_host_metadata",
        "Virtual host descriptions and tags",
    ),
];

/// The product name in exports and in the overview.
pub(super) const PRODUCT_NAME: &str = "Warren";

/// Warren's version.
pub(super) const PRODUCT_VERSION: &str = env!("CARGO_PKG_VERSION");

fn show_cluster_name(request: &ApiRequest) -> ApiResult {
    Ok(ApiResponse::Json(
        json!({"name": cluster_name(&request.topology)}),
    ))
}

/// Prefix of the global parameters in which the Kubernetes operator lists every tenant's objects.
const OPERATOR_PREFIX: &str = "warren_";

/// Returns the global parameters that the caller may see.
pub(super) fn global_parameters(request: &ApiRequest) -> Vec<Json> {
    let sees_all = request.caller.is_administrator() || !request.topology.has_predeclared_vhost();
    request
        .topology
        .global_parameters()
        // Hide the digest. If a tool wrote an old value back, the next leader would reload the definitions.
        .filter(|(name, _)| &***name != DIGEST_PARAMETER)
        .filter(|(name, _)| sees_all || !name.starts_with(OPERATOR_PREFIX))
        .map(|(name, value)| {
            let value: Json = serde_json::from_str(value).unwrap_or_default();
            json!({"name": &**name, "value": value})
        })
        .collect()
}

fn list_parameters(request: &ApiRequest) -> ApiResult {
    request.sorted(global_parameters(request))
}

fn parameter(request: &ApiRequest) -> ApiResult {
    let mut all = global_parameters(request).into_iter();
    all.find(|shown| shown["name"] == request.parameter("name"))
        .map(ApiResponse::Json)
        .ok_or_else(ApiError::not_found)
}

#[derive(Deserialize)]
struct Value {
    value: Json,
}

async fn put_parameter(request: ApiRequest) -> ApiResult {
    let Value { value } = request.json()?;
    let is_new = parameter(&request).is_err();
    let asked = Administration::PutGlobalParameter {
        name: request.parameter("name").to_owned(),
        value: value.to_string(),
    };
    request.administer("/", asked).await?;
    Ok(ApiResponse::put(is_new))
}

async fn delete_parameter(request: ApiRequest) -> ApiResult {
    parameter(&request)?;
    request
        .administer(
            "/",
            Administration::DeleteGlobalParameter {
                name: request.parameter("name").to_owned(),
            },
        )
        .await?;
    Ok(ApiResponse::Done)
}

#[derive(Deserialize)]
struct Name {
    name: String,
}

async fn rename(request: ApiRequest) -> ApiResult {
    let Name { name } = request.json()?;
    let value = Json::from(name).to_string();
    request
        .administer(
            "/",
            Administration::PutGlobalParameter {
                name: CLUSTER_NAME.to_owned(),
                value,
            },
        )
        .await?;
    Ok(ApiResponse::Done)
}

fn version(_call: &ApiRequest) -> ApiResult {
    Ok(ApiResponse::Json(RABBITMQ_VERSION.into()))
}

fn nothing(_call: &ApiRequest) -> ApiResult {
    Ok(ApiResponse::Json(json!([])))
}

fn feature_flags(request: &ApiRequest) -> ApiResult {
    let flags = FEATURE_FLAGS.iter().map(|(name, description)| {
        json!({
            "name": name,
            "desc": description,
            "doc_url": "",
            "state": "enabled",
            "stability": "stable",
            "provided_by": "rabbit",
        })
    });
    request.sorted(flags.collect())
}

fn enable_feature_flag(request: &ApiRequest) -> ApiResult {
    let wanted = request.parameter("name");
    if FEATURE_FLAGS.iter().any(|(name, _)| *name == wanted) {
        Ok(ApiResponse::Done)
    } else {
        Err(ApiError::bad_request("unsupported"))
    }
}
