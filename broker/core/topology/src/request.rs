//! Requests to the topology and their results.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::ConnectionId;

use super::access_control::Identity;
use super::administration::Administration;
use super::change::Change;
use super::records::QueueRecord;
#[cfg(doc)]
use crate::limits::QUEUES_DELETED_AT_ONCE;

/// A request to the topology. Names are exactly as the client sent them;
/// [`super::Topology::prepare`] normalises them as RabbitMQ does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The requesting connection, which owns the exclusive queues that it declares.
    pub connection: ConnectionId,
    /// Identity whose permissions apply.
    pub identity: Identity,
    /// Virtual host of the connection or of the administrative request.
    pub vhost: Arc<str>,
    /// The requested action.
    pub action: Action,
}

/// What a request asks for. Every `arguments` field holds a valid encoded field table, without the
/// length prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// `exchange.declare`
    DeclareExchange(ExchangeDeclaration),
    /// `exchange.delete`
    DeleteExchange {
        /// Name of the exchange.
        name: String,
        /// Return an error if the exchange is the source of a binding.
        if_unused: bool,
    },
    /// `exchange.bind`
    BindExchange(Bind),
    /// `exchange.unbind`
    UnbindExchange(Bind),
    /// `queue.declare`
    DeclareQueue(QueueDeclaration),
    /// Declares a queue that replaces an existing one of the same name. See
    /// [`QueueRecord::replaced_name`].
    ReplaceQueue(QueueDeclaration),
    /// `queue.bind`. The session has already resolved an empty queue name to the channel's last
    /// declared queue.
    BindQueue(Bind),
    /// `queue.unbind`
    UnbindQueue(Bind),
    /// An administrative request, for example from the management API.
    Administer(Administration),
    /// Deletes the exclusive queues of a closed connection.
    ReleaseConnection,
}

impl Action {
    /// Returns whether the action may change a policy or an operator policy.
    pub fn changes_policies(&self) -> bool {
        matches!(
            self,
            Self::Administer(
                Administration::PutPolicy(_)
                    | Administration::PutPolicies(_)
                    | Administration::DeletePolicy { .. }
            )
        )
    }
}

/// The fields of `exchange.declare`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangeDeclaration {
    /// Name of the exchange.
    pub name: String,
    /// Type of the exchange.
    pub kind: String,
    /// Only check that the exchange exists. All fields but the name are ignored.
    pub passive: bool,
    /// The exchange survives a restart.
    pub durable: bool,
    /// Delete the exchange when its last binding is removed.
    pub auto_delete: bool,
    /// Reject publishes from clients.
    pub internal: bool,
    /// Encoded arguments.
    pub arguments: Bytes,
}

/// The fields of `queue.declare`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueDeclaration {
    /// Name of the queue, or an empty string for a generated name.
    pub name: String,
    /// The name to use if `name` is empty: `amq.gen-` plus 128 random bits. The caller generates
    /// it, because this crate has no source of randomness. If it equals `name`, the client is
    /// restoring a queue that the broker named earlier.
    pub generated_name: String,
    /// Only check that the queue exists. All fields but the name are ignored.
    pub passive: bool,
    /// The queue survives a restart.
    pub durable: bool,
    /// Restrict the queue to this connection, and delete it with the connection.
    pub exclusive: bool,
    /// Delete the queue when its last consumer leaves.
    pub auto_delete: bool,
    /// Encoded arguments.
    pub arguments: Bytes,
}

/// Fields of the methods that create and delete bindings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind {
    /// Name of the source exchange.
    pub source: String,
    /// Name of the destination queue or exchange.
    pub destination: String,
    /// The binding key.
    pub routing_key: String,
    /// Encoded arguments. Headers exchanges compare them with message headers.
    pub arguments: Bytes,
}

/// Result of a valid request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepared {
    /// Changes to apply together, in this order. Empty if the topology already has the requested
    /// state.
    pub changes: Vec<Change>,
    /// The reply to send once the changes have been applied.
    pub outcome: Outcome,
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Success.
    Done,
    /// The declared queue. `queue.declare-ok` also needs its message and consumer counts from the
    /// shard.
    Queue(Arc<QueueRecord>),
    /// Queues that are deleted with their connection or virtual host. Their shards must delete them
    /// too.
    Released(Vec<Arc<QueueRecord>>),
    /// Like [`Self::Released`], but only the first [`QUEUES_DELETED_AT_ONCE`] queues. The caller
    /// must delete them and repeat the request.
    PartlyReleased(Vec<Arc<QueueRecord>>),
}

impl Outcome {
    /// Returns the queues that are deleted with their connection or virtual host.
    pub fn released(&self) -> &[Arc<QueueRecord>] {
        match self {
            Self::Released(queues) | Self::PartlyReleased(queues) => queues,
            Self::Done | Self::Queue(_) => &[],
        }
    }
}
