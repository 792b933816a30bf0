//! `warren migration`: moves virtual hosts from a running RabbitMQ or Warren to this node.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, Subcommand};
use hyper::{Method, StatusCode};
use serde_json::{Value, json};

use crate::error::{self, CommandError};
use crate::management_client::{ADMINISTRATOR, Call, ManagementClient, json as response_json};
use crate::output::{Format, OutputFlags, table};
use crate::{stderr, stdout};

/// The end of the command's help.
pub const EXAMPLES: &str = "\
A virtual host is never in use on both brokers. For applications, the switch looks like a restart of their broker. Point their \
address at this node when the switch begins.

Example:
  warren migration plan http://old-rabbitmq:15672 --source-user admin --source-password-file admin.txt
  warren migration prepare http://old-rabbitmq:15672 --source-user admin --source-password-file admin.txt
  warren migration switch
  warren migration finish";

const PATH: &str = "/api/warren/migration";

/// Pause between two looks at a running step.
const INTERVAL: Duration = Duration::from_millis(200);

/// Time without a moving message after which a command stops waiting, if a broker serves the clients.
const PATIENCE: Duration = Duration::from_secs(15);

const UNDO_NOTE: &str = "An undo returns the messages of all queues that outlive their clients. \
A RabbitMQ then delivers them without the flag redelivered, and some with \
another exchange. New messages of streams get its offsets.";

/// The subcommands of `migration`.
#[derive(Debug, Subcommand)]
pub enum Migration {
    /// Print the objects that would move, and the differences for applications. Changes no broker. Exits with 1 for a blocker.
    Plan {
        /// The other broker.
        #[command(flatten)]
        source: Source,
        /// This node.
        #[command(flatten)]
        node: Node,
    },
    /// Copy the definitions of the source, and follow their changes. The copy refuses clients, and the source stays unchanged.
    Prepare {
        /// The other broker.
        #[command(flatten)]
        source: Source,
        /// This node.
        #[command(flatten)]
        node: Node,
    },
    /// Lock the clients out of the source, move the backlog, and admit the clients here.
    Switch(Handover),
    /// Lock the clients out of this node, move the backlog back, and admit the clients at the source.
    Undo(Handover),
    /// Check that the source is empty, and end its use. After an undo, delete the copy instead.
    Finish {
        /// Admit the clients here and forget the source without a check, for example because it is lost. Its messages stay there.
        #[arg(long)]
        force: bool,
        /// This node.
        #[command(flatten)]
        node: Node,
    },
    /// Print the phase and the queues that have not moved. Exits with 1 until the last step is complete.
    Status(Node),
    /// Replace the address or the login of the source, in any phase. The virtual hosts stay the same.
    SetSource {
        /// The other broker.
        #[command(flatten)]
        login: Login,
        /// This node.
        #[command(flatten)]
        node: Node,
    },
}

/// The arguments that name the source and its virtual hosts.
#[derive(Debug, Args)]
pub struct Source {
    /// A virtual host to move; repeat the flag for several. Default: all.
    #[arg(long = "vhost", value_name = "NAME")]
    vhosts: Vec<String>,
    #[command(flatten)]
    login: Login,
}

/// The arguments with the addresses of the source, and the login for it.
#[derive(Debug, Args)]
pub struct Login {
    /// URL of the source's management API. The switch must not change where it leads.
    source: String,
    /// An administrator of the source.
    #[arg(long, value_name = "NAME", default_value = "guest")]
    source_user: String,
    /// File with the administrator's password; - is standard input. Default: the password `guest`.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// PEM file with the CAs for the source. Default: those of the operating system.
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// AMQP port of the source, such as amqps://old-rabbitmq:5671. Default: from the management API.
    #[arg(long, value_name = "URI")]
    amqp_uri: Option<String>,
}

/// The flags of `switch` and `undo`.
#[derive(Debug, Args)]
pub struct Handover {
    /// Seconds for which clients wait for the backlog. After that, new messages can overtake old ones. Default: the last value, or 60.
    #[arg(long, value_name = "SECONDS")]
    max_pause: Option<u32>,
    /// Return as soon as the step has begun.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    node: Node,
}

