//! `warren-broker backup`: list, verify and restore a backup, and swap with a standby.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, Subcommand};
use hyper::Method;
use serde::Serialize;
use serde_json::{Value, json};
use warren_broker::backup::{self, Location, SHOVELS_STOPPED, parse_time};

use super::error::{CommandError, NOT_FOUND};
use super::management_client::{Call, MANAGEMENT, ManagementClient, json as response_json};
use super::output::{Format, OutputFlags, bytes, escape_control_characters};
use super::{stdout, with_causes};

pub(super) const EXAMPLES: &str = "\
A broker writes a backup if it has the setting backup.destination. docs/backup.md describes the credentials.

Examples:
  warren-broker backup status
  warren-broker backup list s3://backups/orders
  warren-broker backup verify s3://backups/orders
  warren-broker backup restore s3://backups/orders --time 2026-12-23T09:00:00Z --data-dir /var/lib/warren";

const PATH: &str = "/api/warren/backup";
const DEMOTION: &str = "/api/warren/backup/demotion";

/// The exit code after a timeout.
const TIMEOUT: u8 = 7;

#[derive(Debug, Subcommand)]
pub(super) enum Backup {
    /// Print the state of a running node's backup. Exits with 1 if it fails.
    Status {
        #[command(flatten)]
        output: OutputFlags,
        #[command(flatten)]
        client: ManagementClient,
    },
    /// Print the earliest and the latest moment that a backup can restore.
    List(Source),
    /// Download a moment, verify all checksums, and count its queues and messages. Needs no disk space.
    Verify(Moment),
    /// Fill an empty data directory with a moment. The broker that starts there is a new cluster.
    Restore {
        #[command(flatten)]
        moment: Moment,
        /// The empty data directory.
        #[arg(long, value_name = "DIRECTORY")]
        data_dir: PathBuf,
    },
    /// Start the shovels and the migration of a restored node. Do this when the original broker no longer runs.
    StartShovels(ManagementClient),
    /// Refuse all clients of a running node, complete its backup, and print the token with which a standby takes over.
    Demote(Demote),
}

#[derive(Debug, Args)]
pub(super) struct Source {
    /// The destination of the backup: s3://bucket/path, gs://bucket/path, az://container/path or file:///path.
    url: String,
    /// Directory with a file for each setting of the store, such as AWS_ACCESS_KEY_ID. Default: environment variables.
    #[arg(long, value_name = "DIRECTORY")]
    credentials: Option<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

#[derive(Debug, Args)]
pub(super) struct Moment {
    #[command(flatten)]
    source: Source,
    /// The moment, such as 2026-12-23T09:00:00Z. Default: the latest one.
    #[arg(long, value_parser = parse_time)]
    time: Option<u64>,
}

#[derive(Debug, Args)]
pub(super) struct Demote {
    /// Serve clients again. Do this only if no standby has taken over.
    #[arg(long)]
    end: bool,
    /// Seconds to wait for the token.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    #[command(flatten)]
    client: ManagementClient,
}

impl Backup {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Status { output, client } => status(output, client),
            Self::List(source) => source.run("listed", backup::list(&source.location())),
            Self::Verify(Moment { source, time }) => {
                source.run("verified", backup::verify(&source.location(), *time))
            }
            Self::Restore { moment, data_dir } => {
                let location = moment.source.location();
                let restore = backup::restore(&location, moment.time, data_dir);
                moment.source.run("restored", restore)
            }
            Self::StartShovels(client) => start_shovels(client),
            Self::Demote(demote) => demote.run(),
        }
    }
}

impl Source {
    fn location(&self) -> Location {
        Location {
            url: self.url.clone(),
            credentials: self.credentials.clone(),
        }
    }

    /// Runs `work` and prints its result. `verb` completes "the backup cannot be".
    fn run<T: Serialize>(
        &self,
        verb: &str,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Runtime::new().context("cannot start threads")?;
        let result = runtime.block_on(work).map_err(|error| {
            let what = format!("the backup cannot be {verb}");
            CommandError::new(&what, 1, with_causes(&error), ERRORS)
        })?;
        print(&self.output, &json!(result))
    }
}

