//! A `warren` process on this machine.

mod data_directory;
mod pod_files;
pub mod sidecar;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};
use serde_json::Value;
use warren_host::test_logs;

use crate::http::{self, request_as};
use crate::machine::MemoryGroup;
use crate::machine::packages::install_missing;
use crate::machine::process::{HANG, raise_file_limit, wait_until};
use crate::release::{Profile, Release};
pub use data_directory::DataDirectory;
pub use pod_files::{PodFiles, PodSidecar};

/// Status line of a successful request to [`Broker::http`].
pub const HTTP_OK: &str = "HTTP/1.1 200 OK";

/// The number of log lines of each broker in the output of a failed test, unless the runner keeps them in a file.
const PRINTED_LINES: usize = 100;

/// Settings of a broker that differ from the defaults.
#[derive(Debug, Clone, Copy, Default)]
pub struct Settings<'a> {
    /// Text of the configuration file, without data directory and ports.
    pub config: &'a str,
    /// Environment variables.
    pub variables: &'a [(&'a str, &'a str)],
    /// Further flags of `serve`.
    pub flags: &'a [&'a str],
    /// Log filter. Empty selects the default.
    pub log: &'a str,
    /// Makes writes beyond [`Broker::limit_file_size`] fail with an error instead of a fatal
    /// signal.
    pub takes_file_limit: bool,
    /// A program and its first arguments, to run instead of this checkout's broker.
    pub program: &'a [&'a OsStr],
    /// Memory limit.
    pub memory: Option<&'a MemoryGroup>,
    /// Addresses for AMQP, metrics and the management API. `None` selects free ports.
    pub addresses: Option<[SocketAddr; 3]>,
    /// Number of the node in its cluster, for the name of its log file.
    pub node: Option<usize>,
}

/// A running broker. Dropping the value kills it.
#[derive(Debug)]
pub struct Broker {
    process: Child,
    /// Address of the AMQP listener.
    pub address: SocketAddr,
    /// Address of the AMQP listener with TLS, if enabled.
    pub tls_address: Option<SocketAddr>,
    /// Address of the HTTP listener for metrics and health.
    pub metrics: SocketAddr,
    /// Address of the HTTPS listener for metrics and health, if enabled.
    pub metrics_https: Option<SocketAddr>,
    /// Address of the management API.
    pub management: SocketAddr,
    /// Time from the start of the process until its ports are open.
    pub start_duration: Duration,
    log: Arc<Mutex<Vec<String>>>,
    /// Ends with the broker.
    reader: Option<JoinHandle<()>>,
}

/// A process that delays the syncs of a broker, or lets its reads fail.
#[derive(Debug)]
pub struct DiskFault(Child);

impl Drop for DiskFault {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

impl Broker {
    /// Starts a broker on `directory` and waits until its ports are open.
    ///
    /// # Errors
    /// The program is missing, or the broker ends or hangs before it opens its ports. The error
    /// contains its log.
    pub fn start(directory: &DataDirectory) -> Result<Self> {
        Self::start_with(directory, Settings::default())
    }

    /// [`Self::start`] with settings.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with(directory: &DataDirectory, settings: Settings<'_>) -> Result<Self> {
        // A test that needs more descriptors fails when it connects.
        raise_file_limit().ok();
        let mut command = serve(directory, settings)?;
        let log_file = create_log_file(settings.node)?;
        let begin = Instant::now();
        let mut process = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("start the broker")?;
        let errors = process.stderr.take().context("the broker has an output")?;
        let log = Arc::new(Mutex::new(Vec::new()));
        let (reader, ready) = watch(errors, log.clone(), log_file);
        let line = ready.recv_timeout(HANG);
        let start_duration = begin.elapsed();
        let addresses = line.ok().and_then(|line| {
            let over_tls = (address(&line, "amqps"), address(&line, "metrics_https"));
            let http = (address(&line, "metrics")?, address(&line, "management")?);
            Some((address(&line, "amqp")?, over_tls, http))
        });
        let Some((address, (tls_address, metrics_https), (metrics, management))) = addresses else {
            process.kill().ok();
            process.wait().ok();
            bail!(
                "the broker did not open its ports; its log:\n{}",
                lock(&log).join("\n")
            );
        };
        Ok(Self {
            process,
            address,
            tls_address,
            metrics,
            metrics_https,
            management,
            start_duration,
            log,
            reader: Some(reader),
        })
    }

