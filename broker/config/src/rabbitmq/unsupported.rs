//! Decides whether an unsupported RabbitMQ setting is an error or a warning, and explains why.
//!
//! A key is an error if it is in [`RESTRICTIONS`], or in one of the [`ACCESS_SECTIONS`] but not in [`HARMLESS`].
//! Patterns match key prefixes, `*` matches any text, and the first match wins.

use super::{Entry, plugins};

/// What to do about an unsupported setting.
pub(super) enum Verdict {
    /// Start anyway, and log this line.
    Warning(String),
    /// Refuse to start, because the broker would be more open than RabbitMQ or drop more messages. The text gives the
    /// reason and the fix.
    Error(String),
    /// Ignore it, because the value turns a restriction off.
    Off,
}

/// Sections in which an unknown key may restrict access.
const ACCESS_SECTIONS: [&str; 14] = [
    "anonymous",
    "auth",
    "credential",
    "default_pass",
    "default_perm",
    "default_user",
    "definitions",
    "http_dispatch",
    "listener",
    "loopback",
    "management",
    "prometheus",
    "ssl",
    "web_dispatch",
];

/// Keys that restrict access, each with the fix.
const RESTRICTIONS: &[(&str, &str)] = &[
    ("connection_max", CONNECTIONS),
    ("max_connections", CONNECTIONS),
    ("ranch_connection_max", CONNECTIONS),
    ("default_limits.*max_connections", CONNECTIONS),
    (
        "listener_option.max_connections",
        "remove it; the broker limits HTTP connections itself, see docs/reference/limits.md",
    ),
    (
        "credential_validator.validation_backend",
        "remove it, and check passwords in the tool that creates users",
    ),
    (
        "management.disable_basic_auth",
        "remove it, and give users with a password no tags, so that only tokens reach the management API",
    ),
    (
        "management.restrictions.operator_policy_changes",
        "remove it; any administrator can change operator policies",
    ),
    (
        "prometheus.authentication",
        "remove it, and protect the metrics with WARREN_METRICS_TOKEN_FILE or prometheus.tcp.ip; see docs/reference/metrics.md",
    ),
    ("tcp_listen_options.ip", ADDRESS),
    ("tcp_listen_options.ifaddr", ADDRESS),
    ("tcp_listen_options.bind_to_device", ADDRESS),
    (
        "plugins.rabbitmq_trust_store",
        "disable the plugin, and issue client certificates from a dedicated CA in ssl_options.cacertfile",
    ),
    ("erlang.config", ERLANG_FILE),
    ("erlang.args_file", ERLANG_FILE),
    (
        "other_image.ldap",
        "remove it; see docs/reference/authentication.md for other ways to authenticate",
    ),
    (
        "other_image.tls",
        "remove it, and set ssl_options or management.ssl in rabbitmq.conf",
    ),
];

/// Sections that hold listener options. The tables refer to such an option as `listener_option.NAME`.
const LISTENERS: [&str; 8] = [
    "ssl_options.",
    "management.tcp.",
    "management.ssl.",
    "management.listener.ssl_opts.",
    "management.listener.server.",
    "management.listener.",
    "prometheus.tcp.",
    "prometheus.ssl.",
];

