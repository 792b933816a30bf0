//! Follows the Kubernetes tutorials in the order in which they build on each other.
//!
//! The test supplies the cluster, the images and the chart, so it skips the commands that make them.

use std::process::Command;

use anyhow::{Context, Result};
use warren_testkit::applications::celery_image;
use warren_testkit::applications::client::python;
use warren_testkit::kubernetes::Kubernetes;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::tutorial::Tutorial;

pub(crate) fn follow_quickstart(kubernetes: &Kubernetes) -> Result<()> {
    let port = ReservedPort::new()?;
    let number = port.address.port();
    // A reader takes long enough for the port-forward to start, whereas the test has to wait.
    let forward = format!(
        "{number}:5671 > forward.log &
        until grep -qs Forwarding forward.log; do kill -0 $!; sleep 0.1; done"
    );
    Tutorial::read("kubernetes")?
        .skip(&["docker ", "kind ", "helm install"])?
        .skip(&["python3 -m venv", ". .venv", "pip install"])?
        .replace("5671 15672 > /dev/null &", &forward)?
        .replace("localhost:5671", &format!("localhost:{number}"))?
        .follow(bash(kubernetes)?)
}

pub(crate) fn follow_celery(kubernetes: &Kubernetes) -> Result<()> {
    let tutorial = Tutorial::read("celery")?.skip(&["docker ", "kind "])?;
    let source = tempfile::tempdir()?;
    tutorial.save_files(source.path())?;
    let dockerfile = std::fs::read_to_string(source.path().join("Dockerfile"))?;
    let celery = dockerfile
        .split_whitespace()
        .find(|word| word.starts_with("celery=="))
        .context("the Dockerfile installs no Celery")?;
    let archive = tempfile::NamedTempFile::new()?;
    celery_image::write("tutorial/shop:1", celery, source.path(), archive.path())?;
    kubernetes.load_image(archive.path())?;
    tutorial.follow(bash(kubernetes)?)
}

pub(crate) fn follow_failover(kubernetes: &Kubernetes) -> Result<()> {
    Tutorial::read("failover")?
        .skip(&["kind "])?
        .follow(bash(kubernetes)?)
}

/// Returns a shell that finds kubectl and a Python with pika, and gives up after ten minutes.
fn bash(kubernetes: &Kubernetes) -> Result<Command> {
    let python = python()?;
    let mut path = vec![
        kubernetes.bin().to_owned(),
        python.parent().context("a directory")?.to_owned(),
    ];
    path.extend(std::env::split_paths(
        &std::env::var_os("PATH").unwrap_or_default(),
    ));
    let mut bash = Command::new("timeout");
    bash.args(["10m", "bash"])
        .env("KUBECONFIG", kubernetes.kubeconfig())
        .env("PATH", std::env::join_paths(path)?);
    Ok(bash)
}