    /// [`Self::start`] with a configuration file, without data directory and ports.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_config(directory: &DataDirectory, config: &str) -> Result<Self> {
        let settings = Settings {
            config,
            ..Settings::default()
        };
        Self::start_with(directory, settings)
    }

    /// Starts a broker on `directory` and kills it after `delay`, even during its start.
    ///
    /// # Errors
    /// The program is missing.
    pub fn kill_while_it_starts(
        directory: &DataDirectory,
        settings: Settings<'_>,
        after: Duration,
    ) -> Result<()> {
        let mut command = serve(directory, settings)?;
        let mut process = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        std::thread::sleep(after);
        process.kill().context("kill the broker")?;
        process.wait().context("wait for the broker")?;
        Ok(())
    }

    /// Kills the broker with SIGKILL.
    ///
    /// # Errors
    /// The process cannot be waited for.
    pub fn kill(mut self) -> Result<()> {
        self.process.kill().context("kill the broker")?;
        self.process.wait().context("wait for the broker")?;
        Ok(())
    }

    /// Sends SIGTERM, as Kubernetes does.
    ///
    /// # Errors
    /// The process has ended.
    pub fn terminate(&self) -> Result<()> {
        kill_process(self.pid()?, Signal::TERM).context("send SIGTERM to the broker")
    }

    /// Sends SIGTERM, and waits until the broker exits with 0. Returns the time until then.
    ///
    /// # Errors
    /// The broker hangs, or exits with another status. The error contains its log.
    pub fn stop(self) -> Result<Duration> {
        let begin = Instant::now();
        self.terminate()?;
        let (status, log) = self.wait_for_exit_and_log()?;
        ensure!(status.success(), "the broker ended with {status}:\n{log}");
        Ok(begin.elapsed())
    }

    /// Stops all threads of the process until [`Self::resume`].
    ///
    /// # Errors
    /// The process has ended.
    pub fn freeze(&self) -> Result<()> {
        kill_process(self.pid()?, Signal::STOP).context("freeze the broker")
    }

    /// Continues the process after [`Self::freeze`].
    ///
    /// # Errors
    /// The process has ended.
    pub fn resume(&self) -> Result<()> {
        kill_process(self.pid()?, Signal::CONT).context("resume the broker")
    }

    /// Delays each sync of the broker's files until the value is dropped.
    ///
    /// # Errors
    /// The process cannot be traced, which needs root.
    pub fn delay_syncs(&self, delay: Duration) -> Result<DiskFault> {
        let delay = format!("inject=fdatasync,fsync:delay_enter={}", delay.as_micros());
        self.trace(&["-e", "trace=fdatasync,fsync", "-e", &delay])
    }

    /// Lets the first and then each `interval`-th read of a file fail with `EIO`, until the value is dropped.
    ///
    /// # Errors
    /// As for [`Self::delay_syncs`].
    pub fn fail_reads(&self, file: &Path, interval: u32) -> Result<DiskFault> {
        let file = file.to_str().context("the path is not UTF-8")?;
        let fault = format!("inject=pread64,preadv2:error=EIO:when=1+{interval}");
        self.trace(&["-P", file, "-e", "trace=pread64,preadv2", "-e", &fault])
    }

    /// Lets all reads of a file wait until the value is dropped.
    ///
    /// # Errors
    /// As for [`Self::delay_syncs`].
    pub fn stall_reads(&self, file: &Path) -> Result<DiskFault> {
        let file = file.to_str().context("the path is not UTF-8")?;
        let not_cached = "inject=preadv2:error=EAGAIN";
        let delay = format!("inject=pread64:delay_enter={}", 2 * HANG.as_micros());
        self.trace(&[
            "-P",
            file,
            "-e",
            "trace=pread64,preadv2",
            "-e",
            not_cached,
            "-e",
            &delay,
        ])
    }

    fn trace(&self, arguments: &[&str]) -> Result<DiskFault> {
        install_missing(&[("strace", "strace")])?;
        let mut tracer = Command::new("strace")
            .args([
                "-f",
                "-o",
                "/dev/null",
                "-p",
                &self.process.id().to_string(),
            ])
            .args(arguments)
            .stderr(Stdio::piped())
            .spawn()
            .context("start strace")?;
        let mut lines = BufReader::new(tracer.stderr.take().context("it has an output")?);
        let mut attached = String::new();
        lines.read_line(&mut attached)?;
        let disk = DiskFault(tracer);
        ensure!(attached.contains("attached"), "{attached}");
        // It writes a line for each new thread.
        std::thread::spawn(move || std::io::copy(&mut lines, &mut std::io::sink()));
        Ok(disk)
    }

    /// Returns the id of the process.
    ///
    /// # Errors
    /// The id is out of range.
    pub fn pid(&self) -> Result<Pid> {
        i32::try_from(self.process.id())
            .ok()
            .and_then(Pid::from_raw)
            .context("a process has a number")
    }

    /// Makes each write beyond `bytes` of a file fail, like a failing disk.
    ///
    /// # Errors
    /// The process has ended.
    pub fn limit_file_size(&self, bytes: u64) -> Result<()> {
        let limit = Rlimit {
            current: Some(bytes),
            maximum: None,
        };
        prlimit(Some(self.pid()?), Resource::Fsize, limit)
            .context("limit the broker's files")
            .map(drop)
    }

    /// Waits until the broker ends after [`Self::terminate`].
    ///
    /// # Errors
    /// The broker hangs.
    pub fn wait(mut self) -> Result<ExitStatus> {
        let mut status = None;
        wait_until(HANG, || {
            status = self.process.try_wait().context("wait for the broker")?;
            Ok(status.is_some())
        })?;
        status.context("the broker still runs")
    }

    /// Waits until the broker ends by itself. Returns its status and log.
    ///
    /// # Errors
    /// The broker hangs.
    pub fn wait_for_exit_and_log(mut self) -> Result<(ExitStatus, String)> {
        let log = self.log.clone();
        let reader = self.reader.take();
        let status = self.wait()?;
        if reader.is_some_and(|reader| reader.join().is_err()) {
            bail!("the thread that reads the broker's log panicked");
        }
        let words = lock(&log).join("\n");
        Ok((status, words))
    }

    /// The lines of the log so far, as JSON.
    pub fn log_lines(&self) -> Vec<Value> {
        lock(&self.log)
            .iter()
            .filter_map(|line| serde_json::from_str(line).ok())
            .collect()
    }

    /// Waits for a log line that `is_it` accepts, and returns the first.
    ///
    /// # Errors
    /// The broker logs no such line.
    pub fn wait_for_line(&self, is_it: impl Fn(&Value) -> bool) -> Result<Value> {
        let find = || self.log_lines().into_iter().find(|line| is_it(line));
        wait_until(HANG, || Ok(find().is_some())).context("the broker logs no such line")?;
        find().context("it was there")
    }

    /// Returns whether a log line contains `words`.
    pub fn has_logged(&self, words: &str) -> bool {
        lock(&self.log).iter().any(|line| line.contains(words))
    }

    /// Returns whether the process runs.
    ///
    /// # Errors
    /// The process cannot be queried.
    pub fn is_running(&mut self) -> Result<bool> {
        Ok(self
            .process
            .try_wait()
            .context("query the broker")?
            .is_none())
    }

    /// Resident memory in bytes (`VmRSS` in proc(5)).
    ///
    /// # Errors
    /// The process has ended.
    pub fn resident_bytes(&self) -> Result<u64> {
        self.memory_bytes("VmRSS:")
    }

    /// Resident bytes without the pages of the binary, which the kernel maps as the broker runs new code.
    ///
    /// # Errors
    /// The process has ended.
    pub fn anonymous_bytes(&self) -> Result<u64> {
        self.memory_bytes("RssAnon:")
    }

    fn memory_bytes(&self, field: &str) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id()))
            .context("read the status of the process")?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .with_context(|| format!("the process has no {field}"))?;
        let kibibytes: u64 = line
            .trim()
            .trim_end_matches(" kB")
            .parse()
            .context("memory is a number")?;
        Ok(kibibytes * 1024)
    }

    /// Bytes that the disk has read for the process (`read_bytes` in proc(5)).
    ///
    /// # Errors
    /// The process has ended.
    pub fn disk_read_bytes(&self) -> Result<u64> {
        let io = fs::read_to_string(format!("/proc/{}/io", self.process.id()))
            .context("read the IO statistics")?;
        let bytes = io
            .lines()
            .find_map(|line| line.strip_prefix("read_bytes: "))
            .context("a process has read_bytes")?;
        bytes.parse().context("read_bytes is a number")
    }

    /// CPU time of all threads in nanosecond resolution, finer than that of `times`.
    ///
    /// # Errors
    /// The kernel offers no statistics (proc_pid_schedstat: the first number of each thread, in
    /// nanoseconds).
    pub fn processor_time(&self) -> Result<Duration> {
        let mut nanoseconds = 0;
        for thread in
            fs::read_dir(format!("/proc/{}/task", self.process.id())).context("list threads")?
        {
            // A thread may have ended since it was listed.
            let Ok(text) = fs::read_to_string(thread?.path().join("schedstat")) else {
                continue;
            };
            let run = text.split(' ').next().context("a thread has a time")?;
            nanoseconds += run.parse::<u64>().context("a time is a number")?;
        }
        Ok(Duration::from_nanos(nanoseconds))
    }

    /// Sends a GET request for `path` to the HTTP port. Returns status line and body.
    ///
    /// # Errors
    /// The broker does not answer.
    pub fn http(&self, path: &str) -> Result<(String, String)> {
        let response = http::http_request(self.metrics, &format!("GET {path}"), "", "")?;
        http::status_and_body(&response)
    }

    /// Sends a GET request of the user `guest` to the management API.
    ///
    /// # Errors
    /// The broker does not answer, or not with JSON.
    pub fn api(&self, path: &str) -> Result<Value> {
        let (status, body) = request_as("guest:guest", self.management, "GET", path, None)?;
        ensure!(!body.is_null(), "{path}: {status}");
        Ok(body)
    }

    /// Sends a PUT request of the user `guest` to the management API.
    ///
    /// # Errors
    /// The broker does not answer, or refuses the request.
    pub fn put(&self, path: &str, body: &Value) -> Result<()> {
        let (status, answer) = request_as("guest:guest", self.management, "PUT", path, Some(body))?;
        ensure!(status < 300, "PUT {path}: {status} {answer}");
        Ok(())
    }

    /// Returns the value of a metric. `name` includes the labels, if any.
    ///
    /// # Errors
    /// The broker does not answer, or has no such metric.
    pub fn metric(&self, name: &str) -> Result<f64> {
        let (_, text) = self.http("/metrics")?;
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value
            .with_context(|| format!("no metric {name}"))?
            .parse()?)
    }

    /// Waits until `is_expected` accepts the value of a metric.
    ///
    /// A broker serves the same page for a second, and a page can show one of two metrics that change together. So a
    /// test waits for each metric that has just changed.
    ///
    /// # Errors
    /// As for [`Self::metric`], or the value does not appear.
    pub fn wait_for_metric(&self, name: &str, is_expected: impl Fn(f64) -> bool) -> Result<()> {
        let mut value = f64::NAN;
        wait_until(HANG, || {
            value = self.metric(name)?;
            Ok(is_expected(value))
        })
        .with_context(|| format!("{name} is {value}"))
    }

    /// Runs the program to its end with these arguments.
    ///
    /// # Errors
    /// The program is missing or cannot be started.
    pub fn output(arguments: &[&OsStr]) -> Result<Output> {
        Self::command(arguments)?.output().context("run the broker")
    }

    /// A command for the program with these arguments, without input and without Warren's
    /// environment variables.
    ///
    /// # Errors
    /// The program is missing.
    pub fn command(arguments: &[impl AsRef<OsStr>]) -> Result<Command> {
        let mut command = Command::new(program()?);
        remove_inherited_settings(&mut command);
        command.args(arguments).stdin(Stdio::null());
        Ok(command)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
        // The test must not end before the file has the last lines.
        if let Some(reader) = self.reader.take() {
            reader.join().ok();
        }
        if test_logs::current_directory().is_none() {
            let log = lock(&self.log);
            let last_lines = log[log.len().saturating_sub(PRINTED_LINES)..].join("\n");
            test_logs::print(&format!(
                "end of the log of the broker at {}:\n{last_lines}",
                self.address
            ));
        }
    }
}

