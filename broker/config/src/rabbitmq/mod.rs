//! The configuration of RabbitMQ's container image, as a layer above the defaults.
//!
//! Settings that Warren has apply. The log names all others. On a host these files may belong to another
//! program, so only a container reads them.

mod conf;
mod convert;
mod erlang;
mod files;
pub mod plugins;
#[cfg(test)]
mod tests;
mod unsupported;

use std::ffi::OsString;

use toml::Value;

use crate::error::InvalidSettings;
use crate::origin::Origin;

/// A setting of RabbitMQ.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    /// The key as in `rabbitmq.conf`, such as `listeners.tcp.default`.
    key: String,
    value: String,
    origin: Origin,
}

/// RabbitMQ's configuration as settings of Warren.
#[derive(Debug, Default)]
pub(super) struct Converted {
    /// Keys with their section, such as `listeners.amqp`.
    pub(super) settings: Vec<(&'static str, Value, Origin)>,
    /// `default_user`, `default_pass` and `default_vhost`.
    pub(super) default_variables: Vec<(OsString, OsString)>,
    /// A line for each setting without effect, with the reason or the replacement.
    pub(super) unsupported: Vec<String>,
}

/// Reads the files and variables of RabbitMQ's image.
pub(super) fn read(variables: &[(OsString, OsString)], invalid: &mut InvalidSettings) -> Converted {
    let mut entries: Vec<Entry> = Vec::new();
    for entry in files::entries(variables, invalid) {
        // The last value of a key applies.
        entries.retain(|earlier| earlier.key != entry.key);
        entries.push(entry);
    }
    convert::convert(&entries, invalid)
}
