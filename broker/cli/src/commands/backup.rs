//! `warren backup`: the subcommands that talk to a running node.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Args;
use hyper::Method;
use serde_json::{Value, json};
use warren_contract::names::SHOVELS_STOPPED;

use crate::error::{CommandError, NOT_FOUND, TIMEOUT};
use crate::management_client::{
    ADMINISTRATOR, Call, MANAGEMENT, ManagementClient, json as response_json,
};
use crate::output::{Format, OutputFlags, bytes, escape_control_characters};
use crate::{stderr, stdout};

const PATH: &str = "/api/warren/backup";
const DEMOTION: &str = "/api/warren/backup/demotion";
const FULL_BACKUP: &str = "/api/warren/backup/full-backup";
const QUEUE_RESTORE: &str = "/api/warren/backup/queue-restore";

/// How often to poll an operation that runs in the node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to keep polling a node that has become unresponsive during a restore.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// The flags of `backup demote`.
#[derive(Debug, Args)]
pub struct Demote {
    /// End the demotion and serve clients again. Only do this if no standby has taken over.
    #[arg(long)]
    end: bool,
    /// Seconds to wait for the demotion token.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    #[command(flatten)]
    client: ManagementClient,
}

/// The flags of `backup restore-queue` and `backup restore-vhost`.
#[derive(Debug, Args)]
pub struct QueueRestore {
    /// Point in time to restore to, such as 2026-12-23T09:00:00Z. The audit log shows when a queue was purged or deleted.
    #[arg(long)]
    time: String,
    /// Restore into queues that are not empty. Messages that are still in a queue will be duplicated.
    #[arg(long)]
    append: bool,
    /// Skip this many messages, to resume an interrupted restore. Implies --append.
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    skip: u64,
    /// Fail unless the recovery point has this many messages. Guards --skip against the backup being corrupted or repaired in between.
    #[arg(long, value_name = "COUNT")]
    total: Option<u64>,
    /// Reset each message's TTL, instead of keeping the time it had left.
    #[arg(long)]
    renew_ttl: bool,
    /// Skip corrupt backup objects, and list what was lost. Also restore queues that have lost their dead-letter
    /// route, restore expired messages, and let full streams drop their oldest messages.
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    output: OutputFlags,
    #[command(flatten)]
    client: ManagementClient,
}

impl QueueRestore {
    /// Restores a queue, or all queues of a virtual host, and prints the message counts.
    pub fn run(&self, vhost: &str, queue: Option<&str>) -> anyhow::Result<()> {
        let purpose = "the restore failed";
        let body = json!({
            "vhost": vhost,
            "queue": queue,
            "time": self.time,
            "append": self.append,
            "skip": self.skip,
            "total": self.total,
            "renew_ttl": self.renew_ttl,
            "accept_loss": self.accept_loss,
        });
        let mut report = response_json(&self.client.call(&Call {
            tags: ADMINISTRATOR,
            ..Call::post(purpose, QUEUE_RESTORE, &body)
        })?);
        let mut answered = Instant::now();
        while report["state"] == "running" {
            sleep(POLL_INTERVAL);
            let answer = self
                .client
                .call(&Call::get(purpose, QUEUE_RESTORE, ADMINISTRATOR));
            match answer.map(|response| response_json(&response)) {
                Ok(next) if next["id"] == report["id"] => {
                    report = next;
                    answered = Instant::now();
                }
                Err(error) if error.code != NOT_FOUND => {
                    if answered.elapsed() > UNRESPONSIVE_TIMEOUT {
                        let hint = format!(
                            "it may still be running; GET {QUEUE_RESTORE} shows its progress"
                        );
                        return Err(CommandError::new(
                            "the result of the restore is unknown",
                            TIMEOUT,
                            error,
                            &hint,
                        )
                        .into());
                    }
                }
                _ => {
                    report["state"] = "failed".into();
                    report["reason"] = "the broker has restarted or changed leader. To try again, you may need --append".into();
                }
            }
        }
        self.print(&report)?;
        if let Some(reason) = report["reason"].as_str() {
            let hint = match report["handled"].as_u64().unwrap_or_default() {
                handled if handled == self.skip || report["total"] == handled => ERRORS.to_owned(),
                handled => format!(
                    "to resume, run the command again with --skip {handled} --total {}, unless the restored messages have been deleted since",
                    report["total"]
                ),
            };
            return Err(CommandError::new(purpose, 1, reason, &hint).into());
        }
        let queues = report["queues"].as_array().map_or(&[][..], Vec::as_slice);
        if queues.is_empty() {
            stderr::print_line(
                "no messages were restored. Note that a single broker does not back up transient messages",
            );
        }
        if !self.accept_loss && queues.iter().any(|queue| queue["damaged"] != 0) {
            let reason = "some messages were already corrupt when they were uploaded";
            let hint = "all other messages were restored, so don't run the command again";
            return Err(CommandError::new("the restore is incomplete", 1, reason, hint).into());
        }
        Ok(())
    }

