//! `GET /api/overview`: versions, rates and totals.

use std::collections::BTreeSet;

use serde_json::{Map, Value as Json, json};
use warren_amqp::RabbitMqVersion;
use warren_contract::node::{self, RABBITMQ_VERSION};
use warren_engine::statistics::{QueueReport, Rates};
use warren_node::cluster_name::cluster_name;
use warren_queue::{Contents, QueueCounters, QueueFilter};
use warren_session::ChannelCounters;
use warren_topology::Vhost;

use super::cluster_parameters::{PRODUCT_NAME, PRODUCT_VERSION};
use super::connections;
use super::nodes::{exchange_types, listeners_to_json};
use crate::request::ApiRequest;
use crate::response::{ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};
use crate::statistics_json::{Count, Fields, Growth, MessageStats, put_depth, rated};

pub(super) const ROUTES: &[Route] = &[get(
    "/api/overview",
    Access::Management,
    ResponseSize::Fixed,
    "Get an overview of versions, rates and totals.",
    Async(|request| Box::pin(overview(request))),
)];

async fn overview(request: ApiRequest) -> ApiResult {
    let mut out = identity(&request);
    let rates = request.handles.statistics.rates();
    let (totals, stats) = if request.caller.is_monitor() {
        out.extend(of_node(&request, &rates));
        all(&request, &rates).await
    } else {
        seen(&request).await
    };
    // Some tools require this field even when it is empty.
    out.insert("message_stats".to_owned(), json!({}));
    stats.put_into(&mut out, &rates);
    let mut depth = Fields::new();
    put_depth(&mut depth, totals.messages, totals.growth, &rates);
    out.insert("queue_totals".to_owned(), Json::Object(depth));
    out.insert(
        "object_totals".to_owned(),
        objects(&request, totals.consumers).await,
    );
    Ok(ApiResponse::Json(Json::Object(out)))
}

/// Returns the node's name and versions.
fn identity(request: &ApiRequest) -> Fields {
    let compatibility = match request.handles.amqp.rabbitmq_version {
        RabbitMqVersion::V3_13 => "3.13",
        RabbitMqVersion::V4_3 => "4.3",
    };
    let fields = [
        ("management_version", RABBITMQ_VERSION.into()),
        ("rabbitmq_version", RABBITMQ_VERSION.into()),
        ("rabbitmq_compatibility", compatibility.into()),
        ("product_name", PRODUCT_NAME.into()),
        ("product_version", PRODUCT_VERSION.into()),
        ("rates_mode", "basic".into()),
        ("cluster_name", cluster_name(&request.topology).into()),
        ("cluster_tags", json!({})),
        ("node_tags", json!({})),
        ("node", node::name().into()),
        ("disable_stats", false.into()),
        ("enable_queue_totals", false.into()),
        (
            "default_queue_type",
            request.topology.default_queue_type().name().into(),
        ),
        ("is_op_policy_updating_enabled", true.into()),
        // Statistics are collected on demand, so there is no event queue.
        ("statistics_db_event_queue", 0.into()),
        ("exchange_types", exchange_types()),
    ];
    fields
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .collect()
}

/// Returns the fields that only monitoring users see.
fn of_node(request: &ApiRequest, rates: &Rates) -> Fields {
    let listeners = listeners_to_json(node::name(), &request.handles.listening);
    let metrics = &request.handles.metrics;
    let mut churn = Map::new();
    rated(
        &mut churn,
        "connection_created",
        metrics.connections_opened.get(),
        0,
        rates,
    );
    rated(
        &mut churn,
        "connection_closed",
        metrics.connections_closed.get(),
        0,
        rates,
    );
    // We don't sample rates for these counters.
    churn.retain(|name, _| !name.ends_with("_details"));
    [
        ("listeners".to_owned(), listeners),
        ("churn_rates".to_owned(), Json::Object(churn)),
    ]
    .into_iter()
    .collect()
}

/// Queue depths and consumer counts, summed over several queues.
#[derive(Debug, Default)]
struct Totals {
    messages: Contents,
    growth: Growth,
    consumers: u64,
}

/// Returns node-wide queue totals, and message counters since startup.
async fn all(request: &ApiRequest, rates: &Rates) -> (Totals, MessageStats) {
    let summary = request.handles.statistics.summary().await;
    let mut totals = Totals {
        messages: summary.totals.messages,
        growth: Growth::default(),
        consumers: summary.totals.consumers,
    };
    let mut done = QueueCounters::default();
    let mut more = QueueCounters::default();
    summary.by_kind.iter().for_each(|kind| done.add(kind));
    for sample in rates.queues.values() {
        totals.growth.add(sample);
        more.add(&sample.counters);
    }
    let traffic = request.handles.statistics.traffic();
    let mut stats = MessageStats::of_queue(&done, &more);
    let mut recent = ChannelCounters::default();
    for counters in rates.channels.values() {
        recent.published += counters.published;
        recent.confirmed += counters.confirmed;
        recent.returned += counters.returned;
        recent.dropped += counters.dropped;
    }
    for (name, total, recent) in [
        ("publish", traffic.published, recent.published),
        ("confirm", traffic.confirmed, recent.confirmed),
        ("return_unroutable", traffic.returned, recent.returned),
        ("drop_unroutable", traffic.dropped, recent.dropped),
    ] {
        stats = stats.and(name, Count { total, recent });
    }
    (totals, stats)
}

/// Returns the totals of the queues that the caller may see.
async fn seen(request: &ApiRequest) -> (Totals, MessageStats) {
    let ids: BTreeSet<_> = request
        .vhosts()
        .flat_map(Vhost::queues)
        .map(|queue| queue.id)
        .collect();
    let filter = QueueFilter {
        queues: Some(ids),
        ..QueueFilter::default()
    };
    sum(&request
        .handles
        .statistics
        .queues(&request.topology, &filter)
        .await)
}

fn sum(reports: &[QueueReport]) -> (Totals, MessageStats) {
    let mut totals = Totals::default();
    let mut done = QueueCounters::default();
    let mut more = QueueCounters::default();
    for report in reports {
        totals.messages.add(&report.statistics.messages);
        totals.consumers += report.statistics.consumer_count;
        totals.growth.add(&report.sample);
        done.add(&report.statistics.counters);
        more.add(&report.sample.counters);
    }
    (totals, MessageStats::of_queue(&done, &more))
}

/// Counts the objects that the caller may see.
async fn objects(request: &ApiRequest, consumers: u64) -> Json {
    let connections = connections::visible(request).await;
    let channels: usize = connections
        .iter()
        .filter_map(|report| report.session.as_ref())
        .map(|of| of.channels.len())
        .sum();
    json!({
        "connections": connections.len(),
        "channels": channels,
        "consumers": consumers,
        "queues": request.vhosts().flat_map(Vhost::queues).count(),
        "exchanges": request.vhosts().map(|vhost| vhost.exchanges().count()).sum::<usize>(),
    })
}

/// Adds the totals of a virtual host's queues to its fields.
pub(super) fn put_vhost(
    out: &mut Fields,
    reports: &[QueueReport],
    published: Count,
    rates: &Rates,
) {
    let (totals, stats) = sum(reports);
    put_depth(out, totals.messages, totals.growth, rates);
    stats.and("publish", published).put_into(out, rates);
}
