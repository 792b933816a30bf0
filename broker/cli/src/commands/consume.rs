//! `warren consume` and `tail`: print messages as they come, one per line.

use std::ops::ControlFlow;
use std::thread::sleep;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use console::style;
use serde::Serialize;
use serde_json::json;
use warren_contract::messages::{MessageContent, PeekedMessage, TailLine};

use super::messages::QueueName;
use super::selection::{Action, READ_IDS, Tally};
use crate::error::CommandError;
use crate::live::retry_notice;
use crate::management_client::{Call, MANAGEMENT, ManagementClient};
use crate::output::{Format, OutputFlags, escape_control_characters, json_line, plural};
use crate::{stderr, stdout};

pub(super) const CONSUME_EXAMPLES: &str = "\
Examples:
  warren consume orders --count 1
  warren consume orders --json > orders.ndjson
  warren consume orders --follow

A message is removed only after it has been written, so an interrupted command may print some again next time. Use --count \
rather than `| head`, because a pipe accepts more than its reader uses. To keep the messages, use `warren peek` or `warren tail`.";

pub(super) const TAIL_EXAMPLES: &str = "\
Examples:
  warren tail orders
  warren tail orders --json | jq .properties.headers

Shows copies, even of messages that a consumer takes at once. Payloads are cut to 64 KiB, and a busy queue may outpace the command.";

const CONSUME: &str = "cannot consume the messages";

/// How often `consume --follow` checks an empty queue.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long `tail` waits after a failed attempt to reconnect.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub struct Consume {
    #[command(flatten)]
    queue: QueueName,
    /// Stop after this many messages. Default: all that are waiting.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Wait for more messages when the queue is empty.
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Tail {
    #[command(flatten)]
    queue: QueueName,
    /// Stop after this many messages. Default: run until interrupted.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl Consume {
    /// Peeks at messages, prints them, and only then removes them by ID.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let Self { queue, client, .. } = self;
        let state = queue.read_with_counts(client)?;
        if state["type"] == "stream" {
            let reason = "reading a stream does not remove its messages";
            let hint = "use `warren peek` or `warren tail`";
            return Err(CommandError::new(CONSUME, 1, reason, hint).into());
        }
        if state["state"] == "paused" {
            let reason = "the queue is paused";
            return Err(CommandError::new(CONSUME, 1, reason, "resume it first").into());
        }
        queue.check_no_older_messages(client, CONSUME)?;
        let mut wanted = match self.count {
            Some(count) => count,
            None if self.follow => u64::MAX,
            // Stop after the initial depth, or a busy queue would keep the command running.
            None => state["messages_ready"].as_u64().unwrap_or_default(),
        };
        while wanted > 0 {
            let count = wanted.min(READ_IDS as u64);
            let query = format!("count={count}&typed_headers=true");
            let messages = queue.read_messages(client, &query)?;
            if messages.is_empty() {
                if !self.follow {
                    break;
                }
                sleep(POLL_INTERVAL);
            }
            wanted = wanted.saturating_sub(messages.len() as u64);
            self.print_and_remove(messages)?;
        }
        Ok(())
    }

    fn print_and_remove(&self, messages: Vec<PeekedMessage>) -> Result<(), CommandError> {
        let mut written = Vec::new();
        let printed = messages.into_iter().try_for_each(|mut message| {
            // The position within a batch means nothing to the reader.
            message.place = None;
            if !print(&self.output, &message, &message.content)? {
                let hint = "the messages that were not written are still in the queue. Use --count to take only some";
                return Err(CommandError::new(CONSUME, 1, "standard output was closed", hint));
            }
            written.push(message.id);
            Ok(())
        });
        let mut tally = Tally::default();
        self.queue
            .act_on_batch(&self.client, Action::Discard, &written, &mut tally)
            .map_err(|error| {
                error.with_failure("some printed messages may still be in the queue")
            })?;
        printed?;
        tally.check(
            "some printed messages may also have gone to another consumer",
            "stop the queue's other consumers, or watch it with `warren tail`",
        )
    }
}

