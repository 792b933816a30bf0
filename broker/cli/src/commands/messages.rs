//! `warren peek`, `publish`, `replay` and `purge`: the messages of a queue.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};

use super::names::ObjectName;
use crate::error::{self, CommandError, NOT_FOUND};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode, json as response_json};
use crate::output::{Format, OutputFlags, table};
use crate::{stderr, stdout};

pub(super) const PEEK_EXAMPLES: &str = "\
Examples:
  warren peek orders
  warren peek orders --skip 1000 --count 5 --json | jq -r '.[].payload'";

pub(super) const PUBLISH_EXAMPLES: &str = "\
Examples:
  warren publish orders --body hello
  echo '{\"id\": 7}' | warren publish orders
  warren publish orders order.json --vhost shop";

pub(super) const REPLAY_EXAMPLES: &str = "\
Examples:
  warren peek orders.dead
  warren replay orders.dead --count 50
  warren replay orders.dead --all";

pub(super) const PURGE_EXAMPLES: &str = "\
Examples:
  warren purge orders.dead --yes";

/// Bytes of each payload in a table.
const SHOWN_BYTES: u32 = 100;

/// Maximum number of messages in one request to the management API.
pub(super) const REQUEST_MESSAGES: u64 = 1_000;

/// Time for the last acknowledgement of a move. A busy queue reports its length before it handles that.
const SETTLE_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Args)]
pub(super) struct QueueName {
    /// Name of the queue.
    pub(super) queue: String,
    /// Virtual host of the queue.
    #[arg(short = 'p', long, value_name = "NAME", default_value = "/")]
    pub(super) vhost: String,
}

