//! The `MessageQueue` resource: an AMQP 0-9-1 broker with its storage, users and topology.
//!
//! Field doc comments end up in `kubectl explain`, so write them for someone editing a manifest.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, LocalObjectReference, Toleration, TopologySpreadConstraint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, LabelSelector};
use kube::core::PartialObjectMeta;
use kube::{CustomResource, KubeSchema};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};

use super::auth::Auth;
use super::backup::{Backup, BackupStatus, Restore, RestoreStatus, StandbyOf};
use super::config::BrokerConfig;
use super::consumers::{Consumer, ConsumerStatus, ConsumerTotals};
use super::management::{Management, ManagementRoute};
use super::monitoring::Monitoring;
use super::network_policy::NetworkAccess;
use super::object_problem::ObjectProblem;
use super::pod_additions::{BrokerAccount, DisruptionBudget, ExtraVolume, Variable};
use super::shared::{DeletionPolicy, without_defaults};
use super::tls::Tls;
use super::topology::Topology;
use super::vhost_limits::VhostLimits;

/// Desired state of a MessageQueue.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1beta1",
    kind = "MessageQueue",
    plural = "messagequeues",
    singular = "messagequeue",
    shortname = "mq",
    category = "warren",
    namespaced,
    status = "MessageQueueStatus",
    scale(spec_replicas_path = ".spec.replicas", status_replicas_path = ".status.replicas"),
    derive = "PartialEq",
    doc = "MessageQueue is a durable AMQP 0-9-1 broker, compatible with RabbitMQ clients, with its volume, Services and default user.",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(
        name = "Replicas",
        type_ = "integer",
        json_path = ".spec.replicas",
        description = "Desired number of broker pods"
    ),
    printcolumn(
        name = "Ready",
        type_ = "integer",
        json_path = ".status.readyReplicas",
        description = "Number of ready broker pods"
    ),
    printcolumn(
        name = "Status",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason",
        description = "Reason of the Ready condition"
    ),
    printcolumn(
        name = "Health",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Degraded\")].reason",
        description = "Problem that a user must solve, or AsExpected"
    ),
    printcolumn(
        name = "Messages",
        type_ = "integer",
        json_path = ".status.consumerTotals.messages",
        description = "Ready and unacknowledged messages in the queues of spec.consumers"
    ),
    printcolumn(
        name = "Workers",
        type_ = "integer",
        json_path = ".status.consumerTotals.workers",
        description = "Worker pods of spec.consumers"
    ),
    printcolumn(
        name = "Address",
        type_ = "string",
        json_path = ".status.address",
        description = "Host and port for clients in the cluster"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("self.metadata.name.size() <= 52").message(
        "metadata.name must have at most 52 characters: it becomes part of pod labels, which hold 63"
    ),
    validation = Rule::new("self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')").message(
        "metadata.name must start with a letter, end with a letter or digit and contain only lower-case letters, digits and '-': it becomes the name of a Service"
    ),
    validation = Rule::new(
        "string(self.spec.storage.size) == string(oldSelf.spec.storage.size) || !isQuantity(string(self.spec.storage.size)) || !has(self.status) || !has(self.status.volumeSize) || !isQuantity(self.status.volumeSize) || quantity(string(self.spec.storage.size)).compareTo(quantity(self.status.volumeSize)) >= 0"
    ).message("spec.storage.size cannot be less than the size of the volume (status.volumeSize): Kubernetes cannot shrink volumes"),
    validation = Rule::new(
        "!has(self.status) || !has(self.status.volumeSize) || (has(self.spec.storage.storageClassName) ? has(oldSelf.spec.storage.storageClassName) && self.spec.storage.storageClassName == oldSelf.spec.storage.storageClassName : !has(oldSelf.spec.storage.storageClassName))"
    ).message("spec.storage.storageClassName cannot be changed: an existing volume keeps its StorageClass"),
    validation = Rule::new(
        "!has(self.spec.auth) || !has(self.spec.auth.defaultUserSecretRef) || self.spec.auth.defaultUserSecretRef.name != self.metadata.name + '-default-user'"
    ).message("spec.auth.defaultUserSecretRef cannot be <name>-default-user, because the operator writes that Secret. Give yours another name"),
    validation = Rule::new("!has(self.spec.restore) || !has(self.spec.standbyOf)").message(
        "spec.restore and spec.standbyOf exclude each other"
    ),
    validation = Rule::new(
        "!has(self.spec.restore) && !has(self.spec.standbyOf) || has(oldSelf.spec.restore) || has(oldSelf.spec.standbyOf)"
    ).message("spec.restore and spec.standbyOf never replace messages: create a new MessageQueue with them"),
    validation = Rule::new(
        "!has(self.spec.backup) || (!has(self.spec.restore) || self.spec.restore.source != self.spec.backup.destination) && (!has(self.spec.standbyOf) || self.spec.standbyOf.source != self.spec.backup.destination)"
    ).message("spec.backup.destination has the backup of another MessageQueue: choose an empty path"),
    validation = Rule::new(
        "!has(oldSelf.spec.backup) || has(self.spec.backup) || (!has(oldSelf.spec.backup.demoted) || !oldSelf.spec.backup.demoted) && (!has(oldSelf.status) || !has(oldSelf.status.backup) || !has(oldSelf.status.backup.demotionToken))"
    ).message("spec.backup cannot be removed while the broker is demoted: set spec.backup.demoted to false, and wait until status.backup has no demotionToken"),
    validation = Rule::new(
        "!has(self.spec.standbyOf) || has(self.spec.standbyOf.promotionToken) || has(self.spec.standbyOf.acceptLoss) && self.spec.standbyOf.acceptLoss || !has(oldSelf.status) || !has(oldSelf.status.restore) || !has(oldSelf.status.restore.takeover) || has(oldSelf.spec.standbyOf) && self.spec.standbyOf == oldSelf.spec.standbyOf"
    ).message("a standby that has taken over cannot become a standby again: remove spec.standbyOf, or create a new MessageQueue")
)]
#[serde(rename_all = "camelCase")]
pub struct MessageQueueSpec {
    /// Number of broker pods. Use 3 or 5 for high availability: every pod stores all messages, and
    /// a failed leader is replaced within seconds. 0 stops the broker but keeps the volumes.
    /// Default: 1.
    #[serde(default = "default_replicas")]
    #[x_kube(validation = Rule::new("self in [0, 1, 3, 5]").message(
        "replicas must be 0, 1, 3 or 5: a majority of the pods must run, so 2 pods tolerate no failure, and 4 pods only one, as 3 do"
    ))]
    pub replicas: i32,

    /// Broker container image. Default: the image released with the operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub image: Option<String>,

    /// Image pull policy: Always, IfNotPresent or Never. Default: Always for the `latest` tag,
    /// otherwise IfNotPresent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<ImagePullPolicy>,

    /// Secrets in the same namespace for pulling the image. Default: the pull secrets configured in
    /// the operator for the default image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub image_pull_secrets: Vec<LocalObjectReference>,

    /// When to upgrade the broker after an operator upgrade. OnChange waits until a spec change
    /// restarts the broker anyway, or until you change the warrenmq.dev/restart annotation.
    /// Automatic upgrades immediately. Default: OnChange.
    #[serde(default)]
    pub upgrade_policy: UpgradePolicy,

    /// Persistent storage for durable queues and messages.
    #[serde(default)]
    pub storage: Storage,

    /// The Service that clients connect to.
    #[serde(default)]
    pub service: Service,

    /// Exposes the management UI and API outside the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub management: Option<Management>,

    /// TLS settings for connections to the broker.
    #[serde(default)]
    pub tls: Tls,

    /// Broker users and their permissions.
    #[serde(default)]
    pub auth: Auth,

    /// Virtual hosts, exchanges, queues, bindings and policies to declare.
    #[serde(default)]
    pub topology: Topology,

    /// Selects the namespaces that may use this broker through Queue and QueueAccess resources.
    /// Each gets a virtual host named after it. `{}` selects all namespaces. Adding or removing
    /// this field restarts the broker, unless `auth.serviceAccounts` has entries. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = valid_selector)]
    pub allowed_namespaces: Option<LabelSelector>,

    /// Quotas applied to each namespace in `allowedNamespaces`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_limits: Option<VhostLimits>,

    /// Continuously backs up messages, users and topology to an object store. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,

    /// Bootstraps a new MessageQueue from a backup. Remove this field after the restore. Default:
    /// none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,

    /// Runs a new MessageQueue as a standby that follows a backup and serves no clients until
    /// promoted. Remove this field after promotion. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_of: Option<StandbyOf>,

    /// Consumer workloads to autoscale based on queue load.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[schemars(transform = without_defaults)]
    pub consumers: Vec<Consumer>,

    /// Broker configuration.
    #[serde(default, skip_serializing_if = "is_default")]
    pub config: BrokerConfig,

    /// Restricts access to the broker with a NetworkPolicy. Requires a network plugin that enforces
    /// policies. Default: unrestricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<NetworkAccess>,

    /// Prometheus Operator integration, used if it is installed.
    #[serde(default)]
    pub monitoring: Monitoring,

    /// CPU and memory for the broker container. Default: requests of 50m and 64Mi, with no limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Extra labels for the broker pods. All other objects inherit the MessageQueue's labels.
    /// Changing this restarts the broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_labels: BTreeMap<String, String>,

    /// Extra annotations for the broker pods. Changing this restarts the broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_annotations: BTreeMap<String, String>,

    /// PriorityClass for the broker pods. Default: the cluster's default PriorityClass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,

    /// RuntimeClass for the broker pods. Default: the node's default runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub runtime_class_name: Option<String>,

    /// Customizes the `<name>-broker` ServiceAccount and makes the broker pods always use it.
    /// Changing this restarts the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<BrokerAccount>,

    /// Extra environment variables for the broker, such as object store settings. Changing this
    /// restarts the broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub env: Vec<Variable>,

    /// Extra read-only volumes to mount in the broker. Changing this restarts the broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[x_kube(validation = Rule::new(
        "self.all(a, self.all(b, a.name == b.name || !(a.mountPath + '/').startsWith(b.mountPath + '/')))"
    ).message("volumes: a mountPath must not equal or contain another one"))]
    pub volumes: Vec<ExtraVolume>,

    /// Limits voluntary evictions. Default: one broker pod at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_disruption_budget: Option<DisruptionBudget>,

    /// User and group IDs for the broker pods. Default: 65532, or the IDs assigned by OpenShift.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<PodSecurity>,

    /// Schedules broker pods only on nodes with these labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,

    /// Node taints that the broker pods tolerate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(toleration, !has(toleration.operator) || toleration.operator in ['Exists', 'Equal'])").message(
        "tolerations: operator must be Exists or Equal"
    ))]
    pub tolerations: Vec<Toleration>,

    /// Node and pod affinity rules for the broker pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,

    /// Spreads broker pods across zones or nodes. A constraint without a labelSelector applies to
    /// this MessageQueue's pods. Default with multiple replicas: prefer different zones and nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
}