fn serve(directory: &DataDirectory, settings: Settings<'_>) -> Result<Command> {
    let mut command = if let [program, arguments @ ..] = settings.program {
        let mut command = Command::new(program);
        command.args(arguments);
        command
    } else if settings.takes_file_limit {
        let mut shell = Command::new("sh");
        // The program that replaces the shell inherits its ignored signals.
        shell
            .args(["-c", r#"trap "" XFSZ; exec "$0" "$@""#])
            .arg(program()?);
        shell
    } else if let Some(group) = settings.memory {
        group.command(program()?)
    } else {
        Command::new(program()?)
    };
    let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let addresses = settings.addresses.unwrap_or([free; 3]);
    command.arg("serve");
    for (flag, address) in ["--amqp", "--metrics", "--management"]
        .into_iter()
        .zip(addresses)
    {
        command.arg(flag).arg(address.to_string());
    }
    command
        .args(["--log-format", "json", "--data-dir"])
        .arg(directory.path());
    command.args(settings.flags);
    remove_inherited_settings(&mut command);
    command.envs(settings.variables.iter().copied());
    if !settings.log.is_empty() {
        command.args(["--log", settings.log]);
    }
    if !settings.config.is_empty() {
        command
            .arg("--config")
            .arg(directory.configure(settings.config)?);
    }
    Ok(command)
}

/// Keeps the `WARREN_*` variables of this process from a broker. It would read them as settings, and refuse to start with
/// one that resembles a setting, such as `WARREN_CACHE`.
pub fn remove_inherited_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"WARREN_") {
            command.env_remove(name);
        }
    }
}