/// Keys that can be ignored without granting anyone more access, each with the reason or an alternative.
const HARMLESS: &[(&str, &str)] = &[
    ("missing_file", "the file does not exist"),
    (
        "queue_directory",
        "all queues are in the data directory; if this path is the only volume, set WARREN_DATA_DIR to it",
    ),
    ("channel_max", "a connection is limited to 2047 channels"),
    ("frame_max", "frames are limited to 131072 bytes"),
    ("max_message_size", "the limit is 134217728 bytes"),
    (
        "vm_memory_high_watermark_",
        "the broker chooses which messages stay in memory",
    ),
    (
        "vm_memory_high_watermark",
        "the limit is 0.8, which leaves memory for connections",
    ),
    (
        "vm_memory",
        "the broker always measures the memory of its own process",
    ),
    (
        "total_memory_available_override_value",
        "set the container's memory limit instead",
    ),
    (
        "disk_free_limit",
        "publishers are blocked when free space falls below an eighth of the volume or 512 MiB, whichever is less",
    ),
    (
        "default_users.",
        "create users with definitions; see docs/reference/definitions.md",
    ),
    (
        "anonymous_login_",
        "the broker refuses the mechanism ANONYMOUS",
    ),
    (
        "auth_mechanisms.",
        "the broker supports PLAIN, AMQPLAIN and EXTERNAL, which needs `ssl_options.verify = verify_peer` and the \
         plugin rabbitmq_auth_mechanism_ssl",
    ),
    // `logins` has already checked that the `internal` backend accepts the stored users. Other backends only add users.
    ("auth_backends.", LOGINS),
    ("http_dispatch.auth_backends.", LOGINS),
    ("web_dispatch.auth_backends.", LOGINS),
    ("auth_oauth2.", TOKENS),
    ("auth_backend_oauth2.", TOKENS),
    ("auth_backend_", LOGINS),
    ("auth_ldap.", LOGINS),
    ("auth_http.", LOGINS),
    ("auth_cache.", LOGINS),
    ("credential_validator.min_length", NO_VALIDATOR),
    ("credential_validator.regexp", NO_VALIDATOR),
    ("credentials_obfuscation", MISSING),
    (
        "definitions.hashing",
        "the broker compares definitions by their SHA-256",
    ),
    ("definitions.import_backend", DEFINITIONS),
    ("definitions.https.", DEFINITIONS),
    ("definitions.tls.", DEFINITIONS),
    ("http_dispatch.access_log_dir", LOG),
    ("web_dispatch.access_log_dir", LOG),
    ("management.http_log_dir", LOG),
    ("management.oauth", TOKENS),
    ("management.cors", HEADERS),
    ("management.csp.", HEADERS),
    ("management.content_security_policy", HEADERS),
    ("management.hsts.", HEADERS),
    ("management.strict_transport_security", HEADERS),
    ("management.headers.", HEADERS),
    ("management.http.hide_allow_header", HEADERS),
    (
        "management.*body_size",
        "see docs/reference/limits.md for the limits of the management API",
    ),
    ("management.login_session_timeout", MISSING),
    ("management.credential_encryption_secret", MISSING),
    ("management.definitions.require_json_extension", MISSING),
    (
        "management.require_auth_for_api_reference",
        "the broker does not serve an API reference",
    ),
    (
        "management.restrictions.quorum_queue_replica_operations",
        "replication applies to the whole broker, not to individual queues",
    ),
    ("management.*stats", STATISTICS),
    ("management.*db_cache_multiplier", STATISTICS),
    ("management.delegate_count", STATISTICS),
    ("management.enable_queue_totals", STATISTICS),
    ("management.rates_mode", STATISTICS),
    ("management.sample_retention_policies", STATISTICS),
    ("management_agent.", STATISTICS),
    ("collect_statistics", STATISTICS),
    ("prometheus.path", METRICS),
    (
        "prometheus.filter_aggregated_queue_metrics_pattern",
        METRICS,
    ),
    ("listener_option.certfile", ONE_CERTIFICATE),
    ("listener_option.keyfile", ONE_CERTIFICATE),
    (
        "listener_option.password",
        "the key must not be encrypted; `openssl pkey` removes its password",
    ),
    ("listener_option.crl_sources", REVOCATION),
    ("listener_option.crl_cache", REVOCATION),
    ("listener_option.honor_", TLS),
    ("listener_option.dh", TLS),
    ("listener_option.reuse_sessions", TLS),
    ("listener_option.secure_renegotiate", TLS),
    ("listener_option.client_renegotiation", TLS),
    ("listener_option.bypass_pem_cache", TLS),
    ("listener_option.hibernate_after", TLS),
    ("listener_option.log_", LOG),
    ("listener_option.*timeout", SOCKETS),
    ("listener_option.backlog", SOCKETS),
    ("listener_option.compress", SOCKETS),
    ("listener_option.cowboy_opts", SOCKETS),
    ("listener_option.max_keepalive", SOCKETS),
    (
        "ssl.versions",
        "`ssl_options.versions` selects the versions",
    ),
    ("ssl.bypass_pem_cache", TLS),
    ("ssl_allow_poodle_attack", TLS),
    ("ssl_apps", TLS),
    ("ssl_handshake_timeout", SOCKETS),
    (
        "ssl_cert_login_",
        "it needs EXTERNAL in `auth_mechanisms`, the plugin rabbitmq_auth_mechanism_ssl, and the subject or the first alternative name of type dns, email or uri",
    ),
    ("log.", LOG),
    ("cluster_formation", CLUSTER),
    ("cluster_", CLUSTER),
    (
        "the node is named after its host",
        "the node is named after its host",
    ),
    (
        "deprecated_features",
        "docs/reference/rabbitmq-compatibility.md lists the RabbitMQ features that the broker supports",
    ),
    (
        "erlang_cookie",
        "commands on the same host need no password; see docs/reference/rabbitmq-commands.md",
    ),
    ("erlang", "the broker does not run in an Erlang runtime"),
    ("kernel", "the broker does not run in an Erlang runtime"),
    ("mqtt", PROTOCOL),
    ("stomp", PROTOCOL),
    ("stream", PROTOCOL),
    ("web_", PROTOCOL),
    ("amqp1_0", PROTOCOL),
    ("shovel", COPY),
    ("federation", COPY),
    ("queue_", "one node serves all queues"),
    ("tcp_listen_options", SOCKETS),
    (
        "num_acceptors",
        "the setting `accept.per_second` limits new connections",
    ),
    ("handshake_timeout", "a client has 10 seconds to log in"),
    (
        "default_limits",
        "see the [limits] section in docs/reference/configuration.md",
    ),
    (
        "default_policies",
        "load a policy from a definitions file; see docs/reference/definitions.md",
    ),
];

