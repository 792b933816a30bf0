//! Size limits and timeouts for shovels, and what happens when each is reached.

use std::time::Duration;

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
pub const SHOVEL_WRITE_BYTES: usize = 64 << 10;

/// Time for which a shovel has to wait without moving a message until its state is `blocked`.
pub(crate) const SHOVEL_BLOCKED_TIME: Duration = Duration::from_secs(3);

/// Memory of the parsed settings of a shovel. Only deeply nested arguments or headers need more, and get status 400.
pub(crate) const SHOVEL_SETTINGS_BYTES: u64 = 128 << 10;

/// Bytes of one read of a shovel.
pub const SHOVEL_READ_BYTES: usize = 64 << 10;

/// Time after which a shovel that cannot run is a problem of the node. A restart of the other broker takes less.
pub const SHOVEL_FAILURE_TIME: Duration = Duration::from_secs(20);

/// Time for which a shovel has to run to end its failure. It can connect, and then fail at its first message.
pub(crate) const SHOVEL_RECOVERY_TIME: Duration = Duration::from_secs(5);