fn status(output: &OutputFlags, client: &ManagementClient) -> anyhow::Result<()> {
    let purpose = "the state of the backup cannot be read";
    let answer = response_json(&client.call(&Call::get(purpose, PATH, MANAGEMENT))?);
    let backup = &answer["backup"];
    if answer["demoted"] == true {
        eprintln!(
            "the node is demoted and refuses clients; `warren-broker backup demote --end` ends that"
        );
    }
    if backup.is_null() {
        let hint = "set backup.destination, or spec.backup of the MessageQueue";
        return Err(CommandError::new(purpose, NOT_FOUND, "the node writes none", hint).into());
    }
    print(output, backup)?;
    if backup["state"] == "failing" || backup["state"] == "refused" {
        let hint = "see last_failure_reason; the node tries again";
        return Err(CommandError::unhealthy("its backup fails".to_owned(), hint).into());
    }
    match damage(client)? {
        Some(reason) => Err(CommandError::unhealthy(reason, ERRORS).into()),
        None => Ok(()),
    }
}

/// The hint for errors of a backup.
const ERRORS: &str = "docs/backup.md lists the errors with their remedies";

/// Returns the reason if the last verification by the node has failed.
fn damage(client: &ManagementClient) -> Result<Option<String>, CommandError> {
    let call = Call::get(
        "the problems cannot be read",
        "/api/warren/problems",
        MANAGEMENT,
    );
    let problems = response_json(&client.call(&call)?);
    let mut problems = problems.as_array().into_iter().flatten();
    let unverified = problems.find(|problem| problem["kind"] == "backup_unverified");
    Ok(unverified.and_then(|problem| problem["message"].as_str().map(String::from)))
}

fn start_shovels(client: &ManagementClient) -> anyhow::Result<()> {
    let path = format!("/api/global-parameters/{SHOVELS_STOPPED}");
    let call = Call {
        method: Method::DELETE,
        ..Call::get("the shovels cannot be started", &path, "administrator")
    };
    match client.call(&call) {
        // The shovels are not stopped.
        Err(error) if error.code == NOT_FOUND => Ok(()),
        answer => Ok(answer.map(drop)?),
    }
}

impl Demote {
    fn run(&self) -> anyhow::Result<()> {
        let purpose = "the demotion cannot be changed";
        if !self.end {
            self.check_backup(purpose)?;
        }
        self.client.call(&Call {
            method: if self.end {
                Method::DELETE
            } else {
                Method::PUT
            },
            ..Call::get(purpose, DEMOTION, "administrator")
        })?;
        if self.end {
            return Ok(());
        }
        let deadline = Instant::now() + Duration::from_secs(self.seconds);
        while Instant::now() < deadline {
            // The node starts again meanwhile.
            let answer = self.client.call(&Call::get(purpose, PATH, MANAGEMENT));
            let answer = answer.as_ref().map(response_json).unwrap_or_default();
            if let Some(token) = answer["backup"]["demotion_token"].as_str() {
                return Ok(stdout::print(format!("{token}\n").as_bytes())?);
            }
            sleep(Duration::from_millis(200));
        }
        let why = format!("its backup is not complete after {} s", self.seconds);
        let hint = "run `warren-broker backup status`; to serve clients again, add --end";
        Err(CommandError::new("the node is demoted, but has no token", TIMEOUT, why, hint).into())
    }

    /// Checks that a standby could take over, before the node disconnects its clients.
    fn check_backup(&self, purpose: &str) -> Result<(), CommandError> {
        let answer = response_json(&self.client.call(&Call::get(purpose, PATH, MANAGEMENT))?);
        let backup = &answer["backup"];
        let refusal = backup["last_failure_reason"].as_str();
        let refusal = refusal.filter(|_| backup["state"] == "refused");
        match refusal.map(String::from).or(damage(&self.client)?) {
            Some(reason) => Err(CommandError::new(purpose, 1, reason, ERRORS)),
            None => Ok(()),
        }
    }
}

/// Prints a JSON object, or a line for each of its fields with a value.
fn print(output: &OutputFlags, fields: &Value) -> anyhow::Result<()> {
    if output.format() == Format::Json {
        return Ok(stdout::print(format!("{fields:#}\n").as_bytes())?);
    }
    let mut text = String::new();
    for (name, value) in fields.as_object().into_iter().flatten() {
        let value = match value {
            Value::Null => continue,
            Value::String(value) => escape_control_characters(value),
            _ if name == "bytes" => bytes(value.as_u64().unwrap_or_default()),
            _ => value.to_string(),
        };
        text += &format!("{name:<20}{value}\n");
    }
    Ok(stdout::print(text.as_bytes())?)
}
