//! Turns the observed state into a [`Plan`] ([`Plan::new`]), then checks it ([`validate`]). A [`Refusal`] tells the user why it
//! can't be applied.
//!
//! The API server enforces the CRD's rules. This module covers rules that involve other objects or that an older CRD lacks.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{LocalObjectReference, PersistentVolumeClaim, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};

use crate::declarations::queues::expanded;
use crate::message_queue::auth::default_user::DefaultUser;
use crate::message_queue::auth::issuer_ca::ConfigMaps;
use crate::message_queue::observe::{Observed, ObservedTls};
use crate::message_queue::replication::{Replication, known_replicas};
use crate::message_queue::resources::owned::{OwnedResource, Stage};
use crate::message_queue::resources::secret::{
    CERTIFICATE_ENTRY, DefaultUserSecret, KEY_ENTRY, TlsSecret, text,
};
use crate::message_queue::resources::stateful_set::tls_secret_of;
use crate::message_queue::resources::{self, AMQP_PORT, AMQPS_PORT, Objects};
use crate::message_queue::settings::Settings;
use crate::message_queue::status::{Problem, Reason};
use crate::message_queue::tls::cert_manager::{Certificate, Issuance, NotReady, is_issued_for};
use crate::message_queue::tls::{Certificates, TrustBundle};
use crate::message_queue::upgrade::RESTART_ANNOTATION;
use crate::message_queue::watch::optional_apis::InstalledApis;
use warren_crds::names::MessageQueueKey;
use warren_crds::{
    Auth, IpFamilyPolicy, MessageQueueSpec, ObjectReason, Policy, Queue, TlsMode, Topology,
};

/// Limit for the size of `spec.auth` and `spec.topology` as JSON, in bytes. `kubectl apply` has the
/// same limit, because it stores the object in an annotation.
const DECLARATIONS_LENGTH_MAX: usize = 256 << 10;

/// Validated input for building a MessageQueue's objects.
///
/// Use the resolved `image`, `image_pull_secrets` and `tls` fields rather than their counterparts in `spec`.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Namespace and name of the MessageQueue.
    pub(crate) queue: MessageQueueKey,
    /// The MessageQueue as the owner of every object.
    pub(crate) owner: OwnerReference,
    /// Specification as the user wrote it.
    pub(crate) spec: MessageQueueSpec,
    /// Image of the broker, with the operator's default filled in.
    pub(crate) image: String,
    /// Secrets with the credentials for the image, with the operator's default filled in.
    pub(crate) image_pull_secrets: Vec<LocalObjectReference>,
    /// First user of the broker.
    pub(crate) default_user: DefaultUser,
    /// Encryption of connections.
    pub(crate) tls: PlannedTls,
    /// Name that clients verify, if the certificate lacks the names of the Services.
    pub(crate) server_name: Option<String>,
    /// Cluster of brokers, if there are several.
    pub(crate) replication: Option<Replication>,
    /// DNS names and IP addresses of the brokers, which the certificate must contain.
    pub(crate) broker_names: Vec<String>,
    /// ConfigMaps with the CA certificates of token issuers.
    pub(crate) issuer_config_maps: ConfigMaps,
    /// Release of the operator, with its default broker image and pull secrets if the spec
    /// names no image.
    pub(crate) release: String,
    /// Name of the operator.
    pub(crate) operator: String,
    /// Labels that all objects except pods and volumes inherit from the MessageQueue.
    pub(crate) inherited_labels: BTreeMap<String, String>,
    /// True if the cluster assigns users and groups to pods, as OpenShift does.
    pub(crate) has_assigned_ids: bool,
    /// True if Services have IPv6 addresses.
    pub(crate) uses_ipv6: bool,
    /// URL of the page with the alert runbooks.
    pub(crate) runbook_url: Option<String>,
    /// Value of the annotation that asks for a restart.
    pub(crate) restart: Option<String>,
    /// Installed optional APIs.
    pub(crate) apis: InstalledApis,
    /// Namespace of the operator's pods, if they run in the cluster.
    pub(crate) operator_namespace: Option<String>,
    /// Reason why a Service in `spec.service.aliases` is unusable.
    pub(crate) alias_problem: Option<String>,
}

