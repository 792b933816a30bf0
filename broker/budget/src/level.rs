//! A memory measurement, and the thresholds that it is compared with.
//!
//! ```text
//! 0 ────────── watermark ────────── hard stop ────────── full ────────── limit
//!                 60%                  85%                92%
//!           heavy publishers     all publishers     only guaranteed
//!             are blocked          are blocked      shares are left
//! ```

/// The hard stop, in thousandths of the memory limit.
const HARD_STOP: u64 = 850;

/// The level at which a node is full, in thousandths of the memory limit. The rest covers the
/// guaranteed shares of all classes.
pub(crate) const FULL: u64 = 920;

/// Memory use of the process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryLevel {
    /// The memory limit of the process.
    pub limit: u64,
    /// The level at which the memory alarm starts.
    pub watermark: u64,
    /// The resident set.
    pub resident: u64,
    /// The resident set without the free pages that the allocator hasn't returned yet.
    pub in_use: u64,
    /// The kernel's socket buffers, if they count towards the limit.
    pub sockets: u64,
    /// How much queued messages can still grow when they are delivered, requeued or checkpointed.
    pub backlog_reserve: u64,
}

impl MemoryLevel {
    /// Returns the level of a node that uses none of `limit` and has no separate watermark.
    pub const fn empty(limit: u64) -> Self {
        Self {
            limit,
            watermark: limit,
            resident: 0,
            in_use: 0,
            sockets: 0,
            backlog_reserve: 0,
        }
    }

    /// Returns what the kernel compares with the limit.
    pub const fn used(&self) -> u64 {
        self.resident + self.sockets
    }

    /// Returns the memory that is in use or promised to the backlog. The alarm is based on this.
    ///
    /// It excludes sockets, because blocked publishers fill those and would keep their own alarm on.
    pub const fn committed(&self) -> u64 {
        self.in_use + self.backlog_reserve
    }

    /// Returns the level from which the node accepts only work that frees memory.
    pub const fn hard_stop(&self) -> u64 {
        self.share(HARD_STOP)
    }

    /// Returns the level from which every class is down to its guaranteed share.
    pub const fn full(&self) -> u64 {
        self.share(FULL)
    }

    /// Returns whether the node must stop reading from all publishers.
    ///
    /// The backlog reserve doesn't count here, because the hard stop also slows consumers down.
    pub const fn is_at_hard_stop(&self) -> bool {
        self.in_use >= self.hard_stop() || self.resident >= self.full()
    }

    pub(crate) const fn share(&self, thousandths: u64) -> u64 {
        // Divide first, so that a huge limit doesn't overflow.
        self.limit / 1_000 * thousandths
    }
}
