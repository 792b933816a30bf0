//! Permissions and topic permissions of users.

use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_topology::{Administration, PermissionsRecord, TopicPermissionsRecord};

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/permissions",
        Access::Administrator,
        ResponseSize::List,
        "List all permissions.",
        Sync(list),
    ),
    get(
        "/api/permissions/{vhost}/{user}",
        Access::Administrator,
        ResponseSize::List,
        "Get a user's permissions in a virtual host.",
        Sync(one),
    ),
    put(
        "/api/permissions/{vhost}/{user}",
        Access::Administrator,
        "Set a user's permissions in a virtual host.",
        Async(|request| Box::pin(grant(request))),
    ),
    delete(
        "/api/permissions/{vhost}/{user}",
        Access::Administrator,
        "Revoke a user's permissions in a virtual host.",
        Async(|request| Box::pin(revoke(request))),
    ),
    get(
        "/api/users/{user}/permissions",
        Access::Administrator,
        ResponseSize::List,
        "List a user's permissions.",
        Sync(of_user),
    ),
    get(
        "/api/vhosts/{vhost}/permissions",
        Access::Administrator,
        ResponseSize::List,
        "List all permissions in a virtual host.",
        Sync(of_vhost),
    ),
    get(
        "/api/topic-permissions",
        Access::Administrator,
        ResponseSize::List,
        "List all topic permissions.",
        Sync(topics),
    ),
    get(
        "/api/topic-permissions/{vhost}/{user}",
        Access::Administrator,
        ResponseSize::List,
        "List a user's topic permissions in a virtual host.",
        Sync(topics_of_one),
    ),
    put(
        "/api/topic-permissions/{vhost}/{user}",
        Access::Administrator,
        "Set a user's topic permissions.",
        Async(|request| Box::pin(grant_topic(request))),
    ),
    delete(
        "/api/topic-permissions/{vhost}/{user}",
        Access::Administrator,
        "Revoke all of a user's topic permissions in a virtual host.",
        Async(|request| Box::pin(revoke_topics(request))),
    ),
    delete(
        "/api/topic-permissions/{vhost}/{user}/{exchange}",
        Access::Administrator,
        "Revoke a user's topic permissions for one exchange.",
        Async(|request| Box::pin(revoke_topic(request))),
    ),
    get(
        "/api/users/{user}/topic-permissions",
        Access::Administrator,
        ResponseSize::List,
        "List a user's topic permissions.",
        Sync(topics_of_user),
    ),
    get(
        "/api/vhosts/{vhost}/topic-permissions",
        Access::Administrator,
        ResponseSize::List,
        "List all topic permissions in a virtual host.",
        Sync(topics_of_vhost),
    ),
];

/// The pattern that matches every name.
const ALL: &str = ".*";

/// Converts permissions to JSON.
pub(super) fn to_json(record: &PermissionsRecord) -> Json {
    json!({
        "user": &*record.user,
        "vhost": &*record.vhost,
        "configure": record.configure.as_str(),
        "write": record.write.as_str(),
        "read": record.read.as_str(),
    })
}

/// Converts topic permissions to JSON.
pub(super) fn topic_to_json(record: &TopicPermissionsRecord) -> Json {
    json!({
        "user": &*record.user,
        "vhost": &*record.vhost,
        "exchange": &*record.exchange,
        "write": record.write.as_str(),
        "read": record.read.as_str(),
    })
}

/// Returns the permissions for which `is_asked(user, vhost)` holds, including those of the node's own user.
pub(super) fn to_json_list(
    request: &ApiRequest,
    is_asked: impl Fn(&str, &str) -> bool,
) -> Vec<Json> {
    let asked = request
        .topology
        .permissions()
        .filter(|record| is_asked(&record.user, &record.vhost));
    let node_user = request.node_user();
    let everywhere = node_user.iter().flat_map(|user| {
        request
            .topology
            .vhosts()
            .map(move |vhost| (user, vhost.name()))
    });
    let of_node = everywhere.filter(|(user, vhost)| is_asked(user, vhost));
    asked
        .map(|record| to_json(record))
        .chain(of_node.map(|(user, vhost)| {
            json!({"user": user, "vhost": &**vhost, "configure": ALL, "write": ALL, "read": ALL})
        }))
        .collect()
}

fn topic_to_json_list(
    request: &ApiRequest,
    is_asked: impl Fn(&TopicPermissionsRecord) -> bool,
) -> Vec<Json> {
    request
        .topology
        .topic_permissions()
        .filter(|record| is_asked(record))
        .map(|record| topic_to_json(record))
        .collect()
}

fn list(request: &ApiRequest) -> ApiResult {
    request.sorted(to_json_list(request, |_, _| true))
}

fn one(request: &ApiRequest) -> ApiResult {
    let vhost = request.parameter("vhost");
    let user = request.parameter("user");
    let found = to_json_list(request, |of, within| within == vhost && of == user);
    found
        .into_iter()
        .next()
        .map(ApiResponse::Json)
        .ok_or_else(ApiError::not_found)
}

fn of_user(request: &ApiRequest) -> ApiResult {
    let user = request.parameter("user");
    check_user(request, user)?;
    request.sorted(to_json_list(request, |of, _| of == user))
}

