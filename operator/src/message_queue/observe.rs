//! The first step of a reconcile: `observe_queue` reads the MessageQueue, then `observe` reads its objects.
//!
//! Reads go straight to the API server. A cache would lag behind the operator's own writes and cause redundant updates.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures::future::{BoxFuture, try_join_all};
use futures::{TryFutureExt, try_join};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::{Api, Client, Resource, ResourceExt};
use tracing::debug;

use crate::declarations::migration::migrations_into;
use crate::message_queue::auth::default_user::{self, DefaultUser, PasswordRequest};
use crate::message_queue::auth::issuer_ca::{self, ConfigMaps};
use crate::message_queue::replication::{ObservedReplication, known_replicas};
use crate::message_queue::resources::certificate::TlsCertificate;
use crate::message_queue::resources::config_map::SERVER_NAME_ENTRY;
use crate::message_queue::resources::owned::OwnedResource;
use crate::message_queue::resources::secret::{
    CA_ENTRY, CERTIFICATE_ENTRY, read_certificates, read_default_user, read_node_certificates,
    read_trust_bundle, text,
};
use crate::message_queue::resources::{ALL, Objects};
use crate::message_queue::tls::{
    CertificateError, CertificateRequest, Certificates, TrustBundle, other_server_name, renew,
};
use crate::message_queue::watch::optional_apis::InstalledApis;
use crate::platform::api_server::{
    KubernetesObject, REQUEST_TIMEOUT, error_message, is_rejection, with_timeout,
};
use warren_client::credentials::{Credentials, NextPassword};
use warren_crds::names::MessageQueueKey;
use warren_crds::{Issuer, MessageQueue, Migration, Tls, TlsMode};

/// MessageQueue annotation. Each new value triggers one CA rotation.
pub(crate) const ROTATE_CA_ANNOTATION: &str = "warrenmq.dev/rotate-ca";

/// MessageQueue annotation. Each new value triggers one rotation of the default user's password.
pub(crate) const ROTATE_PASSWORD_ANNOTATION: &str = "warrenmq.dev/rotate-password";

/// Error while reading the state of a MessageQueue.
#[derive(Debug, thiserror::Error)]
pub enum ObserveError {
    /// The API server did not respond, or rejected the request.
    #[error("cannot read {kind} {name}: {}", error_message(.source))]
    Read {
        /// Kind of the object.
        kind: String,
        /// Name of the object.
        name: String,
        /// Error of the Kubernetes client.
        source: Box<kube::Error>,
    },
    /// The MessageQueue failed to deserialize, because the installed CRD is from another release.
    #[error("the MessageQueue does not match this operator release's schema: {reason}")]
    Malformed {
        /// Metadata of the MessageQueue.
        metadata: Box<ObjectMeta>,
        /// Error of the decoder.
        reason: String,
    },
    /// The operating system cannot generate random bytes.
    #[error(
        "failed to generate the default user's password: the operating system's random number generator is unavailable"
    )]
    Randomness,
    /// A certificate cannot be issued.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
}

impl ObserveError {
    /// Returns whether the error is permanent, so that retrying won't help until a user intervenes.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::Read { source, .. } if is_rejection(source))
    }
}

/// State of one MessageQueue at the start of a reconcile.
#[derive(Clone, Debug)]
pub struct Observed {
    /// The MessageQueue.
    pub queue: MessageQueue,
    /// Live objects under the names that the operator uses. They may belong to someone else.
    pub objects: Objects,
    /// The first broker's PVC. It may be left over from an earlier MessageQueue and differ from the spec.
    pub volume_claim: Option<PersistentVolumeClaim>,
    /// The default user, generated or rotated as needed.
    pub default_user: DefaultUser,
    /// True if `spec.auth.defaultUserSecretRef` names a Secret that is missing or incomplete.
    pub lacks_default_user: bool,
    /// DNS names and IP addresses of the brokers, which the certificate must contain.
    pub broker_names: Vec<String>,
    /// Certificates for connections.
    pub tls: ObservedTls,
    /// State of the other brokers, if there are several.
    pub replication: Option<ObservedReplication>,
    /// ConfigMaps with the CA certificates of token issuers.
    pub issuer_config_maps: ConfigMaps,
    /// The Migrations into this MessageQueue, oldest first.
    pub migrations: Vec<Migration>,
    /// Installed optional APIs.
    pub apis: InstalledApis,
}

