//! Three broker processes with one log.

mod clocks;
mod copies;
mod definitions;
mod fair_queues;
mod lost_followers;
mod lost_packets;
mod old_volumes;
mod ordering;
mod quarantine;
mod readiness;
mod recovery;
mod selected_messages;
mod stalls;

use std::ffi::OsStr;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{ToServer, basic};
use warren_testkit::pki::{self, Authority, TlsStream, Volume, client_config};
use warren_testkit::{
    Broker, Cluster, Connection, DataDirectory, HANG, HTTP_OK, to_queue, wait_until,
};

/// Time after which a follower without a leader closes a new connection.
const LEADER_TIMEOUT: Duration = Duration::from_secs(7);

/// Connects, declares a durable queue, and requests confirms.
fn connect_publisher(address: SocketAddr, queue: &str) -> Result<Connection> {
    let mut connection = Connection::with_channel(address)?;
    connection.declare_queue(queue, true, false)?;
    connection.confirm_select()?;
    Ok(connection)
}

/// Publishes messages to a durable queue, and waits for their confirms.
fn publish(broker: &Broker, queue: &str, count: u64) -> Result<Connection> {
    let mut connection = connect_publisher(broker.address, queue)?;
    for _ in 0..count {
        connection.publish(to_queue(queue), true, b"message")?;
    }
    connection.wait_for_confirms(count)?;
    Ok(connection)
}

#[test]
fn every_node_accepts_clients() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let mut connections = Vec::new();
    for node in 0..3 {
        connections.push(publish(cluster.node(node)?, "orders", 10)?);
    }
    for node in 0..3 {
        let node = cluster.node(node)?;
        let queue = node.api("/api/queues/%2F/orders")?;
        ensure!(queue["name"] == "orders", "{queue}");
        // The names contain the addresses of the client and of the node to which it has connected.
        let all = node.api("/api/connections")?;
        let names = all.as_array().context("connections are a list")?;
        ensure!(names.len() == 3, "{all}");
        let end = format!(" -> {}", node.address);
        let of_node = names
            .iter()
            .filter_map(|connection| connection["name"].as_str())
            .find(|name| name.ends_with(&end));
        ensure!(
            of_node.is_some_and(|name| name.starts_with("127.0.0.1:")),
            "{all}"
        );
    }
    let count = connections[0].declare_queue("orders", true, true)?.0;
    ensure!(count == 30, "{count} messages");
    Ok(())
}

#[test]
fn local_commands_need_no_password_on_any_node() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let check = |cluster: &Cluster, node: usize| {
        let directory = cluster.directory(node).path();
        let arguments = ["cluster", "members", "--data-dir"].map(OsStr::new);
        let arguments = [&arguments[..], &[directory.as_os_str()]].concat();
        // A follower receives the token shortly after the start of its leader.
        wait_until(HANG, || Ok(Broker::output(&arguments)?.status.success()))
            .with_context(|| format!("the command fails on node {node}"))
    };
    (0..3).try_for_each(|node| check(&cluster, node))?;
    cluster.kill(leader)?;
    cluster.leader()?;
    (0..3)
        .filter(|node| *node != leader)
        .try_for_each(|node| check(&cluster, node))
}

