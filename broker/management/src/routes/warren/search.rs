//! Searches a queue's ready messages without consuming them.
//!
//! The broker keeps no state between the steps of a search. Each step reads the queue in small pages and matches them
//! on the blocking pool, so the shard is only busy for one page at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use warren_contract::messages::{Death, DeathGroup, SearchStep};
use warren_json::size::NODE_BYTES;
use warren_platform::blocking;
use warren_queue::{Delivery, MessageId, PeekRange, Selection};

use super::death::death_of;
use super::message_filter::MessageFilter;
use super::peek::{read_messages, readable_queue};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};

pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/queues/{vhost}/{queue}/search",
    Access::Management,
    ResponseSize::List,
    "Find ready messages without consuming them. Filter by `text` in the payload, routing key, properties or header \
     values, by `header=NAME=VALUE`, or by a dead letter's `reason`, `source` queue and time (`since` and `until`, in \
     Unix seconds). Each request searches a part of the queue: pass its `next` as `cursor` to continue. \
     `limit` is the most messages that it examines.",
    Async(|request| Box::pin(search(request))),
)];

/// A step ends after this many messages or this much time, which sets the pace of the client's progress bar.
const STEP_MESSAGES: u64 = 10_000;
const STEP_TIME: Duration = Duration::from_millis(250);

/// The most that a shard reads in one go. Its other queues wait for that long.
const PAGE_MESSAGES: usize = 250;
const PAGE_BYTES: usize = 512 << 10;

async fn search(request: ApiRequest) -> ApiResult {
    let queue = readable_queue(&request)?;
    let filter = Arc::new(MessageFilter::parse(&request.query)?);
    let mut cursor = match request.query.get("cursor") {
        None => None,
        Some(text) => Some(text.parse().map_err(|_| {
            ApiError::bad_request("the cursor is invalid; pass the `next` of the previous response")
        })?),
    };
    let limit = match request.query.number::<u64>("limit")? {
        Some(limit) => limit.clamp(1, STEP_MESSAGES),
        None => STEP_MESSAGES,
    };
    let end = Instant::now() + STEP_TIME;
    let mut step = SearchStep::default();
    let mut groups = BTreeMap::new();
    loop {
        let range = PeekRange {
            selection: cursor.map_or(Selection::Skip(0), Selection::After),
            count: PAGE_MESSAGES.min((limit - step.scanned) as usize),
            bytes: PAGE_BYTES,
        };
        let charged = request.memory.charged();
        let page = read_messages(&request, queue, range).await?;
        step.scanned += page.messages.len() as u64;
        step.total = page.ready;
        cursor = page.next;
        let found = find_matches(&request, &filter, page.messages).await?;
        request.memory.refund_to(charged);
        let known_groups = groups.len();
        let known_ids = step.ids.len();
        for (id, death) in found {
            step.ids.push(id.to_string());
            if let Some(death) = death {
                let group = (death.reason, death.source, death.failure);
                *groups.entry(group).or_default() += 1;
            }
        }
        // Each ID ends up as a string, a JSON value and a part of the response.
        let id_bytes =
            (step.ids.len() - known_ids) as u64 * 4 * size_of::<serde_json::Value>() as u64;
        let group_bytes = (groups.len() - known_groups) as u64 * 2 * NODE_BYTES;
        request.memory.try_charge(id_bytes + group_bytes)?;
        if cursor.is_none() || step.scanned >= limit || Instant::now() >= end {
            break;
        }
    }
    step.next = cursor.map(|cursor| cursor.to_string());
    for ((reason, source, failure), count) in groups {
        step.groups.push(DeathGroup {
            reason,
            source,
            failure,
            count,
        });
    }
    Ok(ApiResponse::Json(json!(step)))
}

async fn find_matches(
    request: &ApiRequest,
    filter: &Arc<MessageFilter>,
    messages: Vec<(MessageId, Delivery)>,
) -> Result<Vec<(MessageId, Option<Death>)>, ApiError> {
    let filter = Arc::clone(filter);
    let held = (request.permit.clone(), Arc::clone(&request.memory));
    blocking::run_with_permit(held, move || {
        let mut found = Vec::new();
        for (id, Delivery { message, .. }) in messages {
            let death = death_of(&message);
            if filter.matches(&message, death.as_ref()) {
                found.push((id, death));
            }
        }
        found
    })
    .await
    .map_err(|_| ApiError::defect())
}
