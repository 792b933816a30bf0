//! The container images, which Docker builds from `deploy/Dockerfile` and `deploy/alpine`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use warren_images::Architecture;
use warren_testkit::command::output_of;
use warren_testkit::release::{VERSION, workspace};

use crate::names::PARTS;

/// The Docker builds for one architecture. The first one compiles Warren, and the others find it in Docker's cache.
pub(crate) struct Builds<'a> {
    pub(crate) architecture: Architecture,
    /// The registry and path of the images.
    pub(crate) images: &'a str,
    /// Additional flags for `docker build`.
    pub(crate) flags: &'a [String],
}

impl Builds<'_> {
    /// Builds the three images, and saves each as `image-<part>-<tag>-linux-<architecture>.tar` in `dist`.
    pub(crate) fn save_images(&self, dist: &Path) -> Result<()> {
        for part in PARTS {
            self.save(self.stage(part), part, VERSION, dist)?;
        }
        let mut alpine = self.build("deploy/alpine");
        alpine.arg(format!(
            "--build-arg=BROKER={}/broker:{VERSION}",
            self.images
        ));
        self.save(alpine, "broker", &format!("{VERSION}-alpine"), dist)
    }

    /// Copies the images' `warren` and `warren-operator` to `directory`.
    pub(crate) fn export_binaries(&self, directory: &Path) -> Result<()> {
        run(self.stage("binaries").arg("--output").arg(directory))
    }

    fn save(&self, mut build: Command, part: &str, tag: &str, dist: &Path) -> Result<()> {
        let image = format!("{}/{part}:{tag}", self.images);
        run(build.args(["--tag", &image]))?;
        let archive = format!("image-{part}-{tag}-linux-{}.tar", self.architecture.name());
        let mut save = Command::new("docker");
        save.args(["save", &image, "--output"]);
        output_of(save.arg(dist.join(archive))).map(drop)
    }

    fn stage(&self, name: &str) -> Command {
        let mut build = self.build(".");
        build.args(["--file", "deploy/Dockerfile", "--target", name]);
        build
    }

    fn build(&self, context: &str) -> Command {
        let mut build = Command::new("docker");
        build
            .args(["build", context])
            .arg(format!("--platform=linux/{}", self.architecture.name()))
            // The workflow attests the provenance. Docker's own attestation would turn each image into an index.
            .arg("--provenance=false")
            .args(self.flags)
            .current_dir(workspace());
        build
    }
}

/// Runs a build, which shows its progress.
fn run(build: &mut Command) -> Result<()> {
    let status = build
        .status()
        .context("cannot start docker; a release needs Docker with the buildx plugin")?;
    ensure!(status.success(), "{build:?} ended with {status}");
    Ok(())
}
