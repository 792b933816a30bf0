//! Health issues across all nodes that need an administrator's attention.

use serde_json::json;
use warren_contract::node;
use warren_contract::problems::{PATH, Problem};
use warren_telemetry::problems::ProblemKind;

use crate::request::ApiRequest;
use crate::response::{ApiResponse, ApiResult};
use crate::route_types::Handler::Sync;
use crate::route_types::{Access, ResponseSize, Route, get, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        PATH,
        Access::Monitoring,
        ResponseSize::Fixed,
        "List the health issues that need an administrator, across all nodes. Each has a `node`, a `kind`, a \
         `message` that includes the fix, `since` in Unix seconds, and `lacks_messages`, which is true if the node \
         is not storing new messages.",
        Sync(list),
    ),
    put(
        "/api/warren/problems/join-refused",
        Access::Administrator,
        "Report that a script tried to join this broker to a cluster. Called by `rabbitmqctl join_cluster`.",
        Sync(report_refused_join),
    ),
];

const JOIN_REFUSED: &str = "`rabbitmqctl join_cluster` was refused, so this broker runs alone and shares no queues with the \
     other nodes. List the nodes in cluster.nodes instead (see docs/guides/cluster-without-kubernetes.md), remove the command, and restart";

/// Records a health issue, since startup scripts often ignore the command's error. It lasts until the next restart,
/// when the script would run again.
fn report_refused_join(request: &ApiRequest) -> ApiResult {
    if request.handles.cluster.other_members().is_empty() {
        request
            .handles
            .metrics
            .problems
            .set(ProblemKind::JoinRefused, JOIN_REFUSED);
    }
    Ok(ApiResponse::Done)
}

fn list(request: &ApiRequest) -> ApiResult {
    let own = request.handles.metrics.problems.list();
    let mut all: Vec<Problem> = own
        .iter()
        .map(|problem| describe(node::name(), problem))
        .collect();
    for member in request.handles.cluster.other_members() {
        let name = member.name();
        all.extend(member.problems.iter().map(|it| describe(&name, it)));
    }
    Ok(ApiResponse::Json(json!(all)))
}

fn describe(node: &str, problem: &Problem) -> Problem {
    Problem {
        node: node.to_owned(),
        ..problem.clone()
    }
}
