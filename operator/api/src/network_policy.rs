//! Network access control for the broker (`spec.networkPolicy`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use k8s_openapi::api::networking::v1::NetworkPolicyPeer;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Peers allowed to connect to the broker, in NetworkPolicy format. An empty list allows none.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NetworkAccess {
    /// Peers allowed to connect over AMQP. Pods with the sidecar are also allowed, unless the list
    /// is empty. Default: all pods in the MessageQueue's namespace.
    #[serde(default = "pods_of_this_namespace")]
    #[schemars(length(max = 32))]
    pub clients: Vec<NetworkPolicyPeer>,

    /// Peers allowed to use the management API. The operator always has access. Default: none.
    #[serde(default)]
    #[schemars(length(max = 32))]
    pub management: Vec<NetworkPolicyPeer>,

    /// Peers allowed to scrape metrics. Default: all pods in the cluster.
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
