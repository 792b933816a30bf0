//! `[backup]` and `[restore]`: continuous backup to an object store, and restoring from it.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::BackupUrl;
use crate::error::InvalidSettings;

/// Upper limit for the durations, in seconds (ten years).
const PERIOD_MAX: u64 = 3_650 * 86_400;

/// Continuous backup of messages and definitions, with point-in-time recovery.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BackupConfig {
    /// Where to store the backup: `s3://bucket/path`, `gs://bucket/path`, `az://container/path` or `file:///path`. Each
    /// cluster needs its own destination.
    pub destination: String,
    /// Directory with one file per object store setting, such as `AWS_ACCESS_KEY_ID`. Default: environment variables of
    /// the same names, or the machine's cloud identity.
    pub credentials: Option<PathBuf>,
    /// How soon a confirmed message reaches the backup, in seconds. This is your recovery point objective (RPO). Range:
    /// 1 to 3600. Default: 10.
    #[serde(default = "default_interval")]
    pub interval_seconds: u64,
    /// How far back you can restore, in seconds. Default: 1209600 (14 days).
    #[serde(default = "default_retention")]
    pub retention_seconds: u64,
    /// How often to verify the backup, in seconds. Each verification downloads every object. Default: never.
    pub verify_seconds: Option<u64>,
    /// How often to take a full backup, in seconds. A full backup re-uploads the whole message log, so that later
    /// recovery points don't depend on older objects. Default: 604800 (7 days).
    #[serde(default = "default_full_backup")]
    pub full_backup_seconds: u64,
    /// What a broker with an empty data directory does if the destination already holds a backup: `wait` for you to
    /// decide, or `restore` it automatically. Default: `wait`.
    #[serde(default)]
    pub if_exists: IfExists,
}

/// What a broker with an empty data directory does if its destination already holds a backup. It serves no clients in
/// the meantime.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum IfExists {
    /// Wait for an administrator to decide.
    #[default]
    Wait,
    /// Restore the latest recovery point once the backup's writer is unresponsive, then continue the same backup.
    Restore,
}

/// Restores a backup into an empty data directory. Has no effect if the directory already contains a message log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreConfig {
    /// URL of the backup to restore, which is the other broker's `backup.destination`.
    pub source: String,
    /// Credentials for the source, in the same form as [`BackupConfig::credentials`].
    pub credentials: Option<PathBuf>,
    /// The point in time to restore, in RFC 3339. Default: the latest recovery point.
    pub time: Option<String>,
    /// Runs the broker as a standby, which keeps following the backup and serves no clients until you promote it with
    /// `promotion_token` or `accept_loss`. Default: false.
    #[serde(default)]
    pub standby: bool,
    /// For a switchover, the token from demoting the source broker. The standby takes over once it has every message.
    /// Default: empty.
    #[serde(default)]
    pub promotion_token: String,
    /// For a standby, fails over without a token, which can lose the most recent messages. For a restore, skips corrupt
    /// objects. Default: false.
    #[serde(default)]
    pub accept_loss: bool,
}

const fn default_interval() -> u64 {
    10
}

const fn default_retention() -> u64 {
    14 * 86_400
}

const fn default_full_backup() -> u64 {
    7 * 86_400
}

impl BackupConfig {
    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if let Err(reason) = BackupUrl::parse(&self.destination) {
            invalid.add("backup.destination", reason);
        }
        let periods = [
            (
                "backup.interval_seconds",
                Some(self.interval_seconds),
                3_600,
            ),
            (
                "backup.retention_seconds",
                Some(self.retention_seconds),
                PERIOD_MAX,
            ),
            ("backup.verify_seconds", self.verify_seconds, PERIOD_MAX),
            (
                "backup.full_backup_seconds",
                Some(self.full_backup_seconds),
                PERIOD_MAX,
            ),
        ];
        for (key, seconds, max) in periods {
            if let Some(seconds) = seconds.filter(|seconds| !(1..=max).contains(seconds)) {
                invalid.add(key, format!("is {seconds}; must be from 1 to {max}"));
            }
        }
    }
}

impl RestoreConfig {
    /// Returns [`Self::time`] in Unix milliseconds.
    pub fn time_ms(&self) -> Option<u64> {
        parse_time(self.time.as_ref()?).ok()
    }

    /// Returns [`Self::promotion_token`] unless it is empty.
    pub fn token(&self) -> Option<&str> {
        Some(self.promotion_token.as_str()).filter(|token| !token.is_empty())
    }

    /// Returns whether this is a standby that hasn't been promoted.
    pub fn is_waiting(&self) -> bool {
        self.standby && self.token().is_none() && !self.accept_loss
    }

    pub(super) fn check(&self, backup: Option<&BackupConfig>, invalid: &mut InvalidSettings) {
        if let Err(reason) = BackupUrl::parse(&self.source) {
            invalid.add("restore.source", reason);
        }
        let source = self.source.trim_end_matches('/');
        if backup.is_some_and(|backup| backup.destination.trim_end_matches('/') == source) {
            let text =
                "is the same as restore.source; a restored broker needs an empty destination";
            invalid.add("backup.destination", text);
        }
        if let Some(time) = &self.time {
            if let Err(reason) = parse_time(time) {
                invalid.add("restore.time", format!("is {time:?}; {reason}"));
            } else if self.standby {
                let text =
                    "must not be set, because a standby always follows the latest recovery point";
                invalid.add("restore.time", text);
            }
        }
        match (self.standby, self.token(), self.accept_loss) {
            (false, Some(_), _) => invalid.add("restore.promotion_token", "needs restore.standby"),
            (true, Some(_), true) => {
                invalid.add(
                    "cannot be combined with restore.promotion_token",
                    "excludes restore.promotion_token",
                );
            }
            _ => {}
        }
    }
}

/// Parses an RFC 3339 time into Unix milliseconds.
///
/// # Errors
/// `text` is not a valid time. The error describes the expected format.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok())
        .ok_or_else(|| "must be a time with a time zone, such as 2026-12-23T09:00:00Z".to_owned())
}
