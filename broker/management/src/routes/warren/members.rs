//! Cluster membership. These requests are always served by the leader.

use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::json;
use warren_contract::members::{HAND_OVER_PATH, LIMIT_PATH, Member, MembersLimit, PATH, Role};
use warren_node::cluster::{LocalNode, MemberReport, MemberRole};
use warren_replication::NodeId;

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        PATH,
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
        LIMIT_PATH,
        Access::Administrator,
        "Set the maximum number of nodes, for example `{\"value\": 1}`. Without it, a removed node that still runs joins again. 0: as many as `cluster.nodes`.",
        Async(|request| Box::pin(limit(request))),
    ),
    put(
        HAND_OVER_PATH,
        Access::Administrator,
        "Let another node lead the cluster. All clients reconnect.",
        Sync(hand_over),
    ),
];

fn list(request: &ApiRequest) -> ApiResult {
    let mut members = Vec::new();
    for report in request.handles.cluster.members() {
        let mut member = describe(&report);
        if member.role == Role::Leader {
            member.problems = request.handles.metrics.problems.list();
            member.listed_nodes = Some(request.handles.cluster.listed_nodes());
        }
        members.push(member);
    }
    Ok(ApiResponse::Json(json!(members)))
}

fn describe(member: &MemberReport) -> Member {
    Member {
        node: member.node.0.to_string(),
        name: member.name(),
        address: member.address.as_deref().map(str::to_owned),
        release: member.release.as_deref().map(str::to_owned),
        role: match member.role {
            MemberRole::Leader => Role::Leader,
            MemberRole::Follower => Role::Follower,
            MemberRole::Learner => Role::Learner,
        },
        lag: member.lag,
        answers: member.answers,
        is_proven: member.is_proven,
        problems: member.problems.clone(),
        listed_nodes: None,
    }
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
    let leader = leader(&request)?;
    let MembersLimit { value } = request.json()?;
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
