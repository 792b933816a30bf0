//! Size limits and timeouts for migrations, and what happens when each is reached.

use std::time::Duration;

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

/// A response of a migration's source may have the memory limit divided by this number, up to [`warren_definitions::limits::DEFINITIONS_BYTES`].
pub(crate) const MIGRATION_RESPONSE_SHARE: u64 = 16;

/// A list of a migration's source may have one entry for this many bytes of the memory limit.
pub(crate) const MIGRATION_ENTRY_BYTES: u64 = 4 << 10;
