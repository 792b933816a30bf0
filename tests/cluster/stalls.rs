//! Nodes that stand still for some seconds, as on a busy host.

use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_amqp::{ToServer, basic};
use warren_testkit::{Cluster, Connection, HANG, HTTP_OK, PodFiles, Service, to_queue, wait_until};

use super::lost_followers::declare_exclusive;
use super::{connect_publisher, publish};

/// An election timeout that a busy machine does not reach during a short stall.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

fn long_timeout() -> String {
    format!("election_timeout_seconds = {}", LONG_TIMEOUT.as_secs())
}

/// A client with a running job, and with a reply in its exclusive queue.
struct Worker {
    connection: Connection,
    replies: String,
    job: u64,
}

impl Worker {
    fn start(address: SocketAddr) -> Result<Self> {
        let mut connection = connect_publisher(address, "jobs")?;
        connection.publish(to_queue("jobs"), true, b"job")?;
        connection.wait_for_confirms(1)?;
        let replies = format!("replies-{address}");
        declare_exclusive(&mut connection, &replies)?;
        connection.publish(to_queue(&replies), false, b"reply")?;
        connection.wait_for_confirms_after(1, 2)?;
        let job = connection.get_to_acknowledge("jobs")?;
        let job = job.context("the queue has a job")?.delivery_tag;
        Ok(Self {
            connection,
            replies,
            job,
        })
    }

    /// Requests the reply without waiting for it.
    fn request_reply(&mut self) -> Result<()> {
        let request = basic::Get {
            queue: &self.replies,
            no_ack: true,
        };
        Ok(self.connection.send(1, ToServer::BasicGet(request))?)
    }

    fn finish(mut self) -> Result<()> {
        ensure!(self.connection.receive_message()?.body == b"reply");
        ensure!(self.connection.get("jobs")?.is_none(), "a job runs twice");
        self.connection.ack(self.job, false)?;
        self.connection.close()
    }
}

/// Checks that the clients of all nodes notice only a pause between `begin` and `end`.
fn check_pause(
    cluster: &Cluster,
    duration: Duration,
    begin: impl FnOnce() -> Result<()>,
    end: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let workers = (0..3).map(|node| Worker::start(cluster.node(node)?.address));
    let mut workers = workers.collect::<Result<Vec<_>>>()?;
    begin()?;
    // The requests arrive after the end of the lease.
    thread::sleep(duration / 2);
    workers.iter_mut().try_for_each(Worker::request_reply)?;
    thread::sleep(duration / 2);
    end()?;
    let finished = workers.into_iter().try_for_each(Worker::finish);
    finished.with_context(|| cluster.last_lines())
}

fn freeze(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    nodes
        .iter()
        .try_for_each(|node| cluster.node(*node)?.freeze())
}

fn resume(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    nodes
        .iter()
        .try_for_each(|node| cluster.node(*node)?.resume())
}

fn check_stall(cluster: &Cluster, nodes: &[usize], seconds: u64) -> Result<()> {
    check_pause(
        cluster,
        Duration::from_secs(seconds),
        || freeze(cluster, nodes),
        || resume(cluster, nodes),
    )
}

#[test]
fn clients_continue_after_a_stall_of_the_leader_or_its_followers() -> Result<()> {
    let cluster = Cluster::start_with(3, "", &long_timeout())?;
    let leader = cluster.leader()?;
    check_stall(&cluster, &cluster.followers()?, 3)?;
    let broker = cluster.node(leader)?;
    broker.wait_for_metric("warren_cluster_paused_seconds_total", |it| it > 1.0)?;
    check_stall(&cluster, &[leader], 3)?;
    broker.wait_for_metric("warren_cluster_stalled_seconds_total", |it| it > 2.0)
}

#[test]
fn clients_continue_after_all_nodes_have_stalled_beyond_the_election_timeout() -> Result<()> {
    check_stall(&Cluster::start(3)?, &[0, 1, 2], 10)
}

/// The interruption is longer than the default timeouts for leaders and for forwarded connections.
#[test]
fn longer_election_timeout_covers_a_longer_interruption() -> Result<()> {
    let cluster = Cluster::start_with_network(3, "", &long_timeout())?;
    let network = cluster.network()?;
    let pairs = (0..3).flat_map(|from| (0..3).map(move |to| (from, to)));
    let begin = || {
        network.interrupt(pairs);
        Ok(())
    };
    let end = || {
        network.repair();
        Ok(())
    };
    check_pause(&cluster, Duration::from_secs(9), begin, end)
}

