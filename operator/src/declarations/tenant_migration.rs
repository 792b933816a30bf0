//! A Migration with `spec.source.messageQueue`: how to reach the source, and when its tenants are ready to move.
//!
//! A sidecar keeps the publishes and acknowledgements of its application while its broker refuses it, and loses them when the pod
//! ends. So a broker closes only after the last pod with a sidecar for it has ended.

use std::collections::BTreeMap;
use std::fmt::Debug;

use k8s_openapi::api::core::v1::{Namespace, Pod, Secret};
use kube::api::ListParams;
use kube::core::{PartialObjectMeta, Selector, SelectorExt};
use kube::{Api, Client, ResourceExt};
use serde::de::DeserializeOwned;

use super::migration::{required_entry, secret_entry};
use super::sync::namespace::copy_inventory;
use super::tasks::DeclarationSpec;
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message, with_timeout};
use warren_client::credentials::Credentials;
use warren_client::{BrokerApi, Endpoint, MANAGEMENT_PORT, MANAGEMENT_TLS_PORT};
use warren_contract::migration::SourceSettings;
use warren_crds::names::{CONNECT_LABEL, CONNECT_NAMESPACE_LABEL, MessageQueueKey};
use warren_crds::{
    Location, MessageQueue, MigrationSpec, NamespaceQueue, QueueAccess, Role, TenantObject,
    VhostLimits,
};

/// Objects in one page of a list. A tenant chooses their number and size.
const PAGE_SIZE: u32 = 50;

/// A move of namespaces to the MessageQueue `destination`. Its errors are messages for the user.
pub(super) struct TenantMigration<'a> {
    pub(super) client: &'a Client,
    pub(super) source: MessageQueueKey,
    pub(super) destination: &'a MessageQueueKey,
    /// The declarations of the destination.
    pub(super) spec: &'a DeclarationSpec,
    pub(super) migration: &'a MigrationSpec,
}

/// The access to the source with its default user.
struct SourceAccess {
    /// UID of its MessageQueue.
    uid: String,
    endpoint: Endpoint,
    amqp_uri: String,
}

