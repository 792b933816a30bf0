//! The limits of this crate, and what happens when each is reached.

/// Maximum messages in flight from a queue to one consumer's socket. The rest wait in the queue.
pub const DELIVERY_CREDIT_MESSAGES: u32 = 8_192;

/// Maximum bytes in flight from a queue to one consumer's socket. The last message may overshoot.
pub const DELIVERY_CREDIT_BYTES: u64 = 1 << 20;

/// Reduced [`DELIVERY_CREDIT_BYTES`] that applies while output memory is low. Sessions also
/// replenish delivery credit after sending this many bytes.
pub const DELIVERY_CREDIT_MIN_BYTES: u64 = 32 << 10;

/// Maximum messages that a classic queue assigns to one consumer ahead of sending them, which
/// protects them from expiry and overflow. Matches RabbitMQ's limit on unsent messages per channel.
pub const ASSIGNED_IN_CLASSIC_QUEUE: u16 = 200;

/// The quorum queue counterpart of [`ASSIGNED_IN_CLASSIC_QUEUE`]. Applies only to consumers with
/// manual acknowledgement and no prefetch limit, to which RabbitMQ gives this prefetch.
pub const ASSIGNED_IN_QUORUM_QUEUE: u16 = 2_000;

/// Maximum assigned messages across all consumers of a queue.
pub const ASSIGNED_OF_QUEUE: u64 = 65_536;

/// Replaces [`ASSIGNED_OF_QUEUE`] during a memory alarm, because each assigned message needs 8 more bytes.
pub const ASSIGNED_DURING_ALARM: u64 = 64;

/// Maximum positions per priority that a queue scans for the next assignable message to expire.
pub const EXPIRY_SCAN: usize = 2_000;

/// In one pass, a shard may spend 1/N of the free delivery memory on small messages without
/// reserving it. N matches the 32 shards of a node.
pub const UNRESERVED_DELIVERY_SHARE: u64 = 32;

/// Estimated memory overhead of a delivery in flight to a session, excluding the message.
pub const DELIVERY_BYTES: u64 = 128;

/// Delay before a queue retries a delivery that did not fit into the delivery memory budget.
pub const DELIVERY_RETRY_MILLIS: u64 = 20;

/// Default time that a sidecar has to resume its unacknowledged messages after a connection failure
/// or a leader change. After that, they go to other consumers.
pub const CLAIM_TIMEOUT_MILLIS: u64 = 10_000;

/// Maximum disconnected consumers per shard whose messages are held for a resume. Beyond that,
/// messages are requeued immediately.
pub const DISCONNECTED_CLAIMANTS: usize = 4_096;

/// Maximum fairness keys or ordering keys that a queue indexes at once, at about 300 bytes each.
/// Later messages stay in the queue, and are indexed and delivered as keys become free.
pub const KEYS_PER_QUEUE: usize = 250_000;

/// During a memory alarm, a queue indexes an existing backlog only while it has fewer indexed
/// messages than this. Later messages wait even if their key is free.
pub const INDEXED_DURING_ALARM: u64 = 4_096;

/// Messages that a shard reads per millisecond to index the keys of existing backlogs. Its queues
/// share them equally.
pub const BACKFILL_STEP: u64 = 1_024;

/// Smallest share of [`BACKFILL_STEP`] that a queue gets.
pub const BACKFILL_MIN_STEP: u64 = 16;

/// Maximum unindexed messages that an ordered queue reads, blocking its shard, when a sidecar wants to
/// resume messages after a restart. Messages beyond that cannot be resumed.
pub const BACKFILL_FOR_CLAIM: u64 = 16_384;

/// A queue with a rate limit makes up for deliveries that are late by at most this time.
pub const RATE_CATCH_UP_MILLIS: u64 = 50;

/// Maximum arrival timestamps (16 bytes each) that a queue keeps per priority to report the age of
/// its oldest message. At the limit, two are merged and the age loses precision.
pub const ARRIVAL_MARKS: usize = 32;

/// Messages that arrive within this time share one of [`ARRIVAL_MARKS`].
pub const ARRIVAL_MARK_MILLIS: u64 = 1_000;

/// A message first settled within this time of delivery counts as settled immediately. The margin
/// covers network latency and dispatch in the client.
pub const IMMEDIATE_SETTLEMENT_MILLIS: u64 = 50;

/// How much of an on-disk message is read to find its `timestamp` property for statistics. The
/// second size is tried if the header exceeds the first. If it exceeds both, the queue reports no
/// `head_message_timestamp`.
pub const HEAD_READ_BYTES: [u32; 2] = [4 << 10, 256 << 10];

