//! Publish, get, purge and the aliveness test. Each request uses its own in-process AMQP client.

use std::sync::Arc;

use axum::http::StatusCode;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Map, Value as Json, json};
use tokio::time::timeout;
use warren_amqp::{BasicProperties, Header};
use warren_amqp_client::{AmqpClient, ClientError, ClientLogin, SettleMode};
use warren_auth::Authenticated;
use warren_engine::overload::vhost_quotas::VhostQuota;
use warren_json::size::{NODE_BYTES, string_bytes};
use warren_json::tables::{cost_of_table, of_table, shown_length};
use warren_json::{arguments, fields};
use warren_platform::blocking;
use warren_server::{connect_inside, connect_mover};
use warren_topology::{Action, QueueDeclaration};
use warren_transfer::json_properties::JsonProperties;
use warren_transfer::message::Message;
use warren_transfer::publisher::Publisher;

use super::queues;
use crate::limits::{GET_BYTES, GET_MESSAGES, INTERNAL_CLIENT_TIMEOUT};
use crate::memory::RequestMemory;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, delete, get, post};

pub(super) const ROUTES: &[Route] = &[
    post(
        "/api/exchanges/{vhost}/{exchange}/publish",
        Access::Management,
        "Publish a message. The response contains whether it was routed to a queue.",
        Async(|request| Box::pin(publish(request))),
    ),
    post(
        "/api/queues/{vhost}/{queue}/get",
        Access::Management,
        "Fetch messages, and acknowledge, requeue or reject them.",
        Async(|request| Box::pin(get_messages(request))),
    )
    .with_response_size(ResponseSize::List),
    delete(
        "/api/queues/{vhost}/{queue}/contents",
        Access::Management,
        "Drop the messages of a queue that are ready or in a retry delay, and its `at-least-once` dead letters.",
        Async(|request| Box::pin(purge(request))),
    ),
    get(
        "/api/aliveness-test/{vhost}",
        Access::Management,
        ResponseSize::Fixed,
        "Publish a message to the queue `aliveness-test` and fetch it.",
        Async(|request| Box::pin(aliveness_test(request))),
    ),
];

/// Runs `work` with an AMQP client in the request's virtual host, for at most [`INTERNAL_CLIENT_TIMEOUT`].
///
/// A semaphore bounds the number of clients, and with it the memory for their messages.
pub(super) async fn with_client<T>(
    request: &ApiRequest,
    work: impl AsyncFnOnce(&mut AmqpClient) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    run_client(request, ClientRole::Application, work).await
}

/// Like [`with_client`], but for moving messages between queues, which is allowed even when the virtual host is over
/// quota.
pub(super) async fn with_mover<T>(
    request: &ApiRequest,
    work: impl AsyncFnOnce(&mut AmqpClient) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    refuse_move_during_alarm(request)?;
    run_client(request, ClientRole::Mover, work).await
}

/// Which quota rules apply to a client in a full virtual host.
#[derive(Debug, Clone, Copy)]
enum ClientRole {
    Application,
    Mover,
}

async fn run_client<T>(
    request: &ApiRequest,
    role: ClientRole,
    work: impl AsyncFnOnce(&mut AmqpClient) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let session = async {
        let _permit = request.amqp_clients.acquire(request.caller.tenant()).await;
        let mut client = connect(request, role).await?;
        let result = work(&mut client).await;
        // Close even after an error, so that fetched messages are requeued before the next request.
        let closed = client.close().await;
        let result = result?;
        closed?;
        Ok(result)
    };
    timeout(INTERNAL_CLIENT_TIMEOUT, session)
        .await
        .map_err(|_| {
            ApiError::timeout(
                "the broker did not respond in time; check the node for resource alarms and health issues",
            )
        })?
}

/// Connects to the virtual host of the path as the caller.
async fn connect(request: &ApiRequest, role: ClientRole) -> Result<AmqpClient, ApiError> {
    let caller = &request.caller;
    let user = Authenticated {
        identity: caller.identity.clone(),
        expires: caller.expires,
        revocable: None,
        pod: None,
    };
    let login = ClientLogin {
        user: caller.identity.name(),
        vhost: request.parameter("vhost"),
        ..ClientLogin::INSIDE
    };
    let server = &request.handles.amqp;
    let (stream, _) = match role {
        ClientRole::Application => connect_inside(server, user, request.peer),
        ClientRole::Mover => connect_mover(server, user, request.peer),
    };
    Ok(AmqpClient::open(Box::new(stream), &login).await?)
}

