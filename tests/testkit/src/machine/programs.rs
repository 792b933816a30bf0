//! Programs of Kubernetes, cert-manager and the tests, built once from Go modules and kept in the cache.
//!
//! Each `go.mod` sets the versions. The name of the cache directory contains the version, so each
//! checkout finds the programs that it needs.

use std::fs::File;
use std::io::{ErrorKind, IsTerminal};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};
use warren_images::hexadecimal;
use warren_images::release::workspace;

use crate::cache::{Lock, cache_directory};
use crate::command::{find_installed, is_installed, output_of, tail};
use crate::conda::{self, CondaPackage};

/// A directory with built programs.
#[derive(Debug, Clone)]
pub struct Programs {
    bin: PathBuf,
}

/// A program and its Go package.
#[derive(Debug, Clone, Copy)]
struct Program {
    name: &'static str,
    package: &'static str,
}

/// A Go module of this repository, which sets the versions of the modules that the programs are built
/// from.
#[derive(Debug)]
struct Module {
    /// The directory, relative to the root of the checkout.
    directory: &'static str,
    /// The module whose version is the version of the programs.
    principal: &'static str,
    /// Source files of the programs that belong to this repository.
    sources: &'static [&'static str],
    /// Minutes that two CPUs need to compile all programs.
    minutes: u8,
    /// True if a benchmark measures the programs, so that they need all optimisations.
    is_measured: bool,
}

/// All programs of Kubernetes. One module compiles the packages that they share only once.
const KUBERNETES: Module = Module {
    directory: "tools/kubernetes/programs",
    principal: "k8s.io/kubernetes",
    sources: &["coredns/main.go", "pause/main.go", "provisioner/main.go"],
    minutes: 15,
    is_measured: false,
};

/// A separate module, so that a new version of cert-manager does not rebuild Kubernetes.
const CERT_MANAGER: Module = Module {
    directory: "tools/kubernetes/programs/cert-manager",
    principal: "github.com/cert-manager/cert-manager",
    sources: &["main.go"],
    minutes: 4,
    is_measured: false,
};

/// The checker of the histories that the tests of faults record.
const HISTORY_CHECKER: Module = Module {
    directory: "tests/system/faults/checker",
    principal: "github.com/anishathalye/porcupine",
    sources: &["main.go", "queue.go"],
    minutes: 1,
    is_measured: false,
};

/// The health checks of Flux and Argo CD.
const HEALTH_CHECKER: Module = Module {
    directory: "tests/kubernetes/e2e/tenants/health",
    principal: "github.com/fluxcd/cli-utils",
    sources: &["main.go"],
    minutes: 1,
    is_measured: false,
};

/// The server of NATS and its load generator, for the benchmark.
const NATS: Module = Module {
    directory: "tools/bench/nats",
    principal: "github.com/nats-io/nats-server/v2",
    sources: &["main.go"],
    minutes: 2,
    is_measured: true,
};

/// Command-line clients, which both providers offer.
const CLIENTS: [Program; 2] = [
    Program {
        name: "kubectl",
        package: "k8s.io/kubernetes/cmd/kubectl",
    },
    Program {
        name: "helm",
        package: "helm.sh/helm/v4/cmd/helm",
    },
];

/// Programs of the local provider. The API server comes first, because it takes longest and shares
/// most packages with the others.
const LOCAL_PROVIDER: [Program; 12] = [
    Program {
        name: "kube-apiserver",
        package: "k8s.io/kubernetes/cmd/kube-apiserver",
    },
    Program {
        name: "kube-controller-manager",
        package: "k8s.io/kubernetes/cmd/kube-controller-manager",
    },
    Program {
        name: "kube-scheduler",
        package: "k8s.io/kubernetes/cmd/kube-scheduler",
    },
    Program {
        name: "kubelet",
        package: "k8s.io/kubernetes/cmd/kubelet",
    },
    Program {
        name: "kube-proxy",
        package: "k8s.io/kubernetes/cmd/kube-proxy",
    },
    Program {
        name: "containerd",
        package: "github.com/containerd/containerd/v2/cmd/containerd",
    },
    Program {
        name: "containerd-shim-runc-v2",
        package: "github.com/containerd/containerd/v2/cmd/containerd-shim-runc-v2",
    },
    Program {
        name: "ctr",
        package: "github.com/containerd/containerd/v2/cmd/ctr",
    },
    Program {
        name: "etcd",
        package: "go.etcd.io/etcd/server/v3",
    },
    Program {
        name: "coredns",
        package: "./coredns",
    },
    Program {
        name: "provisioner",
        package: "./provisioner",
    },
    Program {
        name: "pause",
        package: "./pause",
    },
];

