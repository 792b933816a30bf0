//! The command line shared by `warren-sidecar` and `warren sidecar`.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use warren_platform::logging::{self, LogFormat};
use warren_platform::socket::socket_address;

use crate::listener::{self, Options, default_addresses, is_ready};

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
}

impl Flags {
    /// Runs the sidecar until SIGTERM or, with `--ready`, probes a running one.
    ///
    /// # Errors
    /// Fails if the sidecar can't listen, the log filter is invalid, or `--ready` finds no sidecar.
    pub fn run(self) -> anyhow::Result<()> {
        let listen = if self.listen.is_empty() {
            default_addresses()
        } else {
            self.listen.clone()
        };
        // One thread is enough for a pod's applications, and keeps the process small.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .context("cannot start the sidecar")?;
        if self.ready {
            if runtime.block_on(is_ready(&listen)) {
                return Ok(());
            }
            bail!("no sidecar is accepting connections on {listen:?}");
        }
        let _flush_on_exit = logging::init(&self.log, LogFormat::Text)?;
        let options = self.options(listen);
        runtime.block_on(serve(options))
    }

    fn options(self, listen: Vec<SocketAddr>) -> Options {
        // Name connections after the pod, unless the application sets a name itself.
        let pod = std::env::var("WARREN_POD_NAME").ok();
        let properties = pod.map(|name| ("connection_name".to_owned(), name));
        Options {
            upstream: self.upstream.unwrap_or_default(),
            listen,
            user: self.user,
            token: self.token,
            ca: self.ca,
            vhost: self.vhost,
            accept_millis: u64::from(self.accept_timeout) * 1_000,
            buffer_bytes: usize::from(self.buffer) << 20,
            message_bytes: u64::from(self.max_message) << 20,
            properties: properties.into_iter().collect(),
        }
    }
}

/// Runs the sidecar. After SIGTERM or Ctrl-C it shuts down gracefully, and another Ctrl-C makes it
/// exit immediately.
///
/// Kubernetes sends SIGTERM once the application containers have exited, and SIGKILL after the
/// pod's grace period.
async fn serve(options: Options) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = CancellationToken::new();
    let serving = listener::run(options, stop.cancelled());
    tokio::pin!(serving);
    tokio::select! {
        result = &mut serving => return Ok(result?),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    stop.cancel();
    // Ignore further SIGTERMs, which container runtimes may send.
    tokio::select! {
        result = &mut serving => Ok(result?),
        _ = interrupt.recv() => Ok(()),
    }
}
