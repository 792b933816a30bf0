//! The memory that the allocator keeps for reuse.
//!
//! Freed memory stays in the resident set until the allocator returns it to the kernel. New messages
//! can use it, so the memory alarm does not count it. The allocator knows the exact size. A sum of the
//! node's own accounts would miss buffers, and an alarm based on it could stay on without a reason.

use tikv_jemalloc_ctl::{Result, epoch, stats};

/// Returns the resident bytes that the allocator keeps for reuse. The number is 0 if the process uses
/// another allocator, as unit tests do.
pub(super) fn free_bytes() -> u64 {
    read_free_bytes().unwrap_or_default()
}

fn read_free_bytes() -> Result<u64> {
    // The statistics are copies, which a new epoch updates.
    epoch::advance()?;
    let used = stats::active::read()? + stats::metadata::read()?;
    Ok(stats::resident::read()?.saturating_sub(used) as u64)
}
