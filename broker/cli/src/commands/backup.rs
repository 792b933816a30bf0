//! `warren backup`: the subcommands that talk to a running node.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};
use warren_contract::backup::{
    BackupOverview, BackupState, BackupStatus, DEMOTION_PATH, FULL_BACKUP_PATH,
    FullBackupRequested, PATH,
};
use warren_contract::names::SHOVELS_STOPPED;
use warren_contract::problems::{self, Problem};
use warren_contract::queue_restore::{PATH as QUEUE_RESTORE, Report, Selection, State};

use crate::error::{CommandError, NOT_FOUND, TIMEOUT};
use crate::management_client::{ADMINISTRATOR, Call, MANAGEMENT, ManagementClient};
use crate::output::{Format, OutputFlags, bytes, escape_control_characters};
use crate::progress::Progress;
use crate::table::{Column, table};
use crate::{stderr, stdout};

/// How often to poll an operation that runs in the node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long to keep polling a node that has become unresponsive during a restore.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(120);

/// The subcommands of `warren backup` that only need the management API.
#[derive(Debug, Subcommand)]
pub enum RemoteBackupCommand {
    /// Show the state of a running node's backup. Exits with 1 if the backup is failing.
    Status {
        /// The output format.
        #[command(flatten)]
        output: OutputFlags,
        /// The node to ask.
        #[command(flatten)]
        client: ManagementClient,
    },
    /// Restore one queue's messages into a running broker, recreating the queue if it was deleted.
    RestoreQueue {
        /// Name of the queue.
        queue: String,
        /// Virtual host of the queue.
        #[arg(long, value_name = "NAME", default_value = "/")]
        vhost: String,
        /// What to restore, and how.
        #[command(flatten)]
        restore: QueueRestore,
    },
    /// Restore all queues of a virtual host into a running broker, recreating it if it was deleted.
    RestoreVhost {
        /// Name of the virtual host.
        vhost: String,
        /// What to restore, and how.
        #[command(flatten)]
        restore: QueueRestore,
    },
    /// Take a new full backup and wait for it. Later recovery points won't depend on any earlier object.
    FullBackup(ManagementClient),
    /// Start the shovels and migration of a restored broker. Do this once the original broker has stopped for good.
    StartShovels(ManagementClient),
    /// Begin a switchover: refuse all clients, complete the backup, and print the token that promotes the standby.
    Demote(Demote),
}

impl RemoteBackupCommand {
    /// Runs the command and prints its result.
    ///
    /// # Errors
    /// If the command fails. Downcast to [`CommandError`] for the exit code.
    pub fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Status { output, client } => status(output, client),
            Self::RestoreQueue {
                queue,
                vhost,
                restore,
            } => restore.run(vhost, Some(queue)),
            Self::RestoreVhost { vhost, restore } => restore.run(vhost, None),
            Self::FullBackup(client) => full_backup(client),
            Self::StartShovels(client) => start_shovels(client),
            Self::Demote(demote) => demote.run(),
        }
    }
}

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
    fn run(&self, vhost: &str, queue: Option<&str>) -> anyhow::Result<()> {
        let purpose = "the restore failed";
        let body = json!(Selection {
            vhost: vhost.to_owned(),
            queue: queue.map(str::to_owned),
            time: self.time.clone(),
            append: self.append,
            skip: self.skip,
            total: self.total,
            renew_ttl: self.renew_ttl,
            accept_loss: self.accept_loss,
        });
        let mut report: Report = self.client.fetch(&Call {
            tags: ADMINISTRATOR,
            ..Call::post(purpose, QUEUE_RESTORE, &body)
        })?;
        let mut answered = Instant::now();
        let progress = Progress::start("restoring");
        while report.state == State::Running {
            if let Some(total) = report.total {
                progress.set(report.handled, total);
            }
            sleep(POLL_INTERVAL);
            let answer =
                self.client
                    .fetch::<Report>(&Call::get(purpose, QUEUE_RESTORE, ADMINISTRATOR));
            match answer {
                Ok(next) if next.id == report.id => {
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
                    report.state = State::Failed;
                    report.reason = Some("the broker restarted or its leader changed. To try again, you may need --append".to_owned());
                }
            }
        }
        drop(progress);
        self.print(&report)?;
        if let Some(reason) = &report.reason {
            let handled = report.handled;
            let hint = match report.total {
                Some(total) if handled != self.skip && handled != total => format!(
                    "to resume, run the command again with --skip {handled} --total {total}, unless the restored messages have been deleted since"
                ),
                _ => ERRORS.to_owned(),
            };
            return Err(CommandError::new(purpose, 1, reason, &hint).into());
        }
        let queues = &report.queues;
        if queues.is_empty() {
            stderr::print_line(
                "no messages were restored, because there were none in the backup at that time. Try an earlier time, and note that a single broker does not back up transient messages",
            );
        }
        if !self.accept_loss && queues.iter().any(|queue| queue.corrupt != 0) {
            let reason = "some messages were already corrupt when they were uploaded";
            let hint = "all other messages were restored, so don't run the command again";
            return Err(CommandError::new("the restore is incomplete", 1, reason, hint).into());
        }
        Ok(())
    }

    fn print(&self, report: &Report) -> anyhow::Result<()> {
        let mut fields = json!({"time": report.time, "queues": report.queues, "lost": report.lost, "omitted_bindings": report.omitted_bindings});
        if self.output.format() == Format::Text
            && let Value::Array(queues) = fields["queues"].take()
            && !queues.is_empty()
        {
            let columns = [
                Column::named("queue", "name"),
                Column::new("restored"),
                Column::new("corrupt"),
            ];
            stdout::print(format!("{}\n", table(&columns, &queues)).as_bytes())?;
        }
        print(&self.output, &fields)
    }
}

