//! `[log]`: the layout of the message log.

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;
use crate::limits::is_segment_len;

/// Storage tuning for the message log. The defaults scale with the volume size. For log lines, see `[logging]`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// Segment size in bytes: a multiple of 4096 from 12 KiB to 1 GiB. A larger record gets a segment of its own.
    /// Changes apply to new segments only. Default: 1/64 of the volume, between 1 and 64 MiB.
    pub segment_bytes: Option<u32>,
    /// Bytes to write between checkpoints. The broker always waits for at least four times the size of the last
    /// checkpoint. Minimum: 4096. Default: 1/16 of the volume, up to 64 MiB.
    pub checkpoint_bytes: Option<u64>,
    /// Rate of the background scrub, which finds corrupt messages before consumers need them, in bytes per second. 0
    /// disables it. Default: 1 MiB.
    pub check_bytes_per_second: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: None,
            checkpoint_bytes: None,
            check_bytes_per_second: 1 << 20,
        }
    }
}

impl LogConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if let Some(len) = self.segment_bytes
            && !is_segment_len(len)
        {
            let text = format!("is {len}; must be a multiple of 4096 from 12288 to 1073741824");
            invalid.add("log.segment_bytes", text);
        }
        if let Some(len) = self.checkpoint_bytes
            && len < 4_096
        {
            invalid.add(
                "log.checkpoint_bytes",
                format!("is {len}; must be at least 4096"),
            );
        }
    }
}
