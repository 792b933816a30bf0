//! Peeks at a queue's messages without consuming them.

use std::sync::Arc;

use axum::http::StatusCode;
use serde_json::{Value as Json, json};
use warren_budget::Class;
use warren_json::tables::cost_of_table;
use warren_json::typed_fields::typed_fields;
use warren_platform::blocking;
use warren_queue::{Delivery, MessageId, PeekError, PeekRange, Peeked, Selection};
use warren_topology::QueueRecord;
use warren_transfer::message::Message;

use super::death::death_of;
use super::selected_messages::parse_ids;
use crate::limits::{GET_BYTES, GET_MESSAGES};
use crate::query::Query;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};
use crate::routes::messages::{PayloadFormat, charge_json, to_json as message_json};
use crate::routes::queues;

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/queues/{vhost}/{queue}/messages",
    Access::Management,
    ResponseSize::List,
    "Read ready messages and leave the queue as it is: up to `count` messages after the first `skip`, or those of the \
     comma-separated `ids` that are still ready. Returns `truncate` bytes of each payload. `typed_headers=true` adds the \
     headers as a list of name, type and exact text.",
    Async(|request| Box::pin(peek(request))),
)];

/// Default for the `count` parameter.
const COUNT: usize = 20;

/// One request may read up to the memory limit divided by this, plus one message.
const READ_SHARE: u64 = 32;

/// Upper bound on the size of typed headers relative to plain ones. The worst case is a decimal with 255 places.
const TYPED_HEADERS_COST: u64 = 8;

async fn peek(request: ApiRequest) -> ApiResult {
    let queue = readable_queue(&request)?;
    let truncate = request.query.number("truncate")?.unwrap_or(usize::MAX);
    let (selection, count) = selection(&request.query)?;
    let first_place = match selection {
        Selection::Skip(skip) => Some(skip),
        Selection::After(_) | Selection::Ids(_) => None,
    };
    let format = PayloadFormat {
        base64: false,
        truncate,
    };
    let has_types = request.query.flag("typed_headers");
    let mut peeked = Vec::new();
    let range = page_of(&request, selection, count);
    for (id, delivery) in read_messages(&request, queue, range).await?.messages {
        let head = without_body(&delivery);
        let charged = async {
            if has_types {
                let bytes = TYPED_HEADERS_COST * cost_of_table(head.headers()) as u64;
                request.memory.check_share(bytes)?;
                request.memory.charge(bytes).await?;
            }
            charge_json(&head, delivery.message.body(), format, &request.memory).await
        };
        match charged.await {
            Ok(()) => peeked.push((id, head, delivery)),
            Err(error) if peeked.is_empty() => return Err(error),
            Err(_) => break,
        }
    }
    let held = (request.permit.clone(), Arc::clone(&request.memory));
    let shown = blocking::run_with_permit(held, move || {
        let messages = (0..).zip(&peeked);
        messages
            .map(|(index, (id, head, delivery))| {
                let mut message = to_json(*id, head, delivery, format);
                if let Some(first) = first_place {
                    message["place"] = (first + index).into();
                }
                if has_types {
                    message["typed_headers"] = typed_fields(head.headers());
                }
                message
            })
            .collect()
    });
    shown
        .await
        .map(ApiResponse::Json)
        .map_err(|_| ApiError::defect())
}

/// Returns the messages that a query asks for, and their maximum number.
fn selection(query: &Query) -> Result<(Selection, usize), ApiError> {
    if let Some(ids) = query.get("ids") {
        let ids = parse_ids(&ids.split(',').collect::<Vec<_>>())?;
        return Ok((Selection::Ids(ids), GET_MESSAGES));
    }
    let count = query.number("count")?.unwrap_or(COUNT);
    if count > GET_MESSAGES {
        return Err(ApiError::bad_request(format!(
            "count {count} is more than {GET_MESSAGES}"
        )));
    }
    Ok((Selection::Skip(query.number("skip")?.unwrap_or(0)), count))
}

/// Returns a range of up to `count` messages, with as many bytes as one request may read.
pub(super) fn page_of(request: &ApiRequest, selection: Selection, count: usize) -> PeekRange {
    let limit = request.handles.alarms.memory().limit;
    PeekRange {
        selection,
        count,
        bytes: GET_BYTES.min((limit / READ_SHARE) as usize),
    }
}

/// Reads ready messages, charging them to the request's memory.
pub(super) async fn read_messages(
    request: &ApiRequest,
    queue: &QueueRecord,
    range: PeekRange,
) -> Result<Peeked, ApiError> {
    let handles = &request.handles;
    let memory = &request.memory;
    // The last message may overshoot the range by an unknown amount, so reserve for the worst case and refund afterwards.
    let largest = handles
        .amqp
        .message_limits
        .body_bytes
        .min(handles.alarms.budget.usage(Class::IncompleteInput).ceiling);
    let before = memory.charged();
    memory.charge(range.bytes as u64 + largest).await?;
    let peeked = handles.messages.peek(queue, range).await?;
    memory.refund_to(before);
    let peeked = peeked.map_err(|error| match error {
        PeekError::QueueGone => ApiError::not_found(),
        PeekError::StaleCursor => ApiError::new(
            StatusCode::CONFLICT,
            "stale_cursor",
            "the broker restarted or failed over, or the queue was declared again; start the search again",
        ),
    })?;
    let sizes = peeked
        .messages
        .iter()
        .map(|(_, it)| it.message.size() as u64);
    memory.try_charge(sizes.sum())?;
    Ok(peeked)
}

/// Returns the queue in the path, checking that the caller may read from it.
pub(super) fn readable_queue(request: &ApiRequest) -> Result<&Arc<QueueRecord>, ApiError> {
    let queue = queues::named(request)?;
    if queue.exclusive_owner.is_some() {
        return Err(ApiError::bad_request(format!(
            "queue '{}' is exclusive: only its connection can read it",
            queue.name
        )));
    }
    let identity = &request.caller.identity;
    if request.topology.may_consume(identity, queue) {
        return Ok(queue);
    }
    Err(ApiError::not_authorised(format!(
        "user '{}' needs the permission to read queue '{}'",
        identity.name(),
        queue.name
    )))
}

fn without_body(delivery: &Delivery) -> Message {
    Message {
        is_redelivered: delivery.is_redelivered(),
        ..Message::head_of(&delivery.message)
    }
}

/// Renders a message in the format of `POST …/get`, with our additional fields.
fn to_json(id: MessageId, head: &Message, delivery: &Delivery, format: PayloadFormat) -> Json {
    let mut object = message_json(head, delivery.message.body(), format);
    object["id"] = id.to_string().into();
    object["delivery_count"] = delivery.delivery_count.into();
    if let Some(offset) = delivery.offset {
        object["offset"] = offset.into();
    }
    if let Some(death) = death_of(&delivery.message) {
        object["death"] = json!(death);
    }
    object
}
