//! The directories `target/test-runs/<number>`, in which each run keeps its JUnit reports and logs.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use warren_host::cache::Lock;

/// The number of runs whose directories are kept. The logs of a rare failure must survive the attempts to repeat it.
const KEPT_RUNS: usize = 50;

/// The file in the directory of a run that the run keeps locked.
const ACTIVE: &str = ".active";

/// The directory of this run. Other runs do not remove it before the value is dropped.
#[derive(Debug)]
pub(crate) struct RunDirectory {
    pub(crate) path: PathBuf,
    _active: Lock,
}

impl RunDirectory {
    /// Creates the directory of a new run in `parent`, and removes those of the oldest runs that have ended.
    ///
    /// # Errors
    /// `parent` is not writable.
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        let _lock = Lock::of(&parent.join(".lock"), "another run starts")?;
        let mut numbers = Vec::<u64>::new();
        for entry in fs::read_dir(parent).with_context(|| format!("list {}", parent.display()))? {
            if let Ok(number) = entry?.file_name().to_string_lossy().parse() {
                numbers.push(number);
            }
        }
        numbers.sort_unstable();
        for number in numbers.iter().rev().skip(KEPT_RUNS - 1) {
            let old = parent.join(number.to_string());
            // A run with sudo leaves files that this user can neither lock nor remove.
            if let Ok(Some(_ended)) = Lock::if_free(&old.join(ACTIVE)) {
                fs::remove_dir_all(old).ok();
            }
        }
        let number = numbers.last().map_or(1, |last| last + 1);
        // Tests run in the directories of their packages.
        let path = std::path::absolute(parent.join(number.to_string()))?;
        fs::create_dir(&path).with_context(|| format!("create {}", path.display()))?;
        Ok(Self {
            _active: Lock::of(&path.join(ACTIVE), "another run has the same number")?,
            path,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_runs_and_the_latest_runs_are_kept() {
        let parent = tempfile::tempdir().unwrap();
        let active = RunDirectory::create(parent.path()).unwrap();
        let runs: Vec<_> = (0..KEPT_RUNS + 2)
            .map(|_| RunDirectory::create(parent.path()).unwrap().path)
            .collect();
        let (old, latest) = runs.split_at(2);
        assert!(active.path.exists());
        assert!(old.iter().all(|run| !run.exists()));
        assert!(latest.iter().all(|run| run.exists()));
    }
}