#[derive(Debug, Args)]
pub struct Peek {
    #[command(flatten)]
    queue: QueueName,
    /// Number of messages.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Number of messages before the first one.
    #[arg(long, default_value_t = 0)]
    skip: u64,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Publish {
    #[command(flatten)]
    queue: QueueName,
    /// File with the body of the message; - is standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The body of the message, instead of a file.
    #[arg(long, value_name = "TEXT", conflicts_with = "file")]
    body: Option<String>,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Replay {
    #[command(flatten)]
    queue: QueueName,
    /// Number of dead letters. A shorter queue is emptied.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Replay as many dead letters as the queue has now.
    #[arg(long, conflicts_with = "count")]
    all: bool,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Purge {
    #[command(flatten)]
    queue: QueueName,
    /// Confirm the deletion. Without it, the command only prints the number of messages, and fails.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    client: ManagementClient,
}

/// The number of messages to move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Amount {
    /// As many as the queue has at the start.
    All,
    AtMost(u64),
}

impl Amount {
    pub(super) fn of_flags(all: bool, count: u64) -> Self {
        if all { Self::All } else { Self::AtMost(count) }
    }
}

impl QueueName {
    /// Returns the path of the queue's `resource`.
    fn path(&self, resource: &str) -> String {
        let vhost = encode(&self.vhost);
        let queue = encode(&self.queue);
        format!("/api/warren/queues/{vhost}/{queue}/{resource}")
    }

    pub(super) fn name(&self) -> ObjectName<'_> {
        ObjectName::queue(&self.vhost, &self.queue)
    }

    /// Makes a request for the queue, and returns the answer.
    fn call(&self, client: &ManagementClient, call: &Call<'_>) -> Result<Value, CommandError> {
        match client.call(call) {
            Ok(response) => Ok(response_json(&response)),
            Err(error) => Err(self.name().explain(client, error)),
        }
    }

    /// Returns the queue with the numbers of its messages.
    pub(super) fn read_with_counts(
        &self,
        client: &ManagementClient,
    ) -> Result<Value, CommandError> {
        let purpose = "the queue cannot be read";
        let queue = self.name().read(client, purpose)?;
        if !queue["messages"].is_u64() {
            let reason =
                "the broker has not reported its length, for example because it is being deleted";
            return Err(CommandError::new(purpose, 1, reason, "try again"));
        }
        Ok(queue)
    }

    /// Returns the number of messages in the queue, also of those that consumers hold.
    fn length(&self, client: &ManagementClient) -> Result<u64, CommandError> {
        let queue = self.read_with_counts(client)?;
        Ok(queue["messages"].as_u64().unwrap_or_default())
    }

    /// Fails unless the user may read the messages of the queue.
    pub(super) fn check_readable(
        &self,
        client: &ManagementClient,
        purpose: &str,
    ) -> Result<(), CommandError> {
        let path = self.path("messages") + "?count=1&truncate=0";
        self.call(client, &Call::get(purpose, &path, MANAGEMENT))
            .map(drop)
    }

    /// Returns the queue that keeps older messages until a change of this queue's arguments has ended.
    fn replaced_queue(
        &self,
        client: &ManagementClient,
        purpose: &str,
    ) -> Result<Option<String>, CommandError> {
        let queue = self.name().read(client, purpose)?;
        Ok(queue["replaces"].as_str().map(str::to_owned))
    }

    /// Fails if a command would overlook the messages of [`Self::replaced_queue`].
    pub(super) fn check_no_older_messages(
        &self,
        client: &ManagementClient,
        purpose: &str,
    ) -> Result<(), CommandError> {
        let Some(old) = self.replaced_queue(client, purpose)? else {
            return Ok(());
        };
        let reason =
            format!("a change of the queue's arguments has left older messages in '{old}'");
        let hint = "repeat that change; or delete that queue, after you have moved the messages that you need";
        Err(CommandError::new(purpose, 1, reason, hint))
    }

    /// Prints the number of messages that a command has left in the queue. An error must not make a script repeat that command.
    pub(super) fn report_rest(&self, client: &ManagementClient) {
        if let Ok(rest @ 1..) = self.length(client) {
            stderr::print_line(&format!("messages left in '{}': {rest}", self.queue));
        }
    }

    /// Moves messages in several requests, and prints the number of moved ones. `request`: moves at most as many
    /// messages as its argument, and returns their number. It is 0 if the queue has no ready message.
    pub(super) fn move_messages(
        &self,
        client: &ManagementClient,
        amount: Amount,
        request: impl Fn(u64) -> Result<u64, CommandError>,
    ) -> anyhow::Result<()> {
        let total = match amount {
            Amount::All => self.length(client)?,
            Amount::AtMost(count) => count,
        };
        let mut done = 0;
        let mut result = Ok(());
        while done < total && result.is_ok() {
            match request((total - done).min(REQUEST_MESSAGES)) {
                Ok(0) => break,
                Ok(moved) => done += moved,
                Err(error) => result = Err(error),
            }
        }
        stdout::print(format!("moved messages: {done}\n").as_bytes())?;
        if result
            .as_ref()
            .is_err_and(CommandError::has_unknown_outcome)
        {
            let requested = (total - done).min(REQUEST_MESSAGES);
            stderr::print_line(&format!(
                "the last request has no result, so up to {requested} further messages may have moved"
            ));
        }
        result?;
        if done < total {
            self.check_empty(client)?;
        }
        Ok(())
    }

    /// Fails if the queue has messages. A script may delete the queue after a success.
    pub(super) fn check_empty(&self, client: &ManagementClient) -> Result<(), CommandError> {
        let begin = Instant::now();
        let mut queue = self.read_with_counts(client)?;
        while queue["messages"] != 0 && begin.elapsed() < SETTLE_TIME {
            sleep(SETTLE_TIME / 20);
            queue = self.read_with_counts(client)?;
        }
        let purpose = "not all messages are moved";
        if queue["messages"] == 0 {
            return self.check_no_older_messages(client, purpose);
        }
        let hint = "stop the publishers and consumers of the queue, or wait for its retries, and repeat the command";
        Err(CommandError::new(purpose, 1, describe_rest(&queue), hint))
    }

    /// Moves at most `count` messages to another queue of the virtual host with one request, and returns their number.
    pub(super) fn move_to(
        &self,
        client: &ManagementClient,
        destination: &str,
        count: u64,
    ) -> Result<u64, CommandError> {
        let body = json!({ "count": count, "destination": destination });
        let answer = self.change(client, "move", &body)?;
        Ok(answer["moved"].as_u64().unwrap_or_default())
    }

    /// Changes the messages of the queue, and returns the answer.
    pub(super) fn change(
        &self,
        client: &ManagementClient,
        change: &str,
        body: &Value,
    ) -> Result<Value, CommandError> {
        let path = self.path(change);
        let call = Call::post("the messages cannot be moved", &path, body);
        self.call(client, &call)
    }
}

/// Describes the messages that a queue of the management API still has.
pub(super) fn describe_rest(queue: &Value) -> String {
    let mut states = Vec::new();
    for (field, state) in [
        ("messages_ready", "ready"),
        ("messages_unacknowledged", "unacknowledged"),
        ("messages_delayed", "in a retry delay"),
        ("messages_dlx", "waiting for a dead-letter queue"),
    ] {
        if let Some(count @ 1..) = queue[field].as_u64() {
            states.push(format!("{count} {state}"));
        }
    }
    let name = queue["name"].as_str().unwrap_or_default();
    format!("messages left in '{name}': {}", states.join(", "))
}

impl Peek {
    /// Prints ready messages, which stay in the queue unchanged.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let purpose = "the messages cannot be read";
        if let Some(old) = self.queue.replaced_queue(&self.client, purpose)? {
            stderr::print_line(&format!(
                "older messages are in '{old}' until the change of this queue has ended"
            ));
        }
        let mut messages = Vec::new();
        // One answer has a limited number of bytes.
        while (messages.len() as u64) < self.count {
            let more = self.read_after(messages.len() as u64)?;
            if more.is_empty() {
                break;
            }
            messages.extend(more);
        }
        if self.output.format() == Format::Text && messages.iter().any(is_cut) {
            stderr::print_line(&format!(
                "payloads are cut after {SHOWN_BYTES} bytes; --json prints whole ones"
            ));
        }
        let text = match self.output.format() {
            Format::Text => table(
                &[
                    "place",
                    "exchange",
                    "routing_key",
                    "redelivered",
                    "payload_bytes",
                    "payload_encoding",
                    "payload",
                ],
                &messages,
            ),
            Format::Json => format!("{:#}\n", Value::Array(messages)),
        };
        Ok(stdout::print(text.as_bytes())?)
    }

