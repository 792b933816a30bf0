//! Nodes: versions, resource limits and usage.

use axum::http::StatusCode;
use serde_json::{Value as Json, json};
use warren_budget::Class;
use warren_cluster::MemberReport;
use warren_contract::node::{self, RABBITMQ_VERSION};
use warren_engine::statistics::QueueReport;
use warren_engine::statistics::resources::NodeResources;
use warren_net::port::ListeningPort;
use warren_queue::QueueFilter;
use warren_telemetry::metrics::LoginProtocol;
use warren_topology::ExchangeKind;

use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::{Async, Sync};
use crate::route_types::{Access, ResponseSize, Route, get, post};
use crate::statistics_json::Fields;

pub(super) const ROUTES: &[Route] = &[
    get(
        "/api/nodes",
        Access::Monitoring,
        ResponseSize::Fixed,
        "List the cluster's nodes, leader first. Followers report their resource usage every five seconds.",
        Async(|request| Box::pin(list(request))),
    ),
    get(
        "/api/nodes/{node}",
        Access::Monitoring,
        ResponseSize::Fixed,
        "Get a node.",
        Async(|request| Box::pin(one(request))),
    ),
    get(
        "/api/nodes/{node}/memory",
        Access::Monitoring,
        ResponseSize::Fixed,
        "Get a node's memory usage by category.",
        Async(|request| Box::pin(memory(request))),
    ),
    get(
        "/api/warren/node",
        Access::Monitoring,
        ResponseSize::Fixed,
        "Get the node that the client is connected to, even if it is a follower, with its `listeners` and `memory`.",
        Async(|request| Box::pin(contacted(request))),
    ),
    get(
        "/api/auth",
        Access::Management,
        ResponseSize::Fixed,
        "Report in `oauth_enabled` whether a token issuer is configured.",
        Sync(oauth),
    ),
    get(
        "/api/auth/attempts/{node}",
        Access::Monitoring,
        ResponseSize::Fixed,
        "Count login attempts by protocol and result.",
        Sync(attempts),
    ),
    post(
        "/api/rebalance/queues",
        Access::Administrator,
        "Has no effect: one node leads all queues.",
        Sync(|_| Ok(ApiResponse::Done)),
    ),
];

fn oauth(request: &ApiRequest) -> ApiResult {
    let has_issuer = !request.handles.authentication.issuers().is_empty();
    Ok(ApiResponse::Json(json!({ "oauth_enabled": has_issuer })))
}

async fn list(request: ApiRequest) -> ApiResult {
    // List the leader first, since tools that expect a single node read the first entry.
    let mut nodes = vec![to_json(&request).await];
    let others = request.handles.cluster.other_members();
    nodes.extend(others.iter().map(other_to_json));
    request.sorted(nodes)
}

/// Describes a follower. As in RabbitMQ, a node that is down has no statistics.
fn other_to_json(member: &MemberReport) -> Json {
    let mut node = match &member.resources {
        Some(resources) if member.answers => resources_to_json(resources),
        _ => json!({}),
    };
    node["name"] = member.name().into();
    node["type"] = "disc".into();
    node["running"] = member.answers.into();
    node["partitions"] = json!([]);
    node
}

async fn one(request: ApiRequest) -> ApiResult {
    let others = request.handles.cluster.other_members();
    let name = request.parameter("node");
    if let Some(member) = others
        .iter()
        .find(|member| is_name_of(name, &member.name()))
    {
        return Ok(ApiResponse::Json(other_to_json(member)));
    }
    check_name(&request)?;
    Ok(ApiResponse::Json(to_json(&request).await))
}

async fn contacted(request: ApiRequest) -> ApiResult {
    let Some((member, resources)) = contacted_follower(&request)? else {
        let mut node = to_json(&request).await;
        node["listeners"] = listeners_to_json(node::name(), &request.handles.listening);
        node["memory"] = memory_by_category(&request).await.into();
        return Ok(ApiResponse::Json(node));
    };
    let mut node = other_to_json(&member);
    node["listeners"] = listeners_to_json(&member.name(), &resources.listening);
    // A follower has no queues or sessions.
    let used = resources.memory_used;
    node["memory"] = json!({"other_system": used, "strategy": "rss", "total": total_memory(used)});
    Ok(ApiResponse::Json(node))
}

