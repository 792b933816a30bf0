//! The limits of a node, with the effect of reaching each of them.
//! `warren_core::limits` has those of the state machines, `warren_platform::limits` those of sockets, and
//! `broker/management/src/limits.rs` those of the management API.

use std::num::NonZeroU16;
use std::time::Duration;

/// The number of shards with queues. Each queue's record contains its shard, so this number may
/// grow but not shrink.
pub(crate) const SHARDS: NonZeroU16 = NonZeroU16::new(32).expect("32 is not 0");

/// Connections that wait in the kernel to be accepted, per port. The kernel also applies
/// `net.core.somaxconn`. It ignores further connections, and their clients try again after a
/// second.
pub(crate) const LISTEN_BACKLOG: u32 = 4_096;

/// Bytes of one read during an alarm. Thousands of publishers may be blocked after such a read, and
/// each keeps its bytes until the alarm ends.
pub(crate) const ALARM_READ_BYTES: usize = 8 << 10;

/// Bytes that a user may publish per second during a memory alarm. Users with more are blocked.
pub(crate) const LIGHT_BYTES_PER_SECOND: u64 = 128 << 10;

/// Capacity of the cache of users' publishes. An evicted user
/// starts without publishes.
pub(crate) const PUBLISHING_USERS: usize = 1_000;

/// Unread bytes in the socket of a blocked client from which the end of its connection may be stuck behind them.
pub(crate) const PROBED_UNREAD_BYTES: u64 = 16 << 10;

/// Interval of the heartbeats and TCP keepalive probes that test whether a blocked client is alive.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Time after which the connection of a blocked client ends if its host acknowledges no probe.
pub(crate) const PROBE_TIMEOUT_MILLIS: u32 = 15_000;

/// Interval in which a blocked connection checks whether its client has closed it, and asks for space again.
pub(crate) const CLOSED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Delay of a connection's timer from which the node counts as stalled. The client then gets more time for its heartbeat.
pub(crate) const STALL: Duration = Duration::from_secs(1);

/// Share of the memory limit for one read from each client that a follower forwards. More clients get smaller reads.
pub(crate) const FORWARDING_SHARE: u64 = 16;

/// Bytes of one read while incomplete frames and messages use most of their memory, or a follower forwards thousands of clients.
pub(crate) const READ_BYTES_MIN: usize = 4 << 10;

/// Bytes of one read while they exceed their memory, or unread output exceeds its own.
pub(crate) const FULL_READ_BYTES: usize = 512;

/// Unused bytes in the buffer of an incomplete frame. A buffer with more is shrunk.
pub(crate) const PARTIAL_SLACK_BYTES: usize = 8 << 10;

/// Time for which a connection with an incomplete message waits while all of them use too much memory.
pub const INPUT_MEMORY_PAUSE: Duration = Duration::from_millis(10);

/// Time for which a connection with a part of a frame waits in that case. Thousands of them may wait.
pub(crate) const PARTIAL_FRAME_PAUSE: Duration = Duration::from_millis(100);

/// Messages that a publisher may send to queues whose consumers are behind before it waits for them. A publisher with few
/// messages hardly waits.
pub(crate) const OUTRUN_MESSAGES: u32 = 100;

/// Time after which a publisher checks again whether the consumers of its queue are still behind.
pub(crate) const OUTRUN_PAUSE: Duration = Duration::from_millis(1);

/// Maximum time for which a publisher waits for the consumers of its queue before it may publish more.
pub(crate) const OUTRUN_TIME: Duration = Duration::from_millis(50);

/// Minimum time between two searches for the connections with the most incomplete input.
pub(crate) const INPUT_SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// Unsent bytes of a connection. Beyond this, the node does not read from the client.
pub(crate) const UNSENT_BYTES: usize = 1 << 20;

/// Unsent bytes that each connection may have, even if clients that do not read use much memory.
pub(crate) const UNSENT_BYTES_MIN: usize = 32 << 10;

