//! The limits that several crates share, and what happens when each is reached.

/// Maximum bytes of commands and linked messages per log entry. The last command may overshoot.
pub const ENTRY_BYTES: usize = 256 << 10;

/// Maximum deduplication keys per queue, for logged and transient messages. At the limit, the
/// oldest key is evicted.
pub const DEDUPLICATION_KEYS: usize = 1 << 20;

/// Highest priority in a quorum queue, as in RabbitMQ 4.3. Higher priorities are clamped.
pub const QUORUM_PRIORITY_MAX: u8 = 31;

/// Estimated memory overhead of the first message at each priority in a queue.
pub const PRIORITY_BYTES: usize = 512;

/// Base-2 logarithm of the maximum copies (16,384) that dead-lettering may make of one message
/// without client involvement. Beyond that, the message is dropped. Otherwise, queues that
/// dead-letter expired messages to each other through a fanout exchange would exhaust memory. The
/// first dead-letter exchange may fan out further.
pub const DEAD_LETTER_DOUBLINGS: u8 = 14;
