//! `warren cluster`: the subcommands that go through the leader.

use bytes::Bytes;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};

use crate::management_client::{ADMINISTRATOR, Call, ManagementClient, json as response_json};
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
    #[command(after_help = "Example:\n  warren cluster hand-over")]
    HandOver(HandOver),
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

/// The flags of `cluster hand-over`.
#[derive(Debug, Args)]
pub struct HandOver {
    #[command(flatten)]
    client: ManagementClient,
}

impl MembersCommand {
    /// Runs the command and prints its result.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Members(members) => members.run(),
            Self::Remove(Remove { node, client }) => {
                let path = format!("/api/warren/members/{node}");
                let what = "cannot remove the node";
                change(client, what, Method::DELETE, &path, Bytes::new())
            }
            Self::Limit(Limit { nodes, client }) => {
                let what = "cannot set the limit";
                let path = "/api/warren/members-limit";
                let body = json!({ "value": nodes }).to_string().into();
                change(client, what, Method::PUT, path, body)
            }
            Self::HandOver(HandOver { client }) => {
                let what = "cannot transfer leadership";
                let path = "/api/warren/hand-over";
                change(client, what, Method::PUT, path, Bytes::new())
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
            "/api/warren/members",
            "monitoring or administrator",
        );
        let members = response_json(&self.client.call(&call)?);
        let text = match self.output.format() {
            Format::Json => json!({"apiVersion": "warren/v1", "members": members}).to_string(),
            Format::Text => {
                let members = members.as_array().into_iter().flatten();
                members.map(line).collect::<Vec<_>>().join("\n")
            }
        };
        Ok(stdout::print((text + "\n").as_bytes())?)
    }
}

fn line(member: &Value) -> String {
    let text = |name: &str| member[name].as_str().unwrap_or("-");
    let state = if member["answers"] == false {
        "unresponsive".to_owned()
    } else if member["is_proven"] == false {
        format!(
            "{} records behind, not yet counted towards the quorum",
            member["lag"]
        )
    } else {
        format!("{} records behind", member["lag"])
    };
    let mut line = format!(
        "{:<20}  {:<8}  {:<40}  {:<8}  {state}",
        text("node"),
        text("role"),
        text("address"),
        text("release")
    );
    for problem in member["problems"].as_array().into_iter().flatten() {
        let message = problem["message"].as_str().unwrap_or_default();
        line += &format!("\n  problem: {}", escape_control_characters(message));
    }
    line
}