    fn print(&self, report: &Value) -> anyhow::Result<()> {
        let fields = json!({"time": report["time"], "queues": report["queues"], "lost": report["lost"], "omitted_bindings": report["omitted_bindings"]});
        print(&self.output, &fields)
    }
}

/// Has a node upload its whole log again, and waits until that is done.
pub fn full_backup(client: &ManagementClient) -> anyhow::Result<()> {
    let purpose = "the full backup has failed";
    let requested = response_json(&client.call(&Call {
        tags: ADMINISTRATOR,
        ..Call::post(purpose, FULL_BACKUP, &json!({}))
    })?);
    loop {
        sleep(POLL_INTERVAL);
        let mut answer = response_json(&client.call(&Call::get(purpose, PATH, MANAGEMENT))?);
        let backup = answer["backup"].take();
        // These times have one format, so their order is that of their texts.
        if backup["last_full_backup"].as_str() >= requested["time"].as_str() {
            return Ok(check_records(&backup, purpose)?);
        }
        if backup["state"] == "failing" || backup["state"] == "refused" {
            let reason = backup["last_failure_reason"].as_str().unwrap_or_default();
            return Err(
                CommandError::new(purpose, 1, reason, "the node will retry automatically").into(),
            );
        }
        if backup["full_backup_requested"].as_str() < requested["time"].as_str() {
            let reason = "the broker has restarted or has another leader";
            return Err(CommandError::new(purpose, 1, reason, "try again").into());
        }
    }
}

/// Fails if the latest recovery point cannot be restored without losing data.
fn check_records(backup: &Value, purpose: &str) -> Result<(), CommandError> {
    if backup["corrupt_records"] == true {
        let reason = "the backup has corrupt records from the node's disk";
        return Err(CommandError::new(purpose, 1, reason, ERRORS));
    }
    Ok(())
}

/// Prints the state of a node's backup.
pub fn status(output: &OutputFlags, client: &ManagementClient) -> anyhow::Result<()> {
    let purpose = "cannot read the backup status";
    let answer = response_json(&client.call(&Call::get(purpose, PATH, MANAGEMENT))?);
    let backup = &answer["backup"];
    if answer["demoted"] == true {
        stderr::print_line(
            "the node is demoted and refuses clients; run `warren backup demote --end` to undo that",
        );
    }
    if let Some(reason) = answer["restore_problem"].as_str() {
        print(output, backup)?;
        return Err(CommandError::unhealthy(reason.to_owned(), ERRORS).into());
    }
    if backup.is_null() {
        let hint = "set backup.destination, or spec.backup in the MessageQueue";
        return Err(
            CommandError::new(purpose, NOT_FOUND, "backups are not configured", hint).into(),
        );
    }
    print(output, backup)?;
    if backup["state"] == "failing" || backup["state"] == "refused" {
        let hint = "see last_failure_reason. The node will retry automatically";
        return Err(CommandError::unhealthy("backups are failing".to_owned(), hint).into());
    }
    if backup["state"] == "corrupt" {
        let hint = "the node uploads its log again";
        return Err(CommandError::unhealthy(
            "the latest recovery point is corrupt".to_owned(),
            hint,
        )
        .into());
    }
    let kinds = [
        "backup_failed",
        UNVERIFIED,
        "backup_window_broken",
        "backup_differs",
    ];
    let damage = backup["corruption"].as_str().map(String::from);
    match problem(client, &kinds)?.or(damage) {
        Some(reason) => Err(CommandError::unhealthy(reason, ERRORS).into()),
        None if backup["state"] == "starting" => {
            let reason = "it has not completed an upload since it started".to_owned();
            Err(CommandError::unhealthy(reason, "try again").into())
        }
        None if backup["last_checked"].is_null() => {
            let reason = "it has not verified the backup since it started".to_owned();
            Err(CommandError::unhealthy(reason, "try again").into())
        }
        None => Ok(()),
    }
}

/// The default hint for backup errors.
pub const ERRORS: &str = "docs/backup.md explains how to fix each error";

/// The health issue raised when the latest recovery point may be corrupt.
const UNVERIFIED: &str = "backup_unverified";

/// Returns the message of the node's first health issue of one of these kinds.
fn problem(client: &ManagementClient, kinds: &[&str]) -> Result<Option<String>, CommandError> {
    let call = Call::get(
        "cannot read health issues",
        "/api/warren/problems",
        MANAGEMENT,
    );
    let problems = response_json(&client.call(&call)?);
    let found = problems
        .as_array()
        .into_iter()
        .flatten()
        .find(|problem| kinds.iter().any(|kind| problem["kind"] == *kind));
    Ok(found.and_then(|problem| problem["message"].as_str().map(String::from)))
}

