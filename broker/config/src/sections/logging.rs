//! `[logging]`: log lines on standard error.

use serde::{Deserialize, Serialize};
use warren_platform::logging::{self, LogFormat};

use crate::error::InvalidSettings;

/// Log output on standard error. For the message log on disk, see `[log]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LoggingConfig {
    /// A log level (off, error, warn, info, debug or trace), or per-module directives such as `warn,warren=debug`.
    /// Default: `info`.
    pub filter: String,
    /// Output format: `text` or `json`. Default: `text`.
    pub format: LogFormat,
}

impl Default for LoggingConfig {
    fn default() -> Self {
        Self {
            filter: "info".to_owned(),
            format: LogFormat::default(),
        }
    }
}

impl LoggingConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if let Err(error) = logging::filter(&self.filter) {
            invalid.add("logging.filter", format!("is {error}"));
        }
    }
}
