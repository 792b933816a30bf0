//! `[log]`: the layout of the message log.

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;
use crate::limits::is_segment_len;

/// The layout of the message log. The defaults depend on the size of the volume.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// Bytes of a segment, a multiple of 4096 from 12 KiB to 1 GiB. A larger record has its own segment.
    /// Existing segments keep their size. Default: 1/64 of the volume, 1 to 64 MiB.
    pub segment_bytes: Option<u32>,
    /// Bytes written between two checkpoints, at least 4096. The broker writes at least four times the size
    /// of the last checkpoint. Default: 1/16 of the volume, at most 64 MiB.
    pub checkpoint_bytes: Option<u64>,
    /// Bytes of the log that the broker reads each second to find damaged messages, before they are needed.
    /// 0: no check. Default: 1 MiB.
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
