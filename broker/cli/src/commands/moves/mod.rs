//! `warren move`: moves messages to another queue or broker, or gives a queue another type.

mod replacement;
mod shovel;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::messages::{Amount, QueueName};
use super::names::ObjectName;
use crate::error::CommandError;
use crate::management_client::ManagementClient;
use crate::stdout;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren move orders orders.old --count 1000
  warren move orders orders.new --all
  warren move orders --to amqps://app:secret@other:5671 --to-ca ca.pem
  warren move orders --type quorum --argument x-delivery-limit=50

With --type or --argument, the queue keeps its name, bindings and messages. Its consumers first get the old messages, and then \
basic.cancel: they have to subscribe again, as after a deletion. Applications that declare the queue need the new arguments. New messages \
overtake old ones that no consumer takes; if the order matters, stop the publishers first. The command refuses a change that \
would drop messages at once. A new TTL or maximum age applies to the old messages, too.

The settings of the destination apply to moved messages: they can expire there, or end with a temporary queue.

With --to, a shovel in the broker moves the messages. It goes on if you interrupt the command.";

/// Pause between two looks at a running move.
const INTERVAL: Duration = Duration::from_millis(200);

const PURPOSE: &str = "the messages cannot be moved";

#[derive(Debug, Args)]
pub struct Move {
    #[command(flatten)]
    queue: QueueName,
    /// Name of the queue that gets the messages. Default with --to: the same name.
    #[arg(required_unless_present_any = ["to", "queue_type", "arguments"], value_parser = NonEmptyStringValueParser::new())]
    destination: Option<String>,
    /// Number of messages. A shorter queue is emptied.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Move all messages that the queue has now.
    #[arg(long, conflicts_with = "count")]
    all: bool,
    /// Move all messages to another broker: its AMQP URI with user and password; - reads it from standard input. First
    /// check that the queue there has no length limit that drops messages.
    #[arg(long, value_name = "URI", conflicts_with = "count")]
    to: Option<String>,
    /// PEM file with the CAs for the other broker. Default: those of the operating system.
    #[arg(long, value_name = "FILE", requires = "to")]
    to_ca: Option<PathBuf>,
    /// Give the queue another type: classic, quorum or stream.
    #[arg(long = "type", value_name = "TYPE", conflicts_with_all = ["destination", "count", "all", "to"])]
    queue_type: Option<String>,
    /// Give the queue another argument, such as x-max-length=5. The value null removes it.
    #[arg(long = "argument", value_name = "NAME=VALUE", conflicts_with_all = ["destination", "count", "all", "to"])]
    arguments: Vec<String>,
    /// Confirm that no client publishes to the queue. Required if it has an ordering key, a single active consumer, or a length
    /// limit that drops messages.
    #[arg(long)]
    publishers_are_stopped: bool,
    #[command(flatten)]
    client: ManagementClient,
}

impl Move {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let source = self.queue.name().read(&self.client, PURPOSE)?;
        if source["state"] == "paused" {
            let reason = "the queue is paused";
            return Err(CommandError::new(PURPOSE, 1, reason, "resume it first").into());
        }
        if self.queue_type.is_some() || !self.arguments.is_empty() {
            return Ok(replacement::run(self, &source)?);
        }
        if source["type"] == "stream" {
            let reason = "a stream keeps its messages, so this command could not check that all have arrived";
            let hint = "copy them with a shovel; see docs/shovels.md";
            return Err(CommandError::new(PURPOSE, 1, reason, hint).into());
        }
        self.queue.check_no_older_messages(&self.client, PURPOSE)?;
        match &self.to {
            Some(uri) => Ok(shovel::run(self, uri, &source)?),
            None => self.move_within_vhost(),
        }
    }

    fn move_within_vhost(&self) -> anyhow::Result<()> {
        let Self { queue, client, .. } = self;
        let destination = self.destination.as_deref().unwrap_or(&queue.queue);
        if destination == queue.queue {
            let reason = format!("the messages already are in queue '{destination}'");
            return Err(CommandError::new(PURPOSE, 1, reason, "name another destination").into());
        }
        // This error suggests a similar name.
        ObjectName::queue(&queue.vhost, destination).read(client, PURPOSE)?;
        let amount = Amount::of_flags(self.all, self.count);
        queue.move_messages(client, amount, |count| {
            queue.move_to(client, destination, count)
        })?;
        if self.all {
            queue.check_empty(client)?;
        } else {
            queue.report_rest(client);
        }
        Ok(())
    }
}

fn print(text: &str) -> Result<(), CommandError> {
    stdout::print(text.as_bytes())
        .map_err(|error| CommandError::new(PURPOSE, 1, error, "check standard output"))
}