impl Plan {
    /// Returns whether the brokers accept connections without TLS beside those with TLS.
    pub(crate) fn has_plain_port(&self) -> bool {
        self.spec.tls.plain_port && self.tls.is_enabled()
    }

    /// Creates a plan that still needs [`validate`]. Its credentials are always valid, so they can be renewed even if the spec is
    /// refused.
    ///
    /// # Errors
    /// The MessageQueue was not read from an API server.
    pub fn new(observed: &Observed, settings: &Settings) -> Result<Self, Refusal> {
        let queue = &observed.queue;
        let spec = queue.spec.clone();
        let image_pull_secrets = image_pull_secrets(&spec, settings);
        let version = env!("CARGO_PKG_VERSION");
        let (image, release) = match &spec.image {
            Some(image) => (image.clone(), version.to_owned()),
            None => (settings.broker_image.clone(), default_release(settings)),
        };
        Ok(Self {
            owner: queue.controller_owner_ref(&()).ok_or(Refusal::Incomplete)?,
            image,
            image_pull_secrets,
            release,
            tls: planned_tls(observed),
            server_name: observed.server_name(),
            replication: Replication::planned(observed),
            queue: MessageQueueKey::of(queue),
            spec,
            default_user: observed.default_user.clone(),
            broker_names: observed.broker_names.clone(),
            issuer_config_maps: observed.issuer_config_maps.clone(),
            restart: queue.annotations().get(RESTART_ANNOTATION).cloned(),
            apis: observed.apis.clone(),
            alias_problem: None,
            operator_namespace: settings.operator_namespace.clone(),
            operator: settings.operator_name.clone(),
            inherited_labels: inherited_labels(queue.labels()),
            has_assigned_ids: settings.has_assigned_ids,
            uses_ipv6: settings.uses_ipv6,
            runbook_url: settings.runbook_url.clone(),
        })
    }

    /// Labels of all objects except pods and volumes.
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.inherited_labels.clone();
        labels.extend(self.queue.labels());
        labels
    }

    /// Number of broker pods.
    pub(crate) fn pods(&self) -> i32 {
        let replicas = self.spec.replicas;
        // A standby runs a single pod: any others would be leaderless and fire alerts.
        let standby = self.spec.standby_of.as_ref();
        let waits = standby.is_some_and(|standby| !standby.is_promoted());
        match &self.replication {
            Some(replication) if replicas > 0 && !waits => replication.replicas,
            _ => replicas.min(1),
        }
    }

    /// Address that the broker listens on. `[::]` includes IPv4, but some nodes have no IPv6.
    pub(crate) fn listen_address(&self) -> &'static str {
        let policy = self.spec.service.ip_family_policy;
        let is_dual = policy.is_some_and(|policy| policy != IpFamilyPolicy::SingleStack);
        if self.uses_ipv6 || is_dual {
            "[::]"
        } else {
            "0.0.0.0"
        }
    }

    /// Returns whether cert-manager has not issued the certificate yet. No broker can start without
    /// it.
    pub(crate) fn awaits_certificate(&self) -> bool {
        self.tls
            .issuance()
            .is_some_and(|issuance| !issuance.is_issued)
    }

    /// The audience required of ServiceAccount tokens, or `None` if they aren't accepted. It is the broker's own host name, so
    /// the broker can't replay a token elsewhere.
    pub(crate) fn audience(&self) -> Option<String> {
        self.spec
            .accepts_service_accounts()
            .then(|| self.queue.client_host())
    }
}

/// Label domains that aren't inherited. Deployment tools track their objects by these labels and would prune ours.
const TOOL_DOMAINS: [&str; 5] = [
    "kubernetes.io",
    "k8s.io",
    "argoproj.io",
    "fluxcd.io",
    "helm.sh",
];

fn inherited_labels(labels: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut inherited = labels.clone();
    inherited.retain(|key, _| !belongs_to_tool(key));
    inherited
}

