//! The migration from another broker.

use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::json;
use tracing::Instrument;
use warren_migration::{Settings, StepRequest};

use crate::limits::IMPORT_TIMEOUT;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, get, post, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        "/api/warren/migration",
        Access::Monitoring,
        ResponseSize::List,
        "The progress of the migration from another broker, for each queue, or `null` if there is none.",
        Sync(show),
    ),
    put(
        "/api/warren/migration",
        Access::Administrator,
        "Request a `step` of the migration: `prepare`, `switch`, `undo` or `finish`. The first one needs the `source`, as for the plan. \
         Optional: `max_pause_seconds`, and `force` for `finish`. With the `revision` of a status, or an empty one for none, \
         the request fails if the step, the source, the virtual hosts or the losses have changed since then, or an undo has ended.",
        Async(|request| Box::pin(request_step(request))),
    )
    .with_timeout(IMPORT_TIMEOUT),
    post(
        "/api/warren/migration/plan",
        Access::Administrator,
        "The plan for a migration from the broker at `management_uri`, with `username` and `password`. \
         Optional: `vhosts`, `amqp_uri` and `ca_certificates`. It changes no broker.",
        Async(|request| Box::pin(plan(request))),
    )
    .with_timeout(IMPORT_TIMEOUT),
];

fn show(request: &ApiRequest) -> ApiResult {
    let migration = &request.handles.migration;
    // A migration asks its source in this way.
    if request.query.get("caller") == Some(&format!("{:x}", migration.instance)) {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            "conflict",
            "a broker cannot be its own source",
        ));
    }
    Ok(ApiResponse::Json(json!(migration.status())))
}

async fn plan(request: ApiRequest) -> ApiResult {
    let settings: Settings = request.json()?;
    let plan = request
        .handles
        .migration
        .plan(settings)
        .await
        .map_err(refused)?;
    Ok(ApiResponse::Json(json!(plan)))
}

async fn request_step(mut request: ApiRequest) -> ApiResult {
    let step: StepRequest = request.json()?;
    // The first copied user would replace it.
    request.store_built_in_user().await?;
    let migration = Arc::clone(&request.handles.migration);
    let user = Arc::clone(request.caller.identity.name());
    // The task completes the request even if the client disconnects.
    tokio::spawn(async move { migration.request(step, &user).await }.in_current_span())
        .await
        .map_err(|_| ApiError::stopping())?
        .map_err(refused)?;
    show(&request)
}

fn refused(error: anyhow::Error) -> ApiError {
    ApiError::bad_request(format!("{error:#}"))
}
