//! The ConfigMaps of one MessageQueue: the configuration file of the broker, and the CA
//! certificates for clients.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::backup::{backup_section, restore_section};
use super::owned::{OwnedResource, Stage};
use super::secret::{CA_ENTRY, METRICS_TOKEN_ENTRY};
use super::{
    AMQP_PORT, AMQPS_PORT, MANAGEMENT_PORT, MANAGEMENT_TLS_PORT, MAX_REPLICAS, NODES_PORT,
    metadata, paths,
};
use crate::message_queue::auth::issuer_ca::ca_certificates;
use crate::message_queue::validate::Plan;
use crate::platform::fingerprint::fingerprint;
use warren_client::METRICS_PORT;
use warren_crds::names::MessageQueueKey;
use warren_crds::{BrokerConfig, ConfigMapKey, Issuer, RightsFrom, SignatureAlgorithm};

/// Marks the start of the hot-reloaded part of the configuration file. It can't occur earlier, because the CRD forbids spaces in
/// `spec.config` strings.
///
/// Do not reword it: the operator looks for it in ConfigMaps from earlier releases, and a mismatch would restart their brokers.
const RELOADED_PART: &str = "\n# A running broker takes what follows without a restart.\n";

/// Entry of the CA ConfigMap with the name that clients must verify, if that is not the host that they connect to.
pub(crate) const SERVER_NAME_ENTRY: &str = "server-name";

/// Returns the entries of the ConfigMap with which clients verify the brokers, or `None` if no CA is known.
pub(crate) fn trust_entries(plan: &Plan) -> Option<BTreeMap<String, String>> {
    let mut entries = BTreeMap::from([(CA_ENTRY.to_owned(), plan.tls.trust_bundle()?)]);
    if let Some(name) = &plan.server_name {
        entries.insert(SERVER_NAME_ENTRY.to_owned(), name.clone());
    }
    Some(entries)
}

/// CA certificates that clients must trust, in the entry `ca.crt`. It exists only if they are
/// known.
pub struct CaConfigMap;

impl OwnedResource for CaConfigMap {
    type Object = ConfigMap;

    const STAGE: Stage = Stage::Credentials;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-ca", queue.name)
    }

    fn build(plan: &Plan) -> Option<ConfigMap> {
        Some(ConfigMap {
            metadata: metadata::<Self>(plan),
            data: Some(trust_entries(plan)?),
            ..ConfigMap::default()
        })
    }
}

/// The broker's configuration file, and copies of the CA certificates that it refers to.
pub struct BrokerConfigMap;

impl OwnedResource for BrokerConfigMap {
    type Object = ConfigMap;

    fn name(queue: &MessageQueueKey) -> String {
        format!("{}-config", queue.name)
    }

    fn build(plan: &Plan) -> Option<ConfigMap> {
        let file = restart_configuration(plan) + &reloaded_configuration(plan);
        let mut files = node_files(plan, &file);
        for issuer in &plan.spec.auth.oauth {
            let Some(reference) = &issuer.ca_config_map_ref else {
                continue;
            };
            if let Ok(certificates) = ca_certificates(reference, &plan.issuer_config_maps) {
                files.insert(issuer_ca_file(reference), certificates.to_owned());
            }
        }
        Some(ConfigMap {
            metadata: metadata::<Self>(plan),
            data: Some(files),
            ..ConfigMap::default()
        })
    }
}

/// Setting of a broker that joins a cluster.
const JOINS: &str = "\nbootstrap = false\n";

/// Setting of a broker that creates a cluster if its volume is empty.
const BOOTSTRAPS: &str = "\nbootstrap = true\n";

/// Name of the configuration file of one broker.
pub(super) fn node_file(pod: &str) -> String {
    format!("{pod}.toml")
}

/// Returns one configuration file per broker. They differ only in `bootstrap`, which a running broker ignores.
fn node_files(plan: &Plan, file: &str) -> BTreeMap<String, String> {
    let replication = plan.replication.as_ref();
    let creates_cluster = replication.is_some_and(|it| it.creates_cluster);
    let mut files = BTreeMap::new();
    for ordinal in 0..replication.map_or(1, |it| it.replicas) {
        let content = match ordinal {
            0 if creates_cluster => file.replacen(JOINS, BOOTSTRAPS, 1),
            _ => file.to_owned(),
        };
        files.insert(node_file(&plan.queue.pod(ordinal)), content);
    }
    files
}