fn belongs_to_tool(label: &str) -> bool {
    let Some((domain, _)) = label.split_once('/') else {
        return false;
    };
    TOOL_DOMAINS.iter().any(|tool| domain.ends_with(tool))
}

/// Secrets with the credentials for the broker's image. The default ones belong to the default image.
fn image_pull_secrets(spec: &MessageQueueSpec, settings: &Settings) -> Vec<LocalObjectReference> {
    if spec.image.is_some() || !spec.image_pull_secrets.is_empty() {
        return spec.image_pull_secrets.clone();
    }
    let names = settings.broker_image_pull_secrets.iter().cloned();
    names.map(|name| LocalObjectReference { name }).collect()
}

/// Release identifier for the default image. It includes the image and pull secrets, so changing either counts as an operator
/// upgrade and doesn't restart running brokers.
fn default_release(settings: &Settings) -> String {
    let version = env!("CARGO_PKG_VERSION");
    let image = &settings.broker_image;
    match settings.broker_image_pull_secrets.as_slice() {
        [] => format!("{version} with {image}"),
        secrets => format!(
            "{version} with {image} and pull secrets {}",
            secrets.join(", ")
        ),
    }
}

/// Encryption of connections.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PlannedTls {
    /// Connections are not encrypted.
    Disabled,
    /// The operator issues the certificates.
    Managed(Box<Certificates>),
    /// The user or cert-manager keeps the certificate in a Secret.
    Secret {
        /// Name of the Secret.
        name: String,
        /// CA certificates that clients must trust, if the Secret contains them.
        trust_bundle: Option<TrustBundle>,
        /// State of the certificate, if cert-manager issues it.
        issuance: Option<Issuance>,
    },
}

impl PlannedTls {
    /// Returns whether connections are encrypted.
    pub(crate) fn is_enabled(&self) -> bool {
        *self != Self::Disabled
    }

    /// URI scheme of AMQP connections, which is also the name of their port.
    pub(crate) fn amqp_scheme(&self) -> &'static str {
        if self.is_enabled() { "amqps" } else { "amqp" }
    }

    /// Port of AMQP connections.
    pub(crate) fn amqp_port(&self) -> i32 {
        if self.is_enabled() {
            AMQPS_PORT
        } else {
            AMQP_PORT
        }
    }

    /// CA certificates that clients must trust, in PEM.
    pub(crate) fn trust_bundle(&self) -> Option<String> {
        match self {
            Self::Disabled => None,
            Self::Managed(certificates) => Some(certificates.ca.certificate.clone()),
            Self::Secret { trust_bundle, .. } => trust_bundle
                .as_ref()
                .map(|bundle| bundle.certificates.clone()),
        }
    }

    /// Name of the Secret with the certificate of the brokers.
    pub(crate) fn secret_name(&self, queue: &MessageQueueKey) -> Option<String> {
        match self {
            Self::Disabled => None,
            Self::Managed(_) => Some(TlsSecret::name(queue)),
            Self::Secret { name, .. } => Some(name.clone()),
        }
    }

    /// State of the certificate, if cert-manager issues it.
    pub(crate) fn issuance(&self) -> Option<&Issuance> {
        match self {
            Self::Disabled | Self::Managed(_) => None,
            Self::Secret { issuance, .. } => issuance.as_ref(),
        }
    }
}

