//! The tarballs with the binaries.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use warren_images::Architecture;
use warren_testkit::command::output_of;
use warren_testkit::release::workspace;

use crate::images::Builds;
use crate::names::tarball;

/// Packs the same `warren` and `warren-operator` that are in the images.
pub(crate) fn pack_linux(builds: &Builds, dist: &Path) -> Result<()> {
    let directory = tempfile::tempdir().context("create a directory for the binaries")?;
    builds.export_binaries(directory.path())?;
    let archive = dist.join(tarball("linux", builds.architecture));
    pack(directory.path(), &["warren", "warren-operator"], &archive)
}

/// Packs `<macos>/<architecture>/warren-cli` under the name `warren`. Linking it takes Apple's SDK, so a Mac has to build it.
pub(crate) fn pack_macos(macos: &Path, architecture: Architecture, dist: &Path) -> Result<()> {
    let directory = tempfile::tempdir().context("create a directory for the binary")?;
    let binary = macos.join(architecture.name()).join("warren-cli");
    // A workflow artifact loses its mode.
    let mut install = Command::new("install");
    output_of(install.arg(binary).arg(directory.path().join("warren")))?;
    let archive = dist.join(tarball("darwin", architecture));
    pack(directory.path(), &["warren"], &archive)
}

/// Packs `binaries` and the licence. Equal files give an equal archive.
fn pack(directory: &Path, binaries: &[&str], archive: &Path) -> Result<()> {
    fs::copy(workspace().join("LICENSE"), directory.join("LICENSE")).context("copy LICENSE")?;
    let mut tar = Command::new("tar");
    tar.args(["--create", "--use-compress-program", "gzip -9n", "--file"])
        .arg(archive)
        .args(["--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"])
        .arg("--directory")
        .arg(directory)
        .args(binaries)
        .arg("LICENSE");
    output_of(&mut tar).map(drop)
}
