//! The limits of this crate, and what happens when each is reached.

use std::num::NonZeroU16;
use std::time::Duration;

/// Number of shards that hold queues. Each queue's shard is persisted, so this number may grow but
/// must never shrink.
pub const SHARDS: NonZeroU16 = NonZeroU16::new(32).expect("32 is not 0");

/// Highest publish rate at which a user counts as a low-volume publisher, and so may keep
/// publishing during a memory alarm.
pub const LOW_VOLUME_BYTES_PER_SECOND: u64 = 128 << 10;

/// Number of users whose publish volume is tracked. An evicted user starts again from zero.
pub(crate) const PUBLISHING_USERS: usize = 1_000;

/// Smallest socket read size while input is within its memory budget. Reads shrink towards it as
/// the budget fills up, or as a follower forwards more clients.
pub const READ_BYTES_MIN: usize = 4 << 10;

/// Socket read size while incomplete input or unread output is over budget.
pub(crate) const FULL_READ_BYTES: usize = 512;

/// Minimum interval between scans for the connections that hold the most incomplete input.
pub(crate) const INPUT_SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum unsent output per connection. At this size the node stops adding deliveries and stops
/// reading from the client.
pub(crate) const UNSENT_BYTES: usize = 1 << 20;

/// Unsent output that a connection may always buffer, even when the output budget is used up.
pub const UNSENT_BYTES_MIN: usize = 32 << 10;

/// One stalled consumer per this many bytes of the memory limit is granted
/// `BUSY_CONSUMER_TIMEOUT`. The number is limited because socket and TLS buffers can't be paged
/// out, and TLS alone takes about 100 kB.
pub const MEMORY_PER_BUSY_CONSUMER: u64 = 1 << 20;

/// Unread output may be paged to 1/N of the volume's spare space. The rest stays in memory.
pub(crate) const PAGED_OUTPUT_DISK_SHARE: u64 = 4;

/// Cap on paged-out unread output, as a multiple of the memory limit. It bounds the memory needed
/// to track the pages on a large volume.
pub(crate) const PAGED_OUTPUT_MEMORY_FACTOR: u64 = 8;

/// Size of the chunks in which a connection reads its paged output back from disk.
pub(crate) const PAGED_OUTPUT_PART_BYTES: usize = 16 << 10;

/// Maximum number of connections reading paged output from disk concurrently.
pub(crate) const PAGED_OUTPUT_READERS: usize = 8;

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

/// A dead letter or delayed message that adds at least this many bytes to the indexes of its target
/// queues stops moving early in a memory alarm.
pub(crate) const LARGE_FANOUT_BYTES: u64 = 16 << 10;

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

/// Queues up to this size still accept messages from any publisher when their virtual host is over
/// its storage quota. Reply and control queues are usually this small.
pub(crate) const SHORT_QUEUE_BYTES: u64 = 64 << 10;

/// Longest interval between measurements of a virtual host's storage quota usage.
pub(crate) const QUOTA_INTERVAL: Duration = Duration::from_secs(1);

/// Shortest interval between measurements of storage quota usage. Publishers can overshoot the
/// quota by what they send in this time.
pub(crate) const QUOTA_PAUSE: Duration = Duration::from_millis(10);

/// Maximum number of active drains, each for one pod or address. Further requests get status 503.
pub const DRAINS: usize = 1_024;

/// Bytes of copied messages that may wait for the reader of a tail. Further messages are only counted.
pub(crate) const TAIL_BYTES: usize = 1 << 20;
