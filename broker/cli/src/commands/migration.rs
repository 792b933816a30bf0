//! `warren migration`: migrates virtual hosts from a running RabbitMQ or Warren to this broker.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, Subcommand};
use hyper::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use warren_contract::migration::{
    PATH, Phase, Plan, QueueState, Risk, RiskFinding, Serving, SourceSettings, Status, Step,
    StepRequest,
};

use crate::error::{self, CommandError};
use crate::management_client::{ADMINISTRATOR, Call, ManagementClient, json as response_json};
use crate::output::{Format, OutputFlags, escape_control_characters};
use crate::progress::Progress;
use crate::stdout;
use crate::table::{Column, table};

/// The end of the command's help.
pub const EXAMPLES: &str = "\
To applications, the cutover looks like a broker restart. Point them at this broker when you start it. You can abort until this \
broker admits clients.

Example:
  warren migration plan http://old-rabbitmq:15672 --source-user admin --source-password-file admin.txt
  warren migration prepare http://old-rabbitmq:15672 --source-user admin --source-password-file admin.txt
  warren migration cutover
  warren migration finish";

/// How often a running step is polled.
const INTERVAL: Duration = Duration::from_millis(200);

/// Once a broker serves the clients, a command stops waiting if no message has moved for this long.
const PATIENCE: Duration = Duration::from_secs(15);

const SEE_STATUS: &str = "follow its progress with `warren migration status`";

/// The subcommands of `migration`.
#[derive(Debug, Subcommand)]
pub enum Migration {
    /// Show what would move, what blocks the migration and what could be lost. Changes nothing. Exits with 1 if it is blocked.
    Plan(Begin),
    /// Copy the source's definitions and keep them in sync. The source keeps serving, and the copy refuses clients.
    Prepare(Begin),
    /// Lock clients out of the source, transfer the backlog, and admit the clients here.
    Cutover {
        /// The risks to accept.
        #[command(flatten)]
        risks: Accept,
        /// How to wait.
        #[command(flatten)]
        transfer: Transfer,
    },
    /// Return whatever has moved, and reopen the source. Possible only until this broker admits clients.
    Abort(Transfer),
    /// Check that the source is empty, and close it for good. After an abort, delete the copy instead.
    Finish {
        /// Finish even if the source has messages or is unreachable. Messages that haven't moved stay there.
        #[arg(long)]
        force: bool,
        /// This broker.
        #[command(flatten)]
        node: Node,
    },
    /// Show the phase and the queues that haven't moved. Exits with 1 until the current step is complete.
    Status(Node),
    /// Update the source's address, or recreate the migration's temporary user if the source has lost it.
    SetSource {
        /// The source.
        #[command(flatten)]
        source: Source,
        /// This broker.
        #[command(flatten)]
        node: Node,
    },
}

/// The arguments of `plan` and `prepare`.
#[derive(Debug, Args)]
pub struct Begin {
    /// A virtual host to migrate. Repeat the flag for several. Default: all.
    #[arg(long = "vhost", value_name = "NAME")]
    vhosts: Vec<String>,
    #[command(flatten)]
    source: Source,
    #[command(flatten)]
    risks: Accept,
    #[command(flatten)]
    node: Node,
}

/// The source's address and credentials.
#[derive(Debug, Args)]
pub struct Source {
    /// URL of the source's management API. It must still lead to the source after the cutover.
    source: String,
    /// An administrator of the source.
    #[arg(long, value_name = "NAME", default_value = "guest")]
    source_user: String,
    /// File with the administrator's password, or - for standard input. It is used to create a temporary user, and never
    /// stored. Default: the password `guest`.
    #[arg(long, value_name = "FILE")]
    source_password_file: Option<PathBuf>,
    /// PEM file with the CAs to trust for the source. Default: those of the operating system.
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// The source's AMQP endpoint, such as amqps://old-rabbitmq:5671. Default: the port that its management API reports.
    #[arg(long, value_name = "URI")]
    amqp_uri: Option<String>,
}

