//! Runs the fuzz targets with cargo-fuzz.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use warren_host::cache::cache_directory;
use warren_testkit::release::workspace;

use crate::tool;

/// Duration of each fuzz target, in seconds.
const SECONDS: u32 = 60;

/// Fuzz targets: directory of the package, name, and maximum length of inputs in bytes.
const TARGETS: [(&str, &str, u32); 4] = [
    ("broker/amqp", "decoder", 16_384),
    ("broker", "session", 4_096),
    ("broker", "snapshot", 4_096),
    ("broker/storage", "recovery", 65_536),
];

/// Builds the fuzz targets one after the other, and runs them side by side. Their corpora stay in the cache.
///
/// # Errors
/// cargo-fuzz cannot be installed, or a target does not compile or finds a crash.
pub(crate) fn run() -> Result<()> {
    let cache = cache_directory()?;
    let cargo_fuzz = tool::compile("cargo-fuzz", "0.13.2")?;
    for (package, target, _) in TARGETS {
        let built = command(&cargo_fuzz, &cache, package)
            .args(["build", target])
            .status()?;
        ensure!(built.success(), "the fuzz target {target} does not compile");
    }
    let mut running = Vec::new();
    for (package, target, max_len) in TARGETS {
        let corpus = cache.join("fuzz").join(target);
        fs::create_dir_all(&corpus).with_context(|| format!("create {}", corpus.display()))?;
        let child = command(&cargo_fuzz, &cache, package)
            .args(["run", target])
            .arg(corpus)
            .arg("--")
            .arg(format!("-max_total_time={SECONDS}"))
            .arg(format!("-max_len={max_len}"))
            .args(["-verbosity=0", "-print_final_stats=1"])
            .spawn()
            .context("start cargo-fuzz")?;
        running.push((target, child));
    }
    let mut failed = Vec::new();
    for (target, mut child) in running {
        if !child.wait()?.success() {
            failed.push(target);
        }
    }
    ensure!(
        failed.is_empty(),
        "these fuzz targets failed: {}",
        failed.join(", ")
    );
    Ok(())
}

/// A `cargo fuzz` command for the pinned stable compiler. Its sanitizer needs the bootstrap switch.
fn command(cargo_fuzz: &Path, cache: &Path, package: &str) -> Command {
    let target = cache.join("fuzz-target").join(package.replace('/', "-"));
    let mut command = Command::new(cargo_fuzz);
    command
        .current_dir(workspace().join(package))
        .env("RUSTC_BOOTSTRAP", "1")
        .env("CARGO_TARGET_DIR", target)
        .arg("fuzz");
    command
}
