//! Messages per second through one shovel and in a migration, and the pause of a cutover. Only `make limits` runs these
//! measurements.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::Result;
use serde_json::json;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, wait_until};

use super::steps::{Addresses, MIGRATION, fill_queue, step};
use super::{with_each_rabbitmq, with_each_source};

const MESSAGES: u64 = 500_000;

#[test]
fn measure_one_shovel() -> Result<()> {
    let directory = DataDirectory::new()?;
    measure("Warren", Broker::start(&directory)?.address, "quorum")?;
    let rabbitmq = Server::start(&Chroot::of_rabbitmq()?, "")?;
    measure("RabbitMQ", rabbitmq.address, "classic")?;
    measure("RabbitMQ", rabbitmq.address, "quorum")
}

#[test]
fn measure_cutover() -> Result<()> {
    with_each_rabbitmq(|mut server| {
        let begin = Instant::now();
        server.kill_and_restart()?;
        eprintln!("an empty RabbitMQ restarts in {:.1?}", begin.elapsed());
        Ok(())
    })?;
    for (kind, messages) in [
        ("quorum", 1_000),
        ("classic", 1_000_000),
        ("quorum", 1_000_000),
    ] {
        eprintln!("{messages} messages in a {kind} queue, from Warren and from each RabbitMQ:");
        let directory = DataDirectory::new()?;
        measure_pause(Addresses::of(&Broker::start(&directory)?), kind, messages)?;
        with_each_source(|old| measure_pause(old, kind, messages))?;
    }
    Ok(())
}

/// Prints the time from the start of a cutover until the new broker admits clients.
fn measure_pause(old: Addresses, kind: &str, messages: u64) -> Result<()> {
    fill_queue(
        old.amqp,
        kind,
        (kind, "x-max-length", 1 << 30),
        (messages, 1024),
    )?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    old.prepare(&broker)?;
    broker.put(
        MIGRATION,
        &json!({"step": "cutover", "max_pause_seconds": 3_600}),
    )?;
    let begin = Instant::now();
    let mut memory = 0;
    wait_until(10 * HANG, || {
        memory = memory.max(broker.resident_bytes()? >> 20);
        Ok(broker.has_logged("drained"))
    })?;
    let pause = begin.elapsed();
    eprintln!(
        "  {pause:.1?}, {:.0} messages/s, at most {memory} MiB",
        messages as f64 / pause.as_secs_f64()
    );
    step(&broker, "finish")
}

/// Compares a shovel with a consumer that only acknowledges. Both take persistent messages of 1 KiB from a queue.
fn measure(name: &str, source: SocketAddr, kind: &str) -> Result<()> {
    let fill = || {
        fill_queue(
            source,
            kind,
            (kind, "x-max-length", 1 << 30),
            (MESSAGES, 1024),
        )
    };
    let per_second = |begin: Instant| (MESSAGES as f64 / begin.elapsed().as_secs_f64()) as u64;
    fill()?;
    let mut consumer = Connection::with_channel(source)?;
    let begin = Instant::now();
    consumer.consume(kind, false, 1_000)?;
    for tag in 1..=MESSAGES {
        consumer.receive_message()?;
        if tag % 100 == 0 {
            consumer.ack(tag, true)?;
        }
    }
    consumer.close()?;
    let consumed = per_second(begin);
    fill()?;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let begin = Instant::now();
    let shovel = json!({"src-uri": format!("amqp://{source}"), "src-queue": kind, "dest-uri": "amqp://", "dest-queue": "to"});
    broker.put(
        "/api/parameters/shovel/%2F/speed",
        &json!({ "value": shovel }),
    )?;
    let mut memory = 0;
    wait_until(10 * HANG, || {
        memory = memory.max(broker.resident_bytes()? >> 20);
        Ok(broker.api("/api/overview")?["queue_totals"]["messages"] == MESSAGES)
    })?;
    let moved = per_second(begin);
    eprintln!(
        "{name}, {kind}: {moved} messages/s with at most {memory} MiB; a plain consumer gets {consumed}"
    );
    Ok(())
}
