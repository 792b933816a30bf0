//! Recent samples of the node and of its queues, for charts.

use serde_json::json;
use warren_contract::history::{MessageHistory, NodeHistory, QueueHistory};
use warren_engine::limits::SAMPLE_INTERVAL;

use crate::limits::SCALING_REPORT_TIME;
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
        "Get the node's rates and totals for the last hour. Pass a sample's `at` as `since` to get only newer samples.",
        Sync(history),
    ),
    get(
        "/api/warren/queues/{vhost}/{queue}/history",
        Access::Management,
        ResponseSize::Object,
        "Get a queue's rates and totals for the last hour, starting from its first activity in that period.",
        Sync(queue_history),
    ),
];

fn history(request: &ApiRequest) -> ApiResult {
    let text = request.query.get("since").unwrap_or("0");
    let since = text.parse().map_err(|_| {
        ApiError::bad_request(format!(
            "since={text} must be a time in milliseconds since the Unix epoch"
        ))
    })?;
    let samples = request.handles.statistics.history.since(since);
    let mut history = NodeHistory {
        interval_ms: SAMPLE_INTERVAL.as_millis() as u64,
        ..NodeHistory::default()
    };
    for sample in samples {
        let messages = &mut history.messages;
        messages.at.push(sample.at_ms);
        messages.publish.push(tenth(sample.published));
        messages.deliver.push(tenth(sample.delivered));
        messages.ack.push(tenth(sample.acknowledged));
        messages.messages_ready.push(sample.ready);
        messages.messages_unacknowledged.push(sample.unacked);
        history.connections.push(sample.connections);
        let commit_ms = sample.commit_latency.as_secs_f64() * 1_000.0;
        history.commit_ms.push(tenth(commit_ms));
    }
    Ok(ApiResponse::Json(json!(history)))
}

fn queue_history(request: &ApiRequest) -> ApiResult {
    let queue = queues::named(request)?;
    let mut history = MessageHistory::default();
    for (at_ms, point) in request.handles.statistics.queue_history.of(queue.id) {
        history.at.push(at_ms);
        history.publish.push(tenth(point.published.into()));
        history.deliver.push(tenth(point.delivered.into()));
        history.ack.push(tenth(point.acknowledged.into()));
        history.messages_ready.push(point.ready);
        history.messages_unacknowledged.push(point.unacked);
    }
    let scaling = &request.handles.scaling;
    let pods = scaling.pods_at(&queue.vhost, &queue.name, &history.at, SCALING_REPORT_TIME);
    Ok(ApiResponse::Json(json!(QueueHistory {
        messages: history,
        pods
    })))
}

/// Rounds to one decimal, which keeps the response short.
fn tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}