/// Why the operator won't apply a MessageQueue. Existing objects stay in place until the user fixes the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The replica count is not 0, 1, 3 or 5.
    #[error(
        "spec.replicas is {replicas}: it must be 0, 1, 3 or 5, because a majority of the pods must run"
    )]
    Replicas {
        /// Value of `spec.replicas`.
        replicas: i32,
    },
    /// A node port belongs to a port that the Service does not have.
    #[error(
        "spec.service.nodePorts.{port} has no effect because spec.tls does not enable that port: remove it"
    )]
    NodePort {
        /// Name of the port.
        port: &'static str,
    },
    /// Users and topology are larger than the operator keeps in memory.
    #[error(
        "spec.auth and spec.topology take {length} bytes as JSON, over the limit of {DECLARATIONS_LENGTH_MAX}: declare fewer objects, \
         and create the rest directly in the broker"
    )]
    TooLong {
        /// Size as JSON, in bytes.
        length: usize,
    },
    /// An object with the required name has another owner.
    #[error(
        "{kind} {name} already exists and does not belong to this MessageQueue, so the operator will not overwrite it: delete it, or \
         give the MessageQueue another name"
    )]
    Foreign {
        /// Kind of the object.
        kind: String,
        /// Name of the object.
        name: String,
    },
    /// A ServiceAccount is declared twice.
    #[error(
        "spec.auth.serviceAccounts lists {user} twice, with and without its namespace: declare it once"
    )]
    SameServiceAccount {
        /// Name of the broker's user for the account.
        user: String,
    },
    /// A queue is declared twice. The API server cannot check it: the rule would be too expensive.
    #[error("spec.topology.queues lists {name} twice in virtual host {vhost}: declare it once")]
    SameQueue {
        /// Virtual host of the queue.
        vhost: String,
        /// Name of the queue.
        name: String,
    },
    /// A policy has the name that the policy of a queue needs.
    #[error(
        "policy {name} in spec.topology.policies (virtual host {vhost}) conflicts with the policy generated for the settings \
         of queue {name}: rename the policy"
    )]
    SamePolicy {
        /// Virtual host of the policy.
        vhost: String,
        /// Name of the policy and of the queue.
        name: String,
    },
    /// The Secret with the certificate is missing or incomplete.
    #[error(
        "Secret {name} has no key {entry}: with spec.tls.mode Secret, it must contain the certificate and private key. Changes to the \
         broker are on hold until you add {entry}"
    )]
    NoCertificate {
        /// Name of the Secret.
        name: String,
        /// Missing entry.
        entry: &'static str,
    },
    /// The Secret in `spec.auth.defaultUserSecretRef` is missing or incomplete.
    #[error(
        "Secret {name}, referenced by spec.auth.defaultUserSecretRef, must exist and contain 'username' and 'password'. Changes to the \
         brokers are on hold until it does"
    )]
    NoDefaultUser {
        /// Name of the Secret.
        name: String,
    },
    /// The user has created the Secret that the operator writes the default user to.
    #[error(
        "Secret {name} exists, but the operator needs that name for its own Secret. To use your credentials, put them in a \
         Secret with another name and set spec.auth.defaultUserSecretRef"
    )]
    ForeignDefaultUser {
        /// Name of the Secret.
        name: String,
    },
    /// The volumes of an earlier cluster exist, except the first one.
    #[error(
        "PersistentVolumeClaims {} belong to an earlier MessageQueue, but {first} does not, so the brokers would form two separate \
         clusters. Restore {first}, or delete those PVCs and lose their messages", claims.join(", ")
    )]
    OldVolumes {
        /// Names of the old volume claims.
        claims: Vec<String>,
        /// Name of the first broker's claim.
        first: String,
    },
    /// Every PVC is terminating, so a change that stops the pods would lose all messages.
    #[error(
        "every PersistentVolumeClaim is being deleted ({}), so all messages will be lost when the broker pods terminate. Changes are \
         on hold until then. Move or back up the messages, or set the volumes' persistentVolumeReclaimPolicy to Retain, then delete \
         the pods",
        claims.join(", ")
    )]
    VolumeDeleted {
        /// Names of the volume claims.
        claims: Vec<String>,
    },
    /// cert-manager must issue the certificate, but it is not installed.
    #[error(
        "spec.tls.mode is CertManager, but cert-manager is not installed (the cluster has no Certificate kind in cert-manager.io/v1). \
         Install cert-manager, or choose another mode"
    )]
    NoCertManager,
    /// A declared user has the name of the default user.
    #[error(
        "spec.auth.users: {name} is the name of the default user, whose password is in the Secret {secret}: choose another name"
    )]
    DefaultUser {
        /// Name of the default user.
        name: String,
        /// Secret of the default user.
        secret: String,
    },
    /// The MessageQueue was not read from an API server.
    #[error("the MessageQueue has no name, namespace or uid")]
    Incomplete,
}

