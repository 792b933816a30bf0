//! Backup status, and demoting the broker for a switchover.

use serde_json::json;
use warren_backup::parameters;
use warren_contract::backup::{
    BackupOverview, DEMOTION_PATH, FULL_BACKUP_PATH, FullBackupRequested, PATH,
};
use warren_contract::members;
use warren_telemetry::problems::ProblemKind;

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
        "Get the `backup` status, where a `restored` broker was restored from, a `restore_problem` if the restore \
         settings had no effect, and whether the broker is `demoted`. Fields that don't apply are `null`.",
        Sync(show),
    ),
    post(
        FULL_BACKUP_PATH,
        Access::Administrator,
        "Start a full backup. It is complete once `last_full_backup` in the backup status reaches the `time` in the response.",
        Sync(request_full_backup),
    ),
    put(
        DEMOTION_PATH,
        Access::Administrator,
        "Demote the broker for a switchover: disconnect and refuse all clients, and finish the backup. The backup \
         status then contains the token for the standby.",
        Async(|request| Box::pin(demote(request))),
    ),
    delete(
        DEMOTION_PATH,
        Access::Administrator,
        "End a demotion and serve clients again. A standby still accepts the token until the backup writes its next manifest.",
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
        .ok_or_else(|| ApiError::bad_request("backups are not configured"))?;
    Ok(ApiResponse::Json(json!(FullBackupRequested {
        time: backup.request_full_backup()
    })))
}

fn is_demoted(request: &ApiRequest) -> bool {
    request.handles.parameters.is_demoted(&request.topology)
}

async fn demote(request: ApiRequest) -> ApiResult {
    if request.handles.backup.is_none() {
        let reason = "backups are not configured, so no standby could take over; configure them before demoting this broker";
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

/// Rejects changes on a demoted broker, since they would never reach the standby. Membership changes are still allowed.
pub(crate) fn check_demotion(route: &Route, handles: &ApiHandles) -> Result<(), ApiError> {
    let is_permitted = route.method == Method::Get
        || route.path == DEMOTION_PATH
        || route.path.starts_with(super::session::PATH)
        || route.path == members::LEADERSHIP_TRANSFER_PATH
        || route.path.starts_with(members::PATH);
    if !handles.parameters.has_started_demoted() || is_permitted {
        return Ok(());
    }
    Err(ApiError::bad_request(
        "this broker is demoted and accepts no changes; use the broker that took over, or end the demotion",
    ))
}
