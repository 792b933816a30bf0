//! `spec.networkPolicy`: restriction of connections to the broker.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Peers that can connect to the broker, as in a NetworkPolicy. An empty list allows no peer.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NetworkAccess {
    /// Peers that can use AMQP. Unless the list is empty, pods with the sidecar can use it too.
    /// Default: all pods in the namespace of the MessageQueue.
    #[serde(default = "pods_of_this_namespace")]
    #[schemars(length(max = 32))]
    pub clients: Vec<NetworkPolicyPeer>,

    /// Peers that can use the management API. The operator can always use it. Default: none.
    #[serde(default)]
    #[schemars(length(max = 32))]
    pub management: Vec<NetworkPolicyPeer>,

    /// Peers that can scrape metrics. Default: all pods of the cluster.
    #[serde(default = "pods_of_all_namespaces")]
    #[schemars(length(max = 32))]
    pub metrics: Vec<NetworkPolicyPeer>,
}

fn pods_of_this_namespace() -> Vec<NetworkPolicyPeer> {
    vec![NetworkPolicyPeer {
        pod_selector: Some(LabelSelector::default()),
        ..NetworkPolicyPeer::default()
    }]
}

fn pods_of_all_namespaces() -> Vec<NetworkPolicyPeer> {
    vec![NetworkPolicyPeer {
        namespace_selector: Some(LabelSelector::default()),
        ..NetworkPolicyPeer::default()
    }]
}
