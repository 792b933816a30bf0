//! Additions to the broker pods. They are narrower than Kubernetes' own types, so that a MessageQueue cannot gain privileges.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The ServiceAccount `<name>-broker`, which the operator creates for the broker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerAccount {
    /// Annotations of the ServiceAccount, for example for the workload identity of a cloud provider.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

/// An environment variable of the broker container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.value) != has(self.valueFrom)").message(
    "env: set either value or valueFrom"
))]
pub struct Variable {
    /// Name of the variable.
    #[schemars(length(max = 253), pattern("^[A-Za-z_][A-Za-z0-9_]*$"))]
    #[x_kube(validation = Rule::new("!self.startsWith('WARREN_') && !self.startsWith('RABBITMQ_') && !(self in ['POD_NAME', 'POD_MEMORY_REQUEST'])").message(
        "env: the operator sets POD_NAME and POD_MEMORY_REQUEST, and names with WARREN_ or RABBITMQ_ are settings of the broker: use spec.config"
    ))]
    pub name: String,

    /// Value of the variable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 4096))]
    pub value: Option<String>,

    /// Source of the value. The broker reads it when it starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_from: Option<VariableSource>,
}

/// Source of the value of an environment variable.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.secretKeyRef) != has(self.configMapKeyRef)").message(
    "env: valueFrom needs either secretKeyRef or configMapKeyRef"
))]
pub struct VariableSource {
    /// An entry of a Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_key_ref: Option<EntryRef>,

    /// An entry of a ConfigMap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map_key_ref: Option<EntryRef>,
}

/// An entry of a Secret or ConfigMap in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct EntryRef {
    /// Name of the object.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Key of the entry.
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

/// A read-only volume of the broker container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(
    "[has(self.secret), has(self.configMap), has(self.secretProviderClass), has(self.serviceAccountToken)].exists_one(set, set)"
).message("volumes: set exactly one of secret, configMap, secretProviderClass and serviceAccountToken"))]
pub struct ExtraVolume {
    /// Name of the volume.
    #[schemars(length(max = 57), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,

    /// Directory of the volume in the container.
    #[schemars(length(max = 255), pattern("^(/[A-Za-z0-9_][-A-Za-z0-9_.]*)+$"))]
    #[x_kube(validation = Rule::new(
        "!self.matches('^(/etc|/var|/var/lib|/var/run|/var/run/secrets)$|^/(etc/warren|warren-|var/lib/warren|var/run/secrets/kubernetes[.]io)')"
    ).message("volumes: mountPath would hide files of the broker; use a directory such as /mnt/NAME"))]
    pub mount_path: String,

    /// A Secret, with a file for each entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<ObjectName>,

    /// A ConfigMap, with a file for each entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config_map: Option<ObjectName>,

    /// A SecretProviderClass of the Secrets Store CSI driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_provider_class: Option<ObjectName>,

    /// A token of the broker's ServiceAccount, in the file `token`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_token: Option<AccountToken>,
}

/// An object in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ObjectName {
    /// Name of the object.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// A token of a ServiceAccount, which the kubelet renews.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AccountToken {
    /// Audience of the token, for example sts.amazonaws.com.
    #[schemars(length(min = 1, max = 253))]
    pub audience: String,
}

/// The PodDisruptionBudget of the broker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DisruptionBudget {
    /// False to create no budget. A node drain can then evict all brokers at once, which stops the
    /// cluster until a majority runs again. Default: true.
    pub enabled: bool,
}
