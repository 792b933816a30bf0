//! The brokers that teams can use. The reconciles of MessageQueues keep this list.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use tokio::sync::watch;

use crate::api::VhostLimits;
use crate::broker_api::{BrokerApi, BrokerError, Endpoint};
use crate::context::{endpoint, has_ready_broker};
use crate::names::QueueRef;
use crate::observe::Observed;
use crate::validate::Plan;

/// Calls per second of all teams to one broker. By default, a broker accepts 1,000 from each user.
const CALLS_PER_SECOND: u32 = 500;

pub(super) type Brokers = HashMap<QueueRef, Arc<SharedBroker>>;

/// The brokers of all MessageQueues that this operator manages. Clones share them.
#[derive(Clone, Default)]
pub struct SharedBrokers(watch::Sender<Brokers>);

impl SharedBrokers {
    /// Adds or updates the broker of a MessageQueue. `login_problem` is the reason why it cannot
    /// verify tokens.
    pub(crate) fn set(&self, plan: &Plan, observed: &Observed, login_problem: Option<String>) {
        let spec = &plan.spec;
        let accounts = spec.auth.service_accounts.iter();
        let broker = SharedBroker::new(BrokerSettings {
            uid: plan.owner.uid.clone(),
            endpoint: has_ready_broker(observed).then(|| endpoint(&plan.tls, observed)),
            allowed_namespaces: spec.allowed_namespaces.clone(),
            limits: spec.namespace_limits.clone().unwrap_or_default(),
            ca_certificates: plan.tls.trust_bundle(),
            own_users: accounts.map(|it| it.user(&plan.queue.namespace)).collect(),
            own_vhosts: spec
                .topology
                .vhosts
                .iter()
                .map(|it| it.name.clone())
                .collect(),
            login_problem,
        });
        self.0.send_if_modified(|brokers| {
            let is_new = brokers
                .get(&plan.queue)
                .is_none_or(|known| **known != broker);
            if is_new {
                brokers.insert(plan.queue.clone(), Arc::new(broker));
            }
            is_new
        });
    }

    /// Removes the brokers of all other MessageQueues.
    pub(crate) fn retain(&self, stays: impl Fn(&QueueRef) -> bool) {
        self.0.send_if_modified(|brokers| {
            let before = brokers.len();
            brokers.retain(|queue, _| stays(queue));
            brokers.len() < before
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Brokers> {
        self.0.subscribe()
    }
}

/// The broker of one MessageQueue.
pub(super) struct SharedBroker {
    pub(super) settings: BrokerSettings,
    /// Client that all teams share. Most MessageQueues have no teams and never need it.
    api: OnceLock<BrokerApi>,
}

/// The parts of a MessageQueue that concern its teams.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct BrokerSettings {
    /// UID of the MessageQueue.
    pub(super) uid: String,
    /// Management API, if the broker is ready.
    pub(super) endpoint: Option<Endpoint>,
    pub(super) allowed_namespaces: Option<LabelSelector>,
    pub(super) limits: VhostLimits,
    /// CA certificates that clients must trust, in PEM.
    pub(super) ca_certificates: Option<String>,
    /// Users of `spec.auth.serviceAccounts`.
    pub(super) own_users: BTreeSet<String>,
    /// Virtual hosts of `spec.topology`.
    pub(super) own_vhosts: BTreeSet<String>,
    /// Reason why the broker cannot use the TokenReview API.
    pub(super) login_problem: Option<String>,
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
    pub(super) fn api(&self) -> Result<BrokerApi, BrokerError> {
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