#[test]
fn clients_log_in_with_certificates_on_a_follower() -> Result<()> {
    let clients = Authority::new()?;
    let peers = Authority::new()?;
    let server = clients.sign(|_| ())?;
    let node = peers.sign(|_| ())?;
    let files = [
        ("ca.crt", clients.pem()),
        ("server.crt", server.certificate),
        ("server.key", server.key),
        ("nodes.crt", peers.pem()),
        ("node.crt", node.certificate),
        ("node.key", node.key),
    ];
    let volume = Volume::new(&files.each_ref().map(|(name, text)| (*name, text.as_str())))?;
    let path = |file| volume.path(file).display().to_string();
    let config = format!(
        "[listeners]\namqps = [\"127.0.0.1:0\"]\n[tls]\ncertificate = {:?}\nkey = {:?}\nca = {:?}\nclient_certificates = \"required\"\n",
        path("server.crt"),
        path("server.key"),
        path("ca.crt")
    );
    let keys = format!(
        "certificate = {:?}\nkey = {:?}\nca = {:?}",
        path("node.crt"),
        path("node.key"),
        path("nodes.crt")
    );
    let cluster = Cluster::start_with(3, &config, &keys)?;
    let client = clients.sign(|_| ())?;
    for follower in cluster.followers()? {
        let address = cluster.node(follower)?.tls_address;
        let address = address.context("the follower has a TLS port")?;
        let connect = |certificate| -> Result<Connection<TlsStream>> {
            let config = client_config(&clients.pem(), certificate)?;
            pki::connect(address, &config)?.log_in("guest", "guest", "/")
        };
        connect(Some(&client))?;
        ensure!(
            connect(None).is_err(),
            "a client without a certificate has logged in"
        );
    }
    Ok(())
}

#[test]
fn follower_answers_probes_and_reports_metrics() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    for node in 0..3 {
        let broker = cluster.node(node)?;
        // An idle leader still writes a mark behind its last record, which followers lack for a moment.
        wait_until(HANG, || Ok(broker.http("/readyz")?.0 == HTTP_OK))?;
        wait_until(HANG, || {
            Ok(broker.metric("warren_cluster_lag_records")? == 0.0)
        })?;
        for probe in ["/livez", "/startupz", "/readyz"] {
            let (status, reason) = broker.http(probe)?;
            ensure!(status == HTTP_OK, "node {node}: {probe}: {reason}");
        }
        let is_leader = f64::from(u8::from(node == leader));
        broker.wait_for_metric("warren_cluster_is_leader", |value| value == is_leader)?;
        broker.wait_for_metric("warren_cluster_leader_connected", |value| value == 1.0)?;
        ensure!(broker.metric("rabbitmq_disk_space_available_bytes")? > 0.0);
        ensure!(broker.metric("rabbitmq_process_resident_memory_bytes")? > 0.0);
        ensure!(broker.metric("rabbitmq_queues").is_ok() == (node == leader));
    }
    let [last, other] = cluster.followers()?[..] else {
        bail!("the cluster has two followers")
    };
    // In the other order, the two followers could elect a new leader.
    cluster.kill(other)?;
    cluster.kill(leader)?;
    let broker = cluster.node(last)?;
    let mut reason = String::new();
    wait_until(HANG, || {
        let status;
        (status, reason) = broker.http("/readyz")?;
        Ok(status != HTTP_OK)
    })?;
    ensure!(reason.contains("leader"), "{reason}");
    ensure!(broker.http("/livez")?.0 == HTTP_OK);
    let begin = Instant::now();
    Connection::raw(broker.address)?.wait_for_end()?;
    let held = begin.elapsed();
    ensure!(
        held >= LEADER_TIMEOUT,
        "the follower closed the connection after {held:?}"
    );
    Ok(())
}

/// Sends the protocol header, and returns whether the broker answers. A broker that stops or a new leader may close the
/// connection.
///
/// # Errors
/// The port is closed.
fn greet(broker: &Broker) -> Result<bool> {
    let mut stream = TcpStream::connect(broker.address).context("the port is closed")?;
    stream.set_read_timeout(Some(HANG))?;
    let answered = stream.write_all(&PROTOCOL_HEADER).is_ok();
    Ok(answered && stream.read(&mut [0; 8]).is_ok_and(|len| len > 0))
}

