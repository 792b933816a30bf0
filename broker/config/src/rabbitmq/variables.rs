//! Reads RabbitMQ's environment variables, including those in `rabbitmq-env.conf`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::files::File;
use super::{Entry, InvalidSettings, Origin};

const PREFIX: &str = "RABBITMQ_";

/// Variables that a configuration file can override.
const DEFAULTS: [(&str, &str); 9] = [
    ("RABBITMQ_LOGS", "log.file"),
    ("RABBITMQ_MNESIA_BASE", "mnesia_base"),
    ("RABBITMQ_MNESIA_DIR", "mnesia_base"),
    ("RABBITMQ_QUORUM_DIR", "queue_directory.quorum"),
    ("RABBITMQ_STREAM_DIR", "queue_directory.stream"),
    (
        "RABBITMQ_VM_MEMORY_HIGH_WATERMARK",
        "vm_memory_high_watermark",
    ),
    ("RABBITMQ_ERLANG_COOKIE", "erlang_cookie"),
    ("RABBITMQ_NODENAME", "nodename"),
    ("RABBITMQ_USE_LONGNAME", "nodename.long"),
];

/// Variables that override the files, or have no equivalent there. The `other_image.*` keys come from Bitnami's image
/// and old versions of RabbitMQ's.
const OVERRIDES: [(&str, &str); 15] = [
    ("RABBITMQ_NODE_PORT", "node.port"),
    ("RABBITMQ_NODE_IP_ADDRESS", "node.ip"),
    ("RABBITMQ_DEFAULT_USER", "default_user"),
    ("RABBITMQ_DEFAULT_PASS", "default_pass"),
    ("RABBITMQ_DEFAULT_VHOST", "default_vhost"),
    ("RABBITMQ_MANAGEMENT_BIND_IP", "management.tcp.ip"),
    ("RABBITMQ_PASSWORD", "other_image.password"),
    ("RABBITMQ_PASSWORD_FILE", "other_image.password"),
    ("RABBITMQ_LOAD_DEFINITIONS", "other_image.definitions"),
    ("RABBITMQ_ENABLE_LDAP", "other_image.ldap"),
    ("RABBITMQ_SSL_CERTFILE", "other_image.tls.certfile"),
    ("RABBITMQ_SSL_VERIFY", "other_image.tls.verify"),
    (
        "RABBITMQ_SSL_FAIL_IF_NO_PEER_CERT",
        "other_image.tls.required",
    ),
    (
        "RABBITMQ_MANAGEMENT_SSL_CERTFILE",
        "other_image.tls.management",
    ),
    (
        "RABBITMQ_MANAGEMENT_SSL_VERIFY",
        "other_image.tls.management_verify",
    ),
];

/// Variables that RabbitMQ also reads without [`PREFIX`]. The name with the prefix wins.
const WITHOUT_PREFIX: [&str; 16] = [
    "ADVANCED_CONFIG_FILE",
    "CONFIG_FILE",
    "CONFIG_FILES",
    "CONF_ENV_FILE",
    "DEFAULT_PASS",
    "DEFAULT_USER",
    "DEFAULT_VHOST",
    "ENABLED_PLUGINS",
    "ENABLED_PLUGINS_FILE",
    "MNESIA_BASE",
    "MNESIA_DIR",
    "NODE_IP_ADDRESS",
    "NODE_PORT",
    "SERVER_ADDITIONAL_ERL_ARGS",
    "SERVER_ERL_ARGS",
    "SERVER_START_ARGS",
];

/// The environment that RabbitMQ's start script would see.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Selects RabbitMQ's variables from the environment.
    pub(super) fn new(environment: &[(OsString, OsString)], invalid: &mut InvalidSettings) -> Self {
        let mut variables = BTreeMap::new();
        for (name, value) in environment {
            let Some(name) = name.to_str() else {
                continue;
            };
            if !name.starts_with(PREFIX) && !WITHOUT_PREFIX.contains(&name) {
                continue;
            }
            match value.to_str() {
                Some(value) => {
                    variables.insert(name.to_owned(), value.to_owned());
                }
                None => invalid.add_at(Origin::Variable(name.to_owned()), name, "must be UTF-8"),
            }
        }
        Self(variables)
    }

    /// Adds the variables in `rabbitmq-env.conf`. As in a shell, they override variables of the same name.
    pub(super) fn add_file(&mut self, file: &File, invalid: &mut InvalidSettings) {
        for (index, line) in file.text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            match assignment(line) {
                Some((name, value)) => {
                    self.0.insert(name.to_owned(), value.to_owned());
                }
                None => {
                    let text = "the broker does not run this file in a shell; write plain `NAME=value` lines, without \
                        `$`, `~` or commands";
                    invalid.add_at(file.origin(index + 1), "unsupported line", text);
                }
            }
        }
    }

    /// Returns a variable such as `RABBITMQ_NODE_PORT`, falling back to `NODE_PORT`.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        [name, name.trim_start_matches(PREFIX)]
            .into_iter()
            .filter_map(|spelling| self.0.get(spelling))
            .map(String::as_str)
            .find(|value| is_set(name, value))
    }

    /// Returns the settings that files can override.
    pub(super) fn defaults(&self) -> Vec<Entry> {
        self.entries(&DEFAULTS)
    }

    /// Returns the settings that override files.
    pub(super) fn overrides(&self) -> Vec<Entry> {
        self.entries(&OVERRIDES)
    }

    fn entries(&self, keys: &[(&str, &str)]) -> Vec<Entry> {
        let entry =
            |(name, key): &(&str, &str)| Some(Entry::of_variable(name, key, self.get(name)?));
        keys.iter().filter_map(entry).collect()
    }
}

/// Returns false for values that count as unset.
fn is_set(name: &str, value: &str) -> bool {
    // Kubernetes injects such a URL as `RABBITMQ_NODE_PORT` if there is a Service named `rabbitmq-node`.
    if name.ends_with("_PORT") && value.starts_with("tcp://") {
        return false;
    }
    // Compose passes an empty value for variables missing from `.env`. Only an empty plugin list is meaningful.
    !value.is_empty() || name == "RABBITMQ_ENABLED_PLUGINS"
}

/// Parses a shell `NAME=value` line. Returns `None` if evaluating it would take a real shell.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_start_matches("export ").split_once('=')?;
    if !name
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || it == '_')
    {
        return None;
    }
    let (value, rest) = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => value[1..].split_once(quote)?,
        // A shell would expand this to a home directory.
        Some('~') => return None,
        _ if value.contains([';', '&', '"', '\'']) => return None,
        _ => value.split_once(char::is_whitespace).unwrap_or((value, "")),
    };
    let rest = rest.trim_start();
    // The node name often contains `$HOSTNAME`. That's fine, because the broker doesn't use it.
    let is_literal = name.ends_with("NODENAME") || !value.contains(['$', '`', '\\']);
    (is_literal && (rest.is_empty() || rest.starts_with('#'))).then_some((name, value))
}
