//! `warren delete`: queues, exchanges, bindings, policies, virtual hosts and users.

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::Method;

use super::create::{QueueBinding, Target};
use super::messages::QueueName;
use super::names::ObjectName;
use crate::error::{CONFLICT, CommandError, NOT_FOUND};
use crate::management_client::{Call, MANAGEMENT, ManagementClient, encode, json};
use crate::output::plural;
use crate::stdout;

pub(super) const EXAMPLES: &str = "\
Examples:
  warren delete queue orders --vhost shop --yes
  warren delete binding events orders --routing-key 'order.*' --yes
  warren delete policy retries --yes
  warren delete user app --yes";

const PURPOSE: &str = "cannot delete the object";

/// The subcommands of `delete`.
#[derive(Debug, Subcommand)]
pub enum Delete {
    /// Delete a queue with its messages and bindings.
    Queue {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        deletion: Deletion,
    },
    /// Delete an exchange with its bindings and delayed messages.
    Exchange {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        deletion: Deletion,
    },
    /// Unbind a queue from an exchange.
    Binding {
        #[command(flatten)]
        binding: QueueBinding,
        #[command(flatten)]
        deletion: Deletion,
    },
    /// Delete a policy. The queues and exchanges that it matched lose its settings.
    Policy {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        deletion: Deletion,
    },
    /// Delete a virtual host with all its objects and messages.
    Vhost {
        /// Name of the virtual host.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        deletion: Deletion,
    },
    /// Delete a user and close their connections. Shovels they created as an administrator keep running.
    User {
        /// Name of the user.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        deletion: Deletion,
    },
}

#[derive(Debug, Args)]
pub struct Deletion {
    /// Confirm the deletion. Without this flag, the command says what it would delete and fails.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    client: ManagementClient,
}

impl Delete {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        Ok(match self {
            Self::Queue { target, deletion } => {
                let queue = QueueName {
                    queue: target.name.clone(),
                    vhost: target.vhost.clone(),
                };
                queue.check_no_older_messages(&deletion.client, PURPOSE)?;
                deletion.run(queue.name())
            }
            Self::Exchange { target, deletion } => {
                deletion.run(ObjectName::exchange(&target.vhost, &target.name))
            }
            Self::Binding { binding, deletion } => deletion.unbind(binding),
            Self::Policy { target, deletion } => {
                deletion.run(ObjectName::policy(&target.vhost, &target.name))
            }
            Self::Vhost { name, deletion } => deletion.run(ObjectName::vhost(name)),
            Self::User { name, deletion } => deletion.run(ObjectName::user(name)),
        }?)
    }
}

impl Deletion {
    fn run(&self, object: ObjectName<'_>) -> Result<(), CommandError> {
        let found = object.read(&self.client, PURPOSE)?;
        if found["protected_from_deletion"] == true {
            let hint = "remove the protection in the management UI";
            return Err(CommandError::new(
                PURPOSE,
                CONFLICT,
                format!("{object} is protected"),
                hint,
            ));
        }
        let reason = match found["messages"].as_u64() {
            Some(messages) => format!("{object} has {}", plural(messages, "message")),
            None => format!("deleting {object} needs confirmation"),
        };
        self.check_confirmed(&reason)?;
        delete(&self.client, &object.path())?;
        stdout::print(format!("deleted {object}\n").as_bytes())
    }

    fn unbind(&self, binding: &QueueBinding) -> Result<(), CommandError> {
        let path = binding.checked_path(&self.client, PURPOSE)?;
        let between = json(&self.client.call(&Call::get(PURPOSE, &path, MANAGEMENT))?);
        let arguments = binding.arguments.to_json();
        let found =
            between.as_array().into_iter().flatten().find(|it| {
                it["routing_key"] == binding.routing_key && it["arguments"] == arguments
            });
        let Some(key) = found.and_then(|found| found["properties_key"].as_str()) else {
            let reason = format!(
                "no binding between this exchange and queue has the routing key '{}' and the arguments {arguments}",
                binding.routing_key
            );
            return Err(CommandError::new(
                PURPOSE,
                NOT_FOUND,
                reason,
                "run `warren bindings` to see which bindings exist",
            ));
        };
        self.check_confirmed("deleting a binding needs confirmation. An auto-delete exchange is deleted with its last binding, along with any delayed messages")?;
        delete(&self.client, &format!("{path}/{}", encode(key)))?;
        stdout::print(b"deleted the binding\n")
    }

    fn check_confirmed(&self, reason: &str) -> Result<(), CommandError> {
        if self.yes {
            return Ok(());
        }
        Err(CommandError::new(
            PURPOSE,
            2,
            reason,
            "add --yes to delete it",
        ))
    }
}

fn delete(client: &ManagementClient, path: &str) -> Result<(), CommandError> {
    let call = Call {
        method: Method::DELETE,
        ..Call::get(PURPOSE, path, MANAGEMENT)
    };
    client.call(&call).map(drop)
}