/// Starts the shovels and the migration of a restored node.
pub fn start_shovels(client: &ManagementClient) -> anyhow::Result<()> {
    let path = format!("/api/global-parameters/{SHOVELS_STOPPED}");
    let call = Call {
        method: Method::DELETE,
        ..Call::get("cannot start the shovels", &path, ADMINISTRATOR)
    };
    match client.call(&call) {
        // They weren't stopped in the first place.
        Err(error) if error.code == NOT_FOUND => Ok(()),
        answer => Ok(answer.map(drop)?),
    }
}

impl Demote {
    /// Begins or ends the demotion.
    pub fn run(&self) -> anyhow::Result<()> {
        let purpose = "cannot change the demotion";
        if !self.end {
            self.check_backup(purpose)?;
        }
        self.client.call(&Call {
            method: if self.end {
                Method::DELETE
            } else {
                Method::PUT
            },
            ..Call::get(purpose, DEMOTION, ADMINISTRATOR)
        })?;
        if self.end {
            return Ok(());
        }
        let deadline = Instant::now() + Duration::from_secs(self.seconds);
        while Instant::now() < deadline {
            // Ignore errors: the node restarts as part of the demotion.
            let response = self.client.call(&Call::get(purpose, PATH, MANAGEMENT));
            let answer = response.as_ref().map(response_json).unwrap_or_default();
            if answer["demoted"] == false {
                let reason = "the demotion was cancelled, or the node's disk lost it along with other records";
                let hint = "run `warren backup status`";
                return Err(CommandError::new(
                    "the node is serving clients again",
                    1,
                    reason,
                    hint,
                )
                .into());
            }
            if let Some(reason) = answer["backup"]["demotion_failure"].as_str() {
                let failure = "the node is demoted, but a switchover would lose messages";
                return Err(CommandError::new(failure, 1, reason, ERRORS).into());
            }
            if let Some(token) = answer["backup"]["demotion_token"].as_str() {
                check_records(
                    &answer["backup"],
                    "the node is demoted, but a standby would refuse its token",
                )?;
                return Ok(stdout::print(format!("{token}\n").as_bytes())?);
            }
            sleep(POLL_INTERVAL);
        }
        let why = format!("the backup is still incomplete after {} s", self.seconds);
        let hint = "run `warren backup status`; to serve clients again, add --end";
        Err(CommandError::new("the node is demoted, but has no token", TIMEOUT, why, hint).into())
    }

    /// Checks that a standby could take over, before the node disconnects its clients.
    fn check_backup(&self, purpose: &str) -> Result<(), CommandError> {
        let answer = response_json(&self.client.call(&Call::get(purpose, PATH, MANAGEMENT))?);
        let backup = &answer["backup"];
        if backup["state"] == "refused" || backup["state"] == "failing" {
            let reason = backup["last_failure_reason"].as_str().unwrap_or_default();
            return Err(CommandError::new(purpose, 1, reason, ERRORS));
        }
        check_records(backup, purpose)?;
        if let Some(damage) = backup["corruption"].as_str() {
            stderr::print_line(&format!("warning: {}", escape_control_characters(damage)));
        }
        // The demotion restarts the node, which then loses the deleted files.
        match problem(&self.client, &[UNVERIFIED, "files_missing"])? {
            Some(reason) => Err(CommandError::new(purpose, 1, reason, ERRORS)),
            None => Ok(()),
        }
    }
}

/// Prints `fields` as JSON, or as text with one line per non-null field or list item.
pub fn print(output: &OutputFlags, fields: &Value) -> anyhow::Result<()> {
    if output.format() == Format::Json {
        return Ok(stdout::print(format!("{fields:#}\n").as_bytes())?);
    }
    let mut text = String::new();
    for (name, value) in fields.as_object().into_iter().flatten() {
        let values = match value {
            Value::Null => continue,
            Value::Array(items) => items.iter().map(show).collect(),
            _ if name == "bytes" => vec![bytes(value.as_u64().unwrap_or_default())],
            _ => vec![show(value)],
        };
        for value in values {
            text += &format!("{name:<20}{value}\n");
        }
    }
    Ok(stdout::print(text.as_bytes())?)
}

/// Formats a value on one line, with objects as `name: value` pairs.
fn show(value: &Value) -> String {
    match value {
        Value::String(text) => escape_control_characters(text),
        Value::Object(fields) => {
            let present = fields.iter().filter(|(_, value)| !value.is_null());
            let pairs: Vec<_> = present
                .map(|(name, value)| format!("{name}: {}", show(value)))
                .collect();
            pairs.join(", ")
        }
        _ => value.to_string(),
    }
}
