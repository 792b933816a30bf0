//! Requests that wait for dead letters, because they delete the queue or the route of these messages.
//!
//! The metadata task handles other requests meanwhile. A deferred request has changed nothing. If the dead letters lack room
//! or need too long, a request that would drop them is [refused](would_drop_dead_letters).
//!
//! Later requests for the same [`Subject`] wait behind it. Otherwise a client could declare a queue again, and lose it to
//! the earlier deletion.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::task::JoinSet;
use warren_amqp::ReplyCode;
use warren_model::{ConnectionId, Exception, QueueId};
use warren_session::MetadataRequest;
use warren_topology::{Action, Change, QueueRecord, Topology};

use super::Stopped;
use crate::limits::{FLUSH_TIMEOUT, FLUSHES_OF_VHOST};
use crate::mailbox::dead_letter_flush::flush;
use crate::mailbox::inbox::{InboxSender, ShardStopped};
use crate::mailbox::metadata::{Message, PendingRequest};

/// The requests that wait.
#[derive(Default)]
pub struct DeferredRequests {
    tasks: JoinSet<Result<Deferred, ShardStopped>>,
    /// The number of queues that these tasks flush, by virtual host.
    flushes: BTreeMap<Arc<str>, usize>,
    /// The subjects of these tasks, with the later messages for each.
    later: BTreeMap<Subject, Vec<Message>>,
}

/// A message that the metadata task handles after a flush.
struct Deferred {
    message: Message,
    subjects: Vec<Subject>,
    queues: Vec<Arc<QueueRecord>>,
}

/// The objects whose requests keep their order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// A queue with its bindings.
    Queue(QueueId),
    /// All exclusive queues of a connection.
    Owner(ConnectionId),
    /// An exchange with its bindings, by virtual host and name.
    Exchange(Arc<str>, Arc<str>),
    /// All policies of a virtual host. In another order, a length limit could apply before the policy that exempts a queue.
    Policies(Arc<str>),
}

impl DeferredRequests {
    /// Keeps a message whose subject has a deferred request. Returns any other message.
    pub(super) fn keep_in_order(
        &mut self,
        message: Message,
        topology: &Topology,
    ) -> Option<Message> {
        if self.later.is_empty() {
            return Some(message);
        }
        for subject in subjects(&message, topology).into_iter().flatten() {
            if let Some(later) = self.later.get_mut(&subject) {
                // Clients that time out and try again would fill the list.
                later.retain(|message| !is_abandoned(message));
                later.push(message);
                return None;
            }
        }
        Some(message)
    }

    /// Flushes `queues`, after which [`Self::resume`] returns the request. Refuses it beyond [`FLUSHES_OF_VHOST`].
    pub(super) fn defer_request(
        &mut self,
        mut pending: PendingRequest,
        queues: Vec<Arc<QueueRecord>>,
        topology: &Topology,
        shards: &Arc<[InboxSender]>,
    ) {
        // An exclusive queue has only one release, so releases need no limit.
        if !releases_connection(&pending.request)
            && let Some(queue) = queues.first()
            && self.flushes.get(&queue.vhost) >= Some(&FLUSHES_OF_VHOST)
        {
            // The connection may have closed.
            let _ = pending.reply.send(Err(too_many_flushes(&queue.vhost)));
            return;
        }
        pending.flush_rounds += 1;
        self.defer(Message::Request(pending), queues, topology, shards);
    }

