//! The release that the upgrade tests start from. It is built once from the repository's history, and then found in the cache.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;
use warren_images::Architecture;

use crate::cache::{Lock, cache_directory};
use crate::command::output_of;
use crate::installation::{NAMESPACE, TIMEOUT};
use crate::kubernetes::Kubernetes;
use crate::release::{BROKER, BuiltImage, SIDECAR, VERSION, VOLUME, programs_directory, workspace};

/// The commit that froze the formats. Every later one must be able to upgrade from it, and to roll back to it.
pub const FROZEN_COMMIT: &str = "bad9d50991de3626f7a9f3e550de4ce731136e12";

const PROGRAMS: [&str; 4] = [BROKER, SIDECAR, VOLUME, "warren-operator"];

/// The first part of the images' names. It tells them from this checkout's images, which have the same tag.
const REPOSITORY: &str = "earlier";

/// The unoptimised programs and the Helm chart of [`FROZEN_COMMIT`].
#[derive(Debug)]
pub struct EarlierRelease {
    /// Contains the [`PROGRAMS`] and the directory `chart`.
    directory: PathBuf,
}

impl EarlierRelease {
    /// Builds the release, unless the cache has it. The build takes about ten minutes on two CPUs.
    ///
    /// # Errors
    /// The clone lacks the commit, or the commit does not compile.
    pub fn build() -> Result<Self> {
        let cache = cache_directory()?.join("earlier");
        let directory = cache.join(FROZEN_COMMIT);
        let _lock = Lock::of(
            &cache.join("lock"),
            "another process builds the earlier release",
        )?;
        if !directory.exists() {
            eprintln!("building commit {FROZEN_COMMIT}");
            let scratch = cache.join("build");
            // A killed build leaves some gigabytes.
            fs::remove_dir_all(&scratch).ok();
            let built =
                build_in(&scratch).with_context(|| format!("build commit {FROZEN_COMMIT}"))?;
            fs::rename(built, &directory)?;
            fs::remove_dir_all(&scratch)?;
        }
        Ok(Self { directory })
    }

    /// Returns the path of `warren`.
    pub fn broker(&self) -> PathBuf {
        self.directory.join(BROKER)
    }

    /// Returns the name of the image with the broker and the sidecar.
    pub fn broker_image(&self) -> String {
        format!("{REPOSITORY}/broker:{VERSION}")
    }

    /// Loads the images, installs the chart, and waits until the operator is ready.
    ///
    /// # Errors
    /// The chart is already installed, or the operator is not ready in time.
    pub fn install(&self, kubernetes: &Kubernetes) -> Result<()> {
        let images = TempDir::new().context("make a directory for the images")?;
        for part in ["broker", "operator"] {
            let archive = images.path().join(format!("{part}.tar"));
            let architecture = Architecture::host()?;
            let image =
                BuiltImage::write(REPOSITORY, part, architecture, &self.directory, archive)?;
            kubernetes.load_image(&image.archive)?;
        }
        let chart = self.directory.join("chart").display().to_string();
        let operator = format!("--set=image.repository={REPOSITORY}/operator,image.tag={VERSION}");
        let broker =
            format!("--set=brokerImage.repository={REPOSITORY}/broker,brokerImage.tag={VERSION}");
        let install = ["install", "warren", &chart, &operator, &broker];
        let options = ["-n", NAMESPACE, "--create-namespace", "--wait", TIMEOUT];
        kubernetes.helm(&[install, options].concat()).map(drop)
    }
}

/// Unpacks and compiles the commit in the new directory `scratch`. Returns a subdirectory with the programs and the chart.
fn build_in(scratch: &Path) -> Result<PathBuf> {
    let sources = scratch.join("sources");
    let target = scratch.join("target");
    let built = scratch.join("built");
    fs::create_dir_all(&sources)?;
    fs::create_dir_all(&built)?;

    let archive = scratch.join("sources.tar");
    output_of(
        Command::new("git")
            .args(["archive", FROZEN_COMMIT, "--output"])
            .arg(&archive)
            .current_dir(workspace()),
    )
    .context(
        "the upgrade tests need the repository's history; in a shallow clone, run `git fetch --unshallow`",
    )?;
    output_of(
        Command::new("tar")
            .args(["--extract", "--file"])
            .arg(&archive)
            .current_dir(&sources),
    )?;
    output_of(
        Command::new("cargo")
            .args(["build", "--locked", "--workspace", "--target-dir"])
            .arg(&target)
            .args(PROGRAMS.map(|program| format!("--bin={program}")))
            .current_dir(&sources),
    )?;

    let programs = programs_directory(&target, "debug");
    for program in PROGRAMS {
        fs::rename(programs.join(program), built.join(program))?;
    }
    fs::rename(sources.join("charts/warren"), built.join("chart"))?;
    Ok(built)
}
