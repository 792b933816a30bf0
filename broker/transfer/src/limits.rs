//! Size limits and timeouts for transfers and shovels, and what happens when each is reached.

use std::time::Duration;

/// Unconfirmed bytes at which a shovel stops reading from its source.
pub(crate) const SHOVEL_PENDING_BYTES: usize = 4 << 20;

/// Bytes each shovel may hold without a reservation. Scaled down when a small node runs many shovels.
pub(crate) const SHOVEL_OWN_BYTES: u64 = 256 << 10;

/// Each virtual host's shovels share a budget of the memory limit divided by this, on top of [`SHOVEL_OWN_BYTES`]. One
/// message may overshoot it.
pub(crate) const SHOVEL_MEMORY_SHARE: u64 = 32;

/// A shovel accepts messages up to the memory limit divided by this, or `max_message_bytes` if that is larger. It
/// stalls at a bigger message.
pub(crate) const SHOVEL_MESSAGE_SHARE: u64 = 4;

/// Buffered output, in bytes, at which a publisher stops encoding. Larger bodies are encoded in chunks of this size.
pub const WRITE_BYTES: usize = 64 << 10;

/// How long a shovel must go without progress before it is reported as `blocked`.
pub(crate) const SHOVEL_BLOCKED_TIME: Duration = Duration::from_secs(3);

/// Maximum memory for a shovel's parsed settings. Only deeply nested arguments or headers exceed it, and get status
/// 400.
pub(crate) const SHOVEL_SETTINGS_BYTES: u64 = 128 << 10;

/// Socket read size in bytes.
pub const READ_BYTES: usize = 64 << 10;

/// How long a shovel must keep failing before it becomes a health issue. Long enough to ride out a restart of the
/// remote broker.
pub const SHOVEL_FAILURE_TIME: Duration = Duration::from_secs(20);

/// How long a shovel must run to count as recovered. Connecting isn't enough, as it may still fail on the first
/// message.
pub(crate) const SHOVEL_RECOVERY_TIME: Duration = Duration::from_secs(5);
