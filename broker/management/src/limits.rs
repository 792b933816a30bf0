//! The limits of the management API, shovels and migrations, with the effect of reaching each of them.
//! `warren_node::limits` has those of the node.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Size of a definitions file in bytes. With a larger one, the node does not start.
pub(crate) const DEFINITIONS_BYTES: u64 = 64 << 20;

/// Maximum time in seconds for which a replaced password stays valid, which is one day. A request
/// for more gets status 400.
pub(crate) const PREVIOUS_PASSWORD_SECONDS: u64 = 86_400;

/// Bytes of a request body to the management API. A longer one gets status 413. Definitions may
/// have [`DEFINITIONS_BYTES`].
pub(crate) const BODY_BYTES: u64 = 1 << 20;

/// Time in which a request body to the management API has to arrive. After that, the response has
/// status 408.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Items on a page of the management API. A request for more gets status 400, as in RabbitMQ.
pub(crate) const PAGE_ITEMS: usize = 500;

/// Capacity of the cache of users' request rates. The cache keeps up to twice as many. An evicted
/// user has its whole burst again.
pub(crate) const REQUEST_RATES: usize = 10_000;

/// Requests to the management API that use an internal AMQP client at once. Others wait. Each may
/// hold [`GET_BYTES`] and one more message.
pub(crate) const INTERNAL_CLIENTS: usize = 8;

/// Time in which the management API has to publish or get messages. After that, the response has
/// status 503.
pub(crate) const INTERNAL_CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes of the messages that the destination of a shovel has not confirmed. Beyond them, the shovel does not read from its
/// source.
pub(crate) const SHOVEL_PENDING_BYTES: usize = 4 << 20;

/// Bytes of messages that each shovel may hold without a reservation. Many shovels on a small node get fewer.
pub(crate) const SHOVEL_OWN_BYTES: u64 = 256 << 10;

/// The shovels of a virtual host share the memory limit divided by this number, beyond their own bytes. The last message may
/// exceed the share.
pub(crate) const SHOVEL_MEMORY_SHARE: u64 = 32;

/// A shovel reads messages beyond `max_message_bytes` up to the memory limit divided by this number. It waits at a larger one.
pub(crate) const SHOVEL_MESSAGE_SHARE: u64 = 4;

/// Percentage of the memory limit up to which the messages of shovels may fill the node. The hard stop begins at 85.
pub(crate) const SHOVEL_MEMORY_CEILING_PERCENT: u64 = 80;

/// Shares that the shovels of all virtual hosts may use together. Further large messages wait at their sources.
pub(crate) const SHOVEL_SHARES: u64 = 4;

/// Bytes of frames for its destination from which a shovel encodes no more. It encodes a larger body in parts of this size.
pub(crate) const SHOVEL_WRITE_BYTES: usize = 64 << 10;

/// Time for which a shovel has to wait without moving a message until its state is `blocked`.
pub(crate) const SHOVEL_BLOCKED_TIME: Duration = Duration::from_secs(3);

/// Memory of the parsed settings of a shovel. Only deeply nested arguments or headers need more, and get status 400.
pub(crate) const SHOVEL_SETTINGS_BYTES: u64 = 128 << 10;

/// Bytes of one read of a shovel.
pub(crate) const SHOVEL_READ_BYTES: usize = 64 << 10;

/// Queues of a migration that move at the same time. Each mover has one connection to the source.
pub(crate) const MIGRATION_MOVERS: usize = 4;

/// Bytes of messages that a mover publishes before it waits for their confirms. A larger message needs a reservation.
pub(crate) const MIGRATION_BATCH_BYTES: usize = 1 << 20;

/// Unacknowledged messages of a mover. After a lost connection, up to twice as many may arrive again.
pub(crate) const MIGRATION_WINDOW: u16 = 2_048;

/// Bytes of these messages, estimated from earlier ones.
pub(crate) const MIGRATION_WINDOW_BYTES: u64 = 16 << 20;

/// Time in which a broker has to answer a mover. After that, the mover connects again.
pub(crate) const MIGRATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Warnings or blockers in the plan and the status of a migration. Further ones are only counted.
pub(crate) const MIGRATION_NOTES: usize = 100;

/// A response of a migration's source may have the memory limit divided by this number, up to [`DEFINITIONS_BYTES`].
pub(crate) const MIGRATION_RESPONSE_SHARE: u64 = 16;

/// A list of a migration's source may have one entry for this many bytes of the memory limit.
pub(crate) const MIGRATION_ENTRY_BYTES: u64 = 4 << 10;

/// Messages that one request to the management API may get. A request for more gets status 400.
pub(crate) const GET_MESSAGES: usize = 1_000;

/// Messages that a move or replay publishes before it waits for their confirms. A crash can leave them in both queues.
pub(crate) const MOVE_BATCH_MESSAGES: usize = 256;

/// Bytes of these messages. The last one may exceed it.
pub(crate) const MOVE_BATCH_BYTES: u64 = 1 << 20;

/// Number of such batches for which a queue with a length limit needs room. With less room, messages move one at a time.
pub(crate) const MOVE_BATCH_ROOM: u64 = 32;

