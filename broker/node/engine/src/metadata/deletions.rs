//! Deletions of many queues, in steps between other requests.
//!
//! 100,000 queues may expire together, or end with their connection or virtual host.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tokio::sync::mpsc;
use warren_amqp::ReplyCode;
use warren_model::{Exception, QueueId};
use warren_session::MetadataRequest;
use warren_topology::limits::QUEUES_DELETED_AT_ONCE;
use warren_topology::{Action, Administration, Request, Topology};

use crate::limits::METADATA_REQUESTS_AT_ONCE;
use crate::mailbox::metadata::{Message, PendingRequest};

/// Deletions that later steps continue.
#[derive(Default)]
pub struct PendingDeletions {
    /// Expired queues, and auto-delete queues without consumers.
    unused: BTreeSet<QueueId>,
    /// Requests that delete a virtual host, or the exclusive queues of a connection.
    requests: VecDeque<Message>,
    /// The virtual hosts of these requests.
    vhosts: BTreeSet<Arc<str>>,
}

impl PendingDeletions {
    pub(super) fn is_empty(&self) -> bool {
        self.unused.is_empty() && self.requests.is_empty()
    }

    pub(super) fn add_unused(&mut self, queue: QueueId) {
        self.unused.insert(queue);
    }

    /// Repeats a request that has deleted a part of its queues.
    pub(super) fn repeat(&mut self, pending: PendingRequest) {
        if let MetadataRequest::Topology(request) = &*pending.request
            && deletes_vhost(request)
        {
            self.vhosts.insert(Arc::clone(&request.vhost));
        }
        self.requests.push_back(Message::Request(pending));
    }

    /// Returns the messages of the next step.
    pub(super) fn next_step(&mut self) -> Vec<Message> {
        let mut messages = Vec::from_iter(self.requests.pop_front());
        while messages.len() < QUEUES_DELETED_AT_ONCE
            && let Some(queue) = self.unused.pop_first()
        {
            messages.push(Message::QueueUnused(queue));
        }
        messages
    }

    /// Takes the unused queue that a request declares again. It has to be deleted first.
    pub(super) fn take_declared(
        &mut self,
        request: &Request,
        topology: &Topology,
    ) -> Option<QueueId> {
        let Action::DeclareQueue(declaration) = &request.action else {
            return None;
        };
        if self.unused.is_empty() {
            return None;
        }
        let queue = topology.queue(&request.vhost, &declaration.name)?;
        self.unused.take(&queue.id)
    }

    /// Checks that a request declares no queue in a virtual host that is being deleted.
    ///
    /// # Errors
    /// 530, as after the deletion.
    pub(super) fn check(&mut self, request: &Request) -> Result<(), Exception> {
        if deletes_vhost(request) {
            // The request is repeated if there are more queues.
            self.vhosts.remove(&request.vhost);
        }
        if matches!(request.action, Action::DeclareQueue(_)) && self.vhosts.contains(&request.vhost)
        {
            let text = format!("vhost {} not found", request.vhost);
            return Err(Exception::connection(ReplyCode::NotAllowed, text));
        }
        Ok(())
    }
}

/// Receives more messages until `messages` has a full batch of requests, or none waits. Unused queues do not count, because a
/// batch defers most of them. A request would otherwise wait for the deletion of all queues that expired before it.
pub(super) fn receive_behind_unused(
    mailbox: &mut mpsc::UnboundedReceiver<Message>,
    messages: &mut Vec<Message>,
) {
    let is_request = |message: &Message| matches!(message, Message::Request(..));
    let mut requests = messages
        .iter()
        .filter(|message| is_request(message))
        .count();
    while requests < METADATA_REQUESTS_AT_ONCE
        && let Ok(message) = mailbox.try_recv()
    {
        requests += usize::from(is_request(&message));
        messages.push(message);
    }
}

fn deletes_vhost(request: &Request) -> bool {
    matches!(
        request.action,
        Action::Administer(Administration::DeleteVhost { .. })
    )
}

#[cfg(test)]
mod tests {
    use warren_model::ConnectionId;
    use warren_topology::Identity;

    use super::*;
    use crate::mailbox::metadata::mailbox;

    #[test]
    fn request_is_in_the_first_batch_behind_many_expired_queues() {
        let (handle, _, mut inbox) = mailbox();
        (0..10_000).for_each(|id| handle.queue_unused(QueueId(id)));
        for _ in 0..=METADATA_REQUESTS_AT_ONCE {
            drop(handle.request(MetadataRequest::Topology(Request {
                connection: ConnectionId::NODE,
                identity: Identity::Node(Arc::from("node")),
                vhost: Arc::from("/"),
                action: Action::ReleaseConnection,
            })));
        }
        let mut messages = Vec::new();
        receive_behind_unused(&mut inbox.messages, &mut messages);
        assert_eq!(messages.len(), 10_000 + METADATA_REQUESTS_AT_ONCE);
    }
}
