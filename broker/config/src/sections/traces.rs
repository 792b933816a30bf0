//! `[telemetry.traces]`: OpenTelemetry trace export.

use std::num::NonZeroU32;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use warren_platform::https_client::{PlainHttp, check_url};

use crate::error::InvalidSettings;

/// Telemetry export.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryConfig {
    /// Exports spans for messages that carry a trace context. Default: disabled.
    pub traces: Option<TracesConfig>,
}

/// Where and how to export traces.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TracesConfig {
    /// The collector's OTLP/HTTP URL, such as `https://collector:4318/v1/traces`.
    pub endpoint: String,
    /// PEM file with the CAs to trust when connecting to the collector. Default: the system's CAs.
    pub ca: Option<PathBuf>,
    /// Allows an `http://` endpoint. Queue and exchange names then cross the network unencrypted. Default: false.
    #[serde(default)]
    pub allow_http: bool,
    /// Exports only one in this many sampled traces. All nodes pick the same ones. Default: 1.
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