/// How far `tail` has got.
struct TailState {
    wanted: u64,
    /// Whether any connection has succeeded. Before that, errors aren't retried.
    has_started: bool,
    is_connected: bool,
    /// Whether the user has been told about the current outage.
    has_reported_outage: bool,
}

impl Tail {
    /// Prints copies of arriving messages. The broker ends each stream after a while, so this reconnects.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let path = self.queue.path("tail");
        let call = Call::get("cannot tail the queue", &path, MANAGEMENT);
        let mut state = TailState {
            wanted: self.count.unwrap_or(u64::MAX),
            has_started: false,
            is_connected: false,
            has_reported_outage: false,
        };
        loop {
            let result = self
                .client
                .stream(&call, |line| self.handle(&line, &mut state));
            match result {
                Ok(ControlFlow::Break(result)) => return Ok(result?),
                Ok(ControlFlow::Continue(())) if state.has_started => {}
                Ok(ControlFlow::Continue(())) => {
                    let hint = "check that --url points to the management API";
                    return Err(call.error(1, "the response is empty", hint).into());
                }
                Err(error) if state.has_started && error.is_transient() => {
                    if !state.has_reported_outage {
                        stderr::print_line(&retry_notice(&error));
                        state.has_reported_outage = true;
                    }
                }
                Err(error) => return Err(self.queue.name().explain(&self.client, error).into()),
            }
            if !state.is_connected {
                sleep(RECONNECT_DELAY);
            }
            state.is_connected = false;
        }
    }

    /// Prints a line of the stream. Breaks with the result of the command once that is finished.
    fn handle(
        &self,
        line: &TailLine,
        state: &mut TailState,
    ) -> ControlFlow<Result<(), CommandError>> {
        if !state.has_started {
            stderr::print_line(&format!(
                "showing new messages in '{}'; press Ctrl-C to stop",
                self.queue.queue
            ));
        } else if !state.is_connected {
            stderr::print_line("reconnected; messages that arrived in between are not shown");
        }
        state.has_started = true;
        state.is_connected = true;
        state.has_reported_outage = false;
        if line.missed > 0 {
            stderr::print_line(&format!(
                "left out {} to keep up",
                plural(line.missed, "message")
            ));
        }
        let Some(message) = &line.message else {
            return ControlFlow::Continue(());
        };
        state.wanted -= 1;
        match print(&self.output, message, message) {
            Ok(true) if state.wanted > 0 => ControlFlow::Continue(()),
            result => ControlFlow::Break(result.map(drop)),
        }
    }
}

/// Prints `message` as a line of JSON, or just its payload. Returns false if the reader has closed the pipe.
///
/// A pipe or a file gets the exact bytes of the payload. A terminal gets them escaped, after the routing key.
fn print(
    output: &OutputFlags,
    message: &impl Serialize,
    content: &MessageContent,
) -> Result<bool, CommandError> {
    if output.format() == Format::Json {
        return stdout::try_print(json_line(&json!(message)).as_bytes());
    }
    let mut payload = content.payload.clone().into_bytes();
    if content.payload_encoding == "base64" {
        payload = BASE64_STANDARD.decode(payload).map_err(|error| {
            let hint = "use the same version of warren as the broker";
            CommandError::new("cannot decode a payload", 1, error, hint)
        })?;
    }
    if (payload.len() as u64) < content.payload_bytes {
        stderr::print_line(&format!(
            "the next payload is cut to {} of its {} bytes",
            payload.len(),
            content.payload_bytes
        ));
    }
    if stdout::is_terminal() {
        let text = match str::from_utf8(&payload) {
            Ok(text) => escape_control_characters(text),
            Err(_) => payload.escape_ascii().to_string(),
        };
        let key = style(escape_control_characters(&content.routing_key)).cyan();
        payload = format!("{key}  {text}").into_bytes();
    }
    payload.push(b'\n');
    stdout::try_print(&payload)
}
