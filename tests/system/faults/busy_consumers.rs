//! Consumers that do not read during a job, on a node with little memory.

use anyhow::{Result, ensure};
use warren_testkit::{Broker, Connection, DataDirectory, MemoryGroup, to_exchange};

use crate::memory::small_broker;
use crate::shared_state::wait_until;

const MIB: u64 = 1 << 20;
const BODY_BYTES: u32 = 7_800_000;
const MESSAGES: u32 = 2;

/// Returns a body in which no two parts are equal.
fn body(number: u32) -> Vec<u8> {
    let words = number..number + BODY_BYTES / 4;
    words.flat_map(u32::to_be_bytes).collect()
}

/// Returns consumers with automatic acknowledgement that have not read their messages. One message for each of them needs three
/// times the memory for output of a node with 256 MiB.
fn busy_consumers(broker: &Broker) -> Result<Vec<Connection>> {
    let mut publisher = Connection::with_channel(broker.address)?;
    let names: Vec<String> = (0..12).map(|number| format!("busy-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    publisher.declare_queues(names.iter().copied())?;
    publisher.declare_fanout("all", &names)?;
    let mut consumers = Vec::new();
    for queue in names {
        let mut consumer = Connection::with_small_window(broker.address)?;
        consumer.consume(queue, true, 0)?;
        consumers.push(consumer);
    }
    publisher.confirm_select()?;
    for number in 0..MESSAGES {
        publisher.publish(to_exchange("all", ""), true, &body(number))?;
    }
    publisher.wait_for_confirms(MESSAGES.into())?;
    Ok(consumers)
}

#[test]
fn unread_messages_beyond_their_memory_wait_on_disk() -> Result<()> {
    let group = MemoryGroup::new(256 * MIB)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let consumers = busy_consumers(&broker)?;
    let count = consumers.len() as f64;
    broker.wait_for_metric("rabbitmq_queue_messages_ready", |ready| ready == count)?;

    let bodies: Vec<Vec<u8>> = (0..MESSAGES).map(body).collect();
    for mut consumer in consumers {
        for body in &bodies {
            ensure!(consumer.receive_message()?.body == *body);
        }
    }
    broker.wait_for_metric("warren_paged_bytes", |bytes| bytes == 0.0)?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn unread_messages_do_not_fill_a_small_volume() -> Result<()> {
    let group = MemoryGroup::new(256 * MIB)?;
    let directory = DataDirectory::on_disk(64)?;
    let broker = small_broker(&directory, &group)?;
    let _consumers = busy_consumers(&broker)?;
    wait_until("the broker disconnects a consumer", || {
        Ok(broker.has_logged("has used up its disk budget"))
    })?;
    ensure!(broker.metric("rabbitmq_alarms_free_disk_space_watermark")? == 0.0);
    ensure!(group.kills()? == 0);
    Ok(())
}
