//! `kubectl warren`: runs `warren` commands against a MessageQueue.
//!
//! kubectl starts this binary under the name `kubectl-warren`. The plugin takes the MessageQueue from `--message-queue`, or
//! picks the namespace's only one (`select`). Most commands then run in a broker pod through `kubectl exec`, where they need
//! no password. Tenants of a shared broker cannot exec into its pods, so their commands run locally instead (`tenant`),
//! through a port-forward (`session`). So do commands that run until they are interrupted.

mod pause;
mod recover;
mod scale;
mod select;
mod session;
mod tenant;
mod ui;

use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, BufReader, IsTerminal};
use std::iter;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, ExitCode, ExitStatus, Stdio};

use anyhow::{Context, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, CommandFactory, Parser, Subcommand};
use serde_json::Value;

use crate::{manual, stdout};
use pause::Pause;
use recover::Recover;
use session::Session;
use tenant::SharedBroker;
use ui::Ui;

/// The file name that kubectl looks for.
const PLUGIN: &str = "kubectl-warren";

const EXAMPLES: &str = "\
Examples:
  kubectl warren doctor
  kubectl warren top
  kubectl warren describe queue invoices
  kubectl warren queues name messages --json -n shop
  echo hello | kubectl warren publish invoices
  kubectl warren ui --message-queue orders
  kubectl warren dead-letters invoices.dead-letters -m shared.platform

Commands take the same arguments as their `warren` counterparts. See docs/guides/kubectl-plugin.md.";

/// Inspect a MessageQueue and handle its messages, without needing a password.
#[derive(Debug, Parser)]
#[command(name = "kubectl warren", bin_name = "kubectl warren", version, arg_required_else_help = true, after_help = EXAMPLES)]
pub struct Plugin {
    #[command(subcommand)]
    command: Command,
    /// MessageQueue to use, or NAME.NAMESPACE for a shared broker. Optional if the namespace has only one.
    #[arg(short, long, global = true, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    message_queue: Option<String>,
    #[command(flatten)]
    kubectl: Kubectl,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show memory, disk, connections, queues and messages.
    Status(InPod),
    /// Diagnose the broker and its queues, and suggest fixes. Exits with 1 if it finds a problem.
    Doctor(InPod),
    /// Watch the rates and backlogs of queues live.
    Top(InPod),
    /// Show everything about one queue, exchange or connection, as in `kubectl warren describe queue NAME`.
    Describe(InPod),
    /// List queues.
    Queues(InPod),
    /// List exchanges.
    Exchanges(InPod),
    /// List bindings.
    Bindings(InPod),
    /// List policies.
    Policies(InPod),
    /// List client connections.
    Connections(InPod),
    /// List consumers.
    Consumers(InPod),
    /// List the cluster's members and their roles.
    Members(InPod),
    /// Recover from a surviving volume after most replicas have lost theirs.
    Recover(Recover),
    /// Show or search a queue's messages without consuming them.
    Peek(InPod),
    /// Show messages as they arrive in a queue, without consuming them.
    Tail(InPod),
    /// Print a queue's messages and remove them.
    Consume(InPod),
    /// Publish a message from standard input to a queue or an exchange.
    Publish(InPod),
    /// Show when, why and from where a queue's messages were dead-lettered.
    DeadLetters(InPod),
    /// Delete the messages that match a filter.
    Discard(InPod),
    /// Send dead letters back to the queues they came from.
    Replay(InPod),
    /// Delete the messages that are waiting for a consumer.
    Purge(InPod),
    /// Move messages to another queue.
    Move(InPod),
    /// Inspect or rescue a Migration, as in `kubectl warren migration status`.
    Migration(InPod),
    /// Check the backup with `kubectl warren backup status`, or restore a queue from it.
    Backup(InPod),
    /// Stop deliveries to a pod, and wait for it to finish its unacknowledged messages.
    Drain(Drain),
    /// Scale a consumer's workers to zero once their current jobs finish.
    Pause(Pause),
    /// Resume autoscaling for a paused consumer.
    Resume(Pause),
    /// Explain why each consumer has its current number of pods.
    ExplainScale,
    /// Open the management UI in a browser, already logged in.
    Ui(Ui),
    /// Print completions for a shell.
    Completions {
        /// bash, elvish, fish, powershell or zsh.
        shell: clap_complete::Shell,
    },
}

