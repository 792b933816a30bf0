//! Identifies MessageQueues and derives object names and labels from them. Other owned objects are
//! named next to their builders in the operator's `message_queue/resources/`.

use std::collections::BTreeMap;
use std::fmt;

use kube::runtime::reflector::ObjectRef;
use kube::{Resource, ResourceExt};

use super::MessageQueueMeta;

/// The operator's field manager for server-side apply, also used for
/// `app.kubernetes.io/managed-by`.
pub const FIELD_MANAGER: &str = "warren-operator";

/// Label for the tool that manages an object. The operator filters its watches on it.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";

/// Label for the MessageQueue that an object belongs to.
///
/// `app.kubernetes.io/instance` isn't safe here. Kubernetes copies selector labels to
/// PersistentVolumeClaims, and Argo CD treats anything with that label as part of the Application
/// of the same name, so it would prune a claim that has no StatefulSet.
pub const QUEUE_LABEL: &str = "warrenmq.dev/messagequeue";

/// Pod label that requests a sidecar for the named MessageQueue. The policies that inject the
/// sidecar are in the Helm chart.
pub const CONNECT_LABEL: &str = "warrenmq.dev/connect";

/// Pod label for the MessageQueue's namespace, for when it doesn't fit in [`CONNECT_LABEL`].
pub const CONNECT_NAMESPACE_LABEL: &str = "warrenmq.dev/connect-namespace";

/// Name of the StatefulSet's volume claim template and the matching pod volume.
pub const DATA_VOLUME: &str = "data";

/// Label for the application name.
pub const NAME_LABEL: &str = "app.kubernetes.io/name";
const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

/// Identifies a MessageQueue by namespace and name.
///
/// Names derived from this key must never change: volumes, DNS and clients depend on them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageQueueKey {
    /// Namespace of the MessageQueue and the objects it owns.
    pub namespace: String,
    /// Name of the MessageQueue.
    pub name: String,
}

impl MessageQueueKey {
    /// Creates a key for the MessageQueue `name` in `namespace`.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Returns the key for a MessageQueue or its metadata.
    pub fn of(queue: &impl Resource) -> Self {
        Self {
            namespace: queue.namespace().unwrap_or_default(),
            name: queue.name_any(),
        }
    }

    /// Converts the key to the reference type used by the controller and its caches.
    pub fn object_ref(&self) -> ObjectRef<MessageQueueMeta> {
        ObjectRef::new(&self.name).within(&self.namespace)
    }

    /// Returns `<name>.<namespace>`, which pods in other namespaces use to refer to the
    /// MessageQueue.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", self.name, self.namespace)
    }

    /// Returns the name of the broker StatefulSet.
    pub fn stateful_set(&self) -> String {
        self.name.clone()
    }

    /// Returns the name of the Service that clients connect to.
    pub fn client_service(&self) -> String {
        self.name.clone()
    }

    /// Returns the name of the headless Service that gives each broker pod a hostname.
    pub fn nodes_service(&self) -> String {
        format!("{}-nodes", self.name)
    }

    /// Returns the pod name that the StatefulSet controller assigns to `ordinal`.
    pub fn pod(&self, ordinal: i32) -> String {
        format!("{}-{ordinal}", self.stateful_set())
    }

    /// Returns the PersistentVolumeClaim name that the StatefulSet controller assigns to `ordinal`.
    pub fn volume_claim(&self, ordinal: i32) -> String {
        format!("{DATA_VOLUME}-{}", self.pod(ordinal))
    }

    /// Returns the client Service's hostname, which resolves from any namespace.
    pub fn client_host(&self) -> String {
        format!("{}.{}.svc", self.client_service(), self.namespace)
    }

    /// Returns the hostname of pod `ordinal`, which resolves even while the pod isn't ready.
    pub fn node_host(&self, ordinal: i32) -> String {
        self.pod_host(&self.pod(ordinal))
    }

    /// Like [`Self::node_host`], but takes a pod name.
    pub fn pod_host(&self, pod: &str) -> String {
        format!("{pod}.{}.{}.svc", self.nodes_service(), self.namespace)
    }

    /// Returns the DNS names that brokers use to reach each other.
    pub fn node_names(&self) -> Vec<String> {
        let nodes = format!("{}.{}.svc", self.nodes_service(), self.namespace);
        vec![nodes.clone(), format!("*.{nodes}")]
    }

    /// Returns every name that clients and the operator use to reach the brokers. `domain` is the
    /// cluster's DNS domain.
    pub fn broker_names(&self, domain: &str) -> Vec<String> {
        let namespace = &self.namespace;
        let clients = self.client_service();
        let nodes = self.nodes_service();
        vec![
            self.client_host(),
            clients.clone(),
            format!("{clients}.{namespace}"),
            format!("{clients}.{namespace}.svc.{domain}"),
            format!("*.{nodes}.{namespace}.svc"),
            format!("*.{nodes}.{namespace}.svc.{domain}"),
            // For `kubectl port-forward`.
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
        ]
    }

    /// Returns the labels that select the broker pods. These must never change, because a
    /// StatefulSet's selector is immutable.
    pub fn selector(&self) -> BTreeMap<String, String> {
        BTreeMap::from([
            (NAME_LABEL.into(), "warren-broker".into()),
            (QUEUE_LABEL.into(), self.name.clone()),
        ])
    }

    /// Returns the labels applied to every object the MessageQueue owns.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.selector();
        labels.insert(COMPONENT_LABEL.into(), "broker".into());
        labels.insert(MANAGED_BY_LABEL.into(), FIELD_MANAGER.into());
        labels
    }
}

impl fmt::Display for MessageQueueKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}
