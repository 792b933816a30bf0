//! Serves AMQP clients.
//!
//! `listener` accepts sockets, and `internal_connection` opens pipes for clients in this process. Each one gets a task in `connection`,
//! which moves bytes between its stream and a [`Session`](warren_session::Session).

mod connection;
mod internal_connection;
pub mod limits;
mod listener;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Instant, SystemTime};

use arc_swap::ArcSwap;
use tokio_util::task::TaskTracker;
use warren_amqp::RabbitMqVersion;
use warren_auth::Authenticator;
use warren_engine::connections::Connections;
use warren_engine::mailbox::inbox::{InboxSender, ShardMessage};
use warren_engine::mailbox::metadata::MetadataHandle;
use warren_engine::mailbox::stopping::Stopping;
use warren_engine::overload::input_memory::InputEviction;
use warren_engine::overload::publish_volume::PublishVolumes;
use warren_engine::overload::vhost_quotas::VhostQuotas;
use warren_engine::paging::Paging;
use warren_engine::shard::drains::Drains;
use warren_engine::statistics::Statistics;
use warren_model::ConnectionId;
use warren_net::handshakes::Handshakes;
use warren_platform::limits::INCOMPLETE_FRAME_BYTES;
use warren_queue::ShardInput;
use warren_resources::alarms::Alarms;
use warren_resources::clock::lease::Lease;
use warren_session::PasswordMechanisms;
use warren_session::limits::MessageLimits;
use warren_telemetry::metrics::Metrics;
use warren_telemetry::traces::Traces;
use warren_topology::{QueueRecord, Topology};

use warren_session::limits::FRAME_MAX;

pub use connection::HoldReason;
pub use internal_connection::{connect_inside, connect_mover};
pub use listener::Admission;
pub use listener::listen;

/// The read buffer must fit the largest frame, including its header and end marker.
const _: () = assert!(FRAME_MAX as usize + 16 <= INCOMPLETE_FRAME_BYTES);

/// Settings, limits and channels used by all AMQP connections. Other features use it to open
/// [in-process connections](connect_inside) and to read its limits.
pub struct AmqpServer {
    // Routing of messages and declarations.
    /// The latest topology snapshot, used to route messages and look up declarations.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Shard inboxes, indexed by shard number. Index 0 is the metadata shard's and is unused.
    pub shards: Vec<InboxSender>,
    /// Sends topology changes, such as declarations, to the metadata task.
    pub metadata: MetadataHandle,
    /// The registry of open connections, through which deliveries, confirms and answers reach them.
    pub connections: Arc<Connections>,
    /// This node's leader lease. Connections hold back their output while it is not valid.
    pub lease: Lease,

    // Connection setup and teardown.
    /// The most recently assigned connection id, or 0 before the first connection.
    pub last_connection: AtomicU64,
    /// Connections that have not opened a virtual host.
    pub handshakes: Handshakes,
    /// Checks the credentials of clients that log in.
    pub authentication: Arc<Authenticator>,
    /// The mechanisms with which clients can send a password or token.
    pub password_mechanisms: PasswordMechanisms,
    /// Heartbeat interval that the node proposes to clients.
    pub heartbeat_secs: u16,
    /// The setting `rabbitmq_compatibility`.
    pub rabbitmq_version: RabbitMqVersion,
    /// Pods and addresses whose consumers get no new messages.
    pub drains: Arc<Drains>,
    /// Tracks the connection tasks, so that shutdown can wait for them.
    pub tasks: TaskTracker,
    /// Set when shutdown begins, which stops the listeners and closes the connections.
    pub stopping: Stopping,
    /// The start of the monotonic time that sessions use.
    pub started: Instant,

    // Limits.
    /// Maximum sizes of a message.
    pub message_limits: MessageLimits,
    /// The memory and disk alarms, which block publishers.
    pub alarms: Arc<Alarms>,
    /// Publish volume per user, which decides who is exempt from a memory alarm.
    pub publish_volumes: PublishVolumes,
    /// Storage quotas and publish rate limits of virtual hosts.
    pub quotas: Arc<VhostQuotas>,
    /// Disconnects the clients that hold the most incomplete input when memory is short.
    pub input_eviction: InputEviction,
    /// Keeps the output of busy consumers on disk.
    pub paging: Arc<Paging>,

    // Observability.
    /// The node-wide Prometheus metrics that connections update.
    pub metrics: Metrics,
    /// Collects statistics and samples rates for the management API.
    pub statistics: Arc<Statistics>,
    /// The exporter of trace spans. `None` if traces are disabled.
    pub traces: Option<Traces>,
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
    fn now(&self) -> warren_model::Instant {
        warren_model::Instant(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts a time of day to monotonic time. A time in the past becomes the current time.
    fn machine_time(&self, at: SystemTime) -> warren_model::Instant {
        let ahead = at.duration_since(SystemTime::now()).unwrap_or_default();
        self.now()
            .after_millis(u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX))
    }
}
