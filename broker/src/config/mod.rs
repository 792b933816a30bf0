//! Settings of the broker, in layers: defaults < file (TOML) < environment variables < flags.
//!
//! Each section is a struct in its own file and a field of [`Config`]. The struct derives `Deserialize`
//! with `deny_unknown_fields`; `schema` derives keys, variables and flags from it. Its method `check`
//! reports invalid combinations. No setting is a secret: settings name files with secrets.

mod accept;
mod authentication;
mod backup;
mod cluster;
mod default_user;
mod default_variables;
mod defaults;
mod error;
mod files;
mod layers;
mod limits;
mod listeners;
mod log;
mod logging;
mod management;
mod memory;
mod metrics;
mod origin;
pub mod rabbitmq;
mod reload;
mod schema;
mod shutdown;
#[cfg(test)]
mod tests;
mod tls;
mod traces;

use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use warren_core::limits::{
    FRAME_MAX, FRAME_MIN, HEARTBEAT_SECS, MESSAGE_BYTES, MESSAGE_BYTES_MAX, MessageLimits,
};

pub use accept::{AcceptConfig, Network};
pub use authentication::{
    AuthenticationConfig, IssuerConfig, KubernetesConfig, RightsFrom, SignatureAlgorithm,
};
pub use backup::{BackupConfig, RestoreConfig};
pub use cluster::ClusterConfig;
pub use default_user::DefaultUserConfig;
pub use default_variables::{DefaultCredentials, DefaultVariables};
pub use defaults::{CONTAINER_DATA_DIR, DEFAULTS_VARIABLE, container_data_dirs};
pub use error::{ConfigError, InvalidSettings};
pub use layers::{FILE_VARIABLE, Flag, Settings, Sources};
pub use limits::LimitsConfig;
pub use listeners::{ListenersConfig, socket_address};
pub use log::LogConfig;
pub use logging::{LogFormat, LoggingConfig};
pub use management::ManagementConfig;
pub use memory::{MemoryConfig, MemoryWatermark};
pub use metrics::MetricsConfig;
pub use origin::Origin;
pub(crate) use reload::{ConfigWatcher, ReloadedSettings};
pub use shutdown::ShutdownConfig;
pub use tls::{CertificateLogin, ClientCertificates, TlsConfig, TlsVersion};
pub use traces::{TelemetryConfig, TracesConfig};

/// The settings of a broker.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Config {
    /// Data directory. The broker creates it. Default: `warren-data` in the working directory.
    pub data_dir: PathBuf,
    /// Maximum size of a message body in bytes, 1 to 134217728 (128 MiB). A larger message closes its
    /// channel with 406. Default: 16777216 (16 MiB), as in RabbitMQ.
    pub max_message_bytes: u64,
    /// Maximum size of a message's headers in bytes, 4096 to 131072, which is the largest frame. A larger
    /// table closes its connection with 506. Default: 131072.
    pub max_header_bytes: usize,
    /// Heartbeat interval that the broker proposes, in seconds. Clients may choose another one. 0 proposes no
    /// heartbeats. Default: 60, as in RabbitMQ.
    pub heartbeat_seconds: u16,
    /// File with definitions in RabbitMQ's export format, or a directory with such files. At each start, the
    /// broker creates the objects that are missing. Other objects stay. Default: none.
    pub definitions: Option<PathBuf>,
    /// Addresses to listen on.
    pub listeners: ListenersConfig,
    /// Limits for new connections.
    pub accept: AcceptConfig,
    /// Certificates of the TLS listeners. Default: no TLS.
    pub tls: Option<TlsConfig>,
    /// Layout of the message log.
    pub log: LogConfig,
    /// Settings of the management API.
    pub management: ManagementConfig,
    /// Access to the metrics.
    pub metrics: MetricsConfig,
    /// Log lines on standard error.
    pub logging: LoggingConfig,
    /// Memory limit for publishers.
    pub memory: MemoryConfig,
    /// Graceful shutdown.
    pub shutdown: ShutdownConfig,
    /// Files of the node's own user, which has all permissions. Default: the user is `guest` with the
    /// password `guest`, until the first user is created.
    pub default_user: Option<DefaultUserConfig>,
    /// The user and virtual host of variables such as `WARREN_DEFAULT_USER`.
    #[serde(skip)]
    pub default_variables: DefaultVariables,
    /// Token issuers, and users that can only log in from this host.
    pub authentication: AuthenticationConfig,
    /// Numbers of objects, and limits for users and virtual hosts.
    pub limits: LimitsConfig,
    /// Telemetry that the broker sends to other servers.
    pub telemetry: TelemetryConfig,
    /// The other nodes of the cluster. Default: none.
    pub cluster: Option<ClusterConfig>,
    /// The continuous backup. Default: none.
    pub backup: Option<BackupConfig>,
    /// The backup that fills an empty data directory. Default: none.
    pub restore: Option<RestoreConfig>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("warren-data"),
            max_message_bytes: MESSAGE_BYTES,
            max_header_bytes: FRAME_MAX as usize,
            heartbeat_seconds: HEARTBEAT_SECS,
            definitions: None,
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
    /// Returns the maximum sizes of a message.
    pub(crate) fn message_limits(&self) -> MessageLimits {
        MessageLimits {
            body_bytes: self.max_message_bytes,
            header_bytes: self.max_header_bytes,
        }
    }

    /// Reports invalid settings and combinations.
    fn check(&self, invalid: &mut InvalidSettings) {
        let Self {
            data_dir,
            max_message_bytes,
            max_header_bytes,
            heartbeat_seconds: _,
            definitions: _,
            listeners: _,
            accept,
            tls,
            log,
            management,
            metrics: _,
            logging,
            memory: _,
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

/// Returns a line for each setting, with its variable and its default.
pub fn overview() -> String {
    let defaults = toml::Table::try_from(Config::default()).unwrap_or_default();
    let settings = schema::settings::<Config>();
    let lines = settings
        .iter()
        .map(|setting| overview_line(setting, &defaults));
    lines.collect::<Vec<_>>().join("\n")
}

fn overview_line(setting: &schema::Setting, defaults: &toml::Table) -> String {
    let default = layers::find(defaults, &setting.key)
        .map_or_else(String::new, |value| format!("  [default: {value}]"));
    format!("  {}  {}{default}", setting.key, setting.variable())
}