/// Returns the number of brokers that have a configuration file in `config`.
pub(crate) fn configured_replicas(queue: &MessageQueueKey, config: Option<&ConfigMap>) -> i32 {
    let Some(files) = config.and_then(|config| config.data.as_ref()) else {
        return 0;
    };
    let mut ordinals = 0..MAX_REPLICAS;
    match ordinals.rfind(|ordinal| files.contains_key(&node_file(&queue.pod(*ordinal)))) {
        Some(last) => last + 1,
        None => 0,
    }
}

/// The part of the configuration files that a broker reads only when it starts. It is the same in all of them.
pub(crate) fn restart_part(config: &ConfigMap) -> &str {
    let mut files = config.data.iter().flatten();
    let file = files.find(|(name, _)| name.ends_with(".toml"));
    file.map_or("", |(_, file)| {
        file.split_once(RELOADED_PART)
            .map_or(file, |(part, _)| part)
    })
}

/// Carries over the startup-only part of the configuration from `current`.
pub(crate) fn keep_restart_part(desired: &mut ConfigMap, plan: &Plan, current: &ConfigMap) {
    let file = restart_part(current).to_owned() + &reloaded_configuration(plan);
    let files = desired.data.get_or_insert_default();
    files.extend(node_files(plan, &file));
}

/// Configuration of `warren serve` that needs a restart, as TOML.
///
/// Metrics and health checks have no TLS: neither the kubelet nor Prometheus verifies the name of a
/// pod.
pub(super) fn restart_configuration(plan: &Plan) -> String {
    let data = paths::DATA;
    let user = format!(
        "{}/{}",
        paths::CONFIG_DIRECTORY,
        paths::DEFAULT_USER_DIRECTORY
    );
    let settings = Settings::new(plan);
    let address = plan.listen_address();
    let (listeners, tls) = if plan.tls.is_enabled() {
        (tls_listeners(plan, address), tls_section(&settings.tls))
    } else {
        (plain_listeners(address), String::new())
    };
    format!(
        r#"data_dir = "{data}"
{top}
[listeners]
{listeners}
metrics = "{address}:{METRICS_PORT}"
{tls}
[default_user]
name_file = "{user}/username"
password_file = "{user}/password"
next_password_file = "{user}/next-password"
previous_password_file = "{user}/previous-password"
previous_password_until_file = "{user}/previous-password-until"
{metrics}{sections}{backup}"#,
        metrics = metrics_section(plan, &user),
        backup = backup_section(&plan.spec),
        top = settings.top,
        sections = settings.sections,
    )
}

/// The section `[metrics]`, whose token is in `directory`. It is empty unless namespaces share the broker.
fn metrics_section(plan: &Plan, directory: &str) -> String {
    if !plan.spec.has_metrics_token() {
        return String::new();
    }
    format!("\n[metrics]\ntoken_file = \"{directory}/{METRICS_TOKEN_ENTRY}\"\n")
}

/// The section `[cluster]` with these additional settings. It is empty without other brokers.
fn cluster_section(plan: &Plan, settings: &str) -> String {
    let Some(replication) = &plan.replication else {
        return String::new();
    };
    let address = plan.listen_address();
    let directory = paths::NODES_DIRECTORY;
    let nodes: Vec<String> = (0..replication.replicas)
        .map(|ordinal| format!("\"{}:{NODES_PORT}\"", plan.queue.node_host(ordinal)))
        .collect();
    format!(
        r#"[cluster]
listen = "{address}:{NODES_PORT}"
nodes = [{nodes}]{JOINS}certificate = "{directory}/tls.crt"
key = "{directory}/tls.key"
ca = "{directory}/ca.crt"
{settings}"#,
        nodes = nodes.join(", "),
    )
}

fn plain_listeners(address: &str) -> String {
    format!("amqp = [\"{address}:{AMQP_PORT}\"]\nmanagement = \"{address}:{MANAGEMENT_PORT}\"")
}

