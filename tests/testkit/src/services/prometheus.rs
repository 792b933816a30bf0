//! Prometheus and promtool from Debian's package, unpacked into the cache and not installed.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cache::{Lock, cache_directory};
use crate::command::output_of;
use crate::machine::packages::{AptGet, install_missing};
use crate::machine::process::{HANG, wait_until};
use crate::machine::reserved_port::ReservedPort;
use crate::release::workspace;

/// Pause between requests while Prometheus starts.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The start of every selector in a dashboard's panels.
const ONE_MESSAGE_QUEUE: &str = r#"{namespace="$namespace", messagequeue="$messagequeue""#;

/// A metrics page to scrape.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    /// Address of the HTTP server.
    pub address: SocketAddr,
    /// Path of the page, optionally with `family` parameters.
    pub path: &'a str,
    /// Labels that Prometheus adds to the page's series.
    pub labels: &'a [(&'a str, &'a str)],
}

/// Paths of prometheus and promtool.
#[derive(Debug, Clone)]
pub struct Programs {
    directory: PathBuf,
}

/// A running Prometheus. Dropping the value kills it.
#[derive(Debug)]
pub struct Server {
    process: Child,
    port: ReservedPort,
    _directory: TempDir,
}

impl Programs {
    /// Finds the programs in the cache, or downloads them.
    ///
    /// # Errors
    /// The machine does not run Debian or Ubuntu, or the package cannot be fetched.
    pub fn of_debian() -> Result<Self> {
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
    pub fn promtool(&self) -> Command {
        Command::new(self.directory.join("usr/bin/promtool"))
    }

    /// Returns the complaints of `promtool check metrics`, or an empty string.
    ///
    /// # Errors
    /// promtool cannot be run.
    pub fn check_metrics(&self, text: &str) -> Result<String> {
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

    /// Starts a Prometheus that scrapes `targets` every second, as the jobs `warren-0`, `warren-1` and so on.
    ///
    /// # Errors
    /// Prometheus ends, or does not answer for a minute.
    pub fn serve(&self, targets: &[Target<'_>]) -> Result<Server> {
        let directory =
            TempDir::with_prefix("prometheus-").context("make a directory for Prometheus")?;
        let config = directory.path().join("prometheus.yml");
        std::fs::write(&config, configuration(targets))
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
    /// Waits until a query has a result, and returns the value of each series.
    ///
    /// # Errors
    /// The query is invalid, or its result stays empty.
    pub fn wait_for_values(&self, query: &str) -> Result<Vec<f64>> {
        let encoded = utf8_percent_encode(query, NON_ALPHANUMERIC);
        let mut values = Vec::new();
        wait_until(HANG, || {
            let answer = self.get(&format!("/api/v1/query?query={encoded}"))?;
            let answer: Value = serde_json::from_str(&answer)?;
            for series in answer["data"]["result"].as_array().into_iter().flatten() {
                values.push(series["value"][1].as_str().context("no value")?.parse()?);
            }
            Ok(!values.is_empty())
        })
        .with_context(|| format!("wait for a result of {query}"))?;
        Ok(values)
    }

    /// Runs every query of a dashboard in `deploy/grafana`, and waits until each returns data.
    /// Returns the values of each summary figure by its title.
    ///
    /// `namespace` and `message_queue` are the selected variables, which are empty outside
    /// Kubernetes. Other variables are set to "All".
    ///
    /// # Errors
    /// A query is invalid, returns nothing, or doesn't select one MessageQueue. Or a panel has no
    /// description.
    pub fn run_dashboard(
        &self,
        file: &str,
        namespace: &str,
        message_queue: &str,
    ) -> Result<BTreeMap<String, Vec<f64>>> {
        let text = std::fs::read_to_string(workspace().join("deploy/grafana").join(file))?;
        let dashboard: Value = serde_json::from_str(&text)?;
        let mut variables = vec![
            ("$__rate_interval".to_owned(), "2m"),
            ("$__range".to_owned(), "1h"),
            ("$namespace".to_owned(), namespace),
            ("$messagequeue".to_owned(), message_queue),
        ];
        for variable in dashboard["templating"]["list"]
            .as_array()
            .context("no variables")?
        {
            let name = variable["name"].as_str().context("no name")?;
            if let Some(all) = variable["allValue"].as_str() {
                variables.push((format!("${name}"), all));
            }
            let query = variable["query"].as_str().context("no query")?;
            if let Some(arguments) = query.strip_prefix("label_values(") {
                let selector = arguments
                    .strip_suffix(&format!(", {name})"))
                    .with_context(|| format!("{name} lists another label"))?;
                self.wait_for_values(&interpolate(selector, &variables))?;
            }
        }

        let mut figures = BTreeMap::new();
        for panel in dashboard["panels"].as_array().context("no panels")? {
            if panel["type"] == "row" {
                continue;
            }
            let title = panel["title"].as_str().context("no title")?;
            ensure!(
                panel["description"].is_string(),
                "{file}: {title} has no description"
            );
            for target in panel["targets"].as_array().context("no targets")? {
                let query = target["expr"].as_str().context("no query")?;
                let metrics = query.matches("rabbitmq_").count() + query.matches("warren_").count();
                ensure!(
                    query.matches(ONE_MESSAGE_QUEUE).count() == metrics,
                    "{file}: {title} would mix brokers: {query}"
                );
                let values = self
                    .wait_for_values(&interpolate(query, &variables))
                    .with_context(|| format!("{file}: {title}"))?;
                if panel["type"] == "stat" {
                    figures.insert(title.to_owned(), values);
                }
            }
        }
        Ok(figures)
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

fn interpolate(query: &str, variables: &[(String, &str)]) -> String {
    let mut query = query.to_owned();
    for (name, value) in variables {
        query = query.replace(name, value);
    }
    query
}

/// Returns Prometheus' configuration as JSON, which is valid YAML.
fn configuration(targets: &[Target<'_>]) -> String {
    let mut jobs = Vec::new();
    for (number, target) in targets.iter().enumerate() {
        let (path, query) = target.path.split_once('?').unwrap_or((target.path, ""));
        let families: Vec<_> = query
            .split('&')
            .filter_map(|pair| pair.strip_prefix("family="))
            .collect();
        let labels: BTreeMap<_, _> = target.labels.iter().copied().collect();
        jobs.push(json!({
            "job_name": format!("warren-{number}"),
            "metrics_path": path,
            "params": {"family": families},
            "static_configs": [{"targets": [target.address.to_string()], "labels": labels}],
        }));
    }
    json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}).to_string()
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
