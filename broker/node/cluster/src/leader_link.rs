//! Connections from a follower to the leader.

use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;
use warren_net::node_stream::NodeStream;
use warren_replication::{NodeId, View};

use super::LocalNode;
use super::wire::{self, LeaderStatus, Purpose};

/// Delay between attempts to reach the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A connection to the leader.
pub(super) struct LeaderConnection {
    pub(super) stream: NodeStream,
    /// The state of the cluster when the connection was opened.
    pub(super) view: View,
}

impl LocalNode {
    /// Connects to the leader, waiting for an election if necessary. Returns `None` if this node is the leader.
    pub(super) async fn open_to_leader(&self, purpose: &Purpose) -> Option<LeaderConnection> {
        let mut changes = self.consensus.view();
        loop {
            let view = *changes.borrow_and_update();
            if view.leads {
                return None;
            }
            if let Some(leader) = view.leader {
                tokio::select! {
                    opened = self.open(leader, purpose.clone()) => match opened {
                        Ok(stream) => return Some(LeaderConnection { stream, view }),
                        Err(error) => debug!(error = format!("{error:#}"), "cannot connect to the leader"),
                    },
                    () = self.leader_changed(view) => continue,
                }
            }
            let _ = timeout(RETRY_INTERVAL, changes.changed()).await;
        }
    }

    /// Asks the leader for its status, without retrying.
    pub(super) async fn leader_status(&self, leader: NodeId) -> Option<LeaderStatus> {
        let mut stream = self.open(leader, Purpose::Status).await.ok()?;
        wire::receive(&mut stream).await.ok()
    }

    /// Waits until this node stops participating in the cluster.
    pub(super) async fn stopped(&self) {
        let mut view = self.consensus.view();
        let _ = view.wait_for(|view| view.stopped.is_some()).await;
    }

    /// Waits until the process must restart.
    pub(super) async fn must_restart(&self) {
        let mut view = self.consensus.view();
        let _ = view.wait_for(|view| view.must_restart).await;
    }

    /// Waits until the leader or term differs from `last`.
    pub async fn leader_changed(&self, last: View) {
        let mut view = self.consensus.view();
        let changed = view.wait_for(|view| (view.leader, view.term) != (last.leader, last.term));
        let _ = changed.await;
    }
}
