//! A node's size limits and timeouts, and what happens when each is reached.
//!
//! Limits on memory classes are in [`warren_budget`], those of the state machines in
//! `warren_core::limits`, socket limits in `warren_platform::limits`, and management API limits in
//! `broker/management/src/limits.rs`.

use std::num::NonZeroU16;
use std::time::Duration;

/// Number of shards that hold queues. Each queue's shard is persisted, so this number may grow but
/// must never shrink.
pub(crate) const SHARDS: NonZeroU16 = NonZeroU16::new(32).expect("32 is not 0");

/// Length of each port's accept queue, which the kernel caps at `net.core.somaxconn`. When it is
/// full, the kernel ignores new connections and clients retry after a second.
pub(crate) const LISTEN_BACKLOG: u32 = 4_096;

/// Socket read size during an alarm. It is small because thousands of publishers may be blocked
/// after one read, and each holds its bytes until the alarm clears.
pub(crate) const ALARM_READ_BYTES: usize = 8 << 10;

/// Highest publish rate at which a user counts as a low-volume publisher, and so may keep
/// publishing during a memory alarm.
pub(crate) const LIGHT_BYTES_PER_SECOND: u64 = 128 << 10;

/// Number of users whose publish volume is tracked. An evicted user starts again from zero.
pub(crate) const PUBLISHING_USERS: usize = 1_000;

/// Unread socket data at which a blocked client is probed with heartbeats, because its FIN could be
/// stuck behind data that it can't send.
pub(crate) const PROBED_UNREAD_BYTES: u64 = 16 << 10;

/// Interval between the heartbeats and TCP keepalive probes that check whether a blocked client is
/// alive.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a blocked client's host may leave probes unacknowledged before the connection is
/// closed.
pub(crate) const PROBE_TIMEOUT_MILLIS: u32 = 15_000;

/// How often a blocked connection checks whether its client has disconnected, and retries a pending
/// storage quota reservation.
pub(crate) const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// If a connection's timer fires more than this late, the node assumes that it stalled itself and
/// extends the client's heartbeat deadline.
pub(crate) const STALL: Duration = Duration::from_secs(1);

/// A follower's reads from all forwarded clients together may use 1/N of the memory limit. The more
/// clients there are, the smaller each read.
pub(crate) const FORWARDING_SHARE: u64 = 16;

/// Smallest socket read size while input is within its memory budget. Reads shrink towards it as
/// the budget fills up, or as a follower forwards more clients.
pub(crate) const READ_BYTES_MIN: usize = 4 << 10;

/// Socket read size while incomplete input or unread output is over budget.
pub(crate) const FULL_READ_BYTES: usize = 512;

/// Spare capacity that the buffer of an incomplete frame may keep. Any more is released.
pub(crate) const PARTIAL_SLACK_BYTES: usize = 8 << 10;

/// How long a connection stops reading when incomplete input or in-transit publishes are over
/// budget.
pub const INPUT_MEMORY_PAUSE: Duration = Duration::from_millis(10);

/// How long a connection that holds a partial frame extends its pause while incomplete input is
/// still over budget. It is long because thousands of connections may be polling.
pub(crate) const PARTIAL_FRAME_PAUSE: Duration = Duration::from_millis(100);

/// Messages that a publisher may send to queues with lagging consumers before backpressure pauses
/// it. Low-volume publishers are therefore rarely paused.
pub(crate) const OUTRUN_MESSAGES: u32 = 100;

/// How often a publisher under backpressure checks whether the queue's consumers have caught up.
pub(crate) const OUTRUN_PAUSE: Duration = Duration::from_millis(1);

/// Longest single pause of a publisher that is waiting for a queue's consumers to catch up.
pub(crate) const OUTRUN_TIME: Duration = Duration::from_millis(50);

/// Minimum interval between scans for the connections that hold the most incomplete input.
pub(crate) const INPUT_SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum unsent output per connection. At this size the node stops adding deliveries and stops
/// reading from the client.
pub(crate) const UNSENT_BYTES: usize = 1 << 20;

/// Unsent output that a connection may always buffer, even when the output budget is used up.
pub(crate) const UNSENT_BYTES_MIN: usize = 32 << 10;

