//! The broker's configuration. Later layers override earlier ones: defaults, `rabbitmq.conf`, the TOML file,
//! environment variables, flags.
//!
//! Collect the [`Sources`] and call [`Settings::load`], which returns either a validated [`Config`] or every invalid
//! setting with its origin. To add a setting, add a field to a struct in `sections`; its key, variable and flag are
//! derived from it.
//!
//! This crate depends only on `warren-platform`, because the CLI reads the configuration too.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `layers` | merging all sources |
//! | `rabbitmq` | converting RabbitMQ's configuration files |
//! | `sections` | [`Config`], and a struct with defaults and validation for each section |
//! | `error` | invalid settings |
//! | `defaults`, `origin`, `limits` | container defaults; where a value came from; bounds for settings |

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
    RecordName, RestoreConfig, RightsFrom, ShutdownConfig, SignatureAlgorithm, StoredUser,
    TelemetryConfig, TlsConfig, TlsVersion, TracesConfig, WATERMARK_MAX, parse_time,
};
