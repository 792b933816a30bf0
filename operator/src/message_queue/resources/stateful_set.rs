//! The broker StatefulSet.
//!
//! Pods meet the "restricted" Pod Security Standard. There is deliberately no raw pod spec passthrough, so a MessageQueue can't
//! be used to escalate privileges.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    Capabilities, ConfigMapProjection, Container, ContainerPort, EnvVar, EnvVarSource,
    HTTPGetAction, KeyToPath, ObjectFieldSelector, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, PodSecurityContext, PodSpec, PodTemplateSpec, Probe,
    ProjectedVolumeSource, ResourceFieldSelector, ResourceRequirements, SeccompProfile,
    SecretProjection, SecurityContext, ServiceAccountTokenProjection, TopologySpreadConstraint,
    Volume, VolumeMount, VolumeProjection, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::config_map::{BrokerConfigMap, UserFile, node_file, restart_configuration, user_files};
use super::owned::OwnedResource;
use super::secret::{
    BROKER_ENTRIES, CA_ENTRY, CERTIFICATE_ENTRY, DefaultUserSecret, KEY_ENTRY, METRICS_TOKEN_ENTRY,
    NodesTlsSecret,
};
use super::service::NodesService;
use super::service_account::BrokerServiceAccount;
use super::{
    AMQP_PORT, AMQPS_PORT, BROKER_CONTAINER, MANAGEMENT_PORT, MANAGEMENT_TLS_PORT, NODES_PORT,
    NODES_PORT_NAME, backup, metadata, paths, pod_additions,
};
use crate::message_queue::upgrade;
use crate::message_queue::validate::Plan;
use crate::platform::fingerprint::fingerprint;
use warren_client::METRICS_PORT;
use warren_crds::names::{DATA_VOLUME, MessageQueueKey};
use warren_crds::{DeletionPolicy, ResourceAmounts, Resources};

/// Annotation of the pod template with the hash of the configuration. A new value restarts the pods.
pub(crate) const CONFIG_HASH_ANNOTATION: &str = "warrenmq.dev/config-hash";

/// Annotation of the pod template with the hash of `spec.serviceAccount`.
const ACCOUNT_HASH_ANNOTATION: &str = "warrenmq.dev/service-account-hash";

/// Annotation of the pod template with the UID of the brokers' ServiceAccount.
const ACCOUNT_UID_ANNOTATION: &str = "warrenmq.dev/service-account-uid";

/// The broker's UID and GID, which have no passwd entry.
const NONROOT_ID: i64 = 65532;

/// Time that a broker has after SIGTERM to close its connections and to write its data, in seconds.
const SHUTDOWN_GRACE_SECS: i64 = 20;

/// Extra time after the shutdown grace period before the kubelet sends SIGKILL.
const TERMINATION_MARGIN_SECS: i64 = 10;

/// Requests of a broker without `spec.resources`. A namespace with a quota refuses pods without
/// requests.
const DEFAULT_REQUESTS: [(&str, &str); 2] = [("cpu", "50m"), ("memory", "64Mi")];

/// Startup probe failure threshold. Allows at least ten minutes for message log recovery.
const STARTUP_PROBES: i32 = 600;

/// Time between two readiness probes, in seconds.
const READINESS_PERIOD_SECS: i32 = 2;

/// The broker's default of `cluster.election_timeout_seconds`.
const ELECTION_TIMEOUT_SECS: i32 = 5;

const CONFIG_VOLUME: &str = "config";
const TLS_VOLUME: &str = "tls";
const NODES_VOLUME: &str = "nodes";
const ACCOUNT_VOLUME: &str = "account";

/// Environment variable with the name of the pod. Kubernetes inserts it in the arguments.
const POD_NAME: &str = "POD_NAME";

/// Lifetime of the broker's own token, in seconds. The kubelet renews the token after four fifths
/// of it.
const TOKEN_EXPIRATION_SECS: i64 = 3600;

/// Broker pods with a volume each.
pub(crate) struct BrokerStatefulSet;

impl OwnedResource for BrokerStatefulSet {
    type Object = StatefulSet;

    fn name(queue: &MessageQueueKey) -> String {
        queue.stateful_set()
    }

