//! Watches Queues, QueueAccesses and namespaces, and gives each tenant's objects to its worker.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{BoxStream, select_all};
use k8s_openapi::api::core::v1::Namespace;
use kube::core::PartialObjectMeta;
use kube::runtime::WatchStreamExt;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::watcher::{self, watcher};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tracing::{debug, warn};

use super::cache::{shrink_access, shrink_metadata, shrink_queue};
use super::placement::{Migrations, Placement};
use super::retained::RetainedQueues;
use super::status::{Reason, has_own_vhost, has_reason, is_declared};
use super::worker::Worker;
use super::{Offer, Tenant, TenantInput, TenantsOptions};
use crate::declarations::sync::namespace::namespaces;
use crate::message_queue::shared_brokers::Brokers;
use crate::platform::scope::Scope;
use warren_crds::names::QueueRef;
use warren_crds::{ForeignExchange, NamespaceExchange, NamespaceQueue, QueueAccess, TenantObject};

/// Objects in one page of the initial list.
const PAGE_SIZE: u32 = 50;

/// Delay before a broker is asked again for its namespaces, and before a worker that has panicked
/// starts again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Reasons for which a tenant cannot use its broker, possibly without a degraded MessageQueue.
const WITHOUT_BROKER: [Reason; 3] = [
    Reason::MessageQueueMissing,
    Reason::BrokerUnavailable,
    Reason::NotAllowed,
];

type Changes = BoxStream<'static, Result<(), watcher::Error>>;

/// Keeps the Queues and QueueAccesses of all scopes in their brokers. Never returns.
pub(crate) async fn run(options: TenantsOptions) {
    let mut stores = Stores::default();
    let mut streams = Vec::new();
    let retained = RetainedQueues::default();
    for scope in &options.scopes {
        let client = &options.client;
        let retained = retained.clone();
        let prepare = move |queue: &mut NamespaceQueue| {
            shrink_queue(queue);
            retained.observe(queue);
        };
        stores
            .queues
            .push(store(scope.api(client), prepare, &mut streams));
        stores
            .accesses
            .push(store(scope.api(client), shrink_access, &mut streams));
        // A Role permits reading its own namespace, but no watch.
        if *scope == Scope::All {
            stores.namespaces = Some(store(
                Api::all(client.clone()),
                shrink_metadata,
                &mut streams,
            ));
        }
    }
    let changed = Notify::new();
    let watches = select_all(streams).for_each(|change| {
        match change {
            Ok(()) => changed.notify_one(),
            Err(error) => {
                options.metrics.watch_errors.inc();
                warn!(%error, "a watch of Queues, QueueAccesses or namespaces was interrupted and starts again");
            }
        }
        std::future::ready(())
    });
    let dispatcher = Dispatcher {
        brokers: options.brokers.subscribe(),
        options: options.clone(),
        stores,
        retained,
        inputs: HashMap::new(),
        workers: JoinSet::new(),
        searched: HashMap::new(),
        searches: JoinSet::new(),
    };
    futures::join!(watches, dispatcher.run(&changed));
}

/// Starts a watch, and adds its changes to `streams`. `prepare` gets the object of each event, also of
/// a deletion, before the store changes.
fn store<K>(
    api: Api<K>,
    prepare: impl FnMut(&mut K) + Send + 'static,
    streams: &mut Vec<Changes>,
) -> Store<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let (store, writer) = reflector::store();
    let changes = watcher(api, watcher::Config::default().page_size(PAGE_SIZE))
        .default_backoff()
        .modify(prepare)
        .reflect(writer);
    streams.push(changes.map(|event| event.map(drop)).boxed());
    store
}

#[derive(Default)]
struct Stores {
    queues: Vec<Store<NamespaceQueue>>,
    accesses: Vec<Store<QueueAccess>>,
    namespaces: Option<Store<PartialObjectMeta<Namespace>>>,
}

impl Stores {
    /// Waits until all objects are known. The writers live as long as the dispatcher.
    async fn wait_until_ready(&self) {
        for (queues, accesses) in self.queues.iter().zip(&self.accesses) {
            let result = futures::join!(queues.wait_until_ready(), accesses.wait_until_ready());
            debug!(?result, "watches of Queues and QueueAccesses are in sync");
        }
    }

    /// The objects of all tenants.
    fn tenants(&self, migrations: &Migrations) -> HashMap<Tenant, TenantInput> {
        let mut tenants: HashMap<Tenant, TenantInput> = HashMap::new();
        let mut placed = Vec::new();
        for queue in sorted(&self.queues) {
            let (tenant, others) = place(&*queue, migrations);
            for other in others {
                tenants
                    .entry(other)
                    .or_default()
                    .elsewhere
                    .push(queue.location());
            }
            placed.push((queue.clone(), tenant.queue.clone()));
            tenants.entry(tenant).or_default().queues.push(queue);
        }
        for access in sorted(&self.accesses) {
            let (tenant, others) = place(&*access, migrations);
            for other in others {
                let input = tenants.entry(other).or_default();
                input.elsewhere.push(access.location());
                input.accesses_elsewhere.push(access.clone());
            }
            tenants.entry(tenant).or_default().accesses.push(access);
        }
        for (queue, broker) in &placed {
            open_exchanges(queue, broker, &mut tenants);
            offer_exchanges(queue, broker, &mut tenants);
        }
        tenants
    }

    fn namespace_version(&self, name: &str) -> Option<String> {
        let namespace = self.namespaces.as_ref()?.get(&ObjectRef::new(name))?;
        namespace.resource_version()
    }
}

