//! Stand-ins for RabbitMQ's tools: `rabbitmqctl`, `rabbitmq-diagnostics`, `rabbitmq-plugins` and `rabbitmq-server`.
//!
//! They are links to this binary, so health checks and scripts written for RabbitMQ's image work unchanged. The commands
//! call the local node's management API without a password. Their output and exit codes deliberately match RabbitMQ's.

mod admin;
mod checks;
mod exit_code;
mod formatter;
mod listings;
mod node;
mod operations;
mod parameters;
mod plugins;
mod queues;
mod reports;
mod unsupported;
mod users;
mod vhosts;

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use warren_contract::node::RABBITMQ_VERSION;

use crate::error::CommandError;
use crate::stderr;
use node::{Flags, Node};

/// Program names that run [`Control`].
const CONTROL: [&str; 3] = ["rabbitmqctl", "rabbitmq-diagnostics", "rabbitmq-queues"];

/// Program name that runs [`plugins::Plugins`].
const PLUGINS: &str = "rabbitmq-plugins";

/// Program name that runs `warren serve`.
const SERVER: &str = "rabbitmq-server";

const EXAMPLES: &str = "\
Examples:
  rabbitmq-diagnostics -q ping
  rabbitmqctl list_queues name messages consumers
  rabbitmqctl add_user app secret && rabbitmqctl set_permissions app '.*' '.*' '.*'

Exit codes: 0 success, 64 usage, 65 wrong password or unknown queue, 67 unknown user, 69 node not reachable or command refused, \
70 not supported, 75 timeout, 77 access refused.";

/// RabbitMQ-compatible commands for the node on this host.
#[derive(Debug, Parser)]
#[command(name = CONTROL[0], color = clap::ColorChoice::Never, version = RABBITMQ_VERSION, arg_required_else_help = true, after_help = EXAMPLES)]
struct Control {
    #[command(flatten)]
    flags: Flags,
    #[command(subcommand)]
    command: ControlCommand,
}

#[derive(Debug, Subcommand)]
enum ControlCommand {
    #[command(flatten)]
    Check(checks::CheckCommand),
    #[command(flatten)]
    Report(reports::ReportCommand),
    #[command(flatten)]
    List(listings::ListCommand),
    #[command(flatten)]
    User(users::UserCommand),
    #[command(flatten)]
    Vhost(vhosts::VhostCommand),
    #[command(flatten)]
    Queue(queues::QueueCommand),
    #[command(flatten)]
    Parameter(parameters::ParameterCommand),
    #[command(flatten)]
    Operation(operations::OperationCommand),
    #[command(external_subcommand)]
    Other(Vec<String>),
}

/// Removes the name of the binary if one of RabbitMQ's names follows it, as in `warren rabbitmqctl status`.
pub fn without_entrypoint(mut arguments: Vec<OsString>) -> Vec<OsString> {
    if let Some(name) = arguments.get(1).and_then(|word| file_name(word))
        && ([PLUGINS, SERVER, admin::NAME].contains(&name) || CONTROL.contains(&name))
    {
        arguments.remove(0);
    }
    arguments
}

/// Returns the arguments of `warren serve` if the program is called `rabbitmq-server`.
pub fn server_arguments(arguments: &[OsString]) -> Option<Vec<OsString>> {
    let (program, arguments) = arguments.split_first()?;
    if file_name(program) != Some(SERVER) {
        return None;
    }
    let command = ["warren", "serve"].map(OsString::from);
    Some(command.iter().chain(arguments).cloned().collect())
}

/// Returns whether `rabbitmqctl` has a command with this name.
pub fn is_control_command(name: &str) -> bool {
    Control::command().find_subcommand(name).is_some()
}

/// Runs the command if the first argument names one of RabbitMQ's tools. Returns `None` otherwise.
pub fn run(arguments: &[OsString]) -> Option<ExitCode> {
    let (program, rest) = arguments.split_first()?;
    let result = match file_name(program)? {
        PLUGINS => parse::<plugins::Plugins>(arguments).and_then(|plugins| Ok(plugins.run()?)),
        name if CONTROL.contains(&name) => {
            parse::<Control>(arguments).and_then(|control| Ok(control.run()?))
        }
        admin::NAME => admin::run(arguments),
        SERVER if rest == ["-detached"] => start_detached().map_err(Failure::Command),
        _ => return None,
    };
    let code = match result {
        Ok(()) => 0,
        Err(Failure::Usage(error)) => explain_usage(&error),
        Err(Failure::Command(error)) => {
            stderr::print_line(&format!("Error: {error}"));
            exit_code::of_command(error.code)
        }
    };
    Some(ExitCode::from(code))
}

