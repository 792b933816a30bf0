//! Low memory: publishers wait, other clients work, the kernel kills no process, and the broker
//! recovers without help.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use warren_amqp::{ToClient, ToServer, tx};
use warren_testkit::{
    Broker, Connection, DataDirectory, MemoryGroup, Settings, request_as, to_queue,
};

use crate::flood::{BODY_BYTES, Flood, QUEUE, start_consumer, stop_consumer};
use crate::shared_state::{SharedState, wait_until};

const MIB: u64 = 1 << 20;

/// Memory limit of the broker. The publisher sends one and a half times as much.
const LIMIT: u64 = 128 * MIB;

/// Starts a broker with a queue in this control group.
pub(crate) fn small_broker(directory: &DataDirectory, group: &MemoryGroup) -> Result<Broker> {
    let broker = Broker::start_with(
        directory,
        Settings {
            memory: Some(group),
            ..Settings::default()
        },
    )?;
    Connection::with_channel(broker.address)?.declare_queue(QUEUE, true, false)?;
    Ok(broker)
}

fn has_memory_alarm(broker: &Broker) -> Result<bool> {
    Ok(broker
        .http("/metrics")?
        .1
        .contains("\nrabbitmq_alarms_memory_used_watermark 1\n"))
}

fn count_log_lines(broker: &Broker, words: &str) -> usize {
    let begins = |line: &&serde_json::Value| {
        line["message"]
            .as_str()
            .is_some_and(|message| message.starts_with(words))
    };
    broker.log_lines().iter().filter(begins).count()
}

