//! `warren cluster`: the subcommands that go through the leader.

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::json;
use warren_contract::members::{LEADERSHIP_TRANSFER_PATH, LIMIT_PATH, Member, MembersLimit, PATH};

use crate::management_client::{ADMINISTRATOR, Call, ManagementClient};
use crate::output::{Format, OutputFlags, escape_control_characters};
use crate::stdout;

/// The subcommands of `cluster` that need a leader.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List the cluster's nodes and their roles. Requires a leader.
    #[command(after_help = "Example:\n  kubectl exec orders-0 -- /warren cluster members")]
    Members(Members),
    /// Remove a node whose volume is lost. Its data cannot be used afterwards.
    #[command(after_help = "Example:\n  warren cluster remove 12634140814761203507")]
    Remove(Remove),
    /// Set the maximum number of nodes, to stop a removed node that is still running from rejoining.
    #[command(after_help = "Example:\n  warren cluster limit 1")]
    Limit(Limit),
    /// Transfer leadership to another node, for example before maintenance. All clients reconnect.
    #[command(after_help = "Example:\n  warren cluster transfer-leadership")]
    TransferLeadership(TransferLeadership),
}

/// The flags of `cluster members`.
#[derive(Debug, Args)]
pub struct Members {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

/// The arguments of `cluster remove`.
#[derive(Debug, Args)]
pub struct Remove {
    /// Node ID, as shown by `cluster members`.
    node: u64,
    #[command(flatten)]
    client: ManagementClient,
}

/// The arguments of `cluster limit`.
#[derive(Debug, Args)]
pub struct Limit {
    /// Maximum number of nodes, or 0 for as many as the leader's `cluster.nodes` lists.
    nodes: u64,
    #[command(flatten)]
    client: ManagementClient,
}

/// The flags of `cluster transfer-leadership`.
#[derive(Debug, Args)]
pub struct TransferLeadership {
    #[command(flatten)]
    client: ManagementClient,
}

impl MembersCommand {
    /// Runs the command and prints its result.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Members(members) => members.run(),
            Self::Remove(Remove { node, client }) => {
                let path = format!("{PATH}/{node}");
                let what = "cannot remove the node";
                change(client, what, Method::DELETE, &path, Bytes::new())
            }
            Self::Limit(Limit { nodes, client }) => {
                let what = "cannot set the limit";

                let body = json!(MembersLimit { value: *nodes }).to_string().into();
                change(client, what, Method::PUT, LIMIT_PATH, body)
            }
            Self::TransferLeadership(TransferLeadership { client }) => {
                let what = "cannot transfer leadership";

                change(
                    client,
                    what,
                    Method::PUT,
                    LEADERSHIP_TRANSFER_PATH,
                    Bytes::new(),
                )
            }
        }
    }
}

fn change(
    client: &ManagementClient,
    purpose: &str,
    method: Method,
    path: &str,
    body: Bytes,
) -> anyhow::Result<()> {
    let call = Call {
        method,
        body,
        ..Call::get(purpose, path, ADMINISTRATOR)
    };
    client.call(&call)?;
    Ok(())
}

impl Members {
    fn run(&self) -> anyhow::Result<()> {
        let call = Call::get(
            "cannot list cluster members",
            PATH,
            "monitoring or administrator",
        );
        let members: Vec<Member> = self.client.fetch(&call)?;
        let text = match self.output.format() {
            Format::Json => json!({"apiVersion": "warren/v1", "members": members}).to_string(),
            Format::Text => members.iter().map(line).collect::<Vec<_>>().join("\n"),
        };
        Ok(stdout::print((text + "\n").as_bytes())?)
    }
}

fn line(member: &Member) -> String {
    let lag = member.lag;
    let state = if !member.answers {
        "unresponsive".to_owned()
    } else if member.is_proven {
        format!("{lag} records behind")
    } else {
        format!("{lag} records behind, not yet counted towards the quorum")
    };
    let mut line = format!(
        "{:<20}  {:<8}  {:<40}  {:<8}  {state}",
        member.node,
        member.role,
        member.address.as_deref().unwrap_or("-"),
        member.release.as_deref().unwrap_or("-")
    );
    for problem in &member.problems {
        line += &format!(
            "\n  problem: {}",
            escape_control_characters(&problem.message)
        );
    }
    line
}