fn sorted<K: Resource<DynamicType = ()> + Clone>(stores: &[Store<K>]) -> Vec<Arc<K>> {
    let mut objects: Vec<_> = stores.iter().flat_map(Store::state).collect();
    objects.sort_by(|a, b| a.meta().name.cmp(&b.meta().name));
    objects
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
    broker: &QueueRef,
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
    broker: &QueueRef,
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
    // Another Queue can name a type that the exchange does not have.
    if status.is_some_and(|it| is_declared(it, queue.metadata.generation)) {
        offer.type_.clone_from(&exchange.type_);
        offer.is_declared = true;
    }
}

/// Returns whether an object of a tenant reports `reason`.
fn reports(input: &TenantInput, reason: Reason) -> bool {
    let queues = input.queues.iter().flat_map(|it| &it.status);
    let accesses = input.accesses.iter().flat_map(|it| &it.status);
    queues
        .map(|status| &status.conditions)
        .chain(accesses.map(|status| &status.conditions))
        .any(|conditions| has_reason(conditions, reason))
}

struct Dispatcher {
    options: TenantsOptions,
    stores: Stores,
    retained: RetainedQueues,
    brokers: watch::Receiver<Brokers>,
    /// Inputs of the workers. A worker ends after it has deleted the last object of its tenant.
    inputs: HashMap<Tenant, watch::Sender<TenantInput>>,
    workers: JoinSet<()>,
    /// UIDs of the MessageQueues whose brokers are or were searched for tenants.
    searched: HashMap<QueueRef, String>,
    searches: JoinSet<Vec<Tenant>>,
}

impl Dispatcher {
    async fn run(mut self, changed: &Notify) {
        // Incomplete stores would look like deletions.
        self.stores.wait_until_ready().await;
        let mut found = Vec::new();
        loop {
            let brokers = self.brokers.borrow_and_update().clone();
            self.start_searches(&brokers);
            self.dispatch(&brokers, std::mem::take(&mut found));
            tokio::select! {
                () = changed.notified() => {}
                _ = self.brokers.changed() => {}
                Some(tenants) = self.searches.join_next() => found = tenants.unwrap_or_default(),
                Some(ended) = self.workers.join_next() => if ended.is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                },
            }
        }
    }

    /// Searches each shared broker once for tenants, whose objects may have been deleted while no
    /// operator ran, or may belong to an earlier MessageQueue.
    fn start_searches(&mut self, brokers: &Brokers) {
        self.searched
            .retain(|queue, uid| brokers.get(queue).is_some_and(|it| it.settings.uid == *uid));
        for (queue, broker) in brokers {
            if broker.settings.allowed_namespaces.is_some() && !self.searched.contains_key(queue) {
                self.searched
                    .insert(queue.clone(), broker.settings.uid.clone());
                self.searches
                    .spawn(search(queue.clone(), self.brokers.clone()));
            }
        }
    }

    /// Updates the inputs of all workers, and starts missing workers.
    fn dispatch(&mut self, brokers: &Brokers, found: Vec<Tenant>) {
        self.inputs.retain(|_, input| !input.is_closed());
        let migrations = Migrations::of(brokers);
        let mut tenants = self.stores.tenants(&migrations);
        for reason in WITHOUT_BROKER {
            let count = tenants.values().filter(|it| reports(it, reason)).count();
            let gauges = &self.options.metrics.tenants_without_broker;
            gauges
                .with_label_values(&[&reason.name()])
                .set(count as i64);
        }
        // The objects of other namespaces are unknown, and not deleted.
        let scopes = &self.options.scopes;
        let is_watched = |tenant: &Tenant| scopes.iter().any(|it| it.contains(&tenant.namespace));
        let found = found.into_iter().filter(is_watched);
        for tenant in found.chain(self.inputs.keys().cloned()) {
            tenants.entry(tenant).or_default();
        }
        for (namespace, migration) in migrations.unfinished() {
            for queue in [&migration.source, &migration.destination] {
                let tenant = Tenant::new(queue.clone(), Some(namespace.clone()));
                if is_watched(&tenant) {
                    let input = tenants.entry(tenant).or_default();
                    input.migration.get_or_insert_with(|| migration.clone());
                }
            }
        }
        for (tenant, mut input) in tenants {
            input.broker = brokers.get(&tenant.queue).cloned();
            input.namespace_version = self.stores.namespace_version(&tenant.namespace);
            self.send(tenant, input);
        }
    }

    fn send(&mut self, tenant: Tenant, input: TenantInput) {
        if let Some(sender) = self.inputs.get(&tenant) {
            sender.send_if_modified(|known| {
                let is_new = *known != input;
                *known = input;
                is_new
            });
            return;
        }
        let (sender, inputs) = watch::channel(input);
        let worker = Worker::new(self.options.clone(), tenant.clone(), self.retained.clone());
        self.workers.spawn(worker.run(inputs));
        self.inputs.insert(tenant, sender);
    }
}

/// Returns the tenants that have a virtual host in the broker, as soon as it responds.
async fn search(queue: QueueRef, brokers: watch::Receiver<Brokers>) -> Vec<Tenant> {
    let found = loop {
        let Some(broker) = brokers.borrow().get(&queue).cloned() else {
            break BTreeSet::new();
        };
        match async { namespaces(&broker.api()?).await }.await {
            Ok(found) => break found,
            Err(error) => debug!(object = %queue, %error, "cannot list the virtual hosts"),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let tenant = |namespace| Tenant {
        queue: queue.clone(),
        namespace,
    };
    found.into_iter().map(tenant).collect()
}
