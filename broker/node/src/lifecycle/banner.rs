//! The human-readable summary that a node prints once its ports are open.

use std::fmt::Write;
use std::path;

use tracing::{Level, enabled};
use warren_auth::Authenticator;
use warren_config::Config;
use warren_contract::local_access::local_host;
use warren_net::port::Service;
use warren_platform::logging::{self, LogFormat};

use super::ports::Ports;

/// Prints the data directory, the addresses and the default login, unless the logs are JSON or quieter than `info`.
///
/// `authentication` is `None` on a follower, which doesn't know the users. The login appears only while the built-in
/// `guest` exists, so a configured password is never printed.
pub(super) fn print(config: &Config, ports: &Ports, authentication: Option<&Authenticator>) {
    if config.logging.format != LogFormat::Text || !enabled!(Level::INFO) {
        return;
    }
    let data_dir = path::absolute(&config.data_dir).unwrap_or_else(|_| config.data_dir.clone());
    let mut rows = vec![("Data directory", data_dir.display().to_string())];
    rows.extend(urls(config, ports));
    if let Some(authentication) = authentication
        && authentication.has_built_in_guest()
    {
        let scope = if authentication.accepts_guest_from_other_hosts() {
            "from any host"
        } else {
            "localhost only"
        };
        rows.push(("Default login", format!("guest / guest ({scope})")));
    }

    let mut banner = format!("\n  Warren {} is running.\n\n", env!("CARGO_PKG_VERSION"));
    for (label, value) in rows {
        let _ = writeln!(banner, "  {label:<16}{value}");
    }
    logging::print(&banner);
}

/// Returns a label and a URL for each open port, as a client on this host would write it.
fn urls(config: &Config, ports: &Ports) -> Vec<(&'static str, String)> {
    let ui_path = format!("{}/", config.management.normalized_prefix());
    let services = [
        (Service::Amqp, "AMQP", "amqp", ""),
        (Service::Amqps, "AMQP", "amqps", ""),
        (Service::Management, "Management UI", "http", &ui_path),
        (Service::ManagementHttps, "Management UI", "https", &ui_path),
        (Service::Metrics, "Metrics", "http", "/metrics"),
        (Service::MetricsHttps, "Metrics", "https", "/metrics"),
    ];
    let mut urls = Vec::new();
    for (service, label, scheme, path) in services {
        // Without this listener, the HTTP port serves only local CLI commands.
        if service == Service::Management && config.listeners.management.is_none() {
            continue;
        }
        for mut address in ports.addresses(service) {
            let scope = if address.ip().is_unspecified() {
                " (listening on all interfaces)"
            } else {
                ""
            };
            address.set_ip(local_host(address.ip()));
            urls.push((label, format!("{scheme}://{address}{path}{scope}")));
        }
    }
    urls
}