/// A command that is passed on to `warren`, usually in a pod.
#[derive(Debug, Args)]
struct InPod {
    /// Arguments for the `warren` command of the same name.
    #[arg(allow_hyphen_values = true)]
    arguments: Vec<String>,
}

#[derive(Debug, Args)]
struct Drain {
    /// Pod to drain.
    pod: String,
    /// Arguments for `warren drain`.
    #[arg(allow_hyphen_values = true)]
    arguments: Vec<String>,
}

/// kubectl's flags for selecting the cluster and namespace, which are passed on to every kubectl call.
#[derive(Debug, Args)]
struct Kubectl {
    /// Namespace of the MessageQueue.
    #[arg(short, long, global = true, value_name = "NAME")]
    namespace: Option<String>,
    /// The kubeconfig context to use.
    #[arg(long, global = true, value_name = "NAME")]
    context: Option<String>,
    /// Path to the kubeconfig file.
    #[arg(long, global = true, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

/// Returns whether the process was started as a kubectl plugin, judging by `program` (its `argv[0]`).
pub fn is_plugin(program: &OsStr) -> bool {
    Path::new(program).file_stem() == Some(OsStr::new(PLUGIN))
}

/// Moves the plugin's own flags in front of the command, which would otherwise pass them on to `warren`.
fn with_flags_first(arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    const FLAGS: [&str; 6] = [
        "-m",
        "--message-queue",
        "-n",
        "--namespace",
        "--context",
        "--kubeconfig",
    ];
    let mut arguments = arguments.into_iter();
    let mut first: Vec<_> = arguments.next().into_iter().collect();
    let mut others = Vec::new();
    while let Some(argument) = arguments.next() {
        let text = argument.to_string_lossy();
        let (flag, has_value) = match text.split_once('=') {
            Some((flag, _)) => (flag, true),
            None => (&*text, false),
        };
        if !FLAGS.contains(&flag) {
            others.push(argument);
            continue;
        }
        first.push(argument);
        if !has_value {
            first.extend(arguments.next());
        }
    }
    first.append(&mut others);
    first
}

impl Plugin {
    /// Parses the command line, and exits with a usage error if it is invalid.
    pub fn from_arguments() -> Self {
        Self::parse_from(with_flags_first(std::env::args_os()))
    }