/// The newest Kubernetes of conda-forge. It is older than the compiled one.
const KUBERNETES_PACKAGE: CondaPackage = CondaPackage {
    name: "kubernetes",
    version: "1.34.3",
    program: "kubectl",
};

impl Programs {
    /// Links to the kubectl and helm of this machine. Builds the missing ones.
    ///
    /// # Errors
    /// A program is not installed and cannot be built.
    pub fn installed_clients() -> Result<Self> {
        let bin = cache_directory()?.join("clients");
        std::fs::create_dir_all(&bin).with_context(|| format!("create {}", bin.display()))?;
        let _lock = Lock::of(&bin.join("lock"), "another run links kubectl and helm")?;
        for client in CLIENTS {
            let source = match find_installed(client.name) {
                Some(installed) => installed,
                None if is_installed("go") => {
                    Self::build(&KUBERNETES, &[client])?.path(client.name)
                }
                None => bail!(
                    "{0} is not installed: see https://kubernetes.io/docs/tasks/tools and https://helm.sh/docs/intro/install",
                    client.name
                ),
            };
            link(&source, &bin.join(client.name))?;
        }
        Ok(Self { bin })
    }

    /// Finds all programs of the local provider in the cache, or builds them in 10 to 15 minutes on
    /// two CPUs.
    ///
    /// # Errors
    /// Go is missing, a module cannot be fetched or a binary does not compile. The error contains
    /// the end of the build log.
    pub fn kubernetes() -> Result<Self> {
        Self::build(&KUBERNETES, &[&LOCAL_PROVIDER[..], &CLIENTS[..]].concat())
    }

    /// Installs Kubernetes and helm from conda-forge, unless the cache has them. Returns the directory of each.
    ///
    /// # Errors
    /// See [`CondaPackage::install`].
    pub fn install_kubernetes() -> Result<[PathBuf; 2]> {
        let programs = [KUBERNETES_PACKAGE.install()?, conda::HELM.install()?];
        Ok(programs.map(|program| program.with_file_name("")))
    }

    /// As [`Self::kubernetes`], with Kubernetes and helm from conda-forge. The other programs need three minutes on two
    /// CPUs.
    ///
    /// # Errors
    /// As for [`Self::kubernetes`] and [`Self::install_kubernetes`].
    pub fn kubernetes_of_conda_forge() -> Result<Self> {
        let packages = Self::install_kubernetes()?;
        let in_package = |program: &Program| {
            let mut paths = packages
                .iter()
                .map(|directory| directory.join(program.name));
            paths.find(|path| path.is_file())
        };
        let mut others = LOCAL_PROVIDER.to_vec();
        others.retain(|program| in_package(program).is_none());
        let module = Module {
            minutes: 6,
            ..KUBERNETES
        };
        let compiled = Self::build(&module, &others)?;

        let bin = compiled.bin.with_file_name(KUBERNETES_PACKAGE.version);
        std::fs::create_dir_all(&bin).with_context(|| format!("create {}", bin.display()))?;
        let _lock = Lock::of(&bin.join("lock"), "another run links Kubernetes")?;
        for program in LOCAL_PROVIDER.iter().chain(&CLIENTS) {
            let source = in_package(program).unwrap_or_else(|| compiled.path(program.name));
            link(&source, &bin.join(program.name))?;
        }
        Ok(Self { bin })
    }

    /// Finds cert-manager's controller in the cache, or builds it in about four minutes on two
    /// CPUs.
    ///
    /// # Errors
    /// As for [`Self::kubernetes`].
    pub fn cert_manager() -> Result<Self> {
        Self::build(
            &CERT_MANAGER,
            &[Program {
                name: "cert-manager",
                package: "warrenmq.dev/tests/cert-manager",
            }],
        )
    }

    /// Finds `checker` in the cache, or builds it. It checks whether histories of queues are linearizable.
    ///
    /// # Errors
    /// As for [`Self::kubernetes`].
    pub fn history_checker() -> Result<Self> {
        Self::build(
            &HISTORY_CHECKER,
            &[Program {
                name: "checker",
                package: "warrenmq.dev/tests/checker",
            }],
        )
    }

    /// Finds `health` in the cache, or builds it. It prints the health of an object as Flux and Argo CD compute it.
    ///
    /// # Errors
    /// As for [`Self::kubernetes`].
    pub fn health_checker() -> Result<Self> {
        Self::build(
            &HEALTH_CHECKER,
            &[Program {
                name: "health",
                package: "warrenmq.dev/tests/health",
            }],
        )
    }

