//! [`Config`], and a struct for each of its sections.
//!
//! Each struct derives `Deserialize` with `deny_unknown_fields`, from which `layers::schema` derives its keys,
//! environment variables and flags. Its `check` method validates the values. Settings never hold secrets, only paths to
//! files that do.

mod accept;
mod authentication;
mod backup;
mod backup_url;
mod cluster;
mod compatibility;
mod default_queue_type;
mod default_user;
pub(crate) mod default_variables;
mod limits;
mod listeners;
mod log;
mod logging;
mod management;
mod memory;
mod metrics;
mod shutdown;
mod tls;
mod traces;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;
use crate::limits::{
    CLAIM_TIMEOUT_MILLIS, CONSUMER_TIMEOUT_MILLIS, FRAME_MAX, FRAME_MIN, HEARTBEAT_SECS,
    MESSAGE_BYTES, MESSAGE_BYTES_MAX,
};

pub use accept::{AcceptConfig, Network};
pub use authentication::{
    AuthenticationConfig, IssuerConfig, KubernetesConfig, PasswordMechanism, RightsFrom,
    SignatureAlgorithm,
};
pub use backup::{BackupConfig, IfExists, RestoreConfig, parse_time};
pub use backup_url::{BackupUrl, Provider};
pub use cluster::ClusterConfig;
pub use compatibility::RabbitMqCompatibility;
pub use default_queue_type::DefaultQueueType;
pub use default_user::DefaultUserConfig;
pub use default_variables::{DefaultCredentials, DefaultVariables, FirstUser, StoredUser};
pub use limits::LimitsConfig;
pub(crate) use listeners::CLOSED;
pub use listeners::ListenersConfig;
pub use log::{LogConfig, RecordName};
pub use logging::LoggingConfig;
pub use management::ManagementConfig;
pub use memory::{MemoryConfig, MemoryWatermark, WATERMARK_MAX};
pub use metrics::MetricsConfig;
pub use shutdown::ShutdownConfig;
pub use tls::{CertificateLogin, CipherSuite, ClientCertificates, TlsConfig, TlsVersion};
pub use traces::{TelemetryConfig, TracesConfig};

/// The broker's configuration.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Where the broker stores its data. Created if missing. Default: `warren-data` in the working directory.
    pub data_dir: PathBuf,
    /// Maximum message body size in bytes. Publishing a larger message closes the channel with 406. Range: 1 to
    /// 134217728 (128 MiB). Default: 16777216 (16 MiB), as in RabbitMQ.
    pub max_message_bytes: u64,
    /// Maximum size of a message's headers in bytes. Larger headers close the channel with 406. Range: 4096 to 131072
    /// (the largest frame). Default: 131072.
    pub max_header_bytes: usize,
    /// Heartbeat interval to propose to clients, in seconds. Clients may choose a different one. 0 proposes no
    /// heartbeats. Default: 60, as in RabbitMQ.
    pub heartbeat_seconds: u16,
    /// The RabbitMQ version to emulate for AMQP clients: `3.13` or `4.3`. With 3.13, `basic.nack` counts towards an
    /// explicit delivery limit; with 4.3 it never does. Default: `3.13`.
    pub rabbitmq_compatibility: RabbitMqCompatibility,
    /// SASL mechanisms that AMQP clients may use to send a password or token. Default: `PLAIN` and `AMQPLAIN`.
    pub password_mechanisms: Vec<PasswordMechanism>,
    /// How long a quorum queue consumer has to acknowledge a message, in milliseconds, unless an argument or policy
    /// overrides it. 0 disables the timeout. Default: 1800000 (30 minutes), as in RabbitMQ.
    pub consumer_timeout_ms: u64,
    /// How long a sidecar has to resume after a lost connection or a leader change, in milliseconds. After that, its
    /// unacknowledged messages are redelivered to other consumers. Default: 10000.
    pub claim_timeout_ms: u64,
    /// Queue type for durable queues declared without one. A virtual host's own default takes precedence. Default:
    /// `classic`.
    pub default_queue_type: DefaultQueueType,
    /// A definitions file in RabbitMQ's export format, or a directory of them. On every start, the broker creates any
    /// missing objects and leaves other objects in place. Default: none.
    pub definitions: Option<PathBuf>,
    /// Skips loading the definitions if the files haven't changed since the last load, so that a restart doesn't undo
    /// manual changes to those objects. A cluster always does this. Default: false, as in RabbitMQ.
    pub skip_unchanged_definitions: bool,
    /// Addresses to listen on.
    pub listeners: ListenersConfig,
    /// Rate limits for new connections.
    pub accept: AcceptConfig,
    /// Certificates for the TLS listeners. Default: no TLS.
    pub tls: Option<TlsConfig>,
    /// Storage tuning for the message log.
    pub log: LogConfig,
    /// Management API settings.
    pub management: ManagementConfig,
    /// Access to the metrics.
    pub metrics: MetricsConfig,
    /// Log output on standard error.
    pub logging: LoggingConfig,
    /// The memory limit, and when to block publishers.
    pub memory: MemoryConfig,
    /// Graceful shutdown.
    pub shutdown: ShutdownConfig,
    /// Credentials of the built-in administrator, which has all permissions. Default: `guest` with password `guest`,
    /// until you create the first user.
    pub default_user: Option<DefaultUserConfig>,
    /// The user and virtual host from variables such as `WARREN_DEFAULT_USER`.
    #[serde(skip)]
    pub default_variables: DefaultVariables,
    /// Token authentication and localhost-only users.
    pub authentication: AuthenticationConfig,
    /// Limits on object counts, users and virtual hosts.
    pub limits: LimitsConfig,
    /// Telemetry export.
    pub telemetry: TelemetryConfig,
    /// Clustering. Default: a single node.
    pub cluster: Option<ClusterConfig>,
    /// Continuous backup. Default: disabled.
    pub backup: Option<BackupConfig>,
    /// A backup to restore into an empty data directory, or to follow as a standby. Default: none.
    pub restore: Option<RestoreConfig>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("warren-data"),
            max_message_bytes: MESSAGE_BYTES,
            max_header_bytes: FRAME_MAX as usize,
            heartbeat_seconds: HEARTBEAT_SECS,
            rabbitmq_compatibility: RabbitMqCompatibility::default(),
            password_mechanisms: vec![PasswordMechanism::Plain, PasswordMechanism::Amqplain],
            consumer_timeout_ms: CONSUMER_TIMEOUT_MILLIS,
            claim_timeout_ms: CLAIM_TIMEOUT_MILLIS,
            default_queue_type: DefaultQueueType::default(),
            definitions: None,
            skip_unchanged_definitions: false,
            listeners: ListenersConfig::default(),
            accept: AcceptConfig::default(),
            tls: None,
            log: LogConfig::default(),
            management: ManagementConfig::default(),
            metrics: MetricsConfig::default(),
            logging: LoggingConfig::default(),
            memory: MemoryConfig::default(),
            shutdown: ShutdownConfig::default(),
            default_user: None,
            default_variables: DefaultVariables::default(),
            authentication: AuthenticationConfig::default(),
            limits: LimitsConfig::default(),
            telemetry: TelemetryConfig::default(),
            cluster: None,
            backup: None,
            restore: None,
        }
    }
}