    fn build(plan: &Plan) -> Option<StatefulSet> {
        Some(StatefulSet {
            metadata: ObjectMeta {
                annotations: Some(upgrade::annotations(plan)),
                ..metadata::<Self>(plan)
            },
            spec: Some(StatefulSetSpec {
                replicas: Some(plan.pods()),
                service_name: Some(NodesService::name(&plan.queue)),
                // With OrderedReady, a pod that never becomes ready would block the rollout of its
                // fix.
                pod_management_policy: Some("Parallel".into()),
                update_strategy: Some(update_strategy(plan)),
                selector: LabelSelector {
                    match_labels: Some(plan.queue.selector()),
                    ..LabelSelector::default()
                },
                template: pod_template(plan),
                volume_claim_templates: Some(vec![volume_claim(plan)]),
                persistent_volume_claim_retention_policy: Some(retention_policy(
                    plan.spec.storage.deletion_policy,
                )),
                ..StatefulSetSpec::default()
            }),
            status: None,
        })
    }
}

/// With several replicas, the operator restarts pods itself: the StatefulSet's controller does not know which one
/// is the leader.
fn update_strategy(plan: &Plan) -> StatefulSetUpdateStrategy {
    let type_ = match plan.replication {
        Some(_) => "OnDelete",
        None => "RollingUpdate",
    };
    StatefulSetUpdateStrategy {
        type_: Some(type_.into()),
        ..StatefulSetUpdateStrategy::default()
    }
}

/// A stopped broker always keeps its volume. A deleted MessageQueue keeps it if `deletionPolicy` is
/// Retain.
fn retention_policy(policy: DeletionPolicy) -> StatefulSetPersistentVolumeClaimRetentionPolicy {
    let when_deleted = match policy {
        DeletionPolicy::Retain => "Retain",
        DeletionPolicy::Delete => "Delete",
    };
    StatefulSetPersistentVolumeClaimRetentionPolicy {
        when_deleted: Some(when_deleted.into()),
        when_scaled: Some("Retain".into()),
    }
}

