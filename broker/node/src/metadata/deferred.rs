//! Requests that wait for dead letters, because they delete the queue or the route of these messages.
//!
//! The metadata task handles other requests meanwhile. A deferred request has changed nothing, so a crash loses no
//! dead letter, either.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::task::JoinSet;
use warren_amqp::ReplyCode;
use warren_core::session::MetadataRequest;
use warren_core::topology::{Action, QueueRecord};
use warren_core::{Exception, QueueId};

use super::{MetadataTask, Stopped, changes_policies};
use crate::limits::FLUSHES_OF_VHOST;
use crate::mailbox::dead_letter_flush::{flush, sending_queues};
use crate::mailbox::inbox::{InboxSender, ShardStopped};
use crate::mailbox::metadata::{Message, PendingRequest};

/// The requests that wait.
#[derive(Default)]
pub(crate) struct DeferredRequests {
    /// Each task returns its request, and the number of queues that it has flushed.
    tasks: JoinSet<Result<(PendingRequest, usize), ShardStopped>>,
    /// The sum of these numbers for each virtual host with a task.
    flushes: HashMap<Arc<str>, usize>,
    /// The virtual hosts in which a change of a policy waits, with their later changes of policies. In another order, a
    /// length limit could apply before the policy that exempts a queue from it.
    later_policies: HashMap<Arc<str>, Vec<PendingRequest>>,
}

impl DeferredRequests {
    /// Waits for the end of a flush, and appends the requests that can continue. This method is cancel safe.
    pub(super) async fn resume(&mut self, messages: &mut Vec<Message>) -> Result<(), Stopped> {
        let Some(first) = self.tasks.join_next().await else {
            return std::future::pending().await;
        };
        let mut next = Some(first);
        while let Some(ended) = next {
            let Ok(Ok((pending, flushes))) = ended else {
                return Err(Stopped);
            };
            self.end_flush(pending, flushes, messages);
            next = self.tasks.try_join_next();
        }
        Ok(())
    }

    fn start_flush(
        &mut self,
        pending: PendingRequest,
        queues: Vec<Arc<QueueRecord>>,
        shards: Arc<[InboxSender]>,
    ) {
        let vhost = vhost_of(&pending.request);
        let flushes = self.flushes.entry(Arc::clone(vhost)).or_default();
        // No client would repeat the release of its connection. Each exclusive queue has only one, so they need no limit.
        if *flushes >= FLUSHES_OF_VHOST && !releases_connection(&pending.request) {
            // The connection may have closed.
            let _ = pending.reply.send(Err(too_many_flushes(vhost)));
            return;
        }
        *flushes += queues.len();
        if changes_policies(&pending.request) {
            self.later_policies.insert(Arc::clone(vhost), Vec::new());
        }
        self.tasks.spawn(async move {
            flush(&shards, &queues).await?;
            Ok((pending, queues.len()))
        });
    }

    fn end_flush(&mut self, pending: PendingRequest, ended: usize, messages: &mut Vec<Message>) {
        let vhost = vhost_of(&pending.request);
        if let Some(flushes) = self.flushes.get_mut(vhost) {
            *flushes -= ended;
            if *flushes == 0 {
                self.flushes.remove(vhost);
            }
        }
        let later = if changes_policies(&pending.request) {
            self.later_policies.remove(vhost).unwrap_or_default()
        } else {
            Vec::new()
        };
        messages.push(Message::Request(PendingRequest {
            is_flushed: true,
            ..pending
        }));
        messages.extend(later.into_iter().map(Message::Request));
    }
}

impl MetadataTask {
    /// Defers a request that has to wait for dead letters. Returns any other request.
    ///
    /// `sending` caches the answers of the shards for one batch.
    pub(super) async fn defer_for_dead_letters(
        &mut self,
        mut pending: PendingRequest,
        sending: &mut Option<Vec<QueueId>>,
    ) -> Result<Option<PendingRequest>, Stopped> {
        // A request that deletes queues in steps needs another flush for its next step.
        if std::mem::take(&mut pending.is_flushed) {
            return Ok(Some(pending));
        }
        let vhost = vhost_of(&pending.request);
        if changes_policies(&pending.request)
            && let Some(later) = self.deferred.later_policies.get_mut(vhost)
        {
            later.push(pending);
            return Ok(None);
        }
        let queues = self.queues_to_flush(&pending.request, sending).await?;
        if queues.is_empty() {
            return Ok(Some(pending));
        }
        self.deferred
            .start_flush(pending, queues, Arc::clone(&self.shards));
        Ok(None)
    }

