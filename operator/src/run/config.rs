//! Settings of `warren-operator run`. Each one is a flag and an environment variable.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use k8s_openapi::api::core::v1::ResourceRequirements;

use crate::message_queue::settings::Settings;
use crate::platform::leader::LeaseName;
use crate::platform::logging::LogFormat;
use crate::scaling::JobRole;
use warren_crds::names::FIELD_MANAGER;

/// Port of health checks and metrics.
const DEFAULT_PORT: u16 = 8080;

/// The kubelet's port, which the firewalls of private clusters already open to the API server.
const WEBHOOK_PORT: u16 = 10250;

/// Broker image of the operator's release.
pub(crate) const DEFAULT_BROKER_IMAGE: &str =
    concat!("warrenmq/broker:", env!("CARGO_PKG_VERSION"));

/// Settings of the operator.
#[derive(Args, Clone, Debug)]
pub struct Config {
    /// Namespaces whose MessageQueues the operator manages, separated by commas. Default: all
    /// namespaces.
    #[arg(
        long,
        env = "WARREN_WATCH_NAMESPACES",
        value_delimiter = ',',
        value_name = "NAMESPACE"
    )]
    pub(crate) watch_namespaces: Vec<String>,

    /// Broker image for MessageQueues without spec.image.
    #[arg(long, env = "WARREN_BROKER_IMAGE", value_name = "IMAGE", default_value = DEFAULT_BROKER_IMAGE)]
    pub broker_image: String,

    /// Secrets with the registry's credentials for this image, separated by commas. Each namespace
    /// with a MessageQueue needs them. Default: none.
    #[arg(
        long,
        env = "WARREN_BROKER_IMAGE_PULL_SECRETS",
        value_delimiter = ',',
        value_name = "SECRET"
    )]
    pub(crate) broker_image_pull_secrets: Vec<String>,

    /// DNS domain of the cluster. Certificates contain it.
    #[arg(
        long,
        env = "WARREN_CLUSTER_DOMAIN",
        value_name = "DOMAIN",
        default_value = "cluster.local"
    )]
    pub(crate) cluster_domain: String,

    /// URL of the page with the alert runbooks. If set, broker alerts get a runbook link.
    #[arg(long, env = "WARREN_RUNBOOK_URL", value_name = "URL")]
    pub(crate) runbook_url: Option<String>,

    /// Namespace of the operator's pods. NetworkPolicies allow connections from it. Default: none,
    /// for an operator outside the cluster.
    #[arg(long, env = "WARREN_NAMESPACE", value_name = "NAMESPACE")]
    pub namespace: Option<String>,

    /// ClusterRoleBinding that allows brokers to use the TokenReview API. The operator manages its
    /// subjects. Default: none, so pods cannot log in with their ServiceAccount.
    #[arg(long, env = "WARREN_TOKEN_REVIEW_BINDING", value_name = "NAME")]
    pub(crate) token_review_binding: Option<String>,

    /// ClusterRole that lets the operator start Jobs. The status tells users to bind it in their namespace.
    #[arg(
        long,
        env = "WARREN_JOB_ROLE",
        value_name = "NAME",
        default_value = "warren-jobs"
    )]
    pub(crate) job_role: String,

    /// ServiceAccount of the operator, to which users bind that role.
    #[arg(
        long,
        env = "WARREN_SERVICE_ACCOUNT",
        value_name = "NAMESPACE:NAME",
        default_value = "warren:warren"
    )]
    pub(crate) service_account: String,

    /// Name of this installation. No other operator in the cluster may have it. Default: the Lease, or else the namespace.
    #[arg(long, env = "WARREN_NAME", value_name = "NAME")]
    pub name: Option<String>,

    /// Lease for leader election among several operators. Default: none, so this operator always
    /// works.
    #[arg(long, env = "WARREN_LEASE", value_name = "NAMESPACE/NAME")]
    pub lease: Option<LeaseName>,

    /// Name of this operator in the Lease and in its webhook certificate, such as the name of its pod. Default: a random name.
    #[arg(long, env = "WARREN_IDENTITY", value_name = "NAME")]
    pub(crate) identity: Option<String>,

    /// Address of the HTTP endpoints /livez, /readyz and /metrics.
    #[arg(long, env = "WARREN_LISTEN", value_name = "ADDRESS", default_value_t = any_address(DEFAULT_PORT))]
    pub(crate) listen: SocketAddr,

    /// MutatingWebhookConfiguration through which the API server asks this operator to add the sidecar to pods.
    /// Default: none, so the operator serves no webhook.
    #[arg(long, env = "WARREN_WEBHOOK", value_name = "NAME")]
    pub(crate) webhook: Option<String>,

    /// Address of the webhook.
    #[arg(long, env = "WARREN_WEBHOOK_LISTEN", value_name = "ADDRESS", default_value_t = any_address(WEBHOOK_PORT))]
    pub(crate) webhook_listen: SocketAddr,

    /// Requests and limits of the sidecars that the webhook adds, as JSON.
    #[arg(long, env = "WARREN_SIDECAR_RESOURCES", value_name = "JSON", default_value = "{}", value_parser = parse_resources)]
    pub(crate) sidecar_resources: ResourceRequirements,

    /// File with a bearer token. Only requests that carry it get the metrics that name tenants. Default: none, so these
    /// metrics are never served.
    #[arg(long, env = "WARREN_METRICS_TOKEN_FILE", value_name = "FILE")]
    pub(crate) metrics_token_file: Option<PathBuf>,

    /// Format of log lines.
    #[arg(long, env = "WARREN_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,

    /// Log level: error, warn, info, debug or trace. Levels can be set per module, as in
    /// `info,warren_operator=debug`.
    #[arg(
        long,
        env = "WARREN_LOG",
        value_name = "FILTER",
        default_value = "info"
    )]
    pub log: String,
}

