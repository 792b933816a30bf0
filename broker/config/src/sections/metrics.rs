//! `[metrics]`: access to the metrics.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Settings of the metrics. Their address is `listeners.metrics`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct MetricsConfig {
    /// File with a bearer token. Requests without it get only totals, and no names of virtual hosts, queues
    /// or clients. The broker reads the file for each request. Default: none, and all requests get all metrics.
    pub token_file: Option<PathBuf>,
    /// Serve the page `/metrics/per-object` at `/metrics` too, as RabbitMQ's `prometheus.return_per_object_metrics` does.
    /// Default: false.
    pub per_object: bool,
}
