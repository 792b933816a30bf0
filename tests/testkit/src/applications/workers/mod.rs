//! A Deployment of workers (`worker.py`) whose number of pods the test subject scales, their jobs
//! and the results.

mod interruption;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
pub use interruption::{Interruption, publisher};
use serde_json::json;

use crate::applications::client::{Access, Client, Program, pod_spec};
use crate::kubernetes::Kubernetes;

/// A Deployment with the name of the queue that its pods consume.
#[derive(Debug, Clone, Copy)]
pub struct Workers<'a> {
    /// The Kubernetes of the Deployment.
    pub kubernetes: &'a Kubernetes,
    /// Namespace.
    pub namespace: &'a str,
    /// Name, a DNS label. Pods publish their results to the queue `<name>-results`.
    pub name: &'a str,
}

/// Settings of each pod.
#[derive(Debug, Clone, Copy)]
pub struct Work {
    /// Seconds for each job.
    pub seconds: f64,
    /// Prefetch limit of each pod. A pod works on one job at a time.
    pub prefetch: u16,
}

impl Workers<'_> {
    /// Applies the Deployment with zero replicas. Its pods connect with the Secret `binding`.
    ///
    /// # Errors
    /// The API server rejects the Deployment.
    pub fn apply(&self, binding: &str, work: Work) -> Result<()> {
        let results = self.results_queue();
        let seconds = work.seconds.to_string();
        let prefetch = work.prefetch.to_string();
        let arguments = [self.name, &seconds, &prefetch, &results];
        let labels = json!({"app": self.name});
        let deployment = json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": self.name, "namespace": self.namespace},
            "spec": {
                "replicas": 0,
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod_spec(binding, worker(&arguments))},
            },
        });
        self.kubernetes.apply(&deployment.to_string()).map(drop)
    }

    /// Watches the Deployment's number of replicas.
    ///
    /// # Errors
    /// kubectl does not start.
    pub fn sizes(&self) -> Result<Sizes> {
        Sizes::of(self)
    }

    /// Publishes `count` jobs, `<prefix>-1` and so on, from this machine, and waits for all
    /// confirms.
    ///
    /// # Errors
    /// The broker rejects a job, or the connection is lost.
    pub fn send(&self, access: &Access, prefix: &str, count: u32) -> Result<Sent> {
        let number = count.to_string();
        let arguments = [self.name, prefix, &number];
        let program = Program {
            name: "burst",
            source: include_str!("burst.py"),
            arguments: &arguments,
        };
        let lines = Client::here(access, program)?.finish()?;
        Sent::read(prefix, count, &lines)
    }

    /// Waits until `count` pods consume. If the queue has more jobs, each pod then has one.
    ///
    /// # Errors
    /// The queue does not get `count` consumers in time.
    pub fn wait_for_consumers(&self, access: &Access, count: u32) -> Result<()> {
        let arguments = [self.name, &count.to_string()];
        let program = Program {
            name: "consumers",
            source: include_str!("consumers.py"),
            arguments: &arguments,
        };
        Client::here(access, program)?.finish().map(drop)
    }

    /// Starts a worker on this machine, for jobs that take no time. Dropping the value stops it.
    ///
    /// # Errors
    /// The worker does not start.
    pub fn start_local_worker(&self, access: &Access) -> Result<Client<'static>> {
        let results = self.results_queue();
        Client::here(access, worker(&[self.name, "0", "50", &results]))
    }

    /// Reads the results of all pods. Call it after all workers have stopped.
    ///
    /// # Errors
    /// The queue does not exist, or holds other messages.
    pub fn results(&self, access: &Access) -> Result<Results> {
        let mut results = Results::default();
        results.add(&self.take(access, &self.results_queue())?)?;
        Ok(results)
    }

    /// Reads the jobs that no worker received. Call it when there are no pods.
    ///
    /// # Errors
    /// The queue does not exist.
    pub fn take_jobs(&self, access: &Access) -> Result<Vec<String>> {
        self.take(access, self.name)
    }

    fn take(&self, access: &Access, queue: &str) -> Result<Vec<String>> {
        found(Client::here(access, reader(&[queue, "take"]))?)
    }

    fn results_queue(&self) -> String {
        format!("{}-results", self.name)
    }
}

