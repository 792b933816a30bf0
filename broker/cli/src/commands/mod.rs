//! The commands of `warren` that need only the management API, with a file for each subject. `list` has all that list objects.

pub mod backup;
pub mod cluster;
mod create;
pub mod definitions;
mod delete;
mod doctor;
mod drain;
mod list;
mod messages;
pub mod migration;
mod moves;
mod names;
pub(crate) mod relay;
mod status;
pub mod token;

use clap::Subcommand;

use crate::error;

/// The commands for the objects and messages of a node.
#[derive(Debug, Subcommand)]
pub enum RemoteCommand {
    /// Print memory, disk, connections, queues and messages of a running node.
    #[command(after_help = status::STATUS_EXAMPLES, after_long_help = format!("{}\n\n{}", status::STATUS_EXAMPLES, error::EXIT_CODES))]
    Status(status::Status),
    /// Check that a running node is in service and has no alarm. Exits with 1 otherwise.
    #[command(after_help = status::HEALTH_EXAMPLES, after_long_help = format!("{}\n\n{}", status::HEALTH_EXAMPLES, error::EXIT_CODES))]
    Health(status::Status),
    /// List the queues of a running node.
    #[command(alias = "list_queues", after_help = list::QUEUES_EXAMPLES, after_long_help = format!("{}\n\n{}", list::QUEUES_EXAMPLES, error::EXIT_CODES))]
    Queues(list::List),
    /// List the client connections of a running node.
    #[command(alias = "list_connections", after_help = list::CONNECTIONS_EXAMPLES, after_long_help = format!("{}\n\n{}", list::CONNECTIONS_EXAMPLES, error::EXIT_CODES))]
    Connections(list::List),
    /// List the consumers of a running node.
    #[command(alias = "list_consumers", after_help = list::CONSUMERS_EXAMPLES, after_long_help = format!("{}\n\n{}", list::CONSUMERS_EXAMPLES, error::EXIT_CODES))]
    Consumers(list::List),
    /// List the exchanges of a running node.
    #[command(after_help = "Example:\n  warren exchanges --vhost shop")]
    Exchanges(list::List),
    /// List the bindings of a running node.
    #[command(after_help = "Example:\n  warren bindings --vhost shop")]
    Bindings(list::List),
    /// List the virtual hosts of a running node.
    #[command(after_help = "Example:\n  warren vhosts name messages")]
    Vhosts(list::Columns),
    /// List the users of a running node.
    #[command(after_help = "Example:\n  warren users name tags limits")]
    Users(list::Columns),
    /// Create a queue, an exchange, a binding, a virtual host or a user.
    #[command(subcommand, after_help = create::EXAMPLES)]
    Create(create::Create),
    /// Delete a queue, an exchange, a binding, a virtual host or a user.
    #[command(subcommand, after_help = delete::EXAMPLES)]
    Delete(delete::Delete),
    /// Print alarms and the queues that need attention, with the remedy. Exits with 1 if there are any.
    #[command(after_help = doctor::EXAMPLES, after_long_help = format!("{}\n\n{}", doctor::EXAMPLES, error::EXIT_CODES))]
    Doctor(doctor::Doctor),
    /// Print messages of a queue, which stay there unchanged.
    #[command(after_help = messages::PEEK_EXAMPLES)]
    Peek(messages::Peek),
    /// Publish a persistent message to a queue.
    #[command(after_help = messages::PUBLISH_EXAMPLES)]
    Publish(messages::Publish),
    /// Move the first dead letters of a queue back to the queues that they came from.
    #[command(after_help = messages::REPLAY_EXAMPLES)]
    Replay(messages::Replay),
    /// Delete the messages of a queue, except those that consumers hold.
    #[command(after_help = messages::PURGE_EXAMPLES)]
    Purge(messages::Purge),
    /// Move messages to another queue or broker, or give a queue another type.
    #[command(after_help = moves::EXAMPLES)]
    Move(moves::Move),
    /// Stop deliveries to the consumers of a client, and wait until they hold no messages.
    #[command(after_help = drain::EXAMPLES)]
    Drain(drain::Drain),
    /// Pass connections to the management API of a shared broker, for `kubectl warren`.
    #[command(hide = true)]
    Relay(relay::Relay),
}

impl RemoteCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    /// The command fails. A [`CommandError`](error::CommandError) has the exit code.
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Status(status) => status.status(),
            Self::Health(status) => status.health(),
            Self::Queues(list) => list.run(&list::QUEUES),
            Self::Connections(list) => list.run(&list::CONNECTIONS),
            Self::Consumers(list) => list.run(&list::CONSUMERS),
            Self::Exchanges(list) => list.run(&list::EXCHANGES),
            Self::Bindings(list) => list.run(&list::BINDINGS),
            Self::Vhosts(columns) => columns.print_vhosts(),
            Self::Users(columns) => columns.print_users(),
            Self::Create(create) => create.run(),
            Self::Delete(delete) => delete.run(),
            Self::Doctor(doctor) => doctor.run(),
            Self::Peek(peek) => peek.run(),
            Self::Publish(publish) => publish.run(),
            Self::Replay(replay) => replay.run(),
            Self::Purge(purge) => purge.run(),
            Self::Move(moved) => moved.run(),
            Self::Drain(drain) => drain.run(),
            Self::Relay(relay) => relay.run(),
        }
    }
}
