//! `warren-broker peek`, `publish` and `replay`: the messages of a queue.

use std::path::PathBuf;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use serde_json::{Value, json};

use crate::error::{self, CommandError, NOT_FOUND};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode, json as response_json};
use crate::output::{Format, OutputFlags, table};
use crate::stdout;

pub(super) const PEEK_EXAMPLES: &str = "\
Examples:
  warren-broker peek orders
  warren-broker peek orders --skip 1000 --count 5 --json | jq -r '.[].payload'";

pub(super) const PUBLISH_EXAMPLES: &str = "\
Examples:
  echo '{\"id\": 7}' | warren-broker publish orders
  warren-broker publish orders order.json --vhost shop";

pub(super) const REPLAY_EXAMPLES: &str = "\
Examples:
  warren-broker peek orders.dead
  warren-broker replay orders.dead --count 50";

/// Bytes of each payload in a table.
const SHOWN_BYTES: u32 = 100;

/// Maximum number of messages in one request to the management API.
const REQUEST_MESSAGES: u64 = 1_000;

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
    #[arg(long, default_value_t = 20)]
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
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Replay {
    #[command(flatten)]
    queue: QueueName,
    /// Number of dead letters.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    #[command(flatten)]
    client: ManagementClient,
}

impl QueueName {
    /// Returns the path of the queue's `resource`.
    fn path(&self, resource: &str) -> String {
        let vhost = encode(&self.vhost);
        let queue = encode(&self.queue);
        format!("/api/warren/queues/{vhost}/{queue}/{resource}")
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
        Ok(response_json(&client.call(&call)?))
    }
}

impl Peek {
    /// Prints ready messages, which stay in the queue unchanged.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let mut path = self.queue.path("messages");
        path += &format!("?count={}&skip={}", self.count, self.skip);
        if self.output.format() == Format::Text {
            path += &format!("&truncate={SHOWN_BYTES}");
        }
        let call = Call::get("the messages cannot be read", &path, MANAGEMENT);
        let messages = response_json(&self.client.call(&call)?);
        let text = match (self.output.format(), &messages) {
            (Format::Text, Value::Array(items)) => table(
                &[
                    "place",
                    "exchange",
                    "routing_key",
                    "redelivered",
                    "payload_bytes",
                    "payload",
                ],
                items,
            ),
            _ => format!("{messages:#}\n"),
        };
        Ok(stdout::print(text.as_bytes())?)
    }
}

impl Publish {
    /// Publishes a persistent message to the queue.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let what = "the message cannot be published";
        let payload = error::read(what, &self.file, "the body of the message")?;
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
        let answer = response_json(&self.client.call(&call)?);
        if answer["routed"] == true {
            return Ok(());
        }
        let reason = format!("the virtual host has no queue '{queue}'");
        Err(call
            .error(NOT_FOUND, reason, "`warren-broker queues` lists all queues")
            .into())
    }
}

impl Replay {
    /// Moves the first dead letters back to the queues that they came from, and prints their number.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        move_messages(self.count, |count| {
            let body = json!({ "count": count });
            let answer = self.queue.change(&self.client, "replay", &body)?;
            Ok(answer["replayed"].as_u64().unwrap_or_default())
        })
    }
}

/// Moves `total` messages in several requests, and prints the number of moved ones. `request`: moves at most as many
/// messages as its argument, and returns their number. It is 0 if the queue is empty.
pub(super) fn move_messages(
    total: u64,
    request: impl Fn(u64) -> Result<u64, CommandError>,
) -> anyhow::Result<()> {
    let mut done = 0;
    loop {
        let moved = request((total - done).min(REQUEST_MESSAGES));
        done += moved.as_ref().copied().unwrap_or_default();
        let is_queue_empty = matches!(moved, Ok(0));
        if moved.is_err() || is_queue_empty || done >= total {
            stdout::print(format!("moved messages: {done}\n").as_bytes())?;
            return Ok(moved.map(drop)?);
        }
    }
}