/// Has a node upload its whole log again, and waits until that is done.
fn full_backup(client: &ManagementClient) -> anyhow::Result<()> {
    let purpose = "the full backup failed";
    let requested: FullBackupRequested = client.fetch(&Call {
        tags: ADMINISTRATOR,
        ..Call::post(purpose, FULL_BACKUP_PATH, &json!({}))
    })?;
    let requested = Some(requested.time);
    let _progress = Progress::start("uploading");
    loop {
        sleep(POLL_INTERVAL);
        let backup = overview(client, purpose)?.backup.unwrap_or_default();
        // These times have one format, so their order is that of their texts.
        if backup.last_full_backup >= requested {
            return Ok(check_records(&backup, purpose)?);
        }
        if matches!(backup.state, BackupState::Failing | BackupState::Refused) {
            let reason = backup.last_failure_reason.as_deref().unwrap_or_default();
            return Err(
                CommandError::new(purpose, 1, reason, "the node will retry automatically").into(),
            );
        }
        if backup.full_backup_requested < requested {
            let reason = "the broker restarted or its leader changed";
            return Err(CommandError::new(purpose, 1, reason, "try again").into());
        }
    }
}

fn overview(client: &ManagementClient, purpose: &str) -> Result<BackupOverview, CommandError> {
    client.fetch(&Call::get(purpose, PATH, MANAGEMENT))
}

/// Fails if the latest recovery point cannot be restored without losing data.
fn check_records(backup: &BackupStatus, purpose: &str) -> Result<(), CommandError> {
    if backup.corrupt_records {
        let reason = "the backup has corrupt records from the node's disk";
        return Err(CommandError::new(purpose, 1, reason, ERRORS));
    }
    Ok(())
}

/// Prints the state of a node's backup.
fn status(output: &OutputFlags, client: &ManagementClient) -> anyhow::Result<()> {
    let purpose = "cannot read the backup status";
    let answer = overview(client, purpose)?;
    if answer.demoted {
        stderr::print_line(
            "the node is demoted and refuses clients; run `warren backup demote --end` to undo that",
        );
    }
    if let Some(reason) = answer.restore_problem {
        print(output, &json!(answer.backup))?;
        return Err(CommandError::unhealthy(reason, ERRORS).into());
    }
    let Some(backup) = answer.backup else {
        let hint = "set backup.destination, or spec.backup in the MessageQueue";
        return Err(
            CommandError::new(purpose, NOT_FOUND, "backups are not configured", hint).into(),
        );
    };
    print(output, &json!(backup))?;
    if matches!(backup.state, BackupState::Failing | BackupState::Refused) {
        let hint = "see last_failure_reason. The node will retry automatically";
        return Err(CommandError::unhealthy("backups are failing".to_owned(), hint).into());
    }
    if backup.state == BackupState::Corrupt {
        let hint = "the node is re-uploading its message log; check again once it has finished";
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
    match problem(client, &kinds)?.or(backup.corruption) {
        Some(reason) => Err(CommandError::unhealthy(reason, ERRORS).into()),
        None if backup.state == BackupState::Starting => {
            let reason = "the node has not completed a backup upload since it started".to_owned();
            Err(CommandError::unhealthy(reason, "try again").into())
        }
        None if backup.last_checked.is_none() => {
            let reason = "the node has not verified the backup since it started".to_owned();
            Err(CommandError::unhealthy(reason, "try again").into())
        }
        None => Ok(()),
    }
}

/// The default hint for backup errors.
pub const ERRORS: &str = "docs/troubleshooting/backups.md explains how to fix each error";

/// The health issue raised when the latest recovery point may be corrupt.
const UNVERIFIED: &str = "backup_unverified";

/// Returns the message of the node's first health issue of one of these kinds.
fn problem(client: &ManagementClient, kinds: &[&str]) -> Result<Option<String>, CommandError> {
    let call = Call::get("cannot read health issues", problems::PATH, MANAGEMENT);
    let problems: Vec<Problem> = client.fetch(&call)?;
    let found = problems
        .into_iter()
        .find(|problem| kinds.contains(&problem.kind.as_str()));
    Ok(found.map(|problem| problem.message))
}

/// Starts the shovels and the migration of a restored node.
fn start_shovels(client: &ManagementClient) -> anyhow::Result<()> {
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
    fn run(&self) -> anyhow::Result<()> {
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
            ..Call::get(purpose, DEMOTION_PATH, ADMINISTRATOR)
        })?;
        if self.end {
            return Ok(());
        }
        let deadline = Instant::now() + Duration::from_secs(self.seconds);
        while Instant::now() < deadline {
            // Ignore errors: the node restarts as part of the demotion.
            let Ok(answer) = overview(&self.client, purpose) else {
                sleep(POLL_INTERVAL);
                continue;
            };
            if !answer.demoted {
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
            let backup = answer.backup.unwrap_or_default();
            if let Some(reason) = &backup.demotion_failure {
                let failure = "the node is demoted, but a switchover would lose messages";
                return Err(CommandError::new(failure, 1, reason, ERRORS).into());
            }
            if let Some(token) = &backup.demotion_token {
                check_records(
                    &backup,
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
        let backup = &overview(&self.client, purpose)?.backup.unwrap_or_default();
        if matches!(backup.state, BackupState::Failing | BackupState::Refused) {
            let reason = backup.last_failure_reason.as_deref().unwrap_or_default();
            return Err(CommandError::new(purpose, 1, reason, ERRORS));
        }
        check_records(backup, purpose)?;
        if let Some(corruption) = &backup.corruption {
            stderr::print_line(&format!(
                "warning: {}",
                escape_control_characters(corruption)
            ));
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