fn volume_claim(plan: &Plan) -> PersistentVolumeClaim {
    let storage = &plan.spec.storage;
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(DATA_VOLUME.into()),
            labels: Some(plan.queue.labels()),
            annotations: (!storage.annotations.is_empty()).then(|| storage.annotations.clone()),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            storage_class_name: storage.storage_class_name.clone(),
            resources: Some(VolumeResourceRequirements {
                requests: Some(BTreeMap::from([("storage".into(), storage.size.clone())])),
                ..VolumeResourceRequirements::default()
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    }
}

fn pod_template(plan: &Plan) -> PodTemplateSpec {
    let spec = &plan.spec;
    let pull_secrets = &plan.image_pull_secrets;
    PodTemplateSpec {
        metadata: Some(ObjectMeta {
            labels: Some(pod_labels(plan)),
            annotations: Some(template_annotations(plan)),
            ..ObjectMeta::default()
        }),
        spec: Some(PodSpec {
            containers: vec![broker(plan)],
            volumes: Some(
                [
                    Some(config_volume(plan)),
                    tls_volume(plan),
                    Some(nodes_volume(plan)),
                    account_volume(plan),
                ]
                .into_iter()
                .flatten()
                .chain(backup::volumes(spec))
                .chain(spec.volumes.iter().map(pod_additions::volume))
                .collect(),
            ),
            security_context: Some(pod_security_context(plan)),
            priority_class_name: spec.priority_class_name.clone(),
            runtime_class_name: spec.runtime_class_name.clone(),
            // Always set: the API server keeps the old name when an apply removes it.
            service_account_name: Some(account_name(plan)),
            // The token is mounted explicitly, and only if ServiceAccount logins are enabled.
            automount_service_account_token: Some(false),
            // A Service named `warren` would inject `WARREN_*` variables, which the broker would read as settings.
            enable_service_links: Some(false),
            termination_grace_period_seconds: Some(termination_grace_period(plan)),
            image_pull_secrets: (!pull_secrets.is_empty()).then(|| pull_secrets.clone()),
            node_selector: (!spec.node_selector.is_empty()).then(|| spec.node_selector.clone()),
            tolerations: (!spec.tolerations.is_empty()).then(|| spec.tolerations.clone()),
            affinity: spec.affinity.clone(),
            topology_spread_constraints: Some(topology_spread_constraints(plan)),
            ..PodSpec::default()
        }),
    }
}

/// The labels of the spec cannot replace those of the operator.
fn pod_labels(plan: &Plan) -> BTreeMap<String, String> {
    let mut labels = plan.spec.pod_labels.clone();
    labels.extend(plan.queue.labels());
    labels
}

fn termination_grace_period(plan: &Plan) -> i64 {
    let shutdown = plan.spec.config.shutdown.as_ref();
    let grace = shutdown.and_then(|shutdown| shutdown.grace_seconds);
    grace.unwrap_or(SHUTDOWN_GRACE_SECS) + TERMINATION_MARGIN_SECS
}

fn template_annotations(plan: &Plan) -> BTreeMap<String, String> {
    let hash = config_hash(plan, &restart_configuration(plan));
    let mut annotations = plan.spec.pod_annotations.clone();
    annotations.insert(CONFIG_HASH_ANNOTATION.to_owned(), hash);
    // Workload identity webhooks read the ServiceAccount only at pod creation, so restart when it changes.
    if let Some(account) = &plan.spec.service_account {
        let entries = account
            .annotations
            .iter()
            .flat_map(|(key, value)| [key.as_str(), value.as_str()]);
        annotations.insert(ACCOUNT_HASH_ANNOTATION.to_owned(), fingerprint(entries));
    }
    if let Some(value) = &plan.restart {
        annotations.insert(upgrade::RESTART_ANNOTATION.to_owned(), value.clone());
    }
    annotations
}

/// Records the ServiceAccount's UID in the pod template. Recreating the account invalidates the pods' tokens, so they must
/// restart.
pub(crate) fn set_account_uid(set: &mut StatefulSet, uid: String) {
    let template = &mut set.spec.get_or_insert_default().template;
    let annotations = template
        .metadata
        .get_or_insert_default()
        .annotations
        .get_or_insert_default();
    annotations.insert(ACCOUNT_UID_ANNOTATION.to_owned(), uid);
}

/// Hashes the startup-only configuration and the default user's name, which changes when the user is regenerated.
///
/// The password is left out, because anyone who can read pods could brute-force it from the hash.
pub(crate) fn config_hash(plan: &Plan, restart_configuration: &str) -> String {
    fingerprint([
        restart_configuration,
        plan.default_user.credentials.username.as_str(),
    ])
}

/// Hash of the configuration with which `set` creates pods.
pub(crate) fn template_config_hash(set: &StatefulSet) -> Option<&str> {
    let template = set.spec.as_ref()?.template.metadata.as_ref()?;
    let hash = template.annotations.as_ref()?.get(CONFIG_HASH_ANNOTATION)?;
    Some(hash)
}

fn broker(plan: &Plan) -> Container {
    let config_file = node_file(&format!("$({POD_NAME})"));
    Container {
        name: BROKER_CONTAINER.into(),
        image: Some(plan.image.clone()),
        image_pull_policy: plan
            .spec
            .image_pull_policy
            .map(|policy| policy.as_str().into()),
        command: Some(vec!["/warren".into()]),
        args: Some(vec![
            "serve".into(),
            "--config".into(),
            format!("{}/{config_file}", paths::CONFIG_DIRECTORY),
        ]),
        env: Some(environment(plan)),
        ports: Some(ports(plan)),
        resources: Some(resource_requirements(plan.spec.resources.as_ref())),
        volume_mounts: Some(volume_mounts(plan)),
        security_context: Some(container_security_context()),
        startup_probe: Some(probe("/startupz", 1, STARTUP_PROBES)),
        liveness_probe: Some(probe("/livez", 10, 3)),
        readiness_probe: Some(readiness_probe(plan)),
        // Lets the MessageQueue's status quote the last log line.
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        ..Container::default()
    }
}

fn environment(plan: &Plan) -> Vec<EnvVar> {
    let name = ObjectFieldSelector {
        field_path: "metadata.name".into(),
        ..ObjectFieldSelector::default()
    };
    let mut variables = vec![
        // The container image has looser defaults, for `docker run`.
        EnvVar {
            name: "WARREN_DEFAULTS".into(),
            value: Some("host".into()),
            value_from: None,
        },
        EnvVar {
            name: POD_NAME.into(),
            value: None,
            value_from: Some(EnvVarSource {
                field_ref: Some(name),
                ..EnvVarSource::default()
            }),
        },
    ];
    variables.extend(memory_request_variable(plan.spec.resources.as_ref()));
    variables.extend(plan.spec.env.iter().map(pod_additions::variable));
    variables
}

/// Passes the memory request to a broker that has no limit. The broker then uses that much memory, or 1 GiB.
fn memory_request_variable(resources: Option<&Resources>) -> Option<EnvVar> {
    let Resources { requests, limits } = resources?;
    let has_memory = |amounts: &ResourceAmounts| amounts.memory.is_some();
    if !requests.as_ref().is_some_and(has_memory) || limits.as_ref().is_some_and(has_memory) {
        return None;
    }
    let request = ResourceFieldSelector {
        resource: "requests.memory".into(),
        divisor: Some(Quantity("1".into())),
        container_name: None,
    };
    Some(EnvVar {
        name: "POD_MEMORY_REQUEST".into(),
        value: None,
        value_from: Some(EnvVarSource {
            resource_field_ref: Some(request),
            ..EnvVarSource::default()
        }),
    })
}

fn container_port(name: &str, number: i32) -> ContainerPort {
    ContainerPort {
        name: Some(name.into()),
        container_port: number,
        protocol: Some("TCP".into()),
        ..ContainerPort::default()
    }
}

fn ports(plan: &Plan) -> Vec<ContainerPort> {
    let mut ports = if plan.tls.is_enabled() {
        vec![
            container_port("amqps", AMQPS_PORT),
            container_port("management-tls", MANAGEMENT_TLS_PORT),
        ]
    } else {
        vec![
            container_port("amqp", AMQP_PORT),
            container_port("management", MANAGEMENT_PORT),
        ]
    };
    if plan.has_plain_port() {
        ports.push(container_port("amqp", AMQP_PORT));
    }
    ports.push(container_port("metrics", METRICS_PORT));
    ports.push(container_port(NODES_PORT_NAME, NODES_PORT));
    ports
}

fn volume_mounts(plan: &Plan) -> Vec<VolumeMount> {
    let mut mounts = vec![
        VolumeMount {
            name: DATA_VOLUME.into(),
            mount_path: paths::DATA.into(),
            ..VolumeMount::default()
        },
        read_only_mount(CONFIG_VOLUME, paths::CONFIG_DIRECTORY),
        read_only_mount(NODES_VOLUME, paths::NODES_DIRECTORY),
    ];
    if plan.tls.is_enabled() {
        mounts.push(read_only_mount(TLS_VOLUME, paths::TLS_DIRECTORY));
    }
    if plan.audience().is_some() {
        mounts.push(read_only_mount(ACCOUNT_VOLUME, paths::ACCOUNT_DIRECTORY));
    }
    mounts.extend(backup::mounts(&plan.spec));
    mounts.extend(plan.spec.volumes.iter().map(pod_additions::mount));
    mounts
}

fn read_only_mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount {
        name: name.into(),
        mount_path: path.into(),
        read_only: Some(true),
        ..VolumeMount::default()
    }
}

