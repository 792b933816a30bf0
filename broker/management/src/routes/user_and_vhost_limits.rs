//! Limits of virtual hosts and users.

use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use warren_definitions::{count_limit, known_limits, limit};
use warren_json::fields;
use warren_topology::{Administration, UserLimits, Vhost, VhostLimits};

use super::users;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/vhost-limits",
        Access::Management,
        ResponseSize::List,
        "List the limits of all virtual hosts visible to the caller.",
        Sync(of_vhosts),
    ),
    get(
        "/api/vhost-limits/{vhost}",
        Access::Management,
        ResponseSize::List,
        "Get a virtual host's limits.",
        Sync(of_vhost),
    ),
    put(
        "/api/vhost-limits/{vhost}/{limit}",
        Access::Administrator,
        "Set a virtual host limit: `max-connections`, `max-queues`, `max-stored-bytes` or `max-published-bytes-per-second`.",
        Async(|request| Box::pin(limit_vhost(request))),
    ),
    delete(
        "/api/vhost-limits/{vhost}/{limit}",
        Access::Administrator,
        "Remove a virtual host limit.",
        Async(|request| Box::pin(unlimit_vhost(request))),
    ),
    get(
        "/api/user-limits",
        Access::Administrator,
        ResponseSize::List,
        "List all user limits.",
        Sync(of_users),
    ),
    get(
        "/api/user-limits/{user}",
        Access::Management,
        ResponseSize::List,
        "Get a user's limits. Reading another user's requires the `monitoring` tag.",
        Sync(of_user),
    ),
    put(
        "/api/user-limits/{user}/{limit}",
        Access::Administrator,
        "Set a user limit: `max-connections` or `max-channels`.",
        Async(|request| Box::pin(limit_user(request))),
    ),
    delete(
        "/api/user-limits/{user}/{limit}",
        Access::Administrator,
        "Remove a user limit.",
        Async(|request| Box::pin(unlimit_user(request))),
    ),
];

/// Returns the limits that are set, by name.
pub(super) fn named(limits: &VhostLimits) -> Map<String, Json> {
    let all = VhostLimits::NAMES.into_iter().zip(limits.values());
    all.filter_map(|(name, limit)| Some((name.to_owned(), Json::from(limit?))))
        .collect()
}

fn vhost_to_json(vhost: &Vhost) -> Option<Json> {
    let limits = named(&vhost.record().limits);
    (!limits.is_empty()).then(|| json!({"vhost": &**vhost.name(), "value": limits}))
}

fn of_vhosts(request: &ApiRequest) -> ApiResult {
    request.sorted(request.vhosts().filter_map(vhost_to_json).collect())
}

fn of_vhost(request: &ApiRequest) -> ApiResult {
    request.sorted(vhost_to_json(request.vhost()?).into_iter().collect())
}

#[derive(Deserialize)]
struct Body {
    #[serde(deserialize_with = "fields::integer")]
    value: i64,
}

async fn limit_vhost(request: ApiRequest) -> ApiResult {
    let value = limit(request.json::<Body>()?.value);
    set_vhost(&request, value).await
}

async fn unlimit_vhost(request: ApiRequest) -> ApiResult {
    set_vhost(&request, None).await
}

async fn set_vhost(request: &ApiRequest, value: Option<u64>) -> ApiResult {
    let vhost = request.target_vhost()?;
    let name = request.parameter("limit");
    let index = VhostLimits::NAMES
        .iter()
        .position(|known| *known == name)
        .ok_or_else(|| unknown(name, &VhostLimits::NAMES))?;
    let mut values = vhost.record().limits.values();
    values[index] = value;
    let limits = VhostLimits::from_values(values);
    request
        .administer(vhost.name(), Administration::SetVhostLimits(limits))
        .await?;
    Ok(ApiResponse::Done)
}

fn unknown(limit: &str, known: &[&str]) -> ApiError {
    ApiError::bad_request(format!("unknown limit '{limit}'; {}", known_limits(known)))
}

fn user_to_json(user: &warren_topology::UserRecord) -> Option<Json> {
    let limits = users::limits(user);
    (limits != json!({})).then(|| json!({"user": &*user.name, "value": limits}))
}

fn of_users(request: &ApiRequest) -> ApiResult {
    request.sorted(
        request
            .topology
            .users()
            .filter_map(|user| user_to_json(user))
            .collect(),
    )
}

fn of_user(request: &ApiRequest) -> ApiResult {
    let name = request.parameter("user");
    if !request.caller.is_monitor() && **request.caller.identity.name() != *name {
        return Err(ApiError::not_authorised(Access::Policymaker.refusal()));
    }
    if request.is_node_user(name) {
        return request.sorted(Vec::new());
    }
    let user = request
        .topology
        .user(name)
        .ok_or_else(ApiError::not_found)?;
    request.sorted(user_to_json(user).into_iter().collect())
}

async fn limit_user(mut request: ApiRequest) -> ApiResult {
    let value = count_limit(limit(request.json::<Body>()?.value));
    let user = request.parameter("user").to_owned();
    request.store_node_user(&user).await?;
    set_user(&request, value).await
}

async fn unlimit_user(request: ApiRequest) -> ApiResult {
    set_user(&request, None).await
}

async fn set_user(request: &ApiRequest, value: Option<u32>) -> ApiResult {
    let name = request.parameter("user");
    let user = request
        .topology
        .user(name)
        .ok_or_else(|| ApiError::bad_request(format!("no_such_user: {name}")))?;
    let limits = match request.parameter("limit") {
        "max-connections" => UserLimits {
            max_connections: value,
            ..user.limits
        },
        "max-channels" => UserLimits {
            max_channels: value,
            ..user.limits
        },
        other => return Err(unknown(other, &["max-connections", "max-channels"])),
    };
    request
        .administer(
            "/",
            Administration::SetUserLimits {
                user: name.to_owned(),
                limits,
            },
        )
        .await?;
    Ok(ApiResponse::Done)
}