    /// Returns the next messages, after the first `done` of this command.
    fn read_after(&self, done: u64) -> Result<Vec<Value>, CommandError> {
        let count = self.count - done;
        let skip = self.skip.saturating_add(done);
        let mut path = self.queue.path("messages");
        path += &format!("?count={count}&skip={skip}");
        match self.output.format() {
            Format::Text => path += &format!("&truncate={SHOWN_BYTES}"),
            // Plain JSON cannot show all values of headers, such as decimals.
            Format::Json => path += "&typed_headers=true",
        }
        let call = Call::get("the messages cannot be read", &path, MANAGEMENT);
        match self.queue.call(&self.client, &call)? {
            Value::Array(messages) => Ok(messages),
            _ => Err(call.error(
                1,
                "the answer is no list of messages",
                "check that --url is the management API",
            )),
        }
    }
}

/// Returns whether a table has only the start of this message's payload.
fn is_cut(message: &Value) -> bool {
    message["payload_bytes"].as_u64() > Some(SHOWN_BYTES.into())
}

impl Publish {
    /// Publishes a persistent message to the queue.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let what = "the message cannot be published";
        let payload = match &self.body {
            Some(text) => text.clone().into_bytes(),
            None => error::read(
                what,
                &self.file,
                "the body of the message, or pass a text with --body",
            )?,
        };
        let queue = &self.queue.queue;
        let body = json!({
            "routing_key": queue,
            "payload": BASE64_STANDARD.encode(payload),
            "payload_encoding": "base64",
            "properties": {"delivery_mode": 2},
        });
        let vhost = encode(&self.queue.vhost);
        let path = format!("/api/exchanges/{vhost}/amq.default/publish");
        let call = Call::post(what, &path, &body);
        let answer = self.queue.call(&self.client, &call)?;
        if answer["routed"] == true {
            return Ok(());
        }
        let reason = format!("the virtual host has no queue '{queue}'");
        let error = call.error(NOT_FOUND, reason, "`warren queues` lists all queues");
        Err(self.queue.name().explain(&self.client, error).into())
    }
}

impl Replay {
    /// Moves the first dead letters back to the queues that they came from, and prints their number.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        self.queue
            .check_no_older_messages(&self.client, "the messages cannot be replayed")?;
        let amount = Amount::of_flags(self.all, self.count);
        self.queue.move_messages(&self.client, amount, |count| {
            let body = json!({ "count": count });
            let answer = self.queue.change(&self.client, "replay", &body)?;
            Ok(answer["replayed"].as_u64().unwrap_or_default())
        })?;
        // Replayed messages can fail and return at once, so a rest is no error.
        self.queue.report_rest(&self.client);
        Ok(())
    }
}

impl Purge {
    /// Deletes the messages that no consumer holds.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let QueueName { queue, vhost } = &self.queue;
        let path = format!("{}/contents", self.queue.name().path());
        let call = Call {
            method: Method::DELETE,
            ..Call::get("the queue is not purged", &path, MANAGEMENT)
        };
        self.queue
            .check_no_older_messages(&self.client, call.purpose)?;
        if !self.yes {
            let length = self.queue.length(&self.client)?;
            let reason = format!("messages of '{queue}' in the virtual host '{vhost}': {length}");
            return Err(call
                .error(
                    2,
                    reason,
                    "add --yes to delete those that no consumer holds",
                )
                .into());
        }
        self.queue.call(&self.client, &call)?;
        stdout::print(format!("purged queue '{queue}'\n").as_bytes())?;
        self.queue.report_rest(&self.client);
        Ok(())
    }
}
