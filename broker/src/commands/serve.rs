//! `warren serve`: runs a node until SIGTERM or SIGINT.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{env, io};

use anyhow::Context;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;
use tracing::{error, info, warn};
use warren_cli::error::{CONFLICT, CommandError};
use warren_cluster::{HasOtherNodes, MustRecover, MustRestart, RECOVER_VARIABLE};
use warren_config::{Config, DEFAULTS_VARIABLE, Settings, Sources};
use warren_definitions::check_definitions;
use warren_engine::consensus::proof::proof_variable;
use warren_platform::logging;
use warren_resources::alarms::memory_limit::{configure_memory_limit, process_memory_limit};

use super::settings::SettingsFlags;
use super::volumes;
use crate::broker::Broker;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren serve
  warren serve --config /etc/warren/warren.toml
  warren serve --data-dir /tmp/warren --amqp 5673 --management 15673 --metrics 15693
  warren serve --set log.segment_bytes=4194304

The WARREN_DEFAULTS variable selects the defaults: host (default) or container, which listens on all addresses and keeps its \
data in /var/lib/warren. docs/reference/configuration.md describes all settings, and docs/reference/definitions.md contains an example file.";

/// Memory limit up to which the allocator returns freed memory at once, in bytes. This takes a third of the
/// throughput, but a burst of large messages would otherwise end the node.
const SMALL_NODE_BYTES: u64 = 192 << 20;

/// The settings of jemalloc in such a node.
///
/// With a background thread, jemalloc skips a large buffer that is freed while another thread returns one. With
/// `dirty_decay_ms:0`, the background thread never wakes up to return that buffer.
const SMALL_NODE_ALLOCATOR: &str = "dirty_decay_ms:0,background_thread:false";

/// The variable with settings of jemalloc, which reads it at the start of the process.
const ALLOCATOR_VARIABLE: &str = "_RJEM_MALLOC_CONF";

/// The variable that marks a process which has replaced itself, for example after the end of its leadership.
const RESTARTED_VARIABLE: &str = "_WARREN_RESTARTED";

/// The time for blocking threads to end after the node has stopped.
const THREAD_TIMEOUT: Duration = Duration::from_millis(500);

/// The time after which an idle blocking thread ends, and frees its buffers.
///
/// Tokio wakes idle threads in turn. With its default of ten seconds, the periodic checks of an idle node would keep a dozen
/// threads of the last burst alive.
const IDLE_THREAD_TIME: Duration = Duration::from_secs(2);

/// The time that Tokio gets to report a signal that has arrived.
const SIGNAL_DELAY: Duration = Duration::from_millis(1);

/// The exit code if the node did not stop in time.
const FAILED: i32 = 1;

/// The exit code after a second signal.
const INTERRUPTED: i32 = 130;

pub(super) fn run(flags: &SettingsFlags) -> anyhow::Result<()> {
    let sources = flags.sources();
    let settings = Settings::load(&sources)?;
    configure_memory_limit(&settings.config.memory);
    // Otherwise a mistake in an edited file would end one node of a cluster at each change of the leader.
    if env::var_os(RESTARTED_VARIABLE).is_none() {
        check_definitions(&settings.config)?;
    }
    let is_small = process_memory_limit().is_ok_and(|limit| limit <= SMALL_NODE_BYTES);
    if is_small && env::var_os(ALLOCATOR_VARIABLE).is_none() {
        return Err(restart(&[(ALLOCATOR_VARIABLE, SMALL_NODE_ALLOCATOR)]));
    }
    let _flush_on_exit = logging::init(
        &settings.config.logging.filter,
        settings.config.logging.format,
    )?;
    for variable in &settings.ignored_variables {
        warn!(variable, "unknown setting; the variable is ignored");
    }
    for line in &settings.unsupported {
        warn!("{line}");
    }
    volumes::prepare(&settings)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_keep_alive(IDLE_THREAD_TIME)
        .build()
        .context("cannot start threads")?;
    let ran = runtime.block_on(serve(sources, settings.config));
    // A thread may still read from a volume that does not respond. No task waits for it.
    runtime.shutdown_timeout(THREAD_TIMEOUT);
    ran
}