/// Unsent bytes that the kernel buffers per client, on top of those in flight
/// (`TCP_NOTSENT_LOWAT`). The last segment can double this.
pub(crate) const SOCKET_UNSENT_BYTES: u32 = 64 << 10;

/// The kernel may grow a client socket's receive buffer to 1/N of the memory limit.
pub(crate) const RECEIVE_BUFFER_SHARE: u64 = 2_048;

/// Receive buffer size that is allowed however low the memory limit is. Linux starts each socket at
/// half of this.
pub(crate) const RECEIVE_BUFFER_BYTES_MIN: u64 = 256 << 10;

/// Bytes received on a socket between checks of its receive buffer size.
pub(crate) const RECEIVE_BUFFER_CHECK_BYTES: usize = 32 << 10;

/// All socket buffers together may use 1/N of the memory limit, or half of the free memory if that
/// is more. Beyond that, the node resets connections.
pub(crate) const SOCKET_MEMORY_SHARE: u64 = 4;

/// Socket buffers may always use 1/N of the memory limit, even when the process itself needs nearly
/// all of it.
pub(crate) const SOCKET_MEMORY_SHARE_MIN: u64 = 32;

/// How often the node checks for clients that aren't reading their output.
pub(crate) const UNREAD_INTERVAL: Duration = Duration::from_millis(250);

/// How long to wait before retrying a write to a full socket that the kernel hasn't reported as
/// writable. Shorter than [`UNREAD_INTERVAL`], so that every check includes a retry.
pub(crate) const FULL_SOCKET_RETRY: Duration = Duration::from_millis(100);

/// How long a consumer may go without reading once its output has been paged to disk. Matches the
/// default consumer timeout. Other clients that stop reading get
/// [`SEND_TIMEOUT`](warren_platform::limits::SEND_TIMEOUT).
pub(crate) const BUSY_CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// One stalled consumer per this many bytes of the memory limit is granted
/// [`BUSY_CONSUMER_TIMEOUT`]. The number is limited because socket and TLS buffers can't be paged
/// out, and TLS alone takes about 100 kB.
pub(crate) const MEMORY_PER_BUSY_CONSUMER: u64 = 1 << 20;

/// A follower tolerates one stalled forwarded client per this many bytes of its memory limit, which
/// is twice as many clients as the leader does.
pub(crate) const MEMORY_PER_STALLED_CLIENT: u64 = MEMORY_PER_BUSY_CONSUMER / 2;

/// Unread output may be paged to 1/N of the volume's spare space. The rest stays in memory.
pub(crate) const PAGED_OUTPUT_DISK_SHARE: u64 = 4;

/// Cap on paged-out unread output, as a multiple of the memory limit. It bounds the memory needed
/// to track the pages on a large volume.
pub(crate) const PAGED_OUTPUT_MEMORY_FACTOR: u64 = 8;

/// Size of the chunks in which a connection reads its paged output back from disk.
pub(crate) const PAGED_OUTPUT_PART_BYTES: usize = 16 << 10;

/// Bytes that a stalled consumer keeps in memory on each side of its paged output.
pub(crate) const KEPT_OUTPUT_BYTES: usize = 512;

/// Maximum number of connections reading paged output from disk concurrently.
pub(crate) const PAGED_OUTPUT_READERS: usize = 8;

/// Consecutive checks that a client may go without reading before the node reclaims the memory of
/// its output. At the memory hard stop, one check is enough.
pub(crate) const UNREAD_CHECKS: u32 = 8;

/// How long settlements are held back so that they can be batched into a log entry with other
/// commands. Messages acknowledged in this window may be redelivered after a crash.
pub(crate) const SETTLE_DELAY: Duration = Duration::from_millis(50);

/// Longest that a shard sleeps while waiting for a queue deadline. Deadlines can be years away,
/// which timers can't represent.
pub(crate) const LONGEST_SLEEP: Duration = Duration::from_secs(60);

/// How often rates are sampled. Equivalent to RabbitMQ's `collect_statistics_interval`.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Number of node-wide samples kept for charts, which covers one hour.
pub(crate) const HISTORY_SAMPLES: usize = 720;

