//! Queues and QueueAccesses: namespaces that share the broker of a MessageQueue.
//!
//! ```text
//! Queues, QueueAccesses, namespaces ─┐
//!                                    ├─▶ dispatcher ─▶ a worker for each namespace and MessageQueue ─▶ broker, statuses
//! reconciles of MessageQueues ───────┘
//! ```
//!
//! A *tenant* is a namespace in one MessageQueue, where it has a virtual host. `plan` turns the objects
//! of a tenant into the declarations of [`crate::declarations`], and `worker` applies them.
//!
//! A migration can move a tenant to another MessageQueue. `placement` then decides which worker gets its objects, and `hold`
//! whether that worker changes its broker. `pending_move` reports to the tenant why it has not moved yet.
//!
//! The objects have no finalizers, so a stopped broker never blocks the deletion of a namespace. The
//! broker stores what each tenant has declared, and the worker deletes it later. That applies only to
//! declarations for the same MessageQueue: see [`crate::declarations::inventory`].

mod ca;
mod cache;
mod dispatcher;
mod health;
mod hold;
mod pending_move;
mod placement;
mod plan;
mod retained;
mod status;
mod worker;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use kube::Client;
use kube::runtime::events::Recorder;

use crate::message_queue::shared_brokers::{SharedBroker, SharedBrokers};
use crate::metrics::Metrics;
use crate::platform::scope::Scope;
use crate::scaling::{Claims, StatisticsStreams};
pub(crate) use dispatcher::run;
use placement::Migration;
use warren_crds::names::QueueRef;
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
    /// Streams of statistics for the consumers of all tenants.
    pub(crate) streams: StatisticsStreams,
    /// Metrics of the operator.
    pub(crate) metrics: Arc<Metrics>,
    /// Publisher of Events.
    pub(crate) recorder: Recorder,
}

/// A namespace in a MessageQueue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Tenant {
    queue: QueueRef,
    /// Name of the namespace, and of its virtual host.
    namespace: String,
}

impl Tenant {
    fn new(queue: QueueRef, namespace: Option<String>) -> Self {
        Self {
            queue,
            namespace: namespace.unwrap_or_default(),
        }
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.namespace, self.queue)
    }
}

/// Input of the worker of a tenant.
#[derive(Clone, Default, PartialEq)]
struct TenantInput {
    /// The broker, if this operator manages the MessageQueue.
    broker: Option<Arc<SharedBroker>>,
    /// Resource version of the namespace, if the operator can watch namespaces.
    namespace_version: Option<String>,
    /// Queues, in the order of their names.
    queues: Vec<Arc<NamespaceQueue>>,
    /// QueueAccesses, in the order of their names.
    accesses: Vec<Arc<QueueAccess>>,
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
    }

    fn generations(&self) -> impl Iterator<Item = (Option<&str>, Option<i64>)> {
        let queues = self.queues.iter().map(|queue| &queue.metadata);
        let all = queues.chain(self.accesses.iter().map(|access| &access.metadata));
        all.map(|object| (object.uid.as_deref(), object.generation))
    }
}