    /// Runs the command, and passes on the exit code from the pod.
    pub fn run(&self) -> anyhow::Result<ExitCode> {
        let (command, in_pod): (&[&str], _) = match &self.command {
            Command::Status(in_pod) => (&["status"], in_pod),
            Command::Doctor(in_pod) => (&["doctor"], in_pod),
            Command::Queues(in_pod) => (&["queues"], in_pod),
            Command::Top(in_pod) => (&["top"], in_pod),
            Command::Describe(in_pod) => (&["describe"], in_pod),
            Command::Exchanges(in_pod) => (&["exchanges"], in_pod),
            Command::Bindings(in_pod) => (&["bindings"], in_pod),
            Command::Policies(in_pod) => (&["policies"], in_pod),
            Command::Connections(in_pod) => (&["connections"], in_pod),
            Command::Consumers(in_pod) => (&["consumers"], in_pod),
            Command::Members(in_pod) => (&["cluster", "members"], in_pod),
            Command::Peek(in_pod) => (&["peek"], in_pod),
            Command::Tail(in_pod) => (&["tail"], in_pod),
            Command::Consume(in_pod) => (&["consume"], in_pod),
            Command::DeadLetters(in_pod) => (&["dead-letters"], in_pod),
            Command::Discard(in_pod) => (&["discard"], in_pod),
            Command::Publish(in_pod) => (&["publish"], in_pod),
            Command::Replay(in_pod) => (&["replay"], in_pod),
            Command::Purge(in_pod) => (&["purge"], in_pod),
            Command::Move(in_pod) => (&["move"], in_pod),
            Command::Migration(in_pod) => (&["migration"], in_pod),
            Command::Backup(in_pod) => (&["backup"], in_pod),
            Command::Recover(recover) => return recover.run(&self.kubectl, &self.message_queue()?),
            Command::Drain(drain) => return self.kubectl.drain(&self.message_queue()?, drain),
            Command::Pause(consumer) => {
                return consumer.run(&self.kubectl, &self.message_queue()?, true);
            }
            Command::Resume(consumer) => {
                return consumer.run(&self.kubectl, &self.message_queue()?, false);
            }
            Command::ExplainScale => return self.kubectl.explain_scale(&self.message_queue()?),
            Command::Ui(ui) => return ui.run(&self.kubectl, &self.message_queue()?),
            Command::Completions { shell } => {
                return manual::completions(*shell, Self::command(), PLUGIN)
                    .map(|()| ExitCode::SUCCESS);
            }
        };
        let name = self.message_queue()?;
        if let Some(shared) = SharedBroker::named(&self.kubectl, &name) {
            return shared.run(command, &in_pod.arguments);
        }
        if self.command.runs_locally(&in_pod.arguments) {
            return Session::open(&self.kubectl, &name)?.run(command, &in_pod.arguments, false);
        }
        let streams = if matches!(self.command, Command::Publish(_))
            || names_standard_input(&in_pod.arguments)
        {
            Streams::WithInput
        } else if wants_terminal() {
            Streams::Terminal
        } else {
            Streams::OutputOnly
        };
        let mut process = self.kubectl.exec(&name, streams);
        let status = process.args(command).args(&in_pod.arguments).status();
        Ok(exit_code(status.context(MISSING)?))
    }

    /// Returns the value of `--message-queue`, or else the only MessageQueue in the namespace.
    fn message_queue(&self) -> anyhow::Result<String> {
        match &self.message_queue {
            Some(name) => Ok(name.clone()),
            None => select::default_message_queue(&self.kubectl),
        }
    }
}

impl Command {
    /// Returns whether a command must not go through `kubectl exec`, which buffers output and leaves the command running in
    /// the pod when it is interrupted. `consume` would go on removing messages that nobody sees.
    fn runs_locally(&self, arguments: &[String]) -> bool {
        matches!(self, Self::Consume(_) | Self::Tail(_) | Self::Top(_))
            || arguments.iter().any(|it| it == "--watch" || it == "-w")
    }
}

/// What `kubectl exec` connects to the command in the pod.
#[derive(Debug, Clone, Copy)]
enum Streams {
    OutputOnly,
    WithInput,
    /// A terminal, for colours and progress bars.
    Terminal,
}

/// A terminal in the pod merges standard error into standard output and doesn't know about `NO_COLOR`, so we only ask for one
/// if nothing is redirected and colours are on.
fn wants_terminal() -> bool {
    io::stdin().is_terminal()
        && stdout::is_terminal()
        && io::stderr().is_terminal()
        && console::colors_enabled()
}

/// Returns whether an argument or the value of a flag is `-`.
fn names_standard_input(arguments: &[String]) -> bool {
    arguments
        .iter()
        .any(|argument| argument == "-" || argument.ends_with("=-"))
}

const MISSING: &str = "cannot start kubectl; install it, or add its directory to PATH";

impl Kubectl {
    /// Starts building a kubectl call with the user's flags.
    fn process(&self) -> Process {
        let mut process = Process::new("kubectl");
        let names = [
            ("--namespace", &self.namespace),
            ("--context", &self.context),
        ];
        for (flag, value) in names {
            process.args(value.iter().flat_map(|value| [flag, value]));
        }
        if let Some(file) = &self.kubeconfig {
            process.arg("--kubeconfig").arg(file);
        }
        process
    }

