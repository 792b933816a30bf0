//! Runs a kube-runtime [`Controller`] whose objects are tenants.
//!
//! Tenants don't exist in the API server, so this module derives them: it watches Queues, QueueAccesses, namespaces and
//! brokers, groups them, and triggers a reconcile for each tenant whose input has changed. Unlike a controller for each kind,
//! this also reconciles a tenant after its last object is gone.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{BoxStream, poll_fn, select_all};
use k8s_openapi::api::core::v1::Namespace;
use kube::api::ObjectMeta;
use kube::core::{PartialObjectMeta, PartialObjectMetaExt};
use kube::runtime::WatchStreamExt;
use kube::runtime::controller::{Action, Controller};
use kube::runtime::reflector::store::Writer;
use kube::runtime::reflector::{self, ObjectRef, Store};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;
use tracing::{debug, warn};
use warren_crds::names::MessageQueueKey;
use warren_crds::{MessageQueueMeta, NamespaceQueue, QueueAccess};

use super::cache::{shrink_access, shrink_metadata, shrink_queue};
use super::grouping::group;
use super::placement::Migrations;
use super::reconcile::{Reconciler, SyncError};
use super::status::{Reason, has_reason};
use super::{Tenant, TenantInput, TenantsOptions};
use crate::declarations::sync::namespace::namespaces;
use crate::message_queue::shared_brokers::Brokers;
use crate::platform::backoff::{Backoff, jittered};
use crate::platform::scope::Scope;
use crate::scaling::tasks::ScalingTasks;

/// Objects in one page of the initial list.
const PAGE_SIZE: u32 = 50;

/// Delay before asking a broker again for its tenants.
const SEARCH_DELAY: Duration = Duration::from_secs(2);

/// Longest delay after a failed reconcile.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);

/// Reasons for which a tenant cannot use its broker, even if the MessageQueue is healthy.
const WITHOUT_BROKER: [Reason; 3] = [
    Reason::MessageQueueMissing,
    Reason::BrokerUnavailable,
    Reason::NotAllowed,
];

/// The object that the controller reconciles. It has only the name and namespace of [`Tenant::key`].
type TenantMeta = MessageQueueMeta;

type Changes = BoxStream<'static, Result<(), watcher::Error>>;

/// Keeps the Queues and QueueAccesses of all scopes in their brokers. Never returns.
pub(crate) async fn run(options: TenantsOptions) {
    let (stores, watches) = Stores::watch(&options);
    let changed = Notify::new();
    let watches = watches.for_each(|change| {
        match change {
            Ok(()) => changed.notify_one(),
            Err(error) => {
                options.metrics.watch_errors.inc();
                warn!(%error, "restarting an interrupted watch of Queues, QueueAccesses or namespaces");
            }
        }
        std::future::ready(())
    });

    let (trigger, mut triggers) = mpsc::unbounded_channel();
    let (store, mut writer) = reflector::store();
    writer.apply_watcher_event(&Event::InitDone);
    let metrics = options.metrics.consumers.clone();
    let scaling = ScalingTasks::new(options.client.clone(), trigger.clone(), metrics)
        .with_claims(options.claims.clone())
        .with_job_role(options.job_role.clone())
        .without_reports();
    let context = Arc::new(Context {
        options: options.clone(),
        scaling: Arc::new(scaling),
        tenants: Mutex::new(Tenants {
            entries: HashMap::new(),
            writer,
        }),
        trigger,
        backoff: Backoff::default(),
    });
    let reconciles = Controller::for_stream(futures::stream::pending(), store)
        .reconcile_on(poll_fn(move |cx| triggers.poll_recv(cx)))
        .run(reconcile, retry, context.clone())
        .for_each(|_| std::future::ready(()));
    futures::join!(watches, context.follow(&stores, &changed), reconciles);
}

async fn reconcile(tenant: Arc<TenantMeta>, context: Arc<Context>) -> Result<Action, SyncError> {
    let key = MessageQueueKey::of(&*tenant);
    let Some(entry) = context.tenants().entries.get(&key).cloned() else {
        return Ok(Action::await_change());
    };
    let next = entry
        .reconciler
        .lock()
        .await
        .reconcile(&entry.input)
        .await?;
    context.backoff.succeeded(&key);
    let Some(delay) = next else {
        context.tenants().remove_unchanged(&key, &entry.input);
        return Ok(Action::await_change());
    };
    Ok(Action::requeue(delay))
}

