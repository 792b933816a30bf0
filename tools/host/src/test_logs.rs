//! The directories in which tests keep the logs of their brokers and pods.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, fs};

use anyhow::{Context, Result};

/// The environment variable with the directory for the logs of all tests. The runner sets it.
///
/// The name does not begin with `WARREN_`, because a broker reads such variables as settings.
pub const VARIABLE: &str = "TEST_LOGS";

/// Returns the directory of one test below `root`. `binary_id` and `test` are the names that nextest prints.
fn directory(root: &Path, binary_id: &str, test: &str) -> PathBuf {
    // GitHub rejects artifacts with a colon in a path.
    root.join(
        format!("{binary_id}.{test}")
            .replace("::", ".")
            .replace('/', "."),
    )
}

/// Returns the directory of the running test, which may not exist yet. Returns `None` outside the runner.
pub fn current_directory() -> Option<PathBuf> {
    let root = env::var_os(VARIABLE)?;
    let binary_id = env::var("NEXTEST_BINARY_ID").ok()?;
    let test = env::var("NEXTEST_TEST_NAME").ok()?;
    Some(directory(root.as_ref(), &binary_id, &test))
}

/// Returns the path `<number>-<name>.log` for the log of a process that the test starts. Returns `None` outside the runner.
///
/// # Errors
/// The directory of the test cannot be created.
pub fn next_path(name: &str) -> Result<Option<PathBuf>> {
    static STARTS: AtomicU32 = AtomicU32::new(1);
    let Some(directory) = current_directory() else {
        return Ok(None);
    };
    fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let start = STARTS.fetch_add(1, Ordering::Relaxed);
    Ok(Some(directory.join(format!("{start:03}-{name}.log"))))
}

/// Prints log lines of a child process if this is a test binary. The test harness shows them only when the test fails.
///
/// Tools such as the demo start brokers too, and their users should not see these lines.
pub fn print(lines: &str) {
    // Cargo ends the names of test binaries with a hash.
    let binary = env::current_exe().unwrap_or_default();
    let name = binary.file_name().unwrap_or_default().to_string_lossy();
    let suffix = name.rsplit('-').next().unwrap_or_default();
    if suffix.len() == 16 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        eprintln!("{lines}");
    }
}
