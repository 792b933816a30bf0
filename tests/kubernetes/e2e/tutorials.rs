//! Follows the Kubernetes tutorials in the order in which they build on each other.
//!
//! The test supplies the cluster, the images and the chart, so it skips the commands that make them.

use std::process::Command;

use anyhow::{Context, Result};
use warren_testkit::applications::client::python;
use warren_testkit::applications::{python_image, shell_image};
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
    load_python_image(kubernetes, &tutorial, "tutorial/shop:1")?;
    tutorial.follow(bash(kubernetes)?)
}

pub(crate) fn follow_failover(kubernetes: &Kubernetes) -> Result<()> {
    Tutorial::read("failover")?
        .skip(&["kind "])?
        .follow(bash(kubernetes)?)
}

/// `system/clients` follows the section that runs without Kubernetes.
pub(crate) fn follow_script_worker(kubernetes: &Kubernetes) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    shell_image::write("busybox:1.37", archive.path())?;
    kubernetes.load_image(archive.path())?;
    let tutorial = Tutorial::read("script-worker")?.skip_sections(&[2])?;
    await_dead_letter(tutorial, "mailer", "emails", "exit code 3")?.follow(bash(kubernetes)?)
}

pub(crate) fn follow_job_per_message(kubernetes: &Kubernetes) -> Result<()> {
    let archive = tempfile::NamedTempFile::new()?;
    shell_image::write("busybox:1.37", archive.path())?;
    kubernetes.load_image(archive.path())?;
    Tutorial::read("job-per-message")?.follow(bash(kubernetes)?)
}

pub(crate) fn follow_http_worker(kubernetes: &Kubernetes) -> Result<()> {
    let tutorial = Tutorial::read("http-worker")?.skip(&["docker ", "kind "])?;
    load_python_image(kubernetes, &tutorial, "tutorial/resize:1")?;
    await_dead_letter(tutorial, "photos", "uploads", "HTTP 500")?.follow(bash(kubernetes)?)
}

/// Makes the tutorial wait until the dead letter shows `failure`. A reader is slow enough not to have to.
fn await_dead_letter(
    tutorial: Tutorial,
    broker: &str,
    queue: &str,
    failure: &str,
) -> Result<Tutorial> {
    let show = format!("kubectl exec {broker}-0 -- /warren dead-letters {queue}.dead-letters");
    let wait = format!("until {show} | grep -q '{failure}'; do sleep 1; done; {show}");
    tutorial.replace(&show, &wait)
}

/// Builds an image with the tutorial's files and the package that its Dockerfile installs, and loads it as `name`.
fn load_python_image(kubernetes: &Kubernetes, tutorial: &Tutorial, name: &str) -> Result<()> {
    let source = tempfile::tempdir()?;
    tutorial.save_files(source.path())?;
    let dockerfile = std::fs::read_to_string(source.path().join("Dockerfile"))?;
    let requirement = dockerfile
        .lines()
        .find_map(|line| line.strip_prefix("RUN pip install "))
        .context("the Dockerfile installs no package")?;
    let archive = tempfile::NamedTempFile::new()?;
    python_image::write(name, requirement, source.path(), archive.path())?;
    kubernetes.load_image(archive.path())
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
        .envs(kubernetes.client_environment())
        .env("PATH", std::env::join_paths(path)?);
    Ok(bash)
}