fn retry(tenant: Arc<TenantMeta>, error: &SyncError, context: Arc<Context>) -> Action {
    let key = MessageQueueKey::of(&*tenant);
    let delay = context.backoff.failed(&key).min(jittered(RETRY_DELAY_MAX));
    if !error.is_expected() {
        warn!(tenant = %key, %error, ?delay, "failed to reconcile the tenant; retrying");
    }
    Action::requeue(delay)
}

/// State that all reconciles share.
struct Context {
    options: TenantsOptions,
    scaling: Arc<ScalingTasks>,
    tenants: Mutex<Tenants>,
    trigger: mpsc::UnboundedSender<ObjectRef<TenantMeta>>,
    backoff: Backoff<MessageQueueKey>,
}

/// The tenants that have objects in Kubernetes or in a broker.
struct Tenants {
    entries: HashMap<MessageQueueKey, Entry>,
    /// Gives the controller's store the same keys as `entries`.
    writer: Writer<TenantMeta>,
}

#[derive(Clone)]
struct Entry {
    tenant: Tenant,
    input: Arc<TenantInput>,
    /// The controller never reconciles a tenant twice at once, so this lock is always free.
    reconciler: Arc<tokio::sync::Mutex<Reconciler>>,
}

impl Tenants {
    /// Forgets a tenant that has nothing left, unless it got new input during its reconcile.
    fn remove_unchanged(&mut self, key: &MessageQueueKey, reconciled: &Arc<TenantInput>) {
        let entry = self.entries.get(key);
        if entry.is_some_and(|it| Arc::ptr_eq(&it.input, reconciled)) {
            self.entries.remove(key);
            self.writer.apply_watcher_event(&Event::Delete(meta(key)));
        }
    }
}

fn meta(key: &MessageQueueKey) -> TenantMeta {
    let metadata = ObjectMeta {
        namespace: Some(key.namespace.clone()),
        name: Some(key.name.clone()),
        ..ObjectMeta::default()
    };
    metadata.into_response_partial()
}

impl Context {
    fn tenants(&self) -> MutexGuard<'_, Tenants> {
        self.tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Updates the tenants whenever an object or a broker changes. Never returns.
    async fn follow(&self, stores: &Stores, changed: &Notify) {
        // Incomplete stores would look like deletions.
        stores.wait_until_ready().await;
        let mut receiver = self.options.brokers.subscribe();
        // Each shared broker is searched once for tenants whose objects were deleted while no operator ran.
        let mut searched_uids = HashMap::new();
        let mut searches = JoinSet::new();
        let mut found = Vec::new();
        loop {
            let brokers = receiver.borrow_and_update().clone();
            searched_uids.retain(|queue, _| brokers.contains_key(queue));
            for (queue, broker) in &brokers {
                let uid = &broker.settings.uid;
                let is_shared = broker.settings.allowed_namespaces.is_some();
                if is_shared && searched_uids.get(queue) != Some(uid) {
                    searched_uids.insert(queue.clone(), uid.clone());
                    searches.spawn(search(queue.clone(), receiver.clone()));
                }
            }
            self.update(stores, &brokers, std::mem::take(&mut found));
            tokio::select! {
                () = changed.notified() => {}
                _ = receiver.changed() => {}
                Some(tenants) = searches.join_next() => found = tenants.unwrap_or_default(),
            }
        }
    }

    /// Computes the input of every tenant, including those that were `found` in a broker, and reconciles the changed ones.
    fn update(&self, stores: &Stores, brokers: &Brokers, found: Vec<Tenant>) {
        let migrations = Migrations::of(brokers);
        let mut inputs = group(
            sorted(&stores.queues),
            sorted(&stores.accesses),
            &migrations,
        );
        self.record_missing_brokers(&inputs);
        // In an unwatched namespace, seeing no objects doesn't mean they were deleted.
        let scopes = &self.options.scopes;
        let is_watched = |tenant: &Tenant| scopes.iter().any(|it| it.contains(&tenant.namespace));
        let mut tenants = self.tenants();
        let known = tenants.entries.values().map(|it| it.tenant.clone());
        for tenant in found.into_iter().filter(is_watched).chain(known) {
            inputs.entry(tenant).or_default();
        }
        for (namespace, migration) in migrations.unfinished() {
            for queue in [&migration.source, &migration.destination] {
                let tenant = Tenant::new(queue.clone(), Some(namespace.clone()));
                if is_watched(&tenant) {
                    let input = inputs.entry(tenant).or_default();
                    input.migration.get_or_insert_with(|| migration.clone());
                }
            }
        }
        for (tenant, mut input) in inputs {
            input.broker = brokers.get(&tenant.queue).cloned();
            input.namespace_version = stores.namespace_version(&tenant.namespace);
            self.set_input(&mut tenants, tenant, input);
        }
    }

