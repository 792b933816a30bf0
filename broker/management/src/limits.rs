//! Size limits and timeouts for the management API, and what happens when each is reached.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum time in seconds for which a replaced password stays valid, which is one day. A request
/// for more gets status 400.
pub(crate) const PREVIOUS_PASSWORD_SECONDS: u64 = 86_400;

/// Bytes of a request body to the management API. A longer one gets status 413. Definitions may
/// have [`warren_definitions::limits::DEFINITIONS_BYTES`].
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
