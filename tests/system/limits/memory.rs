//! Memory of messages, queues and connections. The tests print durations without a limit.

use std::time::Instant;

use anyhow::{Result, ensure};
use warren_amqp::basic;
use warren_testkit::fixtures::{MIB, broker, bystander, declare_all, is_served};
use warren_testkit::{Broker, Connection, DataDirectory, Settings, to_queue};

fn load_average() -> String {
    std::fs::read_to_string("/proc/loadavg")
        .unwrap_or_default()
        .split(' ')
        .next()
        .unwrap_or_default()
        .to_owned()
}

#[test]
fn million_messages_of_1_kib_use_at_most_60_mib_also_after_a_restart() -> Result<()> {
    const MESSAGES: u64 = 1_000_000;
    const BATCH: u64 = 1_000;
    const LIMIT: u64 = 60 * MIB;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut publisher = bystander(&broker)?;
    let body = |number: u64| format!("{number:<1024}").into_bytes();
    let begin = Instant::now();
    for first in (1..=MESSAGES).step_by(BATCH as usize) {
        let batch = first..first + BATCH;
        publisher.publish_all(batch.map(|number| (to_queue("bystander"), true, body(number))))?;
        let last = first + BATCH - 1;
        ensure!(publisher.wait_for_confirms_after(first - 1, last)? == last);
    }
    let filled = broker.resident_bytes()?;
    println!(
        "1 M messages of 1 KiB in {:?}; resident: {} KiB; load {}",
        begin.elapsed(),
        filled >> 10,
        load_average()
    );
    ensure!(
        filled <= LIMIT,
        "{filled} bytes are resident with a million messages"
    );
    broker.kill()?;

    let broker = Broker::start(&directory)?;
    let restarted = broker.resident_bytes()?;
    println!(
        "restart: {:?}; resident: {} KiB; load {}",
        broker.start_duration,
        restarted >> 10,
        load_average()
    );
    ensure!(
        restarted <= LIMIT,
        "{restarted} bytes are resident after a restart with a million messages"
    );
    let mut consumer = Connection::with_channel(broker.address)?;
    ensure!(u64::from(consumer.declare_queue("bystander", true, true)?.0) == MESSAGES);
    let begin = Instant::now();
    consumer.consume("bystander", false, 2_000)?;
    for number in 1..=MESSAGES {
        let message = consumer.receive_message()?;
        ensure!(
            message.body == body(number),
            "message {number} differs from the published one"
        );
        if number.is_multiple_of(1_000) {
            consumer.ack(number, true)?;
        }
    }
    let drained = broker.resident_bytes()?;
    println!(
        "drained in {:?}; resident: {} KiB; load {}",
        begin.elapsed(),
        drained >> 10,
        load_average()
    );
    ensure!(
        drained <= LIMIT,
        "{drained} bytes are resident after a million messages were consumed"
    );
    Ok(())
}

/// One read of the broker contains more than a thousand such publishes, and their copies fill its output several times.
#[test]
fn small_messages_reach_all_subscribers_of_a_topic() -> Result<()> {
    const MESSAGES: u64 = 1_500;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let names: Vec<_> = (0..500).map(|number| format!("q{number}")).collect();
    declare_all(&broker, &names)?;
    let mut publisher = Connection::with_channel(broker.address)?;
    let queues: Vec<_> = names.iter().map(String::as_str).collect();
    publisher.declare_fanout("news", &queues)?;
    publisher.confirm_select()?;
    let news = basic::Publish {
        exchange: "news",
        ..to_queue("")
    };
    publisher.publish_all((0..MESSAGES).map(|_| (news, false, Vec::new())))?;
    publisher.wait_for_confirms(MESSAGES)?;
    for queue in [queues[0], queues[499]] {
        let (messages, _) = publisher.declare_queue(queue, true, true)?;
        ensure!(u64::from(messages) == MESSAGES, "{queue} has {messages}");
    }
    Ok(())
}