    fn set_input(&self, tenants: &mut Tenants, tenant: Tenant, input: TenantInput) {
        let key = tenant.key();
        match tenants.entries.get_mut(&key) {
            Some(entry) if *entry.input == input => return,
            Some(entry) => entry.input = Arc::new(input),
            None => {
                let reconciler =
                    Reconciler::new(self.options.clone(), tenant.clone(), self.scaling.clone());
                let entry = Entry {
                    tenant,
                    input: Arc::new(input),
                    reconciler: Arc::new(reconciler.into()),
                };
                tenants.entries.insert(key.clone(), entry);
                let added = Event::Apply(meta(&key));
                tenants.writer.apply_watcher_event(&added);
            }
        }
        // The controller keeps the receiver for as long as it runs.
        let _ = self.trigger.send(key.object_ref());
    }

    fn record_missing_brokers(&self, inputs: &HashMap<Tenant, TenantInput>) {
        let gauges = &self.options.metrics.tenant_without_broker;
        gauges.reset();
        for (tenant, input) in inputs {
            if let Some(reason) = WITHOUT_BROKER.into_iter().find(|it| reports(input, *it)) {
                let key = tenant.key();
                let labels = [&key.namespace, &key.name, &reason.name()];
                gauges.with_label_values(&labels).set(1);
            }
        }
    }
}

/// The watched objects of all scopes.
#[derive(Default)]
struct Stores {
    queues: Vec<Store<NamespaceQueue>>,
    accesses: Vec<Store<QueueAccess>>,
    namespaces: Option<Store<PartialObjectMeta<Namespace>>>,
}

impl Stores {
    /// Starts the watches. The stores fill while the returned stream is polled.
    fn watch(options: &TenantsOptions) -> (Self, Changes) {
        let mut stores = Self::default();
        let mut streams = Vec::new();
        let client = &options.client;
        for scope in &options.scopes {
            let queues = store(scope.api(client), shrink_queue, &mut streams);
            stores.queues.push(queues);
            let accesses = store(scope.api(client), shrink_access, &mut streams);
            stores.accesses.push(accesses);
            // A Role permits reading its own namespace, but not watching it.
            if *scope == Scope::All {
                let api = Api::all(client.clone());
                stores.namespaces = Some(store(api, shrink_metadata, &mut streams));
            }
        }
        (stores, select_all(streams).boxed())
    }

    async fn wait_until_ready(&self) {
        for (queues, accesses) in self.queues.iter().zip(&self.accesses) {
            let result = futures::join!(queues.wait_until_ready(), accesses.wait_until_ready());
            debug!(?result, "watches of Queues and QueueAccesses are in sync");
        }
    }

    fn namespace_version(&self, name: &str) -> Option<String> {
        let namespace = self.namespaces.as_ref()?.get(&ObjectRef::new(name))?;
        namespace.resource_version()
    }
}

/// Starts a watch, and adds its changes to `streams`. `prepare` trims each object before it is stored.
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

fn sorted<K: Resource<DynamicType = ()> + Clone>(stores: &[Store<K>]) -> Vec<Arc<K>> {
    let mut objects: Vec<_> = stores.iter().flat_map(Store::state).collect();
    objects.sort_by(|a, b| a.meta().name.cmp(&b.meta().name));
    objects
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

/// Returns the tenants that have a virtual host in the broker, as soon as it responds.
async fn search(queue: MessageQueueKey, brokers: watch::Receiver<Brokers>) -> Vec<Tenant> {
    let found = loop {
        let Some(broker) = brokers.borrow().get(&queue).cloned() else {
            break BTreeSet::new();
        };
        match async { namespaces(&broker.api()?).await }.await {
            Ok(found) => break found,
            Err(error) => debug!(object = %queue, %error, "failed to list the virtual hosts"),
        }
        tokio::time::sleep(SEARCH_DELAY).await;
    };
    let tenant = |namespace| Tenant {
        queue: queue.clone(),
        namespace,
    };
    found.into_iter().map(tenant).collect()
}
