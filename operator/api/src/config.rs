//! Broker settings (`spec.config`). Fields mirror the broker's configuration file, in camelCase.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::issuer::ConfigMapKey;

/// Broker settings, described in docs/reference/configuration.md. Changing them restarts the broker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BrokerConfig {
    /// Maximum message body size in bytes. Default: 16777216 (16 MiB).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 134_217_728))]
    pub max_message_bytes: Option<i64>,

    /// Maximum size of a message's headers in bytes. Default: 131072 (128 KiB), the maximum frame
    /// size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 4_096, max = 131_072))]
    pub max_header_bytes: Option<i64>,

    /// Heartbeat interval proposed to clients, in seconds. 0 proposes no heartbeats. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 65_535))]
    pub heartbeat_seconds: Option<i64>,

    /// RabbitMQ version presented to AMQP clients. With "3.13", `basic.nack` counts towards an
    /// explicit delivery limit; with "4.3", it never does. Default: "3.13".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rabbitmq_compatibility: Option<RabbitMqCompatibility>,

    /// Rate limits and PROXY protocol for new connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept: Option<AcceptConfig>,

    /// Replication and leader election, for multiple replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterConfig>,

    /// Default limits for users and virtual hosts, and caps on object counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<LimitsConfig>,

    /// On-disk layout of the message log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogConfig>,

    /// Log level and format.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logging: Option<LoggingConfig>,

    /// Management API settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub management: Option<ManagementConfig>,

    /// Memory alarm settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryConfig>,

    /// Graceful shutdown settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<ShutdownConfig>,

    /// OpenTelemetry settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub telemetry: Option<TelemetryConfig>,

    /// TLS versions and client certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsConfig>,
}

/// Rate limits and PROXY protocol for new connections.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AcceptConfig {
    /// Maximum new connections per second on each port. Default: 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub per_second: Option<i64>,

    /// Maximum new connections per second from one IP address. Default: 150.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub per_second_and_source: Option<i64>,

    /// CIDR ranges exempt from the per-address limit, such as 10.0.0.0/8. Default: loopback
    /// addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(network, isCIDR(network))").message(
        "config.accept.unlimitedSources must be networks, for example 10.0.0.0/8"
    ))]
    pub unlimited_sources: Option<Vec<String>>,

    /// CIDR ranges of load balancers that use the PROXY protocol, such as 10.1.0.0/24. AMQP
    /// connections from these ranges must send a PROXY header. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(network, isCIDR(network))").message(
        "config.accept.proxySources must be networks, for example 10.1.0.0/24"
    ))]
    pub proxy_sources: Option<Vec<String>>,
}

/// Replication and leader election, for multiple replicas.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterConfig {
    /// Compresses replication traffic, trading CPU time for less cross-zone traffic. Default:
    /// false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<bool>,

    /// Seconds to wait for an unresponsive leader before electing a new one. Clients stay connected
    /// through shorter stalls. The minimum is 1, because an isolated leader can keep serving
    /// clients that long. Default: 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 30))]
    pub election_timeout_seconds: Option<i32>,

    /// If a broker restarts while another one is down, elect no leader until all brokers are back or you recover the cluster.
    /// This prevents message loss from a volume that has silently reverted to an older state, at the cost of availability.
    /// Default: false, which continues with a majority after 15 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_all_nodes: Option<bool>,
}