/// The program: `$WARREN_BROKER`, or the one of this checkout, which cargo builds if it is
/// outdated.
///
/// # Errors
/// The broker does not compile.
pub fn program() -> Result<&'static Path> {
    static PROGRAM: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let program = PROGRAM.get_or_init(|| match std::env::var_os("WARREN_BROKER") {
        Some(program) => Ok(program.into()),
        None => Release::broker_program(Profile::Dev).map_err(|error| format!("{error:#}")),
    });
    program
        .as_deref()
        .map_err(|error| anyhow::anyhow!("no broker to test: {error}"))
}

/// Messages that report open ports: [`LEADS`], that of a standby, and that of a follower.
pub(crate) const PORTS_ARE_OPEN: [&str; 3] = [
    LEADS,
    "restoring a backup",
    "the ports are open; this node forwards clients to the cluster leader",
];

/// The message of a node that serves clients itself.
pub(crate) const LEADS: &str = "ready";

/// Creates the file for the log of a broker, if the runner keeps logs.
fn create_log_file(node: Option<usize>) -> Result<Option<File>> {
    let name = match node {
        Some(node) => format!("node-{node}"),
        None => "broker".to_owned(),
    };
    let Some(path) = test_logs::next_path(&name)? else {
        return Ok(None);
    };
    let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    Ok(Some(file))
}

