//! Converts RabbitMQ's settings to settings of Warren.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use toml::Value;

use super::{Converted, Entry, InvalidSettings, Origin, plugins, unsupported};
use crate::limits::{CHANNEL_MAX, FRAME_MAX, MESSAGE_BYTES_MAX};

/// Settings whose value has the same meaning in Warren.
const SAME_VALUES: [(&str, &str); 7] = [
    ("ssl_options.cacertfile", "tls.ca"),
    ("ssl_options.certfile", "tls.certificate"),
    ("ssl_options.keyfile", "tls.key"),
    ("load_definitions", "definitions"),
    ("management.load_definitions", "definitions"),
    ("definitions.local.path", "definitions"),
    ("management.path_prefix", "management.path_prefix"),
];

/// Settings that describe what Warren always does.
const FIXED_VALUES: [(&str, &str); 18] = [
    ("auth_backends.1", "internal"),
    ("auth_backends.1", "rabbit_auth_backend_internal"),
    ("default_permissions.configure", ".*"),
    ("default_permissions.read", ".*"),
    ("default_permissions.write", ".*"),
    ("default_user_tags.administrator", "true"),
    ("definitions.import_backend", "local_filesystem"),
    ("hipe_compile", "false"),
    ("log.console", "true"),
    ("log.file", "-"),
    ("log.file", "false"),
    ("management.disable_stats", "false"),
    ("management.listener.ssl", "false"),
    ("management_agent.disable_metrics_collector", "false"),
    ("prometheus.return_per_object_metrics", "false"),
    ("ssl_cert_login_san_index", "0"),
    ("ssl_options.honor_cipher_order", "true"),
    ("ssl_options.versions.1", "tlsv1.2"),
];

/// Ports of HTTP servers: the prefix of the keys, Warren's setting and the default port.
const HTTP_PORTS: [(&str, &str, u16); 5] = [
    ("management.tcp.", "listeners.management", 15672),
    ("management.listener.", "listeners.management", 15672),
    ("management.ssl.", "listeners.management_https", 15671),
    ("prometheus.tcp.", "listeners.metrics", 15692),
    ("prometheus.ssl.", "listeners.metrics_https", 15691),
];

/// The valid values of `auth_mechanisms` if no client could log in with a certificate.
const WITHOUT_CERTIFICATE_NAME: &str = "listed with PLAIN, or used with `ssl_options.verify = verify_peer` and the subject or the \
                                        first alternative name of type dns, email or uri";

/// The highest fraction of the memory limit for `memory.high_watermark`.
const WATERMARK_MAX: f64 = 0.8;

/// Converts all settings. A key occurs once.
pub(super) fn convert(entries: &[Entry], invalid: &mut InvalidSettings) -> Converted {
    let mut converter = Converter {
        entries,
        values: BTreeMap::new(),
        converted: Converted::default(),
    };
    for entry in entries {
        match converter.add(entry) {
            Ok(true) => {}
            Ok(false) => {
                let line = unsupported::describe(entry);
                converter.converted.unsupported.push(line);
            }
            Err(expected) => {
                let text = format!("is {:?}; must be {expected}", entry.value);
                invalid.add_at(entry.origin.clone(), &entry.key, text);
            }
        }
    }
    let values = converter.values.into_iter();
    let settings = values.map(|(key, (value, origin))| (key, value, origin));
    converter.converted.settings = settings.collect();
    converter.converted
}

struct Converter<'e> {
    entries: &'e [Entry],
    values: BTreeMap<&'static str, (Value, Origin)>,
    converted: Converted,
}

