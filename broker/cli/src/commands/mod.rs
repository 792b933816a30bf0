//! The `warren` commands that only need the management API, one file per subject.

pub mod backup;
pub mod cluster;
mod columns;
mod consume;
mod create;
pub mod definitions;
mod delete;
mod describe;
mod doctor;
mod drain;
mod list;
mod messages;
pub mod migration;
mod moves;
mod names;
mod peek;
pub(crate) mod relay;
mod retries;
mod selection;
mod status;
pub mod token;
mod top;

use clap::Subcommand;

use crate::error;

/// Commands that inspect or change a running node.
#[derive(Debug, Subcommand)]
pub enum RemoteCommand {
    /// Show a running node's memory, disk, connections, queues and messages.
    #[command(after_help = status::STATUS_EXAMPLES, after_long_help = format!("{}\n\n{}", status::STATUS_EXAMPLES, error::EXIT_CODES))]
    Status(status::Status),
    /// Check that the node is in service and has no alarms. Exits with 1 if not.
    #[command(after_help = status::HEALTH_EXAMPLES, after_long_help = format!("{}\n\n{}", status::HEALTH_EXAMPLES, error::EXIT_CODES))]
    Health(status::Status),
    /// List queues.
    #[command(alias = "list_queues", after_help = list::QUEUES_EXAMPLES, after_long_help = format!("{}\n\n{}", list::QUEUES_EXAMPLES, error::EXIT_CODES))]
    Queues(list::VhostList),
    /// List client connections.
    #[command(alias = "list_connections", after_help = list::CONNECTIONS_EXAMPLES, after_long_help = format!("{}\n\n{}", list::CONNECTIONS_EXAMPLES, error::EXIT_CODES))]
    Connections(list::VhostList),
    /// List consumers.
    #[command(alias = "list_consumers", after_help = list::CONSUMERS_EXAMPLES, after_long_help = format!("{}\n\n{}", list::CONSUMERS_EXAMPLES, error::EXIT_CODES))]
    Consumers(list::VhostList),
    /// List exchanges.
    #[command(after_help = "Example:\n  warren exchanges --vhost shop")]
    Exchanges(list::VhostList),
    /// List bindings.
    #[command(after_help = "Example:\n  warren bindings --vhost shop")]
    Bindings(list::VhostList),
    /// List policies.
    #[command(after_help = "Example:\n  warren policies --vhost shop")]
    Policies(list::VhostList),
    /// List virtual hosts.
    #[command(after_help = "Example:\n  warren vhosts name messages")]
    Vhosts(list::List),
    /// List users.
    #[command(after_help = "Example:\n  warren users name tags limits")]
    Users(list::List),
    /// Show everything about one queue, exchange or connection.
    #[command(subcommand, after_help = describe::EXAMPLES)]
    Describe(describe::Describe),
    /// Watch the rates and backlogs of queues live.
    #[command(after_help = top::EXAMPLES)]
    Top(top::Top),
    /// Create a queue, exchange, binding, policy, virtual host or user.
    #[command(subcommand, after_help = create::EXAMPLES)]
    Create(create::Create),
    /// Delete a queue, exchange, binding, policy, virtual host or user.
    #[command(subcommand, after_help = delete::EXAMPLES)]
    Delete(delete::Delete),
    /// Diagnose the broker and its queues, and suggest fixes. Exits with 1 if it finds a problem.
    #[command(after_help = doctor::EXAMPLES, after_long_help = format!("{}\n\n{}", doctor::EXAMPLES, error::EXIT_CODES))]
    Doctor(doctor::Doctor),
    /// Show or search a queue's messages without consuming them.
    #[command(after_help = peek::PEEK_EXAMPLES)]
    Peek(peek::Peek),
    /// Show messages as they arrive in a queue, without consuming them.
    #[command(after_help = consume::TAIL_EXAMPLES)]
    Tail(consume::Tail),
    /// Print a queue's messages and remove them.
    #[command(after_help = consume::CONSUME_EXAMPLES)]
    Consume(consume::Consume),
    /// Show when, why and from where a queue's messages were dead-lettered.
    #[command(after_help = peek::DEAD_LETTERS_EXAMPLES)]
    DeadLetters(peek::Peek),
    /// Delete the messages that match a filter.
    #[command(after_help = messages::DISCARD_EXAMPLES)]
    Discard(messages::Discard),
    /// Publish a persistent message to a queue or an exchange.
    #[command(after_help = messages::PUBLISH_EXAMPLES)]
    Publish(messages::Publish),
    /// Send dead letters back to the queues they came from.
    #[command(after_help = messages::REPLAY_EXAMPLES)]
    Replay(messages::Replay),
    /// Delete the messages that are waiting for a consumer.
    #[command(after_help = messages::PURGE_EXAMPLES)]
    Purge(messages::Purge),
    /// Move messages to another queue or broker, or change a queue's type or arguments.
    #[command(after_help = moves::EXAMPLES)]
    Move(moves::Move),
    /// Stop deliveries to a client, and wait for it to finish its unacknowledged messages.
    #[command(after_help = drain::EXAMPLES)]
    Drain(drain::Drain),
    /// Relay connections to a shared broker's management API. Used by `kubectl warren`.
    #[command(hide = true)]
    Relay(relay::Relay),
}

impl RemoteCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    /// If the command fails. Downcast to [`CommandError`](error::CommandError) for the exit code.
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Status(status) => status.status(),
            Self::Health(status) => status.health(),
            Self::Queues(list) => list.run(&list::QUEUES),
            Self::Connections(list) => list.run(&list::CONNECTIONS),
            Self::Consumers(list) => list.run(&list::CONSUMERS),
            Self::Exchanges(list) => list.run(&list::EXCHANGES),
            Self::Bindings(list) => list.run(&list::BINDINGS),
            Self::Policies(list) => list.run(&list::POLICIES),
            Self::Vhosts(list) => list.run(&list::VHOSTS),
            Self::Users(list) => list.run(&list::USERS),
            Self::Describe(describe) => describe.run(),
            Self::Top(top) => top.run(),
            Self::Create(create) => create.run(),
            Self::Delete(delete) => delete.run(),
            Self::Doctor(doctor) => doctor.run(),
            Self::Peek(peek) => peek.print_messages(),
            Self::Tail(tail) => tail.run(),
            Self::Consume(consume) => consume.run(),
            Self::DeadLetters(peek) => peek.print_dead_letters(),
            Self::Discard(discard) => discard.run(),
            Self::Publish(publish) => publish.run(),
            Self::Replay(replay) => replay.run(),
            Self::Purge(purge) => purge.run(),
            Self::Move(moved) => moved.run(),
            Self::Drain(drain) => drain.run(),
            Self::Relay(relay) => relay.run(),
        }
    }
}
