//! Fairness and concurrency limits through a failover.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use warren_amqp::TableBuilder;
use warren_testkit::{Cluster, Connection, HANG, PodFiles, Service, to_exchange, wait_until};

use crate::stalls::cluster_for_sidecars;

/// Declares a queue behind a fanout exchange of the same name, and publishes the given number of jobs for each routing
/// key in turn. The body of a job is its number within its key.
fn fill(
    broker: SocketAddr,
    queue: &str,
    backlog: &[(&str, u64)],
    arguments: impl FnOnce(&mut TableBuilder<'_>),
) -> Result<()> {
    let mut connection = Connection::with_channel(broker)?;
    connection.declare_queue_with(queue, arguments)?;
    connection.declare_fanout(queue, &[queue])?;
    connection.confirm_select()?;
    for &(key, count) in backlog {
        let job = |number: u64| (to_exchange(queue, key), true, number.to_string().into());
        connection.publish_all((0..count).map(job))?;
    }
    connection.wait_for_confirms(backlog.iter().map(|(_, count)| count).sum())?;
    Ok(())
}

#[test]
fn tenant_behind_a_backlog_gets_the_next_free_worker_after_a_failover() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let address = cluster.node(leader)?.address;
    fill(address, "jobs", &[("a", 5_000), ("b", 1)], |arguments| {
        arguments.put("x-fairness-key", "routing-key");
    })?;
    cluster.kill(leader)?;

    let address = cluster.node(cluster.leader_after(leader)?)?.address;
    let mut busy_workers = Vec::new();
    for tenant in ["a", "b"] {
        let mut worker = Connection::with_channel(address)?;
        worker.consume("jobs", false, 1)?;
        ensure!(worker.receive_message()?.routing_key == tenant);
        busy_workers.push(worker);
    }
    Ok(())
}

/// The number of jobs with each routing key.
const JOBS: u64 = 40;

/// Jobs from this number on keep running until the test releases them.
const FIRST_LONG_JOB: u64 = 10;

/// What the workers have seen of the jobs with one routing key.
#[derive(Debug, Default)]
struct Counts {
    started: u64,
    running: u64,
    most_running: u64,
}

/// Workers that count their running jobs, independently of the broker.
#[derive(Default)]
struct Workers {
    by_key: Mutex<BTreeMap<String, Counts>>,
    release_long_jobs: OnceLock<()>,
}

impl Workers {
    /// Starts a worker, which runs until its connection ends.
    fn start(self: &Arc<Self>, address: SocketAddr, queue: &str) -> Result<()> {
        let mut connection = Connection::with_channel(address)?;
        connection.consume(queue, false, 1)?;
        let workers = self.clone();
        thread::spawn(move || -> Result<()> {
            loop {
                let job = connection.receive_message()?;
                workers.run(&job.routing_key, str::from_utf8(&job.body)?.parse()?);
                connection.ack(job.delivery_tag, false)?;
            }
        });
        Ok(())
    }

    fn run(&self, key: &str, number: u64) {
        self.update(key, |counts| {
            counts.started += 1;
            counts.running += 1;
            counts.most_running = counts.most_running.max(counts.running);
        });
        if number >= FIRST_LONG_JOB {
            self.release_long_jobs.wait();
        }
        // The work itself, which lets jobs overlap.
        thread::sleep(Duration::from_millis(10));
        self.update(key, |counts| counts.running -= 1);
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<String, Counts>> {
        self.by_key.lock().expect("no panic")
    }

    fn update(&self, key: &str, change: impl FnOnce(&mut Counts)) {
        change(self.counts().entry(key.to_owned()).or_default());
    }

    /// Waits until at least `count` jobs with this key have started.
    fn wait_for_starts(&self, key: &str, count: u64) -> Result<()> {
        wait_until(HANG, || {
            Ok(self.counts().get(key).is_some_and(|it| it.started >= count))
        })
        .with_context(|| format!("{:?}", self.counts()))
    }
}

#[test]
fn max_unacked_holds_while_sidecars_resume_their_jobs() -> Result<()> {
    const QUEUES: [&str; 2] = ["whole", "per-key"];
    const LIMITS: [(&str, u64); 3] = [("all", 3), ("a", 2), ("b", 2)];
    let files = PodFiles::new()?;
    let mut cluster = cluster_for_sidecars(&files, "")?;
    let leader = cluster.leader()?;
    let address = cluster.node(leader)?.address;
    fill(address, "whole", &[("all", JOBS)], |arguments| {
        arguments.put("x-max-unacked", 3);
    })?;
    let backlog = [("a", JOBS), ("b", JOBS)];
    fill(address, "per-key", &backlog, |arguments| {
        arguments
            .put("x-queue-type", "quorum")
            .put("x-fairness-key", "routing-key")
            .put("x-max-unacked-per-key", 2);
    })?;

    let service = Service::start()?;
    service.set_endpoints(cluster.tls_addresses());
    let workers = Arc::new(Workers::default());
    let mut sidecars = Vec::new();
    for _ in 0..3 {
        let sidecar = files.start_sidecar(service.address.port())?;
        for queue in QUEUES.repeat(2) {
            workers.start(sidecar.address, queue)?;
        }
        sidecars.push(sidecar);
    }
    for (key, limit) in LIMITS {
        workers.wait_for_starts(key, FIRST_LONG_JOB + limit)?;
    }

    // Keep the sidecars away, so that other workers reach the new leader before it knows which jobs are running.
    service.set_endpoints(Vec::new());
    cluster.kill(leader)?;
    let leader = cluster.node(cluster.leader_after(leader)?)?;
    let mut newcomer = Connection::with_channel(leader.address)?;
    for queue in QUEUES {
        workers.start(leader.address, queue)?;
        ensure!(newcomer.get_to_acknowledge(queue)?.is_none(), "{queue}");
    }

    service.set_endpoints(cluster.tls_addresses());
    for queue in QUEUES {
        // Six workers behind sidecars, and the new one.
        wait_until(HANG, || {
            Ok(newcomer.declare_queue(queue, true, true)?.1 == 7)
        })?;
        ensure!(newcomer.get_to_acknowledge(queue)?.is_none(), "{queue}");
    }

    workers.release_long_jobs.get_or_init(|| ());
    for queue in QUEUES {
        let path = format!("/api/queues/%2F/{queue}");
        wait_until(HANG, || Ok(leader.api(&path)?["messages"] == 0))?;
    }
    for (key, limit) in LIMITS {
        let counts = &workers.counts()[key];
        ensure!(
            counts.started == JOBS && counts.most_running == limit,
            "{key}: {counts:?}"
        );
    }
    Ok(())
}
