//! Ready-made tools from conda-forge that Debian does not have.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

use crate::cache::{Lock, cache_directory};
use crate::command::{find_installed, is_installed, output_of};

/// The programs that can install a package.
const INSTALLERS: [&str; 3] = ["micromamba", "mamba", "conda"];

/// A package of conda-forge.
#[derive(Debug, Clone, Copy)]
pub struct CondaPackage {
    /// Name of the package.
    pub name: &'static str,
    /// Version of the package.
    pub version: &'static str,
    /// Name of the program in it.
    pub program: &'static str,
}

/// Helm, for the tests of the chart and for the local Kubernetes.
pub const HELM: CondaPackage = CondaPackage {
    name: "kubernetes-helm",
    version: "4.2.0",
    program: "helm",
};

/// SeaweedFS, the S3 server for the tests of backups.
pub const SEAWEEDFS: CondaPackage = CondaPackage {
    name: "seaweedfs",
    version: "4.18",
    program: "weed",
};

/// Returns whether this machine has micromamba, mamba or conda.
pub fn has_installer() -> bool {
    INSTALLERS.into_iter().any(is_installed)
}

impl CondaPackage {
    /// Returns whether this machine has the program or can install it.
    pub fn is_available(&self) -> bool {
        has_installer() || self.find().is_some()
    }

    /// Returns the program from the cache, or else from the `PATH`. Downloads nothing.
    fn find(&self) -> Option<PathBuf> {
        match self.directory() {
            Ok(directory) if directory.join("complete").exists() => {
                Some(directory.join("bin").join(self.program))
            }
            _ => find_installed(self.program),
        }
    }

    /// Returns the program from the cache, where micromamba, mamba or conda installs it. Without them, returns an
    /// installed one.
    ///
    /// # Errors
    /// The machine has neither the program nor an installer, or the installation fails.
    pub fn install(&self) -> Result<PathBuf> {
        let Self {
            name,
            version,
            program,
        } = self;
        let directory = self.directory()?;
        let lock = cache_directory()?.join(format!("{name}.lock"));
        let _lock = Lock::of(&lock, &format!("another run installs {name}"))?;
        let path = directory.join("bin").join(program);
        let complete = directory.join("complete");
        if complete.exists() {
            return Ok(path);
        }
        let Some(installer) = INSTALLERS.into_iter().find(|it| is_installed(it)) else {
            return find_installed(program).with_context(|| {
                format!("{name} is needed: install micromamba, which then installs it, or put `{program}` on the PATH")
            });
        };
        eprintln!("  Installing {name} {version} from conda-forge.");
        fs::remove_dir_all(&directory).ok();
        let mut create = Command::new(installer);
        create.args(["create", "--yes", "--quiet", "--channel", "conda-forge"]);
        create.arg("--prefix").arg(&directory);
        output_of(create.arg(format!("{name}={version}")))?;
        File::create(complete)?;
        Ok(path)
    }

    fn directory(&self) -> Result<PathBuf> {
        Ok(cache_directory()?.join(format!("{}-{}", self.name, self.version)))
    }
}
