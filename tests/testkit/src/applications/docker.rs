//! Images that Docker builds, for machines without Linux or apt-get.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::command::output_of;

/// Builds the Dockerfile `dockerfile` with the files of `directory`, and saves the image `name` as
/// `archive`.
///
/// # Errors
/// Docker is missing or fails.
pub(crate) fn build(dockerfile: &str, directory: &Path, name: &str, archive: &Path) -> Result<()> {
    let file = archive.with_extension("Dockerfile");
    std::fs::write(&file, dockerfile).with_context(|| format!("write {}", file.display()))?;
    let mut build = Command::new("docker");
    build
        .args(["build", "--tag", name, "--file"])
        .arg(&file)
        .arg(directory);
    output_of(&mut build)?;
    output_of(
        Command::new("docker")
            .args(["save", "--output"])
            .arg(archive)
            .arg(name),
    )
    .map(drop)
}