/// Total number of per-queue samples kept for charts, at 48 bytes each. The oldest are dropped
/// first.
pub(crate) const QUEUE_HISTORY_SAMPLES: usize = 65_536;

/// How long to wait for a connection to report its statistics before falling back to its previous
/// report.
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a connection's statistics report is cached.
pub(crate) const DESCRIPTION_LIFETIME: Duration = Duration::from_secs(1);

/// Chunk size for streaming a per-object metrics page.
pub(crate) const SCRAPE_PIECE_BYTES: usize = 64 << 10;

/// Maximum number of concurrent per-object metrics scrapes. Further requests get status 503.
pub(crate) const SCRAPES: usize = 2;

/// Total time that the node waits for a client to read a per-object metrics page before aborting
/// the response.
pub(crate) const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the `/metrics` page is cached.
pub(crate) const SUMS_LIFETIME: Duration = Duration::from_secs(1);

/// Size of one read from the page cache when delivering a backlog.
pub(crate) const READ_AHEAD_BYTES: u32 = 256 << 10;

/// Read-ahead buffers pinned by in-flight deliveries may use 1/N of the memory limit. Beyond that,
/// messages are copied out of the buffer.
pub(crate) const SHARED_READS_SHARE: u64 = 16;

/// Read-ahead buffers cached per shard, each up to [`READ_AHEAD_BYTES`]. The least recently used
/// one is evicted.
pub(crate) const READ_AHEADS: usize = 4;

/// Largest gap in bytes between a queue's messages in the message log for which read-ahead is used.
pub(crate) const READ_AHEAD_GAP: u32 = 4 << 10;

/// Largest gap in bytes between a cold queue's messages that is still covered by a single disk
/// request. At 3,000 IOPS and 125 MiB/s, a request costs as much as reading 42 KiB.
pub(crate) const READ_AHEAD_MERGED_GAP: u32 = 16 << 10;

/// Threads that issue disk read-ahead requests for cold queues.
pub(crate) const READ_AHEAD_THREADS: usize = 4;

/// Threads that block on loading the next message of a cold queue. Further queues wait for a
/// thread, but their read-ahead is already under way.
pub(crate) const LOAD_THREADS: usize = 16;

/// Maximum message bytes per compaction record. A larger message gets a record of its own.
pub(crate) const COMPACTION_BYTES: usize = 256 << 10;

/// Maximum number of uncommitted compaction records. It is low because client entries queue up
/// behind them.
pub(crate) const COMPACTION_RECORDS: usize = 4;

/// A compaction plan may use 1/N of the memory limit.
pub(crate) const COMPACTION_MEMORY_SHARE: u64 = 16;

/// Maximum number of queue-to-message references in one compaction. They take up to 64 MiB.
pub(crate) const COMPACTION_REFERENCES: u64 = 1 << 20;

/// Number of queue-to-message references that a compaction may handle even when the memory budget
/// has nothing to spare. They take up to 256 KiB.
pub(crate) const COMPACTION_REFERENCES_MIN: u64 = 4_096;

/// How often the memory allowance for dead letters is renewed.
pub(crate) const DEAD_LETTER_MEMORY_INTERVAL: Duration = Duration::from_millis(50);

/// How often free disk space is measured. It is also measured for each new segment.
pub(crate) const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Busy ordering keys across all shards may use 1/N of the memory limit. Beyond that, messages with
/// other keys wait in their queue.
pub(crate) const KEY_MEMORY_SHARE: u64 = 4;

/// A dead letter or delayed message that adds at least this many bytes to the indexes of its target
/// queues stops moving early in a memory alarm.
pub(crate) const LARGE_FANOUT_BYTES: u64 = 16 << 10;

/// During a disk alarm, dead letters may use 1/N of the disk space left for them between one
/// measurement and the next.
pub(crate) const DEAD_LETTER_SPACE_SHARE: u64 = 8;

/// While memory is short, each shard may keep transient messages up to 1/N of the watermark in
/// memory. That is a quarter of the watermark for all shards together.
pub(crate) const PAGING_ALLOWANCE_SHARE: u64 = 128;