impl TenantMigration<'_> {
    /// Returns the source in the format of the management API, if the destination admits the tenants.
    pub(super) async fn settings(&self) -> Result<SourceSettings, String> {
        self.check_admission().await?;
        let SourceAccess {
            endpoint, amqp_uri, ..
        } = self.read_source().await?;
        let own = self.spec.endpoint.as_ref();
        if endpoint.ca_certificates.is_some() && own.is_some_and(|it| it.ca_certificates.is_none())
        {
            return Err(
                "tenant sidecars require TLS; set tls.mode to something other than Disabled"
                    .to_owned(),
            );
        }
        Ok(SourceSettings {
            management_uri: endpoint.uri(),
            username: endpoint.credentials.username,
            password: endpoint.credentials.password,
            ca_certificates: endpoint.ca_certificates,
            amqp_uri: Some(amqp_uri),
            vhosts: self.migration.vhosts.iter().cloned().collect(),
            message_queue: Some(self.source.name.clone()),
        })
    }

    /// Checks that the move lowers no limit of the tenants. A backlog above `storedBytes` would stop the movers, and make the broker
    /// drop subscribed messages. The present use proves nothing, because the backlog grows while the pods restart.
    pub(super) async fn check_limits(&self) -> Result<(), String> {
        let source = self
            .source_queue()
            .await?
            .spec
            .namespace_limits
            .unwrap_or_default();
        let destination = self.spec.namespace_limits.clone().unwrap_or_default();
        match lowered_limit(&source, &destination) {
            None => Ok(()),
            Some((name, value)) => Err(format!(
                "spec.namespaceLimits of MessageQueue {} sets {name} to {value}, which is lower than the tenants' current limit; give \
                 both MessageQueues the same limits until the tenants have moved",
                self.destination.name
            )),
        }
    }

    async fn source_queue(&self) -> Result<MessageQueue, String> {
        let queues: Api<MessageQueue> =
            Api::namespaced(self.client.clone(), &self.source.namespace);
        read(queues.get(&self.source.name)).await
    }

    async fn read_source(&self) -> Result<SourceAccess, String> {
        let source = &self.source;
        let queue = self.source_queue().await?;
        let status = queue.status.clone().unwrap_or_default();
        let Some(binding) = status.binding else {
            return Err(format!("MessageQueue {source} has no broker yet"));
        };
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), &source.namespace);
        let secret = read(secrets.get(&binding.name)).await?;
        let entry = |key| required_entry(&secret, &binding.name, key);
        // No Service leads to the management API of only the pods that run.
        let host = match status
            .members
            .iter()
            .find(|it| it.role == Some(Role::Leader))
        {
            Some(leader) => source.pod_host(&leader.name),
            None => source.node_host(0),
        };
        let (scheme, port, ca_certificates) = if entry("uri")?.starts_with("amqps:") {
            // Without a CA, each connection fails instead of sending the password to any server.
            let certificates = secret_entry(&secret, "ca.crt").unwrap_or_default();
            ("amqps", MANAGEMENT_TLS_PORT, Some(certificates))
        } else {
            ("amqp", MANAGEMENT_PORT, None)
        };
        Ok(SourceAccess {
            uid: queue.uid().unwrap_or_default(),
            amqp_uri: format!("{scheme}://{}:{}", entry("host")?, entry("port")?),
            endpoint: Endpoint {
                address: format!("{host}:{port}"),
                server_name: None,
                ca_certificates,
                credentials: Credentials {
                    username: entry("username")?,
                    password: entry("password")?,
                },
            },
        })
    }

    /// Checks that the destination will give each namespace its virtual host.
    async fn check_admission(&self) -> Result<(), String> {
        if let Some(problem) = &self.spec.login_problem {
            return Err(format!(
                "this broker cannot use the TokenReview API, so no tenant could log in: {problem}"
            ));
        }
        let namespaces: Api<Namespace> = Api::all(self.client.clone());
        let allowed = self.spec.allowed_namespaces.clone();
        let selector = allowed.and_then(|it| Selector::try_from(it).ok());
        for name in &self.migration.vhosts {
            let namespace = read(namespaces.get_metadata(name)).await?;
            if !selector
                .as_ref()
                .is_some_and(|it| it.matches(namespace.labels()))
            {
                return Err(format!(
                    "spec.allowedNamespaces does not select namespace {name}, so its applications could not connect after the cutover"
                ));
            }
            if self.spec.topology.vhosts.iter().any(|it| it.name == *name) {
                return Err(format!(
                    "the virtual host of namespace {name} is also declared in spec.topology.vhosts; remove it there"
                ));
            }
        }
        Ok(())
    }

    /// Describes an object or a pod that still names the source. `None`: all tenants are ready for the destination.
    pub(super) async fn awaited_change(&self) -> Result<Option<String>, String> {
        for namespace in &self.migration.vhosts {
            let found = find_object(self.client, namespace, |object| {
                *object.current() == self.source && object.named != *self.destination
            });
            if let Some(object) = found.await.map_err(|error| error_message(&error))? {
                return Ok(Some(format!(
                    "{object} does not reference MessageQueue {} yet; update spec.messageQueue in every Queue and QueueAccess in the \
                     namespace",
                    self.destination.name
                )));
            }
        }
        for namespace in &self.migration.vhosts {
            let found = find_pod(self.client, namespace, &self.source).await;
            if let Some(name) = found.map_err(|error| error_message(&error))? {
                return Ok(Some(format!(
                    "pod {namespace}/{name} still uses MessageQueue {}; change the label {CONNECT_LABEL} in all pod templates to {}, \
                     and wait for the old pods to terminate",
                    self.source.name,
                    self.destination.qualified_name()
                )));
            }
        }
        Ok(None)
    }

    /// Copies the lists of the objects that the operator has declared for the tenants to the destination.
    /// `destination`: the client for the broker of this MessageQueue.
    pub(super) async fn copy_inventories(&self, destination: &BrokerApi) -> Result<(), String> {
        let access = self.read_source().await?;
        let failed = |error| format!("cannot copy the list of declared objects: {error}");
        let source = BrokerApi::new(&access.endpoint).map_err(failed)?;
        let from = (&source, access.uid.as_str());
        let to = (destination, self.spec.uid.as_str());
        for namespace in &self.migration.vhosts {
            copy_inventory(namespace, from, to).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// Returns the name and the value of the first limit that is lower in `new`.
fn lowered_limit(old: &VhostLimits, new: &VhostLimits) -> Option<(&'static str, i64)> {
    for ((name, old), (_, new)) in old.by_name().into_iter().zip(new.by_name()) {
        if let Some(new) = new
            && old.is_none_or(|old| new < old)
        {
            return Some((name, new));
        }
    }
    None
}

/// Returns whether the status of an object of `namespace` shows an unfinished move to `destination`.
pub(super) async fn has_moving_object(
    client: &Client,
    namespace: &str,
    destination: &MessageQueueKey,
) -> Result<bool, kube::Error> {
    let found = find_object(client, namespace, |it| {
        it.moving_to.as_ref() == Some(destination)
    });
    Ok(found.await?.is_some())
}

/// Returns the kind and the name of the first Queue or QueueAccess for which `is_wanted` is true.
async fn find_object(
    client: &Client,
    namespace: &str,
    is_wanted: impl Fn(Location) -> bool,
) -> Result<Option<String>, kube::Error> {
    let queues: Api<NamespaceQueue> = Api::namespaced(client.clone(), namespace);
    if let Some(name) = find(&queues, ListParams::default(), |it| {
        is_wanted(it.location())
    })
    .await?
    {
        return Ok(Some(format!("Queue {namespace}/{name}")));
    }
    let accesses: Api<QueueAccess> = Api::namespaced(client.clone(), namespace);
    let found = find(&accesses, ListParams::default(), |it| {
        is_wanted(it.location())
    })
    .await?;
    Ok(found.map(|name| format!("QueueAccess {namespace}/{name}")))
}

/// Returns the name of a pod of `namespace` that has a sidecar for `queue`, and has not ended.
pub(crate) async fn find_pod(
    client: &Client,
    namespace: &str,
    queue: &MessageQueueKey,
) -> Result<Option<String>, kube::Error> {
    let running = ListParams::default()
        .labels(CONNECT_LABEL)
        .fields("status.phase!=Succeeded,status.phase!=Failed");
    let api: Api<PartialObjectMeta<Pod>> = Api::namespaced(client.clone(), namespace);
    find(&api, running, |pod| connects_to(pod.labels(), queue)).await
}

/// Returns whether a pod with these labels has a sidecar for the virtual host of its namespace in `queue`.
fn connects_to(labels: &BTreeMap<String, String>, queue: &MessageQueueKey) -> bool {
    match (
        labels.get(CONNECT_LABEL),
        labels.get(CONNECT_NAMESPACE_LABEL),
    ) {
        (Some(name), Some(namespace)) => *name == queue.name && *namespace == queue.namespace,
        (Some(name), None) => *name == queue.qualified_name(),
        (None, _) => false,
    }
}

/// Returns the name of the first listed object for which `is_wanted` is true.
async fn find<K: ResourceExt + Clone + Debug + DeserializeOwned>(
    api: &Api<K>,
    parameters: ListParams,
    is_wanted: impl Fn(&K) -> bool,
) -> Result<Option<String>, kube::Error> {
    let mut parameters = parameters.limit(PAGE_SIZE);
    loop {
        let page = match with_timeout(REQUEST_TIMEOUT, api.list(&parameters)).await {
            // With `watchNamespaces`, the Role that permits this request is deleted with its namespace.
            Err(kube::Error::Api(error)) if error.code == 403 => return Ok(None),
            page => page?,
        };
        if let Some(found) = page.items.iter().find(|it| is_wanted(it)) {
            return Ok(Some(found.name_any()));
        }
        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => parameters = parameters.continue_token(&token),
            _ => return Ok(None),
        }
    }
}

async fn read<T>(request: impl Future<Output = Result<T, kube::Error>>) -> Result<T, String> {
    with_timeout(REQUEST_TIMEOUT, request)
        .await
        .map_err(|error| error_message(&error))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limit_is_lowered_by_a_smaller_value_and_by_a_first_one() {
        let limits = |bytes| serde_json::from_value(json!({ "storedBytes": bytes })).unwrap();
        for (old, new, is_lowered) in [
            (Some("1Gi"), Some("1024Mi"), false),
            (Some("1Gi"), None, false),
            (Some("1Gi"), Some("1G"), true),
            (None, Some("1Gi"), true),
        ] {
            let found = lowered_limit(&limits(old), &limits(new));
            assert_eq!(found.is_some(), is_lowered, "{old:?} {new:?}");
        }
    }

    #[test]
    fn pod_names_a_shared_message_queue_with_one_label_or_with_two() {
        for (name, namespace, expected) in [
            ("old.platform", None, true),
            ("old", Some("platform"), true),
            ("old", None, false),
            ("old", Some("other"), false),
            ("new.platform", None, false),
        ] {
            let mut labels = BTreeMap::from([(CONNECT_LABEL.to_owned(), name.to_owned())]);
            labels.extend(namespace.map(|it| (CONNECT_NAMESPACE_LABEL.to_owned(), it.to_owned())));
            let found = connects_to(&labels, &MessageQueueKey::new("platform", "old"));
            assert_eq!(found, expected, "{labels:?}");
        }
    }
}
