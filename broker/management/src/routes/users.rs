//! Users.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use sha2::{Digest, Sha256};
use warren_auth::is_local_command;
use warren_definitions::count_limit;
use warren_json::fields;
use warren_json::tables::texts;
use warren_platform::wall_clock::wall_clock_ms;
use warren_topology::{Administration, HashingAlgorithm, UserLimits, UserRecord};

use crate::limits::PREVIOUS_PASSWORD_SECONDS;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, post, put};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/users",
        Access::Administrator,
        ResponseSize::List,
        "List all users.",
        Sync(list),
    ),
    get(
        "/api/users/without-permissions",
        Access::Administrator,
        ResponseSize::List,
        "List users that have no permissions.",
        Sync(without_permissions),
    ),
    post(
        "/api/users/bulk-delete",
        Access::Administrator,
        "Delete several users at once.",
        Async(|request| Box::pin(bulk_delete(request))),
    ),
    get(
        "/api/users/{user}",
        Access::Administrator,
        ResponseSize::Object,
        "Get a user.",
        Sync(one),
    ),
    put(
        "/api/users/{user}",
        Access::Administrator,
        "Create or update a user.",
        Async(|request| Box::pin(make(request))),
    ),
    delete(
        "/api/users/{user}",
        Access::Administrator,
        "Delete a user and their permissions.",
        Async(|request| Box::pin(remove(request))),
    ),
    get(
        "/api/whoami",
        Access::Management,
        ResponseSize::Fixed,
        "Get the caller's name and tags.",
        Sync(whoami),
    ),
];

fn list(request: &ApiRequest) -> ApiResult {
    let node_user = request
        .node_user()
        .map(|name| node_user_to_json(request, &name));
    request.paginated(
        request
            .topology
            .users()
            .map(|user| shown(user))
            .chain(node_user)
            .collect(),
    )
}

fn without_permissions(request: &ApiRequest) -> ApiResult {
    let idle = request.topology.users().filter(|user| {
        request
            .topology
            .permissions()
            .all(|record| record.user != user.name)
    });
    request.paginated(idle.map(|user| shown(user)).collect())
}

fn one(request: &ApiRequest) -> ApiResult {
    let name = request.parameter("user");
    if request.is_node_user(name) {
        return Ok(ApiResponse::Json(node_user_to_json(request, name)));
    }
    request
        .topology
        .user(name)
        .map(|user| ApiResponse::Json(shown(user)))
        .ok_or_else(ApiError::not_found)
}

/// Makes up a password hash for the node's own user, who has no stored one.
///
/// Tools write back what they read, and an empty hash would remove the password. The built-in user's password is its
/// name, so we can hash that. A configured user's password must stay secret, so its hash matches nothing.
fn node_user_hash(request: &ApiRequest, name: &str) -> String {
    let salt = [0; 4];
    let digest = if request.handles.authentication.configures_node_user() {
        Default::default()
    } else {
        Sha256::new()
            .chain_update(salt)
            .chain_update(name)
            .finalize()
    };
    BASE64_STANDARD.encode([&salt[..], &digest[..]].concat())
}

/// Converts the node's own user to JSON.
pub(super) fn node_user_to_json(request: &ApiRequest, name: &str) -> Json {
    json!({
        "name": name,
        "password_hash": node_user_hash(request, name),
        "hashing_algorithm": HashingAlgorithm::Sha256.name(),
        "tags": ["administrator"],
        "limits": {},
    })
}

/// Like [`to_json`], plus the expiry of the previous password (a Warren extension).
fn shown(user: &UserRecord) -> Json {
    let mut shown = to_json(user);
    if let Some(previous) = user.previous_at(wall_clock_ms()) {
        shown["previous_password_until_ms"] = previous.until_ms.into();
    }
    shown
}

/// Converts a user to JSON, including the password hash.
pub(super) fn to_json(user: &UserRecord) -> Json {
    let hash = user.password.as_ref();
    // RabbitMQ shows an algorithm even without a hash.
    let algorithm = hash.map_or(HashingAlgorithm::Sha256, |hash| hash.algorithm);
    json!({
        "name": &*user.name,
        "password_hash": hash.map(|hash| BASE64_STANDARD.encode(&hash.bytes)).unwrap_or_default(),
        "hashing_algorithm": algorithm.name(),
        "tags": texts(&user.tags),
        "limits": limits(user),
    })
}

/// Returns the limits of a user, by name.
pub(super) fn limits(user: &UserRecord) -> Json {
    let limits = [
        ("max-connections", user.limits.max_connections),
        ("max-channels", user.limits.max_channels),
    ];
    let set = limits
        .into_iter()
        .filter_map(|(name, limit)| Some((name.to_owned(), Json::from(limit?))));
    Json::Object(set.collect::<Map<_, _>>())
}

fn whoami(request: &ApiRequest) -> ApiResult {
    let caller = &request.caller;
    Ok(ApiResponse::Json(json!({
        "name": &**caller.identity.name(),
        "tags": texts(&caller.tags),
        "is_internal_user": request.topology.user(caller.identity.name()).is_some(),
    })))
}

/// The body of `PUT /api/users/{user}`. Omitting both password and hash disables password login.
#[derive(Deserialize)]
struct Body {
    password: Option<String>,
    password_hash: Option<String>,
    hashing_algorithm: Option<String>,
    /// How long the previous password stays valid. Defaults to 0. A Warren extension.
    previous_password_seconds: Option<u64>,
    #[serde(deserialize_with = "fields::tags")]
    tags: Vec<String>,
    /// Limits to set. Omitted limits are left unchanged.
    limits: Option<Limits>,
}

