//! Moves messages from a queue to others of the same virtual host.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value as Json, json};
use tokio::time::Instant;
use warren_amqp::{BasicProperties, DecodeError, Header, Table, TableBuilder, content};
use warren_core::ConnectionId;
use warren_core::queue::{Overflow, QueueFilter, QueueKind, QueueSettings, QueueStatistics};
use warren_core::topology::{Action, QueueDeclaration, QueueRecord, Request, Topology};

use crate::amqp_client::{AmqpClient, CHANNEL, FetchedMessage, SettleMode};
use crate::json::{arguments, fields};
use crate::limits::GET_MESSAGES;
use crate::management::memory::RequestMemory;
use crate::management::request::ApiRequest;
use crate::management::response::{ApiError, ApiResponse, ApiResult};
use crate::management::route_types::Handler::Async;
use crate::management::route_types::{Access, Route, post};
use crate::management::routes::messages::{receive_body, refuse_during_alarm, with_client};
use crate::management::routes::queues;

pub(crate) const ROUTES: &[Route] = &[
    post(
        "/api/warren/queues/{vhost}/{queue}/replace",
        Access::Administrator,
        "Declare a queue with other `arguments` in the place of this one. The old queue keeps its messages and consumers under the \
     name in the response, `replaced`. Optional: `publishers_are_stopped`.",
        Async(|request| Box::pin(replace(request))),
    ),
    post(
        "/api/warren/queues/{vhost}/{queue}/move",
        Access::Management,
        "Move the first `count` messages to the end of the queue `destination`. The response has the number of `moved` messages.",
        Async(|request| Box::pin(move_messages(request))),
    ),
];

/// The header that copies a message to further queues. A moved message does not keep it.
pub(super) const COPIES: &str = "CC";

/// Time after which a request ends before its last message. It is shorter than the time limit of the request, which
/// could interrupt the move of a message and duplicate it.
const MOVE_TIME: Duration = Duration::from_secs(10);

/// The body of a move.
#[derive(Deserialize)]
struct Move {
    #[serde(deserialize_with = "fields::integer")]
    count: i64,
    destination: String,
}

/// The body of a replacement.
#[derive(Deserialize)]
struct Replacement {
    #[serde(deserialize_with = "fields::arguments")]
    arguments: BTreeMap<String, Json>,
    #[serde(default)]
    publishers_are_stopped: bool,
}

async fn replace(request: ApiRequest) -> ApiResult {
    let replacement: Replacement = request.json()?;
    let old = queues::named(&request)?;
    // The messages of the old queue could not move.
    refuse_during_alarm(&request)?;
    let declaration = QueueDeclaration {
        name: old.name.to_string(),
        generated_name: String::new(),
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: old.auto_delete,
        arguments: arguments::table(&replacement.arguments).map_err(ApiError::bad_request)?,
    };
    let action = Action::ReplaceQueue(declaration);
    if let Some(new) = settings_after(&request, old, &action) {
        let filter = QueueFilter {
            queues: Some([old.id].into()),
            ..QueueFilter::default()
        };
        let statistics = &request.handles.statistics;
        let reports = statistics.queues(&request.topology, &filter).await;
        let content = &reports.first().ok_or_else(ApiError::not_found)?.statistics;
        let settings = [&request.topology.settings(old), &new];
        check_replacement(settings, content, replacement.publishers_are_stopped)
            .map_err(ApiError::bad_request)?;
    }
    let replaced = old.replaced_name();
    request.change(&old.vhost, action).await?;
    Ok(ApiResponse::Json(json!({ "replaced": replaced })))
}

/// Returns the settings that arguments and policies give the new queue. `None`: the topology refuses the replacement.
fn settings_after(
    request: &ApiRequest,
    old: &QueueRecord,
    action: &Action,
) -> Option<QueueSettings> {
    let mut topology = Topology::clone(&request.topology);
    let asked = Request {
        connection: ConnectionId::NODE,
        identity: request.caller.identity.clone(),
        vhost: Arc::clone(&old.vhost),
        action: action.clone(),
    };
    for change in &topology.prepare(&asked).ok()?.changes {
        topology.apply(change);
    }
    Some(topology.settings(topology.queue(&old.vhost, &old.name)?))
}