    /// Flushes `queues`, after which [`Self::resume`] returns `message`.
    pub(super) fn defer(
        &mut self,
        mut message: Message,
        queues: Vec<Arc<QueueRecord>>,
        topology: &Topology,
        shards: &Arc<[InboxSender]>,
    ) {
        for queue in &queues {
            *self.flushes.entry(Arc::clone(&queue.vhost)).or_default() += 1;
        }
        let [changed, _] = subjects(&message, topology);
        let mut subjects = Vec::from_iter(changed);
        subjects.extend(deleted_exchanges(&message, topology));
        for subject in &subjects {
            self.later.entry(subject.clone()).or_default();
        }
        let shards = Arc::clone(shards);
        self.tasks.spawn(async move {
            match &mut message {
                Message::Request(pending) if !releases_connection(&pending.request) => {
                    let timeout = FLUSH_TIMEOUT.saturating_sub(pending.arrived.elapsed());
                    pending.unflushed = flush(&shards, &queues, Some(timeout)).await?;
                }
                // The end of an exclusive or unused queue cannot be refused, so it waits as long as dead letters leave.
                _ => {
                    let unflushed = flush(&shards, &queues, None).await?;
                    if let Message::UnusedQueueFlushed(id) = message
                        && !unflushed.is_empty()
                        && queues.iter().any(|queue| queue.is_logged())
                    {
                        message = Message::UnusedQueueStalled(id);
                    }
                }
            }
            Ok(Deferred {
                message,
                subjects,
                queues,
            })
        });
    }

    /// Waits for the end of a flush, and returns the messages that can continue. This method is cancel safe.
    pub(super) async fn resume(&mut self) -> Result<Vec<Message>, Stopped> {
        let Some(first) = self.tasks.join_next().await else {
            return std::future::pending().await;
        };
        let mut messages = Vec::new();
        let mut next = Some(first);
        while let Some(ended) = next {
            let Ok(Ok(deferred)) = ended else {
                return Err(Stopped);
            };
            self.end_flush(deferred, &mut messages);
            next = self.tasks.try_join_next();
        }
        Ok(messages)
    }

    fn end_flush(&mut self, deferred: Deferred, messages: &mut Vec<Message>) {
        for queue in &deferred.queues {
            match self.flushes.get_mut(&queue.vhost) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.flushes.remove(&queue.vhost)),
            }
        }
        messages.push(deferred.message);
        for subject in &deferred.subjects {
            messages.extend(self.later.remove(subject).unwrap_or_default());
        }
    }
}

/// Returns the subject that a message changes, and the source of its binding. Objects that do not exist have none.
fn subjects(message: &Message, topology: &Topology) -> [Option<Subject>; 2] {
    let request = match message {
        Message::QueueUnused(id)
        | Message::UnusedQueueFlushed(id)
        | Message::UnusedQueueStalled(id) => {
            return [topology.queue_by_id(*id).map(subject_of_queue), None];
        }
        Message::Request(pending) => match &*pending.request {
            MetadataRequest::DeleteQueue { vhost, name, .. } => {
                return [topology.queue(vhost, name).map(subject_of_queue), None];
            }
            MetadataRequest::Topology(request) => request,
        },
    };
    let vhost = &request.vhost;
    let queue = |name: &str| topology.queue(vhost, name).map(subject_of_queue);
    let exchange = |name: &str| {
        let record = topology.vhost(vhost)?.exchange(name)?;
        Some(Subject::Exchange(
            Arc::clone(vhost),
            Arc::clone(&record.name),
        ))
    };
    match &request.action {
        Action::DeclareQueue(it) | Action::ReplaceQueue(it) => [queue(&it.name), None],
        Action::DeclareExchange(it) => [exchange(&it.name), None],
        Action::DeleteExchange { name, .. } => [exchange(name), None],
        Action::BindQueue(it) | Action::UnbindQueue(it) => {
            [queue(&it.destination), exchange(&it.source)]
        }
        Action::BindExchange(it) | Action::UnbindExchange(it) => {
            [exchange(&it.destination), exchange(&it.source)]
        }
        Action::ReleaseConnection => [Some(Subject::Owner(request.connection)), None],
        action if action.changes_policies() => [Some(Subject::Policies(Arc::clone(vhost))), None],
        Action::Administer(_) => [None, None],
    }
}

