//! Adds and removes nodes by appending membership records. See [`Member::prepare_change`] for the rules.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_replication::{Change, Member, NodeId, SharedMember};

use super::LocalNode;
use super::events::ids;

/// How often to check whether a learner can be promoted.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout for a membership change request. The caller can retry.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Membership changes. Errors explain why the request was rejected.
impl LocalNode {
    /// Adds a node as a learner. `nodes` is the number of nodes in the joining node's configuration.
    pub(super) async fn add_member(
        self: &Arc<Self>,
        node: NodeId,
        nodes: usize,
    ) -> Result<(), String> {
        // When a cluster grows, the new node can start before this one has reloaded its configuration. Use the larger count, so
        // that the new node doesn't replace a member that happens to be restarting.
        let nodes_max = self.dialer.settings.borrow().nodes.len().max(nodes);
        self.request(Change::Add(node, nodes_max)).await.map(drop)
    }

    /// Removes a node.
    pub async fn remove_member(self: &Arc<Self>, node: NodeId) -> Result<(), String> {
        let mut stuck = self.peers.problems.lock().clone();
        stuck.retain(|_, problems| problems.iter().any(|problem| problem.lacks_messages));
        let change = Change::Remove(node, stuck.into_keys().collect());
        let is_removed = self.request(change).await?;
        if !is_removed {
            return Err(format!("node {} is not a member of this cluster", node.0));
        }
        Ok(())
    }

    /// Sets the maximum number of members, overriding the number of configured nodes. 0 removes the limit.
    pub async fn limit_members(self: &Arc<Self>, limit: u64) -> Result<(), String> {
        self.request(Change::Limit(limit)).await.map(drop)
    }

    /// Promotes learners to voters once they have nearly caught up.
    pub(super) async fn promote_learners(self: Arc<Self>) {
        while !self.consensus.view().borrow().must_restart {
            let turn = self.changes.lock().await;
            if let Err(reason) = self.change(&Change::Promote).await
                && self.consensus.view().borrow().leads
            {
                warn!(reason, "cannot promote a learner to voter yet");
            }
            drop(turn);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Applies a change once earlier ones, which may be waiting for a majority, are done. Returns false if it was a no-op.
    async fn request(self: &Arc<Self>, change: Change) -> Result<bool, String> {
        let node = Arc::clone(self);
        let changed = timeout(CHANGE_TIMEOUT, async {
            let turn = Arc::clone(&node.changes).lock_owned().await;
            // Spawn the change so that the timeout can't cancel it halfway. Otherwise another node could take the slot of the
            // member being replaced.
            let change = async move {
                let _turn = turn;
                node.change(&change).await
            };
            tokio::spawn(change).await
        });
        match changed.await {
            Ok(Ok(result)) => result,
            _ => Err("the cluster membership cannot be changed right now; try again".to_owned()),
        }
    }

    /// Appends the records for a change and waits for them to commit. Returns false if none were needed.
    async fn change(&self, change: &Change) -> Result<bool, String> {
        let leads = self.consensus.view().borrow().leads;
        // `writer` stays set after leadership is lost, so check both.
        let log = match self.writer.get() {
            Some(log) if leads => log,
            _ => {
                return Err(
                    "this node is not the leader; send the request to another node".to_owned(),
                );
            }
        };
        self.wait_for_last_change().await?;
        let mut has_changed = false;
        while let Some(record) = self
            .consensus
            .step(|member| member.prepare_change(change))?
        {
            if log.try_append(record).is_err() {
                self.consensus.step(Member::withdraw_change);
                return Err(
                    "the message log is not accepting records right now; try again".to_owned(),
                );
            }
            self.wait_for_last_change().await?;
            let members = self.consensus.members();
            let [voters, learners] = [members.voters, members.learners].map(|nodes| ids(&nodes));
            info!(?voters, ?learners, "the cluster membership has changed");
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Waits until the latest membership change is committed.
    async fn wait_for_last_change(&self) -> Result<(), String> {
        let mut view = self.consensus.view();
        let changed = view.wait_for(|view| view.can_change_members || view.must_restart);
        if changed.await.is_ok_and(|view| !view.must_restart) {
            Ok(())
        } else {
            Err("this node is no longer the leader".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_storage::{Batch, Completion, LogError, LogWriter};

    use super::super::take_over::append_first_record;
    use super::*;

    struct NoCompletion;

    impl Completion for NoCompletion {
        fn synced(&mut self, _batch: Batch<'_>) {}

        fn failed(&mut self, _error: LogError) {}
    }

    #[tokio::test(start_paused = true)]
    async fn failed_requests_do_not_block_later_ones() {
        let directory = tempfile::tempdir().expect("created");
        let (node, log) = LocalNode::alone(directory.path());
        let log = append_first_record(log, &node.consensus).expect("it leads");
        let writer = LogWriter::spawn(log, NoCompletion).expect("it starts");
        node.writer.get_or_init(|| writer.handle());
        writer.close();
        // Simulate an earlier change that is waiting for a majority.
        let turn = node.changes.lock().await;
        let answer = timeout(2 * CHANGE_TIMEOUT, node.limit_members(3)).await;
        assert!(answer.expect("an answer in time").is_err());
        drop(turn);
        for _ in 0..2 {
            // Only the new node knows that the cluster is growing.
            let refused = node.add_member(NodeId(7), 3).await;
            let reason = refused.expect_err("the log is closed");
            assert!(reason.contains("is not accepting records"), "{reason}");
        }
        assert!(node.consensus.view().borrow().can_change_members);
    }
}
