//! Messages of a queue without a delivery.

use std::sync::Arc;

use serde_json::Value as Json;
use warren_core::queue::{Delivery, PeekRange};
use warren_core::topology::QueueRecord;

use super::request::ApiRequest;
use super::response::{ApiError, ApiResponse, ApiResult};
use super::route::Handler::Async;
use super::route::{Access, ResponseSize, Route, get};
use super::{messages, queues};
use crate::amqp_client::FetchedMessage;
use crate::blocking;
use crate::limits::{GET_BYTES, GET_MESSAGES};

pub(super) const ROUTES: &[Route] = &[get(
    "/api/warren/queues/{vhost}/{queue}/messages",
    Access::Management,
    ResponseSize::List,
    "Read ready messages and leave the queue as it is: up to `count` messages after the first `skip`, with `truncate` \
     bytes of each payload.",
    Async(|request| Box::pin(peek(request))),
)];

/// Messages in a response without the parameter `count`.
const COUNT: usize = 20;

async fn peek(request: ApiRequest) -> ApiResult {
    let queue = readable_queue(&request)?;
    let count = number(&request, "count", COUNT)?;
    let truncate = number(&request, "truncate", usize::MAX)?;
    if count > GET_MESSAGES {
        return Err(ApiError::bad_request(format!(
            "count {count} is more than {GET_MESSAGES}"
        )));
    }
    let range = PeekRange {
        skip: number(&request, "skip", 0)? as u64,
        count,
        bytes: GET_BYTES,
    };
    let peeked = request.shared.statistics.peek(queue, range).await;
    let shown = blocking::run_with_permit(request.permit.clone(), move || {
        let places = range.skip..;
        let messages = places.zip(&peeked);
        messages
            .map(|(place, delivery)| to_json(place, delivery, truncate))
            .collect()
    });
    shown
        .await
        .map(ApiResponse::Json)
        .map_err(|_| ApiError::defect())
}

/// Returns the queue of the request, whose messages the user may read.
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

/// Converts a message to the object of `POST …/get`. `place`: the number of ready messages before it.
fn to_json(place: u64, delivery: &Delivery, truncate: usize) -> Json {
    let message = &delivery.message;
    let fetched = FetchedMessage {
        tag: 0,
        redelivered: delivery.redelivered,
        exchange: message.exchange().to_owned(),
        routing_key: String::from_utf8_lossy(message.routing_key()).into_owned(),
        message_count: 0,
        header: message.header().to_vec().into(),
        body: message.body().to_vec(),
    };
    let mut object = messages::to_json(&fetched, false, truncate);
    if let Some(fields) = object.as_object_mut() {
        fields.remove("message_count");
        fields.insert("place".to_owned(), place.into());
        fields.insert("delivery_count".to_owned(), delivery.delivery_count.into());
        fields.extend(
            delivery
                .offset
                .map(|offset| ("offset".to_owned(), offset.into())),
        );
    }
    object
}