#[test]
fn ten_thousand_idle_connections_use_at_most_200_mib() -> Result<()> {
    const CONNECTIONS: usize = 10_000;
    let directory = DataDirectory::new()?;
    // Allows more connections per second than the test can open.
    let broker = Broker::start_with_config(&directory, "[accept]\nper_second = 100000\n")?;
    let mut bystander = bystander(&broker)?;
    let begin = Instant::now();
    let connections: Vec<_> = (0..CONNECTIONS)
        .map(|_| Connection::with_channel(broker.address))
        .collect::<Result<_>>()?;
    let resident = broker.resident_bytes()?;
    println!(
        "{CONNECTIONS} idle connections in {:?}; resident: {} KiB; load {}",
        begin.elapsed(),
        resident >> 10,
        load_average()
    );
    ensure!(resident <= 200 * MIB, "{resident} bytes are resident");
    is_served(&mut bystander)?;
    drop(connections);
    is_served(&mut bystander)
}

#[test]
fn fifty_thousand_idle_queues_use_at_most_60_mib_also_after_a_restart() -> Result<()> {
    const QUEUES: usize = 50_000;
    const LIMIT: u64 = 60 * MIB;
    // The low limit makes the broker write checkpoints, so the restart begins with one.
    let settings = Settings {
        config: "[log]\ncheckpoint_bytes = 1048576\n",
        ..Settings::default()
    };
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with(&directory, settings)?;
    let begin = Instant::now();
    let names: Vec<_> = (0..QUEUES)
        .map(|number| format!("queue-{number}"))
        .collect();
    declare_all(&broker, &names)?;
    let resident = broker.resident_bytes()?;
    println!(
        "{QUEUES} durable queues in {:?}; resident: {} KiB; load {}",
        begin.elapsed(),
        resident >> 10,
        load_average()
    );
    ensure!(
        resident <= LIMIT,
        "{resident} bytes are resident with {QUEUES} idle queues"
    );
    ensure!(
        directory.path().join("log").join("checkpoint").exists(),
        "the broker wrote no checkpoint"
    );
    broker.kill()?;
    let broker = Broker::start_with(&directory, settings)?;
    let restarted = broker.resident_bytes()?;
    println!(
        "restart: {:?}; resident: {} KiB; load {}",
        broker.start_duration,
        restarted >> 10,
        load_average()
    );
    ensure!(
        restarted <= LIMIT,
        "{restarted} bytes are resident after a restart with {QUEUES} idle queues"
    );
    let mut connection = Connection::with_channel(broker.address)?;
    for number in [0, 1, QUEUES / 2, QUEUES - 1] {
        ensure!(connection.declare_queue(&format!("queue-{number}"), true, true)? == (0, 0));
    }
    is_served(&mut bystander(&broker)?)
}

#[test]
fn idle_broker_uses_at_most_16_mib() -> Result<()> {
    let (_directory, broker) = broker()?;
    let idle = broker.resident_bytes()?;
    println!(
        "start to open port: {:?}; resident when idle: {} KiB",
        broker.start_duration,
        idle / 1024
    );
    // About 11 MiB are pages of the binary, which is optimised for speed and not for size.
    ensure!(idle <= 16 * MIB, "{idle} bytes are resident");
    Ok(())
}

#[test]
fn idle_broker_uses_at_most_20_kib_for_each_connection() -> Result<()> {
    const CONNECTIONS: u64 = 1_000;
    let (_directory, broker) = broker()?;
    // The first connections also allocate memory that all connections share.
    let _first: Vec<_> = (0..8)
        .map(|_| Connection::with_channel(broker.address))
        .collect::<Result<_>>()?;
    let before = broker.resident_bytes()?;
    let connections: Vec<_> = (0..CONNECTIONS)
        .map(|_| Connection::with_channel(broker.address))
        .collect::<Result<_>>()?;
    let each = (broker.resident_bytes()? - before) / CONNECTIONS;
    println!("resident for each of {CONNECTIONS} idle connections: {each} bytes");
    ensure!(each <= 20 << 10, "{each} bytes");
    drop(connections);
    is_served(&mut bystander(&broker)?)
}
