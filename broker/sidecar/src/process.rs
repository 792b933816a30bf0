//! The runtime and the signal handling of the sidecar and of `warren work`.

use std::io::IsTerminal;

use anyhow::{Context, bail};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing::info;

/// Returns a runtime with one thread, which is enough for a pod and keeps the process small.
pub(crate) fn runtime() -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}

/// Runs `task`, and cancels its token on SIGTERM, Ctrl-C or a closed terminal. Another Ctrl-C aborts it.
///
/// Kubernetes sends SIGTERM to a sidecar once the application containers have exited, and SIGKILL
/// after the pod's grace period.
pub(crate) fn run_until_stopped(
    task: impl AsyncFnOnce(CancellationToken) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        // Jobs would outlive a closed terminal. Without one, leave SIGHUP to `nohup`.
        let mut hangup = match std::io::stderr().is_terminal() {
            true => signal(SignalKind::hangup())?,
            false => signal(SignalKind::terminate())?,
        };
        let stop = CancellationToken::new();
        let mut task = Box::pin(task(stop.clone()));
        tokio::select! {
            result = &mut task => return result,
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            _ = interrupt.recv() => info!("stopping; press Ctrl-C again to abort"),
        }
        stop.cancel();
        // Ignore further SIGTERMs, which container runtimes may send.
        tokio::select! {
            result = &mut task => result,
            _ = interrupt.recv() => bail!("interrupted"),
        }
    })
}
