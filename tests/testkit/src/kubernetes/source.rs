//! The origin of Kubernetes in a local cluster.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::machine::programs::Programs;
use crate::{conda, sample};

/// The origin of the Kubernetes programs and of helm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Source {
    /// Kubernetes 1.36, compiled with Go. The first start takes 10 to 15 minutes on two CPUs.
    #[default]
    Compiled,
    /// Kubernetes 1.34 from conda-forge. Needs micromamba, mamba or conda.
    CondaForge,
}

impl Source {
    /// Returns the source for a cluster whose options name none.
    ///
    /// That is conda-forge if this machine can install from it. Runs with full samples compile Kubernetes, so that the
    /// tests cover both versions.
    pub fn preferred() -> Self {
        if sample::is_full() {
            return Self::Compiled;
        }
        if !conda::has_installer() {
            return Self::Compiled;
        }
        if let Err(error) = Programs::install_kubernetes() {
            eprintln!("cannot install Kubernetes from conda-forge, so it is compiled: {error:#}");
            return Self::Compiled;
        }
        Self::CondaForge
    }

    /// Returns the programs of a cluster. Installs or builds the missing ones.
    ///
    /// # Errors
    /// See [`Programs::kubernetes`] and [`Programs::kubernetes_of_conda_forge`].
    pub fn programs(self) -> Result<Programs> {
        match self {
            Self::Compiled => Programs::kubernetes(),
            Self::CondaForge => Programs::kubernetes_of_conda_forge(),
        }
    }
}
