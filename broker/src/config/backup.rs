//! `[backup]` and `[restore]`: a copy of the log in an object store.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::InvalidSettings;
use crate::backup::{Location, check_url, parse_time};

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
    #[serde(default = "default_keep")]
    pub keep_seconds: u64,
    /// Seconds between two verifications, which download the latest moment. Default: no verification.
    pub verify_seconds: Option<u64>,
}

/// A backup that fills an empty data directory. It has no effect on a directory with a log.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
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
    /// True to let the standby take over without a token. Default: false.
    #[serde(default)]
    pub accept_loss: bool,
}

const fn default_interval() -> u64 {
    10
}

const fn default_keep() -> u64 {
    14 * 86_400
}

impl BackupConfig {
    /// Returns the place of the backup.
    pub fn location(&self) -> Location {
        Location {
            url: self.destination.clone(),
            credentials: self.credentials.clone(),
        }
    }

    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        if let Err(reason) = check_url(&self.destination) {
            invalid.add("backup.destination", reason);
        }
        let periods = [
            (
                "backup.interval_seconds",
                Some(self.interval_seconds),
                3_600,
            ),
            ("backup.keep_seconds", Some(self.keep_seconds), PERIOD_MAX),
            ("backup.verify_seconds", self.verify_seconds, PERIOD_MAX),
        ];
        for (key, seconds, max) in periods {
            if let Some(seconds) = seconds.filter(|seconds| !(1..=max).contains(seconds)) {
                invalid.add(key, format!("is {seconds}; must be from 1 to {max}"));
            }
        }
    }
}

impl RestoreConfig {
    /// Returns the place of the backup.
    pub fn location(&self) -> Location {
        Location {
            url: self.source.clone(),
            credentials: self.credentials.clone(),
        }
    }

    /// Returns [`Self::time`] in milliseconds since 1970.
    pub(crate) fn time_ms(&self) -> Option<u64> {
        parse_time(self.time.as_ref()?).ok()
    }

    /// Returns [`Self::promotion_token`] unless it is empty.
    pub(crate) fn token(&self) -> Option<&str> {
        Some(self.promotion_token.as_str()).filter(|token| !token.is_empty())
    }

    /// Returns whether this is a standby without a promotion.
    pub(crate) fn is_waiting(&self) -> bool {
        self.standby && self.token().is_none() && !self.accept_loss
    }

    pub(super) fn check(&self, backup: Option<&BackupConfig>, invalid: &mut InvalidSettings) {
        if let Err(reason) = check_url(&self.source) {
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
            (false, _, true) => invalid.add("restore.accept_loss", "needs restore.standby"),
            (true, Some(_), true) => {
                invalid.add("restore.accept_loss", "excludes restore.promotion_token");
            }
            _ => {}
        }
    }
}