/// Bytes that the kernel keeps for a client beyond those in flight. The last segment may add as many.
pub(crate) const SOCKET_UNSENT_BYTES: u32 = 64 << 10;

/// Share of the memory limit up to which the kernel may enlarge the receive buffer of a client's socket.
pub(crate) const RECEIVE_BUFFER_SHARE: u64 = 2_048;

/// Size of a receive buffer that is allowed with any memory limit. Each socket of Linux begins with half of it.
pub(crate) const RECEIVE_BUFFER_BYTES_MIN: u64 = 256 << 10;

/// Received bytes between two checks of a receive buffer's size.
pub(crate) const RECEIVE_BUFFER_CHECK_BYTES: usize = 32 << 10;

/// Share of the memory limit that the buffers of all sockets may use, unless half of the free memory is more. Beyond it, the node resets connections.
pub(crate) const SOCKET_MEMORY_SHARE: u64 = 4;

/// The same share while the process itself needs nearly all memory.
pub(crate) const SOCKET_MEMORY_SHARE_MIN: u64 = 32;

/// Interval between two checks for clients that do not read.
pub(crate) const UNREAD_INTERVAL: Duration = Duration::from_millis(250);

/// Time after which a write to a full socket is tried although the kernel has not reported space. Less than
/// [`UNREAD_INTERVAL`], so that each check tries it.
pub(crate) const FULL_SOCKET_RETRY: Duration = Duration::from_millis(100);

/// Time for which a consumer may leave its output unread, if the output is on disk. It is the default of the consumer timeout.
/// Other clients that do not read have [`SEND_TIMEOUT`](warren_platform::limits::SEND_TIMEOUT).
pub(crate) const BUSY_CONSUMER_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Bytes of the memory limit for each consumer that gets [`BUSY_CONSUMER_TIMEOUT`]. The buffers of its full socket cannot go
/// to disk. Those of TLS alone have about 100 kB.
pub(crate) const MEMORY_PER_BUSY_CONSUMER: u64 = 1 << 20;

/// Bytes of a follower's memory limit for each forwarded client that does not read. The follower keeps more of them than the
/// leader does.
pub(crate) const MEMORY_PER_STALLED_CLIENT: u64 = MEMORY_PER_BUSY_CONSUMER / 2;

/// Share of the volume's spare space that unread output may use. Beyond it, output stays in memory.
pub(crate) const PAGED_OUTPUT_DISK_SHARE: u64 = 4;

/// Multiple of the memory limit that unread output may use on a large volume. It bounds the memory of the lists of pages.
pub(crate) const PAGED_OUTPUT_MEMORY_FACTOR: u64 = 8;

/// Bytes of output that a connection reads from the disk at a time.
pub(crate) const PAGED_OUTPUT_PART_BYTES: usize = 16 << 10;

/// Unread bytes of a consumer that stay in memory, both before and behind its output on disk.
pub(crate) const KEPT_OUTPUT_BYTES: usize = 512;

/// Connections that read their output from the disk at the same time.
pub(crate) const PAGED_OUTPUT_READERS: usize = 8;

/// Checks without a read after which the node frees the memory of a client's output. Near the memory limit, one is enough.
pub(crate) const UNREAD_CHECKS: u32 = 8;

/// Time that settlements wait for other commands to share a log entry. After a crash, messages
/// acknowledged in that time may be redelivered.
pub(crate) const SETTLE_DELAY: Duration = Duration::from_millis(50);

/// Maximum sleep of a shard with a deadline in its queues. Deadlines may be years away, which
/// timers cannot represent.
pub(crate) const LONGEST_SLEEP: Duration = Duration::from_secs(60);

/// Interval between two samples of rates, as RabbitMQ's `collect_statistics_interval`.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Samples of the node that charts can show: an hour.
pub(crate) const HISTORY_SAMPLES: usize = 720;

/// Samples of all active queues that charts can show, of 48 bytes each. A further sample removes the oldest ones.
pub(crate) const QUEUE_HISTORY_SAMPLES: usize = 65_536;

