//! Moves messages from a queue to others of the same virtual host.

use std::sync::Arc;

use serde_json::json;
use warren_amqp::Table;
use warren_contract::messages::{MoveRequest, Moved, Outcome};
use warren_contract::queues::{DropRules, ReplaceRequest, Replaced};
use warren_json::arguments;
use warren_model::ConnectionId;
use warren_model::queue_settings::Limits;
use warren_queue::{DeadLettering, QueueKind, QueueSettings, QueueStatistics};
use warren_topology::{Action, QueueDeclaration, QueueRecord, Request, Topology};
use warren_transfer::capacity::{Capacity, DropRule, Full};
use warren_transfer::message::{Changes, Message};

use super::mover::{move_first, statistics_of, uninterrupted};
use super::peek::readable_queue;
use super::selected_messages::{Wanted, move_selected};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, get, post};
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
        "Move messages to the end of the queue `destination`: those with the given `ids`, or the first `count`. The response \
         has the number of `moved` messages.",
        Async(|request| Box::pin(uninterrupted(move_messages(request)))),
    ),
    get(
        "/api/warren/queues/{vhost}/{queue}/drop-rules",
        Access::Administrator,
        ResponseSize::Fixed,
        "The `reasons` for which a queue could drop a message right after confirming it, such as a length limit.",
        Sync(drop_rules),
    ),
];

fn drop_rules(request: &ApiRequest) -> ApiResult {
    let capacity = Capacity::of(&request.topology.settings(queues::named(request)?));
    let reasons = capacity
        .drop_rules()
        .iter()
        .map(DropRule::to_string)
        .collect();
    Ok(ApiResponse::Json(json!(DropRules { reasons })))
}

async fn replace(request: ApiRequest) -> ApiResult {
    let replacement: ReplaceRequest = request.json()?;
    let old = queues::named(&request)?;
    let old_arguments = Table::new(&old.arguments);
    let is_old = |key: &str| old_arguments.get(key).is_ok_and(|value| value.is_some());
    queues::refuse_unknown_arguments(replacement.arguments.keys().filter(|key| !is_old(key)))?;
    // During an alarm we couldn't move the old queue's messages afterwards.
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
        let statistics = statistics_of(&request.handles, &request.topology, old).await;
        let content = &statistics.ok_or_else(ApiError::not_found)?;
        let settings = [&request.topology.settings(old), &new];
        if !is_old("x-dead-letter-exchange") {
            check_dead_letter_policy(settings).map_err(ApiError::bad_request)?;
        }
        let gets_copies = request.topology.has_subscription(&old.vhost);
        check_replacement(
            settings,
            content,
            gets_copies,
            replacement.publishers_are_stopped,
        )
        .map_err(ApiError::bad_request)?;
    }
    let replaced = old.replaced_name();
    request.change(&old.vhost, action).await?;
    Ok(ApiResponse::Json(json!(Replaced { replaced })))
}

/// Returns the new queue's effective settings, or `None` if the replacement will be refused anyway.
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
            "the policy that sets the dead-letter exchange would not apply to the new queue type, so dead letters would be dropped; \
             make the policy apply to all queues first",
        );
    }
    Ok(())
}

