//! Prometheus and promtool from Debian's package, unpacked into the cache and not installed.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use tempfile::TempDir;
use warren_testkit::cache::{Lock, cache_directory};
use warren_testkit::command::output_of;
use warren_testkit::machine::packages::{AptGet, install_missing};
use warren_testkit::machine::process::HANG;
use warren_testkit::machine::reserved_port::ReservedPort;

/// Pause between requests while Prometheus starts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Paths of prometheus and promtool.
#[derive(Debug, Clone)]
pub(crate) struct Programs {
    directory: PathBuf,
}

/// A Prometheus that scrapes one address. Dropping the value kills it.
#[derive(Debug)]
pub(crate) struct Server {
    process: Child,
    port: ReservedPort,
    _directory: TempDir,
}

impl Programs {
    /// Finds the programs in the cache, or downloads them.
    ///
    /// # Errors
    /// The machine does not run Debian or Ubuntu, or the package cannot be fetched.
    pub(crate) fn of_debian() -> Result<Self> {
        let directory = cache_directory()?.join("prometheus");
        let _lock = Lock::of(
            &directory.with_extension("lock"),
            "another run fetches Prometheus",
        )?;
        if !directory.is_dir() {
            eprintln!("fetching Prometheus into {}", directory.display());
            install_missing(&[("dpkg-deb", "dpkg"), ("apt-get", "apt")])?;
            let unfinished = directory.with_extension("unfinished");
            std::fs::remove_dir_all(&unfinished).ok();
            fetch(&unfinished)?;
            std::fs::rename(&unfinished, &directory).context("keep Prometheus")?;
        }
        Ok(Self { directory })
    }

    /// A command that runs promtool.
    #[must_use]
    pub(crate) fn promtool(&self) -> Command {
        Command::new(self.directory.join("usr/bin/promtool"))
    }

    /// Returns the complaints of `promtool check metrics`, or an empty string.
    ///
    /// # Errors
    /// promtool cannot be run.
    pub(crate) fn check_metrics(&self, text: &str) -> Result<String> {
        let mut command = self.promtool();
        command
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut process = command.spawn().context("start promtool")?;
        process
            .stdin
            .take()
            .context("promtool's input")?
            .write_all(text.as_bytes())?;
        let output = process.wait_with_output()?;
        let complaints = [output.stdout, output.stderr].concat();
        let complaints = String::from_utf8_lossy(&complaints).into_owned();
        if !output.status.success() && complaints.is_empty() {
            bail!("promtool ended with {}", output.status);
        }
        Ok(complaints)
    }

    /// Starts a Prometheus that scrapes these paths of `target`, `ADDRESS:PORT`, every second.
    ///
    /// # Errors
    /// Prometheus ends, or does not answer for a minute.
    pub(crate) fn serve(&self, target: &str, paths: &[&str]) -> Result<Server> {
        let directory =
            TempDir::with_prefix("prometheus-").context("make a directory for Prometheus")?;
        let config = directory.path().join("prometheus.yml");
        std::fs::write(&config, configuration(target, paths))
            .context("write Prometheus' configuration")?;
        let port = ReservedPort::new()?;
        let output = std::fs::File::create(directory.path().join("output"))?;
        let mut command = Command::new(self.directory.join("usr/bin/prometheus"));
        command.arg(format!("--config.file={}", config.display()));
        command.arg(format!(
            "--storage.tsdb.path={}",
            directory.path().join("data").display()
        ));
        command.arg(format!("--web.listen-address={}", port.address));
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let started = Instant::now();
        let mut server = Server {
            process: command.spawn().context("start Prometheus")?,
            port,
            _directory: directory,
        };
        while server.get("/-/ready").is_err() {
            if started.elapsed() > HANG || server.process.try_wait()?.is_some() {
                let output = std::fs::read_to_string(server._directory.path().join("output"))?;
                bail!("Prometheus does not answer; its output:\n{output}");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(server)
    }
}

impl Server {
    /// Repeats a query until `is_it` accepts its value, and returns the value.
    ///
    /// # Errors
    /// No value is accepted in time. The error contains the last answer.
    pub(crate) fn wait_for_value(&self, query: &str, is_it: impl Fn(f64) -> bool) -> Result<f64> {
        let started = Instant::now();
        let mut last = String::new();
        while started.elapsed() < HANG {
            last = self.get(&format!("/api/v1/query?query={query}"))?;
            let answer: serde_json::Value =
                serde_json::from_str(&last).context("Prometheus answers in JSON")?;
            let value = answer
                .pointer("/data/result/0/value/1")
                .and_then(|value| value.as_str()?.parse().ok());
            if let Some(value) = value.filter(|value| is_it(*value)) {
                return Ok(value);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        bail!("{query} is still {last}")
    }

    fn get(&self, path: &str) -> Result<String> {
        let url = format!("http://{}{path}", self.port.address);
        output_of(
            Command::new("curl")
                .args(["-sfg", "--max-time", "120"])
                .arg(url),
        )
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn configuration(target: &str, paths: &[&str]) -> String {
    let job = |(number, path): (usize, &&str)| {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let family = |pair: &str| {
            pair.split_once('=')
                .map_or_else(String::new, |(_, family)| format!("{family:?}"))
        };
        let families: Vec<_> = query
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(family)
            .collect();
        format!(
            "  - job_name: warren-{number}\n    metrics_path: {path}\n    params: {{family: [{}]}}\n    \
             static_configs: [{{targets: [\"{target}\"]}}]\n",
            families.join(", ")
        )
    };
    let jobs: String = paths.iter().enumerate().map(job).collect();
    format!("global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n{jobs}")
}

fn fetch(directory: &Path) -> Result<()> {
    std::fs::create_dir_all(directory).context("make a directory for Prometheus")?;
    let apt_get = AptGet::update()?;
    output_of(
        apt_get
            .command()
            .args(["download", "prometheus"])
            .current_dir(directory),
    )?;
    let packages = std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    let package = packages
        .iter()
        .find(|path| path.extension().is_some_and(|end| end == "deb"));
    let package = package.context("apt-get download brought no package")?;
    output_of(
        Command::new("dpkg-deb")
            .arg("--extract")
            .arg(package)
            .arg(directory),
    )?;
    std::fs::remove_file(package).context("remove the package")
}