impl Config {
    /// Name that all pods of this operator share. Another installation has another name.
    fn operator_name(&self) -> String {
        let lease = || self.lease.as_ref().map(LeaseName::to_string);
        let name = self.name.clone();
        name.or_else(lease)
            .or_else(|| self.namespace.clone())
            .unwrap_or_else(|| FIELD_MANAGER.to_owned())
    }

    /// Builds the settings for reconciles. `has_assigned_ids` is true if the cluster assigns user IDs to pods, as OpenShift does.
    pub fn settings(&self, has_assigned_ids: bool) -> Settings {
        Settings {
            broker_image: self.broker_image.clone(),
            broker_image_pull_secrets: self.broker_image_pull_secrets.clone(),
            cluster_domain: self.cluster_domain.clone(),
            operator_namespace: self.namespace.clone(),
            operator_name: self.operator_name(),
            has_assigned_ids,
            uses_ipv6: uses_ipv6(),
            runbook_url: self.runbook_url.clone(),
            job_role: JobRole {
                cluster_role: self.job_role.clone(),
                service_account: self.service_account.clone(),
            },
        }
    }
}

fn parse_resources(json: &str) -> serde_json::Result<ResourceRequirements> {
    serde_json::from_str(json)
}

fn any_address(port: u16) -> SocketAddr {
    if uses_ipv6() {
        // This address also accepts IPv4.
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))
    } else {
        SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))
    }
}

/// Returns whether the cluster of this process has IPv6 Services. Kubernetes gives each pod the
/// address of the API server in this variable.
fn uses_ipv6() -> bool {
    let host = std::env::var("KUBERNETES_SERVICE_HOST").unwrap_or_default();
    host.parse::<Ipv6Addr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::LeaseName;

    #[test]
    fn a_lease_has_a_namespace_and_a_name() {
        let lease = LeaseName {
            namespace: "a".into(),
            name: "b".into(),
        };
        assert_eq!("a/b".parse(), Ok(lease.clone()));
        assert_eq!(lease.to_string(), "a/b");
        for text in ["", "a", "a/", "/b", "a/b/c"] {
            assert!(text.parse::<LeaseName>().is_err(), "{text}");
        }
    }
}
