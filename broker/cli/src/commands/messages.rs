//! `warren publish`, `replay`, `discard` and `purge`, and the queue helpers that all commands for messages share.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use warren_contract::messages::{MoveRequest, Moved, PeekedMessage};

use super::names::ObjectName;
use super::selection::{self, Action, Filter};
use crate::error::{self, CommandError, NOT_FOUND};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode};
use crate::output::plural;
use crate::progress::Progress;
use crate::{stderr, stdout};

pub(super) const PUBLISH_EXAMPLES: &str = "\
Examples:
  warren publish orders --body hello
  echo '{\"id\": 7}' | warren publish orders
  warren publish orders order.json --vhost shop
  warren publish --exchange events order.paid --body hello --header tenant=acme";

pub(super) const REPLAY_EXAMPLES: &str = "\
Examples:
  warren dead-letters orders.dead
  warren replay orders.dead --search 'order 1042'
  warren replay orders.dead --reason expired --since 2h
  warren replay orders.dead --all";

pub(super) const DISCARD_EXAMPLES: &str = "\
Examples:
  warren discard orders.dead --reason expired --until 7d
  warren discard orders.dead --header tenant=test --yes

Discarded messages are not dead-lettered. To delete all messages, use `warren purge`.";

pub(super) const PURGE_EXAMPLES: &str = "\
Examples:
  warren purge orders.dead --yes";

/// Maximum number of messages in one request to the management API.
pub(super) const REQUEST_MESSAGES: u64 = 1_000;

/// How long to wait for a queue to empty after a move. A busy queue may report its depth before it has processed the last ack.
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
pub struct Publish {
    /// Name of the queue, or the routing key if you use --exchange.
    #[arg(value_name = "QUEUE|ROUTING_KEY", required_unless_present = "exchange")]
    routing_key: Option<String>,
    /// Publish to this exchange. Fails if it routes the message to no queue.
    #[arg(short, long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    exchange: Option<String>,
    /// Virtual host of the queue or exchange.
    #[arg(short = 'p', long, value_name = "NAME", default_value = "/")]
    vhost: String,
    /// Add a header with a string value (repeatable).
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = selection::header)]
    headers: Vec<(String, String)>,
    /// MIME type of the body, such as application/json.
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// ID by which logs and consumers can recognize the message.
    #[arg(long, value_name = "ID")]
    message_id: Option<String>,
    /// File containing the message body, or - for standard input.
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Message body, as an alternative to a file.
    #[arg(long, value_name = "TEXT", conflicts_with = "file")]
    body: Option<String>,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Replay {
    #[command(flatten)]
    queue: QueueName,
    /// Maximum number of dead letters to replay. Default: 1, or all that match a filter.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Replay all dead letters currently in the queue.
    #[arg(long, conflicts_with = "count")]
    all: bool,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Discard {
    #[command(flatten)]
    queue: QueueName,
    /// Maximum number of messages to delete. Default: all that match.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Confirm the deletion. Without this flag, the command reports how many messages match and fails.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    client: ManagementClient,
}

#[derive(Debug, Args)]
pub struct Purge {
    #[command(flatten)]
    queue: QueueName,
    /// Confirm the purge. Without this flag, the command reports the number of messages and fails.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    client: ManagementClient,
}

/// The number of messages to move.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Amount {
    /// The queue's depth when the command starts.
    All,
    AtMost(u64),
}

impl Amount {
    pub(super) fn of_flags(all: bool, count: Option<u64>) -> Self {
        if all {
            Self::All
        } else {
            Self::AtMost(count.unwrap_or(1))
        }
    }
}

impl QueueName {
    /// Returns the path of the queue's `resource`.
    pub(super) fn path(&self, resource: &str) -> String {
        let vhost = encode(&self.vhost);
        let queue = encode(&self.queue);
        format!("/api/warren/queues/{vhost}/{queue}/{resource}")
    }

