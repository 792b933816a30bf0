//! Converts RabbitMQ settings to Warren settings.
//!
//! Access-related keys depend on each other, so each topic is converted as a whole by its own module, which *takes* the
//! keys that it implements. [`unsupported`] then decides what to do with the rest.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use toml::Value;

use super::unsupported::{self, Verdict};
use super::{
    Converted, Entry, InvalidSettings, Origin, cluster, listeners, logins, plugins, tls, tokens,
    users,
};
use crate::defaults::is_rabbitmq_volume;
use crate::limits::{CHANNEL_MAX, FRAME_MAX, MESSAGE_BYTES_MAX};

/// Key-value pairs that match what Warren always does, and so need no conversion.
const FIXED_VALUES: [(&str, &str); 15] = [
    (
        "credential_validator.validation_backend",
        "rabbit_credential_validator_accept_everything",
    ),
    ("definitions.import_backend", "local_filesystem"),
    ("hipe_compile", "false"),
    ("log.console", "true"),
    ("log.file", "-"),
    ("log.file", "false"),
    ("management.disable_stats", "false"),
    ("management.listener", "none"),
    ("management.ssl", "none"),
    ("management.tcp", "none"),
    ("management_agent.disable_metrics_collector", "false"),
    ("prometheus.ssl", "none"),
    ("ssl_cert_login_san_index", "0"),
    ("ssl_options", "none"),
    ("ssl_options.honor_cipher_order", "true"),
];

/// The highest fraction of the memory limit for `memory.high_watermark`.
const WATERMARK_MAX: f64 = 0.8;

/// Converts all settings. Each key must occur only once.
pub(super) fn convert(entries: &[Entry], invalid: &mut InvalidSettings) -> Converted {
    let mut converter = Converter {
        entries,
        taken: BTreeSet::new(),
        values: BTreeMap::new(),
        converted: Converted::default(),
        invalid,
    };
    let https = listeners::convert(&mut converter);
    tls::convert(&mut converter, &https);
    converter.close_tls_ports_without_certificate();
    converter.convert_cors_origins();
    logins::convert(&mut converter);
    cluster::check(&mut converter);
    converter.converted.token_restrictions = tokens::restrictions(&converter);
    converter.converted.first_user = users::convert(&mut converter);
    for entry in entries {
        if !converter.taken.contains(entry.key.as_str()) {
            converter.add_remaining(entry);
        }
    }
    let values = converter.values.into_iter();
    let settings = values.map(|(key, (value, origin))| (key, value, origin));
    converter.converted.settings = settings.collect();
    converter.converted
}

/// RabbitMQ's settings, and the result so far.
pub(super) struct Converter<'e> {
    entries: &'e [Entry],
    /// Keys that have been converted or rejected.
    taken: BTreeSet<&'e str>,
    values: BTreeMap<&'static str, (Value, Origin)>,
    pub(super) converted: Converted,
    invalid: &'e mut InvalidSettings,
}