/// One directory with the configuration file, the files that it refers to, and a file for each entry of
/// the default user.
fn config_volume(plan: &Plan) -> Volume {
    let config = VolumeProjection {
        config_map: Some(ConfigMapProjection {
            name: BrokerConfigMap::name(&plan.queue),
            ..ConfigMapProjection::default()
        }),
        ..VolumeProjection::default()
    };
    let metrics_token = plan.spec.has_metrics_token().then_some(METRICS_TOKEN_ENTRY);
    let entries = BROKER_ENTRIES.into_iter().chain(metrics_token);
    let files = entries
        .map(|entry| secret_file(entry, &format!("{}/{entry}", paths::DEFAULT_USER_DIRECTORY)));
    let default_user = secret_projection(DefaultUserSecret::name(&plan.queue), files.collect());
    let mut sources = vec![config, default_user];
    for UserFile { path, source, .. } in user_files(&plan.spec.config) {
        let projection = ConfigMapProjection {
            name: source.name.clone(),
            items: Some(vec![KeyToPath {
                key: source.key.clone(),
                path: path.into(),
                mode: None,
            }]),
            optional: None,
        };
        sources.push(VolumeProjection {
            config_map: Some(projection),
            ..VolumeProjection::default()
        });
    }
    projected_volume(CONFIG_VOLUME, sources)
}

