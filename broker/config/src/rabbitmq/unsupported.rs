//! RabbitMQ's settings that Warren does not have, with the reason or a replacement.

use super::files::ARGUMENTS;
use super::{Entry, Origin, plugins};

/// Beginnings of keys. The first match applies.
const REASONS: &[(&str, &str)] = &[
    ("missing_file", "the file does not exist"),
    ("channel_max", "a connection has at most 2047 channels"),
    ("frame_max", "a frame has at most 131072 bytes"),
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
        "the broker always counts the memory of its process",
    ),
    (
        "total_memory_available_override_value",
        "set the memory limit of the container",
    ),
    (
        "disk_free_limit",
        "publishers wait when less than an eighth of the volume is free, at most 512 MiB",
    ),
    (
        "default_queue_type",
        "set the default queue type of a virtual host with the management API",
    ),
    (
        "default_permissions",
        "the default user has all permissions; create a user with fewer ones",
    ),
    (
        "default_user_tags",
        "the default user is an administrator; create a user with other tags",
    ),
    (
        "auth_mechanisms",
        "the broker offers PLAIN, AMQPLAIN and, with `ssl_options.verify = verify_peer`, EXTERNAL",
    ),
    ("auth_oauth2", TOKENS),
    (
        "auth_backends",
        "passwords, tokens and certificates log in; see docs/authentication.md",
    ),
    (
        "auth_",
        "passwords, tokens and certificates log in; see docs/authentication.md",
    ),
    ("management.oauth", TOKENS),
    (
        "management.ssl",
        "the certificates of `ssl_options` apply to all ports",
    ),
    ("management", "the management API always has all statistics"),
    (
        "collect_statistics",
        "the management API always has all statistics",
    ),
    (
        "prometheus",
        "see docs/metrics.md for the metrics and their paths",
    ),
    ("ssl_options.versions", "the broker accepts TLS 1.2 and 1.3"),
    (
        "ssl_options.password",
        "the key must not be encrypted; `openssl pkey` removes its password",
    ),
    (
        "ssl_options",
        "the broker accepts only ciphers with forward secrecy",
    ),
    (
        "ssl_cert_login",
        "it needs EXTERNAL in `auth_mechanisms`, and the subject or the first alternative name of type dns, email or uri",
    ),
    (
        "log.",
        "the broker logs to standard error; `docker logs` prints it",
    ),
    ("cluster_formation", CLUSTER),
    ("cluster_", CLUSTER),
    ("nodename", "the node's name is the name of the host"),
    (
        "deprecated_features",
        "docs/differences.md lists the features of RabbitMQ that the broker has",
    ),
    (
        "erlang_cookie",
        "commands on the same host need no password; see docs/rabbitmq-commands.md",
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
    (
        "tcp_listen_options",
        "the broker sets the options of its sockets itself",
    ),
    (
        "num_acceptors",
        "the setting `accept.per_second` limits new connections",
    ),
    ("handshake_timeout", "a client has 10 seconds to log in"),
    (
        "connection_max",
        "see the section [limits] in docs/configuration.md",
    ),
    (
        "vhost_max",
        "see the section [limits] in docs/configuration.md",
    ),
    (
        "default_limits",
        "see the section [limits] in docs/configuration.md",
    ),
    (
        "default_policies",
        "load a policy from a definitions file; see docs/definitions.md",
    ),
];

/// Settings that apply with the highest value that the broker allows.
const LOWERED: [&str; 3] = [
    "max_message_size",
    "vm_memory_high_watermark",
    "vm_memory_high_watermark.relative",
];

const TOKENS: &str = "add a section [[authentication.issuers]]; see docs/authentication.md";
const CLUSTER: &str =
    "add a section [cluster], or use a MessageQueue with replicas; see docs/cluster.md";
const PROTOCOL: &str = "the broker supports AMQP 0-9-1 only";
const COPY: &str = "a dynamic shovel moves messages between brokers; see docs/shovels.md";

/// Describes a setting that has no effect, without its value, which may be a secret.
pub(super) fn describe(entry: &Entry) -> String {
    let Entry { key, origin, .. } = entry;
    let setting = match origin {
        Origin::Variable(name) if name != ARGUMENTS => name.clone(),
        origin => format!("{origin}: {key}"),
    };
    if let Some(plugin) = key.strip_prefix("plugins.") {
        let reason = plugins::replacement(plugin).unwrap_or("Warren does not load plugins");
        return format!("{origin}: the plugin {plugin} is not available: {reason}");
    }
    let reason = REASONS.iter().find(|(prefix, _)| key.starts_with(prefix));
    let reason = reason.map_or(
        "Warren does not have it; see docs/configuration.md",
        |(_, reason)| reason,
    );
    let effect = match LOWERED.contains(&key.as_str()) {
        true => "is lowered",
        false => "does not apply",
    };
    format!("{setting} {effect}: {reason}")
}
