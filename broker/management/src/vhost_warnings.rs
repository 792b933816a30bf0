//! Per-vhost warnings: conditions that make applications fail or lose messages even though the node is healthy.

use serde::Serialize;
use warren_engine::overload::dropped_messages::RECENT_DROP_MINUTES;
use warren_engine::statistics::QueueNames;
use warren_topology::Vhost;
use warren_topology::limits::SUBSCRIBER_ROUTING_COST;

use crate::handles::ApiHandles;

/// Maximum number of warnings about undeliverable dead letters in one virtual host.
const UNDELIVERABLE_WARNINGS_MAX: usize = 32;

/// An entry of `warnings` in the management API.
#[derive(Debug, Serialize)]
pub(crate) struct VhostWarning {
    #[serde(flatten)]
    kind: WarningKind,
    /// The cause and the fix. The operator copies this into resource statuses, so it must not contain fast-changing
    /// numbers.
    message: String,
}

#[derive(Debug, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum WarningKind {
    CopiesDropped,
    DeadLettersDropped { queue: String },
    UndeliverableDeadLetters { queue: String },
    ConnectionLimit,
    QueueLimit,
    FederationPolicy,
    DeclarationsNotReady,
}

/// Returns a virtual host's warnings, most severe first. `undeliverable` lists the queues with stuck dead letters.
pub(crate) fn warnings(
    vhost: &Vhost,
    handles: &ApiHandles,
    undeliverable: &QueueNames,
) -> Vec<VhostWarning> {
    let name = vhost.name();
    let limits = vhost.record().limits;
    let mut warnings = Vec::new();
    let drops = handles.quotas.dropped.of(name);
    if drops.copies.is_recent() {
        warnings.push(VhostWarning {
            kind: WarningKind::CopiesDropped,
            message: format!(
                "the broker dropped subscribed messages for virtual host {name} in the last {RECENT_DROP_MINUTES} \
                 minutes. Check the virtual host's storage quota and queue length limits, and keep each subscription \
                 below {SUBSCRIBER_ROUTING_COST} bindings"
            ),
        });
    }
    for (queue, drops) in &drops.dead_letters_by_queue {
        if drops.is_recent() {
            warnings.push(VhostWarning {
                kind: WarningKind::DeadLettersDropped { queue: queue.to_string() },
                message: format!(
                    "the broker dropped dead letters from queue {queue} in virtual host {name} in the last \
                     {RECENT_DROP_MINUTES} minutes. Check that the queue's dead-letter exchange routes them to \
                     another queue that isn't full. Without a dead-letter exchange, a quorum queue drops messages \
                     that reach its delivery limit"
                ),
            });
        }
    }
    warnings.extend(undeliverable_dead_letters(name, undeliverable));
    if let Some(limit) = limits.max_connections
        && handles.connections.count_in_vhost(name) >= limit as usize
    {
        let remedy = if limit == 0 {
            "If a migration set this limit, keep it. Otherwise ask for a higher one"
        } else {
            "Close some, or ask for a higher limit. Connections from other tenants that publish to it also count"
        };
        warnings.push(VhostWarning {
            kind: WarningKind::ConnectionLimit,
            message: format!(
                "virtual host {name} has reached its limit of {limit} connections, so new ones are \
                 refused. {remedy}"
            ),
        });
    }
    if let Some(limit) = limits.max_queues
        && vhost.queue_count() >= limit as usize
    {
        warnings.push(VhostWarning {
            kind: WarningKind::QueueLimit,
            message: format!(
                "virtual host {name} has reached its limit of {limit} queues, so new ones are refused, including \
                 temporary queues. Delete some, or ask for a higher limit"
            ),
        });
    }
    if let Some(policy) = vhost.policies().find(|policy| policy.names_upstream()) {
        warnings.push(VhostWarning { kind: WarningKind::FederationPolicy, message: format!(
                "policy {} in virtual host {name} federates nothing, because Warren does not support federation links. See \
                 'Migrating from RabbitMQ' for alternatives, and remove the federation keys from the policy", policy.name) });
    }
    if vhost.has_unready_declarations() {
        warnings.push(VhostWarning {
            kind: WarningKind::DeclarationsNotReady,
            message: format!(
                "a Queue or QueueAccess is not ready. Run `kubectl get wq,wqa --namespace {name} -o wide` to see why"
            ),
        });
    }
    warnings
}

fn undeliverable_dead_letters(vhost: &str, queues: &QueueNames) -> Vec<VhostWarning> {
    let queues = queues.get(vhost).into_iter().flatten();
    let warnings = queues.map(|queue| VhostWarning {
        kind: WarningKind::UndeliverableDeadLetters { queue: queue.to_string() },
        message: format!(
            "dead letters or retries are stuck in queue {queue} in virtual host {vhost} because no queue accepts \
             them. Bind a queue to the dead-letter exchange with their routing key, or free up space in the target \
             queue. An expired message cannot return to the queue it expired in"
        ),
    });
    warnings.take(UNDELIVERABLE_WARNINGS_MAX).collect()
}
