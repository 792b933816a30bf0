//! Keeps a new broker from serving clients beside a backup that has the messages of a lost one.

use std::time::Duration;

use tokio::time::sleep;
use warren_config::{BackupConfig, IfExists, RestoreConfig};

use crate::bucket::Bucket;
use crate::catalog::{last_intact, last_number};
use crate::heartbeat::WriterWatch;
use crate::location::Location;
use crate::status::{catch_panic, reason};

/// Time between two looks at the destination, unless the interval of the backup is shorter.
const POLL_SECONDS: u64 = 5;

/// The destination of a broker whose data directory is empty.
#[derive(Clone)]
pub(crate) struct Destination {
    config: BackupConfig,
    /// True if the section `[restore]` asks for a certain moment, which the latest one of this backup must not replace.
    has_other_moment: bool,
    watch: WriterWatch,
}

/// The state of a [`Destination`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// It has no backup.
    Empty,
    /// It has a backup whose writer is silent, and the broker may restore it.
    Abandoned,
    /// The broker waits, for this reason.
    Blocked(String),
}

impl Destination {
    pub(crate) fn new(config: &BackupConfig, restore: Option<&RestoreConfig>) -> Self {
        Self {
            config: config.clone(),
            has_other_moment: restore.is_some_and(|restore| restore.time.is_some()),
            watch: WriterWatch::default(),
        }
    }

    /// Looks at the destination once.
    pub(crate) async fn examine(&mut self) -> Finding {
        match catch_panic(self.try_examine()).await {
            Ok(finding) => finding,
            Err(error) => {
                self.watch = WriterWatch::default();
                Finding::Blocked(format!(
                    "this new broker serves no clients until it knows whether {} has a backup: {}",
                    self.config.destination,
                    reason(&error)
                ))
            }
        }
    }

    /// Returns when the destination is empty or abandoned. Calls `report` with each reason to wait.
    pub(crate) async fn wait(&mut self, report: impl Fn(String)) -> Finding {
        loop {
            match self.examine().await {
                Finding::Blocked(reason) => report(reason),
                finding => return finding,
            }
            sleep(Duration::from_secs(
                self.config.interval_seconds.min(POLL_SECONDS),
            ))
            .await;
        }
    }

    async fn try_examine(&mut self) -> anyhow::Result<Finding> {
        let location = Location::of_backup(&self.config);
        location.create()?;
        let bucket = Bucket::open(&location)?;
        let Some(number) = last_number(&bucket).await? else {
            return Ok(Finding::Empty);
        };
        let remedy = if last_intact(&bucket, number).await?.demotion.is_some() {
            "Its writer was demoted, so a standby may have the messages now. Choose an empty destination, and make this \
             broker a standby or restore the backup"
                .to_owned()
        } else if self.has_other_moment {
            "To get the moment in restore.time, choose an empty destination. To get the latest moment of this backup, \
             remove the settings of the restore"
                .to_owned()
        } else if self.config.if_exists == IfExists::Wait {
            "To restore it, set backup.if_exists = \"restore\" (spec.backup.ifExists: Restore). To begin without its \
             messages, choose an empty destination"
                .to_owned()
        } else if self.watch.is_silent(&bucket).await? {
            return Ok(Finding::Abandoned);
        } else {
            let seconds = self.watch.silence().as_secs();
            format!("The broker restores it after its writer has been silent for {seconds} s")
        };
        Ok(Finding::Blocked(format!(
            "this new broker serves no clients, because {} has a backup. {remedy}",
            self.config.destination
        )))
    }
}
