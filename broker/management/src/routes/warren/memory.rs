//! Shows who is using the node's memory.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::json;
use warren_budget::Class;
use warren_contract::memory::{ClassMemory, ConnectionMemory, MemoryReport, VhostMemory};
use warren_queue::QueueFilter;

use crate::request::ApiRequest;
use crate::response::{ApiResponse, ApiResult};
use crate::route_types::Handler::Async;
use crate::route_types::{Access, ResponseSize, Route, get};

/// Number of virtual hosts and of connections in a report.
const LARGEST: usize = 10;

// The route reserves no memory, like the other ones about nodes, because it is needed most when there is none.
pub(crate) const ROUTES: &[Route] = &[get(
    "/api/warren/memory",
    Access::Monitoring,
    ResponseSize::Fixed,
    "Get the leader's memory budget, and the ten virtual hosts and connections that use the most memory.",
    Async(|request| Box::pin(report(request))),
)];

async fn report(request: ApiRequest) -> ApiResult {
    let budget = &request.handles.alarms.budget;
    let level = budget.level();
    let classes = Class::ALL.map(|class| {
        let usage = budget.usage(class);
        ClassMemory {
            name: class.name().to_owned(),
            used: usage.charged,
            limit: usage.capacity,
        }
    });
    Ok(ApiResponse::Json(json!(MemoryReport {
        limit: level.limit,
        watermark: level.watermark,
        in_use: level.in_use,
        backlog_reserve: level.backlog_reserve,
        classes: classes.into(),
        vhosts: largest_vhosts(&request).await,
        connections: largest_connections(&request),
    })))
}

async fn largest_vhosts(request: &ApiRequest) -> Vec<VhostMemory> {
    let handles = &request.handles;
    let mut by_name = BTreeMap::new();
    for vhost in request.topology.vhosts() {
        let memory = VhostMemory {
            name: vhost.name().to_string(),
            topology: vhost.memory_bytes(),
            ..VhostMemory::default()
        };
        by_name.insert(&**vhost.name(), memory);
    }
    let all_queues = QueueFilter::default();
    for queue in handles
        .statistics
        .queues(&request.topology, &all_queues)
        .await
    {
        if let Some(memory) = by_name.get_mut(&*queue.record.vhost) {
            memory.messages += queue.statistics.memory;
        }
    }
    for (owner, account) in handles.alarms.budget.owners() {
        if let Some(memory) = by_name.get_mut(&*owner.vhost) {
            memory.clients += account.total();
        }
    }
    let mut vhosts: Vec<_> = by_name.into_values().collect();
    vhosts.sort_by_key(|vhost| Reverse(vhost.messages + vhost.topology + vhost.clients));
    vhosts.truncate(LARGEST);
    vhosts
}

fn largest_connections(request: &ApiRequest) -> Vec<ConnectionMemory> {
    let all = request.handles.connections.all();
    let mut sizes: Vec<_> = all
        .iter()
        .filter_map(|connection| Some((connection.memory()?.total(), connection)))
        .collect();
    sizes.sort_unstable_by_key(|(used, connection)| (Reverse(*used), connection.id));
    sizes
        .into_iter()
        .take(LARGEST)
        .map(|(used, connection)| ConnectionMemory {
            name: connection.name(),
            vhost: connection.vhost().to_owned(),
            user: connection.user().to_owned(),
            used,
        })
        .collect()
}
