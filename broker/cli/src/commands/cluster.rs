//! `warren cluster`: the commands that ask the leader.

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
    /// Print the nodes of the cluster with their roles. Ask the node that leads.
    #[command(after_help = "Example:\n  kubectl exec orders-0 -- /warren cluster members")]
    Members(Members),
    /// Remove a node whose volume is lost. Its data is worthless then.
    #[command(after_help = "Example:\n  warren cluster remove 12634140814761203507")]
    Remove(Remove),
    /// Set the maximum number of nodes, so that a removed node that still runs cannot join again.
    #[command(after_help = "Example:\n  warren cluster limit 1")]
    Limit(Limit),
    /// Let another node lead, for example before maintenance. All clients reconnect.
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
    /// Number of the node, from `cluster members`.
    node: u64,
    #[command(flatten)]
    client: ManagementClient,
}

/// The arguments of `cluster limit`.
#[derive(Debug, Args)]
pub struct Limit {
    /// Number of nodes. 0: as many as `cluster.nodes` of the leader contains.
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
                let what = "the node cannot be removed";
                change(client, what, Method::DELETE, &path, Bytes::new())
            }
            Self::Limit(Limit { nodes, client }) => {
                let what = "the limit cannot be set";
                let path = "/api/warren/members-limit";
                let body = json!({ "value": nodes }).to_string().into();
                change(client, what, Method::PUT, path, body)
            }
            Self::HandOver(HandOver { client }) => {
                let what = "the leadership cannot be handed over";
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
            "the members cannot be listed",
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
        "does not answer".to_owned()
    } else if member["is_proven"] == false {
        format!("lacks {} records, and does not count yet", member["lag"])
    } else {
        format!("lacks {} records", member["lag"])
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
