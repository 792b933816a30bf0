//! Fair queues with a very large backlog, or with very many keys.

use std::collections::BTreeSet;
use std::time::Instant;

use anyhow::{Result, ensure};
use warren_amqp::TableBuilder;
use warren_testkit::fixtures::MIB;
use warren_testkit::{
    Broker, Connection, DataDirectory, HANG, MemoryGroup, Settings, to_exchange, wait_until,
};

/// The name of the queue, and of the fanout exchange in front of it.
const JOBS: &str = "jobs";

/// Declares a queue that is fair between routing keys, and publishes a message of `size` bytes for each item of `keys`.
fn fill(
    broker: &Broker,
    keys: &[&str],
    size: usize,
    limits: impl FnOnce(&mut TableBuilder<'_>),
) -> Result<()> {
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.declare_queue_with(JOBS, |arguments| {
        arguments.put("x-fairness-key", "routing-key");
        limits(arguments);
    })?;
    publisher.declare_fanout(JOBS, &[JOBS])?;
    publisher.confirm_select()?;
    let mut confirmed = 0;
    for batch in keys.chunks(1_000) {
        let jobs = batch
            .iter()
            .map(|key| (to_exchange(JOBS, key), true, vec![7; size]));
        publisher.publish_all(jobs)?;
        confirmed = publisher.wait_for_confirms_after(confirmed, confirmed + batch.len() as u64)?;
    }
    Ok(())
}

#[test]
fn tenant_behind_a_million_messages_is_served_after_a_restart_without_reading_them() -> Result<()> {
    const MESSAGES: usize = 1_000_000;
    const SIZE: usize = 1 << 10;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut keys = vec!["a"; MESSAGES];
    keys.push("b");
    fill(&broker, &keys, SIZE, |_| ())?;
    // After a crash, any broker also replays the end of its log, which would hide what the queue itself reads.
    broker.stop()?;
    directory.drop_page_cache()?;

    let broker = Broker::start(&directory)?;
    let read_at_start = broker.disk_read_bytes()?;
    let begin = Instant::now();
    let mut busy_workers = Vec::new();
    for tenant in ["a", "b"] {
        let mut worker = Connection::with_channel(broker.address)?;
        worker.consume(JOBS, false, 1)?;
        ensure!(worker.receive_message()?.routing_key == tenant);
        busy_workers.push(worker);
    }
    let read = broker.disk_read_bytes()?;
    println!(
        "restart: {:?} and {} KiB read; both tenants served after another {:?} and {} KiB; memory: {} KiB",
        broker.start_duration,
        read_at_start >> 10,
        begin.elapsed(),
        (read - read_at_start) >> 10,
        broker.anonymous_bytes()? >> 10
    );
    ensure!(read < (MESSAGES * SIZE / 10) as u64, "{read} bytes read");
    Ok(())
}

#[test]
fn hundred_thousand_limited_keys_fit_in_512_mib() -> Result<()> {
    const KEYS: usize = 100_000;
    let group = MemoryGroup::new(512 * MIB)?;
    let settings = Settings {
        memory: Some(&group),
        ..Settings::default()
    };
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with(&directory, settings)?;
    let tenants: Vec<String> = (0..KEYS).map(|number| format!("tenant-{number}")).collect();
    let keys: Vec<&str> = tenants.iter().flat_map(|key| [key.as_str(); 3]).collect();
    fill(&broker, &keys, 100, |limits| {
        limits
            .put("x-max-unacked-per-key", 2)
            .put("x-max-delivery-rate-per-key", "1/h");
    })?;
    println!("filled: {} KiB", broker.anonymous_bytes()? >> 10);
    broker.kill()?;

    let broker = Broker::start_with(&directory, settings)?;
    let mut worker = Connection::with_channel(broker.address)?;
    worker.consume(JOBS, false, 1_000)?;
    let mut served = BTreeSet::new();
    while served.len() < KEYS {
        let job = worker.receive_message()?;
        worker.ack(job.delivery_tag, false)?;
        ensure!(served.insert(job.routing_key), "a key exceeds its rate");
    }
    println!(
        "every key served once after a restart: {} KiB",
        broker.anonymous_bytes()? >> 10
    );
    wait_until(HANG, || {
        let keys = &broker.api("/api/queues/%2F/jobs")?["keys"];
        Ok(keys["count"] == KEYS && keys["blocked"] == 2 * KEYS)
    })
}
