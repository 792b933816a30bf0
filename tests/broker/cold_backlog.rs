//! Backlogs that grew among other traffic: their compaction, and reads from the disk.

use anyhow::{Result, ensure};
use warren_amqp::BasicProperties;
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_exchange, to_queue, wait_until};

use crate::dead_letters::{confirmed, publish};

const SMALL: u64 = 1 << 10;
const LARGE: usize = 32 << 10;
const COMPACTED: &str = "warren_log_compacted_bytes_total";

fn body(number: u64) -> Vec<u8> {
    number.to_be_bytes().repeat(SMALL as usize / 8)
}

/// Publishes small messages to the queue `mixed`, each followed by a large one to another queue.
fn publish_mixed(broker: &Broker, count: u64) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue("mixed", true, false)?;
    connection.declare_queue("other", true, false)?;
    connection.confirm_select()?;
    for number in 0..count {
        connection.publish(to_queue("mixed"), true, &body(number))?;
        connection.publish(to_queue("other"), true, &[7; LARGE])?;
        connection.wait_for_confirms_after(2 * number, 2 * number + 2)?;
    }
    Ok(())
}

/// Consumes the queue `mixed` from the disk, and checks the order. Returns the bytes that the disk has read.
fn drain_cold(directory: &DataDirectory, broker: &Broker, count: u64) -> Result<u64> {
    let mut connection = Connection::with_channel(broker.address)?;
    // This reads the code for deliveries from the disk.
    connection.get("other")?;
    directory.drop_page_cache()?;
    let before = broker.disk_read_bytes()?;
    connection.consume("mixed", true, 0)?;
    for number in 0..count {
        let message = connection.receive_message()?;
        ensure!(message.body == body(number), "message {number} differs");
    }
    Ok(broker.disk_read_bytes()? - before)
}

#[test]
fn disk_reads_only_the_pages_of_scattered_messages() -> Result<()> {
    // These are too few for a compaction.
    const COUNT: u64 = 200;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    publish_mixed(&broker, COUNT)?;
    broker.stop()?;
    let broker = Broker::start(&directory)?;
    let read = drain_cold(&directory, &broker, COUNT)?;
    ensure!(broker.metric(COMPACTED)? < 1.0);
    // The messages of the other queue have 32 times the size.
    ensure!(read < 12 * COUNT * SMALL, "the disk has read {read} bytes");
    Ok(())
}

#[test]
fn quiet_log_gathers_a_scattered_backlog_which_survives_a_crash() -> Result<()> {
    const COUNT: u64 = 600;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    publish_mixed(&broker, COUNT)?;
    // After a pause of the publisher, the last 4 MiB of the log and 255 messages before them may stay scattered.
    let least = ((COUNT - 128 - 255) * SMALL) as f64;
    wait_until(HANG, || Ok(broker.metric(COMPACTED)? > least))?;
    let compacted = broker.metric(COMPACTED)? as u64;
    ensure!(compacted < COUNT * SMALL * 5 / 4, "{compacted} bytes");
    broker.kill()?;

    let broker = Broker::start(&directory)?;
    let read = drain_cold(&directory, &broker, COUNT)?;
    // A scattered message costs one or two pages of 4 KiB.
    let scattered = COUNT.saturating_sub(compacted / (SMALL + 100));
    let most = 2 * COUNT * SMALL + scattered * 6 * SMALL;
    ensure!(read < most, "the disk has read {read} bytes");
    Ok(())
}

#[test]
fn compaction_copies_a_message_once_for_the_queues_of_all_shards() -> Result<()> {
    const CONFIG: &str = "[log]\nsegment_bytes = 1048576\ncheckpoint_bytes = 1048576\n";
    const COUNT: u8 = 16;
    const SHARED: usize = 100 << 10;
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, CONFIG)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let names: Vec<String> = (0..40).map(|number| format!("queue-{number}")).collect();
    let queues: Vec<&str> = names.iter().map(String::as_str).collect();
    for queue in queues.iter().chain(&["purged"]) {
        connection.declare_queue(queue, true, false)?;
    }
    connection.declare_fanout("all", &queues)?;
    connection.confirm_select()?;
    // Each segment keeps one shared message.
    for number in 0..COUNT {
        connection.publish(to_exchange("all", ""), true, &vec![number; SHARED])?;
        connection.publish(to_queue("purged"), true, &vec![0; 8 * SHARED])?;
        let confirmed = 2 * u64::from(number);
        connection.wait_for_confirms_after(confirmed, confirmed + 2)?;
        connection.purge_queue("purged")?;
    }
    wait_until(HANG, || Ok(broker.metric(COMPACTED)? > SHARED as f64))?;
    // A copy for each of the 32 shards would exceed this with the first two messages.
    let compacted = broker.metric(COMPACTED)? as usize;
    ensure!(
        compacted < 3 * usize::from(COUNT) * SHARED,
        "{compacted} bytes"
    );
    broker.kill()?;

    let broker = Broker::start_with_config(&directory, CONFIG)?;
    let mut connection = Connection::with_channel(broker.address)?;
    for queue in queues {
        connection.consume(queue, true, 0)?;
        for number in 0..COUNT {
            let body = connection.receive_message()?.body;
            ensure!(body == vec![number; SHARED], "{queue}: message {number}");
        }
    }
    Ok(())
}

#[test]
fn backlog_on_the_disk_has_a_head_message_timestamp() -> Result<()> {
    const FIRST: u64 = 1_700_000_000;
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue("old", true, false)?;
    connection.confirm_select()?;
    for seconds in FIRST..FIRST + 3 {
        let properties = BasicProperties {
            delivery_mode: Some(2),
            timestamp: Some(seconds),
            ..BasicProperties::default()
        };
        publish(&mut connection, to_queue("old"), &properties)?;
        confirmed(&mut connection)?;
    }
    broker.stop()?;
    let broker = Broker::start(&directory)?;
    directory.drop_page_cache()?;
    let check = |seconds: u64| {
        let queue = broker.api("/api/queues/%2F/old")?;
        ensure!(queue["head_message_timestamp"] == seconds, "{queue}");
        let list = broker.api("/api/queues")?;
        ensure!(list[0]["head_message_timestamp"] == seconds, "{list}");
        let (_, page) = broker.http("/metrics/per-object")?;
        let has_sample = page.lines().any(|line| {
            line.starts_with("rabbitmq_queue_head_message_timestamp{")
                && line.ends_with(&format!(" {seconds}"))
        });
        ensure!(has_sample, "{page}");
        Ok(())
    };
    check(FIRST)?;
    let mut connection = Connection::with_channel(broker.address)?;
    ensure!(connection.get("old")?.is_some());
    ensure!(connection.get_to_acknowledge("old")?.is_some());
    check(FIRST + 1)
}