/// Default limits for users and virtual hosts, and caps on object counts.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LimitsConfig {
    /// Maximum connections per user. Default: 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub user_connections: Option<i64>,

    /// Maximum channels per user. Default: 100000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10_000_000))]
    pub user_channels: Option<i64>,

    /// Maximum connections per virtual host. Default: 50000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub vhost_connections: Option<i64>,

    /// Maximum bytes per second a user can send across all connections. Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 65_536, max = 1_000_000_000_000_i64))]
    pub user_bytes_per_second: Option<i64>,

    /// Maximum number of users. Default: 100000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub users: Option<i64>,

    /// Maximum permissions and topic permissions across all users. Default: 200000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub permissions: Option<i64>,

    /// Maximum number of virtual hosts. Default: 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhosts: Option<i64>,

    /// Maximum queues per virtual host. Default: 200000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_queues: Option<i64>,

    /// Maximum exchanges per virtual host. Default: 50000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_exchanges: Option<i64>,

    /// Maximum bindings per virtual host. Default: 1000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_bindings: Option<i64>,

    /// Maximum policies per virtual host. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_policies: Option<i64>,

    /// Maximum bindings per exchange, or per binding key on a direct exchange. Default: 50000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub exchange_bindings: Option<i64>,

    /// Memory budget in bytes for all exchanges, queues and bindings, as estimated by the broker.
    /// Default: a quarter of the broker's memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_048_576, max = 1_000_000_000_000_i64))]
    pub topology_bytes: Option<i64>,
}

/// On-disk layout of the message log.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LogConfig {
    /// Segment size in bytes, a multiple of 4096. Default: 1/64 of the volume, between 1 and 64
    /// MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 12_288, max = 1_073_741_824))]
    #[x_kube(validation = Rule::new("self % 4096 == 0").message(
        "config.log.segmentBytes must be a multiple of 4096"
    ))]
    pub segment_bytes: Option<i64>,

    /// Bytes written between checkpoints. Default: 1/16 of the volume, up to 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 4_096, max = 1_000_000_000_000_i64))]
    pub checkpoint_bytes: Option<i64>,

    /// Records to give up because the brokers can't replay them, such as `3:1234:9f3a01c2`. This removes
    /// their messages from the queues, so set it only when a broker's error message tells you to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 100),
        inner(
            length(max = 48),
            regex(pattern = "^[0-9]{1,19}:[0-9]{1,19}:[0-9a-f]{8}$")
        )
    )]
    pub quarantine: Vec<String>,
}

/// Log level and format.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LoggingConfig {
    /// Log level: off, error, warn, info, debug or trace. You can set levels per module, as in
    /// `warn,warren=debug`. Default: info.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^([a-z_][a-z0-9_:]*=)?(off|error|warn|info|debug|trace)(,([a-z_][a-z0-9_:]*=)?(off|error|warn|info|debug|trace))*$')").message(
        "config.logging.filter must be a level, or levels of modules, for example warn,warren=debug"
    ))]
    pub filter: Option<String>,

    /// Log format: Text or JSON. Default: Text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "LogFormat")]
    pub format: Option<LogFormat>,
}

/// Log output format.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    #[serde(rename = "JSON")]
    Json,
}

impl LogFormat {
    /// Returns the value used in the broker's configuration file.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// Management API settings.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ManagementConfig {
    /// Maximum requests per second per user. Leave some headroom for the operator. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 50, max = 1_000_000))]
    pub requests_per_second: Option<i64>,

    /// Path prefix for serving the management UI and API behind an Ingress, such as /rabbitmq.
    /// Unprefixed paths keep working. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^(/[A-Za-z0-9][A-Za-z0-9._~-]*)+$') && !(self in ['/api', '/page'])").message(
        "config.management.pathPrefix must be a path such as /rabbitmq, and not /api or /page"
    ))]
    pub path_prefix: Option<String>,

    /// Origins allowed to call the API from a browser (CORS), such as `https://admin.example.com`,
    /// or `*` for any. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors_origins: Option<Vec<String>>,
}

/// Memory alarm settings.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MemoryConfig {
    /// Memory usage at which publishers are blocked, as a fraction of the memory limit (0.001 to
    /// 0.8) or in bytes. Default: 0.6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 0.001 && self <= 0.8 || self >= 16777216.0").message(
        "config.memory.highWatermark must be a part of the memory limit from 0.001 to 0.8, or at least 16777216 bytes"
    ))]
    pub high_watermark: Option<f64>,
}

/// Graceful shutdown settings.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ShutdownConfig {
    /// Seconds the broker gets to close connections and flush data on shutdown. Default: 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3_600))]
    pub grace_seconds: Option<i64>,
}