#[test]
fn ports_stay_open_when_a_follower_takes_over() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    drop(publish(cluster.node(leader)?, "orders", 100)?);
    cluster.wait_until_complete()?;
    let followers = cluster.followers()?;
    let killed = cluster.take(leader)?;
    let has_leader = AtomicBool::new(false);
    let next = thread::scope(|scope| {
        let clients: Vec<_> = followers
            .into_iter()
            .map(|node| {
                let broker = cluster.node(node);
                let has_leader = &has_leader;
                scope.spawn(move || -> Result<u64> {
                    let broker = broker?;
                    let mut greeted = 0;
                    while !has_leader.load(Ordering::Relaxed) {
                        greeted += u64::from(greet(broker)?);
                    }
                    // Each node now forwards new clients to the new leader.
                    ensure!(greet(broker)?, "the new leader does not answer");
                    Ok(greeted)
                })
            })
            .collect();
        killed.kill()?;
        let next = cluster.leader()?;
        has_leader.store(true, Ordering::Relaxed);
        for client in clients {
            let Ok(greeted) = client.join() else {
                bail!("a client panicked")
            };
            println!("{} connections were answered", greeted?);
        }
        Ok(next)
    })?;
    let mut connection = Connection::with_channel(cluster.node(next)?.address)?;
    let count = connection.declare_queue("orders", true, true)?.0;
    ensure!(count == 100, "{count} messages");
    Ok(())
}

#[test]
fn resigned_leader_closes_its_clients_and_follows() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let broker = cluster.node(leader)?;
    let mut client = Connection::with_channel(broker.address)?;
    broker.freeze()?;
    cluster.leader_after(leader)?;
    broker.resume()?;
    let (code, text) = client.closed_with()?;
    ensure!(code == 320, "{code} {text}");
    cluster.wait_until_follows(leader)?;
    // The follower then forwards clients to the new leader.
    cluster.wait_until_ready(leader)?;
    drop(publish(broker, "orders", 1)?);
    Ok(())
}

#[test]
fn paused_leader_delivers_no_messages_that_another_node_may_have_delivered() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let broker = cluster.node(leader)?;
    let mut client = publish(broker, "orders", 100)?;
    broker.freeze()?;
    // The request waits in the socket of the paused process.
    let request = basic::Get {
        queue: "orders",
        no_ack: true,
    };
    client.send(1, ToServer::BasicGet(request))?;
    cluster.leader_after(leader)?;
    broker.resume()?;
    let (code, text) = client.closed_with()?;
    ensure!(code == 320, "{code} {text}");
    Ok(())
}

/// Publishes a message to each node, and checks the length of the queue, which had `before` messages.
fn check_all_nodes(cluster: &Cluster, before: u32) -> Result<()> {
    cluster.wait_until_complete()?;
    for node in 0..3 {
        drop(publish(cluster.node(node)?, "orders", 1)?);
    }
    let mut client = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    let count = client.declare_queue("orders", true, true)?.0;
    ensure!(count == before + 3, "{count} messages");
    Ok(())
}

#[test]
fn follower_with_an_old_volume_copies_its_lost_records() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let follower = cluster.followers()?[0];
    drop(publish(cluster.node(leader)?, "orders", 10)?);
    cluster.wait_until_complete()?;
    cluster.kill(follower)?;
    let old = cluster.directory(follower).copy()?;
    cluster.start_node(follower)?;
    cluster.wait_until_complete()?;
    drop(publish(cluster.node(leader)?, "orders", 10)?);
    cluster.wait_until_complete()?;
    cluster.kill(follower)?;
    cluster.replace_directory(follower, old);
    cluster.start_node(follower)?;
    cluster
        .node(leader)?
        .wait_for_line(|line| line["message"].as_str().is_some_and(is_old_copy))?;
    check_all_nodes(&cluster, 20)
}

fn is_old_copy(message: &str) -> bool {
    message.contains("an outdated copy; replicating")
}

fn wait_for_words(broker: &Broker, words: &str) -> Result<()> {
    wait_until(HANG, || Ok(broker.has_logged(words)))
        .with_context(|| format!("the broker does not log {words:?}"))
}

