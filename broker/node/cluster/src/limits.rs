//! The limits of this crate, and what happens when each is reached.

use warren_engine::limits::MEMORY_PER_BUSY_CONSUMER;

/// A follower's reads from all forwarded clients together may use 1/N of the memory limit. The more
/// clients there are, the smaller each read.
pub(crate) const FORWARDING_SHARE: u64 = 16;

/// A follower tolerates one stalled forwarded client per this many bytes of its memory limit, which
/// is twice as many clients as the leader does.
pub(crate) const MEMORY_PER_STALLED_CLIENT: u64 = MEMORY_PER_BUSY_CONSUMER / 2;