#[test]
fn leader_without_a_majority_is_not_ready_and_holds_its_answers() -> Result<()> {
    let cluster = Cluster::start_with(3, "", &long_timeout())?;
    let leader = cluster.node(cluster.leader()?)?;
    let followers = cluster.followers()?;
    let mut client = publish(leader, "orders", 1)?;
    freeze(&cluster, &followers)?;
    wait_until(HANG, || {
        let (status, reason) = leader.http("/readyz")?;
        Ok(status != HTTP_OK && reason.contains("majority of the nodes"))
    })?;
    thread::scope(|scope| {
        let requests = [
            scope.spawn(|| leader.api("/api/whoami").map(drop)),
            scope.spawn(|| client.get("orders").map(drop)),
        ];
        thread::sleep(Duration::from_secs(1));
        let has_answered = requests.iter().any(thread::ScopedJoinHandle::is_finished);
        resume(&cluster, &followers)?;
        ensure!(!has_answered, "the leader answers without a lease");
        for request in requests {
            request.join().expect("the request does not panic")?;
        }
        Ok(())
    })
}

#[test]
fn killed_leader_is_replaced_before_the_election_timeout() -> Result<()> {
    let mut cluster = Cluster::start_with(3, "", &long_timeout())?;
    let begin = Instant::now();
    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    cluster.leader_after(leader)?;
    ensure!(
        begin.elapsed() < LONG_TIMEOUT * 9 / 10,
        "{}",
        cluster.last_lines()
    );
    Ok(())
}

/// Starts a cluster that accepts sidecars, and waits for their claims until the test hangs.
pub(crate) fn cluster_for_sidecars(files: &PodFiles, cluster_settings: &str) -> Result<Cluster> {
    let claim_timeout = (HANG / 3).as_millis();
    let tls = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let config = format!("claim_timeout_ms = {claim_timeout}\n{tls}");
    Cluster::start_with(3, &config, cluster_settings)
}

/// The leader still completes TLS handshakes, and the follower still accepts TCP connections.
#[test]
fn sidecars_keep_exclusive_queues_while_no_broker_answers() -> Result<()> {
    let files = PodFiles::new()?;
    let cluster = cluster_for_sidecars(&files, &long_timeout())?;
    let followers = cluster.followers()?;
    let mut pods = Vec::new();
    for node in [cluster.leader()?, followers[0]] {
        let sidecar = files.start_sidecar(cluster.tls_addresses()[node].port())?;
        pods.push((Worker::start(sidecar.address)?, sidecar));
    }
    freeze(&cluster, &followers)?;
    thread::sleep(Duration::from_secs(12));
    resume(&cluster, &followers)?;
    for (mut worker, _sidecar) in pods {
        let reply = worker.connection.get(&worker.replies)?;
        ensure!(
            reply.is_some(),
            "the reply is lost\n{}",
            cluster.last_lines()
        );
    }
    Ok(())
}

#[test]
fn sidecar_leaves_a_silent_leader_and_keeps_its_job() -> Result<()> {
    let files = PodFiles::new()?;
    let cluster = cluster_for_sidecars(&files, "")?;
    let leader = cluster.leader()?;
    let addresses = cluster.tls_addresses();
    let service = Service::start()?;
    service.set_endpoints(vec![addresses[leader]]);
    let sidecar = files.start_sidecar(service.address.port())?;
    let mut worker = Worker::start(sidecar.address)?;
    // The sidecar would report the loss of this queue.
    worker.connection.delete_queue(&worker.replies)?;
    // This confirm follows the record of the job's delivery.
    worker.connection.publish(to_queue("jobs"), true, b"next")?;
    worker.connection.wait_for_confirms_after(2, 3)?;
    // The Service passes the next connection to its second endpoint.
    service.set_endpoints(vec![addresses[(leader + 1) % 3], addresses[leader]]);
    let begin = Instant::now();
    freeze(&cluster, &[leader])?;
    let next = worker
        .connection
        .get("jobs")?
        .context("the next job is ready")?;
    ensure!(next.body == b"next", "a job runs twice");
    // Without a replacement, the sidecar waits for a minute.
    ensure!(begin.elapsed() < Duration::from_secs(55));
    Ok(())
}

/// The kubelet sends SIGTERM to a stalled broker, whose liveness probe fails.
#[test]
fn replaced_leader_ends_if_sigterm_has_arrived_during_its_stall() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let broker = cluster.take(leader)?;
    let _client = publish(&broker, "orders", 1)?;
    broker.freeze()?;
    cluster.leader_after(leader)?;
    broker.terminate()?;
    broker.resume()?;
    broker.wait().map(drop)
}