/// Time in which a connection has to report its statistics. After that, its last report is used.
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Age at which a connection's report is requested again.
pub(crate) const DESCRIPTION_LIFETIME: Duration = Duration::from_secs(1);

/// Bytes of one chunk of a per-object metrics page.
pub(crate) const SCRAPE_PIECE_BYTES: usize = 64 << 10;

/// Per-object metrics pages that are written at once. Further requests get status 503.
pub(crate) const SCRAPES: usize = 2;

/// Total time that the node waits for the reader of a per-object metrics page. After that, the
/// response is cancelled.
pub(crate) const SCRAPE_TIMEOUT: Duration = Duration::from_secs(30);

/// Time for which all requests for `/metrics` get the same page.
pub(crate) const SUMS_LIFETIME: Duration = Duration::from_secs(1);

/// Bytes of one read from the page cache, when a backlog is delivered.
pub(crate) const READ_AHEAD_BYTES: u32 = 256 << 10;

/// Share of the memory limit that read-aheads may use, which messages on their way to consumers keep
/// in memory. With more, a message gets its own copy.
pub(crate) const SHARED_READS_SHARE: u64 = 16;

/// Cached reads of a shard, each up to [`READ_AHEAD_BYTES`]. With more backlogs at once, the least
/// recently used read is evicted.
pub(crate) const READ_AHEADS: usize = 4;

/// Maximum distance in bytes between two messages of a queue for a read-ahead.
pub(crate) const READ_AHEAD_GAP: u32 = 4 << 10;

/// Maximum distance in bytes between two messages of a cold queue that the disk reads with one request. At 3,000 reads and
/// 125 MiB a second, a request costs as much as 42 KiB.
pub(crate) const READ_AHEAD_MERGED_GAP: u32 = 16 << 10;

/// Threads that pass the requests of cold queues to the disk.
pub(crate) const READ_AHEAD_THREADS: usize = 4;

/// Threads that wait for the next message of a cold queue. Further queues wait for a thread, while the disk already reads
/// their messages.
pub(crate) const LOAD_THREADS: usize = 16;

/// Bytes of messages in one compaction record. A larger message has a record of its own.
pub(crate) const COMPACTION_BYTES: usize = 256 << 10;

/// Compaction records that may be uncommitted at once. Entries of clients wait behind them.
pub(crate) const COMPACTION_RECORDS: usize = 4;

/// Share of the memory limit that the plan of a compaction may use.
pub(crate) const COMPACTION_MEMORY_SHARE: u64 = 16;

/// Maximum references from queues to the messages of one compaction. They need up to 64 MiB.
pub(crate) const COMPACTION_REFERENCES: u64 = 1 << 20;

/// References of a compaction while memory is short. They need up to 256 KiB.
pub(crate) const COMPACTION_REFERENCES_MIN: u64 = 4_096;

/// Interval in which dead letters may grow by a number of bytes during a memory alarm.
pub(crate) const DEAD_LETTER_MEMORY_INTERVAL: Duration = Duration::from_millis(50);

/// Interval between two measurements of the free disk space. Each new segment causes another one.
pub(crate) const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// Bytes of the memory limit for each expired message that may wait in a shard to be dead-lettered. At 64 bytes each,
/// those of all shards use an eighth of the limit.
pub(crate) const MEMORY_PER_WAITING_DEAD_LETTER: u64 = 16 << 10;

/// Share of the memory limit for the busy ordering keys of all shards. Beyond it, messages with further keys stay in line.
pub(crate) const KEY_MEMORY_SHARE: u64 = 4;

/// Bytes in its next queues from which a dead letter or delayed message waits until they fit below the memory watermark.
pub(crate) const LARGE_FANOUT_BYTES: u64 = 16 << 10;

/// Share of the disk space that is left for dead letters during a disk alarm, which they may use until the next measurement.
pub(crate) const DEAD_LETTER_SPACE_SHARE: u64 = 8;

/// Share of the watermark that the transient messages of one shard may use while memory is short. All shards together
/// keep a quarter of it.
pub(crate) const PAGING_ALLOWANCE_SHARE: u64 = 128;