/// Runs a node until a signal stops it. The binary starts again if the node has lost its leadership.
async fn serve(sources: Sources, config: Config) -> anyhow::Result<()> {
    let mut signals = StopSignals::new()?;
    let grace = config.shutdown.grace();
    let tls_listeners = config.amqps();
    let node = tokio::select! {
        node = Broker::start(sources, config) => match node {
            Err(error) if error.is::<MustRestart>() => return restart_unless_stopped(signals, &[]).await,
            Err(error) if error.is::<MustRecover>() => {
                return restart_unless_stopped(signals, &[(RECOVER_VARIABLE, "1")]).await;
            }
            Err(error) if error.is::<HasOtherNodes>() => return Err(missing_nodes(&error).into()),
            node => node?,
        },
        // A follower waits in `start` until it leads.
        () = signals.received() => {
            info!("stopped");
            return Ok(());
        }
    };
    if env::var_os(DEFAULTS_VARIABLE).is_some() {
        // Testcontainers waits for these lines of RabbitMQ's log.
        for address in tls_listeners {
            info!("started TLS (SSL) listener on {address}");
        }
        info!("Server startup complete");
    }
    tokio::select! {
        () = signals.received() => {}
        () = node.restart_requested() => {
            node.stop_to_restart().await;
            return restart_unless_stopped(signals, &[]).await;
        }
        () = node.resigned() => {
            node.abandon().await;
            return restart_unless_stopped(signals, &[]).await;
        }
    }
    tokio::spawn(force_exit(grace, signals));
    node.stop().await;
    Ok(())
}

/// Restarts the process, unless a signal has arrived while the node closed its connections. The new process would not know of it.
async fn restart_unless_stopped(
    mut signals: StopSignals,
    variables: &[(&str, &str)],
) -> anyhow::Result<()> {
    if timeout(SIGNAL_DELAY, signals.received()).await.is_ok() {
        info!("stopped");
        return Ok(());
    }
    Err(restart(variables))
}

/// Adds the remedy to [`HasOtherNodes`]. The operator recognises this error by its exit code.
fn missing_nodes(error: &anyhow::Error) -> CommandError {
    let hint = "list the other nodes in cluster.nodes. For a MessageQueue, set spec.replicas back to its previous value";
    CommandError::new(
        "the node cannot start",
        CONFLICT,
        format!("{error:#}"),
        hint,
    )
}

/// SIGTERM and SIGINT.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next signal.
    async fn received(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// Ends the process at a second signal, or when the node has not stopped in time: a disk that does not respond
/// must not hold it. Data that is not durable then was not confirmed either.
async fn force_exit(grace: Duration, mut signals: StopSignals) {
    let code = tokio::select! {
        () = signals.received() => INTERRUPTED,
        // The steps after the grace period take less than a second, unless the disk does not respond.
        () = tokio::time::sleep(grace + Duration::from_secs(1)) => FAILED,
    };
    error!(
        code,
        "exiting immediately; messages without a durable acknowledgement will be redelivered"
    );
    logging::flush();
    std::process::exit(code);
}

/// Starts the binary again in the same process, with further variables. Returns the error if this is not
/// possible.
fn restart(variables: &[(&str, &str)]) -> anyhow::Error {
    logging::flush();
    let mut arguments = env::args_os();
    // The binary understands other arguments under another name, such as `rabbitmq-server`.
    let name = arguments.next().unwrap_or_default();
    let error = Command::new("/proc/self/exe")
        .arg0(name)
        .args(arguments)
        .env_remove(RECOVER_VARIABLE)
        .env(RESTARTED_VARIABLE, "1")
        .envs(variables.iter().copied())
        .envs([proof_variable()])
        .exec();
    anyhow::Error::new(error).context("cannot restart the broker process")
}
