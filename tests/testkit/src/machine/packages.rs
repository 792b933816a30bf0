//! Debian packages of programs that this machine lacks.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};

use crate::cache::{Lock, cache_directory};
use crate::command::{is_installed, output_of};

const INSTALL: [&str; 3] = ["install", "--yes", "--no-install-recommends"];

/// The file in the cache that lists the packages of an installation until it ends.
const UNFINISHED: &str = "packages.unfinished";

/// Installs the Debian packages for missing programs. `commands` has pairs of a program and its
/// package. A program with a `/` is the path of any file.
///
/// # Errors
/// apt-get is missing or fails. The error names the missing programs.
pub fn install_missing(commands: &[(&str, &str)]) -> Result<()> {
    let has = |program: &str| {
        if program.starts_with('/') {
            Path::new(program).exists()
        } else {
            is_installed(program)
        }
    };
    // A program exists some seconds before its libraries do. So wait for a running installation.
    let lock = lock()?;
    let missing: Vec<_> = commands
        .iter()
        .filter(|(program, _)| !has(program))
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let programs = missing
        .iter()
        .map(|(program, _)| *program)
        .collect::<Vec<_>>()
        .join(", ");
    if !is_installed("apt-get") {
        bail!("these programs are missing and there is no apt-get to install them: {programs}");
    }
    eprintln!("  Installing the Debian packages for {programs}.");
    let packages: Vec<_> = missing.iter().map(|(_, package)| *package).collect();
    AptGet::new(lock)?.install(&packages)
}

/// Installs Debian packages.
///
/// # Errors
/// apt-get is missing or fails.
pub fn install_packages(packages: &[&str]) -> Result<()> {
    AptGet::new(lock()?)?.install(packages)
}

/// apt-get fails if another apt-get runs. Only one process of the tests uses it at a time.
///
/// If the previous holder of the lock was killed, this finishes its installation.
fn lock() -> Result<Lock> {
    let path = cache_directory()?.join("packages.lock");
    let lock = Lock::of(&path, "another run installs packages")?;
    let Ok(packages) = fs::read_to_string(path.with_file_name(UNFINISHED)) else {
        return Ok(lock);
    };
    eprintln!("finishing the killed installation of {packages}");
    // apt-get refuses to work before this command. It fails for missing dependencies, which apt-get then installs.
    let mut dpkg = Command::new("dpkg");
    dpkg.env("DEBIAN_FRONTEND", "noninteractive");
    output_of(dpkg.args(["--configure", "--pending"])).ok();
    let apt_get = AptGet::new(lock)?;
    output_of(
        apt_get
            .command()
            .args(INSTALL)
            .args(["--fix-broken", "--no-remove"]),
    )?;
    apt_get.install(&packages.split_whitespace().collect::<Vec<_>>())?;
    Ok(apt_get.lock)
}

/// Debian's package manager with current lists of packages. No other process of the tests uses it before the
/// value is dropped.
#[derive(Debug)]
pub struct AptGet {
    lock: Lock,
}

impl AptGet {
    /// Waits until no other process uses apt-get, and updates the lists.
    ///
    /// # Errors
    /// apt-get is missing or reaches no mirror.
    pub fn update() -> Result<Self> {
        Self::new(lock()?)
    }

    fn new(lock: Lock) -> Result<Self> {
        let apt_get = Self { lock };
        output_of(apt_get.command().arg("update"))?;
        Ok(apt_get)
    }

    /// A command without questions. It waits for package managers that other programs have started.
    #[must_use]
    pub fn command(&self) -> Command {
        let mut command = Command::new("apt-get");
        command.env("DEBIAN_FRONTEND", "noninteractive").args([
            "--quiet",
            "-o",
            "DPkg::Lock::Timeout=600",
        ]);
        command
    }

    fn install(&self, packages: &[&str]) -> Result<()> {
        let unfinished = cache_directory()?.join(UNFINISHED);
        fs::write(&unfinished, packages.join(" "))?;
        let result = output_of(self.command().args(INSTALL).args(packages));
        fs::remove_file(unfinished)?;
        result.map(drop)
    }
}