/// Checks that the new queue keeps all messages of the old one, and their order if it promises one.
fn check_replacement(
    [old, new]: [&QueueSettings; 2],
    content: &QueueStatistics,
    gets_copies: bool,
    publishers_are_stopped: bool,
) -> Result<(), String> {
    if old.kind == QueueKind::Stream {
        return Err("cannot replace a stream, because its messages would get different offsets; change it with a policy, or copy the \
                    messages to another queue with a shovel".to_owned());
    }
    let messages = content.messages.total();
    let mut capacity = Capacity::of(new);
    if let Some(rule) = capacity.unavoidable_drop()
        && messages > 0
    {
        return Err(format!(
            "the new queue could drop messages, because {rule}; consume them first, or apply that setting with a policy afterwards"
        ));
    }
    if messages > 0 && (old.expires.is_some() || new.expires.is_some()) {
        let reason = "an argument or policy makes the queue expire when unused, so it could be deleted before its messages have \
                      moved; consume them first";
        return Err(reason.to_owned());
    }
    let bytes = content.bytes.total();
    if let Err(Full { setting, limit }) = capacity.take(messages, bytes) {
        return Err(format!(
            "{setting} would be {limit} (by argument or policy), but the queue holds {messages} messages totalling {bytes} bytes; \
             consume some first, or choose a higher limit"
        ));
    }
    let reason = if new.ordering_key.is_some() || new.single_active_consumer {
        "the queue guarantees message order, but new messages would overtake the old ones"
    } else if messages > 0 && capacity.has(DropRule::DropHead) {
        "the queue drops messages at its length limit, so moving the old messages would push out new ones"
    } else if gets_copies {
        "the virtual host subscribes to another one, whose publishers aren't told if a copy misses the queue"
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
    let MoveRequest {
        ids,
        count,
        destination,
    } = request.json()?;
    let wanted = Wanted::parse(ids, count)?;
    let queue = queues::named(&request)?;
    if *destination == *queue.name {
        return Err(ApiError::bad_request(format!(
            "the messages are already in queue '{destination}'; choose another destination"
        )));
    }
    if request.vhost()?.queue(&destination).is_none() {
        return Err(ApiError::bad_request(format!(
            "the destination queue '{destination}' does not exist in this virtual host"
        )));
    }
    let changes = Changes {
        // Otherwise any user could put a message with someone else's ID in front of a consumer that trusts it.
        removes_user_id: !request.caller.is_administrator(),
        ..Changes::default()
    };
    let route = |_: &warren_model::Message, copy: &mut Message| {
        changes.apply(copy)?;
        Ok(destination.clone())
    };
    let (moved, outcome) = match wanted {
        Wanted::Ids(_) => move_selected(&request, wanted, route).await?,
        Wanted::First(_) if bypasses_limits(&request, queue).await? => {
            let (moved, outcome) = move_selected(&request, wanted, route).await?;
            // The client knows no IDs, so a message that can't be moved is reported once nothing else is left.
            if let (0, Some(skipped)) = (moved, outcome.skipped.first()) {
                return Err(ApiError::bad_request(&*skipped.reason));
            }
            (moved, Outcome::default())
        }
        Wanted::First(count) => {
            let moved = move_first(&request, count, &destination, &changes).await?;
            (moved as u64, Outcome::default())
        }
    };
    Ok(ApiResponse::Json(json!(Moved { moved, outcome })))
}

/// Returns whether a move should read the queue's messages in place, because fetching them would be subject to its limits.
///
/// # Errors
/// The queue has limits and consumers. They would compete with a move that fetches, and could duplicate one that reads in place.
async fn bypasses_limits(request: &ApiRequest, queue: &QueueRecord) -> Result<bool, ApiError> {
    let settings = request.topology.settings(queue);
    let has_limits = settings.limits != Limits::NONE || settings.key_limits != Limits::NONE;
    if !has_limits || request.topology.is_paused(queue.id) {
        return Ok(false);
    }
    readable_queue(request)?;
    let statistics = statistics_of(&request.handles, &request.topology, queue).await;
    let statistics = statistics.ok_or_else(ApiError::not_found)?;
    if statistics.consumer_count > 0 {
        return Err(ApiError::bad_request(format!(
            "queue '{}' has consumers, and a move would compete with them for its max-unacked or max-delivery-rate limit; \
             stop the consumers first",
            queue.name
        )));
    }
    // Reading in place would let messages overtake an unacknowledged or delayed one with the same ordering key.
    Ok(settings.ordering_key.is_none() || statistics.messages.total() == statistics.messages.ready)
}