/// The body of a publish.
#[derive(Deserialize)]
struct Publish {
    routing_key: String,
    payload: String,
    payload_encoding: String,
    #[serde(deserialize_with = "fields::object")]
    properties: JsonProperties,
}

async fn publish(request: ApiRequest) -> ApiResult {
    let Publish {
        routing_key,
        payload,
        payload_encoding,
        properties,
    } = request.json()?;
    let vhost = request.target_vhost()?;
    let exchange = request.exchange_name("exchange");
    if vhost.exchange(exchange).is_none() {
        return Err(ApiError::missing("exchange_not_found"));
    }
    if routing_key.len() > usize::from(u8::MAX) {
        return Err(ApiError::bad_request(
            "routing_key is longer than 255 bytes",
        ));
    }
    refuse_during_alarm(&request)?;
    let body = match payload_encoding.as_str() {
        "string" => payload.into_bytes(),
        "base64" => BASE64_STANDARD
            .decode(&payload)
            .map_err(|error| ApiError::bad_request(format!("not_base64: payload: {error}")))?,
        other => {
            return Err(ApiError::bad_request(format!(
                "unsupported_encoding: {other}; write string or base64"
            )));
        }
    };
    let limits = warren_amqp::limits::headers(request.handles.amqp.message_limits.header_bytes);
    let headers =
        arguments::table_within(&properties.headers, &limits).map_err(ApiError::bad_request)?;
    properties.check().map_err(ApiError::bad_request)?;
    let message = Message::new(exchange, &routing_key, &properties.encoded(&headers), body);
    let routed = with_client(&request, async |client| {
        match Publisher::publish_one(client, message).await {
            Ok(()) => Ok(true),
            Err(ClientError::Returned) => Ok(false),
            Err(error) => Err(error.into()),
        }
    })
    .await?;
    Ok(ApiResponse::Json(json!({"routed": routed})))
}

/// Fails fast during a resource alarm, since a publish would block until it clears.
pub(super) fn refuse_during_alarm(request: &ApiRequest) -> Result<(), ApiError> {
    refuse_if_blocked(request, VhostQuota::alarm)
}

/// Like [`refuse_during_alarm`], but with the more lenient quota rules for moves.
pub(super) fn refuse_move_during_alarm(request: &ApiRequest) -> Result<(), ApiError> {
    refuse_if_blocked(request, VhostQuota::move_alarm)
}

fn refuse_if_blocked(
    request: &ApiRequest,
    vhost_alarm: fn(&VhostQuota) -> Option<&'static str>,
) -> Result<(), ApiError> {
    let handles = &request.handles;
    let quota = handles.quotas.get(request.parameter("vhost"));
    let reason = handles.alarms.current().reason();
    let Some(reason) = reason.or_else(|| quota.as_deref().and_then(vhost_alarm)) else {
        return Ok(());
    };
    Err(ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "blocked",
        format!("the node accepts no publishes now: {reason}"),
    ))
}

/// The body of a request for messages.
#[derive(Deserialize)]
struct Get {
    #[serde(deserialize_with = "fields::integer")]
    count: i64,
    ackmode: String,
    encoding: String,
    /// The maximum number of payload bytes in the response. The default is the whole payload.
    #[serde(default = "whole", deserialize_with = "fields::integer")]
    truncate: i64,
}

fn whole() -> i64 {
    i64::MAX
}

