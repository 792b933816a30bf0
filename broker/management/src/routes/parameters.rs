//! Runtime parameters: shovels, policies, operator policies and vhost limits. Components from other RabbitMQ plugins
//! are not supported.

use std::sync::Arc;

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_contract::names::move_shovel;
use warren_topology::{Administration, Shovel, Vhost, VhostLimits};
use warren_transfer::shovel;

use super::{policies, user_and_vhost_limits};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/parameters",
        Access::Policymaker,
        ResponseSize::List,
        "List runtime parameters: shovels, operator policies and virtual host limits.",
        Sync(list),
    ),
    get(
        "/api/parameters/{component}",
        Access::Policymaker,
        ResponseSize::List,
        "List a component's parameters.",
        Sync(of_component),
    ),
    get(
        "/api/parameters/{component}/{vhost}",
        Access::Policymaker,
        ResponseSize::List,
        "List a component's parameters in a virtual host.",
        Sync(of_vhost),
    ),
    get(
        "/api/parameters/{component}/{vhost}/{name}",
        Access::Policymaker,
        ResponseSize::List,
        "Get a parameter.",
        Sync(one),
    ),
    put(
        "/api/parameters/{component}/{vhost}/{name}",
        Access::Policymaker,
        "Create or update a shovel. Administrators can also set an operator policy or virtual host limits. With \
         `no-replace=true`, fails with 409 if the parameter exists with a different value.",
        Async(|request| Box::pin(set(request))),
    ),
    delete(
        "/api/parameters/{component}/{vhost}/{name}",
        Access::Policymaker,
        "Delete a shovel. Administrators can also delete an operator policy or virtual host limits.",
        Async(|request| Box::pin(remove(request))),
    ),
];

/// Components included in `GET /api/parameters`. As in RabbitMQ, policies only appear when asked for explicitly.
const LISTED: [&str; 3] = ["operator_policy", "shovel", "vhost-limits"];

/// Whether to reveal passwords in shovel URIs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Passwords {
    Shown,
    Removed,
}

impl Passwords {
    fn for_caller(request: &ApiRequest) -> Self {
        if request.caller.is_administrator() {
            Self::Shown
        } else {
            Self::Removed
        }
    }
}

/// Returns the parameters of a component in a virtual host. An unknown component has none.
fn parameters(vhost: &Vhost, component: &str, passwords: Passwords) -> Vec<Json> {
    let is_operator_policy = component == "operator_policy";
    let mut parameters = Vec::new();
    match component {
        "policy" | "operator_policy" => {
            for policy in policies::records(vhost, is_operator_policy) {
                let rule = policies::rule(policy);
                parameters.push(to_json(vhost.name(), component, &policy.name, rule));
            }
        }
        "shovel" => {
            let all = vhost.shovels().map(|shovel| of_shovel(shovel, passwords));
            parameters.extend(all);
        }
        "vhost-limits" => {
            let limits = user_and_vhost_limits::named(&vhost.record().limits);
            if !limits.is_empty() {
                parameters.push(to_json(vhost.name(), component, "limits", limits.into()));
            }
        }
        _ => {}
    }
    parameters
}

/// Renders a shovel as a parameter, hiding passwords from non-administrators.
pub(super) fn shovel_for_caller(request: &ApiRequest, shovel: &Shovel) -> Json {
    of_shovel(shovel, Passwords::for_caller(request))
}

fn of_shovel(shovel: &Shovel, passwords: Passwords) -> Json {
    let mut value = shovel::definition(shovel);
    if passwords == Passwords::Removed {
        shovel::remove_passwords(&mut value);
    }
    let mut parameter = to_json(&shovel.vhost, "shovel", &shovel.name, value.into());
    if let Some(user) = &shovel.user {
        // Export the owner, or a re-import would give the shovel administrator access.
        parameter["user"] = (**user).into();
    }
    parameter
}

fn to_json(vhost: &str, component: &str, name: &str, value: Json) -> Json {
    json!({
        "vhost": vhost,
        "component": component,
        "name": name,
        "value": value,
    })
}

/// Returns whether this is the temporary shovel of `warren move`. Exporting it would repeat the move on import.
fn is_shovel_of_move(parameter: &Json) -> bool {
    let definition = &parameter["value"];
    let Some(queue) = definition["src-queue"].as_str() else {
        return false;
    };
    parameter["name"] == move_shovel(queue) && definition["src-delete-after"] == "queue-length"
}

