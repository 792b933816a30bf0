//! The command line of `warren`. This directory has the commands that need the code of the server, and `warren_cli` the others.

mod backup;
mod cluster;
mod config;
mod config_files;
mod definitions;
mod hash_password;
mod help;
mod log;
mod serve;
mod settings;
mod volumes;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use warren_cli::commands::{RemoteCommand, migration, token};
use warren_cli::error::{self, with_causes};
use warren_cli::stderr;
use warren_cli::{kubectl, manual, rabbitmq};
use warren_config::ConfigError;

use config::ConfigCommand;
use log::LogCommand;
use settings::SettingsFlags;

/// A durable AMQP 0-9-1 broker that works with RabbitMQ clients.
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
    /// Expose a MessageQueue to a pod as `localhost:5672`, with no passwords or certificates to manage.
    #[command(after_help = "Example:\n  warren sidecar --upstream orders.shop.svc:5671")]
    Sidecar(warren_sidecar::Flags),
    /// Run a command, or call an HTTP handler, for each message of a queue.
    Work(warren_sidecar::WorkFlags),
    /// Check or print the settings.
    #[command(subcommand)]
    Config(ConfigCommand),
    #[command(flatten)]
    Remote(RemoteCommand),
    /// Check a definitions file, or export or import the definitions of a running node.
    #[command(subcommand)]
    Definitions(definitions::DefinitionsCommand),
    /// Show or change a cluster's members.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Move virtual hosts from a running RabbitMQ or Warren to this node.
    #[command(subcommand, after_help = migration::EXAMPLES)]
    Migration(migration::Migration),
    /// List, verify or restore a backup, or switch over to a standby.
    #[command(subcommand, after_help = backup::EXAMPLES)]
    Backup(backup::BackupCommand),
    /// Inspect the message log of a stopped or running node.
    #[command(subcommand)]
    Log(LogCommand),
    /// Print a token for the management API of the node on this host. It is valid until the node restarts.
    #[command(after_help = token::EXAMPLES)]
    Token(token::Token),
    /// Print completions for a shell.
    #[command(after_help = "Example:\n  warren completions bash > /etc/bash_completion.d/warren")]
    Completions {
        /// bash, elvish, fish, powershell or zsh.
        shell: clap_complete::Shell,
    },
    /// Print the manual page.
    #[command(after_help = "Example:\n  warren man > /usr/share/man/man1/warren.1")]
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
        let matches = command()
            .try_get_matches_from(arguments)
            .unwrap_or_else(|error| help::with_hint(error).exit());
        let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        cli.run().map(|()| ExitCode::SUCCESS)
    };
    result.unwrap_or_else(|error| {
        stderr::print_error(&format_error(&error));
        let error: Option<&error::CommandError> = error.downcast_ref();
        error.map_or(ExitCode::FAILURE, |error| ExitCode::from(error.code))
    })
}

impl Cli {
    fn run(self) -> anyhow::Result<()> {
        match self.command {
            Command::Serve(flags) => serve::run(&flags),
            Command::Sidecar(sidecar) => sidecar.run(),
            Command::Work(work) => work.run(),
            Command::Config(command) => command.run(),
            Command::Remote(command) => command.run(),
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

/// Returns the commands. The help of `serve` lists all settings.
fn command() -> clap::Command {
    let settings = warren_config::overview();
    let help = format!(
        "{}\n\nSettings, their variables and defaults:\n{settings}",
        serve::EXAMPLES
    );
    help::with_groups(Cli::command()).mut_subcommand("serve", |serve| serve.after_long_help(help))
}

#[cfg(test)]
mod tests {
    use warren_config::Config;

    use super::*;

    #[test]
    fn help_of_serve_lists_all_settings() {
        let help = command()
            .find_subcommand_mut("serve")
            .expect("a command")
            .render_long_help()
            .to_string();
        let overview = warren_config::overview();
        assert!(
            help.contains(&overview) && overview.lines().count() > 10,
            "{help}"
        );
        for word in [
            "WARREN_CONFIG",
            "WARREN_DATA_DIR",
            "WARREN_LOGGING_FILTER",
            "docs/reference/configuration.md",
        ] {
            assert!(help.contains(word), "{word} is not in: {help}");
        }
        let defaults = Config::default();
        for address in defaults
            .listeners
            .amqp
            .iter()
            .chain(&defaults.listeners.metrics)
            .chain(&defaults.listeners.management)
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
