//! The objects that the Kubernetes operator has declared. The management UI marks them.
//!
//! The operator keeps its inventory in global parameters, whose format is in `operator/src/declarations/inventory.rs`.
//! These name the objects of all teams, so this route selects those that the caller may see.

use serde::Deserialize;
use serde_json::{Map, Value as Json, json};

use crate::management::request::ApiRequest;
use crate::management::response::{ApiResponse, ApiResult};
use crate::management::route_types::Handler::Sync;
use crate::management::route_types::{Access, ResponseSize, Route, get};

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/declared",
    Access::Management,
    ResponseSize::List,
    "The objects that the Kubernetes operator has declared, with their `kind` and the `namespace` of their team. The parameters `kind` and `vhost` select some.",
    Sync(list),
)];

/// One parameter of an inventory.
#[derive(Deserialize)]
struct InventoryPart {
    objects: Vec<DeclaredObject>,
}

/// An object of an inventory. A pair is a virtual host and a name.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum DeclaredObject {
    Vhost(String),
    User(String),
    Policy(String, String),
    Exchange(String, String),
    Queue(String, String),
    Binding(Map<String, Json>),
}

fn list(request: &ApiRequest) -> ApiResult {
    let objects = request
        .topology
        .global_parameters()
        .flat_map(|(name, value)| objects_of(request, name, value))
        .filter(|object| is_visible(request, object) && is_selected(request, object));
    Ok(ApiResponse::Json(request.memory.collect(objects)?.into()))
}

/// Returns the objects in a global parameter, if it is a part of an inventory.
fn objects_of(request: &ApiRequest, parameter: &str, value: &str) -> Vec<Json> {
    let (inventory, part_number) = parameter.rsplit_once('_').unwrap_or_default();
    let namespace = inventory.strip_prefix("warren_namespace_");
    if namespace.is_none() && inventory != "warren_declared" {
        return Vec::new();
    }
    // The objects of a team are in its virtual host, so the inventories of other teams need no parsing.
    if let Some(vhost) = namespace
        && !(request.caller.sees(&request.topology, vhost)
            && request.query.get("vhost").is_none_or(|it| it == vhost))
    {
        return Vec::new();
    }
    let Ok(InventoryPart { mut objects }) = serde_json::from_str(value) else {
        return Vec::new();
    };
    // The inventory of a team does not list its virtual host.
    if let Some(namespace) = namespace
        && part_number == "0"
    {
        objects.push(DeclaredObject::Vhost(namespace.to_owned()));
    }
    objects
        .iter()
        .map(|object| object.to_json(namespace))
        .collect()
}

fn is_visible(request: &ApiRequest, object: &Json) -> bool {
    match object["vhost"].as_str() {
        Some(vhost) => request.caller.sees(&request.topology, vhost),
        None => request.caller.is_administrator(),
    }
}

fn is_selected(request: &ApiRequest, object: &Json) -> bool {
    ["kind", "vhost"].into_iter().all(|field| {
        request
            .query
            .get(field)
            .is_none_or(|value| object[field] == value)
    })
}

impl DeclaredObject {
    fn to_json(&self, namespace: Option<&str>) -> Json {
        let mut object = match self {
            Self::Vhost(name) => json!({"kind": "vhost", "vhost": name, "name": name}),
            Self::User(name) => json!({"kind": "user", "name": name}),
            Self::Policy(vhost, name) => json!({"kind": "policy", "vhost": vhost, "name": name}),
            Self::Exchange(vhost, name) => {
                json!({"kind": "exchange", "vhost": vhost, "name": name})
            }
            Self::Queue(vhost, name) => json!({"kind": "queue", "vhost": vhost, "name": name}),
            Self::Binding(fields) => json!({
                "kind": "binding",
                "vhost": fields.get("vhost"),
                "source": fields.get("source"),
                "destination": fields.get("destination"),
                "destination_type": fields.get("to"),
                "routing_key": fields.get("key"),
                "arguments": fields.get("arguments"),
            }),
        };
        object["namespace"] = namespace.into();
        object
    }
}
