//! Kind `MessageQueue`: an AMQP 0-9-1 broker with its volume, users and topology.
//!
//! `kubectl explain` prints the doc comments of the fields, so they address authors of manifests.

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
use super::migration::{MigrateFrom, MigrationStatus};
use super::monitoring::Monitoring;
use super::network_policy::NetworkAccess;
use super::object_problem::ObjectProblem;
use super::pod_additions::{BrokerAccount, DisruptionBudget, ExtraVolume, Variable};
use super::tls::Tls;
use super::topology::Topology;
use super::vhost_limits::VhostLimits;
use super::without_defaults;

/// Specification of a MessageQueue.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1alpha1",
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
    /// Number of broker pods. With 3 or 5, each pod has a copy of all messages, and another pod takes
    /// over within seconds if the leader fails. 0 stops the broker and keeps its volumes. Default: 1.
    #[serde(default = "default_replicas")]
    #[x_kube(validation = Rule::new("self in [0, 1, 3, 5]").message(
        "replicas must be 0, 1, 3 or 5: a majority of the pods must run, so 2 pods tolerate no failure, and 4 pods only one, as 3 do"
    ))]
    pub replicas: i32,

    /// Container image of the broker. Default: the image of the operator's release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub image: Option<String>,

    /// Pull policy of the image: Always, IfNotPresent or Never. Default: Always for the tag
    /// `latest`, otherwise IfNotPresent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<ImagePullPolicy>,

    /// Secrets in the same namespace with credentials for the image registry. Default: those that the
    /// operator has for its default image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub image_pull_secrets: Vec<LocalObjectReference>,

    /// Time of the broker's upgrade after an upgrade of the operator. With OnChange, the broker is
    /// upgraded when a change of the specification restarts it anyway, or when the annotation
    /// warrenmq.dev/restart gets another value. With Automatic, it is upgraded immediately.
    /// Default: OnChange.
    #[serde(default)]
    pub upgrade_policy: UpgradePolicy,

    /// Volume for durable queues and their messages.
    #[serde(default)]
    pub storage: Storage,

    /// Service through which clients connect.
    #[serde(default)]
    pub service: Service,

    /// Access to the management UI and the management API from outside the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub management: Option<Management>,

    /// Encryption of connections.
    #[serde(default)]
    pub tls: Tls,

    /// Users of the broker and their permissions.
    #[serde(default)]
    pub auth: Auth,

    /// Virtual hosts, exchanges, queues, bindings and policies of the broker.
    #[serde(default)]
    pub topology: Topology,

    /// Namespaces that can use this broker with Queues and QueueAccesses. Each has a virtual host
    /// with its name. `{}` selects all namespaces. The broker restarts when the field is added or
    /// removed, unless `auth.serviceAccounts` has entries. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(transform = valid_selector)]
    pub allowed_namespaces: Option<LabelSelector>,

    /// Limits for each namespace of `allowedNamespaces`. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_limits: Option<VhostLimits>,

    /// A running RabbitMQ whose queues move to this broker. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migrate_from: Option<MigrateFrom>,

    /// A continuous backup of messages, users and topology in an object store. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<Backup>,

    /// The backup with which a new MessageQueue begins. Remove the field afterwards. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restore>,

    /// The backup that a new MessageQueue follows, without serving clients until its promotion. Remove
    /// the field afterwards. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_of: Option<StandbyOf>,

    /// Workloads that consume queues. The operator scales them by the load of their queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[schemars(transform = without_defaults)]
    pub consumers: Vec<Consumer>,

    /// Settings of the broker.
    #[serde(default, skip_serializing_if = "is_default")]
    pub config: BrokerConfig,

    /// Restriction of connections to the broker by a NetworkPolicy, if the cluster's network
    /// supports it. Default: no restriction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_policy: Option<NetworkAccess>,

    /// Monitoring with the Prometheus operator, if the cluster has it.
    #[serde(default)]
    pub monitoring: Monitoring,

    /// CPU and memory of the broker container. Default: requests of 50m and 64Mi, and no limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,

    /// Additional labels of the broker pods. All other objects inherit the labels of the
    /// MessageQueue. A change restarts the broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_labels: BTreeMap<String, String>,

    /// Additional annotations of the broker pods. A change restarts the broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pod_annotations: BTreeMap<String, String>,

    /// PriorityClass of the broker pods. Default: the default PriorityClass of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub priority_class_name: Option<String>,

    /// RuntimeClass of the broker pods. Default: the default runtime of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub runtime_class_name: Option<String>,

    /// Settings of the ServiceAccount `<name>-broker`. With this field, the broker pods always use it.
    /// A change restarts the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<BrokerAccount>,

    /// Additional environment variables of the broker, for example for an object store. A change
    /// restarts the broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub env: Vec<Variable>,

    /// Additional read-only volumes of the broker. A change restarts the broker.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    #[x_kube(validation = Rule::new(
        "self.all(a, self.all(b, a.name == b.name || !(a.mountPath + '/').startsWith(b.mountPath + '/')))"
    ).message("volumes: a mountPath must not equal or contain another one"))]
    pub volumes: Vec<ExtraVolume>,

    /// Limit for voluntary evictions. Default: one broker pod at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_disruption_budget: Option<DisruptionBudget>,

    /// User and groups of the broker pods. Default: 65532, or those that OpenShift assigns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<PodSecurity>,

    /// Labels that a node must have to run broker pods.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,

    /// Tolerations of the broker pods for node taints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(toleration, !has(toleration.operator) || toleration.operator in ['Exists', 'Equal'])").message(
        "tolerations: operator must be Exists or Equal"
    ))]
    pub tolerations: Vec<Toleration>,

    /// Affinity of the broker pods to nodes and to other pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,

    /// Distribution of the broker pods across zones or nodes. A constraint without labelSelector
    /// applies to the pods of this MessageQueue. Default with several replicas: different zones and
    /// nodes if possible.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
}