    async fn queues_to_flush(
        &mut self,
        request: &MetadataRequest,
        sending: &mut Option<Vec<QueueId>>,
    ) -> Result<Vec<Arc<QueueRecord>>, Stopped> {
        match request {
            MetadataRequest::DeleteQueue {
                connection,
                identity,
                vhost,
                name,
                ..
            } => {
                let topology = &self.working;
                match topology.prepare_delete_queue(identity, vhost, name, *connection) {
                    // The queue need not be sending yet: publishes that wait for their commit can exceed its length limit.
                    Ok(Some(queue)) if topology.dead_letter(&queue).is_some() => Ok(vec![queue]),
                    _ => Ok(Vec::new()),
                }
            }
            MetadataRequest::Topology(request) => {
                if !self.working.may_reroute_dead_letters(request) {
                    return Ok(Vec::new());
                }
                let sending = match sending {
                    Some(known) => known,
                    None => {
                        let shards = Arc::clone(&self.shards);
                        sending.insert(self.wait_for_shard(sending_queues(&shards)).await?)
                    }
                };
                Ok(self.working.rerouted_queues(request, sending))
            }
        }
    }
}

fn vhost_of(request: &MetadataRequest) -> &Arc<str> {
    match request {
        MetadataRequest::Topology(request) => &request.vhost,
        MetadataRequest::DeleteQueue { vhost, .. } => vhost,
    }
}

fn releases_connection(request: &MetadataRequest) -> bool {
    matches!(request, MetadataRequest::Topology(request) if request.action == Action::ReleaseConnection)
}

fn too_many_flushes(vhost: &str) -> Exception {
    let text = format!(
        "other changes in vhost '{vhost}' wait for the dead letters of {FLUSHES_OF_VHOST} queues; try again later"
    );
    Exception::channel(ReplyCode::PreconditionFailed, text)
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tracing::Span;
    use warren_core::topology::{Identity, Request};
    use warren_core::{ConnectionId, ShardId};

    use super::*;

    /// Defers a request for the dead letters of `count` queues, and returns whether it was refused.
    fn is_refused(
        deferred: &mut DeferredRequests,
        vhost: &str,
        action: Action,
        count: usize,
    ) -> bool {
        let queue = Arc::new(QueueRecord {
            id: QueueId(1),
            shard: ShardId(1),
            vhost: Arc::from(vhost),
            name: Arc::from("work"),
            durable: true,
            auto_delete: false,
            exclusive_owner: None,
            arguments: bytes::Bytes::new(),
        });
        let (reply, mut answer) = oneshot::channel();
        let pending = PendingRequest {
            request: Box::new(MetadataRequest::Topology(Request {
                connection: ConnectionId::NODE,
                identity: Identity::Node(Arc::from("node")),
                vhost: Arc::from(vhost),
                action,
            })),
            reply,
            span: Span::none(),
            is_flushed: false,
        };
        deferred.start_flush(pending, vec![queue; count], Arc::from([]));
        matches!(answer.try_recv(), Ok(Err(_)))
    }

    #[tokio::test]
    async fn requests_beyond_the_limit_of_their_virtual_host_are_refused() {
        let delete = || Action::DeleteExchange {
            name: String::from("dead"),
            if_unused: false,
        };
        let mut deferred = DeferredRequests::default();
        assert!(!is_refused(
            &mut deferred,
            "busy",
            delete(),
            FLUSHES_OF_VHOST
        ));
        assert!(is_refused(&mut deferred, "busy", delete(), 1));
        assert!(!is_refused(
            &mut deferred,
            "busy",
            Action::ReleaseConnection,
            1
        ));
        assert!(!is_refused(&mut deferred, "other", delete(), 1));
    }
}