/// Maximum blocking disk reads for `head_message_timestamp` per shard request. The remaining queues
/// report no timestamp until a later request.
pub const HEAD_READ_WAITS: u32 = 16;

/// Maximum commands per log entry. The last publish batch may overshoot.
pub const ENTRY_COMMANDS: u32 = 1_024;

/// Maximum ranges per settle command. Longer lists are split across commands.
pub const SETTLE_RANGES: usize = 4_096;

/// Maximum dead letters and due delayed messages per queue that are in flight or awaiting a retry.
/// The rest wait in the queue.
pub const DEAD_LETTERS_IN_FLIGHT: usize = 256;

/// Once a full queue has this many dead letters waiting, the publishes it rejects are no longer
/// dead-lettered.
pub const REFUSED_DEAD_LETTERS: usize = 4_096;

/// Size of a shard's cache of recently committed messages. Older ones are read from the message
/// log.
pub const MESSAGE_CACHE_BYTES: usize = 1 << 20;

/// Size of a cold queue's first read-ahead batch. Each subsequent batch may double.
pub const READ_AHEAD_MIN_MESSAGES: u16 = 16;

/// Maximum size of a cold queue's read-ahead batch. The queue reads at most two batches ahead of
/// its consumers.
pub const READ_AHEAD_MESSAGES: u16 = 512;

/// Byte budget of a read-ahead batch per requested message, so at most 1 MiB in total. The last
/// message may overshoot.
pub const READ_AHEAD_BYTES_PER_MESSAGE: u32 = 2 << 10;

/// Maximum messages scanned, per priority or stream, to find the next read-ahead batch.
pub const READ_AHEAD_SCAN: usize = 8_192;

/// Maximum consumers per stream. More are rejected with 406.
pub const STREAM_CONSUMERS: u32 = 1 << 16;

/// Messages or chunks that a stream scans for a filtering consumer before yielding to other
/// consumers.
pub const STREAM_SCAN: u32 = 1 << 14;

/// Default maximum size of a message body in bytes. The broker closes the channel with 406 when the
/// header of a larger message arrives.
pub const MESSAGE_BYTES: u64 = 16 << 20;

/// Number of queues deleted under the `no_messages` condition that a shard remembers in order to
/// nack late publishes. Once a queue is forgotten, such publishes are confirmed, as after any
/// deletion.
pub const REMEMBERED_DELETIONS: usize = 64;

/// Delay in milliseconds before a dead letter that the router returned is retried.
pub const DEAD_LETTER_RETRY_MILLIS: u64 = 5_000;

/// If a queue's dead letters make no progress for this long, a deletion or other change stops
/// waiting for them.
pub const DEAD_LETTER_STALL_MILLIS: u64 = 3 * DEAD_LETTER_RETRY_MILLIS;

/// A shard treats a larger forward jump as a clock correction, and restarts queue expiry and
/// consumer timeouts.
pub const CLOCK_JUMP_MILLIS: u64 = 300_000;

/// Maximum time by which a shard's clock may lag behind that of the previous leader, from which it
/// continues.
pub const CLOCK_LAG_MILLIS: u64 = 1_000;

/// Maximum bytes of dead letters in flight per shard. The last message may overshoot, and the rest
/// wait in their queues.
pub const DEAD_LETTERS_IN_FLIGHT_BYTES: u64 = 2 << 20;

/// Maximum publishers that a shard tracks to detect retransmissions, counted separately for logged
/// messages, transient messages, and transient messages in logged queues. At the limit, the shard
/// evicts the least recently active publishers of the virtual host that has the most. Must be a
/// power of two.
pub const PUBLISHERS: usize = 4_096;

/// Maximum publishers for which a shard records exactly which publishes were rejected, at 1 KiB
/// each. Others may get `basic.nack` when they retransmit a publish that was accepted.
pub const REFUSING_PUBLISHERS: usize = 64;

/// Minimum time that a shard remembers an idle publisher, unless [`PUBLISHERS`] is exceeded.
pub const PUBLISHER_MILLIS: u64 = 86_400_000;

/// Maximum publishes that a publisher may retransmit after a reconnect. Shards forget rejections
/// older than this window.
pub const REPEATED_PUBLISHES: u64 = 8_192;

/// Maximum numbered duplicates that a shard remembers during replay, counted once per queue.
/// Retransmitting an older one gets `basic.nack`.
pub const REPLAYED_DUPLICATES: usize = 1_024;