/// The TLS certificate of the brokers. Brokers reload it, so a renewal does not change the pod
/// template.
fn tls_volume(plan: &Plan) -> Option<Volume> {
    let files = [CERTIFICATE_ENTRY, KEY_ENTRY].map(|entry| secret_file(entry, entry));
    let certificate = secret_projection(plan.tls.secret_name(&plan.queue)?, files.into());
    Some(projected_volume(TLS_VOLUME, vec![certificate]))
}

/// The certificate and CA for traffic between brokers, which reread them on each connection.
///
/// A single broker mounts this too, empty, so that scaling up needs no restart.
fn nodes_volume(plan: &Plan) -> Volume {
    let files = [CERTIFICATE_ENTRY, KEY_ENTRY, CA_ENTRY].map(|entry| secret_file(entry, entry));
    let mut certificate = secret_projection(NodesTlsSecret::name(&plan.queue), files.into());
    if let Some(secret) = &mut certificate.secret {
        secret.optional = Some(true);
    }
    projected_volume(NODES_VOLUME, vec![certificate])
}

/// Name of the Secret from which the pods of `set` mount their TLS certificate.
pub(crate) fn tls_secret_of(set: &StatefulSet) -> Option<&str> {
    let pod = set.spec.as_ref()?.template.spec.as_ref()?;
    let volume = pod
        .volumes
        .iter()
        .flatten()
        .find(|volume| volume.name == TLS_VOLUME)?;
    let sources = volume.projected.as_ref()?.sources.as_ref()?;
    Some(sources.first()?.secret.as_ref()?.name.as_str())
}

fn account_name(plan: &Plan) -> String {
    if plan.spec.has_broker_account() {
        BrokerServiceAccount::name(&plan.queue)
    } else {
        "default".into()
    }
}

/// The broker's own token and the CA of the API server, with which the broker calls the TokenReview
/// API.
fn account_volume(plan: &Plan) -> Option<Volume> {
    plan.audience()?;
    let token = VolumeProjection {
        service_account_token: Some(ServiceAccountTokenProjection {
            path: "token".into(),
            expiration_seconds: Some(TOKEN_EXPIRATION_SECS),
            audience: None,
        }),
        ..VolumeProjection::default()
    };
    let api_server_ca = VolumeProjection {
        // Kubernetes keeps this ConfigMap in each namespace.
        config_map: Some(ConfigMapProjection {
            name: "kube-root-ca.crt".into(),
            items: Some(vec![KeyToPath {
                key: CA_ENTRY.into(),
                path: CA_ENTRY.into(),
                mode: None,
            }]),
            optional: None,
        }),
        ..VolumeProjection::default()
    };
    Some(projected_volume(ACCOUNT_VOLUME, vec![token, api_server_ca]))
}

fn projected_volume(name: &str, sources: Vec<VolumeProjection>) -> Volume {
    Volume {
        name: name.into(),
        projected: Some(ProjectedVolumeSource {
            sources: Some(sources),
            default_mode: None,
        }),
        ..Volume::default()
    }
}

fn secret_projection(name: String, items: Vec<KeyToPath>) -> VolumeProjection {
    VolumeProjection {
        secret: Some(SecretProjection {
            name,
            items: Some(items),
            ..SecretProjection::default()
        }),
        ..VolumeProjection::default()
    }
}

/// A file that only the broker's user and group can read.
fn secret_file(key: &str, path: &str) -> KeyToPath {
    KeyToPath {
        key: key.into(),
        path: path.into(),
        mode: Some(0o440),
    }
}

