//! `warren backup`: list, verify and restore a backup. `warren_cli` has the subcommands that talk to a running node.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use warren_backup::Location;
use warren_cli::commands::backup::{ERRORS, RemoteBackupCommand, print};
use warren_cli::error::{CommandError, with_causes};
use warren_cli::output::OutputFlags;
use warren_cli::progress::Progress;
use warren_config::parse_time;

pub(super) const EXAMPLES: &str = "\
To turn on backups, set backup.destination. See docs/guides/backups.md.

Examples:
  warren backup status
  warren backup restore-queue orders --time 2026-12-23T09:00:00Z
  warren backup list s3://backups/orders
  warren backup verify s3://backups/orders
  warren backup restore s3://backups/orders --time 2026-12-23T09:00:00Z --data-dir /var/lib/warren";

#[derive(Debug, Subcommand)]
pub(super) enum BackupCommand {
    #[command(flatten)]
    Remote(Box<RemoteBackupCommand>),
    /// Show the earliest and latest recovery points, and any gaps between them. Downloads no messages.
    List(Source),
    /// Download a backup or one recovery point, verify its checksums, and count its queues and messages. Needs no disk space.
    Verify(Moment),
    /// Restore a recovery point into an empty data directory, from which a new cluster can start.
    Restore {
        #[command(flatten)]
        moment: Moment,
        /// The empty data directory.
        #[arg(long, value_name = "DIRECTORY")]
        data_dir: PathBuf,
        /// Skip corrupt objects, and list what is lost.
        #[arg(long)]
        accept_loss: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct Source {
    /// Location of the backup: s3://bucket/path, gs://bucket/path, az://container/path or file:///path.
    url: String,
    /// Directory with one file per object store setting, such as AWS_ACCESS_KEY_ID. Default: environment variables.
    #[arg(long, value_name = "DIRECTORY")]
    credentials: Option<PathBuf>,
    #[command(flatten)]
    output: OutputFlags,
}

#[derive(Debug, Args)]
pub(super) struct Moment {
    #[command(flatten)]
    source: Source,
    /// The point in time, such as 2026-12-23T09:00:00Z. Default: the latest recovery point.
    #[arg(long, value_parser = parse_time)]
    time: Option<u64>,
}

impl BackupCommand {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Remote(command) => command.run(),
            Self::List(source) => source.run("listed", warren_backup::list(&source.location())),
            Self::Verify(Moment { source, time }) => {
                source.run("verified", warren_backup::verify(&source.location(), *time))
            }
            Self::Restore {
                moment,
                data_dir,
                accept_loss,
            } => {
                let location = moment.source.location();
                let restore =
                    warren_backup::restore(&location, moment.time, *accept_loss, data_dir);
                moment.source.run("restored", restore)
            }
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
        let progress = Progress::start("reading the backup");
        let result = runtime.block_on(work).map_err(|error| {
            let what = format!("the backup could not be {verb}");
            CommandError::new(&what, 1, with_causes(&error), ERRORS)
        })?;
        drop(progress);
        print(&self.output, &json!(result))
    }
}