/// In a virtual host with `max-stored-bytes`, the messages of a batch may use that limit divided by this number. They count in both
/// queues, and have to fit into the reserve.
pub(crate) const MOVE_BATCH_SHARE: u64 = 32;

/// Bytes of messages and their headers in one response of the management API. The last message may
/// exceed it.
pub(crate) const GET_BYTES: usize = 16 << 20;

/// Lists that the management API creates at once, including messages. One user gets half of them.
/// Others wait up to [`REQUEST_QUEUE_TIMEOUT`] and then get status 503. Administrators have as many of their own.
pub(crate) const ANSWERS_AT_ONCE: usize = 4;

/// Request bodies to the management API that are in memory at once, each up to [`BODY_BYTES`]. One
/// user gets half of them. Others wait up to [`REQUEST_QUEUE_TIMEOUT`] and then get status 503.
pub(crate) const BODIES_AT_ONCE: usize = 16;

/// Request bodies of up to this many bytes are not limited in number.
pub(crate) const SMALL_BODY_BYTES: u64 = 16 << 10;

/// Definitions larger than [`BODY_BYTES`] that are in memory at once. Their import needs several
/// times their size.
pub(crate) const DEFINITIONS_AT_ONCE: usize = 1;

/// Memory that an import of definitions needs, as a multiple of the document's size.
pub(crate) const DEFINITIONS_MEMORY: u64 = 7;

/// Responses about single objects that the management API creates at once. They contain lists, such
/// as the consumers of a queue.
pub(crate) const OBJECTS_AT_ONCE: usize = 16;

/// See [`ANSWERS_AT_ONCE`].
pub(crate) const REQUEST_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval in which a request checks whether there is memory for its response.
pub(crate) const RESPONSE_MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes that each request to the management API may allocate without a reservation, so that an administrator can free memory.
pub(crate) const REQUEST_OWN_BYTES: u64 = 32 << 10;

/// Further such bytes for the few requests that have the permit for a large response.
pub(crate) const RESPONSE_OWN_BYTES: u64 = 512 << 10;

/// The body and the messages of one request to the management API may use the memory limit divided by this number. A request
/// that needs more gets status 503.
pub(crate) const REQUEST_MEMORY_SHARE: u64 = 4;

/// Items of a list of the management API that are encoded without a pause.
pub(crate) const LIST_PART: usize = 200;

/// Columns that a request to the management API may select. A request for more gets status 400.
pub(crate) const COLUMNS: usize = 100;

/// Concurrent readers of `/api/warren/statistics`. Another one gets status 503. The operator's namespaces share
/// readers, each with up to [`STATISTICS_QUEUES`] queues.
pub(crate) const STATISTICS_AT_ONCE: usize = 128;

/// Names and patterns of queues in a drain, or for a reader of `/api/warren/statistics`. A request with more gets status 400.
pub(crate) const STATISTICS_QUEUES: usize = 256;

/// Queues of one pattern in `/api/warren/statistics`. The line of a pattern with more has the flag `truncated`.
pub(crate) const PATTERN_QUEUES: usize = 256;

/// Bytes of a name or pattern in a drain. That is room for 255 characters of any length. A longer one gets status 400.
pub(crate) const SELECTOR_BYTES: usize = 1_024;

/// Time after which a response of `/api/warren/statistics` ends. The reader has to log in again.
pub(crate) const STATISTICS_LIFETIME: Duration = Duration::from_secs(600);

/// Seconds for which a client may be drained. Other values get status 400. An hour is longer than
/// the usual time for a pod to end.
pub(crate) const DRAIN_SECONDS: RangeInclusive<u64> = 1..=3_600;

/// Consumers in a report of the operator. A report with more gets status 400.
pub(crate) const SCALED_CONSUMERS: usize = 1_000;

/// Age at which such a report is not shown any more. The operator repeats it each minute.
pub(crate) const SCALING_REPORT_TIME: Duration = Duration::from_secs(180);

/// Time after the login at which a session of the management UI ends.
pub(crate) const SESSION_TIME: Duration = Duration::from_secs(8 * 3_600);

/// Time without a request after which such a session ends.
pub(crate) const SESSION_IDLE_TIME: Duration = Duration::from_secs(3_600);

/// Sessions of the management UI. A further login ends the least recently used one.
pub(crate) const SESSIONS: usize = 1_024;

/// Such sessions of one user, or of all ServiceAccounts of a namespace.
pub(crate) const SESSIONS_OF_TENANT: usize = 64;

/// Request ids that such a session remembers. A browser repeats a request at once, so few others come in between.
pub(crate) const SESSION_REQUEST_IDS: usize = 256;

/// Time in which the management API has to respond. After that, the response has status 503.
pub(crate) const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Time in which an import or export of definitions has to end.
pub(crate) const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// Time after which a shovel that cannot run is a problem of the node. A restart of the other broker takes less.
pub(crate) const SHOVEL_FAILURE_TIME: Duration = Duration::from_secs(20);

/// Time for which a shovel has to run to end its failure. It can connect, and then fail at its first message.
pub(crate) const SHOVEL_RECOVERY_TIME: Duration = Duration::from_secs(5);
