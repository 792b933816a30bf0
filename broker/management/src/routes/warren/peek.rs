//! Peeks at a queue's messages without consuming them.

use std::sync::Arc;

use serde_json::Value as Json;
use warren_budget::Class;
use warren_json::tables::cost_of_table;
use warren_json::typed_fields::typed_fields;
use warren_platform::blocking;
use warren_queue::{Delivery, PeekRange};
use warren_topology::QueueRecord;
use warren_transfer::message::Message;

use crate::limits::{GET_BYTES, GET_MESSAGES};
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
    "Read ready messages and leave the queue as it is: up to `count` messages after the first `skip`, with `truncate` \
     bytes of each payload. `typed_headers=true` adds the headers as a list of name, type and exact text. The `id` of a \
     message distinguishes it from the others in its queue, until a restart or a change of the leader.",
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
    let count = number(&request, "count", COUNT)?;
    let truncate = number(&request, "truncate", usize::MAX)?;
    if count > GET_MESSAGES {
        return Err(ApiError::bad_request(format!(
            "count {count} is more than {GET_MESSAGES}"
        )));
    }
    let skip = number(&request, "skip", 0)? as u64;
    let format = PayloadFormat {
        base64: false,
        truncate,
    };
    let has_types = request.query.flag("typed_headers");
    let mut peeked = Vec::new();
    for delivery in read_messages(&request, queue, skip, count).await? {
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
            Ok(()) => peeked.push((head, delivery)),
            Err(error) if peeked.is_empty() => return Err(error),
            Err(_) => break,
        }
    }
    let held = (request.permit.clone(), Arc::clone(&request.memory));
    let shown = blocking::run_with_permit(held, move || {
        let messages = (skip..).zip(&peeked);
        messages
            .map(|(place, (head, delivery))| {
                let mut message = to_json(place, head, delivery, format);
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

/// Reads up to `count` ready messages after the first `skip`, charging them to the request's memory.
pub(super) async fn read_messages(
    request: &ApiRequest,
    queue: &QueueRecord,
    skip: u64,
    count: usize,
) -> Result<Vec<Delivery>, ApiError> {
    let handles = &request.handles;
    let memory = &request.memory;
    let limit = handles.alarms.memory().limit;
    let bytes = (limit / READ_SHARE).min(GET_BYTES as u64);
    // The last message may overshoot `bytes` by an unknown amount, so reserve for the worst case and refund afterwards.
    let largest = handles
        .amqp
        .message_limits
        .body_bytes
        .min(handles.alarms.budget.usage(Class::IncompleteInput).ceiling);
    let before = memory.charged();
    memory.charge(bytes + largest).await?;
    let range = PeekRange {
        skip,
        count,
        bytes: bytes as usize,
    };
    let messages = handles.statistics.peek(queue, range).await;
    memory.refund_to(before);
    let sizes = messages
        .iter()
        .map(|delivery| delivery.message.size() as u64);
    memory.try_charge(sizes.sum())?;
    Ok(messages)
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

fn number(request: &ApiRequest, name: &str, default: usize) -> Result<usize, ApiError> {
    let Some(text) = request.query.get(name) else {
        return Ok(default);
    };
    text.parse()
        .map_err(|_| ApiError::bad_request(format!("{name}={text} must be a whole number")))
}

fn without_body(delivery: &Delivery) -> Message {
    Message {
        is_redelivered: delivery.is_redelivered(),
        ..Message::head_of(&delivery.message)
    }
}

/// Renders a message in the format of `POST …/get`. `place` is its zero-based position among the ready messages.
fn to_json(place: u64, head: &Message, delivery: &Delivery, format: PayloadFormat) -> Json {
    let mut object = message_json(head, delivery.message.body(), format);
    if let Some(fields) = object.as_object_mut() {
        fields.insert("place".to_owned(), place.into());
        // Send the ID as a string, since JavaScript can't represent 64-bit integers.
        fields.insert("id".to_owned(), delivery.position.to_string().into());
        fields.insert("delivery_count".to_owned(), delivery.delivery_count.into());
        fields.extend(
            delivery
                .offset
                .map(|offset| ("offset".to_owned(), offset.into())),
        );
    }
    object
}
