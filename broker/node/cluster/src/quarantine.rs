//! Quarantines [poison records](warren_engine::node_log::quarantine) once the other nodes can read the result.

use std::time::Duration;

use anyhow::Result;
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};
use warren_engine::node_log::format::Format;
use warren_engine::node_log::log::OpenedLog;
use warren_engine::node_log::quarantine;
use warren_replication::SharedMember;
use warren_telemetry::problems::ProblemKind;

use super::{Cluster, LocalNode};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Commits a quarantine record for each record that the replay skipped because of `log.quarantine`.
    ///
    /// # Errors
    /// Fails on a disk error, or with [`MustRestart`](super::MustRestart) if this node loses leadership.
    pub async fn quarantine_skipped(&self, opened: &mut OpenedLog) -> Result<()> {
        if opened.skipped_by_setting().is_empty() {
            return Ok(());
        }
        let consensus = &self.node.consensus;
        let quarantine = async {
            self.node.wait_for_format(quarantine::FORMAT).await;
            block_in_place(|| opened.quarantine_skipped(consensus))?;
            // Checkpoints and backups assume that the log is committed up to where the leader starts serving.
            while consensus.read(|member| member.node().committed()) < opened.log.last().index {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        self.while_leading(quarantine).await?
    }
}

impl LocalNode {
    /// Waits until every other member has announced that it supports `format`.
    ///
    /// A member that is down gets only one election timeout to return, because a lost node can't be replaced until there is a
    /// serving leader. If it returns with an older release, it can follow, but it refuses to replay the new record.
    async fn wait_for_format(&self, format: Format) {
        let patience = self
            .consensus
            .read(|member| member.node().election_timeout());
        let problems = &self.dialer.problems;
        let own = self.dialer.identity.node;
        for node in self.consensus.members().all().filter(|node| *node != own) {
            let mut last_seen = Instant::now();
            loop {
                match self.peers.format(node) {
                    Some(supported) if supported >= format => break,
                    Some(_) => {
                        last_seen = Instant::now();
                        let address = self.peers.last_address(node).unwrap_or_default();
                        let message = format!(
                            "the leader can't serve clients, because node {} ({address}) doesn't support format version {}, \
                             which `log.quarantine` needs. Upgrade that node, or stop it until you can",
                            node.0, format.0
                        );
                        problems.set(ProblemKind::CommitsStalled, message);
                    }
                    None if last_seen.elapsed() > patience => break,
                    None => {}
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        problems.clear(ProblemKind::CommitsStalled);
    }
}