/// Pages not yet synced to disk may take up 1/N of the watermark. Beyond that, shards that need to
/// page out stop accepting input.
pub(crate) const UNSYNCED_PAGES_SHARE: u64 = 5;

/// Maximum message bytes per page; a larger message gets its own page. A page's disk space is freed
/// only once all its messages are gone.
pub(crate) const PAGE_BYTES: usize = 256 << 10;

/// How long a shard pages out messages before returning to its other work.
pub(crate) const PAGING_TURN: Duration = Duration::from_millis(2);

/// Bytes that a shard pages out before checking whether [`PAGING_TURN`] has elapsed.
pub(crate) const PAGING_STEP_BYTES: u64 = 1 << 20;

/// How often a shard that is waiting to page out checks whether the disk has caught up.
pub(crate) const PAGING_WAIT: Duration = Duration::from_millis(2);

/// Longest interval between memory measurements. The interval shrinks near the watermark.
pub const MEMORY_INTERVAL: Duration = Duration::from_millis(250);

/// Shortest interval between memory measurements.
pub(crate) const MEMORY_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Assumed rate of memory growth in bytes per second, used to schedule the next memory measurement.
pub(crate) const MEMORY_FILL_BYTES: u64 = 1 << 30;

/// The memory limit is reread after this many memory measurements, in case the pod was resized.
pub(crate) const MEASUREMENTS_PER_LIMIT_READ: u32 = 40;

/// Input batches that a shard handles before checking for results from the message log again.
pub(crate) const SHARD_BATCHES_AT_ONCE: usize = 64;

/// Size at which a batch of routed dead letters is sent to the shards; the last message may
/// overshoot. The router waits when an inbox is full, which bounds the memory used by a large
/// fan-out.
pub(crate) const DEAD_LETTER_BATCH_BYTES: u64 = 256 << 10;

/// Maximum number of dead-letter flushes that requests in one virtual host may be waiting for,
/// counted per request and queue. The last request may overshoot. Further requests that need a
/// flush fail with 406.
pub(crate) const FLUSHES_OF_VHOST: usize = 10_000;

/// Maximum number of consecutive dead-letter flushes per request. Flushed messages can be
/// dead-lettered again by their target queue, and a retry loop would never finish.
pub(crate) const FLUSH_ROUNDS: u8 = 2;

/// How long after its arrival a request may wait for dead letters to be flushed. Shorter than the
/// management API's timeout.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(25);

/// Maximum number of event batches that the dead-letter task receives at a time.
pub(crate) const DEAD_LETTER_BATCHES_AT_ONCE: usize = 64;

/// How long the metadata task spends matching queues against changed policies before it serves
/// other requests.
pub(crate) const RECONFIGURATION_STEP: Duration = Duration::from_millis(5);

/// Maximum number of requests batched into one metadata log entry.
pub const METADATA_REQUESTS_AT_ONCE: usize = 256;

/// Deadline for all shards to answer a readiness probe. Just under Kubernetes' one-second timeout.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_millis(900);

/// The liveness probe fails if memory hasn't been measured for this long. It is normally measured
/// at least four times a second.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a login waits to read the default user's secret files or the node's own token.
pub(crate) const SECRET_TIMEOUT: Duration = Duration::from_secs(2);

/// Failures (refused logins, failed TLS handshakes, refused HTTP requests) logged individually per
/// source address or user in each [`LOG_SAMPLE_INTERVAL`]. The rest are logged as a count.
pub(crate) const LOGGED_FAILURES: u32 = 60;
/// Window for rate-limiting log lines about repeated failures. See [`LOGGED_FAILURES`].
pub(crate) const LOG_SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

/// Source addresses or users whose failures are counted separately in each [`LOG_SAMPLE_INTERVAL`].
/// Any others go into a single combined count.
pub(crate) const SAMPLED_CAUSES: usize = 1_000;

/// Minimum interval between audit log lines for a user's management API logins from one source
/// address.
pub(crate) const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the cache of recently audited management API logins. It holds up to twice this many
/// entries, and evicted users are logged again.
pub(crate) const LOGGED_HTTP_USERS: usize = 4_096;

/// Maximum number of connections that haven't logged in yet. A new connection evicts the oldest one
/// from the source that has the most.
pub(crate) const HANDSHAKES: usize = 2_000;

