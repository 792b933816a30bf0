//! Watches on owned objects, started once per controller. They trigger reconciles and find the objects to prune.
//!
//! Secrets are polled instead (`secret_polling`), because a watch would need permission to read every Secret. Watches are
//! metadata-only, so a MessageQueue that fails to deserialize breaks only its own reconcile.

pub mod optional_apis;
pub(crate) mod secret_polling;

use std::fmt;

use futures::future::{BoxFuture, try_join_all};
use futures::{FutureExt, Stream, StreamExt};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::DynamicObject;
use kube::core::{ApiResource, PartialObjectMeta};
use kube::runtime::WatchStreamExt;
use kube::runtime::controller::Controller;
use kube::runtime::reflector::store::WriterDropped;
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher::{self, watcher};
use kube::{Api, Client, Resource};
use tokio::sync::watch;

use crate::message_queue::resources::owned::is_controlled_by;
use crate::message_queue::resources::service_account::NO_TOKEN_REVIEWS_LABEL;
use crate::message_queue::resources::{ALL, Objects};
use crate::message_queue::watch::optional_apis::InstalledApis;
use crate::platform::api_server::KubernetesObject;
use crate::platform::scope::Scope;
use warren_crds::MessageQueueMeta;
use warren_crds::names::{FIELD_MANAGER, MANAGED_BY_LABEL};

/// Page size of the initial list. Kept small because each object can take up to 0.5 MB of memory.
const PAGE_SIZE: u32 = 10;

/// Metadata of all owned objects that can be watched.
pub struct Watches {
    kinds: Vec<WatchedKind>,
    /// Installed optional APIs.
    pub(crate) apis: watch::Receiver<InstalledApis>,
}

/// Metadata of the owned objects of one kind.
struct WatchedKind {
    api: ApiResource,
    is_optional: bool,
    store: Box<dyn MetadataStore>,
}

impl Watches {
    /// Watches that know no objects.
    pub fn empty(apis: watch::Receiver<InstalledApis>) -> Self {
        Self {
            kinds: Vec::new(),
            apis,
        }
    }

    /// Starts a watch for each kind of owned objects. `controller` reconciles the owner of each
    /// object that changes.
    pub(crate) fn start(
        client: &Client,
        scope: &Scope,
        apis: watch::Receiver<InstalledApis>,
        controller: Controller<MessageQueueMeta>,
    ) -> (Self, Controller<MessageQueueMeta>) {
        let mut starter = WatchStarter {
            client: client.clone(),
            scope: scope.clone(),
            watches: Self::empty(apis),
            controller,
        };
        for resource in ALL {
            starter = resource.watch(starter);
        }
        (starter.watches, starter.controller)
    }

    /// Waits for the caches to sync, except those of optional APIs.
    ///
    /// # Errors
    /// The controller has ended.
    pub(crate) async fn wait_until_ready(&self) -> Result<(), WriterDropped> {
        let required = self.kinds.iter().filter(|kind| !kind.is_optional);
        try_join_all(required.map(|kind| kind.store.wait_until_ready())).await?;
        Ok(())
    }

    /// Calls `visit` with the metadata of each owned object of kind `K`.
    pub fn for_each<K: KubernetesObject>(&self, mut visit: impl FnMut(&ObjectMeta)) {
        let api = ApiResource::erase::<K>(&());
        for kind in self.kinds.iter().filter(|kind| kind.api == api) {
            kind.store.for_each(&mut visit);
        }
    }

    /// Objects in `namespace` that the MessageQueue with this uid controls and that are not in
    /// `desired`.
    pub(crate) fn leftovers(
        &self,
        owner_uid: &str,
        namespace: &str,
        desired: &Objects,
    ) -> Vec<Leftover> {
        let mut leftovers = Vec::new();
        for kind in &self.kinds {
            if kind.is_optional && !self.apis.borrow().has_api(&kind.api) {
                continue;
            }
            let needed = names_of(&kind.api, desired);
            kind.store.for_each(&mut |object| {
                let is_owned = object.namespace.as_deref() == Some(namespace)
                    && is_controlled_by(object, owner_uid);
                if is_owned && object.deletion_timestamp.is_none() && !needed.contains(&object.name)
                {
                    leftovers.extend(Leftover::new(&kind.api, object));
                }
            });
        }
        leftovers
    }
}

fn names_of(api: &ApiResource, objects: &Objects) -> Vec<Option<String>> {
    ALL.iter()
        .filter(|resource| resource.api() == *api)
        .filter_map(|resource| resource.metadata(objects))
        .map(|metadata| metadata.name.clone())
        .collect()
}

/// An object that its MessageQueue no longer needs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Leftover {
    api: ApiResource,
    /// Name of the object.
    pub(crate) name: String,
    /// Uid of the object.
    pub(crate) uid: String,
}

impl Leftover {
    fn new(api: &ApiResource, object: &ObjectMeta) -> Option<Self> {
        Some(Self {
            api: api.clone(),
            name: object.name.clone()?,
            uid: object.uid.clone()?,
        })
    }

    /// Kind of the object.
    pub(crate) fn kind(&self) -> &str {
        &self.api.kind
    }

