//! `[shutdown]`: graceful shutdown.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;

/// Graceful shutdown settings.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ShutdownConfig {
    /// Time allowed for closing connections and flushing data after SIGTERM or SIGINT, in seconds. Range: 1 to 3600.
    /// Default: 20, which fits within Kubernetes' default grace period of 30.
    pub grace_seconds: u64,
}

impl Default for ShutdownConfig {
    fn default() -> Self {
        Self { grace_seconds: 20 }
    }
}

impl ShutdownConfig {
    /// Returns [`Self::grace_seconds`] as a duration.
    pub fn grace(&self) -> Duration {
        Duration::from_secs(self.grace_seconds)
    }

    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if !(1..=3_600).contains(&self.grace_seconds) {
            let text = format!("is {}; must be from 1 to 3600", self.grace_seconds);
            invalid.add("shutdown.grace_seconds", text);
        }
    }
}
