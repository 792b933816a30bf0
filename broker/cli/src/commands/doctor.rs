//! `warren doctor`: finds health issues in a running node and its queues, and suggests fixes.

use clap::Args;
use serde_json::{Value, json};
use warren_contract::members::{self, Member, Role};
use warren_contract::problems::Problem;
use warren_contract::queues::{DiagnosedQueue, QueuePage, Severity};
use warren_platform::wall_clock::unix_seconds;

use super::status::{self, MONITORING};
use crate::error::CommandError;
use crate::management_client::{
    ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, json as response_json,
};
use crate::output::{Format, OutputFlags, escape_control_characters, plural};
use crate::table::coloured_status;
use crate::{stderr, stdout};

pub(super) const EXAMPLES: &str = "\
Examples:
  warren doctor
  warren doctor --json | jq '.queues[].name'";

/// The 20 most urgent queues.
const QUEUES: &str = "/api/warren/queues?page=1&page_size=20";

const VHOSTS: &str = "/api/vhosts?disable_stats=true&columns=name,publishers_blocked,warnings";

#[derive(Debug, Args)]
pub struct Doctor {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

/// Everything that `doctor` found.
struct Problems {
    alarms: Vec<String>,
    /// Whether `alarms` includes a memory or disk alarm.
    has_resource_alarm: bool,
    /// Health issues of all nodes in the cluster.
    nodes: Vec<Problem>,
    /// The most urgent queues.
    queues: Vec<DiagnosedQueue>,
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
        if !self
            .client
            .is_administrator("cannot look up the current user")?
        {
            stderr::print_line(
                "you are not an administrator, so the report may omit nodes, and virtual hosts you have no access to",
            );
        }
        match problems.count() {
            0 => Ok(()),
            count => {
                let hint = if problems.has_resource_alarm {
                    "see the report above; a memory or disk alarm clears once consumers have acknowledged enough messages"
                } else {
                    "see the report above"
                };
                Err(CommandError::new(
                    "the check failed",
                    1,
                    format!("found {}", plural(count, "problem")),
                    hint,
                )
                .into())
            }
        }
    }

    fn find(&self) -> Result<Problems, CommandError> {
        let mut alarms = status::read_alarms(&self.client)?;
        let mut nodes = status::read_problems(&self.client)?;
        // Don't report an issue twice if it is also why the node is out of service.
        alarms.retain(|reason| nodes.iter().all(|problem| problem.message != *reason));
        let has_resource_alarm = !alarms.is_empty();
        alarms.extend(self.vhost_warnings()?);
        if self.lacks_users()? {
            alarms.push("the broker has no user and no token issuer, so no client can log in; add a user with `warren create user`".to_owned());
        }
        nodes.extend(self.missing_voters()?);
        let call = Call::get("cannot diagnose the queues", QUEUES, MANAGEMENT);
        let QueuePage { page, severities } = self.client.fetch(&call)?;
        let mut queues = page.items;
        queues.retain(|queue| queue.diagnosis.severity >= Severity::Warning);
        let all = severities.warning + severities.critical;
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
        let purpose = "cannot check for users";
        let call = Call::get(purpose, "/api/users?columns=name", ADMINISTRATOR);
        let users = self.client.list_if_permitted::<Value>(&call)?;
        if users.is_none_or(|users| !users.is_empty()) {
            return Ok(false);
        }
        let call = Call::get(purpose, "/api/auth", MANAGEMENT);
        Ok(response_json(&self.client.call(&call)?)["oauth_enabled"] != true)
    }

    /// Finds missing or unresponsive voters, which cannot report themselves. Empty if the user may not list members.
    fn missing_voters(&self) -> Result<Vec<Problem>, CommandError> {
        let call = Call::get("cannot list cluster members", members::PATH, MONITORING);
        let members: Vec<Member> = self.client.list_if_permitted(&call)?.unwrap_or_default();
        let voters = members.iter().filter(|it| it.role != Role::Learner).count();
        let mut problems = Vec::new();
        for member in &members {
            let id = &member.node;
            let node = member.address.as_deref().unwrap_or(id);
            let listed = member.listed_nodes.unwrap_or_default();
            let message = if !member.answers {
                format!(
                    "this node is unresponsive, so messages are not replicated to it. Start it, on an empty volume if necessary. If \
                     the new node does not replace it, run `warren cluster remove {id}`"
                )
            } else if voters < listed {
                format!(
                    "only {voters} of the {listed} nodes in cluster.nodes are voters. Start the others, or check \
                     /readyz on them to see what they are waiting for"
                )
            } else {
                continue;
            };
            problems.push(Problem {
                node: node.to_owned(),
                kind: "voter_missing".to_owned(),
                message,
                since: unix_seconds(),
                lacks_messages: false,
            });
        }
        Ok(problems)
    }

    /// Describes the virtual hosts that have reached a limit or are losing messages.
    fn vhost_warnings(&self) -> Result<Vec<String>, CommandError> {
        let call = Call::get("cannot list virtual hosts", VHOSTS, MANAGEMENT);
        let vhosts = response_json(&self.client.call(&call)?);
        let text = |value: &Value| escape_control_characters(value.as_str().unwrap_or_default());
        let mut lines = Vec::new();
        for vhost in vhosts.as_array().into_iter().flatten() {
            if vhost["publishers_blocked"] == true {
                lines.push(format!(
                    "virtual host {} has reached max-stored-bytes: publishes are rejected, and messages it subscribes to are dropped",
                    text(&vhost["name"])
                ));
            }
            let warnings = vhost["warnings"].as_array().into_iter().flatten();
            // The queue's own diagnosis already covers these.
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
                "and {} more needing attention; run the `queues` command to list all queues\n",
                self.others
            ));
        }
        if lines.is_empty() {
            lines.push("no problems found\n".to_owned());
        }
        lines.concat()
    }
}

/// Formats a queue's diagnosis: severity and explanation, then the fix on its own line.
fn explain(queue: &DiagnosedQueue) -> String {
    let text = escape_control_characters;
    let diagnosis = &queue.diagnosis;
    let mut lines = format!(
        "queue {} in {}: {}: {}\n",
        text(&queue.name),
        text(&queue.vhost),
        coloured_status(&diagnosis.severity.to_string()),
        text(&diagnosis.explanation)
    );
    let remedy = text(&diagnosis.remedy);
    if !remedy.is_empty() {
        lines += &format!("  {remedy}\n");
    }
    lines
}
