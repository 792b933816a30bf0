//! A consumer that turns any program into a worker.
//!
//! [`run`] consumes one queue and hands each message to a [`Handler`], which either runs a
//! [`Command`] or calls an [`HttpHandler`]. The handler's result decides how the message is settled.
//! Only the queue retries: a worker never runs the same delivery twice.
//!
//! A worker doesn't reconnect or send heartbeats. `warren-sidecar` connects it to a relay in the
//! same process, which does both and resumes running jobs after a failover.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `consumer` | the main loop: subscribing, settling and shutting down |
//! | `inbox`, `message` | assembling deliveries from frames; a message and its properties |
//! | `command`, `environment` | running a command; the variables that it receives |
//! | `http_handler`, `cloud_event` | calling an HTTP handler; the request that it receives |

mod cloud_event;
mod command;
mod consumer;
mod environment;
mod http_handler;
mod inbox;
mod message;

use std::io;
use std::num::NonZeroU16;
use std::time::Duration;

use warren_amqp::Failure;
use warren_amqp_client::ClientError;

pub use command::Command;
pub use consumer::run;
pub use http_handler::HttpHandler;

/// What to consume, and when to stop.
#[derive(Debug, Clone)]
pub struct Options {
    /// Name of the queue, which must exist.
    pub queue: String,
    /// Maximum number of jobs that run at once.
    pub concurrency: NonZeroU16,
    /// Whether to stop after one job.
    pub once: bool,
    /// Time without a job after which to stop.
    pub idle_timeout: Option<Duration>,
    /// Whether the broker should refuse a queue in which a failing message would loop or vanish.
    pub requires_dead_letters: bool,
    /// Memory limit, in bytes, for bodies that handlers haven't read yet. A larger message is
    /// handled on its own.
    pub buffer_bytes: u32,
}

/// What processes the messages.
#[derive(Debug)]
pub enum Handler {
    /// A command that runs once per message.
    Command(Command),
    /// An HTTP server that receives one POST per message.
    Http(Box<HttpHandler>),
}

/// Why a worker ended early.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The broker refused the consumer or closed the connection.
    #[error(transparent)]
    Broker(#[from] ClientError),
    /// The broker cancelled the consumer.
    #[error(
        "the broker cancelled the consumer of queue '{0}', because the queue was deleted or the worker stalled"
    )]
    Cancelled(String),
    /// The command can't be started.
    #[error("cannot run '{program}': {reason}")]
    Command {
        /// The program, as the user gave it.
        program: String,
        /// The operating system's error.
        reason: io::Error,
    },
    /// The only job of a worker with [`Options::once`] failed.
    #[error("the job failed: {0}")]
    Job(Failure),
}

/// The result of a job, which decides how its message is settled.
#[derive(Debug)]
enum Outcome {
    /// Acknowledge the message.
    Done,
    /// Count a failed attempt, and let the queue retry.
    Failed(Failure),
    /// Dead-letter the message without further attempts.
    Rejected(Failure),
    /// Requeue the message without counting an attempt.
    Postponed,
    /// Like `Postponed`, and take no more messages until the handler is ready again.
    Unavailable,
    /// Like `Postponed`, and stop with this error.
    Fatal(Error),
}
