//! Policies and operator policies.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_json::tables::of_table;
use warren_json::{arguments, fields};
use warren_topology::{
    Action, Administration, Policy, PolicyDeclaration, Vhost, policy_key_applies,
};

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/policies",
        Access::Management,
        ResponseSize::List,
        "List the policies visible to the caller.",
        Sync(|request| list(request, false)),
    ),
    get(
        "/api/policies/{vhost}",
        Access::Management,
        ResponseSize::List,
        "List the policies in a virtual host.",
        Sync(|request| of_vhost(request, false)),
    ),
    get(
        "/api/policies/{vhost}/{policy}",
        Access::Policymaker,
        ResponseSize::List,
        "Get a policy.",
        Sync(|request| one(request, false)),
    ),
    put(
        "/api/policies/{vhost}/{policy}",
        Access::Policymaker,
        "Create or update a policy.",
        Async(|request| Box::pin(make(request, false))),
    ),
    delete(
        "/api/policies/{vhost}/{policy}",
        Access::Policymaker,
        "Delete a policy.",
        Async(|request| Box::pin(remove(request, false))),
    ),
    get(
        "/api/operator-policies",
        Access::Management,
        ResponseSize::List,
        "List the operator policies visible to the caller.",
        Sync(|request| list(request, true)),
    ),
    get(
        "/api/operator-policies/{vhost}",
        Access::Management,
        ResponseSize::List,
        "List the operator policies in a virtual host.",
        Sync(|request| of_vhost(request, true)),
    ),
    get(
        "/api/operator-policies/{vhost}/{policy}",
        Access::Administrator,
        ResponseSize::List,
        "Get an operator policy.",
        Sync(|request| one(request, true)),
    ),
    put(
        "/api/operator-policies/{vhost}/{policy}",
        Access::Administrator,
        "Create or update an operator policy.",
        Async(|request| Box::pin(make(request, true))),
    ),
    delete(
        "/api/operator-policies/{vhost}/{policy}",
        Access::Administrator,
        "Delete an operator policy.",
        Async(|request| Box::pin(remove(request, true))),
    ),
];

/// True for operator policies.
type Operator = bool;

/// Returns the policies of a virtual host, sorted by name.
pub(super) fn records(vhost: &Vhost, operator: Operator) -> Vec<&Policy> {
    let mut records: Vec<_> = vhost
        .policies()
        .map(AsRef::as_ref)
        .filter(|policy| policy.operator == operator)
        .collect();
    records.sort_unstable_by(|one: &&Policy, other| one.name.cmp(&other.name));
    records
}

fn list(request: &ApiRequest, operator: Operator) -> ApiResult {
    let all = request.vhosts().flat_map(|vhost| records(vhost, operator));
    request.sorted(request.memory.collect(all.map(to_json))?)
}

fn of_vhost(request: &ApiRequest, operator: Operator) -> ApiResult {
    let all = records(request.vhost()?, operator).into_iter();
    request.sorted(request.memory.collect(all.map(to_json))?)
}

fn one(request: &ApiRequest, operator: Operator) -> ApiResult {
    found(request, operator).map(|policy| ApiResponse::Json(to_json(policy)))
}

fn found(request: &ApiRequest, operator: Operator) -> Result<&Policy, ApiError> {
    let mut records = records(request.vhost()?, operator).into_iter();
    records
        .find(|policy| *policy.name == *request.parameter("policy"))
        .ok_or_else(ApiError::not_found)
}

fn to_json(policy: &Policy) -> Json {
    let mut object = rule(policy);
    object["vhost"] = (*policy.vhost).into();
    object["name"] = (*policy.name).into();
    object
}

/// Converts a policy to JSON without its name and virtual host.
pub(super) fn rule(policy: &Policy) -> Json {
    json!({
        "pattern": policy.pattern.as_str(),
        "apply-to": policy.apply_to.name(),
        "definition": of_table(&policy.definition),
        "priority": policy.priority,
    })
}

/// The body of a policy.
#[derive(Deserialize)]
struct Body {
    pattern: String,
    #[serde(deserialize_with = "fields::arguments")]
    definition: BTreeMap<String, Json>,
    #[serde(default, deserialize_with = "fields::integer")]
    priority: i64,
    #[serde(default, rename = "apply-to")]
    apply_to: Option<String>,
}

impl Body {
    fn declaration(self, name: String, operator: Operator) -> Result<PolicyDeclaration, String> {
        Ok(PolicyDeclaration {
            name,
            operator,
            apply_to: warren_definitions::policy_target(self.apply_to.as_deref())?,
            definition: arguments::table(&self.definition)?,
            pattern: self.pattern,
            priority: self.priority,
        })
    }
}

async fn make(request: ApiRequest, operator: Operator) -> ApiResult {
    let body: Body = request.json()?;
    let vhost = request.target_vhost()?;
    if let Some(type_) = request.query.get("queue-type")
        && let Some(key) = body
            .definition
            .keys()
            .find(|key| !policy_key_applies(key, type_))
    {
        return Err(ApiError::bad_request(format!(
            "the key {key} does not apply to {type_} queues; remove it"
        )));
    }
    let is_new = found(&request, operator).is_err();
    let declaration = body
        .declaration(request.parameter("policy").to_owned(), operator)
        .map_err(ApiError::bad_request)?;
    let action = Action::Administer(Administration::PutPolicy(declaration));
    request.declare(vhost.name(), action).await?;
    Ok(ApiResponse::put(is_new))
}

async fn remove(request: ApiRequest, operator: Operator) -> ApiResult {
    let name = found(&request, operator)?.name.to_string();
    request
        .administer(
            request.parameter("vhost"),
            Administration::DeletePolicy { operator, name },
        )
        .await?;
    Ok(ApiResponse::Done)
}
