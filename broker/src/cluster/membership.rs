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

/// The error of each request is the reason why the members cannot change now.
impl LocalNode {
    /// Adds a node as a learner. `nodes`: the number of nodes in its configuration.
    pub(super) async fn add_member(&self, node: NodeId, nodes: usize) -> Result<(), String> {
        // A cluster that grows starts the new node before this one has read its own configuration again. The new node
        // must not take the place of a member that restarts at this moment.
        let nodes_max = self.dialer.settings.borrow().nodes.len().max(nodes);
        while self.request(Change::Add(node, nodes_max)).await? {}
        Ok(())
    }

    /// Removes a node.
    pub(crate) async fn remove_member(&self, node: NodeId) -> Result<(), String> {
        let mut stuck = self.peers.problems.lock().clone();
        stuck.retain(|_, problems| problems.iter().any(|problem| problem.lacks_messages));
        let change = Change::Remove(node, stuck.into_keys().collect());
        let is_removed = self.request(change).await?.then_some(());
        is_removed.ok_or_else(|| format!("node {} is not a member of this cluster", node.0))
    }

    /// Sets the maximum number of members, which replaces the number of configured nodes. 0: no limit.
    pub(crate) async fn limit_members(&self, limit: u64) -> Result<(), String> {
        self.request(Change::Limit(limit)).await.map(drop)
    }

    /// Makes learners voters when they have nearly all records.
    pub(super) async fn promote_learners(self: Arc<Self>) {
        while !self.consensus.view().borrow().must_restart {
            match self.change(Change::Promote).await {
                Ok(true) => continue,
                Err(reason) if self.consensus.view().borrow().leads => {
                    warn!(reason, "a learner cannot vote yet");
                }
                Ok(false) | Err(_) => {}
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn request(&self, change: Change) -> Result<bool, String> {
        // The changes before this one can wait for a majority.
        let changed = timeout(CHANGE_TIMEOUT, self.change(change)).await;
        changed.map_err(|_| "the members cannot change now; repeat the request")?
    }

    /// Appends the next record of a change, and waits until it is committed. Returns false if the change needs none.
    async fn change(&self, change: Change) -> Result<bool, String> {
        let log = self
            .writer
            .get()
            .filter(|_| self.consensus.view().borrow().leads);
        let log = log.ok_or("this node does not lead the cluster; ask another one")?;
        let _turn = self.changes.lock().await;
        self.wait_for_last_change().await?;
        let prepared = self.consensus.step(|member| member.prepare_change(&change));
        let Some(record) = prepared? else {
            return Ok(false);
        };
        if log.try_append(record).is_err() {
            self.consensus.step(Member::withdraw_change);
            return Err("the log accepts no records now; repeat the request".to_owned());
        }
        info!(?change, "changing the members of the cluster");
        self.wait_for_last_change().await?;
        let members = self.consensus.members();
        let [voters, learners] = [members.voters, members.learners].map(|nodes| ids(&nodes));
        info!(
            ?voters,
            ?learners,
            "the members of the cluster have changed"
        );
        Ok(true)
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
        let folder = tempfile::tempdir().expect("created");
        let (node, log) = LocalNode::alone(folder.path());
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
