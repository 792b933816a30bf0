//! `warren` and `kubectl warren` without the broker, which runs only on Linux. Releases for macOS ship this binary as `warren`.

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser, Subcommand};
use warren_cli::commands::backup::RemoteBackupCommand;
use warren_cli::commands::cluster::MembersCommand;
use warren_cli::commands::definitions::TransferCommand;
use warren_cli::commands::{RemoteCommand, migration};
use warren_cli::error::{CommandError, with_causes};
use warren_cli::{kubectl, manual, stderr};

const CLIENT_ONLY: &str = "this build has only the client commands. `serve`, `work` and the commands that read a data \
    directory or a backup need Linux, so run them in the container image";

/// The command-line client for Warren. To run a broker, use the Linux binary or the container image.
#[derive(Debug, Parser)]
#[command(name = manual::NAME, version, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Remote(RemoteCommand),
    /// Export or import the definitions of a running node.
    #[command(subcommand)]
    Definitions(TransferCommand),
    /// Show or change a cluster's members.
    #[command(subcommand)]
    Cluster(MembersCommand),
    /// Move virtual hosts from a running RabbitMQ or Warren to a node.
    #[command(subcommand, after_help = migration::EXAMPLES)]
    Migration(migration::Migration),
    /// Check a node's backup, restore queues from it, or switch over to a standby.
    #[command(subcommand)]
    Backup(RemoteBackupCommand),
    /// Print completions for a shell.
    Completions {
        /// bash, elvish, fish, powershell or zsh.
        shell: clap_complete::Shell,
    },
    /// Print the manual page.
    Man,
}

fn main() -> ExitCode {
    let program = std::env::args_os().next().unwrap_or_default();
    let result = if kubectl::is_plugin(&program) {
        kubectl::Plugin::from_arguments().run()
    } else {
        let cli = Cli::try_parse().unwrap_or_else(|error| with_hint(error).exit());
        cli.run().map(|()| ExitCode::SUCCESS)
    };
    result.unwrap_or_else(|error| {
        stderr::print_error(&format!("error: {}", with_causes(&error)));
        let error: Option<&CommandError> = error.downcast_ref();
        error.map_or(ExitCode::FAILURE, |error| ExitCode::from(error.code))
    })
}

impl Cli {
    fn run(self) -> anyhow::Result<()> {
        match self.command {
            Command::Remote(command) => command.run(),
            Command::Definitions(command) => command.run(),
            Command::Cluster(command) => command.run(),
            Command::Migration(command) => command.run(),
            Command::Backup(command) => command.run(),
            Command::Completions { shell } => {
                manual::completions(shell, Self::command(), manual::NAME)
            }
            Command::Man => manual::man(Self::command()),
        }
    }
}

/// Explains why a command that the docs mention can be unknown.
fn with_hint(mut error: clap::Error) -> clap::Error {
    if error.kind() == ErrorKind::InvalidSubcommand {
        let hint = ContextValue::StyledStrs(vec![CLIENT_ONLY.into()]);
        error.insert(ContextKind::Suggested, hint);
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_command_is_refused_with_a_reason() {
        for arguments in [&["warren", "serve"][..], &["warren", "backup", "verify"]] {
            let error = Cli::try_parse_from(arguments).expect_err("a server command");
            let text = with_hint(error).to_string();
            assert!(text.contains("need Linux"), "{text}");
        }
    }
}
