//! Programs without an AMQP client as workers: `warren work` and the sidecar's HTTP delivery.

mod command;
mod http;

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, ExitStatus};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;
use warren_testkit::machine::reserved_port::ReservedPort;
use warren_testkit::{Broker, DataDirectory, HANG, PodFiles, request_as, wait_until};

/// A broker that keeps its TLS port over restarts, with the queue `jobs` and its dead-letter queue `dead`.
struct Setup {
    broker: Broker,
    directory: DataDirectory,
    files: PodFiles,
    tls_port: ReservedPort,
}

impl Setup {
    /// A message of `jobs` is dead-lettered after this many attempts.
    fn with_attempts(attempts: u32) -> Result<Self> {
        let directory = DataDirectory::new()?;
        let files = PodFiles::new()?;
        let tls_port = ReservedPort::new()?;
        let broker = start_broker(&directory, &files, tls_port.address)?;
        broker.put("/api/queues/%2F/dead", &json!({"durable": true}))?;
        let setup = Self {
            broker,
            directory,
            files,
            tls_port,
        };
        setup.declare_jobs(attempts)?;
        Ok(setup)
    }

    fn declare_jobs(&self, attempts: u32) -> Result<()> {
        let arguments = json!({
            "x-queue-type": "quorum",
            "x-delivery-limit": attempts - 1,
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": "dead",
        });
        let queue = json!({"durable": true, "arguments": arguments});
        self.broker.put("/api/queues/%2F/jobs", &queue)
    }

    /// Kills the broker, runs `meanwhile`, and starts the broker again.
    fn restart(self, meanwhile: impl FnOnce() -> Result<()>) -> Result<Self> {
        self.broker.kill()?;
        meanwhile()?;
        let broker = start_broker(&self.directory, &self.files, self.tls_port.address)?;
        Ok(Self { broker, ..self })
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        let management = self.broker.management;
        Ok(request_as("guest:guest", management, "POST", path, Some(body))?.1)
    }

    fn publish(&self, body: &str) -> Result<()> {
        self.publish_with(body, json!({}))
    }

    fn publish_with(&self, body: &str, mut properties: Value) -> Result<()> {
        properties["delivery_mode"] = 2.into();
        let message = json!({"routing_key": "jobs", "properties": properties, "payload": body, "payload_encoding": "string"});
        let answer = self.post("/api/exchanges/%2F/amq.default/publish", &message)?;
        ensure!(answer["routed"] == true, "{answer}");
        Ok(())
    }

    /// Waits for a message in `queue`, and removes it. The result has the management API's format.
    fn take(&self, queue: &str) -> Result<Value> {
        let request = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
        let mut message = Value::Null;
        wait_until(HANG, || {
            message = self.post(&format!("/api/queues/%2F/{queue}/get"), &request)?[0].clone();
            Ok(!message.is_null())
        })?;
        Ok(message)
    }

    /// Waits for a dead letter, and returns its body and last failure as `BODY: FAILURE`.
    fn take_dead_letter(&self) -> Result<String> {
        let message = self.take("dead")?;
        let failure = &message["properties"]["headers"]["x-last-failure"];
        let (body, failure) = (message["payload"].as_str(), failure.as_str());
        let (body, failure) = body.zip(failure).with_context(|| message.to_string())?;
        Ok(format!("{body}: {failure}"))
    }

    /// Checks that neither queue has a message, whether ready or unacknowledged.
    fn check_empty(&self) -> Result<()> {
        wait_until(HANG, || {
            let queues = self.broker.api("/api/queues")?;
            let mut queues = queues.as_array().into_iter().flatten();
            Ok(queues.all(|queue| queue["messages"] == 0))
        })
        .context("a message is left")
    }

    /// Starts `warren work jobs` with `arguments`, over TLS.
    fn work(&self, arguments: &[&str]) -> Result<Worker> {
        let url = format!("--url=amqps://localhost:{}", self.tls_port.address.port());
        let ca = format!("--ca={}", self.files.path("ca.crt"));
        Worker::start(&[&["work", "jobs", &url, &ca], arguments].concat())
    }
}

fn start_broker(directory: &DataDirectory, files: &PodFiles, tls: SocketAddr) -> Result<Broker> {
    let millis = (HANG / 2).as_millis();
    let config = format!("claim_timeout_ms = {millis}\n{}", files.broker_config(tls));
    Broker::start_with_config(directory, &config)
}

/// A `warren` process in a directory of its own, where its output goes to the file `output`.
struct Worker {
    process: Child,
    directory: TempDir,
}

impl Worker {
    fn start(arguments: &[&str]) -> Result<Self> {
        let directory = TempDir::new()?;
        let output = File::create(directory.path().join("output"))?;
        let process = Broker::command(arguments)?
            .current_dir(directory.path())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        Ok(Self { process, directory })
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    fn output(&self) -> String {
        fs::read_to_string(self.path("output")).unwrap_or_default()
    }

    fn wait_for(&self, text: &str) -> Result<()> {
        wait_until(HANG, || Ok(self.output().contains(text)))
            .with_context(|| format!("no '{text}' in:\n{}", self.output()))
    }

    fn terminate(&self) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.process), Signal::TERM)?)
    }

    fn wait(&mut self) -> Result<ExitStatus> {
        wait_until(HANG, || Ok(self.process.try_wait()?.is_some()))
            .with_context(|| self.output())?;
        Ok(self.process.wait()?)
    }

    /// Waits for the worker to exit with 0, and returns its output.
    fn succeed(&mut self) -> Result<String> {
        let status = self.wait()?;
        ensure!(status.success(), "{status}:\n{}", self.output());
        Ok(self.output())
    }

    /// Waits for the worker to exit with an error that contains `text`.
    fn fail_with(&mut self, text: &str) -> Result<()> {
        let (status, output) = (self.wait()?, self.output());
        let error = output.split_once("error: ").unwrap_or_default().1;
        ensure!(
            !status.success() && error.contains(text),
            "expected '{text}', but got {status}:\n{output}"
        );
        Ok(())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