/// The volume is from a time before the other nodes existed, so the node believes to be the only one.
#[test]
fn first_node_with_an_old_volume_does_not_lead() -> Result<()> {
    let mut cluster = Cluster::start_alone()?;
    drop(publish(cluster.node(0)?, "orders", 10)?);
    cluster.kill(0)?;
    let old = cluster.directory(0).copy()?;
    cluster.start_node(0)?;
    cluster.resize(3)?;
    drop(publish(cluster.node(cluster.leader()?)?, "orders", 10)?);
    cluster.wait_until_complete()?;
    (0..3).try_for_each(|node| cluster.kill(node))?;
    cluster.replace_directory(0, old);
    cluster.start_node(0)?;
    cluster.start_node(1)?;
    // The records of one other node could be incomplete.
    let first = cluster.node(0)?;
    wait_for_words(first, "is the only voter according to its volume")?;
    cluster.start_node(2)?;
    ensure!(cluster.leader()? != 0, "the old copy leads");
    check_all_nodes(&cluster, 20)
}

/// Publishes and deletes messages in batches of 100 kB while `is_wanted` returns true for the number of the batch.
fn fill_segments(address: SocketAddr, is_wanted: impl Fn(u64) -> bool) -> Result<()> {
    let mut connection = connect_publisher(address, "orders")?;
    for batch in (1..).take_while(|batch| is_wanted(*batch)) {
        connection.publish_all((0..100).map(|_| (to_queue("orders"), true, vec![0; 1_000])))?;
        connection.wait_for_confirms_after(100 * (batch - 1), 100 * batch)?;
        connection.purge_queue("orders")?;
    }
    Ok(())
}

#[test]
fn node_with_an_empty_volume_joins_while_clients_publish() -> Result<()> {
    let config = "[log]\nsegment_bytes = 262144\ncheckpoint_bytes = 524288\n";
    let mut cluster = Cluster::start_with(3, config, "")?;
    let address = cluster.node(cluster.leader()?)?.address;
    // The log then begins behind its first record.
    fill_segments(address, |batch| batch <= 100)?;
    // The node needs seconds to copy these messages. Meanwhile the leader deletes many segments of other messages.
    let mut connection = connect_publisher(address, "backlog")?;
    connection.publish_all((0..500).map(|_| (to_queue("backlog"), true, vec![0; 100_000])))?;
    connection.wait_for_confirms(500)?;
    let follower = cluster.followers()?[0];
    cluster.kill(follower)?;
    cluster.empty_directory(follower)?;
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let publisher = scope.spawn(|| {
            let is_wanted = || !stop.load(Ordering::Relaxed);
            while is_wanted() {
                // The leader may change if the disk responds slowly.
                if let Err(error) = fill_segments(address, |_| is_wanted()) {
                    println!("the publisher connects again: {error:#}");
                }
            }
        });
        let joined = cluster
            .start_node(follower)
            .and_then(|()| cluster.wait_until_ready(follower))
            .and_then(|()| cluster.wait_until_repaired());
        stop.store(true, Ordering::Relaxed);
        joined?;
        publisher
            .join()
            .map_err(|_| anyhow!("the publisher panicked"))
    })?;
    fill_segments(address, |batch| batch == 1)
}

/// Publishes messages in JSON, and returns the bytes that the nodes have sent to each other for them.
fn transferred(keys: &str) -> Result<u64> {
    let cluster = Cluster::start_with_network(3, "", keys)?;
    let mut connection = connect_publisher(cluster.node(cluster.leader()?)?.address, "orders")?;
    let before = cluster.network()?.transferred();
    let order = |number: u64| {
        let positions: Vec<_> = (0..10)
            .map(|position| serde_json::json!({"article": number * 31 + position, "quantity": position, "price": "12.50 EUR"}))
            .collect();
        serde_json::json!({"order": number, "customer": number * 7, "positions": positions})
            .to_string()
    };
    let messages = (0..2_000).map(|number| (to_queue("orders"), true, order(number).into_bytes()));
    connection.publish_all(messages)?;
    connection.wait_for_confirms(2_000)?;
    cluster.wait_until_complete()?;
    Ok(cluster.network()?.transferred() - before)
}

