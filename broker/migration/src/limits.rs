//! Size limits and timeouts for migrations, and what happens when each is reached.

use std::time::Duration;

/// How many queues are transferred concurrently. Each mover has one connection to the source.
pub(crate) const MIGRATION_MOVERS: usize = 4;

/// Bytes that a mover publishes before it waits for confirms. A larger message needs a memory reservation.
pub(crate) const MIGRATION_BATCH_BYTES: usize = 1 << 20;

/// Maximum unacknowledged messages per mover. After a lost connection, up to twice as many can be duplicated.
pub(crate) const MIGRATION_WINDOW: u16 = 2_048;

/// Maximum bytes of unacknowledged messages per mover, estimated from the sizes seen so far.
pub(crate) const MIGRATION_WINDOW_BYTES: u64 = 16 << 20;

/// How long a mover waits for a broker before it reconnects.
pub(crate) const MIGRATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum warnings or blockers in a plan. The rest are only counted.
pub(crate) const MIGRATION_NOTES: usize = 100;

/// A response from the source may be as large as the memory limit divided by this, up to the size limit for definitions.
pub(crate) const MIGRATION_RESPONSE_SHARE: u64 = 16;

/// A list from the source may have one entry per this many bytes of the memory limit.
pub(crate) const MIGRATION_ENTRY_BYTES: u64 = 4 << 10;
