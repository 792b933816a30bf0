//! Connects a worker to the broker through a relay in the same process, so that its jobs survive
//! an outage like those of any application.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use warren_amqp::ReplyCode;
use warren_amqp_client::{AmqpClient, ClientError, ClientLogin};
use warren_worker::{Error, Handler, Options};

use crate::relay::{Relay, Shared};

/// Capacity of the pipe between the worker and the relay, in bytes.
const PIPE_BYTES: usize = 64 << 10;

/// Runs a worker until it ends and the broker has committed its settlements.
pub(crate) async fn run(
    shared: &Arc<Shared>,
    options: &Options,
    handler: &Handler,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let (near, far) = tokio::io::duplex(PIPE_BYTES);
    // Never tell this relay to stop: it would drop deliveries, which count as failed attempts.
    let (_, is_stopping) = watch::channel(false);
    let relay = Relay::new(Arc::clone(shared), Box::new(far), is_stopping);
    let relay = tokio::spawn(async { relay.await.run().await });
    let work = async {
        let opening = AmqpClient::open(Box::new(near), &ClientLogin::INSIDE);
        let Some(client) = stop.run_until_cancelled(opening).await else {
            return Ok(());
        };
        let mut client = client?;
        client.set_read_bytes(PIPE_BYTES);
        warren_worker::run(client, options, handler, stop).await
    };
    let result = work.await;
    // A panic has already been printed.
    let _ = relay.await;
    result
}

/// Formats an error. If the broker refused the queue, mentions the setting `opt_out`.
pub(crate) fn explain(error: &Error, opt_out: &str) -> String {
    match error {
        Error::Broker(ClientError::Closed {
            code: ReplyCode::PreconditionFailed,
            text,
        }) if text.contains("deadLetters") => format!("{text}. To accept the risk, add {opt_out}"),
        other => other.to_string(),
    }
}

/// Parses the name of a queue from a flag.
pub(crate) fn queue_name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > 255 {
        return Err("a queue name must be 1 to 255 bytes long".into());
    }
    Ok(text.into())
}

/// Parses a positive duration from a flag.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match warren_platform::duration::parse(text) {
        Some(duration) if !duration.is_zero() => Ok(duration),
        _ => Err("expected a duration with a unit, such as 30s or 2h".into()),
    }
}
