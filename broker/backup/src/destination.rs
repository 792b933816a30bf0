//! Stops a new, empty broker from serving clients while its backup destination holds the messages of a lost broker.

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

/// How often to check the destination, unless the backup interval is shorter.
const POLL_SECONDS: u64 = 5;

/// Timeout for reading from a store whose region may be down.
const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// The destination of a broker whose data directory is empty.
#[derive(Clone)]
pub(crate) struct Destination {
    config: BackupConfig,
    /// The `[restore]` section. The destination's backup must not be restored in place of the one that it asks for.
    restore: Option<RestoreConfig>,
    /// Whether this node would bootstrap a cluster whose other nodes may still be running.
    has_peers: bool,
    watch: WriterWatch,
}

/// The state of a [`Destination`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Finding {
    /// There is no backup.
    Empty,
    /// There is a backup whose writer is unresponsive, and the broker may restore it.
    Abandoned,
    /// The broker has to wait, for the given reason.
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

    /// Returns the `[restore]` section.
    pub(crate) fn restore(&self) -> Option<&RestoreConfig> {
        self.restore.as_ref()
    }

    /// Checks the destination once.
    pub(crate) async fn examine(&mut self) -> Finding {
        match catch_panic(self.try_examine()).await {
            Ok(finding) => finding,
            Err(error) => {
                self.watch = WriterWatch::default();
                Finding::Blocked(format!(
                    "this new broker won't serve clients until it knows whether {} has a backup to restore: {}",
                    self.config.destination,
                    reason(&error)
                ))
            }
        }
    }

    /// Waits until the destination is empty or abandoned, calling `report` with the reason each time it isn't.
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
            "Its writer was demoted, so a standby may have the messages now. Choose an empty destination, then make \
             this broker a standby or restore the backup. A new standby must use the active broker's backup as its \
             source"
                .to_owned()
        } else if self.prefers_source(&last).await {
            format!(
                "It ends at {}. To restore it, remove the restore or standby settings. To restore the configured \
                 source instead, choose an empty destination",
                rfc3339(last.end.time)
            )
        } else if self.config.if_exists == IfExists::Wait {
            "To restore it, set backup.if_exists = \"restore\" (spec.backup.ifExists: Restore). To start without its \
             messages, choose an empty destination"
                .to_owned()
        } else if self.is_writer_unresponsive(&bucket).await? {
            return Ok(Finding::Abandoned);
        } else {
            let seconds = self.watch.timeout().as_secs();
            format!("It will be restored once its writer has been unresponsive for {seconds} s")
        };
        Ok(self.blocked(&fix))
    }

    /// Returns whether `[restore]` asks for different data from the destination's `last` manifest.
    async fn prefers_source(&self, last: &Manifest) -> bool {
        let Some(restore) = &self.restore else {
            return false;
        };
        if !restore.standby {
            return restore.time.is_some() || restore.source != self.config.destination;
        }
        // Promotion settings are often left in place long afterwards, by which time the broker's own backup is newer
        // than the source.
        let source = last_manifest(&Location::of_restore(restore))
            .await
            .unwrap_or_default();
        source.is_some_and(|source| source.end.time > last.end.time)
    }

    async fn is_writer_unresponsive(&mut self, bucket: &Bucket) -> anyhow::Result<bool> {
        bucket
            .check_writes()
            .await
            .context("the store refuses writes, so a running writer would look unresponsive too")?;
        self.watch.is_unresponsive(bucket).await
    }

    fn blocked(&self, fix: &str) -> Finding {
        let peers = if self.has_peers {
            ". Outside Kubernetes, if the other nodes still have their data, remove cluster.bootstrap instead so that \
             this node joins them"
        } else {
            ""
        };
        Finding::Blocked(format!(
            "this new broker is not serving clients because {} has a backup. {fix}{peers}",
            self.config.destination
        ))
    }
}

/// Returns a backup's last intact manifest, if any. Fails if the store doesn't respond within [`LOOK_TIMEOUT`].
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
        .context("the store is not responding")?
}