/// The flags of all subcommands.
#[derive(Debug, Args)]
pub struct Node {
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl Migration {
    /// Runs the command and prints its result.
    pub fn run(&self) -> Result<()> {
        match self {
            Self::Plan { source, node } => node.plan(&source.to_json()?),
            Self::Prepare { source, node } => {
                node.print(&node.request(&json!({"step": "prepare", "source": source.to_json()?}))?)
            }
            Self::Switch(handover) => handover.run("switch"),
            Self::Undo(handover) => handover.run("undo"),
            Self::Finish { force, node } => {
                node.print(&node.request(&json!({"step": "finish", "force": force}))?)
            }
            Self::Status(node) => node.print_and_check(&node.status()?),
            Self::SetSource { login, node } => node.set_source(login),
        }
    }
}

impl Source {
    fn to_json(&self) -> Result<Value> {
        self.login.to_json(&json!(self.vhosts))
    }
}

impl Login {
    /// Returns the settings of the source. `vhosts`: a list of names, which is empty for all virtual hosts.
    fn to_json(&self, vhosts: &Value) -> Result<Value> {
        let password = match &self.source_password_file {
            Some(file) => read_text(file, "only the password")?,
            None => "guest".to_owned(),
        };
        let ca = self
            .source_ca
            .as_ref()
            .map(|file| read_text(file, "certificates in PEM"));
        Ok(json!({
            "management_uri": self.source,
            "amqp_uri": self.amqp_uri,
            "username": self.source_user,
            "password": password,
            "ca_certificates": ca.transpose()?,
            "vhosts": vhosts,
        }))
    }
}

fn read_text(file: &Path, content: &str) -> Result<String> {
    let bytes = error::read("the source cannot be used", file, content)?;
    Ok(String::from_utf8_lossy(&bytes)
        .trim_end_matches(['\n', '\r'])
        .to_owned())
}

impl Handover {
    fn run(&self, step: &str) -> Result<()> {
        let mut status = self
            .node
            .request(&json!({"step": step, "max_pause_seconds": self.max_pause}))?;
        if self.no_wait {
            return self.node.print(&status);
        }
        let mut shown = String::new();
        let mut active_at = Instant::now();
        while status["complete"] != true && active_at.elapsed() < PATIENCE {
            let line = failure(&status).unwrap_or_else(|| phase_text(&status).to_owned());
            if line != shown {
                stderr::print_line(&line);
                shown = line;
            }
            let is_moving = status["problem"].is_null()
                && list(&status["queues"])
                    .iter()
                    .any(|it| it["state"] == "moving");
            if is_moving || status["serving"] == "neither" {
                active_at = Instant::now();
            }
            sleep(INTERVAL);
            status = self.node.status().map_err(|error| {
                error.with_hint("the node continues the step; see `warren migration status`")
            })?;
            if status["step"] != step && status["step"] != "finish" {
                let hint = "see `warren migration status`";
                return Err(CommandError::new(
                    "the step is not complete",
                    1,
                    "another step was requested",
                    hint,
                )
                .into());
            }
        }
        self.node.print_and_check(&status)
    }
}

impl Node {
    fn plan(&self, source: &Value) -> Result<()> {
        let plan = self.send(Method::POST, &format!("{PATH}/plan"), source)?;
        let mut lines = format!("{plan:#}\n");
        if self.output.format() == Format::Text {
            let columns = [
                "name",
                "exchanges",
                "queues",
                "bindings",
                "policies",
                "messages",
                "connections",
            ];
            lines = format!(
                "Virtual hosts of {}:\n{}\n{}\nTime for the backlog: about {} s\n{}{}\n{UNDO_NOTE}\n",
                text(&plan["product"]),
                table(&columns, list(&plan["vhosts"])),
                users_to_copy(list(&plan["users"])),
                plan["seconds"],
                section("Warnings", &plan["warnings"]),
                section("Blockers", &plan["blockers"]),
            );
        }
        stdout::print(lines.as_bytes())?;
        if list(&plan["blockers"]).is_empty() {
            return Ok(());
        }
        Err(CommandError::new(
            "the migration cannot begin",
            1,
            "the plan has blockers",
            "remove them, and plan again",
        )
        .into())
    }

    /// Repeats the current step with another login.
    fn set_source(&self, login: &Login) -> Result<()> {
        let status = self.status()?;
        let vhosts = if status["partial"] == true {
            &status["vhosts"]
        } else {
            &json!([])
        };
        self.print(&self.request(&json!({
            "revision": status["revision"],
            "step": status["step"],
            "source": login.to_json(vhosts)?,
        }))?)
    }

    /// Requests a step, and returns the status.
    fn request(&self, body: &Value) -> Result<Value, CommandError> {
        self.send(Method::PUT, PATH, body)
    }

