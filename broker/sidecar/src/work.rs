//! `warren work`: a worker that runs a command, or calls an HTTP handler, for each message.

use std::ffi::OsString;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use percent_encoding::percent_decode_str;
use url::Url;
use warren_platform::https_client::{Authorities, check_authorities};
use warren_platform::logging::{self, LogFormat};
use warren_sidecar_protocol::Settings;
use warren_worker::{Command, Handler, HttpHandler};

use crate::relay::Shared;
use crate::token::Token;
use crate::upstream::Upstream;
use crate::{process, worker};

/// How long the broker has to accept the worker. In a pod, the sidecar waits for it instead.
const ACCEPT_MILLIS: u64 = 10_000;

/// Default for `--idle-timeout` with `--once`.
const ONCE_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The relay's buffer for deliveries in bytes.
const BUFFER_BYTES: usize = 16 << 20;

const HELP: &str = "\
The command receives the body on standard input, and the properties in variables such as
WARREN_MESSAGE_ID and WARREN_MESSAGE_ATTEMPT. Exit code 0 acknowledges the message, and anything
else is a failed attempt. On SIGTERM or Ctrl-C, running jobs finish first.

Examples:
  warren work invoices -- ./send-invoice.sh
  warren work thumbnails --concurrency 4 --timeout 2m -- python3 resize.py
  warren work events --post http://localhost:8080/";

/// The command-line flags of `warren work`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct WorkFlags {
    /// Queue to consume.
    #[arg(value_parser = worker::queue_name)]
    queue: String,
    /// Command to run for each message, with its arguments.
    #[arg(last = true, required_unless_present = "post")]
    command: Vec<OsString>,
    /// Instead of running a command, POST each message to this URL as a CloudEvent.
    #[arg(long, value_name = "URL", conflicts_with = "command")]
    post: Option<String>,
    /// Number of jobs to run at once.
    #[arg(long, value_name = "JOBS", default_value = "1")]
    concurrency: NonZeroU16,
    /// Abort a job after this time, such as 30s or 2h, and count a failed attempt. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = worker::duration)]
    timeout: Option<Duration>,
    /// Exit after one message, with code 1 if its job failed.
    #[arg(long, conflicts_with = "concurrency")]
    once: bool,
    /// Exit when no message has arrived for this time. Default: never, or 30s with --once.
    #[arg(long, value_name = "DURATION", value_parser = worker::duration)]
    idle_timeout: Option<Duration>,
    /// Accept a queue in which a failing message is dropped or retried for ever.
    #[arg(long)]
    allow_no_dead_letters: bool,
    /// Broker, credentials and virtual host, as `amqp[s]://USER:PASSWORD@HOST:PORT/VHOST`.
    #[arg(
        long,
        env = "WARREN_AMQP_URL",
        hide_env_values = true,
        default_value = "amqp://localhost"
    )]
    url: String,
    /// PEM file with the CA certificate for an amqps URL. Default: the system's certificates.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Log level, or directives such as `warn,warren=debug`.
    #[arg(long, value_name = "FILTER", default_value = "info")]
    log: String,
}

impl WorkFlags {
    /// Runs the worker until SIGTERM, or until its flags tell it to exit.
    ///
    /// # Errors
    /// Fails if a flag is invalid, the command can't be started, the broker refuses the worker, or
    /// the job of `--once` fails.
    pub fn run(self) -> anyhow::Result<()> {
        let handler = match (&self.post, self.command.split_first()) {
            (Some(url), _) => {
                let http = HttpHandler::new(url, self.timeout)
                    .map_err(|text| anyhow!("--post: {text}"))?;
                Handler::Http(Box::new(http))
            }
            (None, Some((program, arguments))) => Handler::Command(Command::new(
                program.clone(),
                arguments.to_vec(),
                self.timeout,
            )?),
            (None, None) => bail!("add a command after --"),
        };
        if let Some(ca) = &self.ca {
            check_authorities(ca).context("--ca")?;
        }
        let shared = Arc::new(relay_to(&self.url, self.ca).context("--url")?);
        let options = warren_worker::Options {
            queue: self.queue,
            concurrency: self.concurrency,
            once: self.once,
            idle_timeout: self
                .idle_timeout
                .or_else(|| self.once.then_some(ONCE_IDLE_TIMEOUT)),
            requires_dead_letters: !self.allow_no_dead_letters,
            buffer_bytes: u32::MAX,
        };
        let _flush_on_exit = logging::init(&self.log, LogFormat::Text)?;
        process::run_until_stopped(async |stop| {
            let result = worker::run(&shared, &options, &handler, &stop).await;
            result.map_err(|error| anyhow!(worker::explain(&error, "--allow-no-dead-letters")))
        })
    }
}

/// Returns the settings of a relay to the broker at `url`. Errors never contain the password.
fn relay_to(url: &str, ca: Option<PathBuf>) -> anyhow::Result<Shared> {
    let form =
        "expected amqp://USER:PASSWORD@HOST:PORT/VHOST, with special characters percent-encoded";
    let url = Url::parse(url).ok().filter(|url| url.query().is_none());
    let url = url.context(form)?;
    let (authorities, default_port) = match url.scheme() {
        "amqp" => {
            ensure!(ca.is_none(), "--ca needs a URL that starts with amqps://");
            (None, 5672)
        }
        "amqps" => (
            Some(ca.map_or(Authorities::System, Authorities::File)),
            5671,
        ),
        _ => bail!(form),
    };
    let host = url.host_str().context(form)?;
    let address = format!("{host}:{}", url.port().unwrap_or(default_port));
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = match url.username() {
        "" => ("guest".into(), "guest".into()),
        user => (decode(user), decode(url.password().unwrap_or_default())),
    };
    let vhost = match url.path() {
        "" | "/" => "/".into(),
        path => decode(&path[1..]),
    };
    let settings = Settings {
        login_refused: format!("{address} refused the login of user '{user}'; check --url"),
        user,
        vhost,
        accept_millis: ACCEPT_MILLIS,
        ..Settings::default()
    };
    let upstream = Upstream::new(address, authorities, Token::fixed(&password));
    Ok(Shared::new(settings, upstream, BUFFER_BYTES))
}
