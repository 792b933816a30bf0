//! `[log]`: the layout of the message log.

use std::fmt;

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
    /// Records to give up because the broker can't replay them. Their messages are removed from the queues, and saved in a file.
    pub quarantine: Vec<RecordName>,
}

/// Identifies a record of the message log. It is written as `<term>:<index>:<checksum>`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct RecordName {
    /// Term of the leader that wrote the record.
    pub term: u64,
    /// Position in the log.
    pub index: u64,
    /// CRC-32C of the payload, written in hexadecimal. It keeps a typo, or a setting left over from another cluster, from
    /// matching a healthy record.
    pub checksum: u32,
}

impl fmt::Display for RecordName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{:08x}", self.term, self.index, self.checksum)
    }
}

impl From<RecordName> for String {
    fn from(name: RecordName) -> Self {
        name.to_string()
    }
}

impl TryFrom<String> for RecordName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let [term, index, checksum] = text.split(':').collect::<Vec<_>>()[..]
            && let (Ok(term), Ok(index)) = (term.parse(), index.parse())
            && let Ok(checksum) = u32::from_str_radix(checksum, 16)
        {
            return Ok(Self {
                term,
                index,
                checksum,
            });
        }
        Err(format!(
            "{text:?} is not a record; copy one such as \"3:1234:9f3a01c2\" from the broker's error message"
        ))
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: None,
            checkpoint_bytes: None,
            check_bytes_per_second: 1 << 20,
            quarantine: Vec::new(),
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