/// Metadata of a MessageQueue.
pub type QueueMeta = PartialObjectMeta<MessageQueue>;

/// Annotation of a MessageQueue. With the value `true`, the operator writes only its status.
pub const PAUSED_ANNOTATION: &str = "warrenmq.dev/paused";

impl MessageQueue {
    /// Whether the user has paused the operator for this MessageQueue.
    pub fn is_paused(&self) -> bool {
        self.metadata
            .annotations
            .iter()
            .flatten()
            .any(|(key, value)| key == PAUSED_ANNOTATION && value == "true")
    }
}

impl MessageQueueSpec {
    /// Returns whether metrics with names need a token. Tenants must not read the names of each other.
    pub fn has_metrics_token(&self) -> bool {
        self.allowed_namespaces.is_some()
    }

    /// The route to the management UI, if there is one.
    pub fn management_route(&self) -> Option<&ManagementRoute> {
        self.management.as_ref()?.route.as_ref()
    }

    /// Whether the broker pods have their own ServiceAccount.
    pub fn has_broker_account(&self) -> bool {
        let needs_account = |volume: &ExtraVolume| {
            volume.service_account_token.is_some() || volume.secret_provider_class.is_some()
        };
        self.accepts_service_accounts()
            || self.service_account.is_some()
            || self.volumes.iter().any(needs_account)
    }

    /// Whether a PodDisruptionBudget protects the broker pods.
    pub fn has_disruption_budget(&self) -> bool {
        self.pod_disruption_budget
            .as_ref()
            .is_none_or(|budget| budget.enabled)
    }

    /// Whether pods can log in with the token of a ServiceAccount.
    pub fn accepts_service_accounts(&self) -> bool {
        !self.auth.service_accounts.is_empty() || self.allowed_namespaces.is_some()
    }
}

impl Default for MessageQueueSpec {
    /// The specification that the API server stores for `spec: {}`.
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
            migrate_from: None,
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

/// Time of a broker's upgrade after an upgrade of the operator.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpgradePolicy {
    /// With the next restart.
    #[default]
    OnChange,
    /// Immediately.
    Automatic,
}

/// Adds the rules of a label selector, which the API server checks only in its own kinds.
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