impl Body {
    /// Returns whether this merely writes back the node's own user as the API showed it.
    fn repeats_node_user(&self, hash: &str) -> bool {
        let has_limits = self.limits.as_ref().is_some_and(|limits| {
            limits.max_connections.is_some() || limits.max_channels.is_some()
        });
        self.password.is_none()
            && self.password_hash.as_deref() == Some(hash)
            && self.tags == ["administrator"]
            && !has_limits
    }
}

#[derive(Deserialize)]
struct Limits {
    #[serde(
        default,
        rename = "max-connections",
        deserialize_with = "fields::optional_integer"
    )]
    max_connections: Option<i64>,
    #[serde(
        default,
        rename = "max-channels",
        deserialize_with = "fields::optional_integer"
    )]
    max_channels: Option<i64>,
}

/// Returns the time when the previous password expires.
fn until_ms(seconds: u64) -> Result<u64, ApiError> {
    if seconds > PREVIOUS_PASSWORD_SECONDS {
        let text = format!(
            "previous_password_seconds must be at most {PREVIOUS_PASSWORD_SECONDS} (one day), but is {seconds}; use \
             0 to revoke the old password immediately"
        );
        return Err(ApiError::bad_request(text));
    }
    Ok(wall_clock_ms().saturating_add(seconds * 1_000))
}

/// Rejects changes to a user tagged `protected`, except from local commands, as in RabbitMQ.
fn check_unprotected(request: &ApiRequest, name: &str) -> Result<(), ApiError> {
    let Some(user) = request.topology.user(name) else {
        return Ok(());
    };
    let is_protected = user.tags.iter().any(|tag| &**tag == "protected");
    if is_protected && !is_local_command(&request.caller.identity) {
        return Err(ApiError::bad_request(format!(
            "user '{name}' is tagged 'protected'; use rabbitmqctl on the broker's host to change or delete it"
        )));
    }
    Ok(())
}

async fn make(mut request: ApiRequest) -> ApiResult {
    let name = &request.parameter("user").to_owned();
    let body: Body = request.json()?;
    check_unprotected(&request, name)?;
    if request.is_node_user(name) && request.handles.authentication.configures_node_user() {
        if body.repeats_node_user(&node_user_hash(&request, name)) {
            return Ok(ApiResponse::Done);
        }
        return Err(ApiError::bad_request(CONFIGURED));
    }
    let Body {
        password,
        password_hash,
        hashing_algorithm,
        previous_password_seconds,
        tags,
        limits,
    } = body;
    let previous_until_ms = previous_password_seconds
        .filter(|seconds| *seconds > 0)
        .map(until_ms)
        .transpose()?;
    let password_hash = password_hash.filter(|hash| !hash.is_empty());
    let password = match (password, password_hash) {
        (Some(_), Some(_)) => {
            return Err(ApiError::bad_request(
                "both_password_and_password_hash_are_provided",
            ));
        }
        (Some(password), None) => Some(request.hash_password(password).await?),
        (None, Some(hash)) => {
            let hash = warren_definitions::password_hash(&hash, hashing_algorithm.as_deref());
            Some(hash.map_err(ApiError::bad_request)?)
        }
        (None, None) => None,
    };
    request.store_built_in_user().await?;
    let is_new = request.topology.user(name).is_none();
    let put = Administration::PutUser {
        name: name.to_owned(),
        password,
        previous_until_ms,
        tags,
    };
    request.administer("/", put).await?;
    if let Some(named) = limits {
        // As in RabbitMQ, limits that aren't mentioned keep their values.
        let mut limits = request
            .topology
            .user(name)
            .map_or_else(UserLimits::default, |user| user.limits);
        if let Some(value) = named.max_connections {
            limits.max_connections = count_limit(warren_definitions::limit(value));
        }
        if let Some(value) = named.max_channels {
            limits.max_channels = count_limit(warren_definitions::limit(value));
        }
        let user = name.to_owned();
        request
            .administer("/", Administration::SetUserLimits { user, limits })
            .await?;
    }
    Ok(ApiResponse::put(is_new))
}

/// The error for attempts to change the configured default user.
const CONFIGURED: &str =
    "this user is defined in the broker's configuration; change it there instead";

async fn remove(mut request: ApiRequest) -> ApiResult {
    let name = request.parameter("user").to_owned();
    check_unprotected(&request, &name)?;
    if delete_one(&mut request, name).await? {
        Ok(ApiResponse::Done)
    } else {
        Err(ApiError::not_found())
    }
}

/// Deletes a user and returns whether it existed. The built-in user is stored first, or the deletion wouldn't stick.
async fn delete_one(request: &mut ApiRequest, name: String) -> Result<bool, ApiError> {
    request.store_node_user(&name).await?;
    if request.is_node_user(&name) {
        return Err(ApiError::bad_request(CONFIGURED));
    }
    let is_there = request.topology.user(&name).is_some();
    request
        .administer("/", Administration::DeleteUser { name: name.clone() })
        .await?;
    let migration = Arc::clone(&request.handles.migration);
    // Spawn a task so that this completes even if the client disconnects.
    match tokio::spawn(async move { migration.record_deleted_user(&name).await }).await {
        Ok(Ok(())) => Ok(is_there),
        _ => Err(ApiError::stopping()),
    }
}

#[derive(Deserialize)]
struct Names {
    users: Vec<String>,
}

/// Deletes the users of a list. Missing users are ignored, as in RabbitMQ.
async fn bulk_delete(mut request: ApiRequest) -> ApiResult {
    let Names { users } = request.json()?;
    if users.iter().any(|name| request.is_node_user(name))
        && request.handles.authentication.configures_node_user()
    {
        return Err(ApiError::bad_request(CONFIGURED));
    }
    for name in &users {
        check_unprotected(&request, name)?;
    }
    for name in users {
        delete_one(&mut request, name).await?;
    }
    Ok(ApiResponse::Done)
}
