//! Measurements of three nodes: memory and CPU time without clients, and the time after which many clients work again
//! when the leader was killed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{Table, ToServer, connection};
use warren_testkit::fixtures::MIB;
use warren_testkit::{Cluster, HANG, wait_until};

#[test]
fn idle_nodes_of_a_cluster_use_at_most_32_mib() -> Result<()> {
    const TIME: Duration = Duration::from_secs(20);
    let cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let used = || {
        let time = |node| cluster.node(node)?.processor_time();
        (0..3).map(time).collect::<Result<Vec<_>>>()
    };
    let begin = Instant::now();
    let before = used()?;
    sleep(TIME);
    let elapsed = begin.elapsed();
    let after = used()?;
    for node in 0..3 {
        let resident = cluster.node(node)?.resident_bytes()?;
        println!(
            "{}: {} KiB resident, {:.1} ms of CPU time in a second",
            if node == leader { "leader" } else { "follower" },
            resident >> 10,
            (after[node] - before[node]).as_secs_f64() * 1e3 / elapsed.as_secs_f64()
        );
        ensure!(resident <= 32 * MIB, "{resident} bytes are resident");
    }
    Ok(())
}

#[test]
fn ten_thousand_clients_return_after_the_leader_was_killed() -> Result<()> {
    const CLIENTS: usize = 10_000;
    /// Time after which each port accepts a burst of clients again.
    const BURST_TIME: Duration = Duration::from_secs(5);
    let mut cluster = Cluster::start(3)?;
    let runtime = Runtime::new()?;
    let logins = Arc::new(Logins::default());
    let requests = Arc::new(login_requests());
    for client in 0..CLIENTS {
        let mut nodes = cluster.addresses();
        nodes.rotate_left(client % 3);
        runtime.spawn(stay_connected(
            nodes,
            Arc::clone(&requests),
            Arc::clone(&logins),
        ));
    }
    let begin = Instant::now();
    wait_until(HANG, || Ok(logins.open.load(Ordering::Relaxed) == CLIENTS))?;
    println!("{CLIENTS} clients connect within {:?}", begin.elapsed());

    sleep(BURST_TIME);
    let begin = Instant::now();
    cluster.kill(cluster.leader()?)?;
    for part in [1, CLIENTS / 2, CLIENTS] {
        wait_until(HANG, || Ok(logins.repeated.load(Ordering::Relaxed) >= part))?;
        println!("{part} clients are back after {:?}", begin.elapsed());
    }
    wait_until(HANG, || Ok(logins.open.load(Ordering::Relaxed) == CLIENTS))
}

/// The logins of all clients.
#[derive(Default)]
struct Logins {
    /// Clients that are logged in.
    open: AtomicUsize,
    /// Clients that have logged in again.
    repeated: AtomicUsize,
}

/// Logs in on one node after the other, again whenever the connection ends.
async fn stay_connected(nodes: Vec<SocketAddr>, requests: Arc<[Vec<u8>; 3]>, logins: Arc<Logins>) {
    const PAUSE: Duration = Duration::from_millis(100);
    let mut count = 0;
    for node in nodes.iter().cycle() {
        if let Ok(mut stream) = log_in(*node, &requests).await {
            count += 1;
            logins.open.fetch_add(1, Ordering::Relaxed);
            if count == 2 {
                logins.repeated.fetch_add(1, Ordering::Relaxed);
            }
            // Without heartbeats, the next event is the end of the connection.
            stream.read_u8().await.ok();
            logins.open.fetch_sub(1, Ordering::Relaxed);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The client's part of a login. The broker answers each request with one method.
fn login_requests() -> [Vec<u8>; 3] {
    let encoded = |methods: &[ToServer<'_>]| {
        let mut bytes = Vec::new();
        for method in methods {
            method.encode(0, &mut bytes);
        }
        bytes
    };
    let start_ok = connection::StartOk {
        client_properties: Table::new(&[]),
        mechanism: "PLAIN",
        response: b"\0guest\0guest",
        locale: "en_US",
    };
    let tune_ok = connection::TuneOk {
        channel_max: 2_047,
        frame_max: 131_072,
        heartbeat: 0,
    };
    let open = connection::Open { virtual_host: "/" };
    [
        PROTOCOL_HEADER.to_vec(),
        encoded(&[ToServer::ConnectionStartOk(start_ok)]),
        encoded(&[
            ToServer::ConnectionTuneOk(tune_ok),
            ToServer::ConnectionOpen(open),
        ]),
    ]
}

async fn log_in(node: SocketAddr, requests: &[Vec<u8>; 3]) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect(node).await?;
    for request in requests {
        stream.write_all(request).await?;
        let mut frame = [0; 7];
        stream.read_exact(&mut frame).await?;
        let payload = u32::from_be_bytes([frame[3], frame[4], frame[5], frame[6]]);
        let mut rest = vec![0; payload as usize + 1];
        stream.read_exact(&mut rest).await?;
    }
    Ok(stream)
}
