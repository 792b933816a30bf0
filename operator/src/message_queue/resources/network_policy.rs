//! The NetworkPolicy for broker ingress, created only if `spec.networkPolicy` is set.
//!
//! There is no default policy: the operator can't know every client or external source address, so a default would either block
//! some clients or allow everything.

use std::collections::BTreeMap;

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort,
    NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::owned::OwnedResource;
use super::{NODES_PORT_NAME, metadata, service};
use crate::message_queue::validate::Plan;
use warren_crds::names::{CONNECT_LABEL, CONNECT_NAMESPACE_LABEL, MessageQueueKey};

/// Allowed peers for each port of the brokers.
pub(crate) struct BrokerNetworkPolicy;

impl OwnedResource for BrokerNetworkPolicy {
    type Object = NetworkPolicy;

    fn name(queue: &MessageQueueKey) -> String {
        queue.name.clone()
    }

    fn build(plan: &Plan) -> Option<NetworkPolicy> {
        let access = plan.spec.network_policy.as_ref()?;
        let mut clients = access.clients.clone();
        if !clients.is_empty() {
            clients.push(sidecar_pods(plan));
            clients.extend(sidecar_pods_of_tenants(plan));
        }
        let mut management = access.management.clone();
        management.extend(operator_pods(plan));
        management.extend(relay_pods_of_tenants(plan));
        let mut metrics = access.metrics.clone();
        // The operator polls the metrics port while a broker is restoring, waiting for a restore, or leaderless.
        let uses_backups = plan.spec.backup.is_some() || plan.spec.restore_source().is_some();
        if uses_backups || plan.replication.is_some() {
            metrics.extend(operator_pods(plan));
        }
        let client_ports = service::client_ports(plan).into_iter();
        let client_rules = client_ports.map(|port| ingress_rule(port.name, &clients));
        let rules = [
            ingress_rule(service::management_port(plan).name, &management),
            ingress_rule(Some("metrics".to_owned()), &metrics),
            ingress_rule(
                plan.replication
                    .as_ref()
                    .map(|_| NODES_PORT_NAME.to_owned()),
                &[broker_pods(plan)],
            ),
        ];
        Some(NetworkPolicy {
            metadata: metadata::<Self>(plan),
            spec: Some(NetworkPolicySpec {
                pod_selector: Some(LabelSelector {
                    match_labels: Some(plan.queue.selector()),
                    ..LabelSelector::default()
                }),
                policy_types: Some(vec!["Ingress".into()]),
                ingress: Some(client_rules.chain(rules).flatten().collect()),
                egress: None,
            }),
        })
    }
}

/// Allows `peers` to connect to the port called `port`. Returns `None` without peers, because a
/// rule with an empty list allows every address.
fn ingress_rule(
    port: Option<String>,
    peers: &[NetworkPolicyPeer],
) -> Option<NetworkPolicyIngressRule> {
    let port = NetworkPolicyPort {
        port: Some(IntOrString::String(port?)),
        protocol: Some("TCP".into()),
        ..NetworkPolicyPort::default()
    };
    (!peers.is_empty()).then(|| NetworkPolicyIngressRule {
        from: Some(peers.to_vec()),
        ports: Some(vec![port]),
    })
}

/// The pods that get a sidecar for this MessageQueue.
fn sidecar_pods(plan: &Plan) -> NetworkPolicyPeer {
    NetworkPolicyPeer {
        pod_selector: Some(with_label(CONNECT_LABEL, &plan.queue.name)),
        ..NetworkPolicyPeer::default()
    }
}

/// The pods of allowed namespaces that name this MessageQueue, with one label or with two.
fn sidecar_pods_of_tenants(plan: &Plan) -> Vec<NetworkPolicyPeer> {
    const LABEL_LENGTH_MAX: usize = 63;
    let Some(namespaces) = &plan.spec.allowed_namespaces else {
        return Vec::new();
    };
    let MessageQueueKey { namespace, name } = &plan.queue;
    let mut two_labels = with_label(CONNECT_LABEL, name);
    let labels = two_labels.match_labels.get_or_insert_default();
    labels.insert(CONNECT_NAMESPACE_LABEL.to_owned(), namespace.clone());
    let qualified = plan.queue.qualified_name();
    let one_label =
        (qualified.len() <= LABEL_LENGTH_MAX).then(|| with_label(CONNECT_LABEL, &qualified));
    let peer = |pods| NetworkPolicyPeer {
        namespace_selector: Some(namespaces.clone()),
        pod_selector: Some(pods),
        ip_block: None,
    };
    one_label
        .into_iter()
        .chain([two_labels])
        .map(peer)
        .collect()
}

/// The pods through which `kubectl warren` reaches the management API from allowed namespaces.
fn relay_pods_of_tenants(plan: &Plan) -> Option<NetworkPolicyPeer> {
    Some(NetworkPolicyPeer {
        namespace_selector: Some(plan.spec.allowed_namespaces.clone()?),
        pod_selector: Some(with_label("warrenmq.dev/relay", &plan.queue.name)),
        ip_block: None,
    })
}

fn broker_pods(plan: &Plan) -> NetworkPolicyPeer {
    NetworkPolicyPeer {
        pod_selector: Some(LabelSelector {
            match_labels: Some(plan.queue.selector()),
            ..LabelSelector::default()
        }),
        ..NetworkPolicyPeer::default()
    }
}

/// The pods of the operator, if it runs in this cluster.
fn operator_pods(plan: &Plan) -> Option<NetworkPolicyPeer> {
    let namespace = plan.operator_namespace.as_deref()?;
    Some(NetworkPolicyPeer {
        namespace_selector: Some(with_label("kubernetes.io/metadata.name", namespace)),
        pod_selector: Some(with_label("app.kubernetes.io/component", "operator")),
        ip_block: None,
    })
}

fn with_label(key: &str, value: &str) -> LabelSelector {
    LabelSelector {
        match_labels: Some(BTreeMap::from([(key.to_owned(), value.to_owned())])),
        ..LabelSelector::default()
    }
}