    /// Formats the user's flags for appending to a suggested command, with a leading space.
    fn flags(&self) -> String {
        let mut text = String::new();
        for word in self.process().get_args().map(OsStr::to_string_lossy) {
            if word.starts_with("--") {
                text += &format!(" {word}");
            } else {
                text += &format!(" '{word}'");
            }
        }
        text
    }

    /// Starts building a call to `warren` in any of the MessageQueue's pods.
    fn exec(&self, name: &str, streams: Streams) -> Process {
        self.exec_in(&format!("statefulset/{name}"), streams)
    }

    /// Starts building a call to `warren` in a specific pod.
    fn exec_in(&self, pod: &str, streams: Streams) -> Process {
        let mut process = self.process();
        process.arg("exec").args(match streams {
            Streams::OutputOnly => &["--stdin=false"][..],
            Streams::WithInput => &["--stdin=true"],
            Streams::Terminal => &["--stdin=true", "--tty"],
        });
        process.args([pod, "--container=broker", "--", "/warren"]);
        process
    }

    /// Runs `kubectl get`. Returns null if it prints nothing, as with `--ignore-not-found`.
    fn get(&self, arguments: &[&str]) -> anyhow::Result<Value> {
        let output = self.output(&[&["get", "--output=json"], arguments].concat())?;
        Ok(serde_json::from_str(&output).unwrap_or_default())
    }

