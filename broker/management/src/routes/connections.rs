//! Connections, their channels and consumers.

use std::sync::Arc;

use serde_json::Value as Json;
use warren_engine::connections::ConnectionCommand;
use warren_engine::connections::info::ConnectionInfo;
use warren_engine::statistics::{ChannelReport, ConnectionReport};
use warren_model::ConsumerKey;
use warren_queue::QueueFilter;
use warren_telemetry::audit_log;

use super::queues;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, delete, get};
use crate::statistics_json;

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/connections",
        Access::Management,
        ResponseSize::Clients,
        OWN,
        Async(|request| Box::pin(list(request))),
    ),
    get(
        "/api/connections/{connection}",
        Access::Management,
        ResponseSize::Object,
        "Get a connection.",
        Async(|request| Box::pin(one(request))),
    ),
    delete(
        "/api/connections/{connection}",
        Access::Management,
        "Close a connection. The `x-reason` header sets the reason sent to the client.",
        Async(|request| Box::pin(close(request))),
    ),
    get(
        "/api/connections/{connection}/channels",
        Access::Management,
        ResponseSize::Clients,
        "List a connection's channels.",
        Async(|request| Box::pin(channels_of_one(request))),
    ),
    get(
        "/api/connections/username/{user}",
        Access::Management,
        ResponseSize::Clients,
        "List a user's connections. Listing another user's requires the `monitoring` tag.",
        Async(|request| Box::pin(list_of_user(request))),
    ),
    delete(
        "/api/connections/username/{user}",
        Access::Management,
        "Close all of a user's connections.",
        Async(|request| Box::pin(close_all(request))),
    ),
    get(
        "/api/vhosts/{vhost}/connections",
        Access::Management,
        ResponseSize::Clients,
        OWN,
        Async(|request| Box::pin(list_of_vhost(request))),
    ),
    get(
        "/api/channels",
        Access::Management,
        ResponseSize::Clients,
        OWN_CHANNELS,
        Async(|request| Box::pin(channels(request))),
    ),
    get(
        "/api/vhosts/{vhost}/channels",
        Access::Management,
        ResponseSize::Clients,
        OWN_CHANNELS,
        Async(|request| Box::pin(channels(request))),
    ),
    get(
        "/api/channels/{channel}",
        Access::Management,
        ResponseSize::Object,
        "Get a channel.",
        Async(|request| Box::pin(channel(request))),
    ),
    get(
        "/api/consumers",
        Access::Management,
        ResponseSize::Clients,
        "List the caller's consumers. Users with the `monitoring` tag see all consumers.",
        Async(|request| Box::pin(consumers(request))),
    ),
    get(
        "/api/consumers/{vhost}",
        Access::Management,
        ResponseSize::Clients,
        "The same, limited to one virtual host.",
        Async(|request| Box::pin(consumers(request))),
    ),
];

const OWN: &str =
    "List the caller's connections. Users with the `monitoring` tag see all connections.";
const OWN_CHANNELS: &str =
    "List the caller's channels. Users with the `monitoring` tag see all channels.";

/// RabbitMQ's default close reason.
const NO_REASON: &str = "Closed via management plugin";

/// Returns the connections that the caller may see.
pub(super) async fn visible(request: &ApiRequest) -> Vec<ConnectionReport> {
    visible_of(request, |_| true).await
}

/// Returns the connections that the caller may see and that `is_wanted` selects.
async fn visible_of(
    request: &ApiRequest,
    is_wanted: impl Fn(&ConnectionInfo) -> bool,
) -> Vec<ConnectionReport> {
    request
        .handles
        .statistics
        .connections(|facts| is_visible(request, facts) && is_wanted(facts))
        .await
}

fn is_visible(request: &ApiRequest, facts: &ConnectionInfo) -> bool {
    request.caller.is_monitor() || is_of(facts, request.caller.identity.name())
}

fn is_of(facts: &ConnectionInfo, name: &str) -> bool {
    !name.is_empty() && facts.user() == name
}

fn to_json_list(
    request: &ApiRequest,
    connections: &[ConnectionReport],
) -> Result<Vec<Json>, ApiError> {
    let rates = request.handles.statistics.rates();
    let objects = connections
        .iter()
        .map(|report| Json::Object(statistics_json::connection(report, &rates)));
    request.memory.collect(objects)
}

async fn list(request: ApiRequest) -> ApiResult {
    request.paginated(to_json_list(&request, &visible(&request).await)?)
}

async fn list_of_vhost(request: ApiRequest) -> ApiResult {
    let vhost = request.vhost()?.name();
    let connections = visible_of(&request, |facts| *facts.vhost() == **vhost).await;
    request.paginated(to_json_list(&request, &connections)?)
}

async fn list_of_user(request: ApiRequest) -> ApiResult {
    let name = request.parameter("user");
    if !request.caller.is_monitor() && **request.caller.identity.name() != *name {
        return Err(ApiError::not_authorised(Access::Policymaker.refusal()));
    }
    let connections = visible_of(&request, |facts| is_of(facts, name)).await;
    request.sorted(to_json_list(&request, &connections)?)
}

