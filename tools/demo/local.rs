//! The failover without Kubernetes: three brokers and a sidecar as processes, and the demo itself as the worker.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use warren_testkit::{Cluster, Connection, PodFiles, Service, to_queue};

use crate::terminal::{command, heading, say, success};

const QUEUE: &str = "invoices";
const JOB: &[u8] = b"annual-report";

/// Long enough for a job that the sidecar failed to resume to be redelivered, which takes 10 seconds.
const JOB_DURATION: Duration = Duration::from_secs(15);

/// How long the job has been running when the leader is killed.
const KILL_AFTER: Duration = Duration::from_secs(2);

pub(crate) fn run() -> Result<()> {
    heading("1. Start three brokers and a sidecar");
    let files = PodFiles::new()?;
    let tls = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let mut cluster = Cluster::start_with(3, &tls, "")?;
    let service = Service::start()?;
    service.set_endpoints(cluster.tls_addresses());
    let sidecar = files.start_sidecar(service.address.port())?;
    let leader = cluster.leader()?;
    success(&format!(
        "Broker {leader} is the leader. Clients connect to the sidecar at {}.",
        sidecar.address
    ));

    heading("2. Kill the leader in the middle of a long job");
    let mut publisher = Connection::with_channel(sidecar.address)?;
    publisher.declare_queue(QUEUE, true, false)?;
    publisher.confirm_select()?;
    publisher.publish(to_queue(QUEUE), true, JOB)?;
    publisher.wait_for_confirms(1)?;
    let mut worker = Connection::with_channel(sidecar.address)?;
    worker.consume(QUEUE, false, 0)?;
    let job = worker.receive_message()?;
    let started = Instant::now();
    say(&format!(
        "A worker has started a job that takes {} s.",
        JOB_DURATION.as_secs()
    ));

    sleep(KILL_AFTER);
    command(&format!(
        "kill -9 {}",
        cluster.node(leader)?.pid()?.as_raw_pid()
    ));
    let killed = Instant::now();
    cluster.kill(leader)?;
    let successor = cluster.leader_after(leader)?;
    say(&format!(
        "Broker {successor} took over after {:.1} s. The worker is still connected, and still working.",
        killed.elapsed().as_secs_f64()
    ));
    sleep(JOB_DURATION.saturating_sub(started.elapsed()));
    worker.ack(job.delivery_tag, false)?;

    // The worker has no prefetch limit, so a second delivery of the job would arrive before this marker.
    publisher.publish(to_queue(QUEUE), true, b"marker")?;
    publisher.wait_for_confirms_after(1, 2)?;
    let next = worker.receive_message()?;
    ensure!(next.body != JOB, "the job was delivered twice");
    worker.ack(next.delivery_tag, false)?;
    worker.close()?;
    ensure!(
        publisher.get(QUEUE)?.is_none(),
        "the job is back in the queue"
    );
    success("The job finished and ran exactly once. The worker never noticed the failover.");

    heading("Skipped");
    say(
        "The operator and autoscaling need Kubernetes. To see them, install Docker, kind,\n\
         kubectl and Helm, then run `make demo`.",
    );
    heading("Try next");
    command("cargo run --release -- serve");
    say("This starts a broker on localhost:5672, with a UI at http://localhost:15672.");
    Ok(())
}