/// A program that prints the messages of a queue. `arguments`: the name of the queue, and `take` to
/// consume the messages or `keep` to leave them there.
pub fn reader<'a>(arguments: &'a [&'a str]) -> Program<'a> {
    Program {
        name: "reader",
        source: include_str!("read.py"),
        arguments,
    }
}

/// Waits for a [`reader`] and returns the messages.
///
/// # Errors
/// The reader fails.
pub fn found(reader: Client<'_>) -> Result<Vec<String>> {
    let lines = reader.finish()?;
    lines
        .iter()
        .map(|line| {
            Ok(line
                .strip_prefix("found ")
                .context(line.clone())?
                .to_owned())
        })
        .collect()
}

fn worker<'a>(arguments: &'a [&'a str]) -> Program<'a> {
    Program {
        name: "worker",
        source: include_str!("worker.py"),
        arguments,
    }
}

/// Jobs that were published together. Times are Unix time in seconds.
#[derive(Debug, Clone, PartialEq)]
pub struct Sent {
    /// Prefix of the jobs' names.
    pub prefix: String,
    /// Number of jobs.
    pub count: u32,
    /// Time when the client wrote the first job to the connection.
    pub first_at: f64,
    /// Time of the last confirm.
    pub last_at: f64,
}

impl Sent {
    fn read(prefix: &str, count: u32, lines: &[String]) -> Result<Self> {
        let times = lines
            .iter()
            .find_map(|line| line.strip_prefix("confirmed ")?.split_once(' '));
        let (first, last) =
            times.with_context(|| format!("the broker confirmed no job: {lines:#?}"))?;
        Ok(Self {
            prefix: prefix.to_owned(),
            count,
            first_at: first.parse()?,
            last_at: last.parse()?,
        })
    }

    fn jobs(&self) -> impl Iterator<Item = String> {
        (1..=self.count).map(|number| format!("{}-{number}", self.prefix))
    }
}

/// Results of all workers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Results {
    /// Number of results for each job.
    jobs: BTreeMap<String, usize>,
    /// Number of redelivered jobs.
    pub redelivered: usize,
    /// Host names of the pods that completed a job.
    pub pods: BTreeSet<String>,
    /// Time of the last result, Unix time in seconds.
    pub last_at: f64,
}

impl Results {
    fn add(&mut self, bodies: &[String]) -> Result<()> {
        for body in bodies {
            let words: Vec<&str> = body.split(' ').collect();
            let [job, delivery @ ("first" | "again"), pod, at] = words[..] else {
                bail!("a worker wrote {body:?}");
            };
            *self.jobs.entry(job.to_owned()).or_default() += 1;
            self.redelivered += usize::from(delivery == "again");
            self.pods.insert(pod.to_owned());
            self.last_at = self
                .last_at
                .max(at.parse().context("the time of a result")?);
        }
        Ok(())
    }

    /// Number of different jobs that were done.
    pub fn received(&self) -> usize {
        self.jobs.len()
    }

    /// Number of repeated results.
    pub fn duplicates(&self) -> usize {
        self.jobs.values().map(|times| times - 1).sum()
    }

    /// Returns whether each job was delivered once and done once.
    pub fn is_exact(&self) -> bool {
        (self.duplicates(), self.redelivered) == (0, 0)
    }

    /// Number of published jobs without a result.
    pub fn lost(&self, sent: &[Sent]) -> usize {
        sent.iter()
            .flat_map(Sent::jobs)
            .filter(|job| !self.jobs.contains_key(job))
            .count()
    }
}

impl std::fmt::Display for Results {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let done = self.received();
        let twice = self.duplicates();
        let again = self.redelivered;
        write!(
            formatter,
            "{done} done by {} pods, {twice} done twice, {again} redelivered",
            self.pods.len()
        )
    }
}

/// The Deployment's number of replicas over time.
#[derive(Debug)]
pub struct Sizes {
    kubectl: Child,
    versions: Receiver<Result<Size>>,
    /// Changes of the number of replicas.
    changes: Vec<Size>,
}

/// The number of replicas in one version of the Deployment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Size {
    /// Number of replicas.
    pub replicas: u32,
    /// Time when kubectl reported the version, Unix time in seconds.
    pub at: f64,
}

