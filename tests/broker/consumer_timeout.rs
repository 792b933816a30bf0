//! The setting `consumer_timeout_ms`.

use anyhow::{Result, ensure};
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, HANG, to_queue, wait_until};

fn declare(broker: &Broker) -> Result<Connection> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("jobs", |arguments| {
        arguments.put("x-queue-type", "quorum");
    })?;
    Ok(connection)
}

/// Checks the timeout that the queue gives to a new consumer. 0 is no timeout.
fn check_timeout(broker: &Broker, millis: u64) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.consume("jobs", false, 1)?;
    let mut timeout = None;
    // The API lists a consumer after its connection has reported it.
    wait_until(HANG, || {
        timeout = broker.api("/api/consumers")?[0]["consumer_timeout"].as_u64();
        Ok(timeout.is_some())
    })?;
    ensure!(timeout == Some(millis), "{timeout:?} is not {millis}");
    Ok(())
}

#[test]
fn existing_queue_gets_the_consumer_timeout_of_each_start() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    declare(&broker)?;
    check_timeout(&broker, 1_800_000)?;
    broker.stop()?;
    for millis in [540_000_000, 0, 60_000] {
        let config = format!("consumer_timeout_ms = {millis}");
        let broker = Broker::start_with_config(&directory, &config)?;
        check_timeout(&broker, millis)?;
        broker.kill()?;
    }
    Ok(())
}

#[test]
fn message_returns_after_the_configured_consumer_timeout() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start_with_config(&directory, "consumer_timeout_ms = 100")?;
    let mut silent = declare(&broker)?;
    silent.publish(to_queue("jobs"), true, b"job")?;
    silent.consume("jobs", false, 1)?;
    silent.receive_message()?;
    let mut next = Connection::with_channel(broker.address)?;
    next.consume("jobs", true, 0)?;
    ensure!(next.receive_message()?.redelivered);
    Ok(())
}

#[test]
fn consumer_timeout_applies_after_a_failover() -> Result<()> {
    let mut cluster = Cluster::start_with(3, "consumer_timeout_ms = 540000000", "")?;
    let leader = cluster.leader()?;
    declare(cluster.node(leader)?)?;
    check_timeout(cluster.node(leader)?, 540_000_000)?;
    cluster.wait_until_repaired()?;
    cluster.kill(leader)?;
    let next = cluster.leader_after(leader)?;
    check_timeout(cluster.node(next)?, 540_000_000)
}
