//! Asks other nodes for records that are damaged on this one.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};
use warren_replication::{
    DamagedLog, FoundRecords, NextStep, NodeId, OfferedLog, OtherLogs, RecordId, ask_members,
};
use warren_storage::DamagedPart;

use super::LocalNode;
use super::copies::RECORDS_TIMEOUT;
use super::wire::{self, Purpose};
use crate::blocking;
use crate::config::Config;
use crate::node_log::log;

/// Time between two attempts to repair the log at the start.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The logs of the other members.
#[derive(Clone)]
pub(crate) struct PeerLogs(pub(super) Arc<LocalNode>);

impl OtherLogs for PeerLogs {
    /// Do not call this from async tasks.
    fn records(&self, part: &DamagedPart) -> FoundRecords {
        ask_members(&self.0.consensus, part, |node, part| {
            let answer =
                async { timeout(RECORDS_TIMEOUT, self.0.ask_for_records(node, part)).await? };
            Handle::current().block_on(answer).unwrap_or_else(|error| {
                let error = format!("{error:#}");
                debug!(node = node.0, error, "cannot ask for records");
                FoundRecords::Unknown
            })
        })
    }
}

impl LocalNode {
    async fn ask_for_records(
        &self,
        node: NodeId,
        part: &DamagedPart,
    ) -> anyhow::Result<FoundRecords> {
        let mut stream = self.open(node, Purpose::IntactRecords(*part)).await?;
        let has_records: bool = wire::receive(&mut stream).await?;
        if !has_records {
            return Ok(FoundRecords::Nobody);
        }
        let records = wire::receive_bytes(&mut stream, part.len()).await?;
        Ok(FoundRecords::Records(records))
    }

    /// Repairs a log that is damaged at the start. Returns false if this is not possible, so that the node has to copy the
    /// whole log of the leader. `last`: the last readable record.
    ///
    /// # Errors
    /// The disk fails.
    pub(super) async fn repair_log(
        self: &Arc<Self>,
        config: &Config,
        last: RecordId,
    ) -> anyhow::Result<bool> {
        let opened = block_in_place(|| {
            let (disk, options, _) = log::volume(config, self.dialer.identity.cluster)?;
            anyhow::Ok(DamagedLog::open(disk, options, last)?)
        });
        let Some(damaged) = opened?.map(Arc::new) else {
            return Ok(false);
        };
        *self.offered_log.lock() = OfferedLog::Readable(damaged.reader());
        let next = loop {
            let has_leader = self.consensus.view().borrow().leader.is_some();
            let (damaged, others) = (Arc::clone(&damaged), PeerLogs(Arc::clone(self)));
            match blocking::run(move || damaged.repair(&others, has_leader)).await?? {
                NextStep::Repeat => sleep(RETRY_INTERVAL).await,
                next => break next,
            }
        };
        info!(?next, "asked the other nodes for the damaged records");
        if next == NextStep::Open {
            *self.offered_log.lock() = OfferedLog::Closed;
        }
        Ok(next == NextStep::Open)
    }
}
