//! The broker of an earlier commit, for tests of upgrades. It is built once, and then found in the cache.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;
use warren_images::Architecture;

use crate::cache::{Lock, cache_directory};
use crate::command::output_of;
use crate::release::{BROKER, BuiltImage, programs_directory, workspace};

/// Builds the image `earlier/broker` from `commit`, or finds it in the cache. The first build takes about ten minutes on
/// two CPUs.
///
/// # Errors
/// The repository does not contain the commit, or its broker does not compile.
pub fn broker_image(commit: &str) -> Result<PathBuf> {
    let directory = cache_directory()?.join("earlier");
    let archive = directory.join(format!("{commit}.tar"));
    let _lock = Lock::of(
        &directory.join("lock"),
        "another process builds an earlier release",
    )?;
    if !archive.exists() {
        eprintln!("building the broker of commit {commit}");
        let builds = directory.join("builds");
        // A killed build leaves some gigabytes.
        std::fs::remove_dir_all(&builds).ok();
        std::fs::create_dir_all(&builds)?;
        let sources = TempDir::new_in(&builds).context("make a directory for the sources")?;
        let programs = build(commit, sources.path())
            .with_context(|| format!("build the broker of commit {commit}"))?;
        let written = directory.join("new.tar");
        BuiltImage::write(
            "earlier",
            "broker",
            Architecture::host()?,
            &programs,
            written.clone(),
        )?;
        std::fs::rename(written, &archive)?;
    }
    Ok(archive)
}

/// Returns the directory of the programs.
fn build(commit: &str, sources: &Path) -> Result<PathBuf> {
    let packed = sources.join("sources.tar");
    let git = |arguments: &[&str]| {
        output_of(Command::new("git").args(arguments).current_dir(workspace()))
    };
    git(&["archive", "--output", &packed.display().to_string(), commit])?;
    output_of(
        Command::new("tar")
            .arg("--extract")
            .arg("--file")
            .arg(&packed)
            .current_dir(sources),
    )?;
    let target = sources.join("target");
    output_of(
        Command::new("cargo")
            // The package of the sidecar depends on the commit.
            .args(["build", "--workspace", "--bin", "warren-broker"])
            .args(["--bin", "warren-sidecar", "--bin", "warren-volume"])
            .env("CARGO_TARGET_DIR", &target)
            .current_dir(sources),
    )?;
    let programs = programs_directory(&target, "debug");
    // These commits predate the binary's current name, which the operator starts.
    std::fs::rename(programs.join("warren-broker"), programs.join(BROKER))?;
    Ok(programs)
}