/// Share of the watermark that pages may have before the disk has written them. Beyond it, shards that have to page
/// out accept no inputs.
pub(crate) const UNSYNCED_PAGES_SHARE: u64 = 5;

/// Bytes of messages in one page, unless it has only one. A page keeps its disk space until all of them are removed.
pub(crate) const PAGE_BYTES: usize = 256 << 10;

/// Time after which a shard that pages messages out continues with its other work.
pub(crate) const PAGING_TURN: Duration = Duration::from_millis(2);

/// Bytes that a shard pages out between two checks of [`PAGING_TURN`].
pub(crate) const PAGING_STEP_BYTES: u64 = 1 << 20;

/// Interval at which a shard checks whether the disk has caught up with the pages.
pub(crate) const PAGING_WAIT: Duration = Duration::from_millis(2);

/// Maximum interval between two measurements of memory. Near the watermark the interval is shorter.
pub const MEMORY_INTERVAL: Duration = Duration::from_millis(250);

/// Minimum interval between two measurements of memory.
pub(crate) const MEMORY_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Assumed rate of new messages in bytes per second. The interval between two measurements of
/// memory is based on it.
pub(crate) const MEMORY_FILL_BYTES: u64 = 1 << 30;

/// Measurements of memory between two reads of the memory limit.
pub(crate) const MEASUREMENTS_PER_LIMIT_READ: u32 = 40;

/// Batches of inputs that a shard handles before it checks the log again.
pub(crate) const SHARD_BATCHES_AT_ONCE: usize = 64;

/// Bytes of routed dead letters that are sent to their shards together. The last message may exceed
/// it. The router waits for shards whose inbox is full, so a message for many queues uses limited
/// memory.
pub(crate) const DEAD_LETTER_BATCH_BYTES: u64 = 256 << 10;

/// Queues of one virtual host for whose dead letters requests wait, counted once for each request. The last request may
/// exceed the limit. Further ones that would have to wait get 406.
pub(crate) const FLUSHES_OF_VHOST: usize = 10_000;

/// Flushes that one request waits for, one after the other. The dead letters of the first can become dead letters again in
/// their next queue. A retry loop would need any number.
pub(crate) const FLUSH_ROUNDS: u8 = 2;

/// The longest wait of a request for dead letters, from its arrival. It is below the timeout of the management API.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(25);

/// Batches of events that the dead-letter task receives at once.
pub(crate) const DEAD_LETTER_BATCHES_AT_ONCE: usize = 64;

/// Time for which the metadata task compares queues with changed policies before it handles other
/// requests.
pub(crate) const RECONFIGURATION_STEP: Duration = Duration::from_millis(5);

/// Requests in one entry of the metadata's log.
pub const METADATA_REQUESTS_AT_ONCE: usize = 256;

/// Time in which all shards have to respond to a readiness probe. It is below Kubernetes' timeout
/// of one second.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_millis(900);

/// Age of the last measurement of memory at which the liveness probe fails. The measurement is due
/// four times a second.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);

/// Time in which the files of the default user, or the node's own token, have to be readable for a
/// login.
pub(crate) const SECRET_TIMEOUT: Duration = Duration::from_secs(2);

/// Refused logins, failed TLS handshakes and refused HTTP requests with a log line of their own,
/// per source address or user and [`LOG_SAMPLE_INTERVAL`]. The others are logged as a count.
pub(crate) const LOGGED_FAILURES: u32 = 60;
/// See [`LOGGED_FAILURES`].
pub(crate) const LOG_SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

/// Source addresses or users that are counted separately in one [`LOG_SAMPLE_INTERVAL`]. Further
/// ones share one count.
pub(crate) const SAMPLED_CAUSES: usize = 1_000;

/// Interval between two audit log lines about a user that uses the management API from one source
/// address.
pub(crate) const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the cache of these users. The cache keeps up to twice as many, and evicted users are
/// logged again.
pub(crate) const LOGGED_HTTP_USERS: usize = 4_096;

