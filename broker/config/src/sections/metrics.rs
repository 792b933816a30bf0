//! `[metrics]`: access to the metrics.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Metrics settings. To change the address, see `listeners.metrics`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// File with a bearer token that protects detailed metrics. Requests without the token get only totals, with no
    /// virtual host, queue or client names. Re-read for every request. Default: none, so all metrics are public.
    pub token_file: Option<PathBuf>,
    /// Serves the per-object metrics of `/metrics/per-object` at `/metrics` too, like RabbitMQ's
    /// `prometheus.return_per_object_metrics`. Default: false.
    pub per_object: bool,
}