impl Observed {
    /// Returns the TLS server name that clients must verify, if the provided certificate doesn't cover the Service names.
    pub(crate) fn server_name(&self) -> Option<String> {
        let ObservedTls::Secret { secret, .. } = &self.tls else {
            return None;
        };
        let Some(chain) = secret.as_deref().and_then(|it| text(it, CERTIFICATE_ENTRY)) else {
            // The Secret is gone, but brokers still serve the certificate they loaded, so keep the published name.
            let published = self.objects.ca_config_map.as_ref()?.data.as_ref()?;
            return published.get(SERVER_NAME_ENTRY).cloned();
        };
        let queue = MessageQueueKey::of(&self.queue);
        other_server_name(&chain, &[queue.client_host(), queue.node_host(0)])
    }

    /// Returns the names of the terminating PVCs among the first `pods` brokers.
    pub(crate) fn deleted_claims(&self, pods: i32) -> Vec<String> {
        let queue = MessageQueueKey::of(&self.queue);
        let others = self.replication.iter().flat_map(|it| &it.claims);
        self.volume_claim
            .iter()
            .chain(others)
            .filter(|claim| claim.metadata.deletion_timestamp.is_some())
            .filter_map(|claim| claim.metadata.name.clone())
            .filter(|name| (0..pods).any(|ordinal| queue.volume_claim(ordinal) == *name))
            .collect()
    }
}

/// Certificates for connections.
#[derive(Clone, Debug, PartialEq)]
pub enum ObservedTls {
    /// TLS is disabled.
    Disabled,
    /// The operator's certificates from their Secrets, renewed if that is due.
    Managed(Box<Certificates>),
    /// A Secret that the user or cert-manager fills.
    Secret {
        /// Name of the Secret.
        name: String,
        /// The Secret, if it exists.
        secret: Option<Box<Secret>>,
        /// CA certificates that clients must trust, if they are known.
        trust_bundle: Option<TrustBundle>,
    },
}

/// In-memory operator state that `observe` needs.
#[derive(Clone, Debug)]
pub(crate) struct LocalState<'a> {
    /// DNS domain of the cluster.
    pub(crate) cluster_domain: &'a str,
    /// Installed optional APIs.
    pub(crate) apis: InstalledApis,
    /// Next password of the default user, if the broker accepted it.
    pub(crate) accepted_password: Option<NextPassword>,
    /// Current Unix time, in seconds.
    pub(crate) now: i64,
}

/// Reads one MessageQueue. Returns `None` if it does not exist or is being deleted.
///
/// # Errors
/// See [`ObserveError`].
pub(crate) async fn observe_queue(
    client: &Client,
    queue: &MessageQueueKey,
) -> Result<Option<MessageQueue>, ObserveError> {
    let api: Api<DeserializeGuard<MessageQueue>> =
        Api::namespaced(client.clone(), &queue.namespace);
    let found = with_timeout(REQUEST_TIMEOUT, api.get_opt(&queue.name))
        .await
        .map_err(|source| read_error::<MessageQueue>(&queue.name, source))?;
    let Some(found) = found.filter(|found| found.meta().deletion_timestamp.is_none()) else {
        return Ok(None);
    };
    found
        .0
        .map(Some)
        .map_err(|invalid| ObserveError::Malformed {
            metadata: Box::new(invalid.metadata),
            reason: invalid.error,
        })
}

