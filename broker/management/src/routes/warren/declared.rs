//! Lists the objects declared by the Kubernetes operator, so that the UI can mark them.
//!
//! The operator keeps its inventory in global parameters (see `operator/src/declarations/inventory.rs` for the format).
//! Those cover every tenant, so this route filters them down to what the caller may see.

use std::collections::HashMap;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use warren_contract::declared::{DeclaredBinding, DeclaredObject};
use warren_model::QueueId;
use warren_topology::QueueRecord;

use crate::request::ApiRequest;
use crate::response::{ApiResponse, ApiResult};
use crate::route_types::Handler::Sync;
use crate::route_types::{Access, ResponseSize, Route, get};

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/declared",
    Access::Management,
    ResponseSize::List,
    "List the objects declared by the Kubernetes operator, with their `kind` and their tenant's `namespace`. Filter \
     with the `kind`, `vhost` and `name` parameters.",
    Sync(list),
)];

/// The part of an inventory stored in one global parameter.
#[derive(Deserialize)]
struct InventoryPart {
    objects: Vec<InventoryEntry>,
}

/// An inventory entry. Pairs are `(vhost, name)`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum InventoryEntry {
    Vhost(String),
    User(String),
    Policy(String, String),
    Exchange(String, String),
    Queue(String, String),
    Binding(Map<String, Json>),
}

fn list(request: &ApiRequest) -> ApiResult {
    let objects = visible_objects(request)
        .filter(|(object, _)| object.is_selected(request))
        .map(|(object, namespace)| json!(object.describe(namespace)));
    Ok(ApiResponse::Json(request.memory.collect(objects)?.into()))
}

/// Returns the inventory entries for the given queues, in the route's format.
pub(super) fn of_queues(
    request: &ApiRequest,
    queues: &[Arc<QueueRecord>],
) -> HashMap<QueueId, Json> {
    let ids: HashMap<(&str, &str), QueueId> = queues
        .iter()
        .map(|queue| ((&*queue.vhost, &*queue.name), queue.id))
        .collect();
    let mut found = HashMap::new();
    for (object, namespace) in visible_objects(request) {
        if let InventoryEntry::Queue(vhost, name) = &object
            && let Some(id) = ids.get(&(vhost.as_str(), name.as_str()))
        {
            found.insert(*id, json!(object.describe(namespace)));
        }
    }
    found
}

/// Returns the objects the caller may see, each with its tenant's namespace.
fn visible_objects(request: &ApiRequest) -> impl Iterator<Item = (InventoryEntry, Option<&str>)> {
    request
        .topology
        .global_parameters()
        .flat_map(|(name, value)| objects_of(request, name, value))
        .filter(|(object, _)| match object.vhost() {
            Some(vhost) => request.caller.sees(&request.topology, vhost),
            None => request.caller.is_administrator(),
        })
}

/// Returns the objects in a global parameter, or nothing if it isn't part of an inventory.
fn objects_of<'a>(
    request: &ApiRequest,
    parameter: &'a str,
    value: &str,
) -> Vec<(InventoryEntry, Option<&'a str>)> {
    let (inventory, part_number) = parameter.rsplit_once('_').unwrap_or_default();
    let namespace = inventory.strip_prefix("warren_namespace_");
    if namespace.is_none() && inventory != "warren_declared" {
        return Vec::new();
    }
    // A tenant's objects all live in its own virtual host, so skip parsing other tenants' inventories.
    if let Some(vhost) = namespace
        && !(request.caller.sees(&request.topology, vhost)
            && request.query.get("vhost").is_none_or(|it| it == vhost))
    {
        return Vec::new();
    }
    let Ok(InventoryPart { mut objects }) = serde_json::from_str(value) else {
        return Vec::new();
    };
    // A tenant's inventory doesn't list the virtual host itself.
    if let Some(namespace) = namespace
        && part_number == "0"
    {
        objects.push(InventoryEntry::Vhost(namespace.to_owned()));
    }
    objects
        .into_iter()
        .map(|object| (object, namespace))
        .collect()
}

impl InventoryEntry {
    fn kind(&self) -> &'static str {
        match self {
            Self::Vhost(_) => "vhost",
            Self::User(_) => "user",
            Self::Policy(..) => "policy",
            Self::Exchange(..) => "exchange",
            Self::Queue(..) => "queue",
            Self::Binding(_) => "binding",
        }
    }

    fn vhost(&self) -> Option<&str> {
        match self {
            Self::User(_) => None,
            Self::Vhost(vhost)
            | Self::Policy(vhost, _)
            | Self::Exchange(vhost, _)
            | Self::Queue(vhost, _) => Some(vhost),
            Self::Binding(fields) => fields.get("vhost")?.as_str(),
        }
    }

    /// Returns whether the object has this name. A binding matches either of its ends.
    fn has_name(&self, wanted: &str) -> bool {
        match self {
            Self::Vhost(name)
            | Self::User(name)
            | Self::Policy(_, name)
            | Self::Exchange(_, name)
            | Self::Queue(_, name) => name == wanted,
            Self::Binding(fields) => ["source", "destination"]
                .into_iter()
                .any(|end| fields.get(end).is_some_and(|name| name == wanted)),
        }
    }

    fn is_selected(&self, request: &ApiRequest) -> bool {
        let query = &request.query;
        query.get("kind").is_none_or(|kind| kind == self.kind())
            && query
                .get("vhost")
                .is_none_or(|vhost| Some(vhost) == self.vhost())
            && query.get("name").is_none_or(|name| self.has_name(name))
    }

    fn describe(&self, namespace: Option<&str>) -> DeclaredObject {
        let mut object = DeclaredObject {
            kind: self.kind().to_owned(),
            namespace: namespace.map(str::to_owned),
            vhost: self.vhost().map(str::to_owned),
            ..DeclaredObject::default()
        };
        match self {
            Self::Vhost(name)
            | Self::User(name)
            | Self::Policy(_, name)
            | Self::Exchange(_, name)
            | Self::Queue(_, name) => object.name = Some(name.clone()),
            Self::Binding(fields) => {
                let text = |key| Some(fields.get(key)?.as_str()?.to_owned());
                object.binding = Some(DeclaredBinding {
                    source: text("source").unwrap_or_default(),
                    destination: text("destination").unwrap_or_default(),
                    destination_type: text("to"),
                    routing_key: text("key"),
                    arguments: fields.get("arguments").cloned(),
                });
            }
        }
        object
    }
}