/// The flag that accepts risks.
#[derive(Debug, Args)]
pub struct Accept {
    /// Accept a risk that the plan has found, such as stream-offsets. Separate several with commas.
    #[arg(long, value_name = "RISK", value_delimiter = ',')]
    accept: Vec<Risk>,
}

/// The flags of `cutover` and `abort`.
#[derive(Debug, Args)]
pub struct Transfer {
    /// How long clients wait for the backlog. After that, new messages can overtake old ones. Default: the last value, or 60.
    #[arg(long, value_name = "SECONDS")]
    max_pause: Option<u32>,
    /// Return as soon as the step has begun.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    node: Node,
}

/// The flags that all subcommands share.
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
            Self::Plan(begin) => begin.plan(),
            Self::Prepare(begin) => begin.prepare(),
            Self::Cutover { risks, transfer } => {
                let status = transfer.node.status()?;
                let earlier = status.accepted.iter().filter_map(|it| it.parse().ok());
                transfer.run(StepRequest {
                    accept: Some(earlier.chain(risks.accept.iter().copied()).collect()),
                    ..StepRequest::new(Step::Cutover)
                })
            }
            Self::Abort(transfer) => transfer.run(StepRequest::new(Step::Abort)),
            Self::Finish { force, node } => {
                let request = StepRequest {
                    force: *force,
                    ..StepRequest::new(Step::Finish)
                };
                node.print(node.request::<Option<Status>>(&request)?.as_ref())
            }
            Self::Status(node) => node.print_and_check(&node.status()?),
            Self::SetSource { source, node } => {
                let path = format!("{PATH}/source");
                let settings = source.settings(&[])?;
                let status =
                    node.send("cannot update the source", Method::PUT, &path, &settings)?;
                node.print(Some(&status))
            }
        }
    }
}

impl Begin {
    fn plan(&self) -> Result<()> {
        let settings = self.source.settings(&self.vhosts)?;
        let path = format!("{PATH}/plan");
        let failure = "cannot plan the migration";
        let plan: Plan = self.node.send(failure, Method::POST, &path, &settings)?;
        let accepted = self.risks.accept.iter().map(Risk::to_string).collect();
        let text = match self.node.output.format() {
            Format::Json => format!("{:#}\n", json!(plan)),
            Format::Text => plan_text(&plan, &accepted),
        };
        stdout::print(text.as_bytes())?;
        let failure = "the migration cannot begin";
        if !plan.blockers.is_empty() {
            let hint = "fix them, then plan again";
            return Err(CommandError::new(failure, 1, "the plan has blockers", hint).into());
        }
        let mut open: Vec<_> = plan.risks.iter().map(|it| it.name.as_str()).collect();
        open.dedup();
        open.retain(|name| !accepted.contains(*name));
        if !open.is_empty() {
            let hint = format!("remove the risks, or add --accept {}", open.join(","));
            return Err(
                CommandError::new(failure, 1, "the migration could lose messages", &hint).into(),
            );
        }
        Ok(())
    }

    fn prepare(&self) -> Result<()> {
        let status = self.node.request(&StepRequest {
            source: Some(self.source.settings(&self.vhosts)?),
            accept: Some(self.risks.accept.iter().copied().collect()),
            ..StepRequest::new(Step::Prepare)
        })?;
        self.node.print(Some(&status))
    }
}

impl Source {
    fn settings(&self, vhosts: &[String]) -> Result<SourceSettings> {
        let password = match &self.source_password_file {
            Some(file) => read_text(file, "only the password")?,
            None => "guest".to_owned(),
        };
        let ca_certificates = match &self.source_ca {
            Some(file) => Some(read_text(file, "certificates in PEM")?),
            None => None,
        };
        Ok(SourceSettings {
            management_uri: self.source.clone(),
            amqp_uri: self.amqp_uri.clone(),
            username: self.source_user.clone(),
            password,
            ca_certificates,
            vhosts: vhosts.iter().cloned().collect(),
            message_queue: None,
        })
    }
}

