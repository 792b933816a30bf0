//! Limits of stored and published bytes in a virtual host slow down its own publishers and no others.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use warren_amqp::{ToClient, ToServer, basic};
use warren_tests::harness::{
    Broker, Connection, DataFolder, Event, HANG, request_as, to_queue, wait_until,
};

const STORED: &str = "max-stored-bytes";
const RATE: &str = "max-published-bytes-per-second";
const QUEUE: &str = "orders";

/// Starts a broker with the virtual host `team`, which has one limit.
fn broker_with(folder: &DataFolder, limit: &str, value: u64) -> Result<Broker> {
    let broker = Broker::start(folder)?;
    broker.put("/api/vhosts/team", &json!({}))?;
    let all = json!({"configure": ".*", "write": ".*", "read": ".*"});
    broker.put("/api/permissions/team/guest", &all)?;
    set_limit(&broker, limit, value)?;
    Ok(broker)
}

fn set_limit(broker: &Broker, limit: &str, value: u64) -> Result<()> {
    let path = format!("/api/vhost-limits/team/{limit}");
    broker.put(&path, &json!({ "value": value }))
}

/// Connects to a virtual host, declares the queue and requests confirms.
fn connect(broker: &Broker, vhost: &str) -> Result<Connection> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", vhost)?;
    connection.declare_queue(QUEUE, true, false)?;
    connection.confirm_select()?;
    Ok(connection)
}

/// Publishes a message of 10,000 bytes. Returns the reason if the broker blocks the connection instead of confirming.
fn publish(connection: &mut Connection) -> Result<Option<String>> {
    connection.publish(to_queue(QUEUE), true, &[0; 10_000])?;
    let Event::Method { payload, .. } = connection.receive()? else {
        bail!("expected a confirm");
    };
    match ToClient::decode(&payload)? {
        ToClient::BasicAck(_) => Ok(None),
        ToClient::ConnectionBlocked(blocked) => Ok(Some(blocked.reason.to_owned())),
        other => bail!("expected a confirm, got {other:?}"),
    }
}

/// Publishes until the connection is blocked, and returns the number of confirmed messages.
fn fill(connection: &mut Connection) -> Result<u64> {
    let begin = Instant::now();
    for confirmed in 0.. {
        if let Some(reason) = publish(connection)? {
            ensure!(reason.contains(STORED), "{reason}");
            return Ok(confirmed);
        }
        ensure!(
            begin.elapsed() < HANG,
            "{confirmed} messages were confirmed"
        );
    }
    bail!("the numbers are used up")
}

fn expect_confirm(connection: &mut Connection) -> Result<()> {
    connection.expect(1, |method| matches!(method, ToClient::BasicAck(_)))
}

#[test]
fn full_virtual_host_blocks_only_its_own_publishers() -> Result<()> {
    let folder = DataFolder::new()?;
    let broker = broker_with(&folder, STORED, 1_000_000)?;
    let mut publisher = connect(&broker, "team")?;
    let confirmed = fill(&mut publisher)?;
    ensure!(confirmed >= 99, "blocked after {confirmed} messages");
    ensure!(broker.metric("warren_vhost_blocked{vhost=\"team\"}")? > 0.0);
    ensure!(broker.metric("warren_vhost_stored_bytes{vhost=\"team\"}")? >= 1e6);
    ensure!(publish(&mut connect(&broker, "/")?)?.is_none());
    ensure!(broker.api("/api/vhosts/team")?["publishers_blocked"] == true);
    ensure!(broker.api("/api/vhosts/%2F")?["publishers_blocked"] == false);

    let message = json!({"properties": {}, "routing_key": QUEUE, "payload": "", "payload_encoding": "string"});
    let path = "/api/exchanges/team/amq.default/publish";
    let (status, answer) = request_as(
        "guest:guest",
        broker.management,
        "POST",
        path,
        Some(&message),
    )?;
    ensure!(
        status == 503 && answer.to_string().contains(STORED),
        "{answer}"
    );

    let mut consumer = connect(&broker, "team")?;
    consumer.consume(QUEUE, false, 10)?;
    for _ in 0..confirmed {
        let tag = consumer.receive_message()?.delivery_tag;
        consumer.ack(tag, false)?;
    }
    expect_confirm(&mut publisher)
}

