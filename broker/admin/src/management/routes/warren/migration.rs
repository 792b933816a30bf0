//! The migration from another broker.

use serde::Deserialize;
use serde_json::{Value as Json, json};
use warren_core::topology::{Administration, SecretJson};
use warren_platform::random::random;

use crate::definitions::{Definition, Skipped, report};
use crate::json::size::parsed_bytes;
use crate::limits::IMPORT_TIMEOUT;
use crate::management::request::ApiRequest;
use crate::management::response::{ApiError, ApiResponse, ApiResult};
use crate::management::route_types::Handler::{Async, Sync};
use crate::management::route_types::{Access, ResponseSize, Route, delete, get, put};
use crate::management::routes::definitions;
use crate::migration::{Progress, Report, Settings, Source, stored_settings};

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
        "Import the definitions of a running RabbitMQ, and move its messages to this broker until the migration is deleted. \
         The response names the entries that are skipped.",
        Async(|request| Box::pin(begin(request))),
    )
    .with_timeout(IMPORT_TIMEOUT),
    delete(
        "/api/warren/migration",
        Access::Administrator,
        "End the migration, and forget the password of the source.",
        Async(|request| Box::pin(end(request))),
    ),
];

/// The body of a new migration.
#[derive(Deserialize)]
struct Body {
    management_uri: String,
    amqp_uri: Option<String>,
    username: String,
    password: String,
    ca_certificates: Option<String>,
    managed_by: Option<String>,
}

fn show(request: &ApiRequest) -> ApiResult {
    let Some(settings) = stored_settings(&request.topology) else {
        return Ok(ApiResponse::Json(Json::Null));
    };
    let report = request.handles.migration.report();
    let is_complete = report.as_ref().is_some_and(Report::is_complete);
    let report = report.unwrap_or_default();
    let queues = report.queues.iter().map(|queue| {
        let mut shown = json!({
            "vhost": queue.vhost,
            "name": queue.name,
            "state": queue.progress.name(),
            "messages": queue.messages,
        });
        if let Progress::Failed(reason) = &queue.progress {
            shown["reason"] = reason.as_str().into();
        }
        shown
    });
    Ok(ApiResponse::Json(json!({
        "source": settings.management_uri,
        "managed_by": settings.managed_by,
        "complete": is_complete,
        "problem": report.problem,
        "clients": report.clients,
        "queues": queues.collect::<Vec<Json>>(),
    })))
}

async fn begin(mut request: ApiRequest) -> ApiResult {
    let body: Body = request.json()?;
    let stored = stored_settings(&request.topology);
    // With the same id, streams continue instead of arriving twice.
    let same = stored
        .as_ref()
        .filter(|stored| stored.management_uri == body.management_uri);
    let id = same.map_or_else(|| random() as u64, |stored| stored.id);
    let mut settings = Settings {
        management_uri: body.management_uri,
        amqp_uri: body.amqp_uri,
        username: body.username,
        password: body.password,
        ca_certificates: body.ca_certificates,
        managed_by: body.managed_by,
        id,
    };
    if stored.is_some_and(|stored| stored.is_same_source(&settings)) {
        return Ok(ApiResponse::Json(json!({"skipped": []})));
    }
    let shown = settings.management_uri.clone();
    let unusable = |reason| ApiError::bad_request(format!("cannot use {shown}: {reason}"));
    let source = Source::new(&settings, &request.handles.alarms);
    if settings.amqp_uri.is_none() {
        settings.amqp_uri = Some(source.amqp_uri().await.map_err(unusable)?);
    }
    settings
        .vhost_uri("/")
        .map_err(|reason| ApiError::bad_request(format!("amqp_uri: {reason}")))?;
    let document = source.definitions().await.map_err(unusable)?;
    request.memory.charge(parsed_bytes(&document)).await?;
    // The source's shovels still run there.
    let is_wanted = |definition: &Definition| !definition.is_shovel();
    let skipped = definitions::apply(&mut request, move || Ok(document), is_wanted).await?;
    if skipped.iter().any(Skipped::concerns_policies) {
        let lines = report(&skipped).join("; ");
        return Err(ApiError::bad_request(format!(
            "the migration cannot begin without the source's policies: {lines}"
        )));
    }
    let text = serde_json::to_string(&settings).map_err(|_| ApiError::defect())?;
    let settings = Some(SecretJson(text.into()));
    request
        .administer("/", Administration::SetMigration { settings })
        .await?;
    Ok(ApiResponse::Json(json!({"skipped": report(&skipped)})))
}

async fn end(request: ApiRequest) -> ApiResult {
    if request.topology.migration().is_none() {
        return Err(ApiError::not_found());
    }
    let asked = Administration::SetMigration { settings: None };
    request.administer("/", asked).await?;
    Ok(ApiResponse::Done)
}
