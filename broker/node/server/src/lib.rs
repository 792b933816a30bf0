//! Serves AMQP clients.
//!
//! `listener` accepts sockets, and `internal_connection` opens pipes for clients in this process. Each one gets a task in `connection`,
//! which moves bytes between its stream and a [`Session`](warren_core::session::Session).

mod connection;
mod internal_connection;
mod listener;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use arc_swap::ArcSwap;
use tokio_util::task::TaskTracker;
use warren_amqp::RabbitMqVersion;
use warren_core::ConnectionId;
use warren_core::limits::{FRAME_MAX, MessageLimits};
use warren_core::queue::ShardInput;
use warren_core::session::PasswordMechanisms;
use warren_core::topology::{QueueRecord, Topology};
use warren_platform::limits::INCOMPLETE_FRAME_BYTES;

use crate::alarms::Alarms;
use crate::authentication::Authenticator;
use crate::clock::lease::Lease;
use crate::connections::Connections;
use crate::mailbox::inbox::{InboxSender, ShardMessage};
use crate::mailbox::metadata::MetadataHandle;
use crate::mailbox::stopping::Stopping;
use crate::network::handshakes::Handshakes;
use crate::observability::metrics::Metrics;
use crate::observability::traces::Traces;
use crate::overload::input_memory::InputEviction;
use crate::overload::publish_volume::PublishVolumes;
use crate::overload::vhost_quotas::VhostQuotas;
use crate::paging::Paging;
use crate::shard::drains::Drains;
use crate::statistics::Statistics;

pub use connection::HoldReason;
pub use internal_connection::{connect_inside, connect_mover};
pub use listener::Admission;
pub(crate) use listener::listen;

/// The read buffer must fit the largest frame, including its header and end marker.
const _: () = assert!(FRAME_MAX as usize + 16 <= INCOMPLETE_FRAME_BYTES);

/// Settings, limits and channels used by all AMQP connections. Other features use it to open
/// [in-process connections](connect_inside) and to read its limits.
pub struct AmqpServer {
    // Routing of messages and declarations.
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    /// Shard inboxes, indexed by shard number. Index 0 is the metadata shard's and is unused.
    pub(crate) shards: Vec<InboxSender>,
    pub(crate) metadata: MetadataHandle,
    pub(crate) connections: Arc<Connections>,
    pub(crate) lease: Lease,

    // Connection setup and teardown.
    pub(crate) last_connection: AtomicU64,
    /// Connections that have not opened a virtual host.
    pub(crate) handshakes: Handshakes,
    pub(crate) authentication: Arc<Authenticator>,
    /// The mechanisms with which clients can send a password or token.
    pub password_mechanisms: PasswordMechanisms,
    /// Heartbeat interval that the node proposes to clients.
    pub(crate) heartbeat_secs: u16,
    /// The setting `rabbitmq_compatibility`.
    pub rabbitmq_version: RabbitMqVersion,
    /// Pods and addresses whose consumers get no new messages.
    pub(crate) drains: Arc<Drains>,
    pub(crate) tasks: TaskTracker,
    pub(crate) stopping: Stopping,
    /// The start of the monotonic time that sessions use.
    pub(crate) started: Instant,

    // Limits.
    /// Maximum sizes of a message.
    pub message_limits: MessageLimits,
    pub(crate) alarms: Arc<Alarms>,
    /// Publish volume per user, which decides who is exempt from a memory alarm.
    pub(crate) publish_volumes: PublishVolumes,
    /// Storage quotas and publish rate limits of virtual hosts.
    pub(crate) quotas: Arc<VhostQuotas>,
    pub(crate) input_eviction: InputEviction,
    /// Keeps the output of busy consumers on disk.
    pub(crate) paging: Arc<Paging>,

    // Observability.
    pub(crate) metrics: Metrics,
    pub(crate) statistics: Arc<Statistics>,
    /// The exporter of trace spans. `None` if traces are disabled.
    pub(crate) traces: Option<Traces>,
}

impl AmqpServer {
    /// Restarts the `x-expires` time of a queue, as a `queue.declare` does.
    pub async fn record_queue_use(&self, queue: &QueueRecord) {
        // The node ignores the answer.
        let count = ShardInput::Count {
            queue: queue.id,
            connection: ConnectionId::NODE,
        };
        let shard = &self.shards[usize::from(queue.shard.0)];
        // Shards stop only when the node stops.
        let _ = shard.send(ShardMessage::Inputs(vec![count])).await;
    }

    fn next_connection_id(&self) -> ConnectionId {
        ConnectionId(self.last_connection.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Returns the monotonic time since the node's start.
    fn now(&self) -> warren_core::Instant {
        warren_core::Instant(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts a time of day to monotonic time. A time in the past becomes the current time.
    fn machine_time(&self, at: SystemTime) -> warren_core::Instant {
        let ahead = at.duration_since(SystemTime::now()).unwrap_or_default();
        self.now()
            .after_millis(u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX))
    }
}
