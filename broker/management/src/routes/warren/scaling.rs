//! Receives the Kubernetes operator's autoscaling report, and serves it to the UI.

use serde_json::{Value as Json, json};
use warren_contract::scaling::{ExplainedConsumer, PATH, Reason, Report, ScaledConsumer};

use crate::limits::{SCALED_CONSUMERS, SCALING_REPORT_TIME};
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Sync;
use crate::route_types::{Access, ResponseSize, Route, get, put};

pub(crate) const ROUTES: &[Route] = &[
    get(
        PATH,
        Access::Management,
        ResponseSize::List,
        "List the consumers that the operator autoscales, with their pod counts and the reason for each.",
        Sync(list),
    ),
    put(
        PATH,
        Access::Administrator,
        "Report all consumers that the operator autoscales. The report expires after three minutes.",
        Sync(report),
    ),
];

fn report(request: &ApiRequest) -> ApiResult {
    let Report { consumers } = request.json()?;
    if consumers.len() > SCALED_CONSUMERS {
        return Err(ApiError::bad_request(format!(
            "the report lists {} consumers, but the limit is {SCALED_CONSUMERS}",
            consumers.len()
        )));
    }
    let now_ms = request.handles.clock.unix_millis();
    request.handles.scaling.set(consumers, now_ms);
    Ok(ApiResponse::Done)
}

fn list(request: &ApiRequest) -> ApiResult {
    let consumers = request.handles.scaling.consumers(SCALING_REPORT_TIME);
    let is_visible = |consumer: &&ScaledConsumer| {
        request
            .vhosts()
            .any(|vhost| **vhost.name() == *consumer.vhost)
    };
    request.sorted(consumers.iter().filter(is_visible).map(explained).collect())
}

/// Adds a human-readable explanation to a consumer's entry.
fn explained(consumer: &ScaledConsumer) -> Json {
    let message = consumer.message.as_deref();
    let explanation = message.or_else(|| Reason::named(&consumer.reason)?.explanation());
    json!(ExplainedConsumer {
        consumer: consumer.clone(),
        explanation: explanation.map(str::to_owned)
    })
}