impl MessageQueueSpec {
    /// Returns the URL of the backup to bootstrap from, if any.
    pub fn restore_source(&self) -> Option<&str> {
        match (&self.standby_of, &self.restore) {
            (Some(standby), _) => Some(&standby.source),
            (None, restore) => Some(&restore.as_ref()?.source),
        }
    }
}

/// A MessageQueue with only its metadata.
pub type MessageQueueMeta = PartialObjectMeta<MessageQueue>;

/// Set this annotation to `true` to pause reconciliation. The operator still updates the status.
pub const PAUSED_ANNOTATION: &str = "warrenmq.dev/paused";

impl MessageQueue {
    /// Returns whether reconciliation is paused by [`PAUSED_ANNOTATION`].
    pub fn is_paused(&self) -> bool {
        self.metadata
            .annotations
            .iter()
            .flatten()
            .any(|(key, value)| key == PAUSED_ANNOTATION && value == "true")
    }
}

impl MessageQueueSpec {
    /// Returns whether metrics that contain names require a token, so that tenants can't see each
    /// other's names.
    pub fn has_metrics_token(&self) -> bool {
        self.allowed_namespaces.is_some()
    }

    /// Returns the route to the management UI, if configured.
    pub fn management_route(&self) -> Option<&ManagementRoute> {
        self.management.as_ref()?.route.as_ref()
    }