/// Volume of each broker pod.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.annotations) ? has(oldSelf.annotations) && self.annotations == oldSelf.annotations : !has(oldSelf.annotations)").message(
    "storage.annotations cannot be changed, because they apply when a claim is created: use `kubectl annotate` for existing claims"
))]
pub struct Storage {
    /// Size of the volume, for example 20Gi. At least 64Mi. It can be increased while the broker
    /// runs, if the StorageClass allows volume expansion. It cannot be decreased. Default: 10Gi.
    #[serde(default = "default_storage_size")]
    #[x_kube(
        validation = Rule::new("isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('64Mi')) >= 0").message(
            "storage.size must be a number of bytes and at least 64Mi, for example 10Gi: the broker stores messages in segments of 64Mi"
        ),
    )]
    pub size: Quantity,

    /// StorageClass of the volume. It cannot be changed once the volume exists. Default: the default
    /// StorageClass of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub storage_class_name: Option<String>,

    /// Annotations of new volume claims. They cannot be changed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub annotations: BTreeMap<String, String>,

    /// Volume after deletion of the MessageQueue. Retain keeps it, and a new MessageQueue of the
    /// same name uses it with its messages. Delete deletes it with all messages. Default: Retain.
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

/// Treatment of volumes or objects that are no longer declared.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeletionPolicy {
    /// They are kept, with their messages.
    #[default]
    Retain,
    /// They are deleted, with their messages.
    Delete,
}

/// Pull policy of an image.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImagePullPolicy {
    /// The kubelet pulls the image before each start.
    Always,
    /// The kubelet pulls the image if the node does not have it.
    IfNotPresent,
    /// The image must be on the node.
    Never,
}

impl ImagePullPolicy {
    /// Name in the specification of a pod.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Always => "Always",
            Self::IfNotPresent => "IfNotPresent",
            Self::Never => "Never",
        }
    }
}

/// User and groups of the broker pods.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct PodSecurity {
    /// Number of the user. It cannot be 0, which is root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_294_i64))]
    pub run_as_user: Option<i64>,

    /// Number of the primary group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_294_i64))]
    pub run_as_group: Option<i64>,

    /// Number of the group that owns the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 4_294_967_294_i64))]
    pub fs_group: Option<i64>,

    /// Numbers of additional groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub supplemental_groups: Vec<i64>,
}

/// Service through which clients connect.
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
    /// Type of the Service. ClusterIP is reachable only from the cluster. NodePort and LoadBalancer
    /// are also reachable from outside. Default: ClusterIP.
    #[serde(default, rename = "type")]
    pub type_: ServiceType,

    /// Annotations of the Service, for example for the load balancer of a cloud provider.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,

    /// Additional labels of the Service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,

    /// Fixed ports on the nodes. Default: Kubernetes chooses them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_ports: Option<NodePorts>,

    /// Nodes that accept connections from outside. With Local, only the node of the broker does, and
    /// the broker sees the addresses of clients. Default: Cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<TrafficPolicy>,

    /// IP families of the Service: SingleStack, PreferDualStack or RequireDualStack. Default:
    /// SingleStack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_family_policy: Option<IpFamilyPolicy>,

    /// Load balancer that serves the Service. It cannot be changed. Default: that of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub load_balancer_class: Option<String>,

    /// Networks from which the load balancer accepts connections, for example 192.0.2.0/24. Default:
    /// all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(network, isCIDR(network))").message(
        "service.loadBalancerSourceRanges must be networks, for example 192.0.2.0/24"
    ))]
    pub load_balancer_source_ranges: Vec<String>,

    /// Names of further Services in this namespace that lead to the AMQP ports. The operator creates missing ones
    /// with the type ClusterIP. It redirects an existing one at the switch of migrateFrom, if its annotation
    /// warrenmq.dev/redirect-to names this MessageQueue. Clients with TLS need the
    /// name in tls.dnsNames.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), inner(length(max = 63)))]
    #[x_kube(validation = Rule::new("self.all(name, name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$'))").message(
        "service.aliases must be names of Services: lower-case letters, digits and -"
    ))]
    pub aliases: Vec<String>,
}

/// Ports on the nodes, by the port of the Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct NodePorts {
    /// Node port for AMQP with TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535))]
    pub amqps: Option<i32>,

    /// Node port for AMQP without TLS, if the broker has that port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65_535))]
    pub amqp: Option<i32>,
}

/// Nodes that accept connections from outside.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TrafficPolicy {
    /// All nodes.
    Cluster,
    /// Nodes with a broker pod.
    Local,
}

impl TrafficPolicy {
    /// Name in the specification of a Service.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Local => "Local",
        }
    }
}

/// IP families of a Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpFamilyPolicy {
    /// IPv4 or IPv6.
    SingleStack,
    /// Both, if the cluster has both.
    PreferDualStack,
    /// Both.
    RequireDualStack,
}

