//! The program of the operator, started as in its pod.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use http::{Request, StatusCode};
use kube::Client;
use kube::client::Body;
use serde_json::Value;
use warren_testkit::release::Release;

use crate::kubernetes::{HANG, within};
use crate::proxy::Proxy;

/// An operator that is killed when it is dropped.
pub(crate) struct Operator {
    process: Child,
    address: SocketAddr,
}

impl Operator {
    /// Starts an operator that reaches the API server through `proxy`, and waits for its address.
    pub(crate) fn start(proxy: &Proxy, name: &str, arguments: &[&str]) -> Self {
        let kubeconfig =
            std::env::temp_dir().join(format!("warren-{name}-{}.json", std::process::id()));
        std::fs::write(&kubeconfig, proxy.kubeconfig()).unwrap();
        let mut process = Command::new(Release::dev_program("warren-operator").unwrap())
            .args([
                "run",
                "--listen",
                "127.0.0.1:0",
                "--log-format",
                "json",
                "--broker-image",
                "localhost:1/nowhere:test",
            ])
            .args(arguments)
            .env("KUBECONFIG", kubeconfig)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = Lines::of(name, process.stderr.take().unwrap());
        Self {
            process,
            address: lines.find(|line| address_in(line, "listen")),
        }
    }

    /// Ends the operator with SIGKILL.
    pub(crate) fn kill(mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Ends the operator with SIGTERM.
    pub(crate) async fn terminate(mut self) -> ExitStatus {
        let id = self.process.id().to_string();
        assert!(
            Command::new("kill")
                .args(["-TERM", &id])
                .status()
                .unwrap()
                .success()
        );
        within(async {
            loop {
                if let Some(status) = self.process.try_wait().unwrap() {
                    return status;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        })
        .await
    }

    /// Response to a request for `path`.
    pub(crate) async fn get(&self, path: &str) -> (StatusCode, String) {
        let config = kube::Config::new(format!("http://{}", self.address).parse().unwrap());
        let answer = Client::try_from(config)
            .unwrap()
            .send(Request::get(path).body(Body::empty()).unwrap())
            .await
            .unwrap();
        let status = answer.status();
        let body = answer.into_body().collect_bytes().await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    /// Returns whether the operator is the leader, according to its metrics.
    pub(crate) async fn leads(&self) -> bool {
        self.get("/metrics")
            .await
            .1
            .lines()
            .any(|line| line == "warren_operator_leader 1")
    }

    /// Resident memory in bytes.
    pub(crate) fn resident(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmRSS:"))
            .unwrap();
        line.trim()
            .strip_suffix(" kB")
            .unwrap()
            .parse::<u64>()
            .unwrap()
            * 1024
    }
}

impl Drop for Operator {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Output of a program. The test prints it too.
pub(crate) struct Lines(Receiver<String>);

impl Lines {
    pub(crate) fn of(name: &str, output: impl Read + Send + 'static) -> Self {
        let (sender, lines) = channel();
        let name = name.to_owned();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                eprintln!("{name}: {line}");
                // Most tests do not read all lines.
                sender.send(line).ok();
            }
        });
        Self(lines)
    }

    /// Waits for a line in which `find` finds a value.
    pub(crate) fn find<T>(&self, mut find: impl FnMut(&str) -> Option<T>) -> T {
        let deadline = Instant::now() + HANG;
        loop {
            let line = self
                .0
                .recv_timeout(deadline.saturating_duration_since(Instant::now()));
            if let Some(found) = find(&line.expect("the program logs such a line")) {
                return found;
            }
        }
    }
}

/// The address in the field `key` of a log line.
fn address_in(line: &str, key: &str) -> Option<SocketAddr> {
    let line: Value = serde_json::from_str(line).ok()?;
    line[key].as_str()?.parse().ok()
}
