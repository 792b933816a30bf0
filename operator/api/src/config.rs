//! `spec.config`: settings of the broker. They are those of its configuration file, in camel case.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::issuer::ConfigMapKey;

/// Settings of the broker. docs/configuration.md describes them. A change restarts the broker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BrokerConfig {
    /// Largest message body in bytes. Default: 16777216 (16 MiB).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 134_217_728))]
    pub max_message_bytes: Option<i64>,

    /// Largest message headers in bytes. Default: 131072 (128 KiB), the largest frame.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 4_096, max = 131_072))]
    pub max_header_bytes: Option<i64>,

    /// Heartbeat interval that the broker proposes to clients, in seconds. 0 proposes no heartbeats.
    /// Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 65_535))]
    pub heartbeat_seconds: Option<i64>,

    /// The RabbitMQ release that AMQP clients see. With "3.13", `basic.nack` counts towards an explicit delivery limit; with
    /// "4.3", it never does. Default: "3.13".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rabbitmq_compatibility: Option<RabbitMqCompatibility>,

    /// Limits for new connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accept: Option<AcceptConfig>,

    /// Connections between the brokers of a MessageQueue with several replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterConfig>,

    /// Limits for users and virtual hosts without a limit of their own, and numbers of objects.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<LimitsConfig>,

    /// Layout of the message log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<LogConfig>,

    /// Log lines of the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logging: Option<LoggingConfig>,

    /// Management API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub management: Option<ManagementConfig>,

    /// Memory alarm.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryConfig>,

    /// Shutdown of the broker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<ShutdownConfig>,

    /// Traces for OpenTelemetry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub telemetry: Option<TelemetryConfig>,

    /// TLS versions and client certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsConfig>,
}

/// Limits for new connections.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct AcceptConfig {
    /// New connections per second on a port. Default: 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub per_second: Option<i64>,

    /// New connections per second from one address. Default: 150.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub per_second_and_source: Option<i64>,

    /// Networks without the limit per address, for example 10.0.0.0/8. Default: loopback addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(network, isCIDR(network))").message(
        "config.accept.unlimitedSources must be networks, for example 10.0.0.0/8"
    ))]
    pub unlimited_sources: Option<Vec<String>>,

    /// Networks of load balancers that use the PROXY protocol, for example 10.1.0.0/24. AMQP
    /// connections from these networks must begin with its header. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 64), inner(length(max = 64)))]
    #[x_kube(validation = Rule::new("self.all(network, isCIDR(network))").message(
        "config.accept.proxySources must be networks, for example 10.1.0.0/24"
    ))]
    pub proxy_sources: Option<Vec<String>>,
}

/// Connections between the brokers of a MessageQueue with several replicas.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterConfig {
    /// True to compress the records that brokers copy. This saves traffic between zones, and needs CPU time.
    /// Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compression: Option<bool>,

    /// Seconds for which the brokers wait for a silent leader before they elect another one. Clients keep their connections
    /// during a shorter stall. At least 1, because a silent leader can serve clients for that long. Default: 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 30))]
    pub election_timeout_seconds: Option<i32>,

    /// If a broker restarts while another one is down, elect no leader until all brokers are back or you recover the cluster.
    /// This prevents message loss from a volume that has silently reverted to an older state, at the cost of availability.
    /// Default: false, which continues with a majority after 15 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_for_all_nodes: Option<bool>,
}

/// Limits for users and virtual hosts without a limit of their own, and numbers of objects.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LimitsConfig {
    /// Connections of one user. Default: 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub user_connections: Option<i64>,

    /// Channels of one user. Default: 100000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 10_000_000))]
    pub user_channels: Option<i64>,

    /// Connections to one virtual host. Default: 50000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub vhost_connections: Option<i64>,

    /// Bytes per second that all connections of one user may send. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 65_536, max = 1_000_000_000_000_i64))]
    pub user_bytes_per_second: Option<i64>,

    /// Maximum number of users. Default: 100000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub users: Option<i64>,

    /// Maximum number of permissions and topic permissions of all users. Default: 200000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub permissions: Option<i64>,

    /// Maximum number of virtual hosts. Default: 10000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhosts: Option<i64>,

    /// Maximum number of queues in one virtual host. Default: 200000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_queues: Option<i64>,

    /// Maximum number of exchanges in one virtual host. Default: 50000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_exchanges: Option<i64>,

    /// Maximum number of bindings in one virtual host. Default: 1000000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_bindings: Option<i64>,

    /// Maximum number of policies in one virtual host. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub vhost_policies: Option<i64>,

    /// Maximum number of bindings of one exchange. At a direct exchange, it applies to each binding
    /// key. Default: 50000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 100_000_000))]
    pub exchange_bindings: Option<i64>,

    /// Maximum memory for all exchanges, queues and bindings in bytes, as estimated by the broker.
    /// Default: a quarter of the broker's memory limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1_048_576, max = 1_000_000_000_000_i64))]
    pub topology_bytes: Option<i64>,
}

/// Layout of the message log.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LogConfig {
    /// Bytes of a segment, a multiple of 4096. Default: 1/64 of the volume, 1 to 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 12_288, max = 1_073_741_824))]
    #[x_kube(validation = Rule::new("self % 4096 == 0").message(
        "config.log.segmentBytes must be a multiple of 4096"
    ))]
    pub segment_bytes: Option<i64>,

    /// Bytes written between two checkpoints. Default: 1/16 of the volume, at most 64 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 4_096, max = 1_000_000_000_000_i64))]
    pub checkpoint_bytes: Option<i64>,
}