impl IpFamilyPolicy {
    /// Name in the specification of a Service.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::SingleStack => "SingleStack",
            Self::PreferDualStack => "PreferDualStack",
            Self::RequireDualStack => "RequireDualStack",
        }
    }
}

/// Type of a Service.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServiceType {
    /// Reachable from the cluster.
    #[default]
    ClusterIP,
    /// Reachable through a port of every node.
    NodePort,
    /// Reachable through a load balancer.
    LoadBalancer,
}

impl ServiceType {
    /// Name in the specification of a Service.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ClusterIP => "ClusterIP",
            Self::NodePort => "NodePort",
            Self::LoadBalancer => "LoadBalancer",
        }
    }
}

/// CPU and memory of the broker container.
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
    /// Resources that the node reserves for the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<ResourceAmounts>,

    /// Limits for the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ResourceAmounts>,
}

/// Amounts of CPU and memory.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ResourceAmounts {
    /// Number of CPUs, for example 2 or 500m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("type(self) == int ? self > 0 : isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))").message(
        "cpu must be a positive number of CPUs, for example 2 or 500m"
    ))]
    pub cpu: Option<Quantity>,

    /// Memory in bytes, for example 512Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("type(self) == int ? self > 0 : isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))").message(
        "memory must be a positive number of bytes, for example 512Mi"
    ))]
    pub memory: Option<Quantity>,
}

/// Current state of a MessageQueue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MessageQueueStatus {
    /// Generation of the specification that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Number of broker pods.
    #[serde(default)]
    pub replicas: i32,

    /// Number of ready broker pods.
    #[serde(default)]
    pub ready_replicas: i32,

    /// Number of broker pods that have joined the cluster of brokers. Absent until the first broker is
    /// ready. The operator then never creates the cluster again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joined_replicas: Option<i32>,

    /// Broker pods with a copy of the messages, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub members: Vec<Member>,

    /// Host and port for AMQP clients in the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,

    /// Size of the volume, or its new size during an expansion. Absent before the volume exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_size: Option<String>,

    /// Secret with address and credentials for clients, as defined by the Service Binding
    /// specification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binding: Option<Binding>,

    /// ConfigMap with the CA certificates that clients must trust, in `ca.crt`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<CertificateAuthority>,

    /// State of the entries of `spec.consumers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub consumers: Vec<ConsumerStatus>,

    /// Queue depth and worker pods, summed over `spec.consumers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumer_totals: Option<ConsumerTotals>,

    /// Objects in the broker that differ from `spec.topology`. At most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub topology: Vec<ObjectProblem>,

    /// Progress of `spec.migrateFrom`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<MigrationStatus>,

    /// State of `spec.backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupStatus>,

    /// Origin of a restored MessageQueue, or progress of a standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreStatus>,

    /// Conditions of the MessageQueue. Ready: the broker matches the specification, and clients can
    /// connect unless spec.replicas is 0. Available: at least one broker pod is ready. Progressing: a change is being
    /// applied. Degraded: a user must solve a problem. Stalled: the operator cannot apply the
    /// specification. PublishersBlocked: an alarm of the broker blocks publishers. TLSReady: connections are encrypted with the
    /// specified certificate. UsersReady and TopologyReady: the broker matches spec.auth and
    /// spec.topology. ConsumersReady: the broker reports the load of all consumers, and their
    /// targets can be scaled. CutOver: this broker serves the virtual hosts of spec.migrateFrom, and the source is empty. Paused: the annotation warrenmq.dev/paused stops all changes.
    /// UpgradePending: the broker pods come from another release of the operator. BackupReady: the broker
    /// uploads new messages to spec.backup. Restored: the broker began with the messages of a backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// A broker pod with a copy of the messages.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Name of the pod.
    pub name: String,

    /// Leader serves clients. Follower has a copy of the messages. Learner receives its first copy.
    /// Absent if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,

    /// True if the pod is ready.
    pub ready: bool,
}

/// Role of a broker in its cluster.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It serves clients.
    Leader,
    /// It has a copy of the messages.
    Follower,
    /// It receives its first copy.
    Learner,
}

/// Reference to the Secret of a provisioned service (Service Binding 1.1).
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// Name of the Secret in the namespace of the MessageQueue.
    pub name: String,
}

/// Reference to the ConfigMap with the CA certificates.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CertificateAuthority {
    /// Name of the ConfigMap in the namespace of the MessageQueue.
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
