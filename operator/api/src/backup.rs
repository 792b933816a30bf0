//! `spec.backup`, `spec.restore` and `spec.standbyOf`: a copy of all messages in an object store.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::duration::seconds;
use super::{MessageQueueSpec, SecretRef};

/// A continuous backup of messages, users and topology in an object store.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// s3://bucket/path, gs://bucket/path or az://container/path. Each MessageQueue needs its own path,
    /// also a restored one.
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^(s3|gs|az)://[-A-Za-z0-9._]+(/[-A-Za-z0-9_][-A-Za-z0-9._]*)*/?$')").message(
        "backup.destination must be s3://bucket/path, gs://bucket/path or az://container/path"
    ))]
    pub destination: String,

    /// Secret in the same namespace with the settings of the store, such as AWS_ACCESS_KEY_ID,
    /// AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. Default: the identity of the pod or its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,

    /// Time within which a confirmed message is in the backup. Default: 10s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1s') && duration(self) <= duration('1h')").message(
        "backup.interval must be a time from 1s to 1h, for example 10s"
    ))]
    pub interval: Option<String>,

    /// Each moment of this period can be restored. Default: 336h (14 days).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1m') && duration(self) <= duration('87600h')").message(
        "backup.keep must be a time from 1m to 87600h, for example 336h"
    ))]
    pub keep: Option<String>,

    /// Time between two verifications, in which the broker downloads all objects and checks
    /// their checksums. Default: no verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1m') && duration(self) <= duration('87600h')").message(
        "backup.verifyInterval must be a time from 1m to 87600h, for example 24h"
    ))]
    pub verify_interval: Option<String>,

    /// Time between two full copies, in which the broker uploads its whole log again. Later moments need
    /// none of the earlier objects. Default: 168h (7 days).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1m') && duration(self) <= duration('87600h')").message(
        "backup.fullCopyInterval must be a time from 1m to 87600h, for example 168h"
    ))]
    pub full_copy_interval: Option<String>,

    /// Action of a broker with an empty volume that finds a backup at the destination, for example after
    /// the loss of the Kubernetes cluster. Wait: it serves no clients. Restore: it restores the latest
    /// moment once the writer of that backup is silent, and continues the backup. Default: Wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "IfExists")]
    pub if_exists: Option<IfExists>,

    /// true: the broker refuses all clients, completes its backup, and reports
    /// status.backup.demotionToken for a standby. false: it serves clients again. Default: no change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demoted: Option<bool>,
}

/// Action of a new broker that finds a backup at its destination.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum IfExists {
    /// The broker serves no clients until an administrator decides.
    Wait,
    /// The broker restores the backup once its writer is silent.
    Restore,
}

impl Backup {
    /// Returns the periods in seconds, by their names in the broker's configuration.
    pub fn periods(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let periods = [
            ("interval_seconds", &self.interval),
            ("keep_seconds", &self.keep),
            ("verify_seconds", &self.verify_interval),
            ("full_copy_seconds", &self.full_copy_interval),
        ];
        periods
            .into_iter()
            .filter_map(|(name, period)| Some((name, seconds(period.as_ref()?)?)))
    }
}

/// The backup with which a new MessageQueue begins.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct Restore {
    /// The backup.destination of another MessageQueue.
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^(s3|gs|az)://[-A-Za-z0-9._]+(/[-A-Za-z0-9_][-A-Za-z0-9._]*)*/?$')").message(
        "restore.source must be s3://bucket/path, gs://bucket/path or az://container/path"
    ))]
    pub source: String,

    /// As backup.credentialsSecretRef. Read access is sufficient.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,

    /// The moment to restore, such as 2026-12-23T09:00:00Z. Default: the latest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("format" = "date-time"))]
    pub time: Option<String>,

    /// true: the restore continues without damaged objects of the backup. The broker's log lists them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept_loss: Option<bool>,
}

/// The backup that a new MessageQueue follows. It serves no clients until its promotion.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.promotionToken) || !has(self.acceptLoss) || !self.acceptLoss").message(
    "standbyOf.acceptLoss is for a promotion without a token: remove one of them"
))]
pub struct StandbyOf {
    /// The backup.destination of another MessageQueue.
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^(s3|gs|az)://[-A-Za-z0-9._]+(/[-A-Za-z0-9_][-A-Za-z0-9._]*)*/?$')").message(
        "standbyOf.source must be s3://bucket/path, gs://bucket/path or az://container/path"
    ))]
    pub source: String,

    /// As backup.credentialsSecretRef. Read access is sufficient.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<SecretRef>,

    /// The status.backup.demotionToken of the other MessageQueue. The standby takes over with all
    /// messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), regex(pattern = "^[0-9]+-[0-9a-f]+$"))]
    pub promotion_token: Option<String>,

    /// true: the standby takes over without a token. Messages after status.restore.time are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept_loss: Option<bool>,
}

impl StandbyOf {
    /// Returns whether the standby should take over.
    pub fn is_promoted(&self) -> bool {
        self.promotion_token.is_some() || self.accept_loss == Some(true)
    }
}

impl MessageQueueSpec {
    /// Returns the backup with which the broker begins.
    pub fn restore_source(&self) -> Option<&str> {
        match (&self.standby_of, &self.restore) {
            (Some(standby), _) => Some(&standby.source),
            (None, restore) => Some(&restore.as_ref()?.source),
        }
    }
}

/// State of `spec.backup`. Times and the size are up to a minute old.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    /// Earliest moment that can be restored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earliest: Option<String>,

    /// Latest moment that can be restored. It does not change while the broker is idle.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest: Option<String>,

    /// Size of all objects in bytes.
    #[serde(default)]
    pub bytes: i64,

    /// Time of the last failed upload of the current leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,

    /// Reason of this failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure_reason: Option<String>,

    /// Moments between earliest and latest that cannot be restored, because an object is missing or damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,

    /// Time of the last verification that found the latest moment intact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_verified: Option<String>,

    /// The value for standbyOf.promotionToken, when a demoted broker has completed its backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demotion_token: Option<String>,
}

/// Origin of a restored MessageQueue, or progress of a standby.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreStatus {
    /// The backup.
    pub source: String,

    /// The restored moment, or the latest one that a standby has downloaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,

    /// Kind of the start: Restore, Automatic (backup.ifExists), Planned (with a token) or Forced (with
    /// acceptLoss). Absent before that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Takeover")]
    pub takeover: Option<Takeover>,

    /// The first damage that acceptLoss has skipped, or a recent loss on the old broker's disk. Messages from before the restored moment may be missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
}

/// Kind of the start from a backup. The aliases are the names in the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// The broker has restored a moment of the backup.
    #[serde(alias = "restore")]
    Restore,
    /// A standby has taken over with a token, and has all messages.
    #[serde(alias = "planned")]
    Planned,
    /// A standby has taken over without a token.
    #[serde(alias = "forced")]
    Forced,
    /// A new broker has restored the backup at its own destination.
    #[serde(alias = "automatic")]
    Automatic,
}
