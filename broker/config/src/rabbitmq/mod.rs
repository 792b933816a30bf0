//! Reads the configuration of RabbitMQ's container image, as a layer above the defaults.
//!
//! Settings that Warren supports are applied. An unsupported setting that restricts access is an error, so that the
//! broker is never more open than RabbitMQ would be; the rest are logged as warnings. The files are only read in a
//! container, since on a host they may belong to a real RabbitMQ.

mod cluster;
mod conf;
mod convert;
mod erlang;
mod files;
mod listeners;
mod logins;
pub mod plugins;
#[cfg(test)]
mod tests;
mod tls;
mod tokens;
mod unsupported;
mod users;
mod variables;

use std::ffi::OsString;

use toml::Value;

use crate::error::InvalidSettings;
use crate::origin::Origin;
use crate::sections::FirstUser;

/// A RabbitMQ setting.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    /// The key as in `rabbitmq.conf`, such as `listeners.tcp.default`.
    key: String,
    value: String,
    origin: Origin,
}

impl Entry {
    fn new(key: &str, value: &str, origin: Origin) -> Self {
        Self {
            key: key.to_owned(),
            value: value.to_owned(),
            origin,
        }
    }

    fn of_variable(name: &str, key: &str, value: &str) -> Self {
        Self::new(key, value, Origin::Variable(name.to_owned()))
    }

    /// Returns the name as the user wrote it: the variable if it holds just this setting, otherwise the key.
    fn name(&self) -> &str {
        match &self.origin {
            Origin::Variable(name) if !files::ARGUMENTS.contains(&name.as_str()) => name,
            _ => &self.key,
        }
    }

    /// Returns whether the key is `section` or nested under it.
    fn is_in(&self, section: &str) -> bool {
        let rest = self.key.strip_prefix(section);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// Returns false for values that turn a feature or limit off.
    fn is_enabled(&self) -> bool {
        !matches!(
            self.value.as_str(),
            "false" | "no" | "none" | "verify_none" | "infinity" | "-1"
        )
    }
}

/// RabbitMQ's configuration, converted to Warren settings.
#[derive(Debug, Default)]
pub(super) struct Converted {
    /// Keys with their section, such as `listeners.amqp`.
    pub(super) settings: Vec<(&'static str, Value, Origin)>,
    pub(super) first_user: FirstUser,
    pub(super) default_vhost: Option<String>,
    /// One warning per ignored setting, with the reason or an alternative.
    pub(super) unsupported: Vec<String>,
    /// Errors to report only if a later layer adds a token issuer.
    pub(super) token_restrictions: InvalidSettings,
}

/// Reads the files and variables of RabbitMQ's image. `mounts` is the content of `/proc/self/mountinfo`.
pub(super) fn read(
    variables: &[(OsString, OsString)],
    mounts: &str,
    invalid: &mut InvalidSettings,
) -> Converted {
    let mut entries: Vec<Entry> = Vec::new();
    for entry in files::entries(variables, mounts, invalid) {
        // The last value of a key applies.
        entries.retain(|earlier| earlier.key != entry.key);
        entries.push(entry);
    }
    convert::convert(&entries, invalid)
}
