//! Compares a virtual host in two topologies.
//!
//! Arguments are compared as JSON, because an export does not tell a short number from a long one.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value as Json;
use warren_json::tables::of_table;
use warren_topology::{
    Bind, Destination, ExchangeRecord, Policy, QUARANTINE_PREFIX, QueueRecord, Topology, Vhost,
};

/// The objects of a virtual host that another topology lacks, or has with other settings.
#[derive(Default)]
pub(crate) struct Difference {
    pub(crate) policies: Vec<Arc<Policy>>,
    pub(crate) exchanges: Vec<Arc<ExchangeRecord>>,
    pub(crate) queues: Vec<Arc<QueueRecord>>,
    pub(crate) bindings: Vec<Binding>,
}

/// A binding with the name of its destination.
pub(crate) struct Binding {
    pub(crate) to_queue: bool,
    pub(crate) bind: Bind,
}

impl Difference {
    /// Returns the objects that only `one` has.
    pub(crate) fn of(one: &Topology, other: &Topology, vhost: &str) -> Self {
        let Some(ours) = one.vhost(vhost) else {
            return Self::default();
        };
        let theirs = other.vhost(vhost);
        let mut difference = Self::default();
        for policy in ours.policies() {
            let mut others = theirs.into_iter().flat_map(Vhost::policies);
            if !others.any(|it| is_same_policy(policy, it)) {
                difference.policies.push(Arc::clone(policy));
            }
        }
        for exchange in ours.exchanges().filter(|it| is_declared(it)) {
            let other = theirs.and_then(|it| it.exchange(&exchange.name));
            if !other.is_some_and(|it| is_same_exchange(exchange, it)) {
                difference.exchanges.push(Arc::clone(exchange));
            }
        }
        for queue in ours.queues().filter(|it| is_copied(it)) {
            if !other
                .queue(vhost, &queue.name)
                .is_some_and(|it| is_same_queue(queue, it))
            {
                difference.queues.push(Arc::clone(queue));
            }
        }
        let their_bindings = bindings(other, vhost);
        for (description, binding) in bindings(one, vhost) {
            if !their_bindings.contains_key(&description) {
                difference.bindings.push(binding);
            }
        }
        difference
    }

    /// Describes each object.
    pub(crate) fn names(&self) -> Vec<String> {
        let policies = self.policies.iter().map(|it| format!("policy {}", it.name));
        let exchanges = self
            .exchanges
            .iter()
            .map(|it| format!("exchange {}", it.name));
        let queues = self.queues.iter().map(|it| format!("queue {}", it.name));
        let bindings = self
            .bindings
            .iter()
            .map(|it| format!("binding from {} to {}", it.bind.source, it.bind.destination));
        queues
            .chain(exchanges)
            .chain(policies)
            .chain(bindings)
            .collect()
    }
}

/// Returns false for the exchanges that each virtual host has.
pub(crate) fn is_declared(exchange: &ExchangeRecord) -> bool {
    !exchange.name.is_empty() && !exchange.name.starts_with("amq.")
}

/// Returns false for queues that belong to a connection, to an exchange or to the migration.
pub(crate) fn is_copied(queue: &QueueRecord) -> bool {
    queue.exclusive_owner.is_none()
        && queue.delayed_exchange().is_none()
        && !queue.name.starts_with(QUARANTINE_PREFIX)
}

/// Returns the bindings of a virtual host by a text with all their fields.
fn bindings(topology: &Topology, vhost: &str) -> BTreeMap<String, Binding> {
    let mut bindings = BTreeMap::new();
    for record in topology.vhost(vhost).into_iter().flat_map(Vhost::bindings) {
        let (to_queue, destination) = match &record.destination {
            Destination::Exchange(name) => (false, name),
            Destination::Queue(id) => match topology.queue_by_id(*id) {
                Some(queue) if is_copied(queue) => (true, &queue.name),
                _ => continue,
            },
        };
        let arguments = of_table(&record.arguments);
        let description = format!(
            "{to_queue} {:?} {destination:?} {:?} {arguments}",
            record.source, record.routing_key
        );
        let bind = Bind {
            source: record.source.to_string(),
            destination: destination.to_string(),
            routing_key: record.routing_key.to_string(),
            arguments: record.arguments.clone(),
        };
        bindings.insert(description, Binding { to_queue, bind });
    }
    bindings
}

fn is_same_policy(one: &Policy, other: &Policy) -> bool {
    one.name == other.name
        && one.operator == other.operator
        && one.pattern == other.pattern
        && one.apply_to == other.apply_to
        && one.priority == other.priority
        && of_table(&one.definition) == of_table(&other.definition)
}

fn is_same_exchange(one: &ExchangeRecord, other: &ExchangeRecord) -> bool {
    one.type_name() == other.type_name()
        && one.durable == other.durable
        && one.auto_delete == other.auto_delete
        && one.internal == other.internal
        && of_table(&one.arguments) == of_table(&other.arguments)
}

pub(crate) fn is_same_queue(one: &QueueRecord, other: &QueueRecord) -> bool {
    one.durable == other.durable
        && one.auto_delete == other.auto_delete
        && typed_arguments(one) == typed_arguments(other)
}

fn typed_arguments(queue: &QueueRecord) -> Json {
    let mut arguments = of_table(&queue.arguments);
    arguments["x-queue-type"] = queue.queue_type().into();
    arguments
}
