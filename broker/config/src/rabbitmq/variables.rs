//! RabbitMQ's environment variables, also those in `rabbitmq-env.conf`.

use std::collections::BTreeMap;
use std::ffi::OsString;

use super::files::File;
use super::{Entry, InvalidSettings, Origin};

const PREFIX: &str = "RABBITMQ_";

/// Variables whose setting a file can replace.
const DEFAULTS: [(&str, &str); 7] = [
    ("RABBITMQ_LOGS", "log.file"),
    ("RABBITMQ_MNESIA_BASE", "mnesia_base"),
    ("RABBITMQ_MNESIA_DIR", "mnesia_base"),
    (
        "RABBITMQ_VM_MEMORY_HIGH_WATERMARK",
        "vm_memory_high_watermark",
    ),
    ("RABBITMQ_ERLANG_COOKIE", "erlang_cookie"),
    ("RABBITMQ_NODENAME", "nodename"),
    ("RABBITMQ_USE_LONGNAME", "nodename.long"),
];

/// Variables that replace the setting of a file, or that no file has. The keys `other_image.*` belong to Bitnami's image
/// and to old versions of RabbitMQ's.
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

/// Variables for which an empty value is not the same as no value.
const MAY_BE_EMPTY: [&str; 3] = [
    "RABBITMQ_DEFAULT_USER",
    "RABBITMQ_DEFAULT_PASS",
    "RABBITMQ_ENABLED_PLUGINS",
];

/// The variables whose names begin with `RABBITMQ_`.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Selects RabbitMQ's variables from the environment.
    pub(super) fn new(environment: &[(OsString, OsString)], invalid: &mut InvalidSettings) -> Self {
        let mut variables = Self(BTreeMap::new());
        for (name, value) in environment {
            let Some(name) = name.to_str().filter(|name| name.starts_with(PREFIX)) else {
                continue;
            };
            match value.to_str() {
                Some(value) => variables.insert(name.to_owned(), value),
                None => invalid.add_at(Origin::Variable(name.to_owned()), name, "must be UTF-8"),
            }
        }
        variables
    }

    fn insert(&mut self, name: String, value: &str) {
        // Kubernetes sets `RABBITMQ_NODE_PORT` to such a URL for a Service named `rabbitmq-node`.
        let is_link = name.ends_with("_PORT") && value.starts_with("tcp://");
        let is_unset = value.is_empty() && !MAY_BE_EMPTY.contains(&name.as_str());
        if !is_link && !is_unset {
            self.0.insert(name, value.to_owned());
        }
    }

    /// Adds the variables of `rabbitmq-env.conf` that the environment does not have.
    pub(super) fn add_file(&mut self, file: &File, invalid: &mut InvalidSettings) {
        let mut of_file = Self(BTreeMap::new());
        for (index, line) in file.text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            match assignment(line) {
                Some((name, value)) => of_file.insert(format!("{PREFIX}{name}"), value),
                None => {
                    let text = "the broker runs no shell for this file; write `NAME=value`, without `$` and commands";
                    invalid.add_at(file.origin(index + 1), "unsupported line", text);
                }
            }
        }
        of_file.0.append(&mut self.0);
        *self = of_file;
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns the settings that files can replace.
    pub(super) fn defaults(&self) -> Vec<Entry> {
        self.entries(&DEFAULTS)
    }

    /// Returns the settings that replace those of files.
    pub(super) fn overrides(&self) -> Vec<Entry> {
        self.entries(&OVERRIDES)
    }

    fn entries(&self, keys: &[(&str, &str)]) -> Vec<Entry> {
        let entry =
            |(name, key): &(&str, &str)| Some(Entry::of_variable(name, key, self.get(name)?));
        keys.iter().filter_map(entry).collect()
    }
}

/// Parses a shell's `NAME=value`, and removes the prefix `RABBITMQ_`. `None`: only a shell knows the effect of the line.
fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.trim_start_matches("export ").split_once('=')?;
    let name = name.strip_prefix(PREFIX).unwrap_or(name);
    if !name
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || it == '_')
    {
        return None;
    }
    let (value, rest) = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => value[1..].split_once(quote)?,
        _ if value.contains([';', '&', '"', '\'']) => return None,
        _ => value.split_once(char::is_whitespace).unwrap_or((value, "")),
    };
    let rest = rest.trim_start();
    // The broker does not use the node's name, which often contains `$HOSTNAME`.
    let is_literal = name == "NODENAME" || !value.contains(['$', '`', '\\']);
    (is_literal && (rest.is_empty() || rest.starts_with('#'))).then_some((name, value))
}
