//! Backup, restore and disaster recovery: `spec.backup`, `spec.restore` and `spec.standbyOf`.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::seconds;
use super::shared::SecretRef;

/// Continuous backup of messages, users and topology to an object store.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Where to store the backup: s3://bucket/path, gs://bucket/path or az://container/path. Give
    /// every MessageQueue its own path, even a restored one.
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^(s3|gs|az)://[-A-Za-z0-9._]+(/[-A-Za-z0-9_][-A-Za-z0-9._]*)*/?$')").message(
        "backup.destination must be s3://bucket/path, gs://bucket/path or az://container/path"
    ))]
    pub destination: String,

    /// Secret in the same namespace with object store settings, such as AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. Default: use the pod's or node's
    /// identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,

    /// How soon a confirmed message reaches the backup (the recovery point objective). Default:
    /// 10s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1s') && duration(self) <= duration('1h')").message(
        "backup.interval must be a time from 1s to 1h, for example 10s"
    ))]
    pub interval: Option<String>,

    /// How far back you can restore to any point in time. Default: 336h (14 days).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1m') && duration(self) <= duration('87600h')").message(
        "backup.retention must be a time from 1m to 87600h, for example 336h"
    ))]
    pub retention: Option<String>,

    /// How often the broker verifies the backup by downloading every object and checking its
    /// checksum. Default: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1m') && duration(self) <= duration('87600h')").message(
        "backup.verifyInterval must be a time from 1m to 87600h, for example 24h"
    ))]
    pub verify_interval: Option<String>,

    /// How often to take a full backup of the message log. Recovery points after a full backup
    /// don't depend on older objects. Default: 168h (7 days).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1m') && duration(self) <= duration('87600h')").message(
        "backup.fullBackupInterval must be a time from 1m to 87600h, for example 168h"
    ))]
    pub full_backup_interval: Option<String>,

    /// What a broker with an empty volume does if the destination already holds a backup, such as
    /// after losing the Kubernetes cluster. Wait serves no clients. Restore waits until the old
    /// broker stops writing, restores the last recovery point and resumes the backup. Default:
    /// Wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "IfExists")]
    pub if_exists: Option<IfExists>,

    /// Set to true to begin a switchover: the broker refuses all clients, completes the backup and
    /// reports status.backup.demotionToken for the standby. Set to false to serve clients again.
    /// Default: no change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demoted: Option<bool>,
}

/// What a new broker does if the destination already holds a backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    /// Serve no clients until an administrator intervenes.
    Wait,
    /// Restore the backup once the old broker stops writing to it.
    Restore,
}

impl Backup {
    /// Returns the configured durations in seconds, keyed by broker setting name.
    pub fn periods(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let periods = [
            ("interval_seconds", &self.interval),
            ("retention_seconds", &self.retention),
            ("verify_seconds", &self.verify_interval),
            ("full_backup_seconds", &self.full_backup_interval),
        ];
        periods
            .into_iter()
            .filter_map(|(name, period)| Some((name, seconds(period.as_ref()?)?)))
    }
}

/// Bootstraps a new MessageQueue from a backup.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// Backup to restore: another MessageQueue's backup.destination.
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^(s3|gs|az)://[-A-Za-z0-9._]+(/[-A-Za-z0-9_][-A-Za-z0-9._]*)*/?$')").message(
        "restore.source must be s3://bucket/path, gs://bucket/path or az://container/path"
    ))]
    pub source: String,

    /// Object store credentials, as in backup.credentialsSecretRef. Read-only access is enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,

    /// Point in time to restore, such as 2026-12-23T09:00:00Z. Default: the last recovery point.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("format" = "date-time"))]
    pub time: Option<String>,

    /// Set to true to skip corrupt backup objects and continue the restore. The broker logs what it
    /// skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept_loss: Option<bool>,
}

/// Runs a new MessageQueue as a standby that follows a backup and serves no clients until promoted.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.promotionToken) || !has(self.acceptLoss) || !self.acceptLoss").message(
    "standbyOf.acceptLoss is for a promotion without a token: remove one of them"
))]
pub struct StandbyOf {
    /// Backup to follow: the primary MessageQueue's backup.destination.
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^(s3|gs|az)://[-A-Za-z0-9._]+(/[-A-Za-z0-9_][-A-Za-z0-9._]*)*/?$')").message(
        "standbyOf.source must be s3://bucket/path, gs://bucket/path or az://container/path"
    ))]
    pub source: String,

    /// Object store credentials, as in backup.credentialsSecretRef. Read-only access is enough.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,

    /// Promotes the standby without message loss (switchover). Copy the value from the primary's
    /// status.backup.demotionToken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = "^[0-9]+-[0-9a-f]+$"))]
    pub promotion_token: Option<String>,

    /// Set to true to promote the standby without a token (failover). Messages published after
    /// status.restore.time are lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept_loss: Option<bool>,
}

impl StandbyOf {
    /// Returns whether promotion has been requested.
    pub fn is_promoted(&self) -> bool {
        self.promotion_token.is_some() || self.accept_loss == Some(true)
    }
}

/// Backup status. Timestamps and size can lag by up to a minute.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// Earliest point in time you can restore to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_recovery_point: Option<String>,

    /// Latest point in time you can restore to. Doesn't advance while the broker is idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_recovery_point: Option<String>,

    /// Total size of the backup in bytes.
    #[serde(default)]
    pub bytes: i64,

    /// When an upload last failed on the current leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,

    /// Why that upload failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure_reason: Option<String>,

    /// Periods between the first and last recovery points that can't be restored because an object
    /// is missing or corrupt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corruption: Option<String>,

    /// When verification last found the latest recovery point intact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<String>,

    /// Token to copy to the standby's standbyOf.promotionToken. Set once a demoted broker has
    /// completed the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demotion_token: Option<String>,
}

/// Where a MessageQueue was restored from, or how far a standby has caught up.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreStatus {
    /// URL of the source backup.
    pub source: String,

    /// The point in time that was restored, or the latest one a standby has downloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,

    /// How the broker took over: Restore, Automatic (backup.ifExists), Switchover (with a token) or
    /// Failover (with acceptLoss). Unset until then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Takeover")]
    pub takeover: Option<Takeover>,

    /// The first corruption skipped by acceptLoss, or recent data loss on the old broker's disk. If
    /// set, messages from before the recovery point may be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub corruption: Option<String>,
}

/// How a broker took over from a backup.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// Restored to a point in time.
    Restore,
    /// Promoted from standby with a token, without message loss.
    Switchover,
    /// Promoted from standby without a token.
    Failover,
    /// Restored automatically from the broker's own backup destination.
    Automatic,
}