#[test]
fn compression_reduces_the_traffic_between_nodes() -> Result<()> {
    let plain = transferred("")?;
    let compressed = transferred("compression = true")?;
    println!("{plain} bytes without compression, {compressed} with it");
    ensure!(compressed < plain / 2, "{compressed} of {plain} bytes");
    Ok(())
}

#[test]
fn large_message_survives_its_leader_with_compression() -> Result<()> {
    let mut cluster = Cluster::start_with(3, "", "compression = true")?;
    let leader = cluster.leader()?;
    let body: Vec<u8> = (0..5_000_001_u32).map(|at| (at % 251) as u8).collect();
    let mut publisher = connect_publisher(cluster.node(leader)?.address, "orders")?;
    publisher.publish(to_queue("orders"), true, &body)?;
    publisher.wait_for_confirms(1)?;
    cluster.kill(leader)?;
    let mut consumer = Connection::with_channel(cluster.node(cluster.leader()?)?.address)?;
    let message = consumer.get("orders")?.context("the queue is empty")?;
    ensure!(message.body == body, "the body differs");
    Ok(())
}

#[test]
fn data_from_a_disconnected_follower_does_not_arrive_after_newer_data() -> Result<()> {
    let cluster = Cluster::start_with_network(3, "", "")?;
    let leader = cluster.node(cluster.leader()?)?;
    let follower = cluster.followers()?[0];
    let mut client = publish(cluster.node(follower)?, "orders", 1)?;
    let others = (0..3).filter(|node| *node != follower);
    let network = cluster.network()?;
    network.interrupt(others.flat_map(|other| [(other, follower), (follower, other)]));
    client.publish(to_queue("orders"), true, b"old")?;
    // The follower closes the connection when it has no leader.
    client.wait_for_end()?;
    let mut client = publish(leader, "orders", 1)?;
    network.repair();
    wait_until(HANG, || {
        let connections = leader.api("/api/connections")?;
        Ok(connections.as_array().is_some_and(|all| all.len() == 1))
    })
    .context("the leader keeps the connection of the follower's client")?;
    let count = client.declare_queue("orders", true, true)?.0;
    ensure!(count == 2, "the queue has {count} messages");
    Ok(())
}

#[test]
fn management_api_shows_memory_and_disk_of_running_followers() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let measured = |cluster: &Cluster| -> Result<usize> {
        let nodes = cluster.node(leader)?.api("/api/nodes")?;
        let nodes = nodes.as_array().context("nodes are a list")?.iter();
        let fields = ["mem_used", "mem_limit", "disk_free", "disk_free_limit"];
        let nodes = nodes.filter(|node| fields.iter().all(|name| node[name].as_u64() > Some(0)));
        Ok(nodes.count())
    };
    wait_until(HANG, || Ok(measured(&cluster)? == 3))?;
    let follower = cluster.followers()?[0];
    cluster.kill(follower)?;
    wait_until(HANG, || Ok(measured(&cluster)? == 2))
}

