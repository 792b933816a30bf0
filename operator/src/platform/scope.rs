//! The namespaces that a controller watches.

use k8s_openapi::NamespaceResourceScope;
use kube::{Api, Client, Resource};

/// Namespaces of one controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All namespaces. The operator needs a ClusterRole.
    All,
    /// One namespace. The operator needs a Role in it.
    Namespace(String),
}

impl Scope {
    /// Returns whether the scope contains the namespace.
    pub fn contains(&self, namespace: &str) -> bool {
        match self {
            Self::All => true,
            Self::Namespace(name) => name == namespace,
        }
    }

    /// The API of `K` in these namespaces.
    pub(crate) fn api<K>(&self, client: &Client) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        match self {
            Self::All => Api::all(client.clone()),
            Self::Namespace(namespace) => Api::namespaced(client.clone(), namespace),
        }
    }
}
