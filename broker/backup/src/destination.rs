//! Keeps a new broker from serving clients beside a backup that has the messages of a lost one.

use std::time::Duration;

use anyhow::Context;
use tokio::time::{sleep, timeout};
use warren_config::{BackupConfig, IfExists, RestoreConfig};
use warren_platform::wall_clock::rfc3339;

use crate::bucket::Bucket;
use crate::catalog::{last_intact, last_number};
use crate::heartbeat::{WriterWatch, Written};
use crate::location::Location;
use crate::manifest::Manifest;
use crate::status::{catch_panic, reason};

/// Time between two looks at the destination, unless the interval of the backup is shorter.
const POLL_SECONDS: u64 = 5;

/// Maximum time for a look at the store of a region that may be lost.
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// The destination of a broker whose data directory is empty.
#[derive(Clone)]
pub(crate) struct Destination {
    config: BackupConfig,
    /// The section `[restore]`. This backup must not replace the moment that it asks for.
    restore: Option<RestoreConfig>,
    /// True if the node would create a cluster, whose other nodes may still run.
    has_peers: bool,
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
    pub(crate) fn new(
        config: &BackupConfig,
        restore: Option<&RestoreConfig>,
        has_peers: bool,
    ) -> Self {
        Self {
            config: config.clone(),
            restore: restore.cloned(),
            has_peers,
            watch: WriterWatch::default(),
        }
    }

    /// Returns the section `[restore]`.
    pub(crate) fn restore(&self) -> Option<&RestoreConfig> {
        self.restore.as_ref()
    }

    /// Looks at the destination once.
    pub(crate) async fn examine(&mut self) -> Finding {
        match catch_panic(self.try_examine()).await {
            Ok(finding) => finding,
            Err(error) => {
                self.watch = WriterWatch::default();
                Finding::Blocked(format!(
                    "this new broker serves no clients until it knows whether {} has a backup to restore: {}",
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
            if Written::read(&bucket).await?.is_none() {
                return Ok(Finding::Empty);
            }
            return Ok(self.blocked(
                "Its manifests are missing. Recover them, or choose an empty destination",
            ));
        };
        let last = last_intact(&bucket, number).await?;
        let fix = if last.demotion.is_some() {
            "Its writer was demoted, so a standby may have the messages now. Choose an empty destination, and make this \
             broker a standby or restore the backup. A new standby needs the current broker's backup as its source"
                .to_owned()
        } else if self.prefers_source(&last).await {
            format!(
                "It ends at {}. To restore it, remove the settings of the restore or standby. To restore the configured \
                 source instead, choose an empty destination",
                rfc3339(last.end.time)
            )
        } else if self.config.if_exists == IfExists::Wait {
            "To restore it, set backup.if_exists = \"restore\" (spec.backup.ifExists: Restore). To begin without its \
             messages, choose an empty destination"
                .to_owned()
        } else if self.is_writer_unresponsive(&bucket).await? {
            return Ok(Finding::Abandoned);
        } else {
            let seconds = self.watch.timeout().as_secs();
            format!("The broker restores it after its writer has been silent for {seconds} s")
        };
        Ok(self.blocked(&fix))
    }

    /// Returns whether the section `[restore]` asks for other messages than those of the `last` manifest of the destination.
    async fn prefers_source(&self, last: &Manifest) -> bool {
        let Some(restore) = &self.restore else {
            return false;
        };
        if !restore.standby {
            return restore.time.is_some() || restore.source != self.config.destination;
        }
        // The settings of a promotion often stay for long. The broker's own backup is then newer than its source.
        let source = last_manifest(&Location::of_restore(restore))
            .await
            .unwrap_or_default();
        source.is_some_and(|source| source.end.time > last.end.time)
    }

    async fn is_writer_unresponsive(&mut self, bucket: &Bucket) -> anyhow::Result<bool> {
        bucket
            .check_writes()
            .await
            .context("the store refuses writes, so a running writer would be silent, too")?;
        self.watch.is_unresponsive(bucket).await
    }

    fn blocked(&self, fix: &str) -> Finding {
        let peers = if self.has_peers {
            ". Without Kubernetes, if the other nodes still have their data, remove cluster.bootstrap instead, so that this node joins them"
        } else {
            ""
        };
        Finding::Blocked(format!(
            "this new broker serves no clients, because {} has a backup. {fix}{peers}",
            self.config.destination
        ))
    }
}

/// Returns the last manifest of a backup, or `None` if it has none. Fails unless the store responds soon.
pub(crate) async fn last_manifest(location: &Location) -> anyhow::Result<Option<Manifest>> {
    let read = async {
        let bucket = Bucket::open(location)?;
        match last_number(&bucket).await? {
            Some(number) => last_intact(&bucket, number).await.map(Some),
            None => Ok(None),
        }
    };
    timeout(LOOK_TIMEOUT, catch_panic(read))
        .await
        .context("the store does not respond")?
}