/// Returns the follower that forwarded the request and its latest report, or `None` if the client connected to the
/// leader.
///
/// # Errors
/// 503 if the follower is unresponsive or hasn't reported yet.
pub(super) fn contacted_follower(
    request: &ApiRequest,
) -> Result<Option<(MemberReport, NodeResources)>, ApiError> {
    let Some(follower) = request.via else {
        return Ok(None);
    };
    let members = request.handles.cluster.other_members();
    if let Some(member) = members.into_iter().find(|member| member.node == follower)
        && member.answers
        && let Some(resources) = member.resources.clone()
    {
        return Ok(Some((member, resources)));
    }
    Err(ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "unavailable",
        "this follower has not reported to the leader recently; see its /readyz endpoint for the reason",
    ))
}

/// Describes a node's listeners.
pub(super) fn listeners_to_json(node: &str, listening: &[ListeningPort]) -> Json {
    listening
        .iter()
        .map(|listener| {
            json!({
                "node": node,
                "protocol": listener.protocol,
                "ip_address": listener.address.ip().to_string(),
                "port": listener.address.port(),
                "tls": listener.has_tls(),
            })
        })
        .collect()
}

fn attempts(request: &ApiRequest) -> ApiResult {
    check_name(request)?;
    let shown: Json = [
        ("amqp091", LoginProtocol::Amqp),
        ("http", LoginProtocol::Http),
    ]
    .into_iter()
    .filter_map(|(name, protocol)| attempts_to_json(request, name, protocol))
    .collect();
    Ok(ApiResponse::Json(shown))
}

/// Returns 404 if the path names another node.
pub(super) fn check_name(request: &ApiRequest) -> Result<(), ApiError> {
    if is_name_of(request.parameter("node"), node::name()) {
        Ok(())
    } else {
        Err(ApiError::not_found())
    }
}

/// Returns whether `given` refers to `node`. Nagios plugins prefix the host name with `rabbit@`.
fn is_name_of(given: &str, node: &str) -> bool {
    let host = node.split_once('@').map(|(_, host)| host);
    given == node
        || given
            .strip_prefix("rabbit@")
            .is_some_and(|given| Some(given) == host)
}

/// Erlang runtime and file statistics that Warren lacks. We report them as 0 because Metricbeat drops a node with
/// missing fields.
const NO_SUCH_STATISTICS: [&str; 18] = [
    "gc_bytes_reclaimed",
    "gc_num",
    "io_read_avg_time",
    "io_read_bytes",
    "io_read_count",
    "io_seek_avg_time",
    "io_seek_count",
    "io_sync_avg_time",
    "io_sync_count",
    "io_write_avg_time",
    "io_write_bytes",
    "io_write_count",
    "mnesia_disk_tx_count",
    "mnesia_ram_tx_count",
    "msg_store_read_count",
    "msg_store_write_count",
    "queue_index_read_count",
    "queue_index_write_count",
];

fn resources_to_json(resources: &NodeResources) -> Json {
    let mut node = json!({
        "os_pid": resources.pid.to_string(),
        "uptime": resources.uptime_ms,
        "processors": resources.processors,
        "fd_total": resources.files_max,
        "fd_used": resources.files_open,
        "sockets_total": resources.files_max,
        "proc_total": resources.files_max,
        "proc_used": resources.tasks,
        "run_queue": resources.waiting_tasks,
        "mem_used": resources.memory_used,
        "mem_limit": resources.memory_watermark,
        "mem_calculation_strategy": "rss",
        "disk_free": resources.disk_free,
        "disk_free_limit": resources.disk_limit,
        // Followers serve no clients and have no memory alarm. `to_json` sets these fields for the leader.
        "sockets_used": 0,
        "mem_alarm": false,
        "disk_free_alarm": resources.has_disk_alarm(),
    });
    for name in NO_SUCH_STATISTICS {
        node[name] = 0.into();
    }
    node
}

async fn to_json(request: &ApiRequest) -> Json {
    let handles = &request.handles;
    let report = handles.statistics.probe().read().await;
    let memory = handles.alarms.memory();
    let disk = handles.alarms.volume();
    let mut node = resources_to_json(&NodeResources {
        memory_used: memory.resident,
        memory_watermark: memory.watermark,
        disk_free: disk.free,
        disk_limit: disk.reserve,
        ..NodeResources::of(&report)
    });
    let mechanisms = ["PLAIN", "AMQPLAIN"].map(|name| {
        let is_enabled = !handles.amqp.password_mechanisms.excludes(name);
        json!({"name": name, "description": format!("SASL {name}"), "enabled": is_enabled})
    });
    let alarms = handles.alarms.current();
    for (name, value) in [
        ("name", node::name().into()),
        ("type", "disc".into()),
        ("running", true.into()),
        ("being_drained", handles.stopping.is_set().into()),
        ("partitions", json!([])),
        ("rates_mode", "basic".into()),
        ("sockets_used", handles.connections.all().len().into()),
        ("mem_alarm", alarms.memory().is_some().into()),
        ("disk_free_alarm", alarms.disk().is_some().into()),
        ("exchange_types", exchange_types()),
        ("auth_mechanisms", json!(mechanisms)),
        ("rabbitmq_version", RABBITMQ_VERSION.into()),
    ] {
        node[name] = value;
    }
    node
}

