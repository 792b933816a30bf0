//! Converts the AMQP, management and metrics listeners.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::Entry;
use super::convert::{Converter, boolean};
use crate::sections::CLOSED;

/// The sections, such as `management.ssl`, that hold TLS options for the HTTPS listeners that RabbitMQ would open.
pub(super) type HttpsSections = Vec<&'static str>;

/// Converts the addresses of all listeners.
pub(super) fn convert(converter: &mut Converter<'_>) -> HttpsSections {
    amqp(converter, "listeners.tcp", "listeners.amqp");
    amqp(converter, "listeners.ssl", "listeners.amqps");
    amqp_of_variables(converter);
    if let Some(entry) = converter.take("proxy_protocol")
        && converter.parse(entry, boolean) == Some(true)
    {
        // RabbitMQ expects the header from all clients.
        converter.set("accept.proxy_sources", vec!["0.0.0.0/0", "::/0"], entry);
    }
    let mut sections = management(converter);
    sections.extend(prometheus(converter));
    sections
}

fn amqp(converter: &mut Converter<'_>, section: &str, setting: &'static str) {
    let entries = converter.take_section(section);
    let Some(first) = entries.first() else {
        return;
    };
    let mut addresses = Vec::new();
    // A single `none` disables the listeners on the other lines too.
    if !entries.iter().any(|entry| entry.value == "none") {
        for entry in &entries {
            addresses.extend(converter.parse(entry, address).map(|it| it.to_string()));
        }
    }
    converter.set(setting, addresses, first);
}

/// Converts `RABBITMQ_NODE_IP_ADDRESS` and `RABBITMQ_NODE_PORT`, which apply only without `listeners.tcp`.
fn amqp_of_variables(converter: &mut Converter<'_>) {
    if let Some((address, entry)) = socket(converter, "node", 5672)
        && converter.section("listeners.tcp").is_empty()
    {
        converter.set("listeners.amqp", vec![address], entry);
    }
}

fn management(converter: &mut Converter<'_>) -> HttpsSections {
    const OLD_TLS: &str = "management.listener.ssl_opts";
    if let Some(list) = converter.list_without_plugin(serves_management) {
        close_port(
            converter,
            "listeners.management",
            "rabbitmq_management",
            list,
        );
        for section in ["management.tcp", "management.ssl", "management.listener"] {
            converter.take_section(section);
        }
        return Vec::new();
    }
    let mut plain = socket(converter, "management.tcp", 15672);
    let mut secure = Vec::new();
    let mut sections = Vec::new();
    if let Some(listener) = socket(converter, "management.ssl", 15671) {
        secure.push(listener);
        sections.push("management.ssl");
    }
    let old = socket(converter, "management.listener", 15672);
    let old_has_tls = converter.take("management.listener.ssl");
    // RabbitMQ ignores the legacy listener if both newer ones are configured.
    let has_both = plain.is_some() && !secure.is_empty();
    if old_has_tls.is_some_and(|entry| entry.value != "false") && !has_both {
        secure.extend(old);
        sections.push(OLD_TLS);
    } else {
        plain = plain.or(old);
        converter.take_section(OLD_TLS);
    }
    if let Some((_, entry)) = secure.first() {
        let addresses: Vec<_> = secure.iter().map(|(address, _)| address.as_str()).collect();
        converter.set("listeners.management_https", addresses, entry);
        // With HTTPS enabled, RabbitMQ opens the HTTP port only if it is configured explicitly.
        converter.set("listeners.management", CLOSED, entry);
    }
    if let Some((address, entry)) = plain {
        converter.set("listeners.management", address, entry);
    }
    sections
}

/// Returns whether a plugin is `rabbitmq_management` or depends on it.
fn serves_management(plugin: &str) -> bool {
    plugin.ends_with("_management") || matches!(plugin, "rabbitmq_top" | "rabbitmq_tracing")
}

fn prometheus(converter: &mut Converter<'_>) -> Option<&'static str> {
    if let Some(list) = converter.list_without_plugin(|plugin| plugin.ends_with("_prometheus")) {
        close_port(converter, "listeners.metrics", "rabbitmq_prometheus", list);
        converter.take_section("prometheus");
        return None;
    }
    if let Some((address, entry)) = socket(converter, "prometheus.tcp", 15692) {
        converter.set("listeners.metrics", address, entry);
    }
    let closes_http = ["prometheus.tcp.listener", "prometheus.tcp"].map(|key| converter.take(key));
    let (address, entry) = socket(converter, "prometheus.ssl", 15691)?;
    converter.set("listeners.metrics_https", vec![address], entry);
    // Unlike the management API, metrics keep their HTTP port by default when HTTPS is enabled.
    if let Some(entry) = closes_http.into_iter().flatten().next() {
        converter.set("listeners.metrics", CLOSED, entry);
    }
    Some("prometheus.ssl")
}

/// Closes the port of a plugin that `list` does not enable.
fn close_port(converter: &mut Converter<'_>, setting: &'static str, plugin: &str, list: &Entry) {
    converter.set(setting, CLOSED, list);
    converter.note(format!(
        "{}: the plugin {plugin} is not enabled, so its port is closed; enable the plugin, or set {setting}",
        list.origin
    ));
}

/// Returns the address from a section's `ip` and `port`, with the section's first entry, or `None` if the section is
/// empty.
fn socket<'e>(
    converter: &mut Converter<'e>,
    section: &str,
    default_port: u16,
) -> Option<(String, &'e Entry)> {
    // Skip an empty Erlang list, which appears under the section's own key.
    let mut entries = converter.section(section).into_iter();
    let first = entries.find(|entry| entry.key != section)?;
    let ip_entry = converter.take(&format!("{section}.ip"));
    let port_entry = converter.take(&format!("{section}.port"));
    // An invalid value already prevents startup. Substitute the default so that the listener's other keys still get
    // checked.
    let ip = ip_entry.and_then(|entry| converter.parse(entry, ip));
    let port = port_entry.and_then(|entry| converter.parse(entry, port));
    let ip = ip.unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
    let address = SocketAddr::new(ip, port.unwrap_or(default_port));
    Some((address.to_string(), first))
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
    let text = match text.trim_start_matches('[').trim_end_matches(']') {
        "localhost" => "127.0.0.1",
        "auto" => "::",
        text => text,
    };
    text.parse()
        .map_err(|_| "an IP address such as 0.0.0.0".to_owned())
}

fn port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| {
        "a port from 0 to 65535, such as 5672, or an address such as 127.0.0.1:5672".to_owned()
    })
}
