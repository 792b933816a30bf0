//! The status of shovels. Their definitions are runtime parameters.

use std::time::SystemTime;

use serde_json::{Map, Value as Json, json};
use time::OffsetDateTime;
use warren_backup::parameters::SHOVELS_STOPPED_REASON;
use warren_contract::node;
use warren_topology::{Administration, Shovel, Vhost};
use warren_transfer::shovel::{self, State};

use super::parameters;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, delete, get};

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/shovels",
        Access::Monitoring,
        ResponseSize::List,
        "The shovels that the caller may see, with their states. `definitions=true` adds each `definition` without passwords.",
        Sync(list),
    ),
    get(
        "/api/shovels/{vhost}",
        Access::Monitoring,
        ResponseSize::List,
        "The shovels of a virtual host, with their states.",
        Sync(of_vhost),
    ),
    get(
        "/api/shovels/vhost/{vhost}/{name}",
        Access::Monitoring,
        ResponseSize::List,
        "The definition of a shovel. Only administrators see its passwords.",
        Sync(one),
    ),
    delete(
        "/api/shovels/vhost/{vhost}/{name}",
        Access::Policymaker,
        "Delete a shovel.",
        Async(|request| Box::pin(remove(request))),
    ),
    delete(
        "/api/shovels/vhost/{vhost}/{name}/restart",
        Access::Policymaker,
        "Let a shovel connect again.",
        Async(|request| Box::pin(restart(request))),
    ),
];

fn list(request: &ApiRequest) -> ApiResult {
    show(request, request.vhosts())
}

fn of_vhost(request: &ApiRequest) -> ApiResult {
    show(request, [request.vhost()?].into_iter())
}

/// Lists shovels. As in RabbitMQ, even administrators need permissions in the virtual host to see them.
fn show<'a>(request: &ApiRequest, vhosts: impl Iterator<Item = &'a Vhost>) -> ApiResult {
    let topology = &request.topology;
    let caller = &request.caller.identity;
    let visible = vhosts.filter(|vhost| topology.may_access_vhost(caller, vhost.name()));
    let shovels = visible.flat_map(Vhost::shovels);
    let described = shovels.map(|shovel| to_json(request, shovel));
    request.sorted(request.memory.collect(described)?)
}

fn one(request: &ApiRequest) -> ApiResult {
    let shovel = named(request)?;
    let parameter = parameters::shovel_for_caller(request, shovel);
    Ok(ApiResponse::Json(parameter))
}

fn named(request: &ApiRequest) -> Result<&Shovel, ApiError> {
    let shovel = request.vhost()?.shovel(request.parameter("name"));
    shovel.map(AsRef::as_ref).ok_or_else(ApiError::not_found)
}

async fn remove(request: ApiRequest) -> ApiResult {
    let name = named(&request)?.name.to_string();
    let asked = Administration::DeleteShovel {
        name,
        definition: None,
    };
    let vhost = request.parameter("vhost");
    request.administer(vhost, asked).await?;
    Ok(ApiResponse::Done)
}

async fn restart(request: ApiRequest) -> ApiResult {
    request.handles.shovels.restart(named(&request)?);
    Ok(ApiResponse::Done)
}

/// Converts the status of a shovel to JSON with RabbitMQ's names.
fn to_json(request: &ApiRequest, shovel: &Shovel) -> Json {
    let status = request.handles.shovels.status(shovel);
    let quarantined = status.as_ref().and_then(|status| status.quarantined());
    let (state, since) = status.map_or_else(
        || (state_without_task(request, shovel), SystemTime::now()),
        |status| status.get(),
    );
    let mut fields = Map::new();
    let mut put = |name: &str, value: Json| drop(fields.insert(name.to_owned(), value));
    put("node", node::name().into());
    put("timestamp", timestamp(since).into());
    put("name", (*shovel.name).into());
    put("vhost", (*shovel.vhost).into());
    put("type", "dynamic".into());
    if let Some(quarantined) = quarantined {
        put("quarantined", json!(quarantined));
    }
    if request.query.flag("definitions") {
        let mut definition = shovel::definition(shovel);
        shovel::remove_passwords(&mut definition);
        put("definition", definition.into());
    }
    match state {
        State::Starting => put("state", "starting".into()),
        State::Terminated(reason) => {
            put("state", "terminated".into());
            put("reason", reason.into());
        }
        State::Running(running) => {
            let state = if running.blockage.is_some() {
                "blocked"
            } else {
                "running"
            };
            put("state", state.into());
            put("blocked_status", state.into());
            if let Some(blockage) = running.blockage {
                put("reason", blockage.to_string().into());
            }
            put("src_uri", (*running.source_uri).into());
            put("src_protocol", "amqp091".into());
            put("dest_uri", (*running.destination_uri).into());
            put("dest_protocol", "amqp091".into());
            put("forwarded", running.forwarded.into());
            put("pending", running.pending.into());
            put(
                "remaining",
                running
                    .remaining
                    .map_or_else(|| json!("unlimited"), Json::from),
            );
            for (field, value) in shovel::definition(shovel) {
                let shown = match field.as_str() {
                    "src-queue" | "src-exchange" | "src-exchange-key" | "dest-queue"
                    | "dest-exchange" | "dest-exchange-key" => field.replace('-', "_"),
                    _ => continue,
                };
                put(&shown, value);
            }
        }
    }
    fields.into()
}

fn state_without_task(request: &ApiRequest, shovel: &Shovel) -> State {
    if request.handles.parameters.has_started_demoted() {
        State::Terminated("this broker is demoted".to_owned())
    } else if !request.handles.parameters.may_run(shovel) {
        State::Terminated(SHOVELS_STOPPED_REASON.to_owned())
    } else {
        State::Starting
    }
}

/// Returns the time in UTC, in RabbitMQ's format.
fn timestamp(at: SystemTime) -> String {
    let at = OffsetDateTime::from(at);
    let date = at.date();
    let hour = at.hour();
    let minute = at.minute();
    let second = at.second();
    let year = date.year();
    let month = u8::from(date.month());
    let day = date.day();
    format!("{year}-{month:02}-{day:02} {hour}:{minute:02}:{second:02}")
}
