//! `kubernetes`: starts and stops the Kubernetes of the tests, and runs kubectl and helm.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use warren_testkit::kubernetes::{DEFAULT_NAME, Kubernetes, Options, Provider, Source};

/// A real Kubernetes for tests, the demo and benchmarks.
#[derive(Parser)]
struct Arguments {
    /// Name of the Kubernetes cluster.
    #[arg(long, global = true, default_value = DEFAULT_NAME)]
    name: String,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Start the cluster, or keep the running one.
    Up {
        /// Number of nodes, 0 to 9. A cluster with 0 nodes runs no pods.
        #[arg(long, default_value_t = 1)]
        nodes: u8,
        /// Software that runs the nodes. The default is kind if it works.
        #[arg(long)]
        provider: Option<Provider>,
        /// Origin of Kubernetes for the local provider. The default is conda-forge if micromamba is installed.
        #[arg(long)]
        source: Option<Source>,
    },
    /// Stop the cluster and remove its data. Succeeds without a cluster.
    Down,
    /// Show whether the cluster runs, and its nodes.
    Status,
    /// Load an image archive into every node.
    LoadImage {
        /// Path of the tar file.
        archive: PathBuf,
    },
    /// Run kubectl with the cluster.
    #[command(disable_help_flag = true)]
    Kubectl {
        /// Arguments for kubectl.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Run helm with the cluster.
    #[command(disable_help_flag = true)]
    Helm {
        /// Arguments for helm.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Print the path of the kubeconfig file.
    Kubeconfig,
    /// Print the address that serves NodePorts.
    NodeAddress,
}

fn main() -> Result<ExitCode> {
    let Arguments { name, action } = Arguments::parse();
    match action {
        Action::Up {
            nodes,
            provider,
            source,
        } => up(Options {
            name,
            nodes,
            provider,
            source,
            ..Options::default()
        })?,
        Action::Down => Kubernetes::down(&name)?,
        Action::Status => print(
            Kubernetes::connect(&name)?
                .kubectl(&["get", "nodes", "-o", "wide"])?
                .trim_end(),
        )?,
        Action::LoadImage { archive } => Kubernetes::connect(&name)?.load_image(&archive)?,
        Action::Kubectl { arguments } => return client(&name, "kubectl", &arguments),
        Action::Helm { arguments } => return client(&name, "helm", &arguments),
        Action::Kubeconfig => print(Kubernetes::connect(&name)?.kubeconfig().display())?,
        Action::NodeAddress => print(Kubernetes::connect(&name)?.node_address()?)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn up(options: Options) -> Result<()> {
    let start = Instant::now();
    let kubernetes = Kubernetes::up(&options)?;
    eprintln!(
        "Kubernetes cluster {} is ready after {:.1} s",
        options.name,
        start.elapsed().as_secs_f64()
    );
    print(format_args!(
        "export KUBECONFIG={}",
        kubernetes.kubeconfig().display()
    ))?;
    print(format_args!(
        "export PATH={}:$PATH",
        kubernetes.bin().display()
    ))
}

/// Runs a program in this terminal and exits with its exit code.
fn client(kubernetes: &str, program: &str, arguments: &[String]) -> Result<ExitCode> {
    let kubernetes = Kubernetes::connect(kubernetes)?;
    let status = kubernetes
        .client(program)
        .args(arguments)
        .status()
        .with_context(|| format!("cannot start {program}"))?;
    Ok(if status.success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn print(line: impl std::fmt::Display) -> Result<()> {
    writeln!(std::io::stdout(), "{line}").context("write to standard output")
}
