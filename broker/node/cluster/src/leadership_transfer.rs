//! Transfers the leadership: on request, and when this node's disk holds up a cluster that would work without it.
//!
//! A transfer disconnects clients, so the automatic ones first check that a majority of the other nodes is better off.

use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use warren_engine::consensus::Consensus;
use warren_engine::statistics::resources::NodeResources;
use warren_platform::blocking;
use warren_replication::{Member, SharedMember};
use warren_resources::alarms::{Alarms, DiskLevel};
use warren_storage::{FileDisk, LogHandle, LogReader};

use super::status::{MemberReport, MemberRole};
use super::wire::Purpose;
use super::{Cluster, LocalNode};

/// How long a node that is shutting down waits for its successor to take over.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often to check the disk.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How long a record waits for the leader's disk before the leader probes the disks of its followers.
const PROBE_AFTER: Duration = Duration::from_millis(500);

/// How long a follower has to answer that probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the leader's disk alarm lasts before it transfers the leadership. A checkpoint often clears the alarm sooner.
const ALARM_TIMEOUT: Duration = Duration::from_secs(10);

impl Cluster {
    /// Transfers leadership to a follower, preferably one with free disk space, and waits for it to take over. Call this after
    /// the log has stopped accepting records.
    pub async fn transfer_leadership(&self) {
        let consensus = &self.node.consensus;
        let preferred: Vec<_> = self
            .node
            .members()
            .iter()
            .filter(|member| would_accept_publishes(member))
            .map(|member| member.node)
            .collect();
        let Some(successor) =
            consensus.step(|member| member.leadership_transfer_preferring(&preferred))
        else {
            return;
        };
        let mut view = consensus.view();
        let leads = view.wait_for(|view| view.leader == Some(successor));
        match timeout(TAKE_OVER_TIMEOUT, leads).await {
            Ok(_) => info!(
                node = successor.0,
                "leadership was transferred to another node"
            ),
            Err(_) => warn!(
                node = successor.0,
                "the target of the leadership transfer is not responding; the other nodes will elect a leader"
            ),
        }
    }
}

/// Returns whether a member would accept publishes as the leader. Only the leader's own disk alarm always blocks them.
fn would_accept_publishes(member: &MemberReport) -> bool {
    let resources = member.resources.as_ref();
    member.stores_messages() && !resources.is_some_and(NodeResources::has_disk_alarm)
}

/// Returns whether a follower could lead without running into its own disk alarm soon.
fn has_spare_space(member: &MemberReport) -> bool {
    let Some(resources) = &member.resources else {
        return false;
    };
    let volume = DiskLevel {
        free: resources.disk_free,
        reserve: resources.disk_limit,
    };
    member.role == MemberRole::Follower && member.stores_messages() && volume.spare_bytes() > 0
}

impl LocalNode {
    /// Writes to this node's volume and syncs it, without using any space.
    pub(super) async fn probe_disk(&self) -> anyhow::Result<()> {
        // A frozen disk must tie up only one thread, however often the leader asks.
        let permit = Arc::clone(&self.disk_probes).try_acquire_owned()?;
        let data_dir = self.data_dir.clone();
        blocking::run_with_permit(permit, move || {
            let now = Timespec {
                tv_sec: 0,
                tv_nsec: UTIME_NOW,
            };
            let times = Timestamps {
                last_access: now,
                last_modification: now,
            };
            let directory = File::open(data_dir)?;
            futimens(&directory, &times)?;
            Ok(directory.sync_all()?)
        })
        .await?
    }

    /// Returns whether the followers that can sync their disks right now are a majority of the voters.
    ///
    /// Replication doesn't tell: while the leader's write is blocked, followers get no records and so seem up to date.
    async fn majority_of_followers_can_sync(&self) -> bool {
        let voters = self.consensus.members().voters;
        let mut probes: FuturesUnordered<_> = voters
            .iter()
            .filter(|voter| **voter != self.dialer.identity.node)
            .map(|follower| timeout(PROBE_TIMEOUT, self.open(*follower, Purpose::ProbeDisk)))
            .collect();
        let mut synced = 0;
        while let Some(answer) = probes.next().await {
            if matches!(answer, Ok(Ok(_))) {
                synced += 1;
            }
            if synced > voters.len() / 2 {
                return true;
            }
        }
        false
    }

    /// Returns whether the followers with spare disk space are a majority of the voters.
    fn majority_of_followers_has_space(&self) -> bool {
        let members = self.members();
        let with_space = members.iter().filter(|member| has_spare_space(member));
        with_space.count() > self.consensus.members().voters.len() / 2
    }
}

/// Transfers the leadership once only this node's volume has been blocking publishers for [`ALARM_TIMEOUT`].
pub(super) async fn leave_full_volume(node: Arc<LocalNode>, alarms: Arc<Alarms>) {
    let mut since = Instant::now();
    while since.elapsed() < ALARM_TIMEOUT {
        sleep(CHECK_INTERVAL).await;
        if alarms.current().disk().is_none() || !node.majority_of_followers_has_space() {
            since = Instant::now();
        }
    }
    warn!(
        "the leader's volume is almost full; transferring leadership to a follower with free space. Enlarge this volume"
    );
    node.leadership_transfer_request.notify_one();
}

/// Transfers the leadership if this node's disk delays commits. Never returns.
pub(super) async fn leave_slow_disk(node: Arc<LocalNode>, log: LogHandle) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let all_disks_stall =
            log.unsynced_for() > Some(PROBE_AFTER) && !node.majority_of_followers_can_sync().await;
        // Time in which another leader would have waited too doesn't count against this one.
        let unsynced_for = if all_disks_stall {
            Duration::ZERO
        } else {
            log.unsynced_for().unwrap_or_default()
        };
        let is_full = log.waits_for_space();
        let successor = node
            .consensus
            .step(|member| member.leave_slow_disk(unsynced_for, is_full));
        if let Some(successor) = successor {
            warn!(
                ?unsynced_for,
                is_full,
                node = successor.0,
                "the disk is full, or much slower than another node's; transferring leadership to that node"
            );
        }
    }
}

/// Transfers leadership if a read from this node's disk hangs. Never returns.
pub(super) async fn leave_stalled_read(consensus: Consensus, log: LogReader<FileDisk>) {
    loop {
        // Check twice: if it was the whole process that stalled, the read completes before the second check.
        let was_stalled = log.has_stalled_read();
        sleep(CHECK_INTERVAL).await;
        if was_stalled
            && log.has_stalled_read()
            && let Some(successor) = consensus.step(Member::transfer_leadership)
        {
            warn!(
                node = successor.0,
                "a disk read has stalled; transferring leadership to another node. Replace this node's volume"
            );
        }
    }
}
