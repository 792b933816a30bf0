//! Nodes whose wall clocks differ.
//!
//! A process begins with its wall clock plus the offset in its data directory. The tests change that offset, because all
//! processes of a machine have the same wall clock.

use std::fs;

use anyhow::{Context, Result, ensure};
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, HANG, to_queue, wait_until};

const MESSAGES: u32 = 100;
const HOUR_MS: i32 = 3_600_000;

fn shift_clock(directory: &DataDirectory, offset_ms: i32) -> Result<()> {
    Ok(fs::write(
        directory.path().join("clock-offset"),
        format!("{offset_ms} {offset_ms}"),
    )?)
}

/// Restarts both followers with a wrong clock, and returns the leader.
fn shift_followers(cluster: &mut Cluster, offset_ms: i32) -> Result<usize> {
    for node in cluster.followers()? {
        cluster.take(node)?.stop()?;
        shift_clock(cluster.directory(node), offset_ms)?;
        cluster.start_node(node)?;
        // The node has the leader's time, which differs less from the real wall clock.
        let file = cluster.directory(node).path().join("clock-offset");
        wait_until(HANG, || Ok(!file.exists()))?;
        cluster.wait_until_complete()?;
    }
    cluster.leader()
}

fn publish_with_ttl(broker: &Broker, ttl_ms: i32) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with("orders", |table| {
        table.put("x-message-ttl", ttl_ms);
    })?;
    connection.confirm_select()?;
    for _ in 0..MESSAGES {
        connection.publish(to_queue("orders"), true, b"order")?;
    }
    connection.wait_for_confirms(MESSAGES.into())?;
    Ok(())
}

fn orders(broker: &Broker) -> Result<u32> {
    let mut connection = Connection::with_channel(broker.address)?;
    let (messages, _) = connection.declare_queue("orders", true, true)?;
    Ok(messages)
}

#[test]
fn next_leader_whose_clock_is_ahead_expires_no_message() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = shift_followers(&mut cluster, 24 * HOUR_MS)?;
    publish_with_ttl(cluster.node(leader)?, HOUR_MS).with_context(|| cluster.last_lines())?;
    cluster.kill(leader)?;
    let next = cluster.node(cluster.leader_after(leader)?)?;
    let left = orders(next).with_context(|| cluster.last_lines())?;
    ensure!(left == MESSAGES, "{left} messages are left");
    Ok(())
}

#[test]
fn next_leader_whose_clock_is_behind_expires_messages() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    let leader = shift_followers(&mut cluster, -24 * HOUR_MS)?;
    publish_with_ttl(cluster.node(leader)?, 3_000).with_context(|| cluster.last_lines())?;
    cluster.kill(leader)?;
    let next = cluster.node(cluster.leader_after(leader)?)?;
    wait_until(HANG, || Ok(orders(next)? == 0)).with_context(|| cluster.last_lines())
}

#[test]
fn downtime_of_a_single_broker_counts() -> Result<()> {
    let directory = DataDirectory::new()?;
    let mut broker = Broker::start(&directory)?;
    publish_with_ttl(&broker, HOUR_MS)?;
    for (downtime_ms, expected) in [(HOUR_MS / 2, MESSAGES), (2 * HOUR_MS, 0)] {
        broker.stop()?;
        shift_clock(&directory, downtime_ms)?;
        broker = Broker::start(&directory)?;
        let left = orders(&broker)?;
        ensure!(left == expected, "{left} messages after {downtime_ms} ms");
    }
    Ok(())
}
