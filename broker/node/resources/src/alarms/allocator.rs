//! Measures the free memory that the allocator retains for reuse.
//!
//! Freed memory stays resident until the allocator returns it to the kernel. New messages can reuse
//! it, so the memory alarm doesn't count it. The allocator is asked directly because the budget's
//! charges cover only part of the memory in use.

use tikv_jemalloc_ctl::{Result, epoch, stats};

/// Returns the resident bytes that the allocator keeps for reuse. The number is 0 if the process uses
/// another allocator, as unit tests do.
pub(super) fn free_bytes() -> u64 {
    read_free_bytes().unwrap_or_default()
}

fn read_free_bytes() -> Result<u64> {
    // The statistics are cached until the epoch advances.
    epoch::advance()?;
    let used = stats::active::read()? + stats::metadata::read()?;
    Ok(stats::resident::read()?.saturating_sub(used) as u64)
}