    /// Runs kubectl and returns its standard output. kubectl prints its own errors.
    fn output(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self
            .process()
            .args(arguments)
            .stderr(Stdio::inherit())
            .output()
            .context(MISSING)?;
        ensure!(
            output.status.success(),
            "`kubectl {}` failed",
            arguments.join(" ")
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Fetches an object and passes it to `command`. If kubectl fails, it prints the error and we return its exit code.
    fn with_object(
        &self,
        (kind, name): (&str, &str),
        command: impl FnOnce(&Value) -> anyhow::Result<ExitCode>,
    ) -> anyhow::Result<ExitCode> {
        let output = self
            .process()
            .args(["get", kind, name, "--output=json"])
            .stderr(Stdio::inherit())
            .output()
            .context(MISSING)?;
        if !output.status.success() {
            return Ok(exit_code(output.status));
        }
        command(&serde_json::from_slice(&output.stdout)?)
    }

    fn explain_scale(&self, name: &str) -> anyhow::Result<ExitCode> {
        self.with_object(("messagequeue", name), |queue| {
            stdout::print(scale::describe(queue).as_bytes())?;
            Ok(ExitCode::SUCCESS)
        })
    }

    fn drain(&self, name: &str, drain: &Drain) -> anyhow::Result<ExitCode> {
        self.with_object(("pod", &drain.pod), |pod| {
            let mut process = self.exec(name, Streams::OutputOnly);
            let names: Vec<_> = clients(pod).collect();
            process.arg("drain").arg(names.join(","));
            let status = process.args(&drain.arguments).status();
            Ok(exit_code(status.context(MISSING)?))
        })
    }

    /// Forwards a free local port to a port of a pod.
    fn forward(&self, pod: &str, port: u16) -> anyhow::Result<Forward> {
        let mut command = self.process();
        command.args(["port-forward", pod, &format!(":{port}")]);
        let process = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context(MISSING)?;
        let mut forward = Forward {
            process,
            address: String::new(),
        };
        let mut output = BufReader::new(
            forward
                .process
                .stdout
                .take()
                .context("cannot read kubectl's output")?,
        );
        let mut line = String::new();
        output.read_line(&mut line)?;
        // If there is no address, kubectl has already printed why.
        forward.address = forwarded_address(&line)
            .with_context(|| format!("cannot forward a port to {pod}"))?
            .to_owned();
        // kubectl prints a line per connection, and would block once the pipe is full.
        std::thread::spawn(move || io::copy(&mut output, &mut io::sink()));
        Ok(forward)
    }
}

/// A running `kubectl port-forward`, which is killed on drop.
struct Forward {
    process: Child,
    /// The local address.
    address: String,
}

impl Drop for Forward {
    fn drop(&mut self) {
        // These only fail if the process has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the ways the broker may identify a pod: by UID if it logged in with a token, and by IP address.
fn clients(pod: &Value) -> impl Iterator<Item = &str> {
    let addresses = match pod["status"]["podIPs"].as_array() {
        // A host-network pod shares its addresses with other pods, which must not be drained.
        Some(addresses) if pod["spec"]["hostNetwork"] != true => &addresses[..],
        _ => &[],
    };
    let names =
        iter::once(&pod["metadata"]["uid"]).chain(addresses.iter().map(|address| &address["ip"]));
    names.filter_map(Value::as_str)
}

/// Returns the local address in the first line of `kubectl port-forward`.
fn forwarded_address(line: &str) -> Option<&str> {
    line.strip_prefix("Forwarding from ")?
        .split_once(" -> ")
        .map(|(address, _)| address)
}

fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.map_or(ExitCode::FAILURE, ExitCode::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Plugin {
        let arguments = with_flags_first(line.split(' ').map(OsString::from));
        Plugin::try_parse_from(arguments).unwrap()
    }

    #[test]
    fn plugin_flags_may_follow_the_arguments_of_a_command() {
        let plugin = parse("kubectl-warren queues name -m orders --vhost x --json -n shop");
        assert_eq!(plugin.message_queue.as_deref(), Some("orders"));
        assert_eq!(plugin.kubectl.namespace.as_deref(), Some("shop"));
        assert_eq!(plugin.kubectl.flags(), " --namespace 'shop'");
        let Command::Queues(in_pod) = plugin.command else {
            panic!("{:?}", plugin.command);
        };
        assert_eq!(in_pod.arguments.join(" "), "name --vhost x --json");
        Plugin::command().debug_assert();
    }

    #[test]
    fn message_queue_is_optional_and_arguments_may_start_with_a_flag() {
        for arguments in ["--json", "-p shop name"] {
            let plugin = parse(&format!("kubectl-warren queues {arguments}"));
            assert_eq!(plugin.message_queue, None);
            let Command::Queues(in_pod) = plugin.command else {
                panic!("{:?}", plugin.command);
            };
            assert_eq!(in_pod.arguments.join(" "), arguments);
        }
    }

    #[test]
    fn commands_that_run_until_interrupted_stay_out_of_the_pod() {
        for (line, expected) in [
            ("consume orders", true),
            ("tail orders", true),
            ("queues --watch", true),
            ("queues --sort ready", false),
        ] {
            let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let command = parse(&format!("kubectl-warren {line}")).command;
            assert_eq!(command.runs_locally(&arguments), expected, "{line}");
        }
    }

    #[test]
    fn plugin_is_recognised_by_its_name() {
        assert!(is_plugin("/usr/local/bin/kubectl-warren".as_ref()));
        assert!(!is_plugin("/warren".as_ref()));
    }

    #[test]
    fn pod_is_drained_by_its_uid_and_all_its_addresses() {
        let mut pod = serde_json::json!({
            "metadata": {"uid": "u"},
            "status": {"podIP": "10.0.0.7", "podIPs": [{"ip": "10.0.0.7"}, {"ip": "fd00::7"}]},
        });
        assert!(clients(&pod).eq(["u", "10.0.0.7", "fd00::7"]));
        pod["spec"]["hostNetwork"] = true.into();
        assert!(clients(&pod).eq(["u"]));
    }

    #[test]
    fn address_is_in_the_first_line_of_port_forward() {
        let line = "Forwarding from 127.0.0.1:40513 -> 15672";
        assert_eq!(forwarded_address(line), Some("127.0.0.1:40513"));
        assert_eq!(forwarded_address("error: no such pod"), None);
    }
}