    /// Returns whether the broker pods need a dedicated ServiceAccount.
    pub fn has_broker_account(&self) -> bool {
        let needs_account = |volume: &ExtraVolume| {
            volume.service_account_token.is_some() || volume.secret_provider_class.is_some()
        };
        self.accepts_service_accounts()
            || self.service_account.is_some()
            || self.volumes.iter().any(needs_account)
    }

    /// Returns whether a PodDisruptionBudget should protect the broker pods.
    pub fn has_disruption_budget(&self) -> bool {
        self.pod_disruption_budget
            .as_ref()
            .is_none_or(|budget| budget.enabled)
    }

    /// Returns whether pods can log in with a ServiceAccount token.
    pub fn accepts_service_accounts(&self) -> bool {
        !self.auth.service_accounts.is_empty() || self.allowed_namespaces.is_some()
    }
}

impl Default for MessageQueueSpec {
    /// Returns the spec that the API server stores for `spec: {}`.
    fn default() -> Self {
        Self {
            replicas: default_replicas(),
            image: None,
            image_pull_policy: None,
            image_pull_secrets: Vec::new(),
            upgrade_policy: UpgradePolicy::default(),
            storage: Storage::default(),
            service: Service::default(),
            management: None,
            tls: Tls::default(),
            auth: Auth::default(),
            topology: Topology::default(),
            allowed_namespaces: None,
            namespace_limits: None,
            backup: None,
            restore: None,
            standby_of: None,
            consumers: Vec::new(),
            config: BrokerConfig::default(),
            network_policy: None,
            monitoring: Monitoring::default(),
            resources: None,
            pod_labels: BTreeMap::new(),
            pod_annotations: BTreeMap::new(),
            priority_class_name: None,
            runtime_class_name: None,
            service_account: None,
            env: Vec::new(),
            volumes: Vec::new(),
            pod_disruption_budget: None,
            security_context: None,
            node_selector: BTreeMap::new(),
            tolerations: Vec::new(),
            affinity: None,
            topology_spread_constraints: Vec::new(),
        }
    }
}

