//! Packages for Node.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::command::output_of;
use crate::machine::packages::install_missing;

/// Installs `package`, a name with its version, into `node_modules` of `directory`.
///
/// # Errors
/// npm cannot be installed, or the package cannot be downloaded.
pub fn install(directory: &Path, package: &str) -> Result<()> {
    install_missing(&[("node", "nodejs"), ("npm", "npm")])?;
    let mut npm = Command::new("npm");
    npm.args([
        "install",
        "--no-audit",
        "--no-fund",
        "--ignore-scripts",
        package,
    ]);
    output_of(npm.current_dir(directory)).map(drop)
}
