//! Customizations for broker pods. These types are deliberately narrower than their Kubernetes
//! counterparts, so that a MessageQueue can't be used to escalate privileges.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Customizes the `<name>-broker` ServiceAccount that the operator creates for broker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerAccount {
    /// Annotations for the ServiceAccount, for example to set up cloud workload identity.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// An environment variable for the broker container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.value) != has(self.valueFrom)").message(
    "env: set either value or valueFrom"
))]
pub struct Variable {
    /// Variable name.
    #[schemars(length(max = 253), pattern("^[A-Za-z_][A-Za-z0-9_]*$"))]
    #[x_kube(validation = Rule::new("!self.startsWith('WARREN_') && !self.startsWith('RABBITMQ_') && !(self in ['POD_NAME', 'POD_MEMORY_REQUEST'])").message(
        "env: the operator sets POD_NAME and POD_MEMORY_REQUEST, and names with WARREN_ or RABBITMQ_ are settings of the broker: use spec.config"
    ))]
    pub name: String,

    /// Literal value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 4096))]
    pub value: Option<String>,

    /// Reads the value from a Secret or ConfigMap when the broker starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_from: Option<VariableSource>,
}

/// Where an environment variable's value comes from.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretKeyRef) != has(self.configMapKeyRef)").message(
    "env: valueFrom needs either secretKeyRef or configMapKeyRef"
))]
pub struct VariableSource {
    /// Selects a key in a Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_key_ref: Option<EntryRef>,

    /// Selects a key in a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map_key_ref: Option<EntryRef>,
}

/// Selects a key in a Secret or ConfigMap in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct EntryRef {
    /// Name of the Secret or ConfigMap.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key to read.
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// A read-only volume mounted in the broker container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "[has(self.secret), has(self.configMap), has(self.secretProviderClass), has(self.serviceAccountToken)].exists_one(set, set)"
).message("volumes: set exactly one of secret, configMap, secretProviderClass and serviceAccountToken"))]
pub struct ExtraVolume {
    /// Volume name.
    #[schemars(length(max = 57), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,

    /// Where to mount the volume in the container.
    #[schemars(length(max = 255), pattern("^(/[A-Za-z0-9_][-A-Za-z0-9_.]*)+$"))]
    #[x_kube(validation = Rule::new(
        "!self.matches('^(/etc|/var|/var/lib|/var/run|/var/run/secrets)$|^/(etc/warren|warren-|var/lib/warren|var/run/secrets/kubernetes[.]io)')"
    ).message("volumes: mountPath would hide files of the broker; use a directory such as /mnt/NAME"))]
    pub mount_path: String,

    /// Mounts a Secret, with one file per key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<ObjectName>,

    /// Mounts a ConfigMap, with one file per key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map: Option<ObjectName>,

    /// Mounts a SecretProviderClass through the Secrets Store CSI driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_provider_class: Option<ObjectName>,

    /// Mounts a token for the broker's ServiceAccount as the file `token`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_token: Option<AccountToken>,
}

/// Reference to an object in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ObjectName {
    /// Name of the object.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// A projected ServiceAccount token, rotated by the kubelet.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AccountToken {
    /// Token audience, such as sts.amazonaws.com.
    #[schemars(length(min = 1, max = 253))]
    pub audience: String,
}

/// PodDisruptionBudget settings for the broker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DisruptionBudget {
    /// Set to false to skip the PodDisruptionBudget. A node drain can then evict all brokers at
    /// once, causing an outage until a majority is back. Default: true.
    pub enabled: bool,
}
