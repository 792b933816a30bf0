//! The state of the backup, and the demotion before a standby takes over.

use serde_json::json;

use super::request::ApiRequest;
use super::response::{ApiError, ApiResponse, ApiResult};
use super::route::Handler::{Async, Sync};
use super::route::{Access, Method, ResponseSize, Route, delete, get, put};
use crate::backup::parameters;
use crate::node::Shared;

const DEMOTION: &str = "/api/warren/backup/demotion";

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/warren/backup",
        Access::Monitoring,
        ResponseSize::Fixed,
        "The state of the `backup`, the origin of a `restored` broker, and whether it is `demoted`. Absent parts are `null`.",
        Sync(show),
    ),
    put(
        DEMOTION,
        Access::Administrator,
        "Disconnect and refuse all clients, and end the backup. Its state then has the token for a standby.",
        Async(|request| Box::pin(demote(request))),
    ),
    delete(
        DEMOTION,
        Access::Administrator,
        "Serve clients again after a demotion. A standby accepts the token until the backup has its next manifest.",
        Async(|request| Box::pin(end_demotion(request))),
    ),
];

fn show(request: &ApiRequest) -> ApiResult {
    let (shared, topology) = (&request.shared, &request.topology);
    Ok(ApiResponse::Json(json!({
        "backup": shared.backup.as_ref().map(|backup| backup.to_json()),
        "restored": parameters::restored(topology, shared.cluster_id),
        "demoted": is_demoted(request),
    })))
}

fn is_demoted(request: &ApiRequest) -> bool {
    parameters::demotion(&request.topology, request.shared.cluster_id).is_some()
}

async fn demote(request: ApiRequest) -> ApiResult {
    if request.shared.backup.is_none() {
        let reason = "this broker has no backup that a standby could follow; configure one first";
        return Err(ApiError::bad_request(reason));
    }
    if !is_demoted(&request) {
        let change = parameters::demote(request.shared.cluster_id);
        request.administer("/", change).await?;
    }
    Ok(ApiResponse::Done)
}

async fn end_demotion(request: ApiRequest) -> ApiResult {
    if is_demoted(&request) {
        request.administer("/", parameters::end_demotion()).await?;
    }
    Ok(ApiResponse::Done)
}

/// Refuses changes of a demoted broker, which the standby would lack. Its members may still change.
pub(super) fn check_demotion(route: &Route, shared: &Shared) -> Result<(), ApiError> {
    let is_permitted = route.method == Method::Get
        || route.path == DEMOTION
        || route.path == "/api/warren/hand-over"
        || route.path.starts_with("/api/warren/members");
    if shared.demotion.is_none() || is_permitted {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "this broker is demoted and accepts no changes; use the broker that has taken over, or end the demotion",
    ))
}
