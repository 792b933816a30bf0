//! Replays dead letters to the queues that they came from, or discards them.

use serde_json::json;
use warren_contract::messages::{DiscardRequest, Discarded, Outcome, ReplayRequest, Replayed};
use warren_telemetry::audit_log;
use warren_topology::{REPLACED, Vhost};
use warren_transfer::message::{Changes, Message};

use super::death::{DEATH_HEADERS, death_of, original_address};
use super::mover::uninterrupted;
use super::selected_messages::{Wanted, editable_queue, gone, move_selected, parse_ids};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, Route, post};

pub(crate) const ROUTES: &[Route] = &[
    post(
        "/api/warren/queues/{vhost}/{queue}/replay",
        Access::Management,
        "Move the dead letters with the given `ids` back to the queues that they came from. The response has the number of \
         `replayed` messages.",
        Async(|request| Box::pin(uninterrupted(replay(request)))),
    ),
    post(
        "/api/warren/queues/{vhost}/{queue}/discard",
        Access::Management,
        "Delete the ready messages with the given `ids`, and leave the others in order. The response has the number of \
         `discarded` messages.",
        Async(|request| Box::pin(uninterrupted(discard(request)))),
    ),
];

async fn replay(request: ApiRequest) -> ApiResult {
    let ReplayRequest { ids } = request.json()?;
    let vhost = request.vhost()?;
    let route = |stored: &warren_model::Message, copy: &mut Message| readdress(vhost, stored, copy);
    let wanted = Wanted::Ids(parse_ids(&ids)?);
    let (replayed, outcome) = move_selected(&request, wanted, route).await?;
    Ok(ApiResponse::Json(json!(Replayed { replayed, outcome })))
}

/// Makes the `copy` of a dead letter look as it did in its source queue, and returns the name of that queue.
fn readdress(
    vhost: &Vhost,
    stored: &warren_model::Message,
    copy: &mut Message,
) -> Result<String, ApiError> {
    // A client could forge `x-death` to reach a queue that it may not write to.
    let Some(death) = death_of(stored).filter(|death| death.replayable) else {
        return Err(ApiError::bad_request(
            "the message is not a dead letter: a client published it to this queue, or it was moved, migrated or \
             restored there; move it to its queue instead",
        ));
    };
    let source = successor(vhost, &death.source);
    if vhost.queue(source).is_none() {
        return Err(ApiError::bad_request(format!(
            "the message came from queue '{source}', which no longer exists: declare it again, or move the message to \
             another queue"
        )));
    }
    let (exchange, routing_key) = original_address(stored).unwrap_or_default();
    let changes = Changes {
        exchange: Some(exchange.into()),
        routing_key: Some(routing_key.as_bytes()),
        removed_headers: DEATH_HEADERS.into_iter().chain(["CC"]).collect(),
        removes_user_id: true,
        ..Changes::default()
    };
    changes.apply(copy)?;
    Ok(source.to_owned())
}

/// Returns `queue`, or the queue that has taken its place if it was replaced and is gone.
fn successor<'a>(vhost: &Vhost, queue: &'a str) -> &'a str {
    match queue.rsplit_once(REPLACED) {
        Some((successor, id)) if vhost.queue(queue).is_none() && id.parse::<u64>().is_ok() => {
            successor
        }
        _ => queue,
    }
}

async fn discard(request: ApiRequest) -> ApiResult {
    let DiscardRequest { ids } = request.json()?;
    let ids = parse_ids(&ids)?;
    let queue = editable_queue(&request)?;
    // Other ways to remove messages open an AMQP connection, which makes this check.
    request.topology.check_not_closed(&queue.vhost)?;
    let requested = ids.len();
    let missing = request.handles.messages.discard(queue, ids).await?;
    let discarded = (requested - missing.len()) as u64;
    if discarded > 0 {
        let user = request.caller.identity.name();
        audit_log::discarded(user, &queue.vhost, &queue.name, discarded);
    }
    let outcome = Outcome {
        skipped: missing.into_iter().map(gone).collect(),
        remaining: Vec::new(),
    };
    Ok(ApiResponse::Json(json!(Discarded { discarded, outcome })))
}