/// Returns the exchanges that a deferred message deletes, such as an auto-delete exchange with its last binding.
fn deleted_exchanges(message: &Message, topology: &Topology) -> Vec<Subject> {
    let changes = match message {
        Message::QueueUnused(id)
        | Message::UnusedQueueFlushed(id)
        | Message::UnusedQueueStalled(id) => topology.prepare_removal(*id),
        Message::Request(pending) => match &*pending.request {
            MetadataRequest::Topology(request) => topology
                .prepare(request)
                .map(|prepared| prepared.changes)
                .unwrap_or_default(),
            MetadataRequest::DeleteQueue { vhost, name, .. } => topology
                .queue(vhost, name)
                .map(|queue| topology.prepare_removal(queue.id))
                .unwrap_or_default(),
        },
    };
    changes
        .into_iter()
        .filter_map(|change| match change {
            Change::DeleteExchange { vhost, name } => Some(Subject::Exchange(vhost, name)),
            _ => None,
        })
        .collect()
}

fn subject_of_queue(queue: &Arc<QueueRecord>) -> Subject {
    match queue.exclusive_owner {
        Some(connection) => Subject::Owner(connection),
        None => Subject::Queue(queue.id),
    }
}

/// Returns true for a request whose client no longer waits. A connection that has ended never waits for its release.
fn is_abandoned(message: &Message) -> bool {
    let Message::Request(pending) = message else {
        return false;
    };
    pending.reply.is_closed() && !releases_connection(&pending.request)
}

fn releases_connection(request: &MetadataRequest) -> bool {
    matches!(request, MetadataRequest::Topology(request) if request.action == Action::ReleaseConnection)
}

/// Returns the error for a request whose flush has left dead letters in `queue`.
pub(super) fn would_drop_dead_letters(queue: &QueueRecord) -> Exception {
    let text = format!(
        "the change would drop dead letters still waiting in queue '{}' in vhost '{}'; try again later. If their target is \
         full, free up space there",
        queue.name, queue.vhost
    );
    Exception::channel(ReplyCode::PreconditionFailed, text)
}