fn tls_listeners(plan: &Plan, address: &str) -> String {
    let plain = plan
        .has_plain_port()
        .then(|| format!("\"{address}:{AMQP_PORT}\""));
    let plain = plain.unwrap_or_default();
    format!(
        "amqp = [{plain}]\namqps = [\"{address}:{AMQPS_PORT}\"]\nmanagement_https = [\"{address}:{MANAGEMENT_TLS_PORT}\"]"
    )
}

fn tls_section(settings: &str) -> String {
    let directory = paths::TLS_DIRECTORY;
    format!(
        "\n[tls]\ncertificate = \"{directory}/tls.crt\"\nkey = \"{directory}/tls.key\"\n{settings}"
    )
}

/// Settings of `spec.config` as parts of the configuration file. Each part is empty or ends with a
/// line break.
struct Settings {
    /// Settings before the first section.
    top: String,
    /// Settings of the section `[cluster]`.
    cluster: String,
    /// Settings of the section `[tls]`.
    tls: String,
    /// All other sections, after an empty line.
    sections: String,
}

impl Settings {
    fn new(plan: &Plan) -> Self {
        let config = &plan.spec.config;
        let Value::Object(mut settings) = in_snake_case(json!(config)) else {
            unreachable!("a struct serializes to a JSON object");
        };
        if let Some(watermark) = config.memory.as_ref().and_then(|it| it.high_watermark)
            && watermark >= 1.0
        {
            // The broker reads a float as a fraction of memory and an integer as bytes.
            settings["memory"]["high_watermark"] = json!(watermark as u64);
        }
        // Enums have another spelling in the configuration file.
        if let Some(format) = config.logging.as_ref().and_then(|it| it.format) {
            settings["logging"]["format"] = json!(format.setting());
        }
        if let Some(mode) = config.tls.as_ref().and_then(|it| it.client_certificates) {
            settings["tls"]["client_certificates"] = json!(mode.setting());
        }
        if let Some(name) = config.tls.as_ref().and_then(|it| it.login_from) {
            settings["tls"]["login_from"] = json!(name.setting());
        }
        for file in user_files(config) {
            let section = match file.section {
                "tls" => &mut settings["tls"],
                _ => &mut settings["telemetry"]["traces"],
            };
            section[file.setting] = json!(format!("{}/{}", paths::CONFIG_DIRECTORY, file.path));
        }
        let mut section = |name| settings.remove(name).unwrap_or_else(|| json!({}));
        let cluster = section("cluster");
        let tls = section("tls");
        let is_section = |value: &Value| value.is_object();
        let (sections, top): (Map<_, _>, Map<_, _>) = settings
            .into_iter()
            .partition(|(_, value)| is_section(value));
        let sections = to_toml(&sections);
        Self {
            top: to_toml(&top),
            cluster: to_toml(&cluster),
            tls: to_toml(&tls),
            sections: if sections.is_empty() {
                sections
            } else {
                format!("\n{sections}")
            },
        }
    }
}

fn to_toml(settings: &impl Serialize) -> String {
    toml::to_string(settings).expect("tables of strings, numbers and lists are valid TOML")
}

/// The value with the names of the configuration file, and without references to ConfigMaps.
fn in_snake_case(value: Value) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let fields = fields
        .into_iter()
        .filter(|(name, _)| !name.ends_with("ConfigMapRef"))
        .map(|(name, value)| (snake_case(&name), in_snake_case(value)));
    Value::Object(fields.collect())
}

fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}

/// A file that a setting of `spec.config` refers to.
pub(super) struct UserFile<'p> {
    section: &'static str,
    setting: &'static str,
    /// Path below the directory of the configuration file.
    pub(super) path: &'static str,
    /// Entry of a ConfigMap with the contents.
    pub(super) source: &'p ConfigMapKey,
}