impl<'e> Converter<'e> {
    pub(super) fn get(&self, key: &str) -> Option<&'e Entry> {
        self.entries.iter().find(|entry| entry.key == key)
    }

    pub(super) fn value(&self, key: &str) -> Option<&'e str> {
        self.get(key).map(|entry| entry.value.as_str())
    }

    pub(super) fn section(&self, section: &str) -> Vec<&'e Entry> {
        let entries = self.entries.iter();
        entries.filter(|entry| entry.is_in(section)).collect()
    }

    /// Returns an entry and marks it as handled.
    pub(super) fn take(&mut self, key: &str) -> Option<&'e Entry> {
        let entry = self.get(key)?;
        self.taken.insert(&entry.key);
        Some(entry)
    }

    /// Returns a section's entries and marks them as handled.
    pub(super) fn take_section(&mut self, section: &str) -> Vec<&'e Entry> {
        let entries = self.section(section);
        self.taken
            .extend(entries.iter().map(|entry| entry.key.as_str()));
        entries
    }

    /// Returns the list of enabled plugins, if there is one and no plugin in it satisfies `matches`.
    pub(super) fn list_without_plugin(&self, matches: impl Fn(&str) -> bool) -> Option<&'e Entry> {
        let entries = self.entries.iter();
        let mut plugins = entries.filter_map(|entry| entry.key.strip_prefix("plugins."));
        if plugins.any(matches) {
            return None;
        }
        self.get("plugins")
    }

    pub(super) fn set(&mut self, setting: &'static str, value: impl Into<Value>, entry: &Entry) {
        let value = (value.into(), entry.origin.clone());
        self.values.insert(setting, value);
    }

    /// Sets a variant of an enum, or a list of them.
    pub(super) fn set_serialized(
        &mut self,
        setting: &'static str,
        value: impl Serialize,
        entry: &Entry,
    ) {
        let value = Value::try_from(value).expect("the name of a variant is valid TOML");
        self.set(setting, value, entry);
    }

    /// Parses a value, or rejects it with the parser's description of the valid values.
    pub(super) fn parse<T>(
        &mut self,
        entry: &Entry,
        parser: fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        match parser(&entry.value) {
            Ok(value) => Some(value),
            Err(expected) => {
                self.refuse_value(entry, &expected);
                None
            }
        }
    }

    /// Reports an error that prevents startup. `text` gives the reason and the fix.
    pub(super) fn refuse(&mut self, entry: &Entry, text: impl Into<String>) {
        self.invalid
            .add_at(entry.origin.clone(), entry.name(), text);
    }

    pub(super) fn refuse_value(&mut self, entry: &Entry, expected: &str) {
        self.refuse(entry, format!("is {:?}; must be {expected}", entry.value));
    }

    /// Adds a warning to log at startup.
    pub(super) fn note(&mut self, line: String) {
        self.converted.unsupported.push(line);
    }

    /// Drops TLS listeners that have no certificate. RabbitMQ starts with such a listener and fails every handshake, so
    /// it must not be an error.
    fn close_tls_ports_without_certificate(&mut self) {
        if self.values.contains_key("tls.certificate") {
            return;
        }
        for setting in [
            "listeners.amqps",
            "listeners.management_https",
            "listeners.metrics_https",
        ] {
            let is_open = |(addresses, _): &(Value, Origin)| {
                addresses.as_array().is_some_and(|it| !it.is_empty())
            };
            if self.values.get(setting).is_some_and(is_open)
                && let Some((_, origin)) = self.values.remove(setting)
            {
                self.note(format!("{origin}: this TLS port has no certificate, so it is ignored; set ssl_options.certfile and ssl_options.keyfile"));
            }
        }
    }

    fn convert_cors_origins(&mut self) {
        let entries = self.take_section("management.cors.allow_origins");
        if let Some(first) = entries.first() {
            let origins = entries.iter().map(|entry| entry.value.as_str());
            let origins: Vec<_> = origins.filter(|origin| *origin != "none").collect();
            self.set("management.cors_origins", origins, first);
        }
    }

    /// Converts, warns about or rejects a setting that doesn't depend on any other.
    fn add_remaining(&mut self, entry: &Entry) {
        match self.add(entry) {
            Ok(true) => {}
            Ok(false) => match unsupported::judge(entry) {
                Verdict::Warning(line) => self.note(line),
                Verdict::Error(text) => self.refuse(entry, text),
                Verdict::Off => {}
            },
            Err(expected) => self.refuse_value(entry, &expected),
        }
    }

    /// Converts one setting. Returns false if Warren doesn't support it. The error describes the valid values.
    fn add(&mut self, entry: &Entry) -> Result<bool, String> {
        let key = entry.key.as_str();
        let value = entry.value.as_str();
        if FIXED_VALUES.contains(&(key, value)) || key == "plugins" {
            return Ok(true);
        }
        if let Some(plugin) = key.strip_prefix("plugins.") {
            return Ok(plugins::is_contained(plugin));
        }
        match key {
            "management.path_prefix" => self.set("management.path_prefix", value, entry),
            "prometheus.return_per_object_metrics" => {
                self.set("metrics.per_object", boolean(value)?, entry)
            }
            "default_queue_type" => self.set("default_queue_type", queue_type(value)?, entry),
            "definitions.skip_if_unchanged" => {
                self.set("skip_unchanged_definitions", boolean(value)?, entry);
            }
            // The default data directory is already inside a volume at this path.
            "mnesia_base" | "mnesia.dir" if is_rabbitmq_volume(value) => {}
            "mnesia_base" | "mnesia.dir" => self.set("data_dir", format!("{value}/warren"), entry),
            _ => return Ok(self.add_limit(entry)? || self.add_log(entry)?),
        }
        Ok(true)
    }

    fn add_limit(&mut self, entry: &Entry) -> Result<bool, String> {
        let value = entry.value.as_str();
        match entry.key.as_str() {
            "vm_memory_high_watermark" | "vm_memory_high_watermark.relative" => {
                let part: f64 = value.parse().map_err(|_| "a fraction such as 0.6")?;
                self.set("memory.high_watermark", part.min(WATERMARK_MAX), entry);
                Ok(part <= WATERMARK_MAX)
            }
            "vm_memory_high_watermark.absolute" => {
                self.set("memory.high_watermark", bytes(value)?, entry);
                Ok(true)
            }
            "max_message_size" => {
                let max = i64::try_from(MESSAGE_BYTES_MAX).unwrap_or(i64::MAX);
                let size = bytes(value)?;
                self.set("max_message_bytes", size.min(max), entry);
                Ok(size <= max)
            }
            "consumer_timeout" => {
                self.set("consumer_timeout_ms", timeout_millis(value)?, entry);
                Ok(true)
            }
            "vhost_max" if value == "infinity" => Ok(true),
            "vhost_max" => {
                let count: u32 = value.parse().map_err(|_| "a number, or infinity")?;
                self.set("limits.vhosts", count, entry);
                Ok(true)
            }
            "channel_max" => Ok(value == CHANNEL_MAX.to_string()),
            "frame_max" => Ok(value == FRAME_MAX.to_string()),
            "heartbeat" => {
                let seconds: u16 = value.parse().map_err(|_| "seconds from 0 to 65535")?;
                self.set("heartbeat_seconds", i64::from(seconds), entry);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn add_log(&mut self, entry: &Entry) -> Result<bool, String> {
        match entry.key.as_str() {
            "log.level" | "log.default.level" | "log.console.level" => {
                self.set("logging.filter", level(&entry.value)?, entry);
            }
            "log.console.formatter" => {
                let is_json = entry.value == "json";
                let format = if is_json { "json" } else { "text" };
                self.set("logging.format", format, entry);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "true or false".to_owned())
}

/// Parses a number of bytes with an optional unit, such as `512MiB`.
fn bytes(text: &str) -> Result<i64, String> {
    let end = text.find(|character: char| !character.is_ascii_digit());
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "k" | "ki" | "kib" => Some(1 << 10),
        "m" | "mi" | "mib" => Some(1 << 20),
        "g" | "gi" | "gib" => Some(1 << 30),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        _ => None,
    };
    factor
        .zip(number.parse::<i64>().ok())
        .and_then(|(factor, number)| number.checked_mul(factor))
        .ok_or_else(|| "a number of bytes such as 536870912 or 512MiB".to_owned())
}

/// Parses a timeout in milliseconds. Returns 0 for the words that disable it.
fn timeout_millis(text: &str) -> Result<i64, String> {
    if matches!(text, "undefined" | "false" | "infinity") {
        return Ok(0);
    }
    match text.parse::<u128>() {
        // Erlang integers are unbounded, and some files use a huge one to mean "never".
        Ok(millis) => Ok(i64::try_from(millis).unwrap_or(i64::MAX)),
        Err(_) => Err("milliseconds such as 1800000, or undefined".to_owned()),
    }
}

/// Parses a queue type. Like RabbitMQ, also accepts the Erlang module name.
fn queue_type(text: &str) -> Result<&'static str, String> {
    match text {
        "classic" | "rabbit_classic_queue" => Ok("classic"),
        "quorum" | "rabbit_quorum_queue" => Ok("quorum"),
        "stream" | "rabbit_stream_queue" => Ok("stream"),
        _ => Err("classic, quorum or stream".to_owned()),
    }
}

fn level(text: &str) -> Result<&'static str, String> {
    match text {
        "debug" => Ok("debug"),
        "info" => Ok("info"),
        "notice" | "warning" => Ok("warn"),
        "error" | "critical" | "alert" | "emergency" => Ok("error"),
        "none" => Ok("off"),
        _ => Err("debug, info, notice, warning, error, critical or none".to_owned()),
    }
}