/// OpenTelemetry settings.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TelemetryConfig {
    /// Exports message traces. Default: disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<TracesConfig>,
}

/// Message tracing settings.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.endpoint.startsWith('https://') || has(self.allowHttp) && self.allowHttp").message(
    "config.telemetry.traces.endpoint must begin with https://, unless allowHttp is true"
))]
pub struct TracesConfig {
    /// Collector URL. Traces are sent as OTLP/HTTP with protobuf.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new("self.matches('^https?://[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?(/[-A-Za-z0-9._~%!$&*+,;=:@/]*)?$')").message(
        "config.telemetry.traces.endpoint must be a URL, for example https://collector.example.com:4318/v1/traces"
    ))]
    pub endpoint: String,

    /// ConfigMap with a CA bundle for verifying the collector. Default: the CAs in the broker
    /// image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map_ref: Option<ConfigMapKey>,

    /// Allows an http:// endpoint, which sends queue and exchange names unencrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_http: Option<bool>,

    /// Records only one in this many sampled traces. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub one_in: Option<i64>,
}

/// TLS versions and client certificates.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.caConfigMapRef) == (has(self.clientCertificates) && self.clientCertificates != 'None')").message(
    "config.tls: clientCertificates Optional or Required needs caConfigMapRef, and only then"
))]
#[x_kube(validation = Rule::new("has(self.caConfigMapRef) || !has(self.loginFrom) && !has(self.crlConfigMapRef)").message(
    "config.tls: loginFrom and crlConfigMapRef need caConfigMapRef"
))]
pub struct TlsConfig {
    /// Minimum TLS version: 1.2 or 1.3. Default: 1.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_version: Option<TlsVersion>,

    /// Whether AMQP clients must present a certificate: None, Optional or Required. Default: None.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ClientCertificates")]
    pub client_certificates: Option<ClientCertificates>,

    /// ConfigMap with a CA bundle for verifying client certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map_ref: Option<ConfigMapKey>,

    /// ConfigMap with certificate revocation lists, one per CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crl_config_map_ref: Option<ConfigMapKey>,

    /// Client certificate field to use as the username: SubjectAltNameURI, SubjectAltNameDNS,
    /// SubjectAltNameEmail, CommonName or DistinguishedName. Default: certificate login is
    /// disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "LoginFrom")]
    pub login_from: Option<LoginFrom>,
}

/// A RabbitMQ version to emulate.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RabbitMqCompatibility {
    /// Recommended for Celery.
    #[serde(rename = "3.13")]
    V3_13,
    /// For clients that require 4.3 to enable features such as delayed retries.
    #[serde(rename = "4.3")]
    V4_3,
}

/// A TLS protocol version.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2 (RFC 5246).
    #[serde(rename = "1.2")]
    Tls12,
    /// TLS 1.3 (RFC 8446).
    #[serde(rename = "1.3")]
    Tls13,
}

/// Whether clients must present a certificate.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// Don't request a certificate.
    None,
    /// Verify the certificate if the client presents one.
    Optional,
    /// Reject clients without a certificate.
    Required,
}

impl ClientCertificates {
    /// Returns the value used in the broker's configuration file.
    pub fn setting(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

/// The client certificate field to use as the username.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFrom {
    /// The first URI subject alternative name.
    #[serde(rename = "SubjectAltNameURI")]
    SanUri,
    /// The first DNS subject alternative name.
    #[serde(rename = "SubjectAltNameDNS")]
    SanDns,
    /// The first email subject alternative name.
    #[serde(rename = "SubjectAltNameEmail")]
    SanEmail,
    /// The subject's common name.
    CommonName,
    /// The subject's full distinguished name.
    DistinguishedName,
}

impl LoginFrom {
    /// Returns the value used in the broker's configuration file.
    pub fn setting(self) -> &'static str {
        match self {
            Self::SanUri => "san_uri",
            Self::SanDns => "san_dns",
            Self::SanEmail => "san_email",
            Self::CommonName => "common_name",
            Self::DistinguishedName => "distinguished_name",
        }
    }
}
