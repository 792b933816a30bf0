//! The static programs for one architecture.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use warren_images::Architecture;
use warren_testkit::command::{is_installed, output_of};
use warren_testkit::release::{target_directory, workspace};

/// Links and compiles C for arm64 on another architecture. Debian's package is `gcc-aarch64-linux-gnu`.
const ARM64_COMPILER: &str = "aarch64-linux-gnu-gcc";

fn triple(architecture: Architecture) -> &'static str {
    match architecture {
        Architecture::Amd64 => "x86_64-unknown-linux-gnu",
        Architecture::Arm64 => "aarch64-unknown-linux-gnu",
    }
}

/// Returns what this machine lacks to compile for `architecture`.
pub(crate) fn missing(architecture: Architecture) -> Result<Option<String>> {
    if architecture == Architecture::host()? {
        return Ok(None);
    }
    if architecture == Architecture::Amd64 {
        return Ok(Some(
            "only arm64 can be compiled on another architecture".to_owned(),
        ));
    }
    let triple = triple(architecture);
    let arguments = ["--print", "target-libdir", "--target", triple];
    let libraries = output_of(Command::new("rustc").args(arguments))?;
    if !Path::new(libraries.trim()).exists() {
        return Ok(Some(format!("run `rustup target add {triple}`")));
    }
    let reason = format!("{ARM64_COMPILER} is not installed");
    Ok((!is_installed(ARM64_COMPILER)).then_some(reason))
}

/// Compiles both programs and returns their directory. This takes about 25 minutes on one CPU core.
pub(crate) fn compile(architecture: Architecture) -> Result<PathBuf> {
    let target = target_directory();
    let triple = triple(architecture);
    let status = Command::new("cargo")
        .args(["build", "--profile", "dist", "--locked", "--target", triple])
        .args(["--package", "warren-broker", "--package", "warren-sidecar"])
        .args(["--package", "warren-operator"])
        .arg("--target-dir")
        .arg(&target)
        .env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", linker())
        .current_dir(workspace())
        .status()?;
    ensure!(status.success(), "the binaries for {triple} do not compile");
    Ok(target.join(triple).join("dist"))
}

fn linker() -> &'static str {
    if cfg!(target_arch = "aarch64") {
        "cc"
    } else {
        ARM64_COMPILER
    }
}

/// Packs both programs and the licence. Equal files give an equal archive.
pub(crate) fn pack(directory: &Path, archive: &Path) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--use-compress-program", "gzip -9n", "--file"])
        .arg(archive)
        .args([
            "--sort=name",
            "--mtime=@0",
            "--owner=0",
            "--group=0",
            "--numeric-owner",
        ])
        .arg("--directory")
        .arg(directory)
        .args(["warren", "warren-operator", "--directory"])
        .arg(workspace())
        .arg("LICENSE");
    output_of(&mut tar).map(drop)
}