/// Starts a broker that outlives this process, and keeps its standard error for the log.
fn start_detached() -> Result<(), CommandError> {
    Command::new("/proc/self/exe")
        .arg0(SERVER)
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .map(drop)
        .map_err(|error| node::failure(error.to_string(), "run `rabbitmq-server &` instead"))
}

/// Why a command failed.
enum Failure {
    /// Invalid arguments, or a request for help.
    Usage(clap::Error),
    Command(CommandError),
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::Command(error)
    }
}

fn parse<P: Parser>(arguments: &[OsString]) -> Result<P, Failure> {
    P::try_parse_from(arguments).map_err(Failure::Usage)
}

/// Prints help or a description of invalid arguments, and returns the exit code.
fn explain_usage(error: &clap::Error) -> u8 {
    // Ignore a closed pipe, as with `| head`.
    error.print().ok();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => 0,
        _ => exit_code::USAGE,
    }
}

fn file_name(program: &OsStr) -> Option<&str> {
    Path::new(program).file_name()?.to_str()
}

impl Control {
    fn run(self) -> Result<(), CommandError> {
        let node = Node::new(self.flags)?;
        match self.command {
            ControlCommand::Check(command) => command.run(&node),
            ControlCommand::Report(command) => command.run(&node),
            ControlCommand::List(command) => command.run(&node),
            ControlCommand::User(command) => command.run(&node),
            ControlCommand::Vhost(command) => command.run(&node),
            ControlCommand::Queue(command) => command.run(&node),
            ControlCommand::Parameter(command) => command.run(&node),
            ControlCommand::Operation(command) => command.run(&node),
            ControlCommand::Other(arguments) => {
                let name = arguments.first().map_or("", String::as_str);
                if name == "join_cluster" {
                    // The refusal below matters more than a failure to report it.
                    let _ = node.put("/api/warren/problems/join-refused", &serde_json::json!({}));
                }
                let commands = Self::command();
                let known = commands.get_subcommands().map(clap::Command::get_name);
                Err(unsupported::error(name, known))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Control, clap::Error> {
        Control::try_parse_from(line.split(' '))
    }

    #[test]
    fn commands_are_valid() {
        Control::command().debug_assert();
        plugins::Plugins::command().debug_assert();
    }

    #[test]
    fn flags_stand_before_and_after_the_command() {
        for line in [
            "rabbitmqctl -q -p shop -t 5 list_queues name messages",
            "rabbitmqctl list_queues name messages --quiet --vhost=shop --timeout 5",
            "rabbitmqctl -q list_queues -p shop --formatter json name -t infinity --no-table-headers",
            "rabbitmqctl -n rabbit@localhost wait --pid 1 --timeout 60",
            "rabbitmqctl wait /var/lib/rabbitmq/mnesia/rabbit.pid",
            "rabbitmqctl set_policy ttl ^q {\"max-length\":5} --apply-to queues --priority -1",
            "rabbitmqctl set_permissions -p / app .* .* .*",
            "rabbitmq-diagnostics -q check_port_connectivity",
        ] {
            assert!(
                parsed(line).is_ok(),
                "{line}: {}",
                parsed(line).unwrap_err()
            );
        }
    }

    #[test]
    fn invalid_arguments_are_usage_errors() {
        for line in [
            "rabbitmqctl set_permissions app .*",
            "rabbitmqctl list_queues --nonsense",
            "rabbitmqctl list_queues --formatter xml",
            "rabbitmqctl -t soon status",
        ] {
            let error = parsed(line).expect_err(line);
            assert_eq!(explain_usage(&error), exit_code::USAGE, "{line}");
        }
    }

    #[test]
    fn rabbitmq_server_is_another_name_for_serve() {
        let arguments = |line: &str| {
            let arguments = line.split(' ').map(OsString::from).collect();
            server_arguments(&without_entrypoint(arguments))
        };
        let expected = Some(
            ["warren", "serve", "--log", "warn"]
                .map(OsString::from)
                .into(),
        );
        assert_eq!(arguments("/usr/sbin/rabbitmq-server --log warn"), expected);
        assert_eq!(arguments("/warren rabbitmq-server --log warn"), expected);
        assert_eq!(arguments("/warren serve"), None);
    }
}
