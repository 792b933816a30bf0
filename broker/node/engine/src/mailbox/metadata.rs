//! The channels to the metadata task.

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tracing::Span;
use warren_model::{Exception, QueueId};
use warren_queue::Deleted;
use warren_session::{MetadataAnswer, MetadataRequest};

#[cfg(doc)]
use crate::limits::METADATA_REQUESTS_AT_ONCE;

/// The answer to a request.
pub type MetadataResult = Result<MetadataAnswer, Exception>;

#[derive(Debug)]
pub(crate) enum Message {
    Request(PendingRequest),
    /// An auto-delete queue has lost its last consumer.
    QueueUnused(QueueId),
    /// The dead letters that delayed the deletion of an unused auto-delete queue have been flushed.
    UnusedQueueFlushed(QueueId),
    /// Like [`Self::UnusedQueueFlushed`], but the queue is durable and its dead letters have found no room.
    UnusedQueueStalled(QueueId),
}

/// A request that has no answer yet.
#[derive(Debug)]
pub(crate) struct PendingRequest {
    pub(crate) request: Box<MetadataRequest>,
    pub(crate) reply: oneshot::Sender<MetadataResult>,
    /// The span of the sender.
    pub(crate) span: Span,
    /// Number of times that the request has waited for dead letters.
    pub(crate) flush_rounds: u8,
    /// Queues that still had dead letters after the last flush.
    pub(crate) unflushed: Vec<QueueId>,
    pub(crate) arrived: Instant,
}

impl PendingRequest {
    pub(crate) fn new(request: MetadataRequest, reply: oneshot::Sender<MetadataResult>) -> Self {
        Self {
            request: Box::new(request),
            reply,
            span: Span::current(),
            flush_rounds: 0,
            unflushed: Vec::new(),
            arrived: Instant::now(),
        }
    }
}

/// Sends requests to the metadata task.
///
/// The channel is unbounded, but each connection or management API call has only one request
/// outstanding. A few definition imports may each send twice [`METADATA_REQUESTS_AT_ONCE`].
#[derive(Debug, Clone)]
pub struct MetadataHandle {
    messages: mpsc::UnboundedSender<Message>,
}

impl MetadataHandle {
    /// Sends a request. Its answer arrives when the change is durable, or fails if the node stops.
    pub fn request(&self, request: MetadataRequest) -> oneshot::Receiver<MetadataResult> {
        let (reply, answer) = oneshot::channel();
        // If the node is stopping, the reply is dropped and the receiver gets an error.
        let _ = self
            .messages
            .send(Message::Request(PendingRequest::new(request, reply)));
        answer
    }

    pub(crate) fn queue_unused(&self, queue: QueueId) {
        let _ = self.messages.send(Message::QueueUnused(queue));
    }
}

/// Receives the results of queue deletions from the shards.
#[derive(Debug, Clone)]
pub struct Deletions(mpsc::UnboundedSender<(u64, Deleted)>);

impl Deletions {
    pub(crate) fn answer(&self, request: u64, deleted: Deleted) {
        let _ = self.0.send((request, deleted));
    }
}

/// The receiving halves of the metadata task's channels. They are created before the shards, which
/// need the sending halves.
pub struct MetadataInbox {
    pub(crate) messages: mpsc::UnboundedReceiver<Message>,
    pub(crate) deleted: mpsc::UnboundedReceiver<(u64, Deleted)>,
}

/// Creates the metadata task's channels. Returns the sender for requests, the sender for the shards'
/// deletion results, and the inbox from which the task receives both.
pub fn mailbox() -> (MetadataHandle, Deletions, MetadataInbox) {
    let (sender, messages) = mpsc::unbounded_channel();
    let (answers, deleted) = mpsc::unbounded_channel();
    (
        MetadataHandle { messages: sender },
        Deletions(answers),
        MetadataInbox { messages, deleted },
    )
}