impl Converter<'_> {
    /// Adds a setting. Returns false if Warren does not have it, or a description of valid values.
    fn add(&mut self, entry: &Entry) -> Result<bool, String> {
        let (key, value) = (entry.key.as_str(), entry.value.as_str());
        if FIXED_VALUES.contains(&(key, value)) {
            return Ok(true);
        }
        if let Some((_, setting)) = SAME_VALUES.iter().find(|(name, _)| *name == key) {
            self.set(setting, value, entry);
            return Ok(true);
        }
        if key == "mnesia_base" {
            // The default data directory is in the volume at this path.
            if !value.starts_with("/var/lib/rabbitmq") {
                self.set("data_dir", format!("{value}/warren"), entry);
            }
            return Ok(true);
        }
        let known = self.add_port(entry)? || self.add_tls(entry)? || self.add_user(entry)?;
        let known = known || self.add_certificate_login(entry)?;
        Ok(known || self.add_proxy(entry)? || self.add_limit(entry)? || self.add_log(entry)?)
    }

    fn set(&mut self, setting: &'static str, value: impl Into<Value>, entry: &Entry) {
        let value = (value.into(), entry.origin.clone());
        self.values.insert(setting, value);
    }

    /// Adds an element to a list, which is empty without an element.
    fn push(&mut self, setting: &'static str, element: Option<String>, entry: &Entry) {
        let empty = || (Value::Array(Vec::new()), entry.origin.clone());
        let (list, _) = self.values.entry(setting).or_insert_with(empty);
        if let (Value::Array(list), Some(element)) = (list, element) {
            list.push(element.into());
        }
    }

    fn value_of(&self, key: &str) -> Option<&str> {
        let entry = self.entries.iter().find(|entry| entry.key == key);
        entry.map(|entry| entry.value.as_str())
    }

    fn add_proxy(&mut self, entry: &Entry) -> Result<bool, String> {
        if entry.key != "proxy_protocol" {
            return Ok(false);
        }
        // RabbitMQ expects the header from all clients.
        if boolean(&entry.value)? {
            self.set("accept.proxy_sources", vec!["0.0.0.0/0", "::/0"], entry);
        }
        Ok(true)
    }

    fn add_port(&mut self, entry: &Entry) -> Result<bool, String> {
        for (prefix, setting) in [
            ("listeners.tcp", "listeners.amqp"),
            ("listeners.ssl", "listeners.amqps"),
        ] {
            if entry.key.starts_with(prefix) {
                let is_none = entry.value == "none";
                let address = (!is_none).then(|| address(&entry.value)).transpose()?;
                self.push(setting, address.map(|address| address.to_string()), entry);
                return Ok(true);
            }
        }
        for (prefix, setting, default) in HTTP_PORTS {
            let name = entry.key.strip_prefix(prefix);
            if !matches!(name, Some("port" | "ip")) {
                continue;
            }
            let part = |name| self.value_of(&format!("{prefix}{name}"));
            let port = part("port").map_or(Ok(default), port)?;
            let ip = part("ip").map_or_else(|| Ok(Ipv6Addr::UNSPECIFIED.into()), ip)?;
            let address = SocketAddr::new(ip, port).to_string();
            if setting.ends_with("_https") {
                self.set(setting, vec![address], entry);
            } else {
                self.set(setting, address, entry);
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn add_tls(&mut self, entry: &Entry) -> Result<bool, String> {
        let (setting, value) = match (entry.key.as_str(), entry.value.as_str()) {
            ("ssl_options.fail_if_no_peer_cert", _) => return Ok(true),
            ("ssl_options.verify", "verify_none") => ("tls.client_certificates", "none"),
            ("ssl_options.verify", "verify_peer") => {
                let is_required = self.value_of("ssl_options.fail_if_no_peer_cert") == Some("true");
                let mode = if is_required { "required" } else { "optional" };
                ("tls.client_certificates", mode)
            }
            ("ssl_options.verify", _) => return Err("verify_peer or verify_none".to_owned()),
            ("ssl_options.versions.1", "tlsv1.3") => {
                // A second version is an older one.
                let is_only = self.value_of("ssl_options.versions.2").is_none();
                ("tls.min_version", if is_only { "1.3" } else { "1.2" })
            }
            ("ssl_options.versions.2", "tlsv1.2" | "tlsv1.3") => return Ok(true),
            _ => return Ok(false),
        };
        self.set(setting, value, entry);
        Ok(true)
    }

    /// Adds a setting about logins with client certificates.
    fn add_certificate_login(&mut self, entry: &Entry) -> Result<bool, String> {
        let is_mechanism = entry.key.starts_with("auth_mechanisms");
        let name = self.certificate_name().filter(|_| self.offers("EXTERNAL"));
        match (entry.key.as_str(), entry.value.as_str()) {
            (_, "PLAIN" | "AMQPLAIN") if is_mechanism => return Ok(true),
            (_, "EXTERNAL") if is_mechanism => {
                if !self.offers("PLAIN") && !self.offers("AMQPLAIN") {
                    name.ok_or(WITHOUT_CERTIFICATE_NAME)?;
                    self.set("tls.login_required", true, entry);
                }
            }
            ("ssl_cert_login_from" | "ssl_cert_login_san_type", _) => {}
            _ => return Ok(false),
        }
        Ok(name
            .map(|name| self.set("tls.login_from", name, entry))
            .is_some())
    }

    /// Returns whether `auth_mechanisms` lists the mechanism.
    fn offers(&self, mechanism: &str) -> bool {
        let mut entries = self.entries.iter();
        entries.any(|entry| entry.key.starts_with("auth_mechanisms") && entry.value == mechanism)
    }

    /// Returns the value of `tls.login_from`. `None`: clients have no certificates, or Warren cannot read the name.
    fn certificate_name(&self) -> Option<&'static str> {
        let verifies = self.value_of("ssl_options.verify") == Some("verify_peer");
        if !verifies && self.value_of("ssl_cert_login_from").is_none() {
            return None;
        }
        let kind = self.value_of("ssl_cert_login_san_type").unwrap_or("dns");
        // Another index would select another user than in RabbitMQ.
        let is_first = matches!(self.value_of("ssl_cert_login_san_index"), None | Some("0"));
        match (self.value_of("ssl_cert_login_from"), kind) {
            (None | Some("distinguished_name"), _) => Some("distinguished_name"),
            (Some("common_name"), _) => Some("common_name"),
            (Some(from), _) if !from.starts_with("subject_alt") || !is_first => None,
            (_, "dns") => Some("san_dns"),
            (_, "email") => Some("san_email"),
            (_, "uri") => Some("san_uri"),
            _ => None,
        }
    }

    fn add_user(&mut self, entry: &Entry) -> Result<bool, String> {
        match (entry.key.as_str(), entry.value.as_str()) {
            ("default_user" | "default_pass" | "default_vhost", value) => {
                let variable = (entry.key.clone().into(), value.into());
                self.converted.default_variables.push(variable);
            }
            ("loopback_users", "none") => self.push("authentication.loopback_users", None, entry),
            (key, value) if key.starts_with("loopback_users.") => {
                let user = key.trim_start_matches("loopback_users.").to_owned();
                let is_listed = boolean(value)?.then_some(user);
                self.push("authentication.loopback_users", is_listed, entry);
            }
            (key, _) if key.starts_with("plugins.") => {
                return Ok(plugins::is_contained(key.trim_start_matches("plugins.")));
            }
            _ => return Ok(false),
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

/// Parses a port, or an address and a port such as `127.0.0.1:5672` or `:::5672`.
fn address(text: &str) -> Result<SocketAddr, String> {
    let (ip, port) = match text.rsplit_once(':') {
        Some((address, number)) => (ip(address)?, port(number)?),
        None => (Ipv6Addr::UNSPECIFIED.into(), port(text)?),
    };
    Ok(SocketAddr::new(ip, port))
}

fn ip(text: &str) -> Result<IpAddr, String> {
    let text = text.trim_start_matches('[').trim_end_matches(']');
    let text = if text == "localhost" {
        "127.0.0.1"
    } else {
        text
    };
    text.parse()
        .map_err(|_| "an IP address such as 0.0.0.0".to_owned())
}

fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| {
        "a port from 0 to 65535, such as 5672, or an address such as 127.0.0.1:5672".to_owned()
    })
}

fn boolean(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "true or false".to_owned())
}

/// Parses a number of bytes with an optional unit, such as `512MiB`.
fn bytes(text: &str) -> Result<i64, String> {
    let end = text.find(|character: char| !character.is_ascii_digit());
    let (number, unit) = text.split_at(end.unwrap_or(text.len()));
    let factor = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "k" | "kib" => Some(1 << 10),
        "m" | "mib" => Some(1 << 20),
        "g" | "gib" => Some(1 << 30),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        _ => None,
    };
    let bytes = factor.zip(number.parse::<i64>().ok());
    let bytes = bytes.and_then(|(factor, number)| number.checked_mul(factor));
    bytes.ok_or_else(|| "a number of bytes such as 536870912 or 512MiB".to_owned())
}

/// Parses a timeout in milliseconds. Returns 0 for the words that disable it.
fn timeout_millis(text: &str) -> Result<i64, String> {
    if matches!(text, "undefined" | "false" | "infinity") {
        return Ok(0);
    }
    match text.parse::<u128>() {
        // Erlang's integers have no limit, and some files use a huge one for "never".
        Ok(millis) => Ok(i64::try_from(millis).unwrap_or(i64::MAX)),
        Err(_) => Err("milliseconds such as 1800000, or undefined".to_owned()),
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
