//! A disk that writes intact messages to wrong places of the log. No client may get them instead of its own.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use warren_queue::limits::MESSAGE_CACHE_BYTES;
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, HANG, to_queue, wait_until};

/// A small segment, so that a repair is quick. It still contains all messages.
const CONFIG: &str = "[log]\nsegment_bytes = 4194304\n";

/// The names have the same length, so all messages have the same size in the log.
const QUEUES: [&str; 2] = ["orders", "salary"];

/// Messages of each queue.
const MESSAGES: u64 = 6;

/// Bytes around a body that include the rest of its publish command.
const BEFORE_BODY: usize = 48;
const BEHIND_BODY: usize = 10;

fn body(queue: &str, number: u64) -> Vec<u8> {
    format!("{queue}-{number:06}:").repeat(20).into_bytes()
}

/// Publishes to both queues. The messages of `orders` are then only in the log.
fn publish(broker: &Broker) -> Result<Connection> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queues(QUEUES)?;
    connection.confirm_select()?;
    let mut published = 0;
    for number in 0..MESSAGES {
        for queue in QUEUES {
            connection.publish(to_queue(queue), true, &body(queue, number))?;
            published += 1;
            connection.wait_for_confirms_after(published - 1, published)?;
        }
    }
    connection.publish(to_queue("orders"), true, &vec![0; 2 * MESSAGE_CACHE_BYTES])?;
    connection.wait_for_confirms_after(published, published + 1)?;
    Ok(connection)
}

/// Returns the segment and the range of the publish command with `body`.
fn find(directory: &Path, body: &[u8]) -> Result<(PathBuf, Range<usize>)> {
    for entry in fs::read_dir(directory.join("log"))? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().starts_with("wal-") {
            continue;
        }
        let content = fs::read(entry.path())?;
        if let Some(at) = content.windows(body.len()).position(|bytes| bytes == body) {
            return Ok((
                entry.path(),
                at - BEFORE_BODY..at + body.len() + BEHIND_BODY,
            ));
        }
    }
    bail!("the log lacks the message")
}

/// Replaces order 2 by a message of the other queue, and order 4 by an older order.
fn misdirect(directory: &Path) -> Result<()> {
    for (source, target) in [(body("salary", 1), 2), (body("orders", 0), 4)] {
        let (segment, range) = find(directory, &source)?;
        let mut bytes = vec![0; range.len()];
        File::open(segment)?.read_exact_at(&mut bytes, range.start as u64)?;
        let (segment, range) = find(directory, &body("orders", target))?;
        let file = File::options().write(true).open(segment)?;
        file.write_all_at(&bytes, range.start as u64)?;
    }
    Ok(())
}

fn expect_orders(connection: &mut Connection, numbers: &[u64]) -> Result<()> {
    connection.consume("orders", true, 0)?;
    for number in numbers {
        let received = connection.receive_message()?.body;
        ensure!(
            received == body("orders", *number),
            "instead of order {number}: {:.14}",
            String::from_utf8_lossy(&received)
        );
    }
    Ok(())
}

#[test]
fn single_broker_reports_misdirected_messages_as_lost() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, CONFIG)?;
    let mut connection = publish(&broker)?;
    misdirect(directory.path())?;
    expect_orders(&mut connection, &[0, 1, 3, 5])?;
    wait_until(HANG, || {
        Ok(broker.metric("warren_log_corrupt_messages_total")? >= 2.0)
    })
}

#[test]
fn single_broker_starts_without_misdirected_messages() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, CONFIG)?;
    publish(&broker)?.close()?;
    broker.kill()?;
    misdirect(directory.path())?;
    let broker = Broker::start_with_config(&directory, CONFIG)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let (salaries, _) = connection.declare_queue("salary", true, true)?;
    ensure!(u64::from(salaries) == MESSAGES, "{salaries} salaries");
    expect_orders(&mut connection, &[0, 1, 3, 5])
}

#[test]
fn leader_replaces_misdirected_messages_with_those_of_another_node() -> Result<()> {
    let cluster = Cluster::start_with(3, CONFIG, "")?;
    let leader = cluster.leader()?;
    let mut connection = publish(cluster.node(leader)?)?;
    cluster.wait_until_complete()?;
    misdirect(cluster.directory(leader).path())?;
    expect_orders(&mut connection, &[0, 1, 2, 3, 4, 5])
}

/// Both brokers have messages of the same sizes at the same locations.
#[test]
fn segment_of_another_broker_is_not_delivered() -> Result<()> {
    let directory = DataDirectory::new()?;
    let other_directory = DataDirectory::new()?;
    let other = Broker::start_with_config(&other_directory, CONFIG)?;
    publish(&other)?;
    let broker = Broker::start_with_config(&directory, CONFIG)?;
    let mut connection = publish(&broker)?;
    let (source, _) = find(other_directory.path(), &body("orders", 0))?;
    let (target, _) = find(directory.path(), &body("orders", 0))?;
    let file = File::options().write(true).open(target)?;
    file.write_all_at(&fs::read(source)?, 0)?;
    let first = connection.get_to_acknowledge("orders")?;
    ensure!(
        first.is_none_or(|message| !message.body.starts_with(b"orders")),
        "the broker delivers a message of the other one"
    );
    Ok(())
}