impl Refusal {
    /// Reason in conditions and Events.
    pub(crate) fn reason(&self) -> Reason {
        match self {
            Self::Replicas { .. }
            | Self::TooLong { .. }
            | Self::DefaultUser { .. }
            | Self::SameServiceAccount { .. }
            | Self::NodePort { .. }
            | Self::SameQueue { .. }
            | Self::SamePolicy { .. }
            | Self::Incomplete => Reason::InvalidSpec,
            Self::Foreign { .. } | Self::ForeignDefaultUser { .. } => Reason::OwnershipConflict,
            Self::NoDefaultUser { .. } => Reason::Object(ObjectReason::SecretMissing),
            Self::OldVolumes { .. } => Reason::VolumeMismatch,
            Self::VolumeDeleted { .. } => Reason::VolumeDeleted,
            Self::NoCertificate { .. } => Reason::CertificateMissing,
            Self::NoCertManager => Reason::CertManagerMissing,
        }
    }
}

/// Checks that the operator can apply a plan.
///
/// # Errors
/// See [`Refusal`].
pub fn validate(plan: &Plan, observed: &Observed) -> Result<(), Refusal> {
    let replicas = plan.spec.replicas;
    if ![0, 1, 3, 5].contains(&replicas) {
        return Err(Refusal::Replicas { replicas });
    }
    check_service_accounts(&plan.spec.auth, &plan.queue.namespace)?;
    check_node_ports(plan)?;
    check_queues(&plan.spec.topology)?;
    let topology = expanded(&plan.spec.topology);
    check_policies(&topology)?;
    check_length(&plan.spec.auth, &topology)?;
    check_volumes(observed)?;
    check_deleted_claims(observed)?;
    let desired = Objects::build(plan);
    check_default_user(&desired, observed)?;
    check_owners(&desired, &observed.objects)?;
    check_user_names(plan)?;
    check_certificate(observed, &plan.tls)
}

/// Refuses a change that could stop all pods while all PVCs are terminating. For a single broker, that is any change.
fn check_deleted_claims(observed: &Observed) -> Result<(), Refusal> {
    let Observed { queue, objects, .. } = observed;
    let brokers = known_replicas(queue, objects);
    let set = objects.stateful_set.as_ref();
    let has_pods = set
        .and_then(|set| set.status.as_ref())
        .is_some_and(|status| status.replicas > 0);
    let claims = observed.deleted_claims(brokers);
    let are_all_deleted = i32::try_from(claims.len()) == Ok(brokers);
    if has_pods && are_all_deleted && (brokers == 1 || queue.spec.replicas == 0) {
        return Err(Refusal::VolumeDeleted { claims });
    }
    Ok(())
}

pub(crate) fn planned_tls(observed: &Observed) -> PlannedTls {
    match &observed.tls {
        ObservedTls::Disabled => PlannedTls::Disabled,
        ObservedTls::Managed(certificates) => PlannedTls::Managed(certificates.clone()),
        ObservedTls::Secret {
            name,
            secret,
            trust_bundle,
        } => PlannedTls::Secret {
            name: name.clone(),
            trust_bundle: trust_bundle.clone(),
            issuance: issuance(observed, secret.as_deref()),
        },
    }
}

/// State of the certificate in `secret`, if cert-manager issues it.
fn issuance(observed: &Observed, secret: Option<&Secret>) -> Option<Issuance> {
    if observed.queue.spec.tls.mode != TlsMode::CertManager {
        return None;
    }
    let certificate = observed.objects.certificate.as_ref();
    let not_ready = match certificate {
        Some(certificate) => certificate.not_ready(),
        None if observed.apis.has::<Certificate>() => None,
        None => Some(NotReady {
            message: "cert-manager is no longer installed, so the certificate will not be renewed"
                .to_owned(),
            since: None,
        }),
    };
    let status = certificate
        .and_then(|certificate| certificate.status.clone())
        .unwrap_or_default();
    // A Secret left by an earlier Certificate may have expired. Accept it only if the brokers already use it or the current
    // Certificate is ready.
    let used = observed
        .objects
        .stateful_set
        .as_ref()
        .and_then(tls_secret_of);
    let is_used = used.is_some() && used == secret.map(ResourceExt::name_any).as_deref();
    let is_current = is_used || (certificate.is_some() && not_ready.is_none());
    Some(Issuance {
        is_issued: is_current && missing_entry(secret).is_none(),
        not_after: status.not_after,
        renewal_time: status.renewal_time,
        not_ready,
    })
}