#[test]
fn management_api_reports_stopped_nodes() -> Result<()> {
    const CRITICAL: &str = "/api/health/checks/node-is-quorum-critical";
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    let running = |cluster: &Cluster| -> Result<usize> {
        let nodes = cluster.node(leader)?.api("/api/nodes")?;
        let nodes = nodes.as_array().context("nodes are a list")?;
        ensure!(nodes.len() == 3, "{nodes:?}");
        ensure!(
            nodes[0]["os_pid"] == cluster.node(leader)?.pid()?.to_string(),
            "the leader is not first: {nodes:?}"
        );
        for node in nodes {
            let name = node["name"].as_str().context("a node has a name")?;
            let one = cluster.node(leader)?.api(&format!("/api/nodes/{name}"))?;
            ensure!(one["name"] == name, "{one}");
        }
        Ok(nodes.iter().filter(|node| node["running"] == true).count())
    };
    ensure!(running(&cluster)? == 3);
    ensure!(cluster.node(leader)?.api(CRITICAL)?["status"] == "ok");
    let follower = cluster.followers()?[0];
    cluster.kill(follower)?;
    wait_until(HANG, || Ok(running(&cluster)? == 2))?;
    let critical = cluster.node(leader)?.api(CRITICAL)?;
    ensure!(critical["status"] == "failed", "{critical}");
    Ok(())
}

#[test]
fn rabbitmqctl_describes_the_node_of_its_host() -> Result<()> {
    let cluster = Cluster::start(3)?;
    for number in 0..3 {
        let run = |arguments: &[&str]| -> Result<String> {
            let output = Broker::command(&["rabbitmqctl"])?
                .args(arguments)
                .env("WARREN_DATA_DIR", cluster.directory(number).path())
                .output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        // A follower first needs the token of the leader, and has to send its report.
        wait_until(HANG, || Ok(run(&["status"]).is_ok()))?;
        let node = cluster.node(number)?;
        let status = run(&["status"])?;
        ensure!(
            status.contains(&format!("OS PID: {}\n", node.pid()?)),
            "{status}"
        );
        let port = node.address.port().to_string();
        for command in [
            "status",
            "cluster_status",
            "listeners",
            "check_port_connectivity",
        ] {
            let output = run(&[command])?;
            ensure!(output.contains(&port), "{command}: {output}");
        }
        run(&["check_port_listener", &port])?;
        run(&["check_if_node_is_quorum_critical"])?;
        let other = cluster.node((number + 1) % 3)?.address.port().to_string();
        ensure!(run(&["check_port_listener", &other]).is_err());
    }
    Ok(())
}

#[test]
fn drain_fails_if_a_leadership_transfer_takes_the_messages_of_its_client() -> Result<()> {
    let cluster = Cluster::start(3)?;
    let leader = cluster.node(cluster.leader()?)?;
    let mut worker = connect_publisher(leader.address, "jobs")?;
    worker.publish(to_queue("jobs"), true, b"job")?;
    worker.wait_for_confirms(1)?;
    worker.get_to_acknowledge("jobs")?.context("the job")?;
    let url = format!(
        "--url=http://{}",
        cluster.node(cluster.followers()?[0])?.management
    );
    let mut drain = Broker::command(&["drain", "127.0.0.1", &url])?.spawn()?;
    wait_until(HANG, || {
        Ok(leader.has_logged("draining a client's consumers"))
    })?;
    cluster.command(&["cluster", "transfer-leadership"])?;
    ensure!(!drain.wait()?.success());
    Ok(())
}

#[test]
fn follower_ends_with_0_after_sigterm() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let follower = cluster.followers()?[0];
    let mut client = Connection::with_channel(cluster.node(follower)?.address)?;
    let broker = cluster.take(follower)?;
    println!("the follower stopped after {:?}", broker.stop()?);
    client.wait_for_end()?;
    Ok(())
}

/// Configuration of a node that tries to join a cluster at an address where no node listens.
const JOINING: &str = concat!(
    "[cluster]\nlisten = \"127.0.0.1:0\"\nnodes = [\"127.0.0.1:1\"]\nsecret_file = \"",
    env!("CARGO_TARGET_TMPDIR"),
    "/cluster-secret\"\n"
);

#[test]
fn joining_node_is_not_ready_and_ends_with_0_after_sigterm() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, JOINING)?;
    ensure!(broker.http("/livez")?.0 == HTTP_OK);
    let (status, reason) = broker.http("/readyz")?;
    ensure!(status != HTTP_OK && reason.contains("joining"), "{reason}");
    println!("the joining node stopped after {:?}", broker.stop()?);
    Ok(())
}

