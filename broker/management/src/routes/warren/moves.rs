//! Moves messages from a queue to others of the same virtual host.

use std::sync::Arc;

use serde_json::json;
use warren_amqp::Table;
use warren_contract::queues::{MoveRequest, Moved, ReplaceRequest, Replaced};
use warren_core::ConnectionId;
use warren_core::queue::{DeadLettering, QueueFilter, QueueKind, QueueSettings, QueueStatistics};
use warren_core::topology::{Action, QueueDeclaration, QueueRecord, Request, Topology};
use warren_json::arguments;
use warren_transfer::amqp_client::FetchedMessage;

use super::mover::{
    Address, PropertyRules, drops_head, is_limited_stream, message_count, move_first, uninterrupted,
};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, Route, post};
use crate::routes::messages::refuse_move_during_alarm;
use crate::routes::queues;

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
        Async(|request| Box::pin(uninterrupted(move_messages(request)))),
    ),
];

async fn replace(request: ApiRequest) -> ApiResult {
    let replacement: ReplaceRequest = request.json()?;
    let old = queues::named(&request)?;
    let old_arguments = Table::new(&old.arguments);
    let is_old = |key: &str| old_arguments.get(key).is_ok_and(|value| value.is_some());
    queues::refuse_unknown_arguments(replacement.arguments.keys().filter(|key| !is_old(key)))?;
    // The messages of the old queue could not move.
    refuse_move_during_alarm(&request)?;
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
        if !is_old("x-dead-letter-exchange") {
            check_dead_letter_policy(settings).map_err(ApiError::bad_request)?;
        }
        check_replacement(settings, content, replacement.publishers_are_stopped)
            .map_err(ApiError::bad_request)?;
    }
    let replaced = old.replaced_name();
    request.change(&old.vhost, action).await?;
    Ok(ApiResponse::Json(json!(Replaced { replaced })))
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

/// Checks that the new queue does not lose a dead-letter exchange because its policy applies only to the old type.
fn check_dead_letter_policy([old, new]: [&QueueSettings; 2]) -> Result<(), &'static str> {
    // A stream has no dead letters.
    if new.kind != QueueKind::Stream
        && old.dead_lettering != DeadLettering::None
        && new.dead_lettering == DeadLettering::None
    {
        return Err(
            "the policy with the dead-letter exchange would not apply to the new type, so the queue would drop its dead \
             letters; first let the policy apply to all queues",
        );
    }
    Ok(())
}

/// Checks that the new queue keeps all messages of the old one, and their order if it promises one.
fn check_replacement(
    [old, new]: [&QueueSettings; 2],
    content: &QueueStatistics,
    publishers_are_stopped: bool,
) -> Result<(), String> {
    if old.kind == QueueKind::Stream {
        return Err("the messages of a stream would get other offsets; change it with a policy, or copy them to another queue with a shovel".to_owned());
    }
    let messages = content.messages.total();
    if messages > 0 && is_limited_stream(new) {
        let reason = "the stream could drop messages at its max-length-bytes; set this limit with a policy after the change";
        return Err(reason.to_owned());
    }
    if messages > 0 && (old.expires.is_some() || new.expires.is_some()) {
        let reason = "an argument or a policy lets the queue expire, so it could end with its messages while they move; \
                      consume them first";
        return Err(reason.to_owned());
    }
    if messages > 0 && new.message_ttl == Some(0) {
        let reason = "message-ttl would be 0 by an argument or a policy, so the messages would expire as they move; consume them first";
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
    let reason = if new.ordering_key.is_some() || new.single_active_consumer {
        "the queue promises an order, and new messages would overtake the old ones"
    } else if messages > 0 && drops_head(new) {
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
    let MoveRequest { count, destination } = request.json()?;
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
    let address = |_: usize, got: &FetchedMessage| {
        Some(Address {
            exchange: got.exchange.clone(),
            routing_key: got.routing_key.clone(),
        })
    };
    let destinations = vec![destination.as_str(); count];
    let rules = PropertyRules {
        removed_headers: &[],
        // Other users could put a message with a foreign name before a consumer that trusts this name.
        keeps_user_id: request.caller.is_administrator(),
    };
    let moved = move_first(&request, &destinations, rules, address).await?;
    Ok(ApiResponse::Json(json!(Moved {
        moved: moved as u64
    })))
}