/// First entry that a Secret lacks to contain a certificate and its key.
fn missing_entry(secret: Option<&Secret>) -> Option<&'static str> {
    [CERTIFICATE_ENTRY, KEY_ENTRY]
        .into_iter()
        .find(|entry| secret.and_then(|secret| text(secret, entry)).is_none())
}

/// Checks that the certificate of mode Secret or CertManager is available.
fn check_certificate(observed: &Observed, tls: &PlannedTls) -> Result<(), Refusal> {
    let (ObservedTls::Secret { secret, .. }, PlannedTls::Secret { name, issuance, .. }) =
        (&observed.tls, tls)
    else {
        return Ok(());
    };
    let secret = secret.as_deref();
    let name = name.clone();
    let Some(issuance) = issuance else {
        return match missing_entry(secret) {
            Some(entry) => Err(Refusal::NoCertificate { name, entry }),
            None => Ok(()),
        };
    };
    // cert-manager would overwrite the Secret.
    if secret.is_some_and(|secret| !is_issued_for(secret, &name)) {
        let kind = Secret::kind(&()).into_owned();
        return Err(Refusal::Foreign { kind, name });
    }
    if !issuance.is_issued && !observed.apis.has::<Certificate>() {
        return Err(Refusal::NoCertManager);
    }
    Ok(())
}

/// Rejects duplicate ServiceAccounts. The CRD can't, because it doesn't know the namespace that an entry defaults to.
fn check_service_accounts(auth: &Auth, home: &str) -> Result<(), Refusal> {
    let mut users: Vec<String> = auth
        .service_accounts
        .iter()
        .map(|account| account.user(home))
        .collect();
    users.sort_unstable();
    match users.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(Refusal::SameServiceAccount {
            user: pair[0].clone(),
        }),
        None => Ok(()),
    }
}

fn check_queues(topology: &Topology) -> Result<(), Refusal> {
    let mut names = BTreeSet::new();
    for Queue { vhost, name, .. } in &topology.queues {
        if !names.insert((vhost, name)) {
            return Err(Refusal::SameQueue {
                vhost: vhost.clone(),
                name: name.clone(),
            });
        }
    }
    Ok(())
}

/// Checks that each policy of an expanded topology is declared once. The API server has checked those
/// of `spec.topology.policies`.
fn check_policies(topology: &Topology) -> Result<(), Refusal> {
    let mut names = BTreeSet::new();
    for Policy { vhost, name, .. } in &topology.policies {
        if !names.insert((vhost, name)) {
            return Err(Refusal::SamePolicy {
                vhost: vhost.clone(),
                name: name.clone(),
            });
        }
    }
    Ok(())
}

/// Checks the size of all declarations. The definition limits their number, but not the size of
/// their arguments.
fn check_length(auth: &Auth, topology: &Topology) -> Result<(), Refusal> {
    let length = serde_json::to_string(&(auth, topology)).map_or(usize::MAX, |text| text.len());
    if length > DECLARATIONS_LENGTH_MAX {
        Err(Refusal::TooLong { length })
    } else {
        Ok(())
    }
}

fn check_node_ports(plan: &Plan) -> Result<(), Refusal> {
    let ports = plan.spec.service.node_ports.clone().unwrap_or_default();
    let has_tls = plan.tls.is_enabled();
    if ports.amqps.is_some() && !has_tls {
        return Err(Refusal::NodePort { port: "amqps" });
    }
    if ports.amqp.is_some() && has_tls && !plan.has_plain_port() {
        return Err(Refusal::NodePort { port: "amqp" });
    }
    Ok(())
}