/// Log lines of the broker.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct LoggingConfig {
    /// Log level: off, error, warn, info, debug or trace, also per module, as in
    /// `warn,warren=debug`. Default: info.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^([a-z_][a-z0-9_:]*=)?(off|error|warn|info|debug|trace)(,([a-z_][a-z0-9_:]*=)?(off|error|warn|info|debug|trace))*$')").message(
        "config.logging.filter must be a level, or levels of modules, for example warn,warren=debug"
    ))]
    pub filter: Option<String>,

    /// Format of log lines: Text or JSON. Default: Text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "LogFormat")]
    pub format: Option<LogFormat>,
}

/// Format of log lines.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Plain text.
    Text,
    /// One JSON object per line.
    #[serde(rename = "JSON")]
    Json,
}

impl LogFormat {
    /// Value in the configuration file.
    pub fn setting(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Json => "json",
        }
    }
}

/// Management API.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ManagementConfig {
    /// Requests per second of one user. The operator needs a few of them. Default: 1000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 50, max = 1_000_000))]
    pub requests_per_second: Option<i64>,

    /// Path prefix of the API and the management UI behind an Ingress, for example /rabbitmq. Paths without
    /// the prefix still work.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^(/[A-Za-z0-9][A-Za-z0-9._~-]*)+$') && !(self in ['/api', '/page'])").message(
        "config.management.pathPrefix must be a path such as /rabbitmq, and not /api or /page"
    ))]
    pub path_prefix: Option<String>,

    /// Websites whose scripts may call the API (CORS), for example `https://admin.example.com`, or `*` for all. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors_origins: Option<Vec<String>>,
}

/// Memory alarm.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MemoryConfig {
    /// Memory in use at which publishers wait: a part of the memory limit from 0.001 to 0.8, or a
    /// number of bytes. Default: 0.6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[x_kube(validation = Rule::new("self >= 0.001 && self <= 0.8 || self >= 16777216.0").message(
        "config.memory.highWatermark must be a part of the memory limit from 0.001 to 0.8, or at least 16777216 bytes"
    ))]
    pub high_watermark: Option<f64>,
}

/// Shutdown of the broker.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ShutdownConfig {
    /// Time that a broker has to close its connections and to write its data, in seconds. Default:
    /// 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3_600))]
    pub grace_seconds: Option<i64>,
}

/// Data for OpenTelemetry.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct TelemetryConfig {
    /// Traces of messages. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traces: Option<TracesConfig>,
}

/// Traces of messages.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.endpoint.startsWith('https://') || has(self.allowHttp) && self.allowHttp").message(
    "config.telemetry.traces.endpoint must begin with https://, unless allowHttp is true"
))]
pub struct TracesConfig {
    /// URL of the collector, which receives OTLP over HTTP in JSON.
    #[schemars(length(max = 1024))]
    #[x_kube(validation = Rule::new("self.matches('^https?://[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?(:[0-9]{1,5})?(/[-A-Za-z0-9._~%!$&*+,;=:@/]*)?$')").message(
        "config.telemetry.traces.endpoint must be a URL, for example https://collector.example.com:4318/v1/traces"
    ))]
    pub endpoint: String,

    /// ConfigMap with the CA certificates of the collector. Default: the CAs of the broker's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map_ref: Option<ConfigMapKey>,

    /// Allow a URL with http://. Names of queues and exchanges then cross the network in plain text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_http: Option<bool>,

    /// Follow one of this number of sampled traces. Default: 1.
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
    /// Oldest TLS version: 1.2 or 1.3. Default: 1.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_version: Option<TlsVersion>,

    /// Client certificates of AMQP connections: None, Optional or Required. Default: None.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "ClientCertificates")]
    pub client_certificates: Option<ClientCertificates>,

    /// ConfigMap with the CA certificates that issue client certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_config_map_ref: Option<ConfigMapKey>,

    /// ConfigMap with revocation lists, one for each CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crl_config_map_ref: Option<ConfigMapKey>,

    /// Name in the client certificate that is the user's name: SubjectAltNameURI,
    /// SubjectAltNameDNS, SubjectAltNameEmail, CommonName or DistinguishedName. Default: none, and
    /// certificates do not log in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "LoginFrom")]
    pub login_from: Option<LoginFrom>,
}

/// A release of RabbitMQ.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RabbitMqCompatibility {
    /// Recommended for Celery.
    #[serde(rename = "3.13")]
    V3_13,
    /// For clients that enable features such as delayed retries only from 4.3 on.
    #[serde(rename = "4.3")]
    V4_3,
}

/// Version of TLS.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    /// RFC 5246.
    #[serde(rename = "1.2")]
    Tls12,
    /// RFC 8446.
    #[serde(rename = "1.3")]
    Tls13,
}

/// Treatment of client certificates.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// The broker asks for none.
    None,
    /// The broker verifies a certificate if the client has one.
    Optional,
    /// The broker refuses clients without a certificate.
    Required,
}

impl ClientCertificates {
    /// Value in the configuration file.
    pub fn setting(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}

/// Name in a client certificate that is the user's name.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginFrom {
    /// First URI of the alternative names.
    #[serde(rename = "SubjectAltNameURI")]
    SanUri,
    /// First DNS name of the alternative names.
    #[serde(rename = "SubjectAltNameDNS")]
    SanDns,
    /// First e-mail address of the alternative names.
    #[serde(rename = "SubjectAltNameEmail")]
    SanEmail,
    /// Common name of the subject.
    CommonName,
    /// Whole name of the subject.
    DistinguishedName,
}

impl LoginFrom {
    /// Value in the configuration file.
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
