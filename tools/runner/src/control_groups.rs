//! The control groups with which tests limit the memory of brokers. `MemoryGroup` of the test kit creates them.

use std::fs;
use std::path::Path;

/// The parents of the groups, with version 1 and version 2 of control groups.
const PARENTS: [&str; 2] = ["/sys/fs/cgroup/memory", "/sys/fs/cgroup"];

/// Removes the groups of all tests that have ended.
pub(crate) fn remove_abandoned() {
    for parent in PARENTS {
        remove_abandoned_in(Path::new(parent));
    }
}

fn remove_abandoned_in(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else {
        return;
    };
    for entry in entries.flatten() {
        if let Some(test) = test_process(&entry.file_name().to_string_lossy())
            && !Path::new("/proc").join(test).exists()
        {
            // This fails without root, and while a killed broker still ends. A later call tries again.
            fs::remove_dir(entry.path()).ok();
        }
    }
}

/// Returns the process id in the name `warren-test-<process id>-<number>`.
fn test_process(group: &str) -> Option<&str> {
    let (process, _number) = group.strip_prefix("warren-test-")?.split_once('-')?;
    Some(process)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_groups_of_ended_tests_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        // No process has the id 0.
        let ended = parent.path().join("warren-test-0-1");
        let running = format!("warren-test-{}-1", std::process::id());
        let running = parent.path().join(running);
        let foreign = parent.path().join("system-0-1");
        for group in [&ended, &running, &foreign] {
            fs::create_dir(group).unwrap();
        }
        remove_abandoned_in(parent.path());
        assert!(!ended.exists() && running.exists() && foreign.exists());
    }
}
