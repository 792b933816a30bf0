//! Problems that an administrator has to solve, of all nodes.

use serde_json::{Value as Json, json};
use warren_contract::node;
use warren_node::observability::problems::Problem;

use crate::management::request::ApiRequest;
use crate::management::response::{ApiResponse, ApiResult};
use crate::management::route_types::Handler::Sync;
use crate::management::route_types::{Access, ResponseSize, Route, get};

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/problems",
    Access::Monitoring,
    ResponseSize::Fixed,
    "The problems of all nodes that an administrator has to solve: `node`, `kind`, `message` with the remedy, `since` in seconds since 1970, and whether the node does not store new messages (`lacks_messages`).",
    Sync(list),
)];

fn list(request: &ApiRequest) -> ApiResult {
    let own = request.handles.metrics.problems.list();
    let mut all: Vec<Json> = own
        .iter()
        .map(|problem| describe(node::name(), problem))
        .collect();
    for member in request.handles.cluster.other_members() {
        let name = member.name();
        all.extend(member.problems.iter().map(|it| describe(&name, it)));
    }
    Ok(ApiResponse::Json(all.into()))
}

fn describe(node: &str, problem: &Problem) -> Json {
    let mut fields = json!(problem);
    fields["node"] = node.into();
    fields
}
