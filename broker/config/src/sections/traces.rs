//! `[telemetry.traces]`: the collector of traces.

use std::num::NonZeroU32;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use warren_platform::https_client::{PlainHttp, check_url};

use crate::error::InvalidSettings;

/// Telemetry that the broker sends to other servers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryConfig {
    /// Spans of messages that belong to traces. Default: none.
    pub traces: Option<TracesConfig>,
}

/// The collector of traces.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TracesConfig {
    /// URL for OTLP over HTTP, such as `https://collector:4318/v1/traces`.
    pub endpoint: String,
    /// PEM file with the CAs for the collector. Default: those of the system.
    pub ca: Option<PathBuf>,
    /// Allow an endpoint with `http://`. Names of queues and exchanges then cross the network in plain
    /// text. Default: false.
    #[serde(default)]
    pub allow_http: bool,
    /// Follow one of this number of sampled traces. All nodes select the same traces. Default: 1.
    #[serde(default = "one")]
    pub one_in: NonZeroU32,
}

const fn one() -> NonZeroU32 {
    NonZeroU32::MIN
}

impl TracesConfig {
    /// Returns where the broker may send spans without TLS.
    pub fn plain_http(&self) -> PlainHttp {
        if self.allow_http {
            PlainHttp::Allowed
        } else {
            PlainHttp::Forbidden
        }
    }
}

impl TelemetryConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        let Some(traces) = &self.traces else { return };
        if let Err(error) = check_url(&traces.endpoint, traces.plain_http()) {
            invalid.add("telemetry.traces.endpoint", error.to_string());
        }
    }
}