    /// Finds `nats-server` and `nats-load` in the cache, or builds them.
    ///
    /// # Errors
    /// As for [`Self::kubernetes`].
    pub fn nats() -> Result<Self> {
        let server = Program {
            name: "nats-server",
            package: NATS.principal,
        };
        let load = Program {
            name: "nats-load",
            package: "warrenmq.dev/tools/nats-load",
        };
        Self::build(&NATS, &[server, load])
    }

    /// The directory of the programs.
    pub fn bin(&self) -> &Path {
        &self.bin
    }

    /// The path of the program `name`.
    pub fn path(&self, name: &str) -> PathBuf {
        self.bin.join(name)
    }

    fn build(module: &Module, programs: &[Program]) -> Result<Self> {
        let version = module.version()?;
        let bin = module.bin()?;
        let is_missing = |program: &&Program| !bin.join(program.name).is_file();
        if programs.iter().any(|program| is_missing(&program)) {
            std::fs::create_dir_all(&bin).with_context(|| format!("create {}", bin.display()))?;
            let _lock = Lock::of(
                &bin.with_file_name("lock"),
                "another run builds the programs",
            )?;
            let missing: Vec<_> = programs.iter().filter(is_missing).copied().collect();
            if !missing.is_empty() {
                go_build(module, &version, &bin, &missing)?;
            }
        }
        Ok(Self { bin })
    }
}

/// Lets the symbolic link `path` point to `source`. A correct link stays, because another run may use it.
fn link(source: &Path, path: &Path) -> Result<()> {
    if std::fs::read_link(path).is_ok_and(|present| present == source) {
        return Ok(());
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => symlink(source, path).with_context(|| format!("link {}", path.display())),
    }
}

/// Returns the directory in Go's module cache with cert-manager's CRDs, one YAML file for each kind.
///
/// # Errors
/// Go is missing, or the module cannot be fetched.
pub fn cert_manager_definitions() -> Result<PathBuf> {
    Ok(module_directory(CERT_MANAGER.principal)?.join("deploy/crds"))
}

/// Returns the directory in Go's module cache with the standard CRDs of the Gateway API.
///
/// # Errors
/// Go is missing, or the module cannot be fetched.
pub fn gateway_api_definitions() -> Result<PathBuf> {
    Ok(module_directory("sigs.k8s.io/gateway-api")?.join("config/crd/standard"))
}

/// Fetches a module in the version that cert-manager uses, and returns its directory.
fn module_directory(module: &str) -> Result<PathBuf> {
    let mut go = Command::new("go");
    go.args(["mod", "download", "-json", module])
        .current_dir(CERT_MANAGER.directory());
    let told: serde_json::Value =
        serde_json::from_str(&output_of(&mut go)?).context("read the output of go")?;
    let directory = told["Dir"]
        .as_str()
        .with_context(|| format!("go reports no directory for {module}"))?;
    Ok(PathBuf::from(directory))
}

impl Module {
    fn directory(&self) -> PathBuf {
        workspace().join(self.directory)
    }

    /// The directory of the programs in the cache.
    fn bin(&self) -> Result<PathBuf> {
        let version = self.version()?;
        let digest = self.digest()?;
        let name = last_name(self.principal);
        let directory = format!("{name}-{version}-{}", &digest[..12]);
        Ok(cache_directory()?.join(directory).join("bin"))
    }

    fn read(&self, name: &str) -> Result<String> {
        std::fs::read_to_string(self.directory().join(name))
            .with_context(|| format!("read {}/{name}", self.directory))
    }

    /// The version of the principal module.
    fn version(&self) -> Result<String> {
        let version = version_of(self.principal, &self.read("go.mod")?).map(ToOwned::to_owned);
        version.with_context(|| format!("{}/go.mod requires no {}", self.directory, self.principal))
    }

    /// SHA-256, in hexadecimal, of the names and contents of all source files.
    fn digest(&self) -> Result<String> {
        let mut digest = Sha256::new();
        for name in ["go.mod", "go.sum"].iter().chain(self.sources) {
            let source = self.read(name)?;
            digest.update(format!("{name} {}\n", source.len()));
            digest.update(source);
        }
        Ok(hexadecimal(&digest.finalize()))
    }
}

impl Program {
    /// The file name that `go build` chooses.
    fn file_name(&self) -> &'static str {
        last_name(self.package)
    }
}

/// The last part of the path of a package or module, without the major version.
fn last_name(path: &str) -> &str {
    let is_version = |part: &&str| {
        part.strip_prefix('v')
            .is_some_and(|rest| rest.parse::<u32>().is_ok())
    };
    path.rsplit('/')
        .find(|part| !is_version(part))
        .unwrap_or(path)
}