    pub(super) fn name(&self) -> ObjectName<'_> {
        ObjectName::queue(&self.vhost, &self.queue)
    }

    /// Makes a request about this queue. If it doesn't exist, the error suggests a similar name.
    pub(super) fn call<T: DeserializeOwned>(
        &self,
        client: &ManagementClient,
        call: &Call<'_>,
    ) -> Result<T, CommandError> {
        match client.call(call) {
            Ok(response) => call.decode(&response),
            Err(error) => Err(self.name().explain(client, error)),
        }
    }

    /// Fetches the queue, and fails if the message counts are missing.
    pub(super) fn read_with_counts(
        &self,
        client: &ManagementClient,
    ) -> Result<Value, CommandError> {
        let purpose = "cannot read the queue";
        let queue = self.name().read(client, purpose)?;
        if !queue["messages"].is_u64() {
            let reason = "the broker did not report its depth, perhaps because it is being deleted";
            return Err(CommandError::new(purpose, 1, reason, "try again"));
        }
        Ok(queue)
    }

    /// Returns the queue depth, including unacknowledged messages.
    fn length(&self, client: &ManagementClient) -> Result<u64, CommandError> {
        let queue = self.read_with_counts(client)?;
        Ok(queue["messages"].as_u64().unwrap_or_default())
    }

    /// Reads the ready messages that `query` selects, without consuming them.
    pub(super) fn read_messages(
        &self,
        client: &ManagementClient,
        query: &str,
    ) -> Result<Vec<PeekedMessage>, CommandError> {
        let path = format!("{}?{query}", self.path("messages"));
        self.call(
            client,
            &Call::get("cannot read the messages", &path, MANAGEMENT),
        )
    }

    /// Fails unless the user has read permission on the queue.
    pub(super) fn check_readable(
        &self,
        client: &ManagementClient,
        purpose: &str,
    ) -> Result<(), CommandError> {
        let path = self.path("messages") + "?count=1&truncate=0";
        self.call::<Vec<PeekedMessage>>(client, &Call::get(purpose, &path, MANAGEMENT))
            .map(drop)
    }

    /// Returns the queue that still holds this one's older messages, if a `move --type` or `--argument` is unfinished.
    pub(super) fn replaced_queue(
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
            format!("an unfinished change to the queue's arguments left older messages in '{old}'");
        let hint = "run that change again to finish it, or move out the messages you need and delete the old queue";
        Err(CommandError::new(purpose, 1, reason, hint))
    }

    /// Prints how many messages remain. Errors are ignored: the command has succeeded, and a script must not retry it.
    pub(super) fn report_remaining(&self, client: &ManagementClient) {
        if let Ok(rest @ 1..) = self.length(client) {
            stderr::print_line(&format!(
                "'{}' still has {}",
                self.queue,
                plural(rest, "message")
            ));
        }
    }

    /// Moves messages in batches, and prints the total. `request(n)` must move up to `n` messages and return how many it
    /// moved, which is 0 once no message is ready.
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
        let progress = Progress::start("moving");
        while done < total && result.is_ok() {
            progress.set(done, total);
            match request((total - done).min(REQUEST_MESSAGES)) {
                Ok(0) => break,
                Ok(moved) => done += moved,
                Err(error) => result = Err(selection::advise_rerun(error)),
            }
        }
        drop(progress);
        stdout::print(format!("moved {}\n", plural(done, "message")).as_bytes())?;
        if result
            .as_ref()
            .is_err_and(CommandError::has_unknown_outcome)
        {
            let requested = (total - done).min(REQUEST_MESSAGES);
            stderr::print_line(&format!(
                "the outcome of the last request is unknown, so up to {requested} more may have been moved"
            ));
        }
        result?;
        if done < total {
            self.check_empty(client)?;
        }
        Ok(())
    }

    /// Fails unless the queue is empty, because a script may take success as permission to delete it.
    pub(super) fn check_empty(&self, client: &ManagementClient) -> Result<(), CommandError> {
        let begin = Instant::now();
        let mut queue = self.read_with_counts(client)?;
        while queue["messages"] != 0 && begin.elapsed() < SETTLE_TIME {
            sleep(SETTLE_TIME / 20);
            queue = self.read_with_counts(client)?;
        }
        let purpose = "some messages were not moved";
        if queue["messages"] == 0 {
            return self.check_no_older_messages(client, purpose);
        }
        let hint = "stop the queue's publishers and consumers, or wait for pending retries, then run the command again";
        Err(CommandError::new(
            purpose,
            1,
            describe_remaining(&queue),
            hint,
        ))
    }

    /// Moves up to `count` messages to another queue in the same virtual host, in one request. Returns how many were moved.
    pub(super) fn move_to(
        &self,
        client: &ManagementClient,
        destination: &str,
        count: u64,
    ) -> Result<u64, CommandError> {
        let body = json!(MoveRequest {
            ids: None,
            count: Some(count.cast_signed()),
            destination: destination.to_owned()
        });
        Ok(self.change::<Moved>(client, "move", &body)?.moved)
    }

    /// Posts the action `change` (`move` or `replace`) for this queue, and returns the response.
    pub(super) fn change<T: DeserializeOwned>(
        &self,
        client: &ManagementClient,
        change: &str,
        body: &Value,
    ) -> Result<T, CommandError> {
        let path = self.path(change);
        let call = Call::post("cannot move the messages", &path, body);
        self.call(client, &call)
    }
}

/// Describes a queue's remaining messages by state. `queue` is the management API's object.
pub(super) fn describe_remaining(queue: &Value) -> String {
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
    format!("'{name}' still has messages ({})", states.join(", "))
}