impl Config {
    /// Returns [`Self::consumer_timeout_ms`], or `None` if the timeout is disabled.
    pub fn consumer_timeout(&self) -> Option<u64> {
        (self.consumer_timeout_ms > 0).then_some(self.consumer_timeout_ms)
    }

    /// Reports invalid settings and combinations.
    pub(crate) fn check(&self, invalid: &mut InvalidSettings) {
        let Self {
            data_dir,
            max_message_bytes,
            max_header_bytes,
            heartbeat_seconds: _,
            rabbitmq_compatibility: _,
            password_mechanisms,
            consumer_timeout_ms: _,
            claim_timeout_ms: _,
            default_queue_type: _,
            definitions: _,
            skip_unchanged_definitions: _,
            listeners: _,
            accept,
            tls,
            log,
            management,
            metrics: _,
            logging,
            memory,
            shutdown,
            default_user,
            default_variables,
            authentication,
            limits,
            telemetry,
            cluster,
            backup,
            restore,
        } = self;
        if data_dir.as_os_str().is_empty() {
            invalid.add("data_dir", "must not be empty");
        }
        if !(1..=MESSAGE_BYTES_MAX).contains(max_message_bytes) {
            let text = format!("is {max_message_bytes}; must be from 1 to {MESSAGE_BYTES_MAX}");
            invalid.add("max_message_bytes", text);
        }
        let header_bytes = FRAME_MIN as usize..=FRAME_MAX as usize;
        if !header_bytes.contains(max_header_bytes) {
            let text = format!("is {max_header_bytes}; must be from {FRAME_MIN} to {FRAME_MAX}");
            invalid.add("max_header_bytes", text);
        }
        if password_mechanisms.is_empty() {
            let text = "must not be empty; to accept only certificates, set tls.login_required";
            invalid.add("password_mechanisms", text);
        }
        self.check_listeners(invalid);
        accept.check(invalid);
        if let Some(tls) = tls {
            tls.check(invalid);
        }
        log.check(invalid);
        management.check(invalid);
        logging.check(invalid);
        shutdown.check(invalid);
        default_variables.check(default_user.is_some(), invalid);
        authentication.check(invalid);
        memory.check(invalid);
        limits.check(invalid);
        telemetry.check(invalid);
        if let Some(cluster) = cluster {
            cluster.check(invalid);
        }
        if let Some(backup) = backup {
            backup.check(invalid);
        }
        if let Some(restore) = restore {
            restore.check(backup.as_ref(), invalid);
        }
    }
}