#[test]
fn backlog_that_cannot_go_to_disk_raises_the_memory_alarm_until_it_is_consumed() -> Result<()> {
    // The code of a debug build takes up to 60 MiB, which would leave the alarm of a smaller broker no room to clear.
    let limit = LIMIT + 48 * MIB;
    let group = MemoryGroup::new(limit)?;
    let directory = DataDirectory::new()?;
    directory.prevent_paging()?;
    let mut broker = small_broker(&directory, &group)?;
    let shared = Arc::<SharedState>::default();
    let mut bystander = Connection::with_channel(broker.address)?;
    ensure!(!has_memory_alarm(&broker)?);
    let flood = Flood::start(&shared, &broker, false)?;
    flood.wait_until_blocked(limit)?;
    ensure!(
        count_log_lines(
            &broker,
            "cannot write transient and unread messages to disk"
        ) == 1
    );
    let sent = flood.sent.load(Ordering::Relaxed);
    println!(
        "blocked after {} MiB; resident: {} MiB",
        (sent * BODY_BYTES) / MIB,
        broker.resident_bytes()? / MIB
    );
    ensure!(
        broker.resident_bytes()? < limit * 85 / 100,
        "{} bytes are resident",
        broker.resident_bytes()?
    );
    ensure!(
        has_memory_alarm(&broker)?
            && count_log_lines(&broker, "memory alarm: memory use is above the watermark") == 1
    );
    ensure!(
        broker.http("/readyz")?.0.contains("200"),
        "the broker is not ready for consumers"
    );
    // Connections that only consume are not blocked.
    bystander.declare_queue("other", true, false)?;
    ensure!(bystander.get("other")?.is_none());
    let consumer = start_consumer(&shared, &broker)?;
    println!("{}", flood.wait_for_all_confirms(&shared, &mut broker)?);
    flood.join()?;
    stop_consumer(&shared, &broker, consumer)?;
    wait_until("the alarm ends", || Ok(!has_memory_alarm(&broker)?))?;
    let begun = count_log_lines(&broker, "memory alarm: memory use is above the watermark");
    let ended = count_log_lines(&broker, "memory alarm cleared");
    ensure!(
        begun == ended && begun >= 1,
        "the alarm started {begun} times and ended {ended} times"
    );
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn broker_stops_reading_from_publishers_at_very_low_memory() -> Result<()> {
    // The first limit only has to hold the messages beside the program, whose pages need about 30 MiB in a debug build.
    let group = MemoryGroup::new(2 * LIMIT)?;
    let directory = DataDirectory::new()?;
    directory.prevent_paging()?;
    let broker = small_broker(&directory, &group)?;
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.confirm_select()?;
    let mut consumer = Connection::with_channel(broker.address)?;
    let body = vec![b'x'; MIB as usize];
    for number in 1..=40 {
        publisher.publish(to_queue(QUEUE), false, &body)?;
        publisher.wait_for_confirms_after(number - 1, number)?;
    }
    // There is no alarm yet. Then the limit drops to slightly more than the resident memory.
    ensure!(!has_memory_alarm(&broker)?);
    wait_until("the broker logs the low memory", || {
        let warnings = count_log_lines(
            &broker,
            "memory alarm: memory use is near the limit; the node has stopped reading from publishers",
        );
        // The resident memory shrinks while the allocator returns freed buffers, so the limit has to follow it.
        if warnings == 0 {
            group.limit(broker.resident_bytes()? * 100 / 88)?;
        }
        Ok(warnings == 1)
    })?;
    publisher.expect(
        0,
        |method| matches!(method, ToClient::ConnectionBlocked(blocked) if blocked.reason == "low on memory"),
    )?;
    // A new connection that publishes is blocked too. Consumers are not.
    let mut new_publisher = Connection::with_channel(broker.address)?;
    new_publisher.publish(to_queue(QUEUE), false, b"x")?;
    new_publisher.expect(0, |method| matches!(method, ToClient::ConnectionBlocked(_)))?;
    // The broker has not read all data of this client.
    let mut leaving = Connection::with_channel(broker.address)?;
    leaving.publish(to_queue(QUEUE), false, &body[..16 << 10])?;
    leaving.expect(0, |method| matches!(method, ToClient::ConnectionBlocked(_)))?;
    drop(leaving);
    wait_until("its connection ends", || {
        Ok(broker.metric("rabbitmq_connections")? == 3.0)
    })?;
    ensure!(consumer.purge_queue(QUEUE)? == 40);
    for connection in [&mut publisher, &mut new_publisher] {
        connection.expect(0, |method| {
            matches!(method, ToClient::ConnectionUnblocked(_))
        })?;
    }
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn largest_messages_fit_into_a_small_node_and_leave_no_alarm() -> Result<()> {
    let group = MemoryGroup::new(LIMIT)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let body = vec![b'x'; 16 * MIB as usize];
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.confirm_select()?;
    for number in 1..=12 {
        publisher.publish(to_queue(QUEUE), true, &body)?;
        publisher.wait_for_confirms_after(number - 1, number)?;
    }
    // These consumers leave with a part of a message in their sockets.
    for _ in 0..8 {
        Connection::with_channel(broker.address)?.consume(QUEUE, true, 0)?;
    }
    let mut consumer = Connection::with_channel(broker.address)?;
    consumer.consume(QUEUE, false, 0)?;
    consumer.receive()?;
    let purged = Connection::with_channel(broker.address)?.purge_queue(QUEUE)?;
    ensure!(purged < 12);
    wait_until("the alarm ends", || Ok(!has_memory_alarm(&broker)?))?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn small_node_returns_large_buffers_that_threads_free_at_the_same_time() -> Result<()> {
    let group = MemoryGroup::new(LIMIT)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let body = vec![b'x'; 8 * MIB as usize];
    let allowed = broker.anonymous_bytes()? + body.len() as u64;
    // Two threads free their messages at the same moment only in some rounds.
    for _ in 0..30 {
        let mut connections = Vec::new();
        for _ in 0..2 {
            let mut connection = Connection::with_channel(broker.address)?;
            connection.call(1, ToServer::TxSelect(tx::Select))?;
            connection.publish(to_queue(QUEUE), false, &body)?;
            connection.declare_queue(QUEUE, true, true)?;
            connections.push(connection);
        }
        let path = "/api/connections/username/guest";
        let (status, answer) = request_as("guest:guest", broker.management, "DELETE", path, None)?;
        ensure!(status == 204, "{status} {answer}");
        wait_until("the memory of both transactions returns", || {
            Ok(broker.anonymous_bytes()? < allowed)
        })?;
    }
    Ok(())
}