/// Connections before their login. Another one replaces the oldest.
pub(crate) const HANDSHAKES: usize = 2_000;

/// Bytes that a client can fill with frames before its login: its properties, and one incomplete frame.
pub(crate) const HANDSHAKE_FRAME_MEMORY: u64 = 16 << 10;

/// Bytes that all clients may fill before their login even if no memory is free, because consumers have to log in to free some.
pub(crate) const HANDSHAKE_MEMORY_MIN: u64 = 8 << 20;

/// Time for which a connection before its login cannot be replaced. A login over a slow network
/// needs several round trips. At the default rate of a port, the oldest connection is far older.
pub(crate) const HANDSHAKE_TURN: Duration = Duration::from_secs(1);

/// Bytes that a client may send before its login. It is disconnected beyond them. They suffice for
/// four frames of the initial maximum size, TLS and a certificate.
pub(crate) const HANDSHAKE_BYTES: usize = 32 << 10;

/// Total time that the node waits for a client before its login. Every
/// [`HANDSHAKE_BYTES_PER_SECOND`] received bytes add a second.
pub(crate) const HANDSHAKE_GRACE: Duration = Duration::from_secs(5);
/// See [`HANDSHAKE_GRACE`].
pub(crate) const HANDSHAKE_BYTES_PER_SECOND: u32 = 256;

/// Maximum plaintext in a TLS record (RFC 8446, section 5.1).
pub(crate) const TLS_RECORD_BYTES: usize = 16 << 10;

/// Bytes that a peer can fill in a TLS session: an incomplete record, a decrypted one, and an unsent one.
pub(crate) const TLS_SESSION_MEMORY: u64 = 3 * TLS_RECORD_BYTES as u64;

/// Output for a client that waits in TLS. After its encryption, it fits into one record for a follower that forwards the client.
pub(crate) const TLS_CLIENT_OUTPUT_BYTES: usize = TLS_RECORD_BYTES - 256;

/// Connections of other nodes before their first frame. A TLS handshake can need some 30 KiB.
pub(crate) const NODE_HANDSHAKES: usize = 512;

/// Connections of proxies on one port that may wait for their PROXY protocol header.
pub(crate) const PROXY_HEADERS: usize = 2_000;

/// Maximum length of a PROXY protocol header. Cloud load balancers send about 100 bytes.
pub(crate) const PROXY_HEADER_BYTES: usize = 2 << 10;

/// Time for a PROXY protocol header. A proxy sends the header as soon as it has connected.
pub(crate) const PROXY_HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Connections that a port accepts at once before its rate applies. It equals [`HANDSHAKES`].
pub(crate) const ACCEPT_BURST: u32 = 2_000;

/// Connections from one source address that a port accepts at once before the source's rate
/// applies. It allows all clients behind one address to reconnect. It is half of [`HANDSHAKES`], so
/// that one source cannot use all of them.
pub(crate) const ACCEPT_BURST_OF_SOURCE: u32 = 1_000;

/// Capacity of a port's cache of source addresses.
pub(crate) const ACCEPT_SOURCES: usize = 4_096;

/// Passwords that are hashed at once. Each needs [`HASH_BYTES`]. Further logins wait.
pub(crate) const HASHES_AT_ONCE: usize = 2;

/// Memory of a password hash.
pub(crate) const HASH_BYTES: u64 = 19 << 20;

/// Time for which a login waits for [`HASH_BYTES`] of free memory. One login at a time then continues,
/// unless the kernel would end the node for it, because an administrator has to log in to free memory.
pub(crate) const HASH_MEMORY_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval at which a login checks for free memory.
pub(crate) const HASH_MEMORY_INTERVAL: Duration = Duration::from_millis(20);

/// Capacity of the cache of correct passwords. A login with
/// another password needs a hash.
pub(crate) const VERIFIED_PASSWORDS: usize = 1_024;

/// Capacity of the cache of wrong passwords. A client that
/// repeats one of them is refused without a hash.
pub(crate) const REFUSED_PASSWORDS: usize = 4_096;