/// Settings that are capped at the highest value that the broker allows, rather than ignored.
const LOWERED: [&str; 3] = [
    "max_message_size",
    "vm_memory_high_watermark",
    "vm_memory_high_watermark.relative",
];

const TOKENS: &str =
    "add an [[authentication.issuers]] section; see docs/reference/authentication.md";
const CLUSTER: &str =
    "add a [cluster] section, or use a MessageQueue with replicas; see docs/reference/cluster.md";
const PROTOCOL: &str = "the broker supports AMQP 0-9-1 only";
const COPY: &str =
    "use a dynamic shovel to move messages between brokers; see docs/reference/shovels.md";
const MISSING: &str = "Warren does not support it; see docs/reference/configuration.md";
const LOGINS: &str = "clients authenticate with passwords, tokens or certificates; see docs/reference/authentication.md";
const NO_VALIDATOR: &str = "the broker does not enforce password rules";
const DEFINITIONS: &str =
    "the broker loads definitions from a local path; see docs/reference/definitions.md";
const LOG: &str = "the broker logs to standard error; `docker logs` prints it";
const HEADERS: &str = "the broker sets its own response headers";
const STATISTICS: &str = "the management API always reports all statistics";
const METRICS: &str = "see docs/reference/metrics.md for the metrics and their paths";
const ONE_CERTIFICATE: &str = "the broker has one certificate for all ports";
const REVOCATION: &str = "point WARREN_TLS_CRL at a file with the revocation lists";
const TLS: &str = "the broker accepts only ciphers with forward secrecy, and manages the other TLS options itself";
const SOCKETS: &str = "the broker manages socket options itself";
const CONNECTIONS: &str =
    "remove it, and set WARREN_LIMITS_VHOST_CONNECTIONS or WARREN_LIMITS_USER_CONNECTIONS";
const ADDRESS: &str = "remove it, and write the address in listeners.tcp and listeners.ssl";
const ERLANG_FILE: &str =
    "remove it, and point RABBITMQ_ADVANCED_CONFIG_FILE at the file with the settings";

/// Classifies an unsupported setting. The messages never include its value, which may be a secret.
pub(super) fn judge(entry: &Entry) -> Verdict {
    let option = LISTENERS
        .iter()
        .find_map(|section| entry.key.strip_prefix(section));
    let key = match option {
        Some(option) => format!("listener_option.{option}"),
        None => entry.key.clone(),
    };
    if let Some(remedy) = find(RESTRICTIONS, &key) {
        if !entry.is_enabled() {
            return Verdict::Off;
        }
        return Verdict::Error(format!(
            "restricts access, and the broker cannot enforce it; {remedy}"
        ));
    }
    // Ignoring the other keys of a default policy is safe: they only make RabbitMQ drop more messages.
    if entry.is_in("default_policies") && key.replace('-', "_").ends_with(".delivery_limit") {
        let text = "does not apply, so quorum queues would drop a message after 20 failed deliveries; remove it, and load an \
                    operator policy with delivery-limit from a definitions file";
        return Verdict::Error(text.to_owned());
    }
    if let Some(plugin) = key.strip_prefix("plugins.") {
        let reason = plugins::replacement(plugin).unwrap_or("Warren does not load plugins");
        let origin = &entry.origin;
        return Verdict::Warning(format!(
            "{origin}: the plugin {plugin} is not available: {reason}"
        ));
    }
    match find(HARMLESS, &key) {
        Some(reason) => Verdict::Warning(ignored(entry, reason)),
        None if ACCESS_SECTIONS
            .iter()
            .any(|section| key.starts_with(section)) =>
        {
            let text = "is an unknown setting that may restrict access; correct or remove it. docs/reference/rabbitmq-image.md \
                        lists the supported settings";
            Verdict::Error(text.to_owned())
        }
        None => Verdict::Warning(ignored(entry, MISSING)),
    }
}

/// Returns the text of the first pattern that matches a key.
fn find(table: &[(&str, &'static str)], key: &str) -> Option<&'static str> {
    let row = table.iter().find(|(pattern, _)| {
        let (start, later) = pattern.split_once('*').unwrap_or((pattern, ""));
        key.strip_prefix(start)
            .is_some_and(|rest| rest.contains(later))
    });
    row.map(|(_, text)| *text)
}

/// Formats the warning for a setting that is ignored or capped.
pub(super) fn ignored(entry: &Entry, reason: &str) -> String {
    let Entry { key, origin, .. } = entry;
    let setting = if entry.name() == key {
        format!("{origin}: {key}")
    } else {
        entry.name().to_owned()
    };
    let effect = match LOWERED.contains(&key.as_str()) {
        true => "is lowered",
        false => "does not apply",
    };
    format!("{setting} {effect}: {reason}")
}