fn read_text(file: &Path, content: &str) -> Result<String> {
    let bytes = error::read("cannot connect to the source", file, content)?;
    Ok(String::from_utf8_lossy(&bytes)
        .trim_end_matches(['\n', '\r'])
        .to_owned())
}

impl Transfer {
    /// Requests a step, and reports its progress until it is complete or stalls.
    fn run(&self, request: StepRequest) -> Result<()> {
        let step = request.step;
        let mut status: Status = self.node.request(&StepRequest {
            max_pause_seconds: self.max_pause,
            ..request
        })?;
        if self.no_wait {
            return self.node.print(Some(&status));
        }
        let mut shown = String::new();
        let mut active_at = Instant::now();
        let progress = Progress::start("transferring");
        while !status.complete && active_at.elapsed() < PATIENCE {
            progress.set_remaining(status.queues.iter().filter_map(|it| it.messages).sum());
            let line = status
                .failure()
                .unwrap_or_else(|| phase_text(&status).to_owned());
            if line != shown {
                progress.print_line(&escape_control_characters(&line));
                shown = line;
            }
            let is_moving = status.problem.is_none()
                && status
                    .queues
                    .iter()
                    .any(|it| it.state == QueueState::Moving);
            if is_moving || status.serving == Serving::Neither {
                active_at = Instant::now();
            }
            sleep(INTERVAL);
            let hint = format!("the broker continues the {step}; {SEE_STATUS}");
            status = self.node.status().map_err(|error| error.with_hint(&hint))?;
            let current = status.phase.step();
            if current != step && current != Step::Finish {
                let failure = format!("the {step} is not complete");
                let reason = format!("someone else requested the step {current} in the meantime");
                return Err(CommandError::new(&failure, 1, reason, SEE_STATUS).into());
            }
        }
        drop(progress);
        self.node.print_and_check(&status)
    }
}

impl Node {
    fn request<T: DeserializeOwned>(&self, request: &StepRequest) -> Result<T, CommandError> {
        let failure = match request.step {
            Step::Cutover => "cannot cut over".to_owned(),
            step => format!("cannot {step} the migration"),
        };
        self.send(&failure, Method::PUT, PATH, request)
    }

