//! The requirements of parts beyond Rust.

use std::fmt;
use std::process::Command;

use warren_host::command::{is_installed, output_of};
use warren_host::conda::CondaPackage;

/// A requirement that the runner cannot install by itself.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Need {
    /// The rights to install Debian packages, and to create namespaces, mounts and control groups.
    Root,
    /// The Go compiler.
    Go,
    /// A Kubernetes cluster: kind, or processes of this machine.
    Kubernetes,
    /// The clients pika, curl and openssl. The tests install pika in a virtual environment.
    Clients,
    /// A tool that is on the `PATH`, or can be installed from conda-forge.
    Tool(&'static CondaPackage),
    /// A tool that needs no download.
    InstalledTool(&'static CondaPackage),
}

impl Need {
    /// Returns whether this machine and this user meet the need. Installs nothing.
    pub(crate) fn is_met(self) -> bool {
        match self {
            // Root in an unprivileged container cannot create namespaces, so the user's id is no proof.
            Self::Root => is_installed("apt-get") && succeeds("unshare", &["--mount", "true"]),
            Self::Go => is_installed("go"),
            Self::Kubernetes => has_kind() || (Self::Root.is_met() && Self::Go.is_met()),
            Self::Clients => is_installed("curl") && is_installed("openssl") && can_get_pika(),
            Self::Tool(package) => package.is_available(),
            Self::InstalledTool(package) => package.find().is_some(),
        }
    }
}

impl fmt::Display for Need {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Root => "root on Debian or Ubuntu",
            Self::Go => "Go",
            Self::Kubernetes => "Docker with kind, kubectl and helm, or root with Go",
            Self::Clients => "curl, openssl, and python3 with venv",
            Self::Tool(package) => return write!(formatter, "{} or micromamba", package.program),
            Self::InstalledTool(package) => {
                return write!(
                    formatter,
                    "{}, which `make test` installs with micromamba",
                    package.program
                );
            }
        })
    }
}

/// Returns whether Kubernetes runs in kind. Otherwise it runs as processes of this machine.
pub(crate) fn has_kind() -> bool {
    ["kind", "kubectl", "helm"].into_iter().all(is_installed) && succeeds("docker", &["version"])
}

/// Returns whether `warren_testkit::applications::client::python` finds or can install pika.
fn can_get_pika() -> bool {
    succeeds("python3", &["-c", "import ensurepip"])
        || succeeds("/usr/bin/python3", &["-c", "import pika"])
        || Need::Root.is_met()
}

fn succeeds(binary: &str, arguments: &[&str]) -> bool {
    output_of(Command::new(binary).args(arguments)).is_ok()
}
