//! The files of Debian packages, for images of programs that need more than one file.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::command::output_of;
use crate::machine::packages::{AptGet, install_missing};

/// Downloads packages with their dependencies and unpacks them into the directory `root`, which becomes
/// the root of an image.
///
/// Needs root and apt-get. Packages that this machine has installed are downloaded too.
///
/// # Errors
/// The packages cannot be fetched or unpacked.
pub(super) fn unpack_packages(names: &[&str], root: &Path) -> Result<()> {
    install_missing(&[("apt-get", "apt"), ("dpkg-deb", "dpkg"), ("tar", "tar")])?;
    let packages = root.with_extension("packages");
    remove_if_there(root)?;
    fetch(names, &packages)?;
    unpack(&packages, root)?;
    remove_if_there(&packages)
}

fn fetch(names: &[&str], packages: &Path) -> Result<()> {
    std::fs::create_dir_all(packages.join("partial"))
        .with_context(|| format!("create {}", packages.display()))?;
    let status = packages.join("status");
    std::fs::write(&status, "").context("write an empty package status")?;
    let apt_get = AptGet::update()?;
    output_of(
        apt_get
            .command()
            .args([
                "install",
                "--yes",
                "--download-only",
                "--no-install-recommends",
            ])
            .args(names)
            .args(["-o", &format!("Dir::State::status={}", status.display())])
            .args([
                "-o",
                &format!("Dir::Cache::archives={}", packages.display()),
            ])
            .args(["-o", "Debug::NoLocking=1", "-o", "APT::Sandbox::User=root"]),
    )?;
    Ok(())
}

/// Unpacks the packages without their scripts.
fn unpack(packages: &Path, root: &Path) -> Result<()> {
    // Some packages still ship files in `/lib`, which is a link on Debian.
    for directory in ["bin", "lib", "lib64", "sbin"] {
        std::fs::create_dir_all(root.join("usr").join(directory))
            .with_context(|| format!("create {}", root.display()))?;
        std::os::unix::fs::symlink(format!("usr/{directory}"), root.join(directory))
            .context("link into usr")?;
    }
    let entries = std::fs::read_dir(packages).context("list the packages")?;
    let mut files: Vec<PathBuf> = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<_>>()?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "deb"));
    if files.is_empty() {
        bail!("apt-get fetched no packages into {}", packages.display());
    }
    for file in files {
        unpack_one(&file, root).with_context(|| format!("unpack {}", file.display()))?;
    }
    for unused in [
        "usr/share/doc",
        "usr/share/man",
        "usr/share/locale",
        "usr/share/info",
        "usr/share/lintian",
        "var",
    ] {
        remove_if_there(&root.join(unused))?;
    }
    Ok(())
}

fn unpack_one(file: &Path, root: &Path) -> Result<()> {
    let mut package = Command::new("dpkg-deb")
        .arg("--fsys-tarfile")
        .arg(file)
        .stdout(Stdio::piped())
        .spawn()?;
    let files = package.stdout.take().context("dpkg-deb has an output")?;
    let tar = Command::new("tar")
        .args([
            "--extract",
            "--keep-directory-symlink",
            "--no-same-owner",
            "--directory",
        ])
        .arg(root)
        .stdin(files)
        .status()?;
    if !package.wait()?.success() || !tar.success() {
        bail!("dpkg-deb or tar failed");
    }
    Ok(())
}

pub(super) fn remove_if_there(directory: &Path) -> Result<()> {
    match std::fs::remove_dir_all(directory) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", directory.display()))
        }
        _ => Ok(()),
    }
}
