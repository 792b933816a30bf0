//! The command line shared by `warren-sidecar` and `warren sidecar`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::bail;
use clap::Args;
use tracing::info;
use warren_platform::https_client::Authorities;
use warren_platform::logging::{self, LogFormat};
use warren_platform::socket::socket_address;
use warren_sidecar_protocol::Settings;

use crate::http_delivery::HttpFlags;
use crate::listener::{self, default_addresses, is_ready};
use crate::process;
use crate::relay::Shared;
use crate::token::Token;
use crate::upstream::Upstream;

/// The sidecar's command-line flags.
#[derive(Debug, Args)]
pub struct Flags {
    /// Host and port of the MessageQueue.
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "ready")]
    upstream: Option<String>,
    /// Check readiness: exit with 0 if a sidecar is accepting connections, and 1 otherwise.
    #[arg(long)]
    ready: bool,
    /// Address to listen on for applications; can be repeated. Default: `127.0.0.1:5672` and
    /// `[::1]:5672`.
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = socket_address)]
    listen: Vec<SocketAddr>,
    /// File containing the pod's ServiceAccount token.
    #[arg(long, value_name = "FILE", default_value = "/run/warren/token")]
    token: PathBuf,
    /// User name to log in with, if the --token file contains a password.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    user: String,
    /// PEM file containing the MessageQueue's CA certificate.
    #[arg(long, value_name = "FILE", default_value = "/run/warren/ca.crt")]
    ca: PathBuf,
    /// Virtual host to use when an application asks for the default one.
    #[arg(long, value_name = "NAME", default_value = "/")]
    vhost: String,
    /// Seconds to wait for the broker to accept an application before returning an error.
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    accept_timeout: u32,
    /// Buffer size in MiB, applied separately to unconfirmed publishes and unread deliveries.
    /// Applications wait while it is full.
    #[arg(long, value_name = "MIB", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..))]
    buffer: u16,
    /// Maximum message size in MiB. Publishing a larger message closes the channel.
    #[arg(long, value_name = "MIB", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=128))]
    max_message: u16,
    /// Log level, or directives such as `warn,warren=debug`.
    #[arg(long, value_name = "FILTER", default_value = "info")]
    log: String,
    #[command(flatten)]
    http: HttpFlags,
}

impl Flags {
    /// Runs the sidecar until SIGTERM or, with `--ready`, probes a running one.
    ///
    /// # Errors
    /// Fails if the sidecar can't listen, the log filter is invalid, or `--ready` finds no sidecar.
    pub fn run(self) -> anyhow::Result<()> {
        let addresses = if self.listen.is_empty() {
            default_addresses()
        } else {
            self.listen
        };
        if self.ready {
            if process::runtime()?.block_on(is_ready(&addresses)) {
                return Ok(());
            }
            bail!("no sidecar is accepting connections on {addresses:?}");
        }
        let _flush_on_exit = logging::init(&self.log, LogFormat::Text)?;
        let buffer_bytes = usize::from(self.buffer) << 20;
        let delivery = self.http.delivery(buffer_bytes)?;
        process::run_until_stopped(async |stop| {
            let listeners = listener::bind(&addresses).await?;
            let address = self.upstream.unwrap_or_default();
            let token = Token::follow(self.token);
            // Name connections after the pod, unless the application sets a name itself.
            let pod = std::env::var("WARREN_POD_NAME").ok();
            let name = pod.map(|name| ("connection_name".to_owned(), name));
            let settings = Settings {
                user: self.user,
                vhost: self.vhost,
                message_bytes: u64::from(self.max_message) << 20,
                accept_millis: u64::from(self.accept_timeout) * 1_000,
                login_refused: token.login_refused(&address),
                properties: name.into_iter().collect(),
            };
            let upstream = Upstream::new(address, Some(Authorities::File(self.ca)), token);
            let shared = Arc::new(Shared::new(settings, upstream, buffer_bytes));
            let delivering = async {
                if let Some(delivery) = delivery {
                    delivery.run(&shared, &stop).await;
                }
            };
            tokio::join!(listener::run(&listeners, &shared, &stop), delivering);
            info!("stopped");
            Ok(())
        })
    }
}
