//! Messages that a queue rejects, after a kill of the broker that follows the `basic.nack`.

use anyhow::{Result, ensure};
use warren_amqp::{BasicProperties, Table, TableBuilder, ToClient};
use warren_testkit::{Broker, Connection, DataDirectory, to_queue};

use crate::dead_letters::{confirmed, publish};

/// Publishes a persistent message with a deduplication key.
fn publish_keyed(connection: &mut Connection, queue: &str, key: &str) -> Result<()> {
    let headers = TableBuilder::build(|table| _ = table.put("x-deduplication-header", key));
    let headers = Some(Table::new(&headers));
    publish(
        connection,
        to_queue(queue),
        &BasicProperties {
            delivery_mode: Some(2),
            headers,
            ..Default::default()
        },
    )
}

/// Kills and restarts the broker. Returns it with the queue's number of messages.
fn kill_and_restart(
    broker: Broker,
    directory: &DataDirectory,
    queue: &str,
) -> Result<(Broker, Connection, u32)> {
    broker.kill()?;
    let broker = Broker::start(directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    let (count, _) = connection.declare_queue(queue, true, true)?;
    connection.confirm_select()?;
    Ok((broker, connection, count))
}

#[test]
fn rejected_message_is_absent_after_a_kill_and_accepted_later() -> Result<()> {
    for round in 0..4_u32 {
        let directory = DataDirectory::new()?;
        let broker = Broker::start(&directory)?;
        let mut connection = Connection::with_channel(broker.address)?;
        connection.declare_queue_with("full", |table| {
            table
                .put("x-max-length", 1)
                .put("x-overflow", "reject-publish");
            if round % 2 == 0 {
                table.put("x-message-deduplication", true);
            }
        })?;
        connection.confirm_select()?;
        publish_keyed(&mut connection, "full", "a")?;
        confirmed(&mut connection)?;
        publish_keyed(&mut connection, "full", "b")?;
        connection.expect(1, |method| matches!(method, ToClient::BasicNack(_)))?;

        let (_broker, mut connection, count) = kill_and_restart(broker, &directory, "full")?;
        ensure!(count == 1, "round {round}: {count} messages");
        ensure!(connection.get("full")?.is_some());
        publish_keyed(&mut connection, "full", "b")?;
        confirmed(&mut connection)?;
        ensure!(connection.get("full")?.is_some(), "round {round}");
    }
    Ok(())
}

#[test]
fn confirmed_duplicate_is_absent_after_a_kill() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("once", |table| {
        _ = table.put("x-message-deduplication", true)
    })?;
    connection.confirm_select()?;
    for _ in 0..2 {
        publish_keyed(&mut connection, "once", "a")?;
        confirmed(&mut connection)?;
    }
    let (_broker, mut connection, count) = kill_and_restart(broker, &directory, "once")?;
    ensure!(count == 1, "{count} messages");
    publish_keyed(&mut connection, "once", "a")?;
    confirmed(&mut connection)?;
    ensure!(connection.declare_queue("once", true, true)?.0 == 1);
    Ok(())
}
