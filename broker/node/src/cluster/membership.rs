//! Appends the records that add nodes to the cluster and remove them. [`Member::prepare_change`] has the rules.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use warren_replication::{Change, Member, NodeId, SharedMember};

use super::LocalNode;
use super::events::ids;

/// Time between two checks of learners.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Time after which a request to change the members fails. The requester can repeat it.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests fail with the reason for their rejection.
impl LocalNode {
    /// Adds a node as a learner. `nodes`: the number of nodes in its configuration.
    pub(super) async fn add_member(
        self: &Arc<Self>,
        node: NodeId,
        nodes: usize,
    ) -> Result<(), String> {
        // A cluster that grows starts the new node before this one has read its own configuration again. The new node
        // must not take the place of a member that restarts at this moment.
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

    /// Sets the maximum number of members, which replaces the number of configured nodes. 0: no limit.
    pub async fn limit_members(self: &Arc<Self>, limit: u64) -> Result<(), String> {
        self.request(Change::Limit(limit)).await.map(drop)
    }

    /// Makes learners voters when they have nearly all records.
    pub(super) async fn promote_learners(self: Arc<Self>) {
        while !self.consensus.view().borrow().must_restart {
            let turn = self.changes.lock().await;
            if let Err(reason) = self.change(&Change::Promote).await
                && self.consensus.view().borrow().leads
            {
                warn!(reason, "a learner cannot vote yet");
            }
            drop(turn);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Performs a change after the earlier ones, which can wait for a majority. Returns false if it was not necessary.
    async fn request(self: &Arc<Self>, change: Change) -> Result<bool, String> {
        let node = Arc::clone(self);
        let changed = timeout(CHANGE_TIMEOUT, async {
            let turn = Arc::clone(&node.changes).lock_owned().await;
            // A change continues after the timeout. Another node could otherwise get the place of a replaced member.
            let change = async move {
                let _turn = turn;
                node.change(&change).await
            };
            tokio::spawn(change).await
        });
        match changed.await {
            Ok(Ok(result)) => result,
            _ => Err("the members cannot change now; repeat the request".to_owned()),
        }
    }

    /// Appends the records of a change, and waits until they are committed. Returns false if it needs none.
    async fn change(&self, change: &Change) -> Result<bool, String> {
        let leads = self.consensus.view().borrow().leads;
        // The writer stays set after the leadership has ended.
        let log = match self.writer.get() {
            Some(log) if leads => log,
            _ => return Err("this node does not lead the cluster; ask another one".to_owned()),
        };
        self.wait_for_last_change().await?;
        let mut has_changed = false;
        while let Some(record) = self
            .consensus
            .step(|member| member.prepare_change(change))?
        {
            if log.try_append(record).is_err() {
                self.consensus.step(Member::withdraw_change);
                return Err("the log accepts no records now; repeat the request".to_owned());
            }
            self.wait_for_last_change().await?;
            let members = self.consensus.members();
            let [voters, learners] = [members.voters, members.learners].map(|nodes| ids(&nodes));
            info!(
                ?voters,
                ?learners,
                "the members of the cluster have changed"
            );
            has_changed = true;
        }
        Ok(has_changed)
    }

    /// Waits until the last change of the members is committed.
    async fn wait_for_last_change(&self) -> Result<(), String> {
        let mut view = self.consensus.view();
        let changed = view.wait_for(|view| view.can_change_members || view.must_restart);
        if changed.await.is_ok_and(|view| !view.must_restart) {
            Ok(())
        } else {
            Err("this node does not lead the cluster any more".to_owned())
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
        // Another change waits for a majority.
        let turn = node.changes.lock().await;
        let answer = timeout(2 * CHANGE_TIMEOUT, node.limit_members(3)).await;
        assert!(answer.expect("an answer in time").is_err());
        drop(turn);
        for _ in 0..2 {
            // Only the new node knows that the cluster grows.
            let refused = node.add_member(NodeId(7), 3).await;
            let reason = refused.expect_err("the log is closed");
            assert!(reason.contains("the log accepts no records"), "{reason}");
        }
        assert!(node.consensus.view().borrow().can_change_members);
    }
}