/// HTTP connections of a port. Another one replaces the connection that has waited longest for a
/// request. If none waits, it replaces the one with the slowest response, after
/// [`HTTP_SLOT_TIME`]. Otherwise it is closed.
pub(crate) const HTTP_CONNECTIONS: usize = 512;

/// Bytes of the memory limit for each HTTP connection of a port, so a small node has fewer than [`HTTP_CONNECTIONS`]. The
/// buffers of one connection can have 60 KiB.
pub(crate) const MEMORY_PER_HTTP_CONNECTION: u64 = 2 << 20;

/// See [`HTTP_CONNECTIONS`].
pub(crate) const HTTP_SLOT_TIME: Duration = Duration::from_secs(5);

/// Time in which an HTTP client has to read a response that is longer than [`HTTP_SHORT_RESPONSE_BYTES`] or
/// has an unknown length. After that, the connection is closed. For shorter responses, only
/// [`HTTP_SEND_TIMEOUT`] applies.
pub(crate) const HTTP_READ_TIME: Duration = Duration::from_secs(120);

/// Time in which an HTTP client has to read some of its response.
pub(crate) const HTTP_SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Length in bytes. See [`HTTP_READ_TIME`].
pub(crate) const HTTP_SHORT_RESPONSE_BYTES: u64 = 64 << 10;

/// Bytes of an HTTP request's head. A longer one gets status 431.
pub(crate) const HTTP_HEADER_BYTES: usize = 16 << 10;

/// Time for the TLS handshake and the head of a request, and between two requests. After that, the
/// HTTP connection is closed.
pub(crate) const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Time in which the body of an HTTP request has to arrive.
pub(crate) const HTTP_BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes of a token. A longer one is refused.
pub(crate) const TOKEN_BYTES: usize = 16 << 10;

/// Keys of a token issuer. A document with more is rejected, and the earlier keys stay in use.
pub(crate) const ISSUER_KEYS: usize = 64;

/// Interval between two requests for an issuer's keys.
pub(crate) const KEYS_REFRESH: Duration = Duration::from_secs(600);

/// Minimum interval between the starts of two requests for an issuer's keys, which clients cause with
/// unknown keys. A login waits this long at most for the next request. It has to be short, because
/// [`HANDSHAKES`] new connections can arrive in four seconds and replace the one that waits.
pub(crate) const KEYS_REFRESH_MIN: Duration = Duration::from_secs(2);

/// Interval between two requests for an issuer's keys after a failure.
pub(crate) const KEYS_RETRY: Duration = Duration::from_secs(30);

/// Time for which keys stay valid without newer ones. After that, the issuer's tokens are refused.
pub(crate) const KEYS_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// Time in which a renewed token with an unknown key waits through failed requests for the issuer's
/// keys. After that, the next failure closes its connection.
pub(crate) const RENEWAL_RETRY_TIME: Duration = Duration::from_secs(30);

/// Tolerance for a `nbf` in the future, because clocks differ. `exp` has no tolerance.
pub(crate) const NOT_BEFORE_LEEWAY: Duration = Duration::from_secs(30);

/// Free failures of a user from one source address in a minute. Further attempts have to wait
/// [`FAILURE_PAUSE_MIN`] to [`FAILURE_PAUSE_MAX`]. Attempts that would wait longer are refused
/// without a check.
pub(crate) const FAILURES_PER_MINUTE: u32 = 5;

/// Free failures of one source address in a minute, for all users together.
pub(crate) const FAILURES_PER_MINUTE_AND_SOURCE: u32 = 50;
pub(crate) const FAILURE_PAUSE_MIN: Duration = Duration::from_millis(500);
pub(crate) const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Capacity of the cache of users and source addresses with failures.
pub(crate) const FAILURE_SOURCES: usize = 10_000;

/// Bytes in the pipe to or from an internal AMQP client.
pub(crate) const INTERNAL_CLIENT_PIPE_BYTES: usize = 64 << 10;

/// Largest queue that accepts the messages of all publishers in a full virtual host, in bytes. Queues for replies and
/// control messages are usually smaller.
pub(crate) const SHORT_QUEUE_BYTES: u64 = 64 << 10;