#[test]
fn node_with_an_unusable_secret_file_does_not_start() -> Result<()> {
    let config = JOINING.replace(env!("CARGO_TARGET_TMPDIR"), "/proc");
    let directory = DataDirectory::new()?;
    let error = Broker::start_with_config(&directory, &config).expect_err("no file can be created");
    let expected = "cannot use /proc/cluster-secret as cluster.secret_file";
    ensure!(format!("{error:#}").contains(expected), "{error:#}");
    Ok(())
}

#[test]
fn joining_node_reports_a_port_in_use() -> Result<()> {
    let used = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = used.local_addr()?.to_string();
    let config = JOINING.replace("127.0.0.1:0", &address);
    let directory = DataDirectory::new()?;
    let error = Broker::start_with_config(&directory, &config).expect_err("the port is in use");
    let expected = format!("cannot listen on {address}");
    ensure!(format!("{error:#}").contains(&expected), "{error:#}");
    Ok(())
}

#[test]
fn removed_node_joins_again_when_the_limit_permits_it() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = cluster.leader()?;
    drop(publish(cluster.node(leader)?, "orders", 10)?);
    cluster.wait_until_complete()?;
    let removed = cluster.followers()?[0];
    cluster.kill(removed)?;
    let id = cluster.member(|member| member["answers"] == false)?;
    cluster.command(&["cluster", "limit", "2"])?;
    cluster.command(&["cluster", "remove", &id])?;
    drop(publish(cluster.node(leader)?, "orders", 10)?);
    cluster.start_node(removed)?;
    let is_refused = |line: &serde_json::Value| {
        let refusals = line["refusals"].as_str().unwrap_or_default();
        refusals.contains("already has all 2 members")
    };
    cluster.node(removed)?.wait_for_line(is_refused)?;
    cluster.command(&["cluster", "limit", "0"])?;
    cluster.wait_until_ready(removed)?;
    cluster.wait_until_complete()
}

/// Publishes a message, and connects again whenever the connection ends. Returns the time until it was confirmed.
fn publish_in_any_case(address: SocketAddr) -> Result<Duration> {
    let begin = Instant::now();
    wait_until(HANG, || {
        let publish = || {
            let mut connection = connect_publisher(address, "orders")?;
            connection.publish(to_queue("orders"), true, b"message")?;
            connection.wait_for_confirms(1)
        };
        let published: Result<u64> = publish();
        Ok(published.is_ok())
    })?;
    Ok(begin.elapsed())
}

#[test]
fn cluster_shrinks_to_one_node_and_grows_again_while_clients_publish() -> Result<()> {
    let mut cluster = Cluster::start_alone()?;
    let address = cluster.node(0)?.address;
    let stop = AtomicBool::new(false);
    let (confirmed, longest) = thread::scope(|scope| {
        let publisher = scope.spawn(|| -> Result<(u32, Duration)> {
            let mut confirmed = 0;
            let mut longest = Duration::ZERO;
            while !stop.load(Ordering::Relaxed) {
                longest = longest.max(publish_in_any_case(address)?);
                confirmed += 1;
            }
            Ok((confirmed, longest))
        });
        let resized = [3, 5, 3, 1, 3]
            .into_iter()
            .try_for_each(|size| cluster.resize(size));
        stop.store(true, Ordering::Relaxed);
        resized?;
        publisher
            .join()
            .map_err(|_| anyhow!("the publisher panicked"))?
    })?;
    println!("{confirmed} messages confirmed; the longest took {longest:?}");
    let mut connection = Connection::with_channel(address)?;
    let count = connection.declare_queue("orders", true, true)?.0;
    // A message whose confirm was lost is published again.
    ensure!(count >= confirmed, "{count} of {confirmed} messages");
    Ok(())
}