    fn send(&self, method: Method, path: &str, body: &Value) -> Result<Value, CommandError> {
        let call = Call {
            method,
            body: body.to_string().into(),
            ..Call::get("the step has failed", path, ADMINISTRATOR)
        };
        let response = self.client.call_accepting(&call, StatusCode::BAD_REQUEST)?;
        let answer = response_json(&response);
        if response.status() == StatusCode::BAD_REQUEST {
            return Err(call.error(
                1,
                text(&answer["reason"]),
                "remove the cause, and repeat the step",
            ));
        }
        Ok(answer)
    }

    fn status(&self) -> Result<Value, CommandError> {
        let call = Call::get("the migration cannot be read", PATH, "monitoring");
        let status = response_json(&self.client.call(&call)?);
        if status.is_null() {
            return Err(call.error(
                1,
                "the node has none",
                "begin one with the subcommand `prepare`",
            ));
        }
        Ok(status)
    }

    fn print(&self, status: &Value) -> Result<()> {
        let lines = match self.output.format() {
            Format::Json => format!("{status:#}\n"),
            Format::Text if status.is_null() => {
                "The copy is deleted, and the migration has ended.\n".to_owned()
            }
            Format::Text => status_text(status),
        };
        Ok(stdout::print(lines.as_bytes())?)
    }

    fn print_and_check(&self, status: &Value) -> Result<()> {
        self.print(status)?;
        if let Some(loss) = list(&status["losses"]).first() {
            let hint = "restore or resend these messages; the step finish accepts the loss";
            return Err(CommandError::new("messages are lost", 1, text(loss), hint).into());
        }
        if status["complete"] == true {
            return Ok(());
        }
        let purpose = format!("the step {} is not complete", text(&status["step"]));
        let reason = failure(status).unwrap_or_else(|| "messages or checks remain".to_owned());
        Err(CommandError::new(
            &purpose,
            1,
            reason,
            "the node continues it; ask again with `warren migration status`",
        )
        .into())
    }
}

fn users_to_copy(users: &[Value]) -> String {
    if users.is_empty() {
        return "No user is copied.\n".to_owned();
    }
    format!("Users to copy:\n{}", table(&["name", "tags"], users))
}

fn status_text(status: &Value) -> String {
    let vhosts: Vec<_> = list(&status["vhosts"]).iter().map(text).collect();
    let mut lines = format!(
        "Source: {}\nVirtual hosts: {}\nPhase: {}. {}\n",
        text(&status["source"]),
        vhosts.join(", "),
        text(&status["phase"]),
        phase_text(status),
    );
    let mut queues = list(&status["queues"]).to_vec();
    queues.retain(|queue| queue["messages"] != 0 || queue["reason"].is_string());
    if !queues.is_empty() && status["phase"] != "prepared" {
        lines += "\n";
        lines += &table(&["vhost", "name", "state", "messages", "reason"], &queues);
    }
    lines + &section("Warnings", &status["warnings"]) + &section("Losses", &status["losses"])
}

fn phase_text(status: &Value) -> &'static str {
    match text(&status["phase"]) {
        "prepared" => "The source serves, and this broker follows its definitions.",
        "closing" => "The source loses its clients. Point their address at this broker.",
        "moving" => "Clients wait while the backlog moves.",
        "draining" => "This broker serves, and the rest of the backlog moves.",
        "switched" if status["complete"] == true => "This broker serves, and the source is empty.",
        "switched" => "This broker serves, and checks the source for remaining messages.",
        "returning" => {
            "Clients wait while the backlog moves back. Point their address at the source."
        }
        "reopening" if status["serving"] == "source" => {
            "The source serves, and remaining messages move back."
        }
        "reopening" => "The source is about to admit its clients again.",
        "undone" if !list(&status["losses"]).is_empty() => "The clients have to use the source.",
        "undone" => "The clients have to use the source, and no backlog is left to move back.",
        "finished" => {
            "This broker serves, and no longer uses the source. Change the password of its administrator there, and here if that user was copied."
        }
        _ => "",
    }
}

/// Returns the problem of a migration, or the reason of the first queue that does not move.
fn failure(status: &Value) -> Option<String> {
    if let Some(problem) = status["problem"].as_str() {
        return Some(problem.to_owned());
    }
    let queue = list(&status["queues"])
        .iter()
        .find(|it| it["reason"].is_string() && it["state"] != "waiting")?;
    Some(format!(
        "{} in {}: {}",
        text(&queue["name"]),
        text(&queue["vhost"]),
        text(&queue["reason"])
    ))
}

fn section(title: &str, items: &Value) -> String {
    if list(items).is_empty() {
        return String::new();
    }
    let lines: String = list(items)
        .iter()
        .map(|item| format!("- {}\n", text(item)))
        .collect();
    format!("\n{title}:\n{lines}")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