/// Frame memory that a client can tie up before login: its client properties and one incomplete
/// frame.
pub(crate) const HANDSHAKE_FRAME_MEMORY: u64 = 16 << 10;

/// Memory that pre-login connections may use in total even when none is free, because consumers
/// must be able to log in to free some.
pub(crate) const HANDSHAKE_MEMORY_MIN: u64 = 8 << 20;

/// How long a new connection is protected from eviction before login, since a login over a slow
/// network takes several round trips. At the default accept rate, the oldest connection is far
/// older than this.
pub(crate) const HANDSHAKE_TURN: Duration = Duration::from_secs(1);

/// Bytes that a client may send before login without being disconnected. Enough for TLS, a
/// certificate, and four frames of the initial maximum size.
pub(crate) const HANDSHAKE_BYTES: usize = 32 << 10;

/// Total time that the node waits for data from a client before login. Every
/// [`HANDSHAKE_BYTES_PER_SECOND`] bytes received add a second.
pub(crate) const HANDSHAKE_GRACE: Duration = Duration::from_secs(5);
/// Minimum rate at which a client must send before login once it has used up [`HANDSHAKE_GRACE`].
pub(crate) const HANDSHAKE_BYTES_PER_SECOND: u32 = 256;

/// Maximum plaintext in a TLS record (RFC 8446, section 5.1).
pub(crate) const TLS_RECORD_BYTES: usize = 16 << 10;

/// Memory that a peer can tie up in a TLS session: one incomplete, one decrypted and one unsent
/// record.
pub(crate) const TLS_SESSION_MEMORY: u64 = 3 * TLS_RECORD_BYTES as u64;

/// Client output buffered in a TLS session. Once encrypted, it still fits into a single record on
/// the link to a forwarding follower.
pub(crate) const TLS_CLIENT_OUTPUT_BYTES: usize = TLS_RECORD_BYTES - 256;

/// Maximum number of inter-node connections that haven't sent their first frame. Each TLS handshake
/// can take about 30 KiB.
pub(crate) const NODE_HANDSHAKES: usize = 512;

/// Maximum number of connections per port that are waiting for a PROXY protocol header.
pub(crate) const PROXY_HEADERS: usize = 2_000;

/// Maximum length of a PROXY protocol header. Cloud load balancers send about 100 bytes.
pub(crate) const PROXY_HEADER_BYTES: usize = 2 << 10;

/// Timeout for receiving a PROXY protocol header. Proxies send it right after connecting.
pub(crate) const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Burst size of a port's accept rate limit. Equal to [`HANDSHAKES`].
pub(crate) const ACCEPT_BURST: u32 = 2_000;

/// Burst size of the per-source accept rate limit. Large enough for all clients behind one address
/// to reconnect, but only half of [`HANDSHAKES`], so that one source can't take every slot.
pub(crate) const ACCEPT_BURST_OF_SOURCE: u32 = 1_000;

/// Number of source addresses that each port's accept rate limiter remembers.
pub(crate) const ACCEPT_SOURCES: usize = 4_096;

/// Maximum number of concurrent password hashes, each using [`HASH_BYTES`]. Further logins wait.
pub(crate) const HASHES_AT_ONCE: usize = 2;

/// Memory needed to hash one password.
pub(crate) const HASH_BYTES: u64 = 19 << 20;

/// How long a login waits for the memory budget to admit [`HASH_BYTES`]. After that, logins proceed
/// one at a time unless that would get the node OOM-killed, because an administrator must be able
/// to log in to free memory.
pub(crate) const HASH_MEMORY_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a login retries reserving memory for its password hash.
pub(crate) const HASH_MEMORY_INTERVAL: Duration = Duration::from_millis(20);

/// Capacity of the cache of verified passwords. A cache miss costs a hash.
pub(crate) const VERIFIED_PASSWORDS: usize = 1_024;

/// Capacity of the cache of wrong passwords, which lets a repeated attempt be refused without
/// hashing.
pub(crate) const REFUSED_PASSWORDS: usize = 4_096;

