//! `warren doctor`: the problems of a running node and of its queues, with their remedies.

use clap::Args;
use serde_json::{Value, json};

use super::status::{self, MONITORING};
use crate::error::CommandError;
use crate::management_client::{
    ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, json as response_json,
};
use crate::output::{Format, OutputFlags, escape_control_characters};
use crate::{stderr, stdout};

pub(super) const EXAMPLES: &str = "\
Examples:
  warren doctor
  warren doctor --json | jq '.queues[].name'";

/// The first queues by urgency.
const QUEUES: &str = "/api/warren/queues?page=1&page_size=20";

const VHOSTS: &str = "/api/vhosts?disable_stats=true&columns=name,publishers_blocked,warnings";

const MEMBERS: &str = "/api/warren/members";

#[derive(Debug, Args)]
pub struct Doctor {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

/// The problems of a node.
struct Problems {
    alarms: Vec<String>,
    /// True if `alarms` has one of the memory or the disk.
    has_resource_alarm: bool,
    /// Problems of the node itself, and of the other nodes of its cluster.
    nodes: Vec<Value>,
    /// The most urgent queues.
    queues: Vec<Value>,
    /// Number of other queues that need attention.
    others: u64,
}

impl Doctor {
    /// Prints alarms, problems of nodes, and the queues that need attention. Fails if there are any.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let problems = self.find()?;
        let text = match self.output.format() {
            Format::Json => {
                let Problems {
                    alarms,
                    nodes,
                    queues,
                    others,
                    ..
                } = &problems;
                let report = json!({
                    "apiVersion": "warren/v1", "alarms": alarms, "nodes": nodes, "queues": queues, "other_queues": others,
                });
                format!("{report:#}\n")
            }
            Format::Text => problems.describe(),
        };
        stdout::print(text.as_bytes())?;
        if !self.client.is_administrator("the user cannot be read")? {
            stderr::print_line(
                "this user is no administrator, so the report can lack nodes, and virtual hosts in which it has no permissions",
            );
        }
        match problems.count() {
            0 => Ok(()),
            count => {
                let hint = if problems.has_resource_alarm {
                    "see the report above; a memory or disk alarm ends when consumers have acknowledged enough messages"
                } else {
                    "see the report above"
                };
                Err(CommandError::new(
                    "the check has failed",
                    1,
                    format!("number of problems: {count}"),
                    hint,
                )
                .into())
            }
        }
    }

    fn find(&self) -> Result<Problems, CommandError> {
        let mut alarms = status::read_alarms(&self.client)?;
        let mut nodes = status::read_problems(&self.client)?;
        // A problem can also be the reason why the node is not in service.
        alarms.retain(|reason| nodes.iter().all(|problem| problem["message"] != *reason));
        let has_resource_alarm = !alarms.is_empty();
        alarms.extend(self.vhost_warnings()?);
        if self.lacks_users()? {
            alarms.push("the broker has no user and no token issuer, so no client can log in; add a user with `warren create user`".to_owned());
        }
        nodes.extend(self.missing_voters()?);
        let call = Call::get("the queues cannot be diagnosed", QUEUES, MANAGEMENT);
        let mut page = response_json(&self.client.call(&call)?);
        let urgent = ["warning", "critical"];
        let counts = urgent.map(|severity| page["severities"][severity].as_u64());
        let mut queues = match page["items"].take() {
            Value::Array(queues) => queues,
            _ => Vec::new(),
        };
        queues.retain(|queue| {
            urgent
                .iter()
                .any(|severity| queue["diagnosis"]["severity"] == *severity)
        });
        let all: u64 = counts.iter().flatten().sum();
        Ok(Problems {
            others: all.saturating_sub(queues.len() as u64),
            alarms,
            has_resource_alarm,
            nodes,
            queues,
        })
    }

