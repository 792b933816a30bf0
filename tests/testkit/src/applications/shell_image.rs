//! An image with a shell and the usual Unix tools, for scripts that run in a pod.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use warren_images::{Configuration, Image};

use super::debian::unpack_packages;
use super::docker;
use crate::cache::{Lock, cache_directory};
use crate::command::{is_installed, output_of};

/// Name of the image. It contains BusyBox, including `/bin/sh` and `wget`, has no entrypoint, and runs as user 65532.
pub const NAME: &str = "warrenmq/shell:test";

/// Archive in the cache. Increase its number whenever you change the recipe below.
const ARCHIVE: &str = "shell-1.tar";

/// Returns the archive in the cache, and builds it first if it is missing.
///
/// The build uses Debian packages when it runs as root with apt-get, and Docker otherwise.
///
/// # Errors
/// The packages cannot be fetched or unpacked, or Docker cannot build the image.
pub fn archive() -> Result<PathBuf> {
    let directory = cache_directory()?.join("shell");
    let archive = directory.join(ARCHIVE);
    let _lock = Lock::of(&directory.join("lock"), "another run makes the shell image")?;
    if !archive.is_file() {
        eprintln!("  Building the image {NAME}.");
        if is_installed("apt-get") && rustix::process::geteuid().is_root() {
            write(NAME, &archive)?;
        } else {
            docker::build(DOCKERFILE, &directory, NAME, &archive)?;
        }
    }
    Ok(archive)
}

/// Recipe for Docker.
const DOCKERFILE: &str = "\
FROM busybox:1.37
USER 65532:65532
";

/// Builds the image from Debian packages and writes it to `archive` under another `name`, such as one from a tutorial.
///
/// # Errors
/// This machine doesn't run Debian, or the packages cannot be fetched or unpacked.
pub fn write(name: &str, archive: &Path) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let root = directory.path().join("root");
    unpack_packages(&["busybox-static"], &root)?;
    for tool in output_of(Command::new(root.join("bin/busybox")).arg("--list"))?.lines() {
        if tool != "busybox" {
            std::os::unix::fs::symlink("busybox", root.join("bin").join(tool))?;
        }
    }
    let configuration = Configuration {
        env: vec!["PATH=/usr/bin".to_owned()],
        ..Configuration::default()
    };
    Image::of_tree(name, &root, configuration)?.write(archive)?;
    Ok(())
}