/// All files that `config` refers to.
pub(super) fn user_files(config: &BrokerConfig) -> Vec<UserFile<'_>> {
    let tls = config.tls.as_ref();
    let traces = config.telemetry.as_ref().and_then(|it| it.traces.as_ref());
    let files = [
        (
            "tls",
            "ca",
            "client-ca.crt",
            tls.and_then(|tls| tls.ca_config_map_ref.as_ref()),
        ),
        (
            "tls",
            "crl",
            "client-crl.pem",
            tls.and_then(|tls| tls.crl_config_map_ref.as_ref()),
        ),
        (
            "traces",
            "ca",
            "traces-ca.crt",
            traces.and_then(|traces| traces.ca_config_map_ref.as_ref()),
        ),
    ];
    files
        .into_iter()
        .filter_map(|(section, setting, path, source)| {
            Some(UserFile {
                section,
                setting,
                path,
                source: source?,
            })
        })
        .collect()
}

/// The sections that brokers reload.
fn reloaded_configuration(plan: &Plan) -> String {
    let cluster = cluster_section(plan, &Settings::new(plan).cluster);
    let sections = cluster + &restore_section(&plan.spec) + &authentication_section(plan);
    if sections.is_empty() {
        return sections;
    }
    format!("{RELOADED_PART}{sections}")
}

/// The `[authentication]` section, empty unless clients log in with tokens. Uses a serializer to escape user input.
fn authentication_section(plan: &Plan) -> String {
    let issuers: Vec<_> = plan
        .spec
        .auth
        .oauth
        .iter()
        .map(IssuerSection::new)
        .collect();
    let kubernetes = plan
        .audience()
        .map(|audience| KubernetesSection { audience });
    if issuers.is_empty() && kubernetes.is_none() {
        return String::new();
    }
    let file = ReloadedFile {
        authentication: AuthenticationSection {
            issuers,
            kubernetes,
        },
    };
    toml::to_string(&file).expect("strings, and lists and tables of strings, are valid TOML")
}

#[derive(Serialize)]
struct ReloadedFile<'p> {
    authentication: AuthenticationSection<'p>,
}

#[derive(Serialize)]
struct AuthenticationSection<'p> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    issuers: Vec<IssuerSection<'p>>,
    kubernetes: Option<KubernetesSection>,
}

#[derive(Serialize)]
struct KubernetesSection {
    audience: String,
}

/// A token issuer in the broker's configuration. The broker has a default for each field that is
/// absent.
#[derive(Serialize)]
struct IssuerSection<'p> {
    issuer: &'p str,
    audience: &'p str,
    jwks_uri: Option<&'p str>,
    ca: Option<String>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    algorithms: &'p [SignatureAlgorithm],
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    username_claims: &'p [String],
    rights: &'static str,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    additional_scopes_keys: &'p [String],
    scope_prefix: Option<&'p str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    scope_aliases: &'p BTreeMap<String, Vec<String>>,
    resource_server_type: Option<&'p str>,
    client_id: Option<&'p str>,
    client_scope: Option<&'p str>,
}

impl<'p> IssuerSection<'p> {
    fn new(issuer: &'p Issuer) -> Self {
        let ca = issuer.ca_config_map_ref.as_ref();
        Self {
            issuer: &issuer.issuer,
            audience: &issuer.audience,
            jwks_uri: issuer.jwks_uri.as_deref(),
            ca: ca.map(|reference| {
                format!("{}/{}", paths::CONFIG_DIRECTORY, issuer_ca_file(reference))
            }),
            algorithms: &issuer.algorithms,
            username_claims: &issuer.username_claims,
            rights: match issuer.rights {
                RightsFrom::Scopes => "scopes",
                RightsFrom::User => "user",
            },
            additional_scopes_keys: &issuer.additional_scopes_keys,
            scope_prefix: issuer.scope_prefix.as_deref(),
            scope_aliases: &issuer.scope_aliases,
            resource_server_type: issuer.resource_server_type.as_deref(),
            client_id: issuer.client_id.as_deref(),
            client_scope: issuer.client_scope.as_deref(),
        }
    }
}

/// File name of the copy of an issuer's CA certificates. A hash keeps the name short enough for a
/// ConfigMap entry.
fn issuer_ca_file(ConfigMapKey { name, key }: &ConfigMapKey) -> String {
    format!(
        "authorities-{}.crt",
        fingerprint([name.as_str(), key.as_str()])
    )
}
