//! Which RabbitMQ plugins are built into Warren, and what to use instead of the others.

/// Plugins whose features are built in.
pub const CONTAINED: [&str; 11] = [
    "rabbitmq_auth_backend_oauth2",
    "rabbitmq_auth_mechanism_ssl",
    "rabbitmq_consistent_hash_exchange",
    "rabbitmq_delayed_message_exchange",
    "rabbitmq_management",
    "rabbitmq_management_agent",
    "rabbitmq_prometheus",
    "rabbitmq_random_exchange",
    "rabbitmq_shovel",
    "rabbitmq_shovel_management",
    "rabbitmq_web_dispatch",
];

/// Unsupported plugins, each with an alternative.
const MISSING: &[(&str, &str)] = &[
    ("rabbitmq_amqp1_0", AMQP),
    ("rabbitmq_mqtt", AMQP),
    ("rabbitmq_stomp", AMQP),
    ("rabbitmq_web_mqtt", AMQP),
    ("rabbitmq_web_stomp", AMQP),
    (
        "rabbitmq_stream",
        "read streams over AMQP 0-9-1, with the consumer argument x-stream-offset",
    ),
    (
        "rabbitmq_stream_management",
        "the management API lists streams as queues",
    ),
    ("rabbitmq_federation", MOVE),
    ("rabbitmq_federation_management", MOVE),
    (
        "rabbitmq_sharding",
        "use an x-modulus-hash or x-consistent-hash exchange to distribute messages over queues",
    ),
    (
        "rabbitmq_tracing",
        "send OpenTelemetry traces; see docs/guides/apm.md",
    ),
    (
        "rabbitmq_event_exchange",
        "read the audit log; see docs/reference/status.md",
    ),
    (
        "rabbitmq_top",
        "`warren doctor` lists the queues that need attention",
    ),
    ("rabbitmq_auth_backend_ldap", LOGIN),
    ("rabbitmq_auth_backend_http", LOGIN),
    ("rabbitmq_auth_backend_cache", LOGIN),
    ("rabbitmq_peer_discovery_k8s", CLUSTER),
    ("rabbitmq_peer_discovery_consul", CLUSTER),
    ("rabbitmq_peer_discovery_etcd", CLUSTER),
    ("rabbitmq_peer_discovery_aws", CLUSTER),
];

const AMQP: &str = "connect with AMQP 0-9-1";
const MOVE: &str = "use a shovel to move messages between brokers; see docs/reference/shovels.md";
const LOGIN: &str = "use passwords, tokens or certificates; see docs/reference/authentication.md";
const CLUSTER: &str =
    "list the nodes in the [cluster] section; see docs/guides/cluster-without-kubernetes.md";

/// Returns whether a plugin's features are built in.
pub fn is_contained(plugin: &str) -> bool {
    CONTAINED.contains(&plugin)
}

/// Returns the suggested alternative to an unsupported plugin.
pub fn replacement(plugin: &str) -> Option<&'static str> {
    let missing = MISSING.iter().find(|(name, _)| *name == plugin);
    missing.map(|(_, replacement)| *replacement)
}