async fn memory(request: ApiRequest) -> ApiResult {
    check_name(&request)?;
    let memory = memory_by_category(&request).await;
    Ok(ApiResponse::Json(json!({"memory": memory})))
}

/// Breaks memory down into RabbitMQ's categories. Warren measures queues, the topology (`metadata_store`), and input
/// and output buffers (`connection_readers`, `connection_writers`). The rest goes under `other_system`, and the
/// remaining categories are 0.
async fn memory_by_category(request: &ApiRequest) -> Fields {
    let queues = request
        .handles
        .statistics
        .queues(&request.topology, &QueueFilter::default())
        .await;
    let classic = memory_of_type(&queues, "classic");
    let quorum = memory_of_type(&queues, "quorum");
    let stream = memory_of_type(&queues, "stream");
    let topology = request.topology.memory_bytes();
    let node = request.handles.alarms.budget.node();
    let input = node.charged(Class::IncompleteInput);
    let output = node.charged(Class::Output);
    let level = request.handles.alarms.memory();
    let used = level.resident;
    let unused = used.saturating_sub(level.in_use);
    let measured = classic + quorum + stream + topology + input + output;
    let mut parts = Fields::new();
    parts.extend(NO_SUCH_MEMORY.map(|name| (name.to_owned(), Json::from(0))));
    let own = [
        ("queue_procs", classic),
        ("quorum_queue_procs", quorum),
        ("stream_queue_procs", stream),
        ("metadata_store", topology),
        ("connection_readers", input),
        ("connection_writers", output),
        ("other_system", level.in_use.saturating_sub(measured)),
        ("allocated_unused", unused),
        ("reserved_unallocated", 0),
    ];
    parts.extend(own.map(|(name, octets)| (name.to_owned(), octets.into())));
    parts.insert("strategy".to_owned(), "rss".into());
    parts.insert("total".to_owned(), total_memory(used));
    parts
}

fn total_memory(resident: u64) -> Json {
    json!({"rss": resident, "allocated": resident, "erlang": 0})
}

fn memory_of_type(queues: &[QueueReport], queue_type: &str) -> u64 {
    queues
        .iter()
        .filter(|queue| queue.record.queue_type() == queue_type)
        .map(|queue| queue.statistics.memory)
        .sum()
}

const NO_SUCH_MEMORY: [&str; 16] = [
    "connection_channels",
    "connection_other",
    "stream_queue_replica_reader_procs",
    "stream_queue_coordinator_procs",
    "plugins",
    "metadata_store_ets",
    "other_proc",
    "metrics",
    "mgmt_db",
    "mnesia",
    "quorum_ets",
    "other_ets",
    "binary",
    "msg_index",
    "code",
    "atom",
];

/// Returns the exchange types that clients can declare.
pub(super) fn exchange_types() -> Json {
    ExchangeKind::ALL
        .iter()
        // Like RabbitMQ, hide the type that only federation links declare.
        .filter(|kind| **kind != ExchangeKind::FederationUpstream)
        .map(|kind| exchange_type_to_json(kind.name()))
        .chain([exchange_type_to_json("x-delayed-message")])
        .collect()
}

fn exchange_type_to_json(name: &str) -> Json {
    json!({"name": name, "description": format!("exchange type {name}"), "enabled": true})
}

/// Returns the login attempts of a protocol, if there were any.
fn attempts_to_json(request: &ApiRequest, name: &str, protocol: LoginProtocol) -> Option<Json> {
    let attempts = request.handles.metrics.logins.of(protocol);
    let succeeded = attempts.succeeded.get();
    let failed = attempts.failed.get();
    (succeeded + failed > 0).then(|| {
        json!({
            "protocol": name,
            "auth_attempts": succeeded + failed,
            "auth_attempts_failed": failed,
            "auth_attempts_succeeded": succeeded,
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_has_the_name_that_rabbitmq_gives_it() {
        assert!(is_name_of("warren@shop", "warren@shop"));
        assert!(is_name_of("rabbit@shop", "warren@shop"));
        assert!(!is_name_of("rabbit@other", "warren@shop"));
        assert!(!is_name_of("shop", "warren@shop"));
    }
}
