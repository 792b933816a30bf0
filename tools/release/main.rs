//! `release`: builds all files that a release publishes, and their checksums. `check.sh` then runs them, and `publish.sh`
//! pushes the images and the chart.
//!
//! | file | content |
//! | --- | --- |
//! | `warren-<version>-linux-<architecture>.tar.gz` | the static programs |
//! | `warren-<version>-darwin-<architecture>.tar.gz` | the CLI for macOS |
//! | `image-<part>-<tag>-linux-<architecture>.tar` | a container image for `docker load` |
//! | `warren-<version>.tgz` | the Helm chart |
//! | `warren-install-<version>.yaml` | the chart with its default values, for `kubectl apply` |
//! | `warren-crds-<version>.yaml` | the CustomResourceDefinitions |
//! | `warren-krew-<version>.yaml` | the manifest of the kubectl plugin |
//! | `warren-<part>-<version>.cdx.json` | the dependencies of a program, as CycloneDX |
//! | `SHA256SUMS` | the checksums of the other files |
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `images`, `programs`, `chart`, `krew`, `sbom` | one kind of file each |
//! | `names` | the names of images, tarballs and the repository |

mod chart;
mod images;
mod krew;
mod names;
mod programs;
mod sbom;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use images::Builds;
use names::{ARCHITECTURES, repository};
use warren_testkit::command::output_of;
use warren_testkit::release::{VERSION, target_directory, workspace};

/// Build all files of a release into target/distrib.
#[derive(Parser)]
struct Arguments {
    /// Registry and path of both images, such as ghcr.io/OWNER/REPOSITORY. The packaged chart refers to it.
    #[arg(long, default_value = "warrenmq")]
    images: String,
    /// The git tag of the release. It must be `v` and the version in Cargo.toml.
    #[arg(long)]
    tag: Option<String>,
    /// Directory with amd64/warren-cli and arm64/warren-cli, built on macOS. Without it, the release has no CLI for macOS.
    #[arg(long)]
    macos: Option<PathBuf>,
    /// Additional flags for `docker build`.
    #[arg(last = true)]
    build_flags: Vec<String>,
}

fn main() -> Result<()> {
    let Arguments {
        images,
        tag,
        macos,
        build_flags,
    } = Arguments::parse();
    if let Some(tag) = tag {
        ensure!(
            tag == format!("v{VERSION}"),
            "the tag {tag} does not match the version {VERSION} in Cargo.toml"
        );
    }
    let dist = empty_directory()?;
    for architecture in ARCHITECTURES {
        match &macos {
            Some(macos) => programs::pack_macos(macos, architecture, &dist)?,
            None => eprintln!(
                "darwin/{} is left out: --macos is not set",
                architecture.name()
            ),
        }
        let builds = Builds {
            architecture,
            images: &images,
            flags: &build_flags,
        };
        builds.save_images(&dist)?;
        programs::pack_linux(&builds, &dist)?;
    }
    chart::package(&images, &dist)?;
    chart::write_install_manifest(&dist)?;
    krew::write(repository(&images), &dist)?;
    write_definitions(&dist)?;
    sbom::write(&dist)?;
    write_checksums(&dist)
}

/// Returns `target/distrib` without the files of an earlier run.
fn empty_directory() -> Result<PathBuf> {
    // `target/dist` belongs to cargo's profile of that name.
    let dist = target_directory().join("distrib");
    if dist.exists() {
        fs::remove_dir_all(&dist).with_context(|| format!("remove {}", dist.display()))?;
    }
    fs::create_dir_all(&dist).with_context(|| format!("create {}", dist.display()))?;
    Ok(dist)
}

/// Joins all files of `crds/` into one that `kubectl apply` takes.
fn write_definitions(dist: &Path) -> Result<()> {
    let directory = workspace().join("crds");
    let mut files: Vec<PathBuf> = fs::read_dir(&directory)
        .with_context(|| format!("list {}", directory.display()))?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<_>>()?;
    files.sort();
    let mut joined = String::new();
    for file in files {
        let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        if !joined.is_empty() {
            joined.push_str("---\n");
        }
        joined.push_str(&text);
    }
    let path = dist.join(format!("warren-crds-{VERSION}.yaml"));
    fs::write(&path, joined).with_context(|| format!("write {}", path.display()))
}

/// Writes `SHA256SUMS`, as `sha256sum --check` reads it, and prints it.
fn write_checksums(dist: &Path) -> Result<()> {
    let mut names = fs::read_dir(dist)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<Result<Vec<_>>>()?;
    names.sort();
    let sums = output_of(Command::new("sha256sum").args(names).current_dir(dist))?;
    fs::write(dist.join("SHA256SUMS"), &sums).context("write SHA256SUMS")?;
    write!(std::io::stdout(), "{}:\n{sums}", dist.display()).context("write to standard output")
}