/// Returns the parameters of a virtual host for an export.
pub(super) fn exported(vhost: &Vhost) -> Vec<Json> {
    LISTED
        .into_iter()
        .flat_map(|component| parameters(vhost, component, Passwords::Shown))
        .filter(|parameter| !is_shovel_of_move(parameter))
        .map(|mut parameter| {
            if let Some(fields) = parameter.as_object_mut() {
                fields.remove("vhost");
            }
            parameter
        })
        .collect()
}

fn list(request: &ApiRequest) -> ApiResult {
    let passwords = Passwords::for_caller(request);
    let listed = request.vhosts().flat_map(|vhost| {
        LISTED
            .into_iter()
            .flat_map(move |component| parameters(vhost, component, passwords))
    });
    request.sorted(listed.collect())
}

fn of_component(request: &ApiRequest) -> ApiResult {
    request.sorted(
        request
            .vhosts()
            .flat_map(|vhost| of_caller(request, vhost))
            .collect(),
    )
}

fn of_vhost(request: &ApiRequest) -> ApiResult {
    request.sorted(of_caller(request, request.vhost()?))
}

/// Returns the parameters of the component in the path.
fn of_caller(request: &ApiRequest, vhost: &Vhost) -> Vec<Json> {
    let component = request.parameter("component");
    parameters(vhost, component, Passwords::for_caller(request))
}

fn one(request: &ApiRequest) -> ApiResult {
    let mut parameters = of_caller(request, request.vhost()?).into_iter();
    parameters
        .find(|known| known["name"] == request.parameter("name"))
        .map(ApiResponse::Json)
        .ok_or_else(ApiError::not_found)
}

#[derive(Deserialize)]
struct Body {
    value: Json,
}

/// Sets a parameter by importing it as a one-entry definitions document. The error for an unknown component matches
/// RabbitMQ's.
async fn set(mut request: ApiRequest) -> ApiResult {
    let handles = Arc::clone(&request.handles);
    // Only `no-replace` requests take the lock, since a policy change can be slow.
    let _turn = if request.query.flag("no-replace") {
        Some(handles.parameter_creation.lock().await)
    } else {
        None
    };
    request.topology = handles.topology.load_full();
    let [component, vhost, name] =
        ["component", "vhost", "name"].map(|parameter| request.parameter(parameter));
    if !LISTED.contains(&component) {
        let reason = format!("Validation failed\n\ncomponent {component} not found\n");
        return Err(ApiError::bad_request(reason));
    }
    let Body { value } = request.json()?;
    if component != "shovel" || leaves_broker(&value) {
        // A remote shovel can reach any host that the broker can, so it needs an administrator.
        request.caller.check_access(Access::Administrator)?;
    }
    let existing = one(&request);
    if request.query.flag("no-replace")
        && let Ok(ApiResponse::Json(other)) = &existing
        && other["value"] != value
    {
        let reason = format!("parameter '{name}' already exists with a different value");
        return Err(ApiError::new(StatusCode::CONFLICT, "conflict", reason));
    }
    let is_new = existing.is_err();
    let entry = json!({"component": component, "vhost": vhost, "name": name, "value": value});
    let document = json!({"parameters": [entry]}).to_string();
    let definitions = warren_definitions::read(document.as_bytes(), None)?;
    if let Some(skipped) = definitions.skipped.first() {
        return Err(ApiError::bad_request(skipped.to_string()));
    }
    for definition in definitions.list {
        request.change(vhost, definition.request.action).await?;
    }
    Ok(ApiResponse::put(is_new))
}

/// Returns whether this is a valid shovel to or from another broker.
fn leaves_broker(shovel: &Json) -> bool {
    let definition = shovel.as_object().cloned().map(shovel::Definition::read);
    definition.is_some_and(|read| read.is_ok_and(|definition| definition.leaves_broker()))
}

async fn remove(request: ApiRequest) -> ApiResult {
    one(&request)?;
    let name = request.parameter("name").to_owned();
    let asked = match request.parameter("component") {
        "shovel" => Administration::DeleteShovel {
            name,
            definition: None,
        },
        "vhost-limits" => Administration::SetVhostLimits(VhostLimits::default()),
        component => Administration::DeletePolicy {
            operator: component == "operator_policy",
            name,
        },
    };
    let vhost = request.parameter("vhost");
    request.administer(vhost, asked).await?;
    Ok(ApiResponse::Done)
}