/// Builds `programs` with one call of `go build`, so that Go links one program while it compiles
/// another.
///
/// Go writes into a directory beside `bin`. Renaming finished programs into `bin` keeps unfinished
/// files out of it.
fn go_build(module: &Module, version: &str, bin: &Path, programs: &[Program]) -> Result<()> {
    let names = programs
        .iter()
        .map(|program| program.name)
        .collect::<Vec<_>>()
        .join(", ");
    if !is_installed("go") {
        bail!(
            "Go is needed to build {names} and is not installed: see https://go.dev/dl, 1.26 or later"
        );
    }
    let log = bin.with_file_name("build.log");
    let unfinished = bin.with_file_name("unfinished");
    std::fs::create_dir_all(&unfinished)
        .with_context(|| format!("create {}", unfinished.display()))?;
    let output = File::create(&log).with_context(|| format!("create {}", log.display()))?;
    // Go compiles Kubernetes in two thirds of the time without inlining and debug information.
    let compiler_flags = if module.is_measured {
        "-gcflags=all=-dwarf=false"
    } else {
        "-gcflags=all=-l -dwarf=false"
    };
    let mut go = Command::new("go")
        .args(["build", "-trimpath", "-buildvcs=false", "-mod=readonly"])
        .arg(compiler_flags)
        .arg(format!(
            "-ldflags=-s -w -X k8s.io/component-base/version.gitVersion={version}"
        ))
        .arg("-o")
        .arg(&unfinished)
        .args(programs.iter().map(|program| program.package))
        .current_dir(module.directory())
        .env("CGO_ENABLED", "0")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(output)
        .spawn()
        .context("cannot start go")?;
    eprintln!(
        "  Compiling {names}.\n  This happens once, and takes up to {} minutes on two cores.",
        module.minutes
    );
    if !wait_for_build(&mut go)? {
        bail!("building {names} failed:{}", tail(&log));
    }
    for program in programs {
        std::fs::rename(unfinished.join(program.file_name()), bin.join(program.name))
            .with_context(|| format!("move {} to {}", program.name, bin.display()))?;
    }
    std::fs::remove_dir_all(&unfinished).with_context(|| format!("remove {}", unfinished.display()))
}

/// Waits for `go build`, and shows the elapsed time on a terminal. Returns whether the build succeeded.
fn wait_for_build(go: &mut Child) -> Result<bool> {
    let is_terminal = std::io::stderr().is_terminal();
    let start = Instant::now();
    loop {
        if let Some(status) = go.try_wait().context("wait for go")? {
            if is_terminal {
                eprint!("\r\x1b[K");
            }
            return Ok(status.success());
        }
        if is_terminal {
            let seconds = start.elapsed().as_secs();
            eprint!("\r  {}:{:02}", seconds / 60, seconds % 60);
        }
        std::thread::sleep(Duration::from_millis(250));
    }
}

/// Returns the version of `module` in the `require` lines of a go.mod.
fn version_of<'a>(module: &str, text: &'a str) -> Option<&'a str> {
    let mut lines = text
        .lines()
        .map(|line| line.trim().trim_start_matches("require "));
    lines.find_map(|line| {
        line.strip_prefix(module)?
            .strip_prefix(' ')?
            .split_whitespace()
            .next()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_read_from_both_forms_of_require() {
        let version = |text| version_of("k8s.io/kubernetes", text);
        assert_eq!(
            version("require k8s.io/kubernetes v1.2.3\n"),
            Some("v1.2.3")
        );
        assert_eq!(
            version("require (\n\tk8s.io/kubernetes v1.2.3 // indirect\n)\n"),
            Some("v1.2.3")
        );
        assert_eq!(version("tool k8s.io/kubernetes/cmd/kubectl\n"), None);
    }

    #[test]
    fn file_name_matches_go_build() {
        let file_name = |package| Program { name: "", package }.file_name();
        assert_eq!(file_name("k8s.io/kubernetes/cmd/kubelet"), "kubelet");
        assert_eq!(file_name("go.etcd.io/etcd/server/v3"), "server");
        assert_eq!(file_name("./coredns"), "coredns");
    }

    #[test]
    fn modules_have_a_version() {
        for module in [KUBERNETES, CERT_MANAGER, HISTORY_CHECKER, HEALTH_CHECKER] {
            assert!(
                module.version().unwrap().starts_with('v'),
                "{}",
                module.directory
            );
        }
    }
}
