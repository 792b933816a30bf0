//! Builders for the objects that a MessageQueue owns, one file per kind.
//!
//! Observe, apply, prune and watch all iterate over the `owned_resources!` list below. To add an object, implement
//! [`OwnedResource`] and add it to that list.
//!
//! Builders are pure functions of a [`Plan`], so an unchanged plan causes no writes.

pub(crate) mod backup;
pub(crate) mod certificate;
pub mod config_map;
mod network_policy;
pub mod owned;
mod pod_additions;
pub(crate) mod pod_disruption_budget;
pub mod prometheus_rule;
pub(crate) mod route;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod service_account;
pub mod service_monitor;
pub(crate) mod stateful_set;

use futures::try_join;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::message_queue::observe::{ObserveError, Reader};
use crate::message_queue::validate::Plan;
use certificate::TlsCertificate;
use config_map::{BrokerConfigMap, CaConfigMap};
use network_policy::BrokerNetworkPolicy;
use owned::{AnyResource, Field, OwnedResource};
use pod_disruption_budget::BrokerDisruptionBudget;
use prometheus_rule::BrokerPrometheusRule;
use route::{ManagementHttpRoute, ManagementService, ManagementTlsPolicy};
use secret::{CaSecret, DefaultUserSecret, NodesTlsSecret, TlsSecret};
use service::{ClientService, NodesService};
use service_account::BrokerServiceAccount;
use service_monitor::BrokerServiceMonitor;
use stateful_set::BrokerStatefulSet;
use warren_client::{MANAGEMENT_PORT, MANAGEMENT_TLS_PORT};

/// Declares [`Objects`] with a field for each owned object, and [`ALL`] with their descriptions.
macro_rules! owned_resources {
    ($($(#[$doc:meta])* $visibility:vis $field:ident: $resource:ident,)+) => {
        /// The objects of one MessageQueue, either as desired or as found in the cluster. `None`
        /// means that the object is not needed, or that it does not exist.
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct Objects {
            $($(#[$doc])* $visibility $field: Option<<$resource as OwnedResource>::Object>,)+
        }

        impl Objects {
            /// Builds all objects that `plan` needs.
            pub fn build(plan: &Plan) -> Self {
                Self { $($field: owned::build::<$resource>(plan),)+ }
            }

            /// Reads all objects at the same time.
            ///
            /// # Errors
            /// The first object that cannot be read.
            pub(crate) async fn read(reader: &Reader<'_>) -> Result<Self, ObserveError> {
                let ($($field,)+) = try_join!($(owned::read::<$resource>(reader)),+)?;
                Ok(Self { $($field: $field.map(|object| *object),)+ })
            }

            /// All objects that exist, as YAML documents.
            #[cfg(test)]
            fn to_yaml(&self) -> Vec<String> {
                let documents = [$(self.$field.as_ref().map(tests::yaml)),+];
                documents.into_iter().flatten().collect()
            }
        }

        $(impl Field for $resource {
            fn get(objects: &Objects) -> &Option<Self::Object> {
                &objects.$field
            }

            fn get_mut(objects: &mut Objects) -> &mut Option<Self::Object> {
                &mut objects.$field
            }
        })+

        /// Descriptions of all owned objects, in the order in which the operator applies them.
        pub(crate) static ALL: &[&dyn AnyResource] = &[$(&$resource),+];
    };
}

owned_resources! {
    /// Secret with the CA certificates and their keys, if the operator issues certificates.
    pub(crate) ca_secret: CaSecret,
    /// ConfigMap with the CA certificates that clients must trust, if they are known.
    pub(crate) ca_config_map: CaConfigMap,
    /// Secret with the default user and everything else that a client needs to connect.
    pub default_user: DefaultUserSecret,
    /// Secret with the certificate of the brokers, if the operator issues it.
    pub(crate) tls_secret: TlsSecret,
    /// Secret with the certificate for connections between brokers, if there are several.
    pub(crate) nodes_tls_secret: NodesTlsSecret,
    /// Request to cert-manager for a certificate, if `spec.tls.mode` is CertManager.
    pub(crate) certificate: TlsCertificate,
    /// Account of the broker pods, if they need one.
    pub(crate) service_account: BrokerServiceAccount,
    /// ConfigMap with the configuration file of the broker.
    pub config: BrokerConfigMap,
    /// Headless Service that gives each broker pod a DNS name.
    pub(crate) nodes_service: NodesService,
    /// Service that clients connect to.
    pub(crate) client_service: ClientService,
    /// Limit for broker pods that a node drain evicts at once.
    pub(crate) disruption_budget: BrokerDisruptionBudget,
    /// Restriction of connections to the brokers, if `spec.networkPolicy` is set.
    pub(crate) network_policy: BrokerNetworkPolicy,
    /// Broker pods and their volumes.
    pub(crate) stateful_set: BrokerStatefulSet,
    /// Scrape configuration for Prometheus.
    pub(crate) service_monitor: BrokerServiceMonitor,
    /// Alerts for Prometheus.
    pub(crate) prometheus_rule: BrokerPrometheusRule,
    /// Service of the management UI, if `spec.management.route` is set.
    pub(crate) management_service: ManagementService,
    /// Verification of the brokers by the Gateway of that route.
    pub(crate) management_tls_policy: ManagementTlsPolicy,
    /// Route from the Gateway to the management UI.
    pub(crate) management_route: ManagementHttpRoute,
}

/// Port of AMQP 0-9-1 without TLS (IANA `amqp`).
pub(crate) const AMQP_PORT: i32 = 5672;

/// Port of AMQP 0-9-1 over TLS (IANA `amqps`).
pub(crate) const AMQPS_PORT: i32 = 5671;

/// Port for connections between the brokers of a cluster.
pub(crate) const NODES_PORT: i32 = 5680;

const NODES_PORT_NAME: &str = "nodes";

/// Maximum number of brokers in a cluster.
pub(crate) const MAX_REPLICAS: i32 = 5;

/// Name of the broker's container.
pub(crate) const BROKER_CONTAINER: &str = "broker";

/// Paths in the broker's container. The broker's configuration file repeats them.
mod paths {
    pub(super) const DATA: &str = "/var/lib/warren";
    pub(super) const CONFIG_DIRECTORY: &str = "/etc/warren";
    pub(super) const TLS_DIRECTORY: &str = "/etc/warren-tls";
    pub(super) const NODES_DIRECTORY: &str = "/etc/warren-nodes";
    /// Below [`CONFIG_DIRECTORY`].
    pub(super) const DEFAULT_USER_DIRECTORY: &str = "default-user";
    /// Kubernetes clients read the token of their pod from this directory.
    pub(super) const ACCOUNT_DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
}

/// Metadata of an owned object. The owner reference makes Kubernetes delete the object together
/// with its MessageQueue.
fn metadata<R: OwnedResource>(plan: &Plan) -> ObjectMeta {
    ObjectMeta {
        name: Some(R::name(&plan.queue)),
        namespace: Some(plan.queue.namespace.clone()),
        labels: Some(plan.labels()),
        owner_references: Some(vec![plan.owner.clone()]),
        ..ObjectMeta::default()
    }
}

#[cfg(test)]
pub(crate) mod tests;
