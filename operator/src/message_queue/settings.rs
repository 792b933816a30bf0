//! Settings of the operator that apply to all MessageQueues.

use crate::scaling::JobRole;

/// Settings that apply to all MessageQueues.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Broker image for MessageQueues without `spec.image`.
    pub broker_image: String,
    /// Secrets with the credentials for [`Self::broker_image`].
    pub broker_image_pull_secrets: Vec<String>,
    /// DNS domain of the cluster.
    pub cluster_domain: String,
    /// Namespace of the operator's pods, if they run in the cluster.
    pub operator_namespace: Option<String>,
    /// Name of the operator, which no other operator in the cluster has.
    pub operator_name: String,
    /// True if the cluster assigns users and groups to pods, as OpenShift does.
    pub has_assigned_ids: bool,
    /// True if Services of the cluster have IPv6 addresses.
    pub uses_ipv6: bool,
    /// URL of the page with the alert runbooks.
    pub runbook_url: Option<String>,
    /// The role that lets the operator start Jobs in a namespace.
    pub job_role: JobRole,
}
