//! The state of the backup, and the demotion before a standby takes over.

use serde_json::json;
use warren_backup::parameters;
use warren_contract::backup::{
    BackupOverview, DEMOTION_PATH, FULL_BACKUP_PATH, FullBackupRequested, PATH,
};
use warren_contract::members;
use warren_node::observability::problems::ProblemKind;

use crate::handles::ApiHandles;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, Method, ResponseSize, Route, delete, get, post, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        PATH,
        Access::Monitoring,
        ResponseSize::Fixed,
        "The state of the `backup`, the origin of a `restored` broker, a `restore_problem` if its settings have no effect, and whether it is `demoted`. Absent parts are `null`.",
        Sync(show),
    ),
    post(
        FULL_BACKUP_PATH,
        Access::Administrator,
        "Upload the whole log again. It is complete when `last_full_backup` in the state reaches the `time` in the response.",
        Sync(request_full_backup),
    ),
    put(
        DEMOTION_PATH,
        Access::Administrator,
        "Disconnect and refuse all clients, and end the backup. Its state then has the token for a standby.",
        Async(|request| Box::pin(demote(request))),
    ),
    delete(
        DEMOTION_PATH,
        Access::Administrator,
        "Serve clients again after a demotion. A standby accepts the token until the backup has its next manifest.",
        Async(|request| Box::pin(end_demotion(request))),
    ),
];

fn show(request: &ApiRequest) -> ApiResult {
    let handles = &request.handles;
    Ok(ApiResponse::Json(json!(BackupOverview {
        backup: handles.backup.as_ref().map(|backup| backup.status()),
        restored: handles.parameters.restored(&request.topology),
        restore_problem: handles
            .metrics
            .problems
            .message(&[ProblemKind::RestoreFailed]),
        demoted: is_demoted(request),
    })))
}

fn request_full_backup(request: &ApiRequest) -> ApiResult {
    let backup = request
        .handles
        .backup
        .as_ref()
        .ok_or_else(|| ApiError::bad_request("this broker has no backup"))?;
    Ok(ApiResponse::Json(json!(FullBackupRequested {
        time: backup.request_full_backup()
    })))
}

fn is_demoted(request: &ApiRequest) -> bool {
    request.handles.parameters.is_demoted(&request.topology)
}

async fn demote(request: ApiRequest) -> ApiResult {
    if request.handles.backup.is_none() {
        let reason = "this broker has no backup that a standby could follow; configure one first";
        return Err(ApiError::bad_request(reason));
    }
    if !is_demoted(&request) {
        let change = request.handles.parameters.demote();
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
pub(crate) fn check_demotion(route: &Route, handles: &ApiHandles) -> Result<(), ApiError> {
    let is_permitted = route.method == Method::Get
        || route.path == DEMOTION_PATH
        || route.path.starts_with(super::session::PATH)
        || route.path == members::HAND_OVER_PATH
        || route.path.starts_with(members::PATH);
    if !handles.parameters.has_started_demoted() || is_permitted {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "this broker is demoted and accepts no changes; use the broker that has taken over, or end the demotion",
    ))
}
