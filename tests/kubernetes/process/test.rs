//! Runs the operator as a process that reaches a real API server through a proxy. The proxy counts
//! requests and can let them fail. KUBECONFIG selects the cluster.

mod drift;
mod election;
#[path = "../api_server/kubernetes.rs"]
mod kubernetes;
mod operator;
mod proxy;
mod rights;
mod sidecar;
mod stress;
mod token_reviews;

/// Takes the lock for a test that creates or removes kinds of objects, or counts the requests of its operator. Kinds belong to the
/// whole cluster, and each operator looks at new ones.
fn lock_kinds() -> std::fs::File {
    kubernetes::lock("kinds")
}