fn check_user(request: &ApiRequest, user: &str) -> Result<(), ApiError> {
    let is_there = request.topology.user(user).is_some() || request.is_node_user(user);
    if is_there {
        Ok(())
    } else {
        Err(ApiError::not_found())
    }
}

fn of_vhost(request: &ApiRequest) -> ApiResult {
    let vhost = request.vhost()?.name();
    request.sorted(to_json_list(request, |_, within| within == &**vhost))
}

/// Checks that the user and virtual host exist (400 otherwise, as in RabbitMQ), and that the user isn't the node's own,
/// whose permissions are fixed.
fn check_ends(request: &ApiRequest) -> Result<(), ApiError> {
    if request.is_node_user(request.parameter("user")) {
        return Err(ApiError::bad_request(
            "the default user always has full permissions; create another user to restrict access",
        ));
    }
    let found = request.topology.vhost(request.parameter("vhost")).is_some()
        && request.topology.user(request.parameter("user")).is_some();
    if found {
        Ok(())
    } else {
        Err(ApiError::bad_request(NO_END))
    }
}

/// RabbitMQ's reason for a missing user or virtual host.
const NO_END: &str = "vhost_or_user_not_found";

#[derive(Deserialize)]
struct Rights {
    configure: String,
    write: String,
    read: String,
}

async fn grant(mut request: ApiRequest) -> ApiResult {
    let Rights {
        configure,
        write,
        read,
    } = request.json()?;
    let user = request.parameter("user").to_owned();
    if request.is_node_user(&user)
        && [&configure, &write, &read]
            .into_iter()
            .all(|pattern| pattern == ALL)
    {
        // A no-op, but it must succeed: tools grant these in every virtual host they create.
        return request
            .target_vhost()
            .map(|_| ApiResponse::Done)
            .map_err(|_| ApiError::bad_request(NO_END));
    }
    request.store_node_user(&user).await?;
    check_ends(&request)?;
    let is_new = one(&request).is_err();
    request
        .administer(
            request.parameter("vhost"),
            Administration::SetPermissions {
                user,
                configure,
                write,
                read,
            },
        )
        .await?;
    Ok(ApiResponse::put(is_new))
}

async fn revoke(mut request: ApiRequest) -> ApiResult {
    one(&request)?;
    let user = request.parameter("user").to_owned();
    request.store_node_user(&user).await?;
    check_ends(&request)?;
    request
        .administer(
            request.parameter("vhost"),
            Administration::ClearPermissions { user },
        )
        .await?;
    Ok(ApiResponse::Done)
}

fn topics(request: &ApiRequest) -> ApiResult {
    request.sorted(topic_to_json_list(request, |_| true))
}

fn topics_of_one(request: &ApiRequest) -> ApiResult {
    match here(request) {
        none if none.is_empty() => Err(ApiError::not_found()),
        found => request.sorted(found),
    }
}

/// Returns the topic permissions for the user and virtual host in the path.
fn here(request: &ApiRequest) -> Vec<Json> {
    let vhost = request.parameter("vhost");
    let user = request.parameter("user");
    topic_to_json_list(request, |record| {
        *record.vhost == *vhost && *record.user == *user
    })
}

fn topics_of_user(request: &ApiRequest) -> ApiResult {
    let user = request.parameter("user");
    check_user(request, user)?;
    request.sorted(topic_to_json_list(request, |record| *record.user == *user))
}

fn topics_of_vhost(request: &ApiRequest) -> ApiResult {
    let vhost = request.vhost()?.name();
    request.sorted(topic_to_json_list(request, |record| record.vhost == *vhost))
}

#[derive(Deserialize)]
struct TopicRights {
    exchange: String,
    write: String,
    read: String,
}

async fn grant_topic(mut request: ApiRequest) -> ApiResult {
    let TopicRights {
        exchange,
        write,
        read,
    } = request.json()?;
    let user = request.parameter("user").to_owned();
    request.store_node_user(&user).await?;
    check_ends(&request)?;
    let is_new = here(&request)
        .iter()
        .all(|known| known["exchange"] != *exchange);
    let asked = Administration::SetTopicPermissions {
        user,
        exchange,
        write,
        read,
    };
    request
        .administer(request.parameter("vhost"), asked)
        .await?;
    Ok(ApiResponse::put(is_new))
}

async fn revoke_topics(request: ApiRequest) -> ApiResult {
    let vhost = request.parameter("vhost");
    let user = request.parameter("user");
    let rights = request
        .topology
        .topic_permissions()
        .filter(|record| *record.vhost == *vhost && *record.user == *user);
    let exchanges: Vec<_> = rights.map(|record| record.exchange.to_string()).collect();
    if exchanges.is_empty() {
        return Err(ApiError::not_found());
    }
    for exchange in exchanges {
        let asked = Administration::ClearTopicPermissions {
            user: user.to_owned(),
            exchange,
        };
        request.administer(vhost, asked).await?;
    }
    Ok(ApiResponse::Done)
}

async fn revoke_topic(request: ApiRequest) -> ApiResult {
    let user = request.parameter("user").to_owned();
    let exchange = request.exchange_name("exchange").to_owned();
    if here(&request)
        .iter()
        .all(|known| known["exchange"] != *exchange)
    {
        return Err(ApiError::not_found());
    }
    request
        .administer(
            request.parameter("vhost"),
            Administration::ClearTopicPermissions { user, exchange },
        )
        .await?;
    Ok(ApiResponse::Done)
}
