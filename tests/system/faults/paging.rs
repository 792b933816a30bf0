//! Backlogs of transient messages that exceed the memory limit.

use anyhow::{Result, ensure};
use warren_testkit::{Broker, Connection, DataDirectory, MemoryGroup, to_exchange, to_queue};

use crate::flood::{Flood, QUEUE, start_consumer, stop_consumer};
use crate::memory::small_broker;
use crate::shared_state::{SharedState, wait_until};

const MIB: u64 = 1 << 20;

fn body(number: u64, len: usize) -> Vec<u8> {
    number.to_be_bytes().repeat(len / 8)
}

/// Publishes `count` messages with bodies of `len` bytes to `exchange`, and waits for their confirms.
fn publish(
    broker: &Broker,
    exchange: &str,
    persistent: bool,
    count: u64,
    len: usize,
) -> Result<()> {
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.confirm_select()?;
    let window = (MIB / len as u64).max(1);
    for first in (0..count).step_by(window as usize) {
        let end = count.min(first + window);
        let message = |number| (to_exchange(exchange, ""), persistent, body(number, len));
        publisher.publish_all((first..end).map(message))?;
        publisher.wait_for_confirms_after(first, end)?;
    }
    Ok(())
}

fn expect_in_order(broker: &Broker, queue: &str, count: u64, len: usize) -> Result<()> {
    let mut consumer = Connection::with_channel(broker.address)?;
    consumer.consume(queue, true, 0)?;
    for number in 0..count {
        let message = consumer.receive_message()?;
        ensure!(
            message.body == body(number, len),
            "message {number} of {queue} differs"
        );
    }
    Ok(())
}

#[test]
fn backlog_above_the_memory_limit_is_accepted_and_delivered_in_order() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut client = Connection::with_channel(broker.address)?;
    // Persistent messages in a queue that is not durable are transient, too.
    for (queue, is_durable, len) in [("durable", true, 4 << 10), ("other", false, 4 << 20)] {
        client.declare_queue(queue, is_durable, false)?;
        client.declare_fanout(queue, &[queue])?;
        let count = 256 * MIB / len as u64;
        publish(&broker, queue, !is_durable, count, len)?;
        let state = broker.api(&format!("/api/queues/%2F/{queue}"))?;
        ensure!(
            state["messages_paged_out"].as_u64() > Some(count / 2),
            "{state}"
        );
        ensure!(state["messages_persistent"] == 0, "{state}");
        expect_in_order(&broker, queue, count, len)?;
    }
    wait_until("the pages are freed", || {
        Ok(broker.metric("warren_paged_bytes")? == 0.0)
    })?;
    ensure!(broker.metric("warren_log_written_bytes_total")? < MIB as f64);
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn backlog_of_many_queues_is_on_the_disk_once() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut client = Connection::with_channel(broker.address)?;
    let names: Vec<String> = (0..100).map(|number| format!("copy-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    client.declare_queues(names.iter().copied())?;
    client.declare_fanout("all", &names)?;
    let count = 640;
    let len = 256 << 10;
    publish(&broker, "all", false, count, len)?;
    let paged = broker.metric("warren_paged_bytes")? as u64;
    ensure!(
        (32 * MIB..170 * MIB).contains(&paged),
        "{paged} bytes are paged"
    );
    expect_in_order(&broker, names[0], count, len)?;
    expect_in_order(&broker, names[99], count, len)?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn backlog_that_fills_the_volume_blocks_its_publisher_until_it_is_consumed() -> Result<()> {
    let group = MemoryGroup::new(128 * MIB)?;
    let directory = DataDirectory::on_disk(64)?;
    let mut broker = small_broker(&directory, &group)?;
    let shared = std::sync::Arc::<SharedState>::default();
    let flood = Flood::start(&shared, &broker, false)?;
    flood.wait_until_blocked(128 * MIB)?;
    broker.wait_for_metric("rabbitmq_alarms_free_disk_space_watermark", |value| {
        value == 1.0
    })?;
    let consumer = start_consumer(&shared, &broker)?;
    flood.wait_for_all_confirms(&shared, &mut broker)?;
    flood.join()?;
    stop_consumer(&shared, &broker, consumer)?;
    wait_until("the disk alarm ends", || {
        Ok(broker.metric("rabbitmq_alarms_free_disk_space_watermark")? == 0.0)
    })?;
    let mut publisher = Connection::with_channel(broker.address)?;
    publisher.confirm_select()?;
    publisher.publish(to_queue(QUEUE), true, b"the log has space")?;
    publisher.wait_for_confirms(1)?;
    ensure!(group.kills()? == 0);
    Ok(())
}