/// Reads the log in a thread, copies it to `file`, and sends the line that reports open ports.
fn watch(
    errors: impl Read + Send + 'static,
    log: Arc<Mutex<Vec<String>>>,
    mut file: Option<File>,
) -> (JoinHandle<()>, Receiver<Value>) {
    let (sender, ready) = channel();
    let reader = std::thread::spawn(move || {
        for line in BufReader::new(errors).lines().map_while(Result::ok) {
            if let Ok(value) = serde_json::from_str::<Value>(&line)
                && PORTS_ARE_OPEN.iter().any(|text| value["message"] == *text)
            {
                // The receiver may have timed out.
                sender.send(value).ok();
            }
            lock(&log).push(line.clone());
            if let Some(file) = &mut file {
                // A full disk must not close the broker's pipe.
                file.write_all((line + "\n").as_bytes()).ok();
            }
        }
    });
    (reader, ready)
}

/// Returns the first address in a field of a log line, which may be a list.
fn address(line: &Value, field: &str) -> Option<SocketAddr> {
    line[field]
        .as_str()?
        .trim_matches(['[', ']'])
        .split(", ")
        .next()?
        .parse()
        .ok()
}

fn lock(log: &Mutex<Vec<String>>) -> std::sync::MutexGuard<'_, Vec<String>> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}