/// Maximum number of HTTP connections per port. A new connection evicts the one that has been idle
/// longest or, failing that, the slowest response older than [`HTTP_SLOT_TIME`]. If there is
/// neither, the new connection is closed.
pub(crate) const HTTP_CONNECTIONS: usize = 512;

/// A port allows one HTTP connection per this many bytes of the memory limit, so small nodes get
/// fewer than [`HTTP_CONNECTIONS`]. Each connection can buffer 60 KiB.
pub(crate) const MEMORY_PER_HTTP_CONNECTION: u64 = 2 << 20;

/// How long an HTTP request is protected from eviction when its port has no free connection slot.
pub(crate) const HTTP_SLOT_TIME: Duration = Duration::from_secs(5);

/// Time allowed for reading an HTTP response that is larger than [`HTTP_SHORT_RESPONSE_BYTES`] or
/// of unknown length, after which the connection is closed. Smaller responses are subject only to
/// [`HTTP_SEND_TIMEOUT`].
pub(crate) const HTTP_READ_TIME: Duration = Duration::from_secs(120);

/// How long an HTTP client may go without reading any of its response.
pub(crate) const HTTP_SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Largest HTTP response that is exempt from [`HTTP_READ_TIME`].
pub(crate) const HTTP_SHORT_RESPONSE_BYTES: u64 = 64 << 10;

/// Maximum size of an HTTP request head. Larger ones get status 431.
pub(crate) const HTTP_HEADER_BYTES: usize = 16 << 10;

/// Timeout for an HTTP connection's TLS handshake, for a request head, and for idling between
/// requests.
pub(crate) const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for receiving an HTTP request body.
pub(crate) const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum size of an authentication token. Larger ones are refused.
pub(crate) const TOKEN_BYTES: usize = 16 << 10;

/// Maximum number of keys per token issuer. A larger key set is rejected, and the previous keys
/// stay in use.
pub(crate) const ISSUER_KEYS: usize = 64;

/// How often a token issuer's keys are refreshed.
pub(crate) const KEYS_REFRESH: Duration = Duration::from_secs(600);

/// Minimum interval between key fetches that are triggered by tokens with an unknown key, and thus
/// the longest that a login waits for the next fetch. It must be short, because [`HANDSHAKES`] new
/// connections can arrive in four seconds and evict the waiting one.
pub(crate) const KEYS_REFRESH_MIN: Duration = Duration::from_secs(2);

/// Delay before retrying a failed fetch of a token issuer's keys.
pub(crate) const KEYS_RETRY: Duration = Duration::from_secs(30);

/// How long an issuer's keys stay valid without a successful refresh. After that, its tokens are
/// refused.
pub(crate) const KEYS_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// How long a token renewal with an unknown key keeps waiting while key fetches fail. After that,
/// the next failure closes the connection.
pub(crate) const RENEWAL_RETRY_TIME: Duration = Duration::from_secs(30);

/// Clock skew tolerated for a token's `nbf` claim. There is no leeway for `exp`.
pub(crate) const NOT_BEFORE_LEEWAY: Duration = Duration::from_secs(30);

/// Failed logins per minute that a user may make from one source address without being throttled.
/// Further attempts are delayed by [`FAILURE_PAUSE_MIN`] to [`FAILURE_PAUSE_MAX`], and refused
/// unchecked if they would wait longer.
pub(crate) const FAILURES_PER_MINUTE: u32 = 5;

/// Failed logins per minute that one source address may make across all users without being
/// throttled.
pub(crate) const FAILURES_PER_MINUTE_AND_SOURCE: u32 = 50;

/// Initial delay between throttled login attempts. It doubles with each further failure.
pub(crate) const FAILURE_PAUSE_MIN: Duration = Duration::from_millis(500);

/// Longest delay for a throttled login attempt. One that would wait longer is refused.
pub(crate) const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Number of users and source addresses whose failed logins are tracked.
pub(crate) const FAILURE_SOURCES: usize = 10_000;

/// Buffer size, per direction, of the pipe to an in-process AMQP client.
pub(crate) const INTERNAL_CLIENT_PIPE_BYTES: usize = 64 << 10;