/// When to upgrade the broker after an operator upgrade.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpgradePolicy {
    /// Upgrade at the next restart.
    #[default]
    OnChange,
    /// Upgrade immediately.
    Automatic,
}

/// Adds label selector validation, which the API server only does for built-in resources.
fn valid_selector(schema: &mut Schema) {
    let Some(expressions) = schema
        .get_mut("properties")
        .and_then(|it| it.get_mut("matchExpressions"))
    else {
        return;
    };
    // The limit keeps the rule within the cost that the API server accepts.
    expressions["maxItems"] = 64.into();
    expressions["items"]["x-kubernetes-validations"] = serde_json::json!([{
        "rule": "has(self.values) && size(self.values) > 0 ? self.operator in ['In', 'NotIn'] : self.operator in ['Exists', 'DoesNotExist']",
        "message": "operator must be In or NotIn with values, or Exists or DoesNotExist without values",
    }]);
}

/// Persistent storage for each broker pod.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.annotations) ? has(oldSelf.annotations) && self.annotations == oldSelf.annotations : !has(oldSelf.annotations)").message(
    "storage.annotations cannot be changed, because they apply when a claim is created: use `kubectl annotate` for existing claims"
))]
pub struct Storage {
    /// Volume size, such as 20Gi (minimum 64Mi). You can increase it online if the StorageClass
    /// allows volume expansion, but you can't decrease it. Default: 10Gi.
    #[serde(default = "default_storage_size")]
    #[x_kube(
        validation = Rule::new("isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('64Mi')) >= 0").message(
            "storage.size must be a number of bytes and at least 64Mi, for example 10Gi: the broker stores messages in segments of 64Mi"
        ),
    )]
    pub size: Quantity,

    /// StorageClass for the volume. Immutable once the volume exists. Default: the cluster's
    /// default StorageClass.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,

    /// Annotations for new PersistentVolumeClaims. Immutable.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,

    /// What happens to the volume when you delete the MessageQueue. Retain keeps it for a new
    /// MessageQueue with the same name. Delete removes it with all messages. Default: Retain.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            size: default_storage_size(),
            storage_class_name: None,
            annotations: BTreeMap::new(),
            deletion_policy: DeletionPolicy::default(),
        }
    }
}

/// When the kubelet pulls the image.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImagePullPolicy {
    /// Pull the image before every start.
    Always,
    /// Pull the image only if it isn't on the node.
    IfNotPresent,
    /// Never pull. The image must already be on the node.
    Never,
}

impl ImagePullPolicy {
    /// Returns the value used in a pod spec.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

/// User and group IDs for the broker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PodSecurity {
    /// User ID to run as. Must not be 0 (root).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_294_i64))]
    pub run_as_user: Option<i64>,

