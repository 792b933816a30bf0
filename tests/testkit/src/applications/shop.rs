//! Builds the example shop of `deploy/shop`, to run on this machine or as an image.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use warren_images::{Configuration, Image};

use crate::applications::debian::unpack_packages;
use crate::cache::{Lock, cache_directory};
use crate::command::{output_of, tail};
use crate::machine::process::HANG;
use crate::release::workspace;
use crate::third_party::java;

/// Name of the image in the shop's manifests.
const IMAGE: &str = "warrenmq/shop:example";

/// The shop, running on this machine. Dropping the value stops all its services.
#[derive(Debug)]
pub struct Shop {
    process: Child,
    progress: BufReader<ChildStderr>,
    directory: TempDir,
}

impl Shop {
    /// Builds the shop, and starts it with the broker or sidecar at `address`. Returns when all its services work.
    ///
    /// # Errors
    /// [`build`] fails, or the shop doesn't open.
    pub fn open(address: SocketAddr) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut process = Command::new(build(directory.path())?)
            .arg(directory.path().join("run.py"))
            .arg(format!("amqp://{address}"))
            .arg(format!("--timeout={}", HANG.as_secs()))
            // A job starts about every 10 seconds, so the jobs overlap and each outage meets one.
            .env("ORDERS_PER_SECOND", "2")
            .env("JOB_SECONDS", "15")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("start the shop")?;
        let progress = process.stderr.take().context("standard error is a pipe")?;
        let mut shop = Self {
            process,
            progress: BufReader::new(progress),
            directory,
        };
        wait_until_open(&mut shop.progress).with_context(|| shop.last_lines())?;
        Ok(shop)
    }

    /// Closes the shop, and returns the verdict of its ledger as JSON.
    ///
    /// # Errors
    /// The ledger has found a problem, such as a lost order or a job that started twice.
    pub fn close(mut self) -> Result<String> {
        // The end of its input closes the shop.
        drop(self.process.stdin.take());
        let output = self
            .process
            .stdout
            .take()
            .context("standard output is a pipe")?;
        let verdict = std::io::read_to_string(output)?;
        let mut progress = String::new();
        self.progress.read_to_string(&mut progress)?;
        let is_ok = self.process.wait()?.success();
        ensure!(
            is_ok,
            "the shop has failed: {verdict}{progress}{}",
            self.last_lines()
        );
        Ok(verdict)
    }

    fn last_lines(&self) -> String {
        last_lines(&self.directory.path().join("logs"))
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        // SIGKILL would leave the services running.
        if let Ok(None) = self.process.try_wait() {
            kill_process(Pid::from_child(&self.process), Signal::TERM).ok();
            self.process.wait().ok();
        }
    }
}

/// Copies the shop to `directory` and builds it there, which keeps the checkout free of its files.
///
/// Returns a Python interpreter that has the shop's packages.
///
/// # Errors
/// A tool or a package cannot be installed, or the warehouse does not compile.
pub fn build(directory: &Path) -> Result<PathBuf> {
    java::install_tools()?;
    let source = workspace().join("deploy/shop/.");
    output_of(Command::new("cp").arg("-R").arg(source).arg(directory))?;
    output_of(
        Command::new("mvn")
            .args(["--quiet", "--batch-mode", "package"])
            .current_dir(directory.join("warehouse")),
    )?;
    python()
}

/// Returns a Python interpreter that has the shop's packages, which include Celery.
///
/// # Errors
/// A package cannot be installed.
pub fn python() -> Result<PathBuf> {
    let environment = cache_directory()?.join("shop");
    let _lock = Lock::of(
        &environment.with_extension("lock"),
        "another run installs the shop",
    )?;
    if !environment.join("bin/pip").exists() {
        output_of(
            Command::new("python3")
                .args(["-m", "venv"])
                .arg(&environment),
        )?;
    }
    let python = environment.join("bin/python");
    let shop = workspace().join("deploy/shop");
    output_of(&mut install_requirements(&python, &shop))?;
    Ok(python)
}

/// Writes an image with the content of the shop's Dockerfile to `archive`, without Docker.
///
/// # Errors
/// This machine is no Debian, or [`build`] fails.
pub fn write_image(archive: &Path) -> Result<()> {
    let directory = tempfile::tempdir()?;
    let root = directory.path().join("root");
    let source = directory.path().join("source");
    let python = build(&source)?;
    unpack_packages(&["python3", "tzdata"], &root)?;
    java::add_runtime(&root)?;
    let shop = root.join("shop");
    output_of(
        install_requirements(&python, &source)
            .arg("--target")
            .arg(&shop),
    )?;
    output_of(
        Command::new("sh")
            .args(["-c", "cp ./*.py warehouse/target/warehouse.jar \"$0\""])
            .arg(&shop)
            .current_dir(&source),
    )?;
    let env = [
        "PATH=/usr/bin:/opt/java/bin",
        "PYTHONPATH=/shop",
        "PYTHONUNBUFFERED=1",
    ];
    let configuration = Configuration {
        env: env.map(str::to_owned).into(),
        ..Configuration::default()
    };
    Image::of_tree(IMAGE, &root, configuration)?
        .write(archive)
        .map(drop)
        .context("write the image of the shop")
}

fn install_requirements(python: &Path, shop: &Path) -> Command {
    let mut pip = Command::new(python);
    pip.args(["-m", "pip", "install", "--quiet", "--requirement"])
        .arg(shop.join("requirements.txt"));
    pip
}

/// Reads the progress of `run.py` until all parts work. `run.py` exits if they hang.
///
/// # Errors
/// The shop has ended.
pub fn wait_until_open(progress: &mut impl BufRead) -> Result<()> {
    let mut text = String::new();
    while !text.contains("The shop is open") {
        if progress.read_line(&mut text)? == 0 {
            bail!("the shop did not open:\n{text}");
        }
    }
    Ok(())
}

/// Returns the end of each log in `directory`.
pub fn last_lines(directory: &Path) -> String {
    let mut text = String::new();
    let Ok(logs) = std::fs::read_dir(directory) else {
        return text;
    };
    for log in logs.flatten() {
        let path = log.path();
        text += &format!("{}:{}\n", path.display(), tail(&path));
    }
    text
}
