//! References to MessageQueues, and the names and labels that follow from them. The names of the
//! other owned objects are in the files of their kinds, in `message_queue/resources/`.

use std::collections::BTreeMap;
use std::fmt;

use kube::runtime::reflector::ObjectRef;
use kube::{Resource, ResourceExt};

use super::QueueMeta;

/// Field manager of the operator in server-side apply, and the value of
/// `app.kubernetes.io/managed-by`.
pub const FIELD_MANAGER: &str = "warren-operator";

/// Label that names the program that manages an object. The operator's watches select objects by
/// it.
pub const MANAGED_BY_LABEL: &str = "app.kubernetes.io/managed-by";

/// Label with the name of the MessageQueue that an object belongs to.
///
/// `app.kubernetes.io/instance` would not be safe. Kubernetes copies the labels that select pods to
/// their volume claims, and Argo CD takes an object with that label for a part of the Application
/// of that name. It would delete a claim without a StatefulSet.
pub const QUEUE_LABEL: &str = "warrenmq.dev/messagequeue";

/// Label by which a pod gets a sidecar for the MessageQueue that it names. The sidecar's policies are
/// in the chart.
pub const CONNECT_LABEL: &str = "warrenmq.dev/connect";

/// Label of a pod with the namespace of the MessageQueue, if [`CONNECT_LABEL`] has no room for it.
pub const CONNECT_NAMESPACE_LABEL: &str = "warrenmq.dev/connect-namespace";

/// Name of the StatefulSet's volume claim template, and of the volume in its pods.
pub const DATA_VOLUME: &str = "data";

/// Label with the name of the program.
pub const NAME_LABEL: &str = "app.kubernetes.io/name";
const COMPONENT_LABEL: &str = "app.kubernetes.io/component";

/// Namespace and name of a MessageQueue.
///
/// The names that follow from them never change, because volumes, DNS and clients depend on them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueRef {
    /// Namespace of the MessageQueue and all its objects.
    pub namespace: String,
    /// Name of the MessageQueue.
    pub name: String,
}

impl QueueRef {
    /// Reference to the MessageQueue `name` in `namespace`.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    /// Reference to `queue`, which is a MessageQueue or its metadata.
    pub fn of(queue: &impl Resource) -> Self {
        Self {
            namespace: queue.namespace().unwrap_or_default(),
            name: queue.name_any(),
        }
    }

    /// The same reference for the controller and its stores.
    pub fn object_ref(&self) -> ObjectRef<QueueMeta> {
        ObjectRef::new(&self.name).within(&self.namespace)
    }

    /// `<name>.<namespace>`, by which pods of other namespaces name the MessageQueue.
    pub fn qualified_name(&self) -> String {
        format!("{}.{}", self.name, self.namespace)
    }

    /// Name of the StatefulSet of the brokers.
    pub fn stateful_set(&self) -> String {
        self.name.clone()
    }

    /// Name of the Service that clients connect to.
    pub fn client_service(&self) -> String {
        self.name.clone()
    }

    /// Name of the headless Service that gives each broker pod a host name.
    pub fn nodes_service(&self) -> String {
        format!("{}-nodes", self.name)
    }

    /// Name of the pod with `ordinal`. The StatefulSet controller forms it in the same way.
    pub fn pod(&self, ordinal: i32) -> String {
        format!("{}-{ordinal}", self.stateful_set())
    }

    /// Name of the volume claim of the pod with `ordinal`. The StatefulSet controller forms it in
    /// the same way.
    pub fn volume_claim(&self, ordinal: i32) -> String {
        format!("{DATA_VOLUME}-{}", self.pod(ordinal))
    }

    /// Host name of the Service that clients connect to. It is valid in every namespace of the
    /// cluster.
    pub fn client_host(&self) -> String {
        format!("{}.{}.svc", self.client_service(), self.namespace)
    }

    /// Host name of the pod with `ordinal`. It resolves also while the pod is not ready.
    pub fn node_host(&self, ordinal: i32) -> String {
        self.pod_host(&self.pod(ordinal))
    }

    /// Like [`Self::node_host`], for the pod with this name.
    pub fn pod_host(&self, pod: &str) -> String {
        format!("{pod}.{}.{}.svc", self.nodes_service(), self.namespace)
    }

    /// Names under which the brokers of a cluster reach each other.
    pub fn node_names(&self) -> Vec<String> {
        let nodes = format!("{}.{}.svc", self.nodes_service(), self.namespace);
        vec![nodes.clone(), format!("*.{nodes}")]
    }

    /// All names under which clients and the operator reach the brokers. `domain` is the DNS domain
    /// of the cluster.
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

    /// Labels that select the broker pods. They never change: the selector of a StatefulSet is
    /// immutable.
    pub fn selector(&self) -> BTreeMap<String, String> {
        BTreeMap::from([
            (NAME_LABEL.into(), "warren-broker".into()),
            (QUEUE_LABEL.into(), self.name.clone()),
        ])
    }

    /// Labels of every object of the MessageQueue.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.selector();
        labels.insert(COMPONENT_LABEL.into(), "broker".into());
        labels.insert(MANAGED_BY_LABEL.into(), FIELD_MANAGER.into());
        labels
    }
}

impl fmt::Display for QueueRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}
