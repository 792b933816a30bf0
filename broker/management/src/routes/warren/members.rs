//! Cluster membership. These requests are always served by the leader.

use std::sync::Arc;

use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_node::cluster::{LocalNode, MemberReport, MemberRole};
use warren_node::observability::problems::Problem;
use warren_replication::NodeId;

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        "/api/warren/members",
        Access::Monitoring,
        ResponseSize::Fixed,
        "The nodes of the cluster with their `name`, their `role`, their `address`, their `release`, the number of records that they lack (`lag`), whether they answer the leader (`answers`), and their `problems`. The leader also has the length of its `cluster.nodes` (`listed_nodes`). Empty without other nodes.",
        Sync(list),
    ),
    delete(
        "/api/warren/members/{node}",
        Access::Administrator,
        "Remove a node from the cluster. Its data is worthless then.",
        Async(|request| Box::pin(remove(request))),
    ),
    put(
        "/api/warren/members-limit",
        Access::Administrator,
        "Set the maximum number of nodes, for example `{\"value\": 1}`. Without it, a removed node that still runs joins again. 0: as many as `cluster.nodes`.",
        Async(|request| Box::pin(limit(request))),
    ),
    put(
        "/api/warren/hand-over",
        Access::Administrator,
        "Let another node lead the cluster. All clients reconnect.",
        Sync(hand_over),
    ),
];

fn list(request: &ApiRequest) -> ApiResult {
    let members = request.handles.cluster.members();
    let own_problems = request.handles.metrics.problems.list();
    let described = members.iter().map(|member| {
        if member.role != MemberRole::Leader {
            return describe(member, &member.problems);
        }
        let mut leader = describe(member, &own_problems);
        leader["listed_nodes"] = request.handles.cluster.listed_nodes().into();
        leader
    });
    Ok(ApiResponse::Json(described.collect()))
}

fn describe(member: &MemberReport, problems: &[Problem]) -> Json {
    let role = match member.role {
        MemberRole::Leader => "leader",
        MemberRole::Follower => "follower",
        MemberRole::Learner => "learner",
    };
    json!({
        // Send the ID as a string, since JavaScript can't represent 64-bit integers.
        "node": member.node.0.to_string(),
        "name": member.name(),
        "address": member.address.as_deref(),
        "release": member.release.as_deref(),
        "role": role,
        "lag": member.lag,
        "answers": member.answers,
        "is_proven": member.is_proven,
        "problems": problems,
    })
}

async fn remove(request: ApiRequest) -> ApiResult {
    let leader = leader(&request)?;
    let text = request.parameter("node");
    let node = text.parse().map(NodeId).map_err(|_| {
        ApiError::bad_request(format!(
            "{text} is not a node id; see GET /api/warren/members"
        ))
    })?;
    match leader.remove_member(node).await {
        Ok(()) => Ok(ApiResponse::Done),
        Err(reason) => Err(ApiError::bad_request(reason)),
    }
}

async fn limit(request: ApiRequest) -> ApiResult {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Limit {
        value: u64,
    }
    let leader = leader(&request)?;
    let Limit { value } = request.json()?;
    match leader.limit_members(value).await {
        Ok(()) => Ok(ApiResponse::Done),
        Err(reason) => Err(ApiError::bad_request(reason)),
    }
}

fn hand_over(request: &ApiRequest) -> ApiResult {
    let leader = leader(request)?;
    let members = leader.members();
    if !members.iter().any(MemberReport::can_lead) {
        let reason =
            "no other node can lead the cluster now, because none answers and copies its log"
                .to_owned();
        return Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "busy",
            reason,
        ));
    }
    leader.hand_over_request.notify_one();
    Ok(ApiResponse::Done)
}

fn leader(request: &ApiRequest) -> Result<&Arc<LocalNode>, ApiError> {
    let node = request.handles.cluster.node.as_ref();
    node.ok_or_else(|| ApiError::bad_request("this node belongs to no cluster".to_owned()))
}
