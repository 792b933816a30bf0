//! Sends new settings to queues after a change of policies.
//!
//! A virtual host may have 200,000 queues and 1,000 policies. The metadata task compares them in steps
//! and handles other requests in between. The change of the policy is answered at the end.

use std::vec::IntoIter;

use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::QueueId;
use warren_topology::Topology;

use super::{MetadataTask, Stopped};
use crate::limits::RECONFIGURATION_STEP;
use crate::mailbox::metadata::MetadataResult;

/// Answers to requests that changed policies.
pub(super) type Answers = Vec<(oneshot::Sender<MetadataResult>, MetadataResult)>;

/// Queues that may have new settings.
pub struct Reconfiguration {
    /// The topology with the earlier policies.
    before: Topology,
    queues: IntoIter<QueueId>,
    answers: Answers,
}

impl MetadataTask {
    /// Plans the comparison of all queues with new policies.
    pub(super) fn plan_reconfiguration(&mut self, before: Topology, answers: Answers) {
        let queues = self.working.queues_with_changed_policies(&before);
        self.reconfigurations.push_back(Reconfiguration {
            before,
            queues: queues.into_iter(),
            answers,
        });
    }

    /// Compares queues for [`RECONFIGURATION_STEP`], and sends changed settings to their shards.
    pub(super) async fn reconfigure(&mut self) -> Result<(), Stopped> {
        let Some(mut reconfiguration) = self.reconfigurations.pop_front() else {
            return Ok(());
        };
        let end = Instant::now() + RECONFIGURATION_STEP;
        while Instant::now() < end {
            let Some(id) = reconfiguration.queues.next() else {
                for (reply, answer) in reconfiguration.answers {
                    // The connection may have closed.
                    let _ = reply.send(answer);
                }
                return Ok(());
            };
            let queue = self.working.reconfigured_queue(id, &reconfiguration.before);
            if let Some(queue) = queue.cloned() {
                self.create_in_shard(&queue).await?;
            }
        }
        self.reconfigurations.push_front(reconfiguration);
        Ok(())
    }
}
