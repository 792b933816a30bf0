//! Per-vhost warnings: conditions that make applications fail or lose messages even though the node is healthy.

use serde::Serialize;
use warren_core::limits::SUBSCRIBER_ROUTING_COST;
use warren_core::topology::Vhost;
use warren_node::overload::dropped_messages::RECENT_DROP_MINUTES;
use warren_node::statistics::QueueNames;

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
                "the broker has dropped subscribed messages for the virtual host {name} in the last {RECENT_DROP_MINUTES} minutes. \
                 Check its limit of stored bytes and the length limits of its queues, and keep the bindings of a subscription \
                 below {SUBSCRIBER_ROUTING_COST}"
            ),
        });
    }
    for (queue, drops) in &drops.dead_letters_by_queue {
        if drops.is_recent() {
            warnings.push(VhostWarning {
                kind: WarningKind::DeadLettersDropped { queue: queue.to_string() },
                message: format!(
                    "the broker has dropped dead letters of the queue {queue} in the virtual host {name} in the last \
                     {RECENT_DROP_MINUTES} minutes. Check that its dead-letter exchange routes them to another queue, which is not full. \
                     Without such an exchange, a quorum queue drops messages at its delivery limit"
                ),
            });
        }
    }
    warnings.extend(undeliverable_dead_letters(name, undeliverable));
    if let Some(limit) = limits.max_connections
        && handles.connections.count_in_vhost(name) >= limit as usize
    {
        let remedy = if limit == 0 {
            "If a migration has closed it, keep this limit. Otherwise ask for a higher one"
        } else {
            "Close some, or ask for a higher limit. Connections of other teams that send to it count, too"
        };
        warnings.push(VhostWarning {
            kind: WarningKind::ConnectionLimit,
            message: format!("the virtual host {name} has reached its limit of {limit} connections, so the broker refuses further ones. {remedy}"),
        });
    }
    if let Some(limit) = limits.max_queues
        && vhost.queue_count() >= limit as usize
    {
        warnings.push(VhostWarning {
            kind: WarningKind::QueueLimit,
            message: format!(
                "the virtual host {name} has reached its limit of {limit} queues, so the broker refuses further ones, also \
                 temporary ones. Delete some, or ask for a higher limit"
            ),
        });
    }
    if let Some(policy) = vhost.policies().find(|policy| policy.names_upstream()) {
        warnings.push(VhostWarning { kind: WarningKind::FederationPolicy, message: format!(
"the policy {} of the virtual host {name} federates nothing, because Warren has no federation links. Replace it \
                 as the guide 'Migrating from RabbitMQ' describes, and remove the federation keys from the policy", policy.name) });
    }
    if vhost.has_unready_declarations() {
        warnings.push(VhostWarning {
            kind: WarningKind::DeclarationsNotReady,
            message: format!(
                "a Queue or QueueAccess is not ready. `kubectl get wq,wqa --namespace {name} -o wide` shows the reason"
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
            "dead letters or retries wait in the queue {queue} of the virtual host {vhost}, because no queue accepts them. Bind a \
             queue to its dead-letter exchange with their routing key, or make room for them. An expired message cannot return to \
             the queue in which it has expired"
        ),
    });
    warnings.take(UNDELIVERABLE_WARNINGS_MAX).collect()
}
