//! `[backup]` and `[restore]`: a copy of the log in an object store.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::BackupUrl;
use crate::error::InvalidSettings;

/// Maximum of the periods in seconds: ten years.
const PERIOD_MAX: u64 = 3_650 * 86_400;

/// A continuous backup of messages and definitions.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct BackupConfig {
    /// `s3://bucket/path`, `gs://bucket/path`, `az://container/path` or `file:///path`. Only one cluster can write there.
    pub destination: String,
    /// Directory with a file for each setting of the store, such as `AWS_ACCESS_KEY_ID`. Default: environment variables
    /// with these names, or the identity of the machine.
    pub credentials: Option<PathBuf>,
    /// Seconds within which a confirmed message is in the backup, 1 to 3600. Default: 10.
    #[serde(default = "default_interval")]
    pub interval_seconds: u64,
    /// Each moment of this number of seconds can be restored. Default: 1209600 (14 days).
    #[serde(default = "default_retention")]
    pub retention_seconds: u64,
    /// Seconds between two verifications, which download all objects. Default: no verification.
    pub verify_seconds: Option<u64>,
    /// Seconds between two full backups, which upload the whole log again. Default: 604800 (7 days).
    #[serde(default = "default_full_backup")]
    pub full_backup_seconds: u64,
    /// The action of a new broker that finds a backup at the destination: `wait` or `restore`. Default: `wait`.
    #[serde(default)]
    pub if_exists: IfExists,
}

/// The action of a broker with an empty data directory that finds a backup at its destination. It serves no clients before.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum IfExists {
    /// Waits until an administrator decides.
    #[default]
    Wait,
    /// Restores the latest moment once the writer of the backup is silent, and then continues this backup.
    Restore,
}

/// A backup that fills an empty data directory. It has no effect on a directory with a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct RestoreConfig {
    /// The destination of another broker's backup.
    pub source: String,
    /// As for [`BackupConfig::credentials`].
    pub credentials: Option<PathBuf>,
    /// The moment to restore, in RFC 3339. Default: the latest one.
    pub time: Option<String>,
    /// True to follow the backup without serving clients, until `promotion_token` or `accept_loss` is set. Default: false.
    #[serde(default)]
    pub standby: bool,
    /// The token of the demoted broker. The standby takes over when it has all messages. Default: empty.
    #[serde(default)]
    pub promotion_token: String,
    /// True to let a standby take over without a token, and a restore continue without damaged objects. Default: false.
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
    /// Returns [`Self::time`] in milliseconds since 1970.
    pub fn time_ms(&self) -> Option<u64> {
        parse_time(self.time.as_ref()?).ok()
    }

    /// Returns [`Self::promotion_token`] unless it is empty.
    pub fn token(&self) -> Option<&str> {
        Some(self.promotion_token.as_str()).filter(|token| !token.is_empty())
    }

    /// Returns whether this is a standby without a promotion.
    pub fn is_waiting(&self) -> bool {
        self.standby && self.token().is_none() && !self.accept_loss
    }

    pub(super) fn check(&self, backup: Option<&BackupConfig>, invalid: &mut InvalidSettings) {
        if let Err(reason) = BackupUrl::parse(&self.source) {
            invalid.add("restore.source", reason);
        }
        let source = self.source.trim_end_matches('/');
        if backup.is_some_and(|backup| backup.destination.trim_end_matches('/') == source) {
            let text = "is restore.source, too; a restored broker needs an empty destination";
            invalid.add("backup.destination", text);
        }
        if let Some(time) = &self.time {
            if let Err(reason) = parse_time(time) {
                invalid.add("restore.time", format!("is {time:?}; {reason}"));
            } else if self.standby {
                let text = "must not be set, because a standby follows the latest moment";
                invalid.add("restore.time", text);
            }
        }
        match (self.standby, self.token(), self.accept_loss) {
            (false, Some(_), _) => invalid.add("restore.promotion_token", "needs restore.standby"),
            (true, Some(_), true) => {
                invalid.add("restore.accept_loss", "excludes restore.promotion_token");
            }
            _ => {}
        }
    }
}

/// Parses a time in RFC 3339, and returns it in milliseconds since 1970.
///
/// # Errors
/// The text is no such time. The error describes the format.
pub fn parse_time(text: &str) -> Result<u64, String> {
    let time = OffsetDateTime::parse(text, &Rfc3339).ok();
    time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok())
        .ok_or_else(|| "must be a time with its zone, such as 2026-12-23T09:00:00Z".to_owned())
}