/// Queues up to this size still accept messages from any publisher when their virtual host is over
/// its storage quota. Reply and control queues are usually this small.
pub(crate) const SHORT_QUEUE_BYTES: u64 = 64 << 10;

/// Longest interval between measurements of a virtual host's storage quota usage.
pub(crate) const QUOTA_INTERVAL: Duration = Duration::from_secs(1);

/// Shortest interval between measurements of storage quota usage. Publishers can overshoot the
/// quota by what they send in this time.
pub(crate) const QUOTA_PAUSE: Duration = Duration::from_millis(10);

/// Capacity of the cache of ServiceAccount token reviews. Evicted tokens are reviewed again.
pub(crate) const REVIEWS: usize = 4_096;

/// Maximum number of concurrent token reviews. Further logins wait up to [`REVIEW_QUEUE_TIMEOUT`].
pub(crate) const REVIEWS_AT_ONCE: usize = 8;

/// Maximum number of concurrent token reviews per source address. Half of [`REVIEWS_AT_ONCE`], so
/// that one source can't take them all.
pub(crate) const REVIEWS_OF_SOURCE_AT_ONCE: usize = 4;

/// Maximum number of concurrent token reviews for already open connections. Kept below
/// [`REVIEWS_AT_ONCE`], so that they don't hold up logins.
pub(crate) const REPEATED_REVIEWS_AT_ONCE: usize = 2;

/// How long a login may queue for a token review before it is refused. Equal to the login timeout.
pub(crate) const REVIEW_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a token review by the Kubernetes API server. Shorter than the login timeout, so that
/// the client still gets a reply.
pub(crate) const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// How often an open connection's token is reviewed again. The first review is at a random point in
/// the interval, to spread out connections that were opened together.
pub(crate) const REVIEW_INTERVAL: Duration = Duration::from_secs(300);

/// How often the Kubernetes API server is probed after a token review has failed.
pub(crate) const REVIEW_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// How long the review of an accepted token is cached.
pub(crate) const REVIEW_LIFETIME: Duration = Duration::from_secs(60);

/// How long the review of a refused token is cached.
pub(crate) const REVIEW_LIFETIME_REFUSED: Duration = Duration::from_secs(5);

/// Period over which the tokens of open connections are rechecked after their issuer's settings
/// change.
pub(crate) const TOKEN_RECHECK_TIME: Duration = Duration::from_secs(5);

/// How often the TLS files are checked for changes.
pub(crate) const TLS_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// How often the node's clock is compared with the wall clock.
pub(crate) const CLOCK_INTERVAL: Duration = Duration::from_secs(10);

/// Smallest offset between the node's clock and the wall clock that is persisted for the next
/// start.
pub(crate) const CLOCK_PRECISION: Duration = Duration::from_secs(1);

/// Offset between the node's clock and the wall clock at which the node reports clock skew.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// How much faster or slower, in percent, the leader's clock runs while it converges on the wall
/// clock.
pub(crate) const CLOCK_SLEW_PERCENT: u32 = 1;

/// How long after the machine boots the node follows forward jumps of the wall clock. Machines
/// usually synchronize their clock soon after booting.
pub(crate) const CLOCK_SYNC_TIME: Duration = Duration::from_mins(15);

/// How often the configuration file is checked for changes.
pub(crate) const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum size of a TLS file. A revocation list with 100,000 certificates is about half this size.
pub(crate) const TLS_FILE_BYTES: u64 = 8 << 20;

/// Maximum length of a user name in a client certificate. A certificate with a longer name can't
/// log in.
pub(crate) const CERTIFICATE_USER_BYTES: usize = 255;

/// Maximum number of active drains, each for one pod or address. Further requests get status 503.
pub const DRAINS: usize = 1_024;

/// Maximum number of finished spans queued for export. Further spans are dropped and counted.
pub(crate) const SPANS_WAITING: usize = 2_048;

/// Maximum number of spans per request to the trace collector.
pub(crate) const SPANS_AT_ONCE: usize = 512;

/// How long the trace exporter waits for more spans to fill a batch.
pub(crate) const SPANS_DELAY: Duration = Duration::from_secs(1);

/// How long shutdown waits for the remaining spans to be exported before discarding them.
pub(crate) const TRACES_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