/// Longest time between two measurements of the stored bytes of virtual hosts with a limit.
pub(crate) const QUOTA_INTERVAL: Duration = Duration::from_secs(1);

/// Shortest time between two of these measurements. Publishers can exceed the limit by the bytes that they send in it.
pub(crate) const QUOTA_PAUSE: Duration = Duration::from_millis(10);

/// Capacity of the cache of the API server's reviews of ServiceAccount tokens. Tokens of evicted reviews are reviewed again.
pub(crate) const REVIEWS: usize = 4_096;

/// Token reviews at once. Further logins wait up to [`REVIEW_QUEUE_TIMEOUT`].
pub(crate) const REVIEWS_AT_ONCE: usize = 8;

/// Token reviews at once for one source address. It is half of the total, so that one source cannot
/// use all of them.
pub(crate) const REVIEWS_OF_SOURCE_AT_ONCE: usize = 4;

/// Token reviews at once for open connections. It is lower, so that logins do not wait for them.
pub(crate) const REPEATED_REVIEWS_AT_ONCE: usize = 2;

/// Time that a login waits until its token can be reviewed. After that, it is refused. It equals
/// the time that a client has to log in.
pub(crate) const REVIEW_QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time in which the API server has to respond. It is shorter than the time that a client has to
/// log in, so that the client gets a reply.
pub(crate) const REVIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two reviews of an open connection's token. The first one happens at a random
/// time in it, so that connections opened together are reviewed at different times.
pub(crate) const REVIEW_INTERVAL: Duration = Duration::from_secs(300);

/// Interval between two checks of an API server whose last review has failed.
pub(crate) const REVIEW_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Time for which a review stays valid, for accepted and for refused tokens.
pub(crate) const REVIEW_LIFETIME: Duration = Duration::from_secs(60);
pub(crate) const REVIEW_LIFETIME_REFUSED: Duration = Duration::from_secs(5);

/// Time in which the tokens of open connections are checked again after a change of their issuer's
/// settings.
pub(crate) const TOKEN_RECHECK_TIME: Duration = Duration::from_secs(5);

/// Interval between two checks of the TLS files for changes.
pub(crate) const TLS_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Interval between two comparisons of the node's time with the wall clock.
pub(crate) const CLOCK_INTERVAL: Duration = Duration::from_secs(10);

/// Difference between the node's time and the wall clock that the node stores for its next start.
pub(crate) const CLOCK_PRECISION: Duration = Duration::from_secs(1);

/// Difference between the node's time and the wall clock that the node reports.
pub(crate) const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// Percent by which the leader's time runs faster or slower while it differs from the wall clock.
pub(crate) const CLOCK_SLEW_PERCENT: u32 = 1;

/// Time after the boot of the machine in which the node follows a wall clock that is set forward. Machines set their clock
/// soon after they start.
pub(crate) const CLOCK_SYNC_TIME: Duration = Duration::from_mins(15);

/// Interval between two checks of the configuration file for changes.
pub(crate) const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Bytes of a TLS file. A longer one is rejected. A list of 100,000 revoked certificates has about
/// half of them.
pub(crate) const TLS_FILE_BYTES: u64 = 8 << 20;

/// Bytes of a user name in a client certificate. A certificate with a longer one cannot log in.
pub(crate) const CERTIFICATE_USER_BYTES: usize = 255;

/// Drains at once, each for one pod or address. A request for another one gets status 503.
pub const DRAINS: usize = 1_024;

/// Finished spans that wait for the collector. Further ones are dropped and counted.
pub(crate) const SPANS_WAITING: usize = 2_048;

/// Spans in one request to the collector.
pub(crate) const SPANS_AT_ONCE: usize = 512;

/// Time that a span waits for others to share a request.
pub(crate) const SPANS_DELAY: Duration = Duration::from_secs(1);

/// Time that a stopping node waits for its last spans to be sent. The others are lost.
pub(crate) const TRACES_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
