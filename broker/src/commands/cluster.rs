//! `warren cluster`: the commands that work without a leader.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;
use warren_cli::commands::cluster::MembersCommand;
use warren_cli::data_directory::DataDirectory;
use warren_cli::error::{CONFLICT, CommandError, NOT_REACHABLE, TIMEOUT};
use warren_cli::output::{Format, OutputFlags};
use warren_cli::stdout;
use warren_cli::table::{Column, table};
use warren_cluster::{NodeAnswer, NodeRequest, recover_cluster};

const RECOVER_EXAMPLES: &str = "\
Use this command only if a majority of the cluster's nodes are permanently lost, so that the rest cannot elect a leader. \
Run it on the remaining node with the newest message log (see `warren cluster inspect`). Confirmed messages that were \
stored only on the lost nodes cannot be recovered.

A running node first checks with the other nodes, and refuses if the cluster has a leader or may still elect one. It \
then restarts, and the command waits until it has become the leader. These checks are skipped if the node is stopped.

Afterwards, start all other nodes with empty data directories.

Example:
  warren cluster recover --data-dir /var/lib/warren --accept-loss";

const NOT_RECOVERED: &str = "cannot recover the cluster";

/// Time for a running node to recover and to lead. It reads its log twice meanwhile.
const RECOVERY_TIMEOUT: Duration = Duration::from_mins(10);

/// Time between two questions to a node that recovers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    #[command(flatten)]
    Members(MembersCommand),
    /// Print the data that each node has. This needs a running node, but no leader.
    #[command(after_help = "Example:\n  warren cluster inspect --data-dir /var/lib/warren")]
    Inspect(Inspect),
    /// Continue with this node alone after most nodes are lost.
    #[command(after_help = RECOVER_EXAMPLES)]
    Recover(Recover),
}

#[derive(Debug, Args)]
pub(super) struct Inspect {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    data_directory: DataDirectory,
}

#[derive(Debug, Args)]
pub(super) struct Recover {
    /// Confirm that messages can be lost.
    #[arg(long, required = true)]
    accept_loss: bool,
    /// Recover a running node even if the cluster may still elect a leader, or another node has a newer log.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    data_directory: DataDirectory,
}

impl ClusterCommand {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Members(command) => command.run(),
            Self::Inspect(inspect) => inspect.run(),
            Self::Recover(recover) => recover.run(),
        }
    }
}

impl Inspect {
    fn run(&self) -> anyhow::Result<()> {
        let directory = self.data_directory.path()?;
        let Some(NodeAnswer { survey, .. }) = NodeRequest::Survey.send(&directory)? else {
            let why = format!("no cluster node is running in {}", directory.display());
            let hint = "specify the data directory with --data-dir. For a stopped node, use `warren log inspect`";
            return Err(
                CommandError::new("cannot inspect the cluster", NOT_REACHABLE, why, hint).into(),
            );
        };
        let text = match self.output.format() {
            Format::Json => format!(
                "{}\n",
                json!({"apiVersion": "warren/v1", "nodes": survey.nodes})
            ),
            Format::Text => {
                let nodes = survey.nodes.iter();
                let rows: Vec<_> = nodes
                    .map(|node| json!({"address": node.address, "state": node.describe()}))
                    .collect();
                table(&["address", "state"].map(Column::new), &rows)
            }
        };
        Ok(stdout::print(text.as_bytes())?)
    }
}

impl Recover {
    fn run(&self) -> anyhow::Result<()> {
        let directory = self.data_directory.path()?;
        match (NodeRequest::Recover { force: self.force }).send(&directory)? {
            Some(NodeAnswer {
                refusal: Some(why),
                survey,
                ..
            }) => {
                let hint = format!("the nodes reported: {survey}");
                return Err(CommandError::new(NOT_RECOVERED, CONFLICT, why, &hint).into());
            }
            Some(accepted) => wait_for_recovery(&directory, accepted.process)?,
            None => recover_cluster(&directory).map_err(|error| {
                let hint = "specify the remaining node's data directory with --data-dir";
                CommandError::new(NOT_RECOVERED, 1, format!("{error:#}"), hint)
            })?,
        }
        let text = "this node is now the only member of the cluster; start the other nodes with empty data directories\n";
        Ok(stdout::print(text.as_bytes())?)
    }
}

/// Waits until the node in `directory` has recovered and leads. `process`: the process that has accepted the request.
fn wait_for_recovery(directory: &Path, process: u128) -> Result<(), CommandError> {
    const HINT: &str = "check the node's logs";
    let begin = Instant::now();
    while begin.elapsed() < RECOVERY_TIMEOUT {
        thread::sleep(POLL_INTERVAL);
        // The node does not answer while it restarts.
        let Ok(Some(answer)) = NodeRequest::Survey.send(directory) else {
            continue;
        };
        let has_restarted = answer.process != process;
        if has_restarted && let Some(why) = answer.failure {
            return Err(CommandError::new(NOT_RECOVERED, 1, why, HINT));
        }
        let Some(own) = answer.own.filter(|own| own.has_leader) else {
            continue;
        };
        if has_restarted && own.voters.contains(&own.node) {
            return Ok(());
        }
        let why = "the cluster has elected a leader in the meantime";
        return Err(CommandError::new(
            NOT_RECOVERED,
            CONFLICT,
            why,
            "no recovery is needed",
        ));
    }
    let why = format!(
        "the node did not become the leader within {} s",
        RECOVERY_TIMEOUT.as_secs()
    );
    Err(CommandError::new(
        "timed out waiting for the recovery",
        TIMEOUT,
        why,
        HINT,
    ))
}
