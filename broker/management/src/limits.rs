//! Size limits and timeouts for the management API, and what happens when each is reached.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Longest grace period for a replaced password, in seconds. Asking for more gets status 400.
pub(crate) const PREVIOUS_PASSWORD_SECONDS: u64 = 86_400;

/// Maximum request body size (status 413). Definitions may be as large as
/// [`warren_definitions::limits::DEFINITIONS_BYTES`].
pub(crate) const BODY_BYTES: u64 = 1 << 20;

/// Timeout for receiving a request body (status 408).
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum page size (status 400), as in RabbitMQ.
pub(crate) const PAGE_ITEMS: usize = 500;

/// Capacity of the rate limiter's cache, which may hold up to twice this many users. An evicted user gets a fresh
/// burst.
pub(crate) const REQUEST_RATES: usize = 10_000;

/// Maximum concurrent in-process AMQP clients; further requests wait. Each may hold [`GET_BYTES`] plus one message.
pub(crate) const INTERNAL_CLIENTS: usize = 8;

/// Timeout for publishing or getting messages (status 503).
pub(crate) const INTERNAL_CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum messages per get request (status 400).
pub(crate) const GET_MESSAGES: usize = 1_000;

/// Messages a move or replay publishes before waiting for confirms. A crash can leave up to this many in both queues.
pub(crate) const MOVE_BATCH_MESSAGES: usize = 256;

/// Maximum bytes in a move or replay batch. The last message may overshoot.
pub(crate) const MOVE_BATCH_BYTES: u64 = 1 << 20;

/// A length-limited destination needs spare capacity for this many batches. Otherwise messages move one at a time.
pub(crate) const MOVE_BATCH_ROOM: u64 = 32;

/// With `max-stored-bytes`, a batch is capped at that quota divided by this. Its messages count against both queues and
/// must fit in the reserve.
pub(crate) const MOVE_BATCH_SHARE: u64 = 32;

/// Maximum bytes of payloads and headers in one response. The last message may overshoot.
pub(crate) const GET_BYTES: usize = 16 << 20;

/// Maximum list responses (including messages) in progress, and half that per tenant. Further requests wait up to
/// [`REQUEST_QUEUE_TIMEOUT`], then get status 503. Administrators have a separate pool of the same size.
pub(crate) const ANSWERS_AT_ONCE: usize = 4;

/// Maximum request bodies in memory, each up to [`BODY_BYTES`], and half that per tenant. Further requests wait up to
/// [`REQUEST_QUEUE_TIMEOUT`], then get status 503.
pub(crate) const BODIES_AT_ONCE: usize = 16;

/// Bodies up to this size don't count towards [`BODIES_AT_ONCE`].
pub(crate) const SMALL_BODY_BYTES: u64 = 16 << 10;

/// Maximum definitions documents over [`BODY_BYTES`] in memory. Importing one takes several times its size.
pub(crate) const DEFINITIONS_AT_ONCE: usize = 1;

/// Maximum single-object responses in progress, and separately tails. An object can still be large: a queue includes
/// all its consumers.
pub(crate) const OBJECTS_AT_ONCE: usize = 16;

/// How long a request waits for a permit or for memory before it gets status 503.
pub(crate) const REQUEST_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a waiting request polls for memory.
pub(crate) const RESPONSE_MEMORY_INTERVAL: Duration = Duration::from_millis(100);

/// Bytes any request may allocate without a reservation, so that an administrator can still free memory on a full node.
pub(crate) const REQUEST_OWN_BYTES: u64 = 32 << 10;

/// Extra unreserved bytes for the few requests holding a large-response permit.
pub(crate) const RESPONSE_OWN_BYTES: u64 = 512 << 10;

/// One request's body and messages may use the memory limit divided by this (status 503).
pub(crate) const REQUEST_MEMORY_SHARE: u64 = 4;

/// List items encoded in one go before yielding.
pub(crate) const LIST_PART: usize = 200;

/// Maximum names in the `columns` parameter (status 400).
pub(crate) const COLUMNS: usize = 100;

/// Maximum concurrent readers of `/api/warren/statistics` (status 503). The operator shares readers between namespaces,
/// with up to [`STATISTICS_QUEUES`] queues each.
pub(crate) const STATISTICS_AT_ONCE: usize = 128;

/// Maximum queue names and patterns per drain or statistics reader (status 400).
pub(crate) const STATISTICS_QUEUES: usize = 256;

/// Maximum queues reported per pattern in `/api/warren/statistics`. Beyond that, the line is flagged `truncated`.
pub(crate) const PATTERN_QUEUES: usize = 256;

/// Maximum length of a drain's queue name or pattern (status 400). Enough for any 255 UTF-8 characters.
pub(crate) const SELECTOR_BYTES: usize = 1_024;

/// How long a stream of statistics or a tail lasts. The reader must then reconnect and authenticate again.
pub(crate) const STREAM_LIFETIME: Duration = Duration::from_secs(600);

/// Maximum bytes of each payload in a tail. Longer ones are truncated.
pub(crate) const TAIL_PAYLOAD_BYTES: usize = 64 << 10;

/// Maximum length of the text to search messages for (status 400).
pub(crate) const SEARCH_TEXT_BYTES: usize = 1_024;

/// Allowed drain durations in seconds (status 400). An hour comfortably covers a typical pod shutdown.
pub(crate) const DRAIN_SECONDS: RangeInclusive<u64> = 1..=3_600;

/// Maximum consumers in the operator's scaling report (status 400).
pub(crate) const SCALED_CONSUMERS: usize = 1_000;

/// Changes in the pod count that are kept for each autoscaled queue's chart, at 16 bytes each. The oldest are dropped
/// first.
pub(crate) const POD_COUNT_CHANGES: usize = 256;

/// How long a scaling report stays visible. The operator resends it every minute.
pub(crate) const SCALING_REPORT_TIME: Duration = Duration::from_secs(180);

/// Maximum lifetime of a UI session.
pub(crate) const SESSION_TIME: Duration = Duration::from_secs(8 * 3_600);

/// Idle timeout of a UI session.
pub(crate) const SESSION_IDLE_TIME: Duration = Duration::from_secs(3_600);

/// How long a one-time login code stays valid: long enough to start a browser, or to paste the link into one.
pub(crate) const LOGIN_CODE_TIME: Duration = Duration::from_secs(120);

/// Maximum UI sessions. A new login evicts the least recently used.
pub(crate) const SESSIONS: usize = 1_024;

/// Maximum UI sessions per user, or per namespace for ServiceAccounts.
pub(crate) const SESSIONS_OF_TENANT: usize = 64;

/// Request IDs remembered per session. Browsers retry immediately, so a short history is enough.
pub(crate) const SESSION_REQUEST_IDS: usize = 256;

/// Default handler timeout (status 503).
pub(crate) const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Handler timeout for importing or exporting definitions.
pub(crate) const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);
