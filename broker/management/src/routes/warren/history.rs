//! Recent samples of the node and of its queues, for charts.

use serde_json::{Value as Json, json};
use warren_node::limits::SAMPLE_INTERVAL;
use warren_node::statistics::history::NodeSample;
use warren_node::statistics::queue_history::QueuePoint;

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Sync;
use crate::route_types::{Access, ResponseSize, Route, get};
use crate::routes::queues;

pub(crate) const ROUTES: &[Route] = &[
    get(
        "/api/warren/history",
        Access::Monitoring,
        ResponseSize::Fixed,
        "Rates and totals of the node in the last hour. `since` selects samples after a time in `at`.",
        Sync(history),
    ),
    get(
        "/api/warren/queues/{vhost}/{queue}/history",
        Access::Management,
        ResponseSize::Object,
        "Rates and totals of a queue for up to an hour, from its first activity in that time.",
        Sync(queue_history),
    ),
];

/// Responds with one array per field, which is a third the size of an array of objects.
fn history(request: &ApiRequest) -> ApiResult {
    let text = request.query.get("since").unwrap_or("0");
    let since = text.parse().map_err(|_| {
        ApiError::bad_request(format!(
            "since={text} must be a time in milliseconds since the Unix epoch"
        ))
    })?;
    let samples = request.handles.statistics.history.since(since);
    let list = |value: fn(&NodeSample) -> Json| -> Json { samples.iter().map(value).collect() };
    Ok(ApiResponse::Json(json!({
        "interval_ms": SAMPLE_INTERVAL.as_millis() as u64,
        "at": list(|sample| sample.at_ms.into()),
        "publish": list(|sample| tenth(sample.published)),
        "deliver": list(|sample| tenth(sample.delivered)),
        "ack": list(|sample| tenth(sample.acknowledged)),
        "messages_ready": list(|sample| sample.ready.into()),
        "messages_unacknowledged": list(|sample| sample.unacked.into()),
        "connections": list(|sample| sample.connections.into()),
        "commit_ms": list(|sample| tenth(sample.commit_latency.as_secs_f64() * 1_000.0)),
    })))
}

fn queue_history(request: &ApiRequest) -> ApiResult {
    let queue = queues::named(request)?;
    let history = request.handles.statistics.queue_history.of(queue.id);
    let (times, points): (Vec<_>, Vec<_>) = history.into_iter().unzip();
    let list = |value: fn(&QueuePoint) -> Json| -> Json { points.iter().map(value).collect() };
    Ok(ApiResponse::Json(json!({
        "at": times,
        "publish": list(|point| tenth(point.published.into())),
        "deliver": list(|point| tenth(point.delivered.into())),
        "ack": list(|point| tenth(point.acknowledged.into())),
        "messages_ready": list(|point| point.ready.into()),
        "messages_unacknowledged": list(|point| point.unacked.into()),
    })))
}

/// Rounds to one decimal, which keeps the response short.
fn tenth(value: f64) -> Json {
    ((value * 10.0).round() / 10.0).into()
}