/// Reads the objects of `queue` concurrently.
///
/// # Errors
/// See [`ObserveError`].
pub(crate) async fn observe(
    client: &Client,
    queue: MessageQueue,
    local: &LocalState<'_>,
) -> Result<Observed, ObserveError> {
    let queue_ref = MessageQueueKey::of(&queue);
    let reader = Reader {
        client,
        queue_ref: &queue_ref,
        queue: &queue,
        apis: &local.apis,
    };
    let claim_name = queue_ref.volume_claim(0);
    let external_secret = external_secret(&queue.spec.tls, &queue_ref);
    let user_secret = queue.spec.auth.default_user_secret_ref.as_ref();
    let (objects, volume_claim, secret, provided_user, issuer_config_maps, migrations) = try_join!(
        Objects::read(&reader),
        reader.read(&claim_name),
        reader.read_if_named(external_secret.as_deref()),
        reader.read_if_named(user_secret.map(|it| it.name.as_str())),
        read_issuer_config_maps(&reader, &queue.spec.auth.oauth),
        migrations_into(client, &queue_ref).map_err(|error| read_error::<Migration>("list", error)),
    )?;
    let provided_user = provided_user.as_ref().and_then(provided_credentials);
    let lacks_default_user = user_secret.is_some() && provided_user.is_none();
    let default_user = renew_default_user(&queue, &objects, provided_user.as_ref(), local)?;
    let broker_names = broker_names(&queue.spec.tls, &queue_ref, local.cluster_domain);
    let tls = match queue.spec.tls.mode {
        TlsMode::Disabled => ObservedTls::Disabled,
        TlsMode::Managed => {
            let certificates = renew_certificates(&queue, &objects, &broker_names, local.now)?;
            ObservedTls::Managed(Box::new(certificates))
        }
        TlsMode::Secret | TlsMode::CertManager => ObservedTls::Secret {
            name: external_secret.unwrap_or_default(),
            trust_bundle: renew_trust_bundle(&queue, &objects, secret.as_ref(), local.now),
            secret: secret.map(Box::new),
        },
    };
    let replication = observe_replication(&reader, &objects, local).await?;
    let apis = known_apis(&local.apis, &objects);
    Ok(Observed {
        queue,
        objects,
        volume_claim,
        default_user,
        lacks_default_user,
        broker_names,
        tls,
        replication,
        issuer_config_maps,
        migrations,
        apis,
    })
}

/// Reads the pods and volume claims of a cluster of brokers, and renews its certificates. Returns `None` for a
/// single broker.
fn observe_replication<'a>(
    reader: &'a Reader<'a>,
    objects: &'a Objects,
    local: &'a LocalState<'a>,
) -> BoxFuture<'a, Result<Option<ObservedReplication>, ObserveError>> {
    // Boxed to keep this large future off the caller's stack.
    Box::pin(read_replication(reader, objects, local))
}

async fn read_replication(
    reader: &Reader<'_>,
    objects: &Objects,
    local: &LocalState<'_>,
) -> Result<Option<ObservedReplication>, ObserveError> {
    let Reader {
        client,
        queue_ref,
        queue,
        ..
    } = reader;
    let replicas = known_replicas(queue, objects).max(queue.spec.replicas);
    if replicas <= 1 {
        return Ok(None);
    }
    let claims: Vec<_> = (1..replicas)
        .map(|ordinal| queue_ref.volume_claim(ordinal))
        .collect();
    let (pods, claims) = try_join!(
        observe_pods(client, queue_ref, replicas),
        try_join_all(claims.iter().map(|name| reader.read(name))),
    )?;
    let names = queue_ref.node_names();
    let request = CertificateRequest {
        names: &names,
        is_for_clients: true,
        lifetimes: queue.spec.tls.lifetimes(),
        rotate: annotation(queue, ROTATE_CA_ANNOTATION),
        now: local.now,
    };
    let stored = read_node_certificates(objects.nodes_tls_secret.as_ref());
    Ok(Some(ObservedReplication {
        pods,
        claims: claims.into_iter().flatten().collect(),
        members: None,
        certificates: Box::new(renew(&stored, &request)?),
    }))
}

/// Reads the broker pods that exist, in the order of their ordinals.
///
/// # Errors
/// See [`ObserveError`].
pub(crate) async fn observe_pods(
    client: &Client,
    queue: &MessageQueueKey,
    replicas: i32,
) -> Result<Vec<Pod>, ObserveError> {
    let mut pods = Vec::new();
    for ordinal in 0..replicas {
        pods.extend(read_object(client, &queue.namespace, &queue.pod(ordinal)).await?);
    }
    Ok(pods)
}