impl Publish {
    /// Publishes a persistent message.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let what = "cannot publish the message";
        let payload = match &self.body {
            Some(text) => text.clone().into_bytes(),
            None => error::read(what, &self.file, "the message body, or use --body")?,
        };
        let routing_key = self.routing_key.as_deref().unwrap_or_default();
        let mut properties = json!({
            "delivery_mode": 2,
            "content_type": self.content_type,
            "message_id": self.message_id,
        });
        if !self.headers.is_empty() {
            let headers = self.headers.iter().cloned();
            let headers: Map<_, _> = headers.map(|(name, value)| (name, value.into())).collect();
            properties["headers"] = headers.into();
        }
        let body = json!({
            "routing_key": routing_key,
            "payload": BASE64_STANDARD.encode(payload),
            "payload_encoding": "base64",
            "properties": properties,
        });
        let exchange = self.exchange.as_deref().unwrap_or("amq.default");
        let path = ObjectName::exchange(&self.vhost, exchange).path() + "/publish";
        let target = match &self.exchange {
            Some(exchange) => ObjectName::exchange(&self.vhost, exchange),
            None => ObjectName::queue(&self.vhost, routing_key),
        };
        let call = Call::post(what, &path, &body);
        let explain = |error| target.explain(&self.client, error);
        let answer: Value = self.client.fetch(&call).map_err(explain)?;
        if answer["routed"] == true {
            return Ok(());
        }
        if self.exchange.is_some() {
            let reason = format!("{target} routed it to no queue, so it was dropped");
            let hint = format!(
                "compare the routing key '{routing_key}' with the bindings in `warren describe exchange {exchange}`"
            );
            return Err(call.error(NOT_FOUND, reason, &hint).into());
        }
        let reason = format!("the virtual host has no queue '{routing_key}'");
        let hint = "run `warren queues` to see which queues exist";
        Err(explain(call.error(NOT_FOUND, reason, hint)).into())
    }
}

impl Replay {
    /// Moves dead letters back to where they came from, and prints how many.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        self.queue
            .check_no_older_messages(&self.client, "cannot replay the messages")?;
        let mut limit = self.count;
        if self.filter.is_empty() && !self.all {
            limit = limit.or(Some(1));
        }
        self.queue
            .act_on(&self.client, Action::Replay, &self.filter, limit)?;
        if self.filter.is_empty() {
            // Replayed messages can fail again and come straight back, so leftovers are not an error.
            self.queue.report_remaining(&self.client);
        }
        Ok(())
    }
}

impl Discard {
    /// Deletes the messages that match the filter, and prints how many.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let Self {
            queue,
            client,
            filter,
            ..
        } = self;
        let purpose = "cannot discard the messages";
        if filter.is_empty() {
            let hint = "select messages with a filter such as --search or --id, or use `warren purge` to delete all of them";
            return Err(CommandError::new(purpose, 2, "no filter was given", hint).into());
        }
        queue.check_no_older_messages(client, purpose)?;
        if self.yes {
            return Ok(queue.act_on(client, Action::Discard, filter, self.count)?);
        }
        let ids = filter.find(queue, client, self.count)?.ids;
        let count = if filter.has_ids() {
            queue.read_by_id(client, &ids, "truncate=0")?.len()
        } else {
            ids.len()
        };
        let reason = format!(
            "{} has {}",
            queue.name(),
            plural(count as u64, "matching message")
        );
        let hint = if count == 0 {
            "compare the filters with the messages that `warren peek` shows"
        } else {
            "add --yes to delete them, or see them first with `warren peek` and the same filters"
        };
        Err(CommandError::new(purpose, 2, reason, hint).into())
    }
}

impl Purge {
    /// Deletes all messages except unacknowledged ones and pending dead letters.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let QueueName { queue, vhost } = &self.queue;
        let path = format!("{}/contents", self.queue.name().path());
        let call = Call {
            method: Method::DELETE,
            ..Call::get("cannot purge the queue", &path, MANAGEMENT)
        };
        self.queue
            .check_no_older_messages(&self.client, call.purpose)?;
        if !self.yes {
            let length = self.queue.length(&self.client)?;
            let reason = format!(
                "'{queue}' in virtual host '{vhost}' has {}",
                plural(length, "message")
            );
            return Err(call
                .error(
                    2,
                    reason,
                    "add --yes to purge it. Unacknowledged messages and pending dead letters are kept",
                )
                .into());
        }
        self.client
            .call(&call)
            .map_err(|error| self.queue.name().explain(&self.client, error))?;
        stdout::print(format!("purged queue '{queue}'\n").as_bytes())?;
        self.queue.report_remaining(&self.client);
        Ok(())
    }
}
