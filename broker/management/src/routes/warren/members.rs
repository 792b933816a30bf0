//! Cluster membership. These requests are always served by the leader.

use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::json;
use warren_cluster::{LocalNode, MemberReport, MemberRole};
use warren_contract::members::{
    LEADERSHIP_TRANSFER_PATH, LIMIT_PATH, Member, MembersLimit, PATH, Role,
};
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
        "List cluster members with their `name`, `role`, `address`, `release`, replication `lag` in records, whether \
         they respond to the leader (`answers`), and health issues (`problems`). The leader's entry also gives the \
         length of its `cluster.nodes` (`listed_nodes`). Empty for a standalone node.",
        Sync(list),
    ),
    delete(
        "/api/warren/members/{node}",
        Access::Administrator,
        "Remove a node from the cluster. Its data can't be reused afterwards.",
        Async(|request| Box::pin(remove(request))),
    ),
    put(
        LIMIT_PATH,
        Access::Administrator,
        "Set the maximum cluster size, for example `{\"value\": 1}`. Without a limit, a removed node that is still \
         running rejoins. 0 means the length of `cluster.nodes`.",
        Async(|request| Box::pin(limit(request))),
    ),
    put(
        LEADERSHIP_TRANSFER_PATH,
        Access::Administrator,
        "Transfer leadership to another node. All clients reconnect.",
        Sync(transfer_leadership),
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

fn transfer_leadership(request: &ApiRequest) -> ApiResult {
    let leader = leader(request)?;
    let members = leader.members();
    if !members.iter().any(MemberReport::can_lead) {
        let reason =
            "cannot transfer leadership: no other node is responsive and replicating the log"
                .to_owned();
        return Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "busy",
            reason,
        ));
    }
    leader.leadership_transfer_request.notify_one();
    Ok(ApiResponse::Done)
}

fn leader(request: &ApiRequest) -> Result<&Arc<LocalNode>, ApiError> {
    let node = request.handles.cluster.node.as_ref();
    node.ok_or_else(|| ApiError::bad_request("this node is not part of a cluster".to_owned()))
}