#[test]
fn virtual_host_is_still_full_after_a_restart_until_its_limit_is_raised() -> Result<()> {
    let folder = DataFolder::new()?;
    let broker = broker_with(&folder, STORED, 100_000)?;
    fill(&mut connect(&broker, "team")?)?;
    broker.kill()?;
    let broker = Broker::start(&folder)?;
    let mut publisher = connect(&broker, "team")?;
    ensure!(fill(&mut publisher)? == 0);
    set_limit(&broker, STORED, 10 << 30)?;
    expect_confirm(&mut publisher)?;
    let limits = broker.api("/api/vhost-limits/team")?;
    ensure!(
        limits[0]["value"] == json!({ STORED: 10_u64 << 30 }),
        "{limits}"
    );

    // The limit also applies to connections that were open before.
    set_limit(&broker, STORED, 1)?;
    fill(&mut publisher)?;
    let path = format!("/api/vhost-limits/team/{STORED}");
    request_as("guest:guest", broker.management, "DELETE", &path, None)?;
    expect_confirm(&mut publisher)
}

#[test]
fn dead_letters_are_not_copied_in_a_virtual_host_with_twice_its_limit() -> Result<()> {
    let folder = DataFolder::new()?;
    let broker = broker_with(&folder, STORED, 1 << 30)?;
    let mut connection = connect(&broker, "team")?;
    (0..10).try_for_each(|_| publish(&mut connection).map(drop))?;
    for (queue, exchange) in [
        ("copied", "both"),
        ("moved", "one"),
        ("a", ""),
        ("b", ""),
        ("c", ""),
    ] {
        connection.declare_queue_with(queue, |arguments| {
            arguments.put("x-dead-letter-exchange", exchange);
        })?;
    }
    connection.declare_fanout("both", &["a", "b"])?;
    connection.declare_fanout("one", &["c"])?;
    for queue in ["copied", "moved"] {
        connection.publish(to_queue(queue), true, b"")?;
        expect_confirm(&mut connection)?;
    }
    set_limit(&broker, STORED, 40_000)?;
    wait_until(HANG, || {
        Ok(broker.metric("warren_vhost_blocked{vhost=\"team\"}")? > 0.0)
    })?;
    for queue in ["copied", "moved"] {
        let message = connection.get_to_acknowledge(queue)?.context("a message")?;
        let reject = basic::Reject {
            delivery_tag: message.delivery_tag,
            requeue: false,
        };
        connection.send(1, ToServer::BasicReject(reject))?;
    }
    let mut length = |queue| anyhow::Ok(connection.declare_queue(queue, true, true)?.0);
    wait_until(HANG, || Ok(length("c")? == 1))?;
    ensure!(length("a")? == 0);
    set_limit(&broker, STORED, 1 << 30)?;
    wait_until(HANG, || Ok(length("a")? + length("b")? == 2))
}

#[test]
fn publishers_of_a_virtual_host_share_its_rate() -> Result<()> {
    const PER_SECOND: u64 = 200_000;
    let folder = DataFolder::new()?;
    let broker = broker_with(&folder, RATE, PER_SECOND)?;
    let begin = Instant::now();
    // Four connections send 800,000 bytes, one of them in a single message.
    thread::scope(|scope| {
        let publishers = [(1, 200_000), (20, 10_000), (20, 10_000), (200, 1_000)];
        let publishers = publishers.map(|(count, size)| {
            let broker = &broker;
            scope.spawn(move || {
                let mut connection = connect(broker, "team")?;
                connection
                    .publish_all((0..count).map(|_| (to_queue(QUEUE), true, vec![0; size])))?;
                connection.wait_for_confirms(count)
            })
        });
        let mut publishers = publishers.into_iter();
        publishers.try_for_each(|publisher| publisher.join().expect("no panic").map(drop))
    })?;
    // The first second is a burst, and the last reads of all connections are not waited for.
    let elapsed = begin.elapsed();
    ensure!(elapsed > Duration::from_millis(2_500), "{elapsed:?}");
    Ok(())
}

