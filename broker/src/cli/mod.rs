//! The command line, with a file per command.

mod backup;
mod cluster;
mod config;
mod data_folder;
mod definitions;
mod doctor;
mod drain;
mod error;
mod hash_password;
mod kubectl;
mod list;
mod log;
mod management_client;
mod manual;
mod messages;
mod migration;
mod moves;
mod output;
mod rabbitmq;
mod serve;
mod settings;
mod status;
mod stdout;
mod token;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use config::ConfigCommand;
use log::LogCommand;
use settings::SettingsFlags;
use warren_broker::config::ConfigError;
use warren_broker::sidecar;

/// An AMQP 0-9-1 broker for the clients of RabbitMQ. A confirmed message is on disk.
#[derive(Debug, Parser)]
#[command(version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker. Without flags, it keeps its data in ./warren-data and accepts `guest` from this host only.
    #[command(after_help = serve::EXAMPLES)]
    Serve(SettingsFlags),
    /// Let the applications of a pod use a MessageQueue as `localhost:5672`, without password and certificate.
    #[command(after_help = "Example:\n  warren-broker sidecar --upstream orders.shop.svc:5671")]
    Sidecar(sidecar::Flags),
    /// Check or print the settings.
    #[command(subcommand)]
    Config(ConfigCommand),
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
    /// Move messages to another queue or broker, or give a queue another type.
    #[command(after_help = moves::EXAMPLES)]
    Move(moves::Move),
    /// Stop deliveries to the consumers of a client, and wait until they hold no messages.
    #[command(after_help = drain::EXAMPLES)]
    Drain(drain::Drain),
    /// Check a definitions file, or export or import the definitions of a running node.
    #[command(subcommand)]
    Definitions(definitions::Definitions),
    /// Print or change the nodes of a cluster.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Take over the queues of a running RabbitMQ.
    #[command(subcommand, after_help = migration::EXAMPLES)]
    Migration(migration::Migration),
    /// List, verify or restore a backup, or swap with a standby.
    #[command(subcommand, after_help = backup::EXAMPLES)]
    Backup(backup::Backup),
    /// Inspect the message log of a stopped or running node.
    #[command(subcommand)]
    Log(LogCommand),
    /// Print a token for the management API of the node on this host. It is valid until the node restarts.
    #[command(after_help = token::EXAMPLES)]
    Token(token::Token),
    /// Print completions for a shell.
    #[command(
        after_help = "Example:\n  warren-broker completions bash > /etc/bash_completion.d/warren-broker"
    )]
    Completions {
        /// bash, elvish, fish, powershell or zsh.
        shell: clap_complete::Shell,
    },
    /// Print the manual page.
    #[command(after_help = "Example:\n  warren-broker man > /usr/share/man/man1/warren-broker.1")]
    Man,
    /// Read a password from standard input and print its hash for a definitions file.
    #[command(after_help = hash_password::EXAMPLES)]
    HashPassword,
}

/// Runs the command of the command line, of `kubectl warren`, or of one of RabbitMQ's programs.
pub(crate) fn run() -> ExitCode {
    let arguments = rabbitmq::without_entrypoint(std::env::args_os().collect());
    if let Some(code) = rabbitmq::run(&arguments) {
        return code;
    }
    let program = std::env::args_os().next().unwrap_or_default();
    let result = if kubectl::is_plugin(&program) {
        kubectl::Plugin::from_arguments().run()
    } else {
        let arguments = rabbitmq::server_arguments(&arguments).unwrap_or(arguments);
        let matches = command().get_matches_from(arguments);
        let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        cli.run().map(|()| ExitCode::SUCCESS)
    };
    result.unwrap_or_else(|error| {
        eprintln!("{}", format_error(&error));
        let error: Option<&error::CommandError> = error.downcast_ref();
        error.map_or(ExitCode::FAILURE, |error| ExitCode::from(error.code))
    })
}

impl Cli {
    fn run(self) -> anyhow::Result<()> {
        match self.command {
            Command::Serve(flags) => serve::run(&flags),
            Command::Sidecar(sidecar) => sidecar.run(),
            Command::Config(command) => command.run(),
            Command::Status(status) => status.status(),
            Command::Health(status) => status.health(),
            Command::Queues(list) => list.run(&list::QUEUES),
            Command::Connections(list) => list.run(&list::CONNECTIONS),
            Command::Consumers(list) => list.run(&list::CONSUMERS),
            Command::Doctor(doctor) => doctor.run(),
            Command::Peek(peek) => peek.run(),
            Command::Publish(publish) => publish.run(),
            Command::Replay(replay) => replay.run(),
            Command::Move(moved) => moved.run(),
            Command::Drain(drain) => drain.run(),
            Command::Definitions(command) => command.run(),
            Command::Cluster(command) => command.run(),
            Command::Migration(command) => command.run(),
            Command::Backup(command) => command.run(),
            Command::Log(command) => command.run(),
            Command::Token(token) => token.run(),
            Command::Completions { shell } => manual::completions(shell, command(), manual::NAME),
            Command::Man => manual::man(command()),
            Command::HashPassword => hash_password::run(),
        }
    }
}

/// Returns a line for each invalid setting, or the error with its causes.
fn format_error(error: &anyhow::Error) -> String {
    if let Some(ConfigError::Invalid(invalid)) = error.downcast_ref() {
        return invalid
            .lines()
            .map(|line| format!("error: {line}"))
            .collect::<Vec<_>>()
            .join("\n");
    }
    format!("error: {}", with_causes(error))
}

/// Returns the text of an error and of its causes. Many errors already contain the text of their cause, which
/// is then not repeated.
fn with_causes(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if text.is_empty() {
            text = cause;
        } else if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Returns the commands. The help of `serve` lists all settings.
fn command() -> clap::Command {
    let settings = warren_broker::config::overview();
    let help = format!(
        "{}\n\nSettings, their variables and defaults:\n{settings}",
        serve::EXAMPLES
    );
    Cli::command().mut_subcommand("serve", |serve| serve.after_long_help(help))
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_broker::Config;

    #[test]
    fn help_of_serve_lists_all_settings() {
        let help = command()
            .find_subcommand_mut("serve")
            .expect("a command")
            .render_long_help()
            .to_string();
        let overview = warren_broker::config::overview();
        assert!(
            help.contains(&overview) && overview.lines().count() > 10,
            "{help}"
        );
        for word in [
            "WARREN_CONFIG",
            "WARREN_DATA_DIR",
            "WARREN_LOGGING_FILTER",
            "docs/configuration.md",
        ] {
            assert!(help.contains(word), "{word} is not in: {help}");
        }
        let defaults = Config::default();
        for address in defaults
            .listeners
            .amqp
            .iter()
            .chain([&defaults.listeners.metrics, &defaults.listeners.management])
        {
            assert!(
                help.contains(&address.to_string()),
                "{address} is not in: {help}"
            );
        }
    }

    #[test]
    fn cause_in_the_text_of_an_error_is_not_repeated() {
        let cause = || std::io::Error::other("the disk is gone");
        let error = anyhow::Error::new(cause())
            .context("cannot read x: the disk is gone")
            .context("cannot start");
        assert_eq!(
            format_error(&error),
            "error: cannot start: cannot read x: the disk is gone"
        );
        let error = anyhow::Error::new(cause()).context("cannot start");
        assert_eq!(
            format_error(&error),
            "error: cannot start: the disk is gone"
        );
    }

    #[test]
    fn commands_are_valid() {
        command().debug_assert();
    }
}
