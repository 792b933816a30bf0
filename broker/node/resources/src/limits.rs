//! The limits of this crate, and what happens when each is reached.

use std::time::Duration;

/// How often free disk space is measured. It is also measured for each new segment.
pub const SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// During a disk alarm, dead letters may use 1/N of the disk space left for them between one
/// measurement and the next.
pub const DEAD_LETTER_SPACE_SHARE: u64 = 8;

/// Longest interval between memory measurements. The interval shrinks near the watermark.
pub const MEMORY_INTERVAL: Duration = Duration::from_millis(250);

/// Shortest interval between memory measurements.
pub const MEMORY_INTERVAL_MIN: Duration = Duration::from_millis(20);

/// Assumed rate of memory growth in bytes per second, used to schedule the next memory measurement.
pub(crate) const MEMORY_FILL_BYTES: u64 = 1 << 30;

/// The memory limit is reread after this many memory measurements, in case the pod was resized.
pub const MEASUREMENTS_PER_LIMIT_READ: u32 = 40;

/// Source addresses or users whose failures are counted separately in each sampling interval.
/// Any others go into a single combined count.
pub const SAMPLED_CAUSES: usize = 1_000;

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
