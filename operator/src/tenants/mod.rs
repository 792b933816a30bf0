//! The controller for Queues and QueueAccesses, which let namespaces share a MessageQueue.
//!
//! A *tenant* is one namespace in one MessageQueue, where it has a virtual host. Its Queues and QueueAccesses depend on each
//! other, so the controller reconciles a whole tenant at a time:
//!
//! 1. `controller` watches the objects, and `grouping` sorts them into a [`TenantInput`] for each tenant.
//! 2. `plan` turns that input into the declarations of [`crate::declarations`], without IO.
//! 3. `reconcile` applies them to the broker, releases each deleted Queue's `finalizer`, and writes the `status`es.
//!
//! A migration can move a tenant to another MessageQueue. `placement` decides which side gets its objects, `hold` whether
//! that side may change its broker, and `pending_move` tells the tenant why it hasn't moved yet.
//!
//! The broker records what each tenant has declared (see [`crate::declarations::inventory`]), so the operator can clean up
//! after objects that were deleted while it wasn't running.

mod ca;
mod cache;
mod controller;
mod finalizer;
mod grouping;
mod health;
mod hold;
mod pending_move;
mod placement;
mod plan;
mod reconcile;
mod status;
mod status_writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use kube::Client;
use kube::runtime::events::Recorder;

use crate::declarations::sync::namespace::MessageStore;
use crate::message_queue::shared_brokers::{SharedBroker, SharedBrokers};
use crate::metrics::Metrics;
use crate::platform::scope::Scope;
use crate::scaling::{Claims, JobRole};
pub(crate) use controller::run;
use placement::Migration;
use warren_crds::names::MessageQueueKey;
use warren_crds::{ForeignExchange, Location, NamespaceQueue, QueueAccess, TenantObject};

/// Clients and settings of all tenants.
#[derive(Clone)]
pub(crate) struct TenantsOptions {
    /// Client of the API server.
    pub(crate) client: Client,
    /// Namespaces that the operator watches.
    pub(crate) scopes: Vec<Scope>,
    /// Brokers of the MessageQueues in these namespaces.
    pub(crate) brokers: SharedBrokers,
    /// Targets that the consumers of all MessageQueues and Queues scale.
    pub(crate) claims: Claims,
    /// The role that lets the operator start Jobs in a namespace.
    pub(crate) job_role: JobRole,
    /// Metrics of the operator.
    pub(crate) metrics: Arc<Metrics>,
    /// Publisher of Events.
    pub(crate) recorder: Recorder,
}

/// A namespace in a MessageQueue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Tenant {
    queue: MessageQueueKey,
    /// Name of the namespace, and of its virtual host.
    namespace: String,
}

impl Tenant {
    fn new(queue: MessageQueueKey, namespace: Option<String>) -> Self {
        Self {
            queue,
            namespace: namespace.unwrap_or_default(),
        }
    }

    /// Names the MessageQueue as the tenant's pods do: `NAME.NAMESPACE`, in the tenant's namespace. The controller, the
    /// scaling tasks and the metrics identify a tenant by this key.
    fn key(&self) -> MessageQueueKey {
        MessageQueueKey::new(&self.namespace, &self.queue.qualified_name())
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.namespace, self.queue)
    }
}

/// Everything in Kubernetes that a tenant's reconcile depends on.
#[derive(Clone, Default, PartialEq)]
struct TenantInput {
    /// The broker, if this operator manages the MessageQueue.
    broker: Option<Arc<SharedBroker>>,
    /// Resource version of the namespace, if the operator can watch namespaces.
    namespace_version: Option<String>,
    /// Queues, in the order of their names.
    queues: Vec<Arc<NamespaceQueue>>,
    /// Deleted Queues whose finalizer waits for the broker to delete their messages.
    deleting: Vec<Arc<NamespaceQueue>>,
    /// QueueAccesses, in the order of their names.
    accesses: Vec<Arc<QueueAccess>>,
    /// The MessageQueue that the namespace's applications use, if it has no QueueAccess for this one.
    accessed_instead: Option<MessageQueueKey>,
    /// Objects that another MessageQueue declares now, and that move to or from this one.
    elsewhere: Vec<Location>,
    /// The QueueAccesses among them.
    accesses_elsewhere: Vec<Arc<QueueAccess>>,
    /// The unfinished migration of the namespace to or from this MessageQueue.
    migration: Option<Migration>,
    /// Exchanges that other tenants have opened to this one.
    opened: BTreeMap<ForeignExchange, Offer>,
    /// Exchanges of other tenants that have this one among their subscribers.
    offered: BTreeMap<ForeignExchange, Offer>,
}

/// An exchange of another tenant to which a tenant may subscribe or publish.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Offer {
    /// Type of the exchange.
    type_: String,
    /// True if a Queue with the offer is ready, so that the broker has its policy and its bindings.
    is_declared: bool,
}

impl TenantInput {
    fn is_empty(&self) -> bool {
        self.queues.is_empty() && self.accesses.is_empty()
    }

    /// Returns whether the tenant has no objects, and none that may return or arrive.
    fn has_left(&self) -> bool {
        self.is_empty() && self.elsewhere.is_empty()
    }

    /// Returns the queues and delayed exchanges of the deleted Queues, except those that another Queue names.
    fn deleted_stores(&self) -> BTreeSet<MessageStore> {
        let stores = |queues: &[Arc<NamespaceQueue>]| -> BTreeSet<MessageStore> {
            queues
                .iter()
                .flat_map(|it| plan::message_stores(it))
                .collect()
        };
        &stores(&self.deleting) - &stores(&self.queues)
    }

    fn locations(&self) -> impl Iterator<Item = Location> {
        let queues = self.queues.iter().map(|it| it.location());
        queues.chain(self.accesses.iter().map(|it| it.location()))
    }

    /// Returns whether both inputs differ at most in the statuses of their objects.
    fn has_same_specs(&self, other: &Self) -> bool {
        self.broker == other.broker
            && self.namespace_version == other.namespace_version
            && self.opened == other.opened
            && self.offered == other.offered
            && self.migration == other.migration
            && self.generations().eq(other.generations())
            && self.elsewhere == other.elsewhere
            && self.accessed_instead == other.accessed_instead
    }

    fn generations(&self) -> impl Iterator<Item = (Option<&str>, Option<i64>)> {
        let queues = self.queues.iter().chain(&self.deleting);
        let queues = queues.map(|queue| &queue.metadata);
        let all = queues.chain(self.accesses.iter().map(|access| &access.metadata));
        all.map(|object| (object.uid.as_deref(), object.generation))
    }
}
