//! The free disk space that a run needs. On a nearly full disk, brokers block publishers, and each test waits in vain.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use warren_host::cache::cache_directory;
use warren_testkit::release::target_directory;

const GIB: u64 = 1 << 30;

/// Checks the disks of all directories to which tests write.
///
/// # Errors
/// A disk is nearly full.
pub(crate) fn check() -> Result<()> {
    require(&target_directory(), 5, "CARGO_TARGET_DIR")?;
    require(&cache_directory()?, 5, "WARREN_CACHE")?;
    require(&std::env::temp_dir(), 2, "TMPDIR")
}

/// Requires `gibibytes` of free space in the directory that the environment variable `variable` selects.
fn require(directory: &Path, gibibytes: u64, variable: &str) -> Result<()> {
    let path = directory.display();
    fs::create_dir_all(directory).with_context(|| format!("create {path}"))?;
    let disk = rustix::fs::statvfs(directory).with_context(|| format!("measure {path}"))?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    ensure!(
        free / GIB >= gibibytes,
        "the disk of {path} has only {} MiB free, and the tests need {gibibytes} GiB there: \
         free some space, or set {variable} to a directory on another disk",
        free >> 20
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lack_of_space_is_reported_with_the_remedy() {
        let directory = std::env::temp_dir();
        require(&directory, 0, "TMPDIR").unwrap();
        let error = require(&directory, u64::MAX, "TMPDIR").unwrap_err();
        assert!(error.to_string().contains("set TMPDIR"), "{error}");
    }
}