async fn get_messages(request: ApiRequest) -> ApiResult {
    let Get {
        count,
        ackmode,
        encoding,
        truncate,
    } = request.json()?;
    let settle = match ackmode.as_str() {
        "ack_requeue_false" => SettleMode::Ack,
        "ack_requeue_true" | "reject_requeue_true" => SettleMode::Requeue,
        "reject_requeue_false" => SettleMode::Reject,
        other => {
            return Err(ApiError::bad_request(format!(
                "Invalid ackmode value: {other}. Valid values are: ack_requeue_true, ack_requeue_false, \
                 reject_requeue_true, reject_requeue_false"
            )));
        }
    };
    let base64 = match encoding.as_str() {
        "auto" => false,
        "base64" => true,
        _ => {
            return Err(ApiError::bad_request(
                "Unsupported encoding. Please use auto or base64.",
            ));
        }
    };
    let count = usize::try_from(count).unwrap_or_default();
    let truncate = usize::try_from(truncate).unwrap_or_default();
    if count > GET_MESSAGES {
        return Err(ApiError::bad_request(format!(
            "count {count} is more than {GET_MESSAGES}"
        )));
    }
    let vhost = request.target_vhost()?;
    let name = request.parameter("queue");
    if vhost.queue(name).is_none() {
        return Err(ApiError::missing("queue_not_found"));
    }
    let format = PayloadFormat { base64, truncate };
    let messages = with_client(&request, async |client| {
        take(client, name, count, settle, format, &request.memory).await
    })
    .await?;
    // Build the response on the blocking pool, so that a large one doesn't stall other requests.
    let held = (request.permit.clone(), Arc::clone(&request.memory));
    let shaped = blocking::run_with_permit(held, move || {
        messages
            .iter()
            .map(|(message, left)| {
                let mut object = to_json(message, &message.body, format);
                object["message_count"] = (*left).into();
                object
            })
            .collect()
    });
    shaped
        .await
        .map(ApiResponse::Json)
        .map_err(|_| ApiError::defect())
}

/// Fetches and settles up to `count` messages, or [`GET_BYTES`] worth, each with the number left in the queue.
/// If memory runs out it stops early, and the unread message is requeued when the client closes.
async fn take(
    client: &mut AmqpClient,
    queue: &str,
    count: usize,
    settle: SettleMode,
    format: PayloadFormat,
    memory: &RequestMemory,
) -> Result<Vec<(Message, u32)>, ApiError> {
    let mut messages = Vec::new();
    let mut octets = 0;
    while messages.len() < count && octets < GET_BYTES {
        let Some((mut got, left)) = Message::get(client, queue).await? else {
            break;
        };
        let received = async {
            receive_body(client, &mut got, memory).await?;
            charge_json(&got, &got.body, format, memory).await
        };
        match received.await {
            Ok(()) => {}
            Err(error) if messages.is_empty() => return Err(error),
            Err(_) => break,
        }
        octets += shown_length(&got.body) + cost(&got);
        messages.push((got, left));
    }
    // Settle only at the end, or a requeued message would be fetched again.
    if let Some((last, _)) = messages.last() {
        client.settle(last.tag, settle).await;
    }
    Ok(messages)
}

/// Charges memory for a message's body, then receives it.
pub(super) async fn receive_body(
    client: &mut AmqpClient,
    message: &mut Message,
    memory: &RequestMemory,
) -> Result<(), ApiError> {
    let bytes = (message.header.len() + message.body_size()?) as u64;
    memory.check_share(bytes)?;
    memory.charge(bytes).await?;
    Ok(message.receive_body(client).await?)
}

/// How to render payloads in a response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PayloadFormat {
    /// Whether to always use Base64, rather than only for payloads that aren't UTF-8.
    pub(crate) base64: bool,
    /// Maximum payload bytes to include.
    pub(crate) truncate: usize,
}

impl PayloadFormat {
    fn shown(self, body: &[u8]) -> &[u8] {
        &body[..self.truncate.min(body.len())]
    }
}

/// Charges memory for the result of [`to_json`] and its serialized form.
pub(super) async fn charge_json(
    got: &Message,
    body: &[u8],
    format: PayloadFormat,
    memory: &RequestMemory,
) -> Result<(), ApiError> {
    let shown = format.shown(body);
    let payload = match std::str::from_utf8(shown) {
        Ok(text) if !format.base64 => string_bytes(text),
        _ => 2 * (shown.len() as u64).div_ceil(3) * 4,
    };
    // Allow for the JSON objects of the message, its properties and its headers.
    let bytes = payload + cost(got) as u64 + got.header.len() as u64 + 4 * NODE_BYTES;
    memory.check_share(bytes)?;
    memory.charge(bytes).await
}

