//! `warren status` and `warren health`: the state of a running node.

use clap::Args;
use console::style;
use hyper::StatusCode;
use serde_json::{Value, json};
use warren_contract::problems::{self, Problem};

use crate::error::CommandError;
use crate::management_client::{Call, MANAGEMENT, ManagementClient, json as response_json};
use crate::output::{Format, OutputFlags, bytes, duration, escape_control_characters};
use crate::stdout;

pub(super) const STATUS_EXAMPLES: &str = "\
Examples:
  warren status
  kubectl exec hello-0 -- /warren status
  warren status --url https://broker:15671 --ca ca.crt --user admin --password-file password.txt --json";

pub(super) const HEALTH_EXAMPLES: &str = "Example:\n  warren health || echo \"unhealthy\"";

/// The user tags that permit reading the state of the node.
pub(super) const MONITORING: &str = "monitoring or administrator";

#[derive(Debug, Args)]
pub struct Status {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl Status {
    /// Prints memory, disk, connections, queues, messages and problems.
    pub(super) fn status(&self) -> anyhow::Result<()> {
        let what = "cannot read the node's status";
        let overview = self
            .client
            .call(&Call::get(what, "/api/overview", MONITORING))?;
        let nodes = self
            .client
            .call(&Call::get(what, "/api/nodes", MONITORING))?;
        let problems = read_problems(&self.client)?;
        let overview = response_json(&overview);
        let nodes = response_json(&nodes);
        let node = &nodes[0];
        if self.output.format() == Format::Json {
            return print(&json!({
                "apiVersion": "warren/v1", "overview": overview, "node": node, "problems": problems,
            }));
        }
        let totals = &overview["object_totals"];
        let messages = number(&overview["queue_totals"], "messages");
        let mut lines = vec![
            format!("node         {}", node["name"].as_str().unwrap_or("?")),
            format!("uptime       {}", duration(number(node, "uptime") / 1_000)),
            format!(
                "memory       {} of {}{}",
                bytes(number(node, "mem_used")),
                bytes(number(node, "mem_limit")),
                alarm(node, "mem_alarm")
            ),
            format!(
                "disk         {} free{}",
                bytes(number(node, "disk_free")),
                alarm(node, "disk_free_alarm")
            ),
            format!("connections  {}", number(totals, "connections")),
            format!("channels     {}", number(totals, "channels")),
            format!("exchanges    {}", number(totals, "exchanges")),
            format!("queues       {}", number(totals, "queues")),
            format!("consumers    {}", number(totals, "consumers")),
            format!("messages     {messages}"),
        ];
        if let Some(all) = nodes.as_array().filter(|all| all.len() > 1) {
            let running = all.iter().filter(|node| node["running"] == true).count();
            lines.push(format!(
                "cluster      {running} of {} nodes up; uptime, memory and disk are the leader's",
                all.len()
            ));
        }
        let problems = problems.iter().map(describe_problem);
        lines.extend(problems.map(|problem| format!("{}      {problem}", style("PROBLEM").red())));
        Ok(stdout::print((lines.join("\n") + "\n").as_bytes())?)
    }

    /// Checks that the node is in service and has no alarm.
    pub(super) fn health(&self) -> anyhow::Result<()> {
        let reasons = read_alarms(&self.client)?;
        let is_healthy = reasons.is_empty();
        match self.output.format() {
            Format::Json => print(
                &json!({"apiVersion": "warren/v1", "healthy": is_healthy, "reasons": reasons}),
            )?,
            Format::Text if is_healthy => stdout::print(b"the node is healthy\n")?,
            Format::Text => {}
        }
        let hint = "run `warren doctor` for details and suggested fixes";
        if is_healthy {
            Ok(())
        } else {
            Err(CommandError::unhealthy(reasons.join("; "), hint).into())
        }
    }
}

/// Returns the reasons why the node is not in service, and its alarms.
pub(super) fn read_alarms(client: &ManagementClient) -> Result<Vec<String>, CommandError> {
    let mut reasons = Vec::new();
    for check in ["is-in-service", "alarms"] {
        let path = format!("/api/health/checks/{check}");
        let call = Call::get("cannot check the node's health", &path, MANAGEMENT);
        let response = client.send(&call)?;
        match response.status() {
            StatusCode::OK if response_json(&response)["status"] == "ok" => {}
            StatusCode::OK => {
                let hint = "check that --url points to the management API";
                return Err(call.error(1, "the response is missing the status field", hint));
            }
            StatusCode::SERVICE_UNAVAILABLE => reasons.push(reason(&response_json(&response))),
            // Repeat the request with `call`, which turns the status into an error.
            _ => drop(client.call(&call)?),
        }
    }
    Ok(reasons)
}

/// Returns the health issues of all nodes. Empty if the user may not read them.
pub(super) fn read_problems(client: &ManagementClient) -> Result<Vec<Problem>, CommandError> {
    let what = "cannot read health issues";
    let call = Call::get(what, problems::PATH, MONITORING);
    Ok(client.list_if_permitted(&call)?.unwrap_or_default())
}

/// Formats a health issue as `node: message`.
pub(super) fn describe_problem(problem: &Problem) -> String {
    escape_control_characters(&format!("{}: {}", problem.node, problem.message))
}

fn number(object: &Value, field: &str) -> u64 {
    object[field].as_u64().unwrap_or_default()
}

fn alarm(node: &Value, field: &str) -> String {
    if node[field] == true {
        return format!("  {}", style("ALARM: publishers are blocked").red());
    }
    String::new()
}

/// Returns why a health check failed, including which resources have alarms.
fn reason(response: &Value) -> String {
    let alarms = response["alarms"].as_array().into_iter().flatten();
    let resources: Vec<_> = alarms
        .filter_map(|alarm| alarm["resource"].as_str())
        .collect();
    let reason = response["reason"].as_str().unwrap_or("unknown reason");
    if resources.is_empty() {
        reason.to_owned()
    } else {
        format!("{reason}: {}", resources.join(", "))
    }
}

fn print(value: &Value) -> anyhow::Result<()> {
    Ok(stdout::print(format!("{value:#}\n").as_bytes())?)
}