/// Returns why the StatefulSet controller can't create a pod, which it reports only in Events.
pub(crate) async fn observe_pod_refusal(client: &Client, set: &StatefulSet) -> Option<String> {
    let api: Api<Event> = Api::namespaced(client.clone(), &set.namespace()?);
    let selector = format!("regarding.uid={}", set.uid()?);
    let parameters = ListParams::default().fields(&selector);
    match with_timeout(REQUEST_TIMEOUT, api.list(&parameters)).await {
        Ok(events) => {
            let creations = events.items.into_iter().filter(|event| {
                matches!(
                    event.reason.as_deref(),
                    Some("FailedCreate" | "SuccessfulCreate")
                )
            });
            let last = creations.max_by_key(last_occurrence)?;
            if last.reason.as_deref() != Some("FailedCreate") {
                return None;
            }
            let note = last.note?;
            // Strip the controller's prefix from the API server's error.
            let (_, error) = note.split_once(" failed error: ").unwrap_or(("", &note));
            Some(error.to_owned())
        }
        Err(error) => {
            debug!(
                error = error_message(&error),
                "failed to read the StatefulSet's Events"
            );
            None
        }
    }
}

fn last_occurrence(event: &Event) -> Option<Timestamp> {
    let series = event
        .series
        .as_ref()
        .map(|series| series.last_observed_time.0);
    let last = event.deprecated_last_timestamp.as_ref().map(|time| time.0);
    let first = event.event_time.as_ref().map(|time| time.0);
    series.or(last).or(first)
}

/// Adds the APIs of existing objects to the discovered ones, since discovery may not have finished just after startup.
fn known_apis(discovered: &InstalledApis, objects: &Objects) -> InstalledApis {
    let mut apis = discovered.clone();
    for resource in ALL {
        if resource.has_optional_api() && resource.metadata(objects).is_some() {
            apis.insert(&resource.api());
        }
    }
    apis
}

/// Name of the Secret with the certificate, if the user or cert-manager fills it.
fn external_secret(tls: &Tls, queue: &MessageQueueKey) -> Option<String> {
    match tls.mode {
        TlsMode::CertManager => Some(TlsCertificate::name(queue)),
        TlsMode::Secret => tls.secret_name.clone(),
        TlsMode::Managed | TlsMode::Disabled => None,
    }
}

/// All names and IP addresses of the brokers, without duplicates.
fn broker_names(tls: &Tls, queue: &MessageQueueKey, cluster_domain: &str) -> Vec<String> {
    let mut all = queue.broker_names(cluster_domain);
    let addresses = tls.ip_addresses.iter().map(|text| canonical_address(text));
    for name in tls.dns_names.iter().cloned().chain(addresses) {
        if !all.contains(&name) {
            all.push(name);
        }
    }
    all
}

/// Normalizes an IP address, so that it compares equal to the one in a certificate.
fn canonical_address(text: &str) -> String {
    text.parse::<IpAddr>()
        .map_or_else(|_| text.to_owned(), |address| address.to_string())
}

/// Reads user-provided credentials, ignoring trailing newlines as the broker does.
fn provided_credentials(secret: &Secret) -> Option<Credentials> {
    let entry = |key| {
        let value = text(secret, key)?.trim_end_matches(['\r', '\n']).to_owned();
        (!value.is_empty()).then_some(value)
    };
    Some(Credentials {
        username: entry("username")?,
        password: entry("password")?,
    })
}

/// The default user from its Secret, with a new password if that is due.
fn renew_default_user(
    queue: &MessageQueue,
    objects: &Objects,
    provided: Option<&Credentials>,
    local: &LocalState<'_>,
) -> Result<DefaultUser, ObserveError> {
    let stored = objects.default_user.as_ref().and_then(read_default_user);
    let next = stored.as_ref().and_then(|user| user.next.clone());
    let pods = objects
        .stateful_set
        .as_ref()
        .and_then(|set| Some(set.status.as_ref()?.replicas));
    let request = PasswordRequest {
        rotate: annotation(queue, ROTATE_PASSWORD_ANNOTATION),
        provided,
        // A stopped broker reads the new password when it starts.
        accepted: if pods == Some(0) {
            next.as_ref()
        } else {
            local.accepted_password.as_ref()
        },
        overlap: queue.spec.auth.password_overlap(),
        now: local.now,
    };
    let mut user = default_user::renew(stored, &request);
    if queue.spec.has_metrics_token() {
        user = user.and_then(DefaultUser::with_metrics_token);
    }
    user.map_err(|_| ObserveError::Randomness)
}