    /// Primary group ID to run as.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_294_i64))]
    pub run_as_group: Option<i64>,

    /// ID of the group that owns the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_294_i64))]
    pub fs_group: Option<i64>,

    /// Additional group IDs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub supplemental_groups: Vec<i64>,
}

/// The Service that clients connect to.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.externalTrafficPolicy) || self.type != 'ClusterIP'").message(
    "service.externalTrafficPolicy needs service.type NodePort or LoadBalancer"
))]
#[x_kube(validation = Rule::new("!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges) || self.type == 'LoadBalancer'").message(
    "service.loadBalancerClass and service.loadBalancerSourceRanges need service.type LoadBalancer"
))]
#[x_kube(validation = Rule::new("!has(self.nodePorts) || self.type != 'ClusterIP'").message(
    "service.nodePorts needs service.type NodePort or LoadBalancer"
))]
pub struct Service {
    /// Service type. Use NodePort or LoadBalancer to accept clients from outside the cluster.
    /// Default: ClusterIP.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,

    /// Annotations for the Service, for example to configure a cloud load balancer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,

    /// Extra labels for the Service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,

    /// Fixed node ports. Default: assigned by Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_ports: Option<NodePorts>,

    /// Which nodes accept external traffic. Local limits it to the broker's node and preserves
    /// client IP addresses. Default: Cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<TrafficPolicy>,

    /// IP family policy: SingleStack, PreferDualStack or RequireDualStack. Default: SingleStack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_family_policy: Option<IpFamilyPolicy>,

    /// Load balancer implementation to use. Immutable. Default: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub load_balancer_class: Option<String>,

    /// CIDR ranges allowed to connect through the load balancer, such as 192.0.2.0/24. Default:
    /// all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(network, isCIDR(network))").message(
        "service.loadBalancerSourceRanges must be networks, for example 192.0.2.0/24"
    ))]
    pub load_balancer_source_ranges: Vec<String>,

    /// Additional Service names in this namespace that point to the AMQP ports. Missing Services
    /// are created as ClusterIP. An existing Service is redirected at a Migration's cutover if
    /// its warrenmq.dev/redirect-to annotation names this MessageQueue. For TLS clients, also add
    /// the name to tls.dnsNames.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 63)))]
    #[x_kube(validation = Rule::new("self.all(name, name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$'))").message(
        "service.aliases must be names of Services: lower-case letters, digits and -"
    ))]
    pub aliases: Vec<String>,
}

/// Fixed node ports for the Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct NodePorts {
    /// Node port for AMQP over TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535))]
    pub amqps: Option<i32>,

    /// Node port for plaintext AMQP, if that port is enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535))]
    pub amqp: Option<i32>,
}

/// Which nodes accept external traffic.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficPolicy {
    /// All nodes.
    Cluster,
    /// Only nodes that run a broker pod.
    Local,
}

impl TrafficPolicy {
    /// Returns the value used in a Service spec.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Local => "Local",
        }
    }
}

/// IP family policy for a Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpFamilyPolicy {
    /// IPv4 or IPv6.
    SingleStack,
    /// IPv4 and IPv6, if the cluster supports both.
    PreferDualStack,
    /// IPv4 and IPv6 are both required.
    RequireDualStack,
}

impl IpFamilyPolicy {
    /// Returns the value used in a Service spec.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SingleStack => "SingleStack",
            Self::PreferDualStack => "PreferDualStack",
            Self::RequireDualStack => "RequireDualStack",
        }
    }
}

/// How a Service is exposed.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceType {
    /// Reachable only inside the cluster.
    #[default]
    ClusterIP,
    /// Reachable on a port on every node.
    NodePort,
    /// Reachable through a load balancer.
    LoadBalancer,
}

impl ServiceType {
    /// Returns the value used in a Service spec.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ClusterIP => "ClusterIP",
            Self::NodePort => "NodePort",
            Self::LoadBalancer => "LoadBalancer",
        }
    }
}

