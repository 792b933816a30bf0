//! Prometheus Operator integration (`spec.monitoring`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

/// Prometheus Operator integration, used if it is installed.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Monitoring {
    /// Creates a ServiceMonitor and a PrometheusRule. Default: true.
    #[serde(default = "default_true")]
    pub enabled: bool,

    /// Labels for the ServiceMonitor and PrometheusRule. Set these to match your Prometheus
    /// selectors, such as release: prometheus.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,

    /// Scrape interval, such as 15s. Default: 30s.
    #[serde(default = "default_interval")]
    #[schemars(length(max = 8))]
    #[x_kube(validation = Rule::new("self.matches('^[1-9][0-9]*(s|m)$')").message(
        "monitoring.interval must be a number of seconds or minutes, for example 30s"
    ))]
    pub interval: String,

    /// Scrapes per-queue metrics as well as totals. Per-queue dashboards and alerts need them.
    /// Default: true.
    #[serde(default = "default_true")]
    pub queues: bool,

    /// Creates alerting rules. Default: true.
    #[serde(default = "default_true")]
    pub alerts: bool,
}

impl Default for Monitoring {
    fn default() -> Self {
        Self {
            enabled: true,
            labels: BTreeMap::new(),
            interval: default_interval(),
            queues: true,
            alerts: true,
        }
    }
}

fn default_true() -> bool {
    true
}

fn default_interval() -> String {
    "30s".into()
}