    /// Returns whether the broker has neither a user nor a token issuer. False if the caller may not list users.
    fn lacks_users(&self) -> Result<bool, CommandError> {
        let purpose = "the logins cannot be checked";
        let call = Call::get(purpose, "/api/users?columns=name", ADMINISTRATOR);
        let users = self.client.list_if_permitted(&call)?;
        if users.is_none_or(|users| !users.is_empty()) {
            return Ok(false);
        }
        let call = Call::get(purpose, "/api/auth", MANAGEMENT);
        Ok(response_json(&self.client.call(&call)?)["oauth_enabled"] != true)
    }

    /// Returns the problems of a cluster that its nodes do not report themselves. Empty if the user may not list the members.
    fn missing_voters(&self) -> Result<Vec<Value>, CommandError> {
        let call = Call::get("the members cannot be read", MEMBERS, MONITORING);
        let members = self.client.list_if_permitted(&call)?.unwrap_or_default();
        let voters = members.iter().filter(|it| it["role"] != "learner").count() as u64;
        let mut problems = Vec::new();
        for member in &members {
            let id = member["node"].as_str().unwrap_or_default();
            let node = member["address"].as_str().unwrap_or(id);
            let listed = member["listed_nodes"].as_u64().unwrap_or_default();
            let message = if member["answers"] == false {
                format!(
                    "this node does not answer, so it protects no messages. Start it, with an empty volume if its own is lost. If \
                     the new node does not replace it, run `warren cluster remove {id}`"
                )
            } else if voters < listed {
                format!(
                    "the cluster has voters on only {voters} of the {listed} nodes in cluster.nodes. Start the others; their \
                     /readyz says what they wait for"
                )
            } else {
                continue;
            };
            problems.push(json!({"node": node, "kind": "voter_missing", "message": message}));
        }
        Ok(problems)
    }

    /// Describes the virtual hosts that have reached a limit or miss messages.
    fn vhost_warnings(&self) -> Result<Vec<String>, CommandError> {
        let call = Call::get("the virtual hosts cannot be read", VHOSTS, MANAGEMENT);
        let vhosts = response_json(&self.client.call(&call)?);
        let text = |value: &Value| escape_control_characters(value.as_str().unwrap_or_default());
        let mut lines = Vec::new();
        for vhost in vhosts.as_array().into_iter().flatten() {
            if vhost["publishers_blocked"] == true {
                lines.push(format!(
                    "the virtual host {} has reached max-stored-bytes: it refuses publishes, and messages of its subscriptions are dropped",
                    text(&vhost["name"])
                ));
            }
            let warnings = vhost["warnings"].as_array().into_iter().flatten();
            // The diagnosis of their queue reports these.
            let warnings = warnings.filter(|it| it["kind"] != "undeliverable_dead_letters");
            lines.extend(warnings.map(|warning| text(&warning["message"])));
        }
        Ok(lines)
    }
}

impl Problems {
    fn count(&self) -> u64 {
        (self.alarms.len() + self.nodes.len() + self.queues.len()) as u64 + self.others
    }

    fn describe(&self) -> String {
        let mut lines: Vec<_> = self
            .alarms
            .iter()
            .map(|alarm| format!("{alarm}\n"))
            .collect();
        let nodes = self.nodes.iter().map(status::describe_problem);
        lines.extend(nodes.map(|problem| format!("{problem}\n")));
        lines.extend(self.queues.iter().map(explain));
        if self.others > 0 {
            lines.push(format!(
                "{} other queues need attention, too; the command `queues` lists them\n",
                self.others
            ));
        }
        if lines.is_empty() {
            lines.push("no problem found\n".to_owned());
        }
        lines.concat()
    }
}

/// Returns the lines of a queue: its severity, its condition and the remedy.
fn explain(queue: &Value) -> String {
    let text = |value: &Value| escape_control_characters(value.as_str().unwrap_or_default());
    let vhost = &queue["vhost"];
    let name = &queue["name"];
    let diagnosis = &queue["diagnosis"];
    let mut lines = format!(
        "queue {} in {}: {}: {}\n",
        text(name),
        text(vhost),
        text(&diagnosis["severity"]),
        text(&diagnosis["explanation"])
    );
    let remedy = text(&diagnosis["remedy"]);
    if !remedy.is_empty() {
        lines += &format!("  {remedy}\n");
    }
    lines
}