/// CPU and memory for the broker container.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
// An invalid quantity has its own rule, so the rules here accept it.
#[x_kube(validation = Rule::new(
    "!has(self.requests) || !has(self.limits) || !has(self.requests.cpu) || !has(self.limits.cpu) || !isQuantity(string(self.requests.cpu)) || !isQuantity(string(self.limits.cpu)) || quantity(string(self.requests.cpu)).compareTo(quantity(string(self.limits.cpu))) <= 0"
).message("resources.requests.cpu must not be above resources.limits.cpu"))]
#[x_kube(validation = Rule::new(
    "!has(self.requests) || !has(self.limits) || !has(self.requests.memory) || !has(self.limits.memory) || !isQuantity(string(self.requests.memory)) || !isQuantity(string(self.limits.memory)) || quantity(string(self.requests.memory)).compareTo(quantity(string(self.limits.memory))) <= 0"
).message("resources.requests.memory must not be above resources.limits.memory"))]
pub struct Resources {
    /// Resources reserved for the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<ResourceAmounts>,

    /// Maximum resources the broker may use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ResourceAmounts>,
}

/// CPU and memory quantities.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ResourceAmounts {
    /// CPU cores, such as 2 or 500m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("type(self) == int ? self > 0 : isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))").message(
        "cpu must be a positive number of CPUs, for example 2 or 500m"
    ))]
    pub cpu: Option<Quantity>,

    /// Memory in bytes, such as 512Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("type(self) == int ? self > 0 : isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))").message(
        "memory must be a positive number of bytes, for example 512Mi"
    ))]
    pub memory: Option<Quantity>,
}

/// Observed state of a MessageQueue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MessageQueueStatus {
    /// The spec generation that this status reflects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Number of broker pods.
    #[serde(default)]
    pub replicas: i32,

    /// Number of ready broker pods.
    #[serde(default)]
    pub ready_replicas: i32,

    /// Number of pods that have joined the broker cluster. Unset until the first broker is ready.
    /// Once set, the operator never bootstraps the cluster again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_replicas: Option<i32>,

    /// Members of the broker cluster, when there are multiple replicas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub members: Vec<Member>,

    /// Host and port for in-cluster AMQP clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,

    /// Current volume size, or the target size during an expansion. Unset until the volume exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_size: Option<String>,

    /// Secret with the address and credentials for clients, in Service Binding format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Binding>,

    /// ConfigMap whose `ca.crt` key holds the CA bundle that clients should trust.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<CertificateAuthority>,

    /// Autoscaling status for each entry in `spec.consumers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub consumers: Vec<ConsumerStatus>,

    /// Queue depth and worker pods, summed over `spec.consumers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer_totals: Option<ConsumerTotals>,

    /// Broker objects that are out of sync with `spec.topology`. Lists at most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topology: Vec<ObjectProblem>,

    /// Status of the backup configured in `spec.backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,

    /// Where this MessageQueue was restored from, or how far a standby has caught up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreStatus>,

    /// Current conditions. Ready: the broker matches the spec and, unless spec.replicas is 0,
    /// accepts clients. Available: at least one broker pod is ready. Progressing: a change is
    /// rolling out. Degraded: a problem needs your attention. Stalled: the operator can't apply the
    /// spec. PublishersBlocked: a broker alarm is blocking publishers. TLSReady: connections are
    /// encrypted with the configured certificate. UsersReady and TopologyReady: the broker matches
    /// spec.auth and spec.topology. ConsumersReady: load is reported for all consumers and their
    /// targets can be scaled.
    /// Paused: the warrenmq.dev/paused annotation is blocking all changes.
    /// UpgradePending: the broker pods were configured by a different operator version.
    /// BackupReady: new messages are being uploaded to spec.backup. Restored: the broker was
    /// bootstrapped from a backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// A member of the broker cluster.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Pod name.
    pub name: String,

    /// The Leader serves clients, a Follower replicates messages, and a Learner is doing its
    /// initial sync. Unset if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,

    /// Whether the pod is ready.
    pub ready: bool,
}

/// A broker's role in the cluster.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Serves clients.
    Leader,
    /// Replicates messages from the leader.
    Follower,
    /// Is doing its initial sync.
    Learner,
}

/// Reference to a provisioned service's Secret (Service Binding 1.1).
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// Name of the Secret, in the MessageQueue's namespace.
    pub name: String,
}

/// Reference to the ConfigMap that holds the CA bundle.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CertificateAuthority {
    /// Name of the ConfigMap, in the MessageQueue's namespace.
    pub name: String,
}

fn is_default(config: &BrokerConfig) -> bool {
    *config == BrokerConfig::default()
}

fn default_replicas() -> i32 {
    1
}

fn default_storage_size() -> Quantity {
    Quantity("10Gi".into())
}
