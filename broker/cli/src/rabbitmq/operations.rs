//! Commands that export and import definitions, print settings, and stop the node.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use rustix::io::Errno;
use rustix::process::Pid;
use serde_json::json;
use warren_config::{ConfigError, FILE_VARIABLE, Settings, Sources};
use warren_contract::node;

use super::node::{Node, explain, failure, path, print};
use crate::commands::definitions;
use crate::error::CommandError;
use crate::stdout;

/// Default time to wait for the node to exit, in seconds. Longer than the default
/// `shutdown.grace_seconds`.
const STOP_SECONDS: u64 = 60;

#[derive(Debug, Subcommand)]
pub(super) enum OperationCommand {
    /// Write virtual hosts, users, permissions, policies, exchanges, queues and bindings to a JSON file.
    #[command(name = "export_definitions")]
    ExportDefinitions {
        /// Output file, or - for standard output.
        file: PathBuf,
    },
    /// Create the objects in a JSON file, replacing users, permissions and policies of the same name.
    #[command(name = "import_definitions")]
    ImportDefinitions {
        /// Input file, or - for standard input.
        #[arg(default_value = "-")]
        file: PathBuf,
    },
    /// Print the settings from the environment and the configuration file.
    Environment,
    /// Check that the node is running. Warren has no separate application to start.
    #[command(name = "start_app")]
    StartApp,
    /// Has no effect: all feature flags are enabled.
    #[command(name = "enable_feature_flag")]
    EnableFeatureFlag {
        /// Name of the feature flag, or `all`.
        name: String,
    },
    /// Rename the cluster.
    #[command(name = "set_cluster_name")]
    SetClusterName {
        /// The new name.
        name: String,
    },
    /// Stop the node and wait for it to exit.
    #[command(alias = "shutdown")]
    Stop {
        /// Has no effect: the command finds the node on this host.
        #[arg(value_name = "PID_FILE")]
        _pid_file: Option<String>,
    },
}

impl OperationCommand {
    pub(super) fn run(&self, node: &Node) -> Result<(), CommandError> {
        let name = node::name();
        match self {
            Self::ExportDefinitions { .. } | Self::ImportDefinitions { .. }
                if node.vhost() != "/" =>
            {
                Err(failure(
                    "this command applies to all virtual hosts",
                    "remove --vhost, or use `rabbitmqadmin --vhost NAME` with export or import",
                ))
            }
            Self::ExportDefinitions { file } => export(node, file),
            Self::ImportDefinitions { file } => {
                let shown = file.display();
                node.introduce(&format!("Importing definitions from {shown} ..."))?;
                let result = definitions::import(&node.client, file, None).map_err(explain)?;
                print(result.summary())
            }
            Self::Environment => {
                node.introduce(&format!("Application environment of node {name} ..."))?;
                stdout::print(settings()?.as_bytes())
            }
            Self::StartApp => {
                node.introduce(&format!("Starting node {name} ..."))?;
                node.get("/api/cluster-name").map(drop)
            }
            Self::EnableFeatureFlag { name } => match name.as_str() {
                "all" => node.introduce("Enabling all feature flags ..."),
                name => {
                    node.introduce(&format!("Enabling feature flag \"{name}\" ..."))?;
                    node.put(&path("/api/feature-flags/{}/enable", &[name]), &json!({}))
                }
            },
            Self::SetClusterName { name } => {
                node.introduce(&format!("Setting cluster name to {name} ..."))?;
                node.put("/api/cluster-name", &json!({"name": name}))
            }
            Self::Stop { .. } => {
                node.introduce(&format!("Stopping and halting node {name} ..."))?;
                stop(node)
            }
        }
    }
}

fn export(node: &Node, file: &Path) -> Result<(), CommandError> {
    let document = definitions::export(&node.client, None).map_err(explain)?;
    if file != "-" {
        node.introduce(&format!("Exporting definitions to {} ...", file.display()))?;
    }
    write_definitions(file, &document)
}

/// Writes an export to a file, or to standard output if the file is `-`.
pub(super) fn write_definitions(file: &Path, document: &[u8]) -> Result<(), CommandError> {
    if file == "-" {
        return stdout::print(document);
    }
    std::fs::write(file, document).map_err(|error| {
        let reason = format!("cannot write {}: {error}", file.display());
        let hint = "pass a file in an existing directory, or - for standard output";
        failure(reason, hint)
    })
}

/// Returns the settings as a configuration file without secrets.
fn settings() -> Result<String, CommandError> {
    let invalid = |reason: String| {
        failure(
            reason,
            "fix the environment variables or the configuration file",
        )
    };
    let settings = load_settings().map_err(|error| invalid(error.to_string()))?;
    settings
        .show(false)
        .map_err(|error| invalid(error.to_string()))
}

/// Loads the settings that a node would get from this process's environment.
pub(super) fn load_settings() -> Result<Settings, ConfigError> {
    Settings::load(&Sources {
        file: std::env::var_os(FILE_VARIABLE).map(PathBuf::from),
        variables: std::env::vars_os().collect(),
        flags: Vec::new(),
    })
}

/// Sends SIGTERM to the node, and waits for it to exit.
fn stop(node: &Node) -> Result<(), CommandError> {
    let refused =
        |reason: &str| failure(reason, "stop its container, or send SIGTERM to its process");
    let nodes = node.get("/api/nodes")?;
    if nodes.as_array().is_some_and(|nodes| nodes.len() > 1) {
        // The management API is served by the leader, which may be on another host.
        return Err(refused("this command cannot stop a node in a cluster"));
    }
    let process = nodes[0]["os_pid"]
        .as_str()
        .and_then(|text| text.parse().ok())
        .and_then(Pid::from_raw)
        .ok_or_else(|| refused("cannot determine the node's process ID"))?;
    let seconds = node.timeout().unwrap_or(STOP_SECONDS);
    match terminate(process, seconds) {
        Ok(true) => Ok(()),
        Ok(false) => Err(refused("the node did not stop in time")),
        Err(error) => Err(refused(&error.to_string())),
    }
}

/// Sends SIGTERM to a process, and returns whether it exited in time.
#[cfg(target_os = "linux")]
fn terminate(process: Pid, seconds: u64) -> Result<bool, Errno> {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

    let process = pidfd_open(process, PidfdFlags::empty())?;
    pidfd_send_signal(&process, Signal::TERM)?;
    let timeout = Timespec {
        tv_sec: i64::try_from(seconds).unwrap_or(i64::MAX),
        tv_nsec: 0,
    };
    let mut end = [PollFd::new(&process, PollFlags::IN)];
    Ok(poll(&mut end, Some(&timeout))? > 0)
}

/// Brokers run only on Linux, so there is no process to stop here.
#[cfg(not(target_os = "linux"))]
fn terminate(_process: Pid, _seconds: u64) -> Result<bool, Errno> {
    Err(Errno::NOTSUP)
}
