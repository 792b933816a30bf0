//! Registry of the brokers available to tenants. MessageQueue reconciles write to it, and tenant workers subscribe to it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use tokio::sync::watch;

use crate::message_queue::context::{endpoint, has_ready_broker};
use crate::message_queue::observe::Observed;
use crate::message_queue::resources::config_map::trust_entries;
use crate::message_queue::validate::Plan;
use warren_client::{BrokerApi, BrokerError, Endpoint};
use warren_crds::names::MessageQueueKey;
use warren_crds::{MigrationPhase, MigrationStatus, MovingTenants, VhostLimits};

/// Rate limit for all tenants' calls to one broker. The broker's default limit is 1,000/s per user.
const CALLS_PER_SECOND: u32 = 500;

pub(crate) type Brokers = HashMap<MessageQueueKey, Arc<SharedBroker>>;

/// The brokers of all MessageQueues that this operator manages. Clones share state.
#[derive(Clone, Default)]
pub struct SharedBrokers {
    brokers: watch::Sender<Brokers>,
    /// Per MessageQueue, the namespaces whose virtual host belongs to someone else. Maintained by the tenant workers.
    locked_out: watch::Sender<HashMap<MessageQueueKey, BTreeSet<String>>>,
}

impl SharedBrokers {
    /// Records whether a namespace is locked out of a broker.
    pub(crate) fn set_locked_out(
        &self,
        queue: &MessageQueueKey,
        namespace: &str,
        is_locked_out: bool,
    ) {
        self.locked_out.send_if_modified(|all| {
            let namespaces = all.entry(queue.clone()).or_default();
            let has_changed = if is_locked_out {
                namespaces.insert(namespace.to_owned())
            } else {
                namespaces.remove(namespace)
            };
            if namespaces.is_empty() {
                all.remove(queue);
            }
            has_changed
        });
    }

    /// Returns the namespaces that are locked out of a broker.
    pub(crate) fn locked_out(&self, queue: &MessageQueueKey) -> BTreeSet<String> {
        self.locked_out
            .borrow()
            .get(queue)
            .cloned()
            .unwrap_or_default()
    }

    /// Calls `changed` with each MessageQueue whose locked-out namespaces have changed. Never returns.
    pub(crate) async fn watch_lockouts(&self, changed: impl Fn(&MessageQueueKey)) {
        let mut receiver = self.locked_out.subscribe();
        let mut before = HashMap::new();
        loop {
            let now = receiver.borrow_and_update().clone();
            for queue in now.keys().chain(before.keys()) {
                if now.get(queue) != before.get(queue) {
                    changed(queue);
                }
            }
            before = now;
            // Can't fail: `self` holds the sender.
            let _ = receiver.changed().await;
        }
    }

    /// Adds or updates the broker of a MessageQueue. `login_problem` is the reason why it cannot
    /// verify tokens.
    pub(crate) fn set(
        &self,
        plan: &Plan,
        observed: &Observed,
        login_problem: Option<String>,
        migration: Option<MigrationStatus>,
    ) {
        let spec = &plan.spec;
        let accounts = spec.auth.service_accounts.iter();
        let broker = SharedBroker::new(BrokerSettings {
            uid: plan.owner.uid.clone(),
            endpoint: has_ready_broker(observed).then(|| endpoint(&plan.tls, observed)),
            allowed_namespaces: spec.allowed_namespaces.clone(),
            limits: spec.namespace_limits.clone().unwrap_or_default(),
            image: plan.image.clone(),
            trust_entries: trust_entries(plan),
            own_users: accounts.map(|it| it.user(&plan.queue.namespace)).collect(),
            own_vhosts: spec
                .topology
                .vhosts
                .iter()
                .map(|it| it.name.clone())
                .collect(),
            login_problem,
            migration: migration.and_then(|it| Some((it.phase, it.tenants?))),
        });
        self.brokers.send_if_modified(|brokers| {
            let is_new = brokers
                .get(&plan.queue)
                .is_none_or(|known| **known != broker);
            if is_new {
                brokers.insert(plan.queue.clone(), Arc::new(broker));
            }
            is_new
        });
    }

    /// Keeps only the brokers for which `stays` returns true.
    pub(crate) fn retain(&self, stays: impl Fn(&MessageQueueKey) -> bool) {
        self.brokers.send_if_modified(|brokers| {
            let before = brokers.len();
            brokers.retain(|queue, _| stays(queue));
            brokers.len() < before
        });
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Brokers> {
        self.brokers.subscribe()
    }
}

/// The broker of one MessageQueue.
pub(crate) struct SharedBroker {
    pub(crate) settings: BrokerSettings,
    /// Client shared by all tenants. Created lazily, since most MessageQueues have none.
    api: OnceLock<BrokerApi>,
}

/// The parts of a MessageQueue that concern its tenants.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BrokerSettings {
    /// UID of the MessageQueue.
    pub(crate) uid: String,
    /// Management API, if the broker is ready.
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) allowed_namespaces: Option<LabelSelector>,
    pub(crate) limits: VhostLimits,
    /// Image of the broker, which `kubectl warren` needs for its relay.
    pub(crate) image: String,
    /// Entries of the ConfigMap with which clients verify the broker.
    pub(crate) trust_entries: Option<BTreeMap<String, String>>,
    /// Users of `spec.auth.serviceAccounts`.
    pub(crate) own_users: BTreeSet<String>,
    /// Virtual hosts of `spec.topology`.
    pub(crate) own_vhosts: BTreeSet<String>,
    /// Reason why the broker cannot use the TokenReview API.
    pub(crate) login_problem: Option<String>,
    /// Tenants that a migration brings from another MessageQueue, and its phase.
    pub(crate) migration: Option<(MigrationPhase, MovingTenants)>,
}

impl SharedBroker {
    fn new(settings: BrokerSettings) -> Self {
        Self {
            settings,
            api: OnceLock::new(),
        }
    }

    /// Client of the management API.
    ///
    /// # Errors
    /// The broker is not ready, or its endpoint is invalid.
    pub(crate) fn api(&self) -> Result<BrokerApi, BrokerError> {
        if let Some(api) = self.api.get() {
            return Ok(api.clone());
        }
        let endpoint = self.settings.endpoint.as_ref();
        let api = BrokerApi::new(endpoint.ok_or(BrokerError::NotReady)?)?;
        Ok(self.api.get_or_init(|| api.paced(CALLS_PER_SECOND)).clone())
    }
}

impl PartialEq for SharedBroker {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}