#[test]
fn consumers_do_not_wait_for_the_rate_of_publishers() -> Result<()> {
    let folder = DataFolder::new()?;
    let broker = broker_with(&folder, STORED, 1 << 30)?;
    let mut publisher = connect(&broker, "team")?;
    publisher.publish_all((0..2_000).map(|_| (to_queue(QUEUE), true, Vec::new())))?;
    publisher.wait_for_confirms(2_000)?;
    // At this rate, the acknowledgements would take eleven hours.
    set_limit(&broker, RATE, 1)?;
    let mut consumer = connect(&broker, "team")?;
    consumer.consume(QUEUE, false, 1)?;
    let begin = Instant::now();
    for _ in 0..2_000 {
        let tag = consumer.receive_message()?.delivery_tag;
        consumer.ack(tag, false)?;
        ensure!(begin.elapsed() < HANG, "only {tag} messages have arrived");
    }
    wait_until(HANG, || {
        Ok(broker.metric("warren_vhost_stored_bytes{vhost=\"team\"}")? < 1.0)
    })
}

/// Publishes messages of 1 KiB as fast as the broker reads them, until `ends` is set.
fn flood(broker: &Broker, ends: &AtomicBool) -> Result<()> {
    let mut connection = Connection::open_as(broker.address, "guest", "guest", "team")?;
    connection.declare_queue(QUEUE, true, false)?;
    connection.set_send_timeout(Duration::from_secs(5))?;
    while !ends.load(Ordering::Relaxed) {
        match connection.publish_all((0..100).map(|_| (to_queue(QUEUE), true, vec![0; 1024]))) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            sent => sent?,
        }
    }
    Ok(())
}

/// Returns the times until the confirms of 1,000 messages, which are a millisecond apart.
fn confirm_times(connection: &mut Connection) -> Result<Vec<Duration>> {
    let measure = |_| {
        thread::sleep(Duration::from_millis(1));
        let begin = Instant::now();
        connection.publish(to_queue(QUEUE), true, &[0; 1024])?;
        expect_confirm(connection).map(|()| begin.elapsed())
    };
    (0..4_000).map(measure).collect()
}

fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    *times.select_nth_unstable(times.len() * percent / 100).1
}

#[test]
#[ignore = "a measurement; set WARREN_BROKER to an optimised binary"]
fn measure_confirms_beside_the_flood_of_a_neighbour() -> Result<()> {
    for (limit, value, rounds) in [
        (RATE, 1 << 20, 11),
        (RATE, 20 << 20, 11),
        (STORED, 100 << 20, 11),
        ("max-queues", 10, 1),
    ] {
        let folder = DataFolder::new()?;
        let broker = broker_with(&folder, limit, value)?;
        let mut neighbour = connect(&broker, "/")?;
        let (mut alone, mut beside) = (Vec::new(), Vec::new());
        // Both take turns, so that noise of the machine affects them alike.
        for _ in 0..rounds {
            alone.push(confirm_times(&mut neighbour)?);
            let ends = AtomicBool::new(false);
            thread::scope(|scope| {
                let flood = scope.spawn(|| flood(&broker, &ends));
                thread::sleep(Duration::from_secs(1));
                let times = confirm_times(&mut neighbour);
                ends.store(true, Ordering::Relaxed);
                beside.push(times?);
                flood.join().expect("no panic")
            })?;
            // The broker reads the rest of the flood.
            thread::sleep(Duration::from_secs(5));
        }
        let [alone, beside] = [alone, beside].map(|mut rounds| {
            // The median round. A stall of the machine in another one would decide the percentile of all times.
            [50, 99].map(|percent| {
                let of_rounds = rounds.iter_mut().map(|times| percentile(times, percent));
                percentile(&mut of_rounds.collect::<Vec<_>>(), 50)
            })
        });
        let stored = broker.api("/api/queues/team/orders")?["message_bytes"].as_u64();
        let stored = stored.context("the queue has a size")? >> 20;
        eprintln!(
            "{limit} {value}: p50 and p99 alone {alone:?}, beside the flood {beside:?}; {stored} MiB stored"
        );
    }
    Ok(())
}
