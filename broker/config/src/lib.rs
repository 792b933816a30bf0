//! The settings of the broker, in layers: defaults < `rabbitmq.conf` < file (TOML) < environment variables < flags.
//!
//! Collect the [`Sources`], and call [`Settings::load`]. It returns a checked [`Config`], or all invalid settings with their
//! origins. A new setting is a field of a struct in `sections`, from which its key, variable and flag follow.
//!
//! This crate imports only `warren-platform`, because the command line reads settings too.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `layers` | the merge of all sources |
//! | `rabbitmq` | the conversion of RabbitMQ's configuration files |
//! | `sections` | [`Config`], and a struct with defaults and checks for each section |
//! | `error` | invalid settings |
//! | `defaults`, `origin`, `limits` | the defaults of a container; the place that a value comes from; bounds of settings |

mod defaults;
mod error;
mod layers;
mod limits;
mod origin;
pub mod rabbitmq;
mod sections;
#[cfg(test)]
mod tests;

pub use defaults::{
    CONTAINER_DATA_DIR, DATA_DIR_POINTER, DEFAULTS_VARIABLE, Defaults, container_data_dirs,
    is_node_name, mount_points,
};
pub use error::{ConfigError, InvalidSettings};
pub use layers::{FILE_VARIABLE, Flag, Settings, Sources, overview};
pub use origin::Origin;
pub use sections::{
    AcceptConfig, AuthenticationConfig, BackupConfig, BackupUrl, CertificateLogin, CipherSuite,
    ClientCertificates, ClusterConfig, Config, DefaultCredentials, DefaultQueueType,
    DefaultUserConfig, DefaultVariables, FirstUser, IfExists, IssuerConfig, KubernetesConfig,
    LimitsConfig, ListenersConfig, LogConfig, LoggingConfig, ManagementConfig, MemoryConfig,
    MemoryWatermark, MetricsConfig, Network, PasswordMechanism, Provider, RabbitMqCompatibility,
    RestoreConfig, RightsFrom, ShutdownConfig, SignatureAlgorithm, StoredUser, TelemetryConfig,
    TlsConfig, TlsVersion, TracesConfig, WATERMARK_MAX, parse_time,
};