fn pod_security_context(plan: &Plan) -> PodSecurityContext {
    let own = plan.spec.security_context.clone().unwrap_or_default();
    // OpenShift assigns a range of IDs to each namespace, and refuses others.
    let default = (!plan.has_assigned_ids).then_some(NONROOT_ID);
    PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: own.run_as_user.or(default),
        run_as_group: own.run_as_group.or(default),
        fs_group: own.fs_group.or(default),
        supplemental_groups: (!own.supplemental_groups.is_empty())
            .then_some(own.supplemental_groups),
        // Changing the group of every file on a large volume would take minutes at each start.
        fs_group_change_policy: Some("OnRootMismatch".into()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".into(),
            localhost_profile: None,
        }),
        ..PodSecurityContext::default()
    }
}

fn container_security_context() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: Some(vec!["ALL".into()]),
            add: None,
        }),
        ..SecurityContext::default()
    }
}

/// A stalled leader fails every broker's probe, so tolerate about one election timeout before the Service loses its endpoints.
fn readiness_probe(plan: &Plan) -> Probe {
    let cluster = plan.spec.config.cluster.as_ref();
    let timeout = cluster
        .and_then(|cluster| cluster.election_timeout_seconds)
        .unwrap_or(ELECTION_TIMEOUT_SECS);
    let tolerated_failures = (timeout / READINESS_PERIOD_SECS).max(1);
    probe("/readyz", READINESS_PERIOD_SECS, tolerated_failures + 1)
}

fn probe(path: &str, period_secs: i32, failures: i32) -> Probe {
    Probe {
        http_get: Some(HTTPGetAction {
            path: Some(path.into()),
            port: IntOrString::String("metrics".into()),
            ..HTTPGetAction::default()
        }),
        period_seconds: Some(period_secs),
        timeout_seconds: Some(5),
        failure_threshold: Some(failures),
        ..Probe::default()
    }
}

/// The resources of the spec, with a default request for each resource that has neither
/// request nor limit. Kubernetes uses a limit as the default of its request.
fn resource_requirements(resources: Option<&Resources>) -> ResourceRequirements {
    let mut requests = resources
        .and_then(|resources| resources.requests.as_ref())
        .map(amounts)
        .unwrap_or_default();
    let limits = resources
        .and_then(|resources| resources.limits.as_ref())
        .map(amounts);
    for (name, amount) in DEFAULT_REQUESTS {
        let has_limit = limits
            .as_ref()
            .is_some_and(|limits| limits.contains_key(name));
        if !has_limit {
            requests
                .entry(name.to_owned())
                .or_insert_with(|| Quantity(amount.to_owned()));
        }
    }
    ResourceRequirements {
        requests: (!requests.is_empty()).then_some(requests),
        limits,
        claims: None,
    }
}

fn amounts(amounts: &ResourceAmounts) -> BTreeMap<String, Quantity> {
    let ResourceAmounts { cpu, memory } = amounts;
    [("cpu", cpu), ("memory", memory)]
        .into_iter()
        .filter_map(|(name, amount)| Some((name.to_owned(), amount.clone()?)))
        .collect()
}

/// The constraints of the spec, or the default ones. One without a selector counts the broker pods of this
/// MessageQueue.
fn topology_spread_constraints(plan: &Plan) -> Vec<TopologySpreadConstraint> {
    let mut constraints = plan.spec.topology_spread_constraints.clone();
    if constraints.is_empty() {
        constraints = ["topology.kubernetes.io/zone", "kubernetes.io/hostname"]
            .map(spread_over)
            .into();
    }
    for constraint in &mut constraints {
        constraint
            .label_selector
            .get_or_insert_with(|| LabelSelector {
                match_labels: Some(plan.queue.selector()),
                ..LabelSelector::default()
            });
    }
    constraints
}

/// Spreads pods on a best-effort basis. A hard constraint would leave them unschedulable during a zone outage.
fn spread_over(domain: &str) -> TopologySpreadConstraint {
    TopologySpreadConstraint {
        max_skew: 1,
        topology_key: domain.into(),
        when_unsatisfiable: "ScheduleAnyway".into(),
        ..TopologySpreadConstraint::default()
    }
}