/// Returns the connection in the path, if the caller may see it.
fn named(request: &ApiRequest) -> Result<Arc<ConnectionInfo>, ApiError> {
    let all = request.handles.connections.all();
    let found = all
        .into_iter()
        .find(|facts| facts.name() == request.parameter("connection"));
    let facts = found.ok_or_else(ApiError::not_found)?;
    if is_visible(request, &facts) {
        return Ok(facts);
    }
    Err(ApiError::not_authorised(Access::Policymaker.refusal()))
}

/// Returns the connection in the path with its statistics.
async fn described(request: &ApiRequest) -> Result<ConnectionReport, ApiError> {
    let id = named(request)?.id;
    let found = request
        .handles
        .statistics
        .connections(|facts| facts.id == id)
        .await;
    found.into_iter().next().ok_or_else(ApiError::not_found)
}

async fn one(request: ApiRequest) -> ApiResult {
    let report = described(&request).await?;
    Ok(ApiResponse::Json(Json::Object(
        statistics_json::connection(&report, &request.handles.statistics.rates()),
    )))
}

async fn close(request: ApiRequest) -> ApiResult {
    let facts = named(&request)?;
    check_closes(&request, facts.user())?;
    send_close(&request, &facts);
    Ok(ApiResponse::Done)
}

async fn close_all(request: ApiRequest) -> ApiResult {
    let name = request.parameter("user");
    check_closes(&request, name)?;
    let all = request.handles.connections.all();
    all.iter()
        .filter(|facts| is_of(facts, name))
        .for_each(|facts| send_close(&request, facts));
    Ok(ApiResponse::Done)
}

/// Only administrators may close other users' connections.
fn check_closes(request: &ApiRequest, owner: &str) -> Result<(), ApiError> {
    if request.caller.is_administrator() || **request.caller.identity.name() == *owner {
        return Ok(());
    }
    Err(ApiError::not_authorised(Access::Policymaker.refusal()))
}

fn send_close(request: &ApiRequest, facts: &ConnectionInfo) {
    let reason = request.reason.as_deref().unwrap_or(NO_REASON);
    audit_log::closed(request.caller.identity.name(), &facts.name(), reason);
    request
        .handles
        .connections
        .command(facts.id, ConnectionCommand::Close(reason.to_owned()));
}

fn channel_to_json_list(
    request: &ApiRequest,
    channels: &[ChannelReport],
) -> Result<Vec<Json>, ApiError> {
    let rates = request.handles.statistics.rates();
    let objects = channels
        .iter()
        .map(|report| Json::Object(statistics_json::channel(report, &rates)));
    request.memory.collect(objects)
}

async fn channels(request: ApiRequest) -> ApiResult {
    let vhost = match request.path.iter().any(|(name, _)| name == "vhost") {
        true => Some(request.vhost()?.name()),
        false => None,
    };
    let connections = visible_of(&request, |facts| {
        vhost.is_none_or(|vhost| *facts.vhost() == **vhost)
    })
    .await;
    let channels = request.handles.statistics.channels(&connections);
    request.paginated(channel_to_json_list(&request, &channels)?)
}

async fn channels_of_one(request: ApiRequest) -> ApiResult {
    let channels = request
        .handles
        .statistics
        .channels(&[described(&request).await?]);
    request.sorted(channel_to_json_list(&request, &channels)?)
}

async fn channel(request: ApiRequest) -> ApiResult {
    // The name of a channel begins with the name of its connection.
    let connections = visible_of(&request, |facts| {
        request.parameter("channel").starts_with(&facts.name())
    })
    .await;
    let channels = request.handles.statistics.channels(&connections);
    let report = channels
        .iter()
        .find(|report| {
            let name = statistics_json::channel_name(&report.connection, report.channel.number);
            name == request.parameter("channel")
        })
        .ok_or_else(ApiError::not_found)?;
    let mut object = statistics_json::channel(report, &request.handles.statistics.rates());
    let own = report
        .session
        .consumers
        .iter()
        .filter(|consumer| is_on_channel(report, consumer.key));
    let filter = QueueFilter {
        queues: Some(own.map(|consumer| consumer.queue).collect()),
        ..QueueFilter::default()
    };
    let consumers = queues::consumers(&request, filter).await;
    let here = consumers
        .iter()
        .filter(|consumer| is_on_channel(report, consumer.consumer.key))
        .map(statistics_json::consumer);
    object.insert(
        "consumer_details".to_owned(),
        request.memory.collect(here)?.into(),
    );
    Ok(ApiResponse::Json(Json::Object(object)))
}

async fn consumers(request: ApiRequest) -> ApiResult {
    let vhosts: Vec<_> = if request.path.is_empty() {
        request.vhosts().collect()
    } else {
        vec![request.vhost()?]
    };
    let queues = vhosts
        .iter()
        .flat_map(|vhost| queues::records(vhost))
        .map(|queue| queue.id)
        .collect();
    let mut found = queues::consumers(
        &request,
        QueueFilter {
            queues: Some(queues),
            ..QueueFilter::default()
        },
    )
    .await;
    found.retain(|report| {
        request.caller.is_monitor() || *report.session.user == **request.caller.identity.name()
    });
    let objects = found.iter().map(statistics_json::consumer);
    request.sorted(request.memory.collect(objects)?)
}

fn is_on_channel(channel: &ChannelReport, consumer: ConsumerKey) -> bool {
    consumer.connection == channel.connection.id && consumer.channel == channel.channel.number
}
