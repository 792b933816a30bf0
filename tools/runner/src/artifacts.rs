//! The directories `target/test-runs/<number>`, in which each run keeps its JUnit reports and logs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use warren_host::cache::Lock;

/// The number of runs whose directories are kept. The logs of a rare failure must survive the attempts to repeat it.
const KEPT_RUNS: usize = 50;

/// Creates the directory of a new run in `parent`, and removes those of the oldest runs.
///
/// # Errors
/// `parent` is not writable.
pub(crate) fn create_directory(parent: &Path) -> Result<PathBuf> {
    let _lock = Lock::of(&parent.join(".lock"), "another run starts")?;
    let mut numbers = Vec::<u64>::new();
    for entry in fs::read_dir(parent).with_context(|| format!("list {}", parent.display()))? {
        if let Ok(number) = entry?.file_name().to_string_lossy().parse() {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    for number in numbers.iter().rev().skip(KEPT_RUNS - 1) {
        // A run with sudo leaves files that this user cannot remove.
        fs::remove_dir_all(parent.join(number.to_string())).ok();
    }
    let number = numbers.last().map_or(1, |last| last + 1);
    let directory = parent.join(number.to_string());
    fs::create_dir(&directory).with_context(|| format!("create {}", directory.display()))?;
    // Tests run in the directories of their packages.
    Ok(std::path::absolute(directory)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_runs_are_kept() {
        let parent = tempfile::tempdir().unwrap();
        let runs: Vec<_> = (0..KEPT_RUNS + 2)
            .map(|_| create_directory(parent.path()).unwrap())
            .collect();
        let (old, latest) = runs.split_at(2);
        assert!(old.iter().all(|run| !run.exists()));
        assert!(latest.iter().all(|run| run.exists()));
    }
}