fn too_many_flushes(vhost: &str) -> Exception {
    let text = format!(
        "other changes in vhost '{vhost}' are waiting for the dead letters of {FLUSHES_OF_VHOST} queues; try again later"
    );
    Exception::channel(ReplyCode::PreconditionFailed, text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::sync::oneshot;
    use warren_model::ShardId;
    use warren_queue::Flushed;
    use warren_topology::limits::TopologyLimits;
    use warren_topology::{Administration, Bind, Identity, Request};

    use super::*;
    use crate::limits::SHARDS;
    use crate::mailbox::inbox::{ShardMessage, inbox};
    use crate::mailbox::metadata::MetadataResult;

    type Answer = oneshot::Receiver<MetadataResult>;

    /// A topology with the queue `work`, whose flushes end when the test waits for them.
    struct Fixture {
        deferred: DeferredRequests,
        topology: Topology,
        queue: Arc<QueueRecord>,
        shards: Arc<[InboxSender]>,
    }

    impl Fixture {
        fn new(exclusive_owner: Option<ConnectionId>) -> Self {
            let queue = Arc::new(QueueRecord {
                id: QueueId(1),
                shard: ShardId(1),
                vhost: Arc::from("/"),
                name: Arc::from("work"),
                durable: false,
                auto_delete: false,
                exclusive_owner,
                arguments: Bytes::new(),
            });
            let mut topology = Topology::new(SHARDS, TopologyLimits::default());
            topology.apply(&Change::CreateQueue(Arc::clone(&queue)));
            let (sender, mut inbox) = inbox(1 << 20);
            tokio::spawn(async move {
                let mut messages = Vec::new();
                while inbox.recv_many(&mut messages, 1).await > 0 {
                    if let Some(ShardMessage::FlushDeadLetters { reply, .. }) = messages.pop() {
                        let _ = reply.send(Flushed::Completely);
                    }
                }
            });
            Self {
                deferred: DeferredRequests::default(),
                topology,
                queue,
                shards: Arc::from([sender.clone(), sender]),
            }
        }

        /// Defers a request for `flushes` queues. Returns false if it is refused.
        fn defer(&mut self, action: Action, flushes: usize) -> bool {
            let (pending, mut answer) = request(action);
            let queues = vec![Arc::clone(&self.queue); flushes];
            self.deferred
                .defer_request(pending, queues, &self.topology, &self.shards);
            answer.try_recv().is_err()
        }

        /// Returns the channel for the answer if the request has to wait.
        fn keep(&mut self, action: Action) -> Option<Answer> {
            let (pending, answer) = request(action);
            let free = self
                .deferred
                .keep_in_order(Message::Request(pending), &self.topology);
            free.is_none().then_some(answer)
        }

        async fn resumed_actions(&mut self) -> Vec<Action> {
            let mut actions = Vec::new();
            while !self.deferred.tasks.is_empty() {
                for message in self.deferred.resume().await.unwrap_or_default() {
                    if let Message::Request(pending) = message
                        && let MetadataRequest::Topology(request) = *pending.request
                    {
                        actions.push(request.action);
                    }
                }
            }
            actions
        }
    }

    fn request(action: Action) -> (PendingRequest, Answer) {
        let (reply, answer) = oneshot::channel();
        let request = MetadataRequest::Topology(Request {
            connection: ConnectionId(7),
            identity: Identity::Node(Arc::from("node")),
            vhost: Arc::from("/"),
            action,
        });
        (PendingRequest::new(request, reply), answer)
    }

    fn binding() -> Bind {
        Bind {
            source: String::from("amq.fanout"),
            destination: String::from("work"),
            routing_key: String::new(),
            arguments: Bytes::new(),
        }
    }

    fn delete_policy(name: &str) -> Action {
        Action::Administer(Administration::DeletePolicy {
            name: name.to_owned(),
            operator: false,
        })
    }

    #[tokio::test]
    async fn binding_does_not_overtake_a_removal_that_would_undo_it() {
        let delete_exchange = Action::DeleteExchange {
            name: binding().source,
            if_unused: false,
        };
        let bind = Action::BindQueue(binding());
        for (owner, removal) in [
            (None, Action::UnbindQueue(binding())),
            (None, delete_exchange),
            (Some(ConnectionId(7)), Action::ReleaseConnection),
        ] {
            let mut fixture = Fixture::new(owner);
            fixture.defer(removal.clone(), 1);
            let _answer = fixture.keep(bind.clone());
            assert!(fixture.keep(delete_policy("other")).is_none());
            assert_eq!(fixture.resumed_actions().await, [removal, bind.clone()]);
            assert!(fixture.keep(bind.clone()).is_none());
        }
    }

    #[tokio::test]
    async fn policies_keep_their_order_without_abandoned_requests() {
        let mut fixture = Fixture::new(None);
        fixture.defer(delete_policy("first"), 1);
        let _second = fixture.keep(delete_policy("second"));
        drop(fixture.keep(delete_policy("abandoned")));
        let _third = fixture.keep(delete_policy("third"));
        let expected = ["first", "second", "third"].map(delete_policy);
        assert_eq!(fixture.resumed_actions().await, expected);
    }

    #[tokio::test]
    async fn requests_beyond_the_limit_of_their_virtual_host_are_refused() {
        let mut fixture = Fixture::new(None);
        assert!(fixture.defer(delete_policy("all"), FLUSHES_OF_VHOST));
        assert!(!fixture.defer(Action::UnbindQueue(binding()), 1));
        assert!(fixture.defer(Action::ReleaseConnection, 1));
        fixture.resumed_actions().await;
        assert!(fixture.deferred.flushes.is_empty());
    }
}
