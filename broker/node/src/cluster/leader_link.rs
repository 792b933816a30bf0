//! Connections from a follower to the leader.

use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;
use warren_replication::{NodeId, View};

use super::LocalNode;
use super::wire::{self, LeaderStatus, Purpose};
use crate::network::node_stream::NodeStream;

/// Time between two attempts to reach the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A connection to the leader.
pub(super) struct LeaderConnection {
    pub(super) stream: NodeStream,
    /// The state of the cluster when the connection was opened.
    pub(super) view: View,
}

impl LocalNode {
    /// Opens a connection to the leader, and waits until there is one. `None`: this node leads.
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

    /// Asks the leader for its state, once.
    pub(super) async fn leader_status(&self, leader: NodeId) -> Option<LeaderStatus> {
        let mut stream = self.open(leader, Purpose::Status).await.ok()?;
        wire::receive(&mut stream).await.ok()
    }

    /// Waits until this node takes no part in its cluster any more.
    pub(super) async fn stopped(&self) {
        let mut view = self.consensus.view();
        let _ = view.wait_for(|view| view.stopped.is_some()).await;
    }

    /// Waits until the process has to start again.
    pub(super) async fn must_restart(&self) {
        let mut view = self.consensus.view();
        let _ = view.wait_for(|view| view.must_restart).await;
    }

    /// Waits until there is another leader or term than in `last`.
    pub(crate) async fn leader_changed(&self, last: View) {
        let mut view = self.consensus.view();
        let changed = view.wait_for(|view| (view.leader, view.term) != (last.leader, last.term));
        let _ = changed.await;
    }
}