/// Checks that the new queue keeps all messages of the old one, and their order if it promises one.
fn check_replacement(
    [old, new]: [&QueueSettings; 2],
    content: &QueueStatistics,
    publishers_are_stopped: bool,
) -> Result<(), String> {
    let messages = content.messages.total();
    if messages > 0 && (old.expires.is_some() || new.expires.is_some()) {
        let reason = "an argument or a policy lets the queue expire, so it could end with its messages while they move; \
                      consume them first";
        return Err(reason.to_owned());
    }
    for (name, limit, used) in [
        ("max-length", new.max_length, messages),
        (
            "max-length-bytes",
            new.max_length_bytes,
            content.bytes.total(),
        ),
    ] {
        if let Some(limit) = limit.filter(|limit| used > *limit) {
            return Err(format!(
                "{name} would be {limit} by an argument or a policy, and the queue has {used}; consume messages first, or \
                 choose a higher limit"
            ));
        }
    }
    let has_limit = new.max_length.is_some() || new.max_length_bytes.is_some();
    let drops_head =
        has_limit && new.overflow == Overflow::DropHead && new.kind != QueueKind::Stream;
    let reason = if new.ordering_key.is_some() || new.single_active_consumer {
        "the queue promises an order, and new messages would overtake the old ones"
    } else if messages > 0 && drops_head {
        "the queue drops messages at its length limit, and the old ones would push out new ones"
    } else {
        return Ok(());
    };
    if publishers_are_stopped {
        return Ok(());
    }
    Err(format!(
        "{reason}; stop its publishers until the messages have moved, and add --publishers-are-stopped"
    ))
}

async fn move_messages(request: ApiRequest) -> ApiResult {
    let Move { count, destination } = request.json()?;
    let count = message_count(count)?;
    let queue = queues::named(&request)?;
    if *destination == *queue.name {
        return Err(ApiError::bad_request(format!(
            "the messages already are in queue '{destination}'; name another destination"
        )));
    }
    if request.vhost()?.queue(&destination).is_none() {
        return Err(ApiError::bad_request(format!(
            "the destination '{destination}' is not a queue of this virtual host"
        )));
    }
    refuse_during_alarm(&request)?;
    let moved = with_client(&request, async |client| {
        let to = |_: usize, _: &FetchedMessage| Some(destination.clone());
        move_first(client, &request.memory, &queue.name, count, &[COPIES], to).await
    })
    .await?;
    Ok(ApiResponse::Json(json!({"moved": moved})))
}

/// Checks the number of messages in a request.
pub(super) fn message_count(count: i64) -> Result<usize, ApiError> {
    usize::try_from(count)
        .ok()
        .filter(|count| (1..=GET_MESSAGES).contains(count))
        .ok_or_else(|| ApiError::bad_request(format!("count must be 1 to {GET_MESSAGES}")))
}

/// Moves the first `count` messages of a queue, in order, and returns the number of moved ones. Each message is
/// acknowledged after its new queue has confirmed it.
///
/// `destination`: returns the new queue of a message, by its number from 0. `None` ends the move.
pub(super) async fn move_first(
    client: &mut AmqpClient,
    memory: &RequestMemory,
    queue: &str,
    count: usize,
    removed_headers: &[&str],
    destination: impl Fn(usize, &FetchedMessage) -> Option<String>,
) -> Result<usize, ApiError> {
    let begin = Instant::now();
    let charged = memory.charged();
    for moved in 0..count {
        if begin.elapsed() >= MOVE_TIME {
            return Ok(moved);
        }
        let Some(mut got) = client.get_header(queue).await? else {
            return Ok(moved);
        };
        memory.refund_to(charged);
        match receive_body(client, &mut got, memory).await {
            Ok(()) => {}
            Err(error) if moved == 0 => return Err(error),
            Err(_) => return Ok(moved),
        }
        let is_moved = match destination(moved, &got) {
            Some(new) => publish_again(client, &new, &got, removed_headers).await?,
            None => false,
        };
        if !is_moved {
            client.settle(got.tag, SettleMode::Requeue).await;
            return Ok(moved);
        }
        client.settle(got.tag, SettleMode::Ack).await;
    }
    Ok(count)
}

/// Publishes a message to a queue. Returns false if the queue does not exist.
async fn publish_again(
    client: &mut AmqpClient,
    queue: &str,
    message: &FetchedMessage,
    removed_headers: &[&str],
) -> Result<bool, ApiError> {
    let header =
        header_without(&message.header, removed_headers).map_err(|_| ApiError::defect())?;
    let published = client.publish_with_header("", queue, &header, &message.body);
    Ok(published.await?)
}

/// Returns the header frame without these headers, and without `user-id`. The broker accepts only the name of the user
/// who publishes.
fn header_without(payload: &[u8], removed: &[&str]) -> Result<Vec<u8>, DecodeError> {
    let original = Header::decode(payload)?;
    let headers = original.properties.headers()?.unwrap_or_default();
    let headers = TableBuilder::build(|table| {
        table.copy(headers, |name| !removed.contains(&name));
    });
    let changed = BasicProperties {
        headers: (!headers.is_empty()).then(|| Table::new(&headers)),
        ..BasicProperties::default()
    };
    let mut frame = Vec::new();
    content::encode_changed_header(CHANNEL, &original, &changed, true, &mut frame)?;
    Ok(frame)
}