/// Estimates the bytes of a message in the response without its payload.
fn cost(got: &Message) -> usize {
    let routing_key = String::from_utf8_lossy(&got.routing_key);
    let names = [got.exchange.as_bytes(), routing_key.as_bytes()].map(shown_length);
    // Properties other than the headers are small enough to ignore.
    names.iter().sum::<usize>() + cost_of_table(got.headers())
}

/// Converts a message to JSON with RabbitMQ's names. The body is passed separately, so that callers needn't copy it.
pub(crate) fn to_json(got: &Message, body: &[u8], format: PayloadFormat) -> Json {
    let shown = format.shown(body);
    let (payload, encoding) = match std::str::from_utf8(shown) {
        Ok(text) if !format.base64 => (text.to_owned(), "string"),
        _ => (BASE64_STANDARD.encode(shown), "base64"),
    };
    let mut object = json!({
        "payload_bytes": body.len(),
        "redelivered": got.is_redelivered,
        "exchange": got.exchange,
        "routing_key": String::from_utf8_lossy(&got.routing_key),
        "payload_encoding": encoding,
    });
    // Assign these separately, because `json!` would clone them.
    object["properties"] = properties(&got.header);
    object["payload"] = payload.into();
    object
}

/// Converts a message's properties to JSON, omitting unset ones.
fn properties(header: &[u8]) -> Json {
    let encoded = Header::decode(header)
        .and_then(|header| header.properties.to_utf8_lossy())
        .unwrap_or_default();
    let of = BasicProperties::decode(warren_amqp::Properties::new(&encoded)).unwrap_or_default();
    let fields = [
        ("content_type", of.content_type.map(Json::from)),
        ("content_encoding", of.content_encoding.map(Json::from)),
        (
            "headers",
            of.headers.map(|headers| of_table(headers.as_bytes())),
        ),
        ("delivery_mode", of.delivery_mode.map(Json::from)),
        ("priority", of.priority.map(Json::from)),
        ("correlation_id", of.correlation_id.map(Json::from)),
        ("reply_to", of.reply_to.map(Json::from)),
        ("expiration", of.expiration.map(Json::from)),
        ("message_id", of.message_id.map(Json::from)),
        ("timestamp", of.timestamp.map(Json::from)),
        ("type", of.kind.map(Json::from)),
        ("user_id", of.user_id.map(Json::from)),
        ("app_id", of.app_id.map(Json::from)),
        ("cluster_id", of.cluster_id.map(Json::from)),
    ];
    Json::Object(
        fields
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?)))
            .collect::<Map<_, _>>(),
    )
}

async fn purge(request: ApiRequest) -> ApiResult {
    let name = queues::named(&request)?.name.to_string();
    with_client(&request, async |client| Ok(client.purge(&name).await?)).await?;
    Ok(ApiResponse::Done)
}

/// RabbitMQ's aliveness test, with a queue of the same name.
async fn aliveness_test(request: ApiRequest) -> ApiResult {
    const QUEUE: &str = "aliveness-test";
    let vhost = request.vhost()?.name();
    refuse_during_alarm(&request)?;
    let declaration = QueueDeclaration {
        name: QUEUE.to_owned(),
        generated_name: String::new(),
        passive: false,
        durable: false,
        exclusive: false,
        auto_delete: false,
        arguments: Bytes::new(),
    };
    request
        .change(vhost, Action::DeclareQueue(declaration))
        .await?;
    let got = with_client(&request, async |client| {
        let message = Message::new(
            "",
            QUEUE,
            &BasicProperties::default(),
            b"test_message".into(),
        );
        Publisher::publish_one(client, message).await?;
        let got = Message::get(client, QUEUE).await?;
        if let Some((got, _)) = &got {
            client.settle(got.tag, SettleMode::Ack).await;
        }
        Ok(got)
    });
    match got.await? {
        Some(_) => Ok(ApiResponse::Json(json!({"status": "ok"}))),
        None => Ok(ApiResponse::Unhealthy(
            json!({"status": "failed", "reason": "the queue did not return the message"}),
        )),
    }
}
