//! Groups Queues and QueueAccesses by tenant, and resolves the exchanges that tenants offer each other.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use kube::ResourceExt;
use warren_crds::names::MessageQueueKey;
use warren_crds::{ForeignExchange, NamespaceExchange, NamespaceQueue, QueueAccess, TenantObject};

use super::placement::{Migrations, Placement};
use super::status::{has_own_vhost, is_declared};
use super::{Offer, Tenant, TenantInput, finalizer};

/// Returns the input of each tenant that has objects, without its broker. Both lists must be sorted by name.
pub(super) fn group(
    queues: Vec<Arc<NamespaceQueue>>,
    accesses: Vec<Arc<QueueAccess>>,
    migrations: &Migrations,
) -> HashMap<Tenant, TenantInput> {
    let mut tenants: HashMap<Tenant, TenantInput> = HashMap::new();
    let mut placed = Vec::new();
    for queue in queues {
        let (tenant, others) = place(&*queue, migrations);
        if finalizer::is_deleting(&queue) {
            // Without our finalizer, the Queue only waits for another controller.
            if finalizer::is_present(&queue) {
                tenants.entry(tenant).or_default().deleting.push(queue);
            }
            continue;
        }
        for other in others {
            let input = tenants.entry(other).or_default();
            input.elsewhere.push(queue.location());
        }
        placed.push((queue.clone(), tenant.queue.clone()));
        tenants.entry(tenant).or_default().queues.push(queue);
    }
    let mut accessed = HashMap::new();
    for access in accesses {
        let (tenant, others) = place(&*access, migrations);
        for other in others {
            let input = tenants.entry(other).or_default();
            input.elsewhere.push(access.location());
            input.accesses_elsewhere.push(access.clone());
        }
        accessed.insert(tenant.namespace.clone(), tenant.queue.clone());
        tenants.entry(tenant).or_default().accesses.push(access);
    }
    for (tenant, input) in &mut tenants {
        if input.accesses.is_empty() && input.accesses_elsewhere.is_empty() {
            input.accessed_instead = accessed.get(&tenant.namespace).cloned();
        }
    }
    for (queue, broker) in &placed {
        open_exchanges(queue, broker, &mut tenants);
        offer_exchanges(queue, broker, &mut tenants);
    }
    tenants
}

/// Returns the tenant that declares an object, and those that it moves to or from.
fn place(object: &impl TenantObject, migrations: &Migrations) -> (Tenant, Vec<Tenant>) {
    let namespace = object.namespace().unwrap_or_default();
    let Placement { active, others } = migrations.place(&namespace, &object.location());
    let tenant = |queue| Tenant::new(queue, object.namespace());
    (tenant(active), others.into_iter().map(tenant).collect())
}

/// Adds the exchanges of `queue` to the tenants of its `broker` that it names.
fn open_exchanges(
    queue: &NamespaceQueue,
    broker: &MessageQueueKey,
    tenants: &mut HashMap<Tenant, TenantInput>,
) {
    if !queue.status.as_ref().is_some_and(has_own_vhost) {
        return;
    }
    for exchange in &queue.spec.exchanges {
        for namespace in &exchange.open_to {
            let tenant = Tenant::new(broker.clone(), Some(namespace.clone()));
            if let Some(input) = tenants.get_mut(&tenant) {
                add_offer(&mut input.opened, queue, exchange);
            }
        }
    }
}

/// Adds the exchanges of `queue` to their subscribers in its `broker`.
fn offer_exchanges(
    queue: &NamespaceQueue,
    broker: &MessageQueueKey,
    tenants: &mut HashMap<Tenant, TenantInput>,
) {
    for exchange in &queue.spec.exchanges {
        for namespace in &exchange.subscribers {
            let tenant = Tenant::new(broker.clone(), Some(namespace.clone()));
            if let Some(input) = tenants.get_mut(&tenant) {
                add_offer(&mut input.offered, queue, exchange);
            }
        }
    }
}

fn add_offer(
    offers: &mut BTreeMap<ForeignExchange, Offer>,
    queue: &NamespaceQueue,
    exchange: &NamespaceExchange,
) {
    let source = ForeignExchange {
        namespace: queue.namespace().unwrap_or_default(),
        exchange: exchange.name.clone(),
    };
    let offer = offers.entry(source).or_insert_with(|| Offer {
        type_: exchange.type_.clone(),
        is_declared: false,
    });
    let status = queue.status.as_ref();
    // Prefer the type from a declared Queue: another Queue may list the exchange with the wrong one.
    if status.is_some_and(|it| is_declared(it, queue.metadata.generation)) {
        offer.type_.clone_from(&exchange.type_);
        offer.is_declared = true;
    }
}