    /// API that can delete the object.
    pub(crate) fn api(&self, client: &Client, namespace: &str) -> Api<DynamicObject> {
        Api::namespaced_with(client.clone(), namespace, &self.api)
    }
}

impl fmt::Display for Leftover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind(), self.name)
    }
}

/// Adds watches to a controller, one for each kind.
pub(crate) struct WatchStarter {
    client: Client,
    scope: Scope,
    watches: Watches,
    controller: Controller<MessageQueueMeta>,
}

impl WatchStarter {
    /// Watches the owned objects of kind `K`, unless they are watched already. The watch of an
    /// optional API begins when the cluster has the API.
    pub(crate) fn watch<K: KubernetesObject>(mut self, is_optional: bool) -> Self {
        let api = ApiResource::erase::<K>(&());
        let is_watched = self.watches.kinds.iter().any(|kind| kind.api == api);
        if is_watched || api.kind == Secret::kind(&()) {
            return self;
        }
        let (store, changes) = watch_metadata(self.scope.api(&self.client), owned_objects());
        let mut apis = self.watches.apis.clone();
        let changes = async move {
            if is_optional {
                // The sender lives as long as the controller.
                let _ = apis.wait_for(|apis| apis.has::<K>()).await;
            }
            changes
        };
        self.controller = self
            .controller
            .owns_stream::<PartialObjectMeta<K>>(changes.into_stream().flatten());
        self.watches.kinds.push(WatchedKind {
            api,
            is_optional,
            store: Box::new(store),
        });
        self
    }
}

/// A type-erased reflector store.
trait MetadataStore: Send + Sync {
    fn for_each(&self, visit: &mut dyn FnMut(&ObjectMeta));

    fn wait_until_ready(&self) -> BoxFuture<'_, Result<(), WriterDropped>>;
}

impl<K: KubernetesObject> MetadataStore for Store<PartialObjectMeta<K>> {
    fn for_each(&self, visit: &mut dyn FnMut(&ObjectMeta)) {
        for object in self.state() {
            visit(&object.metadata);
        }
    }

    fn wait_until_ready(&self) -> BoxFuture<'_, Result<(), WriterDropped>> {
        self.wait_until_ready().boxed()
    }
}

/// Watches objects and keeps their metadata in a store. The stream yields each object that was
/// created, changed or deleted.
pub(crate) fn watch_metadata<K>(
    api: Api<PartialObjectMeta<K>>,
    config: watcher::Config,
) -> (
    Store<PartialObjectMeta<K>>,
    impl Stream<Item = Result<PartialObjectMeta<K>, watcher::Error>> + Send,
)
where
    K: KubernetesObject,
{
    let (store, writer) = reflector::store();
    let changes = watcher(api, config)
        .default_backoff()
        .modify(trim)
        .reflect(writer)
        .touched_objects();
    (store, changes)
}

/// Configuration of a watch for all objects.
pub(crate) fn all_objects() -> watcher::Config {
    watcher::Config::default().page_size(PAGE_SIZE)
}

/// Configuration of a watch for the objects that the operator manages.
pub(crate) fn owned_objects() -> watcher::Config {
    all_objects().labels(&format!("{MANAGED_BY_LABEL}={FIELD_MANAGER}"))
}

/// Drops unused metadata, so that anyone with write access to a namespace can't exhaust our memory with annotations.
fn trim<K>(object: &mut PartialObjectMeta<K>) {
    let ObjectMeta {
        name,
        namespace,
        uid,
        mut owner_references,
        deletion_timestamp,
        labels,
        ..
    } = std::mem::take(&mut object.metadata);
    if let Some(owners) = &mut owner_references {
        owners.retain(|owner| owner.controller == Some(true));
        owners.shrink_to_fit();
    }
    let label = labels.and_then(|mut labels| labels.remove_entry(NO_TOKEN_REVIEWS_LABEL));
    object.metadata = ObjectMeta {
        labels: label.map(|label| [label].into()),
        name,
        namespace,
        uid,
        owner_references,
        deletion_timestamp,
        ..ObjectMeta::default()
    };
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Service;
    use serde_json::json;

    fn owner(name: &str, controller: bool) -> serde_json::Value {
        json!({"apiVersion": "v1", "kind": "X", "name": name, "uid": name, "controller": controller})
    }

    #[test]
    fn a_watch_keeps_only_the_metadata_that_the_operator_uses() {
        let kept = json!({
            "name": "hello", "namespace": "default", "uid": "u", "deletionTimestamp": "2026-01-01T00:00:00Z", "ownerReferences": [owner("a", true)],
        });
        let mut whole = kept.clone();
        whole["ownerReferences"] = json!([owner("a", true), owner("b", false)]);
        whole["annotations"] = json!({"long": "x".repeat(1 << 18)});
        whole["labels"] = json!({"a": "b"});
        whole["finalizers"] = json!(["x"]);
        whole["managedFields"] = json!([{"manager": "x"}]);
        let mut object: PartialObjectMeta<Service> =
            serde_json::from_value(json!({"metadata": whole})).unwrap();
        trim(&mut object);
        assert_eq!(serde_json::to_value(object.metadata).unwrap(), kept);
    }
}
