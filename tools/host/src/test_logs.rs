//! The directories in which tests keep the logs of their brokers and pods.

use std::env;
use std::path::{Path, PathBuf};

/// The environment variable with the directory for the logs of all tests. The runner sets it.
///
/// The name does not begin with `WARREN_`, because a broker reads such variables as settings.
pub const VARIABLE: &str = "TEST_LOGS";

/// Returns the directory of one test below `root`. `binary_id` and `test` are the names that nextest prints.
pub fn directory(root: &Path, binary_id: &str, test: &str) -> PathBuf {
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
