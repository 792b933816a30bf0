//! `warren move`: moves messages to another queue or broker, or changes a queue's type or arguments.

mod replacement;
mod shovel;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;

use super::messages::{Amount, QueueName};
use super::names::ObjectName;
use super::selection::{Action, Filter};
use crate::error::CommandError;
use crate::management_client::ManagementClient;
use crate::stdout;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren move orders orders.old --count 1000
  warren move orders orders.new --all
  warren move orders.dead orders.parked --header tenant=acme
  warren move orders --to amqps://app:secret@other:5671 --to-ca ca.pem
  warren move orders --type quorum --argument x-delivery-limit=50

With --type or --argument, the queue keeps its name, bindings and messages. Consumers receive the old messages and then \
basic.cancel, so they have to resubscribe. Update any application that declares the queue to use the new arguments. New messages \
can overtake unconsumed old ones, so stop the publishers first if order matters. A change that would drop messages \
immediately is rejected, but a new TTL or maximum age does apply to the old messages.

Moved messages are subject to the destination's settings: they can expire there, or be deleted along with a temporary queue.

With --to, a shovel in the broker moves the messages, and keeps running if you interrupt the command.";

/// How often to poll a running move.
const INTERVAL: Duration = Duration::from_millis(200);

const PURPOSE: &str = "cannot move the messages";

#[derive(Debug, Args)]
pub struct Move {
    #[command(flatten)]
    queue: QueueName,
    /// Destination queue. With --to, defaults to the source queue's name.
    #[arg(required_unless_present_any = ["to", "queue_type", "arguments"], value_parser = NonEmptyStringValueParser::new())]
    destination: Option<String>,
    /// Maximum number of messages to move. Default: 1, or all that match a filter.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Move all messages currently in the queue.
    #[arg(long, conflicts_with = "count")]
    all: bool,
    /// Move all messages to the broker at this AMQP URI (with credentials), or - to read the URI from standard input. First
    /// make sure that the destination queue has no length limit that drops messages.
    #[arg(long, value_name = "URI", conflicts_with_all = ["count", "Filter"])]
    to: Option<String>,
    /// CA bundle (PEM) for verifying the other broker. Default: the system trust store.
    #[arg(long, value_name = "FILE", requires = "to")]
    to_ca: Option<PathBuf>,
    /// Change the queue's type to classic, quorum or stream.
    #[arg(long = "type", value_name = "TYPE", conflicts_with_all = ["destination", "count", "all", "to", "Filter"])]
    queue_type: Option<String>,
    /// Set a queue argument, such as x-max-length=5. Use the value null to remove one.
    #[arg(long = "argument", value_name = "NAME=VALUE", conflicts_with_all = ["destination", "count", "all", "to", "Filter"])]
    arguments: Vec<String>,
    /// Confirm that nothing is publishing to the queue. Required if it has an ordering key, a single active consumer, or a length
    /// limit that drops messages.
    #[arg(long)]
    publishers_are_stopped: bool,
    #[command(flatten)]
    filter: Filter,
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
            let reason = "reading a stream does not remove its messages, so there is no way to check that they all arrived";
            let hint = "copy them with a shovel; see docs/guides/move-messages.md";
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
            let reason = format!("they are already in queue '{destination}'");
            return Err(
                CommandError::new(PURPOSE, 1, reason, "choose a different destination").into(),
            );
        }
        // Look the destination up first, so that a typo gets a "did you mean" hint.
        ObjectName::queue(&queue.vhost, destination).read(client, PURPOSE)?;
        if !self.filter.is_empty() {
            let action = Action::MoveTo(destination);
            return Ok(queue.act_on(client, action, &self.filter, self.count)?);
        }
        let amount = Amount::of_flags(self.all, self.count);
        queue.move_messages(client, amount, |count| {
            queue.move_to(client, destination, count)
        })?;
        if self.all {
            queue.check_empty(client)?;
        } else {
            queue.report_remaining(client);
        }
        Ok(())
    }
}

fn print(text: &str) -> Result<(), CommandError> {
    stdout::print(text.as_bytes())
        .map_err(|error| CommandError::new(PURPOSE, 1, error, "check standard output"))
}
