//! The sidecar's built-in worker, which POSTs messages to an application in the same pod.

use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgAction, Args};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::error;
use warren_worker::{Handler, HttpHandler, Options};

use crate::relay::Shared;
use crate::worker;

/// Time to wait after the broker has refused or cancelled the consumer.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Each flag corresponds to the pod annotation `warrenmq.dev/FLAG`.
#[derive(Debug, Args)]
#[command(next_help_heading = "HTTP delivery")]
pub(crate) struct HttpFlags {
    /// POST each message of this queue to the application, as a CloudEvent.
    #[arg(long, value_name = "NAME", value_parser = worker::queue_name)]
    queue: Option<String>,
    /// Port on which the application listens.
    #[arg(long, requires = "queue", default_value = "8080")]
    port: NonZeroU16,
    /// Path to POST to.
    #[arg(long, requires = "queue", default_value = "/", value_parser = path)]
    path: String,
    /// Number of requests to send at once.
    #[arg(long, value_name = "REQUESTS", requires = "queue", default_value = "1")]
    concurrency: NonZeroU16,
    /// Abort a request after this time, such as 30s or 2h, and count a failed attempt. Default: no limit.
    #[arg(long, value_name = "DURATION", requires = "queue", value_parser = worker::duration)]
    timeout: Option<Duration>,
    /// Accept a queue in which a failing message is dropped or retried for ever.
    #[arg(long, value_name = "BOOL", requires = "queue", default_value_t = false, action = ArgAction::Set)]
    allow_no_dead_letters: bool,
}

fn path(text: &str) -> Result<String, String> {
    if !text.starts_with('/') || HttpHandler::new(&format!("http://localhost{text}"), None).is_err()
    {
        return Err(
            "expected a path such as /jobs, with special characters percent-encoded".into(),
        );
    }
    Ok(text.into())
}

/// A worker that calls the pod's application.
#[derive(Debug)]
pub(crate) struct HttpDelivery {
    options: Options,
    handler: Handler,
}

impl HttpFlags {
    /// Returns the worker that the flags ask for, if any.
    pub(crate) fn delivery(self, buffer_bytes: usize) -> anyhow::Result<Option<HttpDelivery>> {
        let Some(queue) = self.queue else {
            return Ok(None);
        };
        let url = format!("http://localhost:{}{}", self.port, self.path);
        let handler = HttpHandler::new(&url, self.timeout).map_err(anyhow::Error::msg)?;
        Ok(Some(HttpDelivery {
            options: Options {
                queue,
                concurrency: self.concurrency,
                once: false,
                idle_timeout: None,
                requires_dead_letters: !self.allow_no_dead_letters,
                buffer_bytes: u32::try_from(buffer_bytes).unwrap_or(u32::MAX),
            },
            handler: Handler::Http(Box::new(handler)),
        }))
    }
}

impl HttpDelivery {
    /// Delivers messages until `stop` is cancelled.
    ///
    /// Errors don't end the sidecar: the pod's applications may be publishing through it, and the
    /// operator may be about to declare the queue.
    pub(crate) async fn run(&self, shared: &Arc<Shared>, stop: &CancellationToken) {
        while let Err(error) = worker::run(shared, &self.options, &self.handler, stop).await {
            let opt_out = "the annotation warrenmq.dev/allow-no-dead-letters: \"true\"";
            error!(
                "cannot deliver messages: {}",
                worker::explain(&error, opt_out)
            );
            if stop.run_until_cancelled(sleep(RETRY_PAUSE)).await.is_none() {
                return;
            }
        }
    }
}