impl Sizes {
    fn of(workers: &Workers<'_>) -> Result<Self> {
        let mut kubectl = workers
            .kubernetes
            .client("kubectl")
            .args([
                "-n",
                workers.namespace,
                "get",
                "deployment",
                workers.name,
                "--watch",
            ])
            .args(["-o", "jsonpath={.spec.replicas}{\"\\n\"}"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start kubectl")?;
        let output = kubectl.stdout.take().context("kubectl has an output")?;
        let (sender, versions) = channel();
        // A thread records the time of each version, independent of the caller.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines() {
                if sender
                    .send(
                        line.context("read what kubectl prints")
                            .and_then(|line| Size::now(&line)),
                    )
                    .is_err()
                {
                    break;
                }
            }
        });
        Ok(Self {
            kubectl,
            versions,
            changes: Vec::new(),
        })
    }

    /// Waits until `is_so` accepts the number of replicas, starting with the last known one.
    ///
    /// # Errors
    /// No version is accepted within `limit`, or kubectl ends.
    pub fn wait_for(&mut self, limit: Duration, is_so: impl Fn(u32) -> bool) -> Result<Size> {
        let end = Instant::now() + limit;
        loop {
            if let Some(last) = self.changes.last().filter(|last| is_so(last.replicas)) {
                return Ok(*last);
            }
            self.next(end.saturating_duration_since(Instant::now()))?
                .with_context(|| {
                    format!(
                        "after {} s the sizes were {:?}",
                        limit.as_secs(),
                        self.numbers()
                    )
                })?;
        }
    }

    /// Records changes for `time`.
    ///
    /// # Errors
    /// kubectl ends.
    pub fn record_for(&mut self, time: Duration) -> Result<()> {
        let end = Instant::now() + time;
        while self
            .next(end.saturating_duration_since(Instant::now()))?
            .is_some()
        {}
        Ok(())
    }

    /// Number of decreases.
    pub fn decreases(&self) -> usize {
        self.changes
            .windows(2)
            .filter(|two| two[1].replicas < two[0].replicas)
            .count()
    }

    /// The number of replicas after each recorded change.
    pub fn numbers(&self) -> Vec<u32> {
        self.changes.iter().map(|size| size.replicas).collect()
    }

    /// Returns the next version, or `None` after `time`.
    fn next(&mut self, time: Duration) -> Result<Option<Size>> {
        use std::sync::mpsc::RecvTimeoutError::{Disconnected, Timeout};
        match self.versions.recv_timeout(time) {
            Ok(size) => {
                let size = size?;
                if self
                    .changes
                    .last()
                    .is_none_or(|last| last.replicas != size.replicas)
                {
                    self.changes.push(size);
                }
                Ok(Some(size))
            }
            Err(Timeout) => Ok(None),
            Err(Disconnected) => bail!("kubectl has ended its watch"),
        }
    }
}

impl Drop for Sizes {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.kubectl.kill().ok();
        self.kubectl.wait().ok();
    }
}

impl Size {
    fn now(line: &str) -> Result<Self> {
        let replicas = line
            .trim()
            .parse()
            .with_context(|| format!("kubectl says {line:?}"))?;
        let since = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .context("the clock is set to before 1970")?;
        Ok(Self {
            replicas,
            at: since.as_secs_f64(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_count_lost_repeated_and_redelivered_jobs() {
        let lines = ["confirmed 10.5 11.25".to_owned()];
        let sent = [
            Sent::read("a", 3, &lines).unwrap(),
            Sent::read("b", 1, &lines).unwrap(),
        ];
        assert_eq!((sent[0].first_at, sent[0].last_at), (10.5, 11.25));
        let mut results = Results::default();
        let bodies = [
            "a-1 first x 12.5",
            "a-2 first y 12.75",
            "a-2 again x 12.6",
            "b-1 first x 12.0",
        ];
        results.add(&bodies.map(str::to_owned)).unwrap();
        assert_eq!(
            (
                results.received(),
                results.duplicates(),
                results.redelivered
            ),
            (3, 1, 1)
        );
        assert_eq!((results.lost(&sent), results.lost(&sent[1..])), (1, 0));
        assert_eq!((results.pods.len(), results.last_at), (2, 12.75));
        assert!(results.add(&["a-1 twice x 1".to_owned()]).is_err());
    }

    #[test]
    fn unconfirmed_burst_is_an_error() {
        let error = Sent::read("a", 3, &["Traceback".to_owned()])
            .unwrap_err()
            .to_string();
        assert!(error.contains("Traceback"), "{error}");
    }
}