    fn send<T: DeserializeOwned>(
        &self,
        failure: &str,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T, CommandError> {
        self.call(&Call {
            method,
            body: json!(body).to_string().into(),
            ..Call::get(failure, path, ADMINISTRATOR)
        })
    }

    fn call<T: DeserializeOwned>(&self, call: &Call<'_>) -> Result<T, CommandError> {
        let response = self.client.call_accepting(call, StatusCode::BAD_REQUEST)?;
        let body = response_json(&response);
        if response.status() == StatusCode::BAD_REQUEST {
            let reason = body["reason"].as_str().unwrap_or_default();
            let hint = if reason.contains("is not accepted") {
                "to go ahead despite a risk, add --accept with its name"
            } else {
                "see `warren migration --help`"
            };
            return Err(call.error(1, reason, hint));
        }
        serde_json::from_value(body).map_err(|error| {
            let reason = format!("the broker's response is in an unknown format: {error}");
            call.error(1, reason, "use the same version of warren as the broker")
        })
    }

    fn status(&self) -> Result<Status, CommandError> {
        let call = Call::get("cannot read the migration's status", PATH, "monitoring");
        let hint = "start one with `warren migration prepare`";
        self.call::<Option<Status>>(&call)?
            .ok_or_else(|| call.error(1, "there is no migration", hint))
    }

    /// `None`: the migration has been deleted.
    fn print(&self, status: Option<&Status>) -> Result<()> {
        let text = match (self.output.format(), status) {
            (Format::Json, _) => format!("{:#}\n", json!(status)),
            (Format::Text, Some(status)) => status_text(status),
            (Format::Text, None) => "Deleted the copy and ended the migration.\n".to_owned(),
        };
        Ok(stdout::print(text.as_bytes())?)
    }

    fn print_and_check(&self, status: &Status) -> Result<()> {
        self.print(Some(status))?;
        if let Some(loss) = status.losses.first() {
            let hint = "restore or resend them. `warren migration finish` accepts the loss";
            return Err(CommandError::new("messages were lost", 1, loss, hint).into());
        }
        if status.complete {
            return Ok(());
        }
        let failure = format!("the step {} is not complete", status.phase.step());
        let reason = status.failure();
        let reason = reason
            .as_deref()
            .unwrap_or("some messages have not been moved or verified yet");
        let hint = format!("the broker will keep retrying; {SEE_STATUS}");
        Err(CommandError::new(&failure, 1, reason, &hint).into())
    }
}

fn plan_text(plan: &Plan, accepted: &BTreeSet<String>) -> String {
    let columns = [
        "name",
        "exchanges",
        "queues",
        "bindings",
        "policies",
        "messages",
        "connections",
    ];
    let mut text = format!(
        "Virtual hosts of {}:\n{}\n",
        plan.product,
        table_of(&columns, &plan.vhosts)
    );
    if plan.users.is_empty() {
        text += "No users to copy.\n";
    } else {
        text += "Users to copy:\n";
        text += &table_of(&["name", "tags"], &plan.users);
    }
    text += &format!("\nEstimated transfer time: {} s\n", plan.seconds);
    text += &section("Warnings", &plan.warnings);
    text += &section("Risks", &risk_lines(&plan.risks, accepted));
    text + &section("Blockers", &plan.blockers)
}

fn risk_lines(risks: &[RiskFinding], accepted: &BTreeSet<String>) -> Vec<String> {
    let line = |RiskFinding { name, description }: &RiskFinding| {
        let mark = if accepted.contains(name) {
            " (accepted)"
        } else {
            ""
        };
        format!("{name}{mark}: {description}")
    };
    risks.iter().map(line).collect()
}

fn status_text(status: &Status) -> String {
    let vhosts: Vec<_> = status.vhosts.iter().map(String::as_str).collect();
    let mut text = format!(
        "Source: {}\nVirtual hosts: {}\nPhase: {}. {}\n",
        status.source,
        vhosts.join(", "),
        status.phase,
        phase_text(status),
    );
    if status.phase == Phase::Prepared {
        text += &section("Risks", &risk_lines(&status.risks, &status.accepted));
    } else {
        let mut queues = status.queues.clone();
        queues.retain(|queue| queue.messages != Some(0) || queue.reason.is_some());
        if !queues.is_empty() {
            text += "\n";
            text += &table_of(&["vhost", "name", "state", "messages", "reason"], &queues);
        }
    }
    text + &section("Warnings", &status.warnings) + &section("Losses", &status.losses)
}

fn phase_text(status: &Status) -> &'static str {
    match status.phase {
        Phase::Prepared => {
            "The source serves the clients, and this broker mirrors its definitions."
        }
        Phase::Closing => "Disconnecting clients from the source. Point them at this broker.",
        Phase::Moving => "Clients wait while the backlog moves.",
        Phase::Draining => "This broker serves the clients while the rest of the backlog moves.",
        Phase::Drained if status.complete => {
            "This broker serves the clients, and the source is empty."
        }
        Phase::Drained => {
            "This broker serves the clients, and is checking the source for remaining messages."
        }
        Phase::Finished => "This broker serves the clients, and no longer uses the source.",
        Phase::Returning => "Clients wait while messages go back. Point them at the source.",
        Phase::Reopening if status.serving == Serving::Source => {
            "The source serves the clients while any remaining messages go back."
        }
        Phase::Reopening => "Reopening the source.",
        Phase::Aborted => {
            "The source serves the clients. Run `finish` to delete the copy, or `prepare` to try again."
        }
    }
}

fn table_of(columns: &[&str], rows: &[impl Serialize]) -> String {
    let rows: Vec<_> = rows.iter().map(|row| json!(row)).collect();
    let columns: Vec<_> = columns.iter().map(|name| Column::new(name)).collect();
    table(&columns, &rows)
}

fn section(title: &str, items: &[String]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let lines: String = items.iter().map(|item| format!("- {item}\n")).collect();
    format!("\n{title}:\n{lines}")
}