/// The operator's certificates from their Secrets, renewed if that is due.
fn renew_certificates(
    queue: &MessageQueue,
    objects: &Objects,
    names: &[String],
    now: i64,
) -> Result<Certificates, ObserveError> {
    let request = CertificateRequest {
        names,
        is_for_clients: false,
        lifetimes: queue.spec.tls.lifetimes(),
        rotate: annotation(queue, ROTATE_CA_ANNOTATION),
        now,
    };
    Ok(renew(&read_certificates(objects), &request)?)
}

/// CA certificates for clients, if the user or cert-manager provides the certificate in `secret`.
fn renew_trust_bundle(
    queue: &MessageQueue,
    objects: &Objects,
    secret: Option<&Secret>,
    now: i64,
) -> Option<TrustBundle> {
    let distributed = objects
        .default_user
        .as_ref()
        .map(read_trust_bundle)
        .unwrap_or_default();
    match secret {
        Some(secret) => {
            let overlap = queue.spec.tls.lifetimes().overlap;
            Some(distributed.renewed(&text(secret, CA_ENTRY)?, overlap, now))
        }
        // The Secret is gone, but brokers still serve the certificate they loaded.
        None => Some(distributed).filter(|bundle| !bundle.certificates.is_empty()),
    }
}

fn annotation<'q>(queue: &'q MessageQueue, name: &str) -> Option<&'q str> {
    queue.annotations().get(name).map(String::as_str)
}

/// Reads the ConfigMaps that token issuers refer to, if they exist.
async fn read_issuer_config_maps(
    reader: &Reader<'_>,
    issuers: &[Issuer],
) -> Result<ConfigMaps, ObserveError> {
    let names: BTreeSet<&String> = issuer_ca::config_map_names(issuers).collect();
    let maps = try_join_all(names.iter().map(|name| reader.read::<ConfigMap>(name))).await?;
    let mut found = ConfigMaps::new();
    for (name, map) in names.into_iter().zip(maps) {
        if let Some(mut map) = map {
            issuer_ca::trim(&mut map, issuers);
            found.insert(name.clone(), map);
        }
    }
    Ok(found)
}

/// Reads the objects of one MessageQueue.
pub(crate) struct Reader<'a> {
    client: &'a Client,
    /// Namespace and name of the MessageQueue.
    pub(crate) queue_ref: &'a MessageQueueKey,
    /// The MessageQueue.
    pub(crate) queue: &'a MessageQueue,
    /// Installed optional APIs.
    pub(crate) apis: &'a InstalledApis,
}

impl Reader<'_> {
    /// Reads the object called `name`, if it exists.
    ///
    /// # Errors
    /// [`ObserveError::Read`].
    pub(crate) async fn read<K: KubernetesObject>(
        &self,
        name: &str,
    ) -> Result<Option<K>, ObserveError> {
        read_object(self.client, &self.queue_ref.namespace, name).await
    }

    async fn read_if_named<K: KubernetesObject>(
        &self,
        name: Option<&str>,
    ) -> Result<Option<K>, ObserveError> {
        match name {
            Some(name) => self.read(name).await,
            None => Ok(None),
        }
    }
}

async fn read_object<K: KubernetesObject>(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<K>, ObserveError> {
    let api: Api<K> = Api::namespaced(client.clone(), namespace);
    // Boxed because many of these reads run concurrently and would overflow the stack.
    match with_timeout(REQUEST_TIMEOUT, Box::pin(api.get(name))).await {
        Ok(found) => Ok(Some(found)),
        // Either the object does not exist, or the cluster lost its API after the last discovery.
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
        Err(source) => Err(read_error::<K>(name, source)),
    }
}

fn read_error<K: Resource<DynamicType = ()>>(name: &str, source: kube::Error) -> ObserveError {
    ObserveError::Read {
        kind: K::kind(&()).into_owned(),
        name: name.into(),
        source: Box::new(source),
    }
}