fn check_default_user(desired: &Objects, observed: &Observed) -> Result<(), Refusal> {
    let own = DefaultUserSecret::name(&MessageQueueKey::of(&observed.queue));
    if let Err(Refusal::Foreign { name, .. }) = check_credential_owners(desired, &observed.objects)
        && name == own
    {
        return Err(Refusal::ForeignDefaultUser { name });
    }
    match &observed.queue.spec.auth.default_user_secret_ref {
        Some(secret) if observed.lacks_default_user => Err(Refusal::NoDefaultUser {
            name: secret.name.clone(),
        }),
        _ => Ok(()),
    }
}

/// Checks that no declared user has the name of the default user.
fn check_user_names(plan: &Plan) -> Result<(), Refusal> {
    let name = &plan.default_user.credentials.username;
    if plan.spec.auth.users.iter().all(|user| user.name != *name) {
        return Ok(());
    }
    Err(Refusal::DefaultUser {
        name: name.clone(),
        secret: DefaultUserSecret::name(&plan.queue),
    })
}

/// Refuses PVCs left by an earlier cluster unless the first broker's survives too, since they would form a second cluster.
fn check_volumes(observed: &Observed) -> Result<(), Refusal> {
    let Observed { queue, objects, .. } = observed;
    let status = queue.status.as_ref();
    let has_joined = status.is_some_and(|status| status.joined_replicas.is_some());
    let is_new = !has_joined && objects.stateful_set.is_none();
    let created = queue.creation_timestamp();
    let stays = |claim: &PersistentVolumeClaim| claim.metadata.deletion_timestamp.is_none();
    let is_old =
        |claim: &PersistentVolumeClaim| stays(claim) && claim.creation_timestamp() < created;
    // If there is no StatefulSet yet, the user must have created the first PVC, for example from a snapshot.
    let is_usable = |claim: &PersistentVolumeClaim| is_old(claim) || is_new && stays(claim);
    if observed.volume_claim.as_ref().is_some_and(is_usable) {
        return Ok(());
    }
    let joined = if is_new {
        1
    } else {
        known_replicas(queue, objects)
    };
    let name = MessageQueueKey::of(queue);
    let joined: Vec<String> = (0..joined)
        .map(|ordinal| name.volume_claim(ordinal))
        .collect();
    let claims = observed.replication.iter().flat_map(|it| &it.claims);
    let old_claims = claims
        .filter(|claim| is_old(claim))
        .map(ResourceExt::name_any);
    let claims: Vec<String> = old_claims.filter(|claim| !joined.contains(claim)).collect();
    if claims.is_empty() {
        return Ok(());
    }
    let first = name.volume_claim(0);
    Err(Refusal::OldVolumes { claims, first })
}

/// Checks that the operator may write all objects that a broker needs.
fn check_owners(desired: &Objects, found: &Objects) -> Result<(), Refusal> {
    resources::ALL
        .iter()
        .filter(|resource| resource.stage() != Stage::Monitoring)
        .try_for_each(|resource| resource.check_owner(desired, found))
}

/// Checks that the operator may write the objects with users and certificates.
pub(crate) fn check_credential_owners(desired: &Objects, found: &Objects) -> Result<(), Refusal> {
    resources::ALL
        .iter()
        .filter(|resource| {
            matches!(
                resource.stage(),
                Stage::Credentials | Stage::CertificateRequest
            )
        })
        .try_for_each(|resource| resource.check_owner(desired, found))
}

/// Removes monitoring objects from `desired` if another owner has objects of the same names.
/// Returns the first such problem.
pub(crate) fn omit_foreign_monitoring(desired: &mut Objects, found: &Objects) -> Option<Problem> {
    let mut problem = None;
    for resource in resources::ALL {
        if resource.stage() != Stage::Monitoring {
            continue;
        }
        if let Err(refusal) = resource.check_owner(desired, found) {
            resource.remove(desired);
            problem.get_or_insert_with(|| Problem {
                reason: refusal.reason(),
                message: format!(
                    "{refusal}. To keep the object, set spec.monitoring.enabled to false"
                ),
            });
        }
    }
    problem
}

#[cfg(test)]
mod tests;
