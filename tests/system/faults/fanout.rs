//! Large messages for many queues, on a node with little memory.

use std::thread;

use anyhow::{Context, Result, ensure};
use warren_amqp::{Table, ToServer, basic};
use warren_testkit::{Broker, Connection, DataDirectory, MemoryGroup, to_exchange};

use crate::memory::small_broker;

const MIB: usize = 1 << 20;
const BODY_BYTES: usize = 15 * MIB;
const MESSAGES: u8 = 3;

/// Receives all messages of `queues` at the same time.
fn receive_all(broker: &Broker, queues: &[&str]) -> Result<()> {
    let address = broker.address;
    let receive = |queue: &str| {
        let mut consumer = Connection::with_channel(address)?;
        consumer.consume(queue, true, 0)?;
        for number in 1..=MESSAGES {
            let body = consumer.receive_message()?.body;
            ensure!(
                body == vec![number; BODY_BYTES],
                "message {number} of {queue} differs"
            );
        }
        Ok(())
    };
    thread::scope(|scope| {
        let consumers = queues
            .iter()
            .map(|queue| scope.spawn(move || receive(queue)));
        let consumers: Vec<_> = consumers.collect();
        consumers
            .into_iter()
            .try_for_each(|consumer| consumer.join().ok().context("a panic")?)
    })
}

#[test]
fn large_message_for_a_thousand_queues_is_in_memory_and_in_the_log_once() -> Result<()> {
    let group = MemoryGroup::new(256 * MIB as u64)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut publisher = Connection::with_channel(broker.address)?;
    let names: Vec<String> = (0..1_000).map(|number| format!("copy-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    publisher.declare_queues(names.iter().copied())?;
    publisher.declare_fanout("all", &names)?;
    publisher.confirm_select()?;
    let before = broker.metric("warren_log_written_bytes_total")?;
    for number in 1..=MESSAGES {
        publisher.publish(to_exchange("all", ""), true, &vec![number; BODY_BYTES])?;
    }
    publisher.wait_for_confirms(MESSAGES.into())?;
    let written = (broker.metric("warren_log_written_bytes_total")? - before) as usize;
    ensure!(
        written < usize::from(MESSAGES) * BODY_BYTES + MIB,
        "the log grew by {written} bytes"
    );
    receive_all(&broker, &names[..16])?;

    broker.kill()?;
    let broker = small_broker(&directory, &group)?;
    receive_all(&broker, &names[984..])?;
    ensure!(group.kills()? == 0);
    Ok(())
}

#[test]
fn clients_cannot_hold_many_copies_of_a_large_message() -> Result<()> {
    let group = MemoryGroup::new(256 * MIB as u64)?;
    let directory = DataDirectory::new()?;
    let broker = small_broker(&directory, &group)?;
    let mut publisher = Connection::with_channel(broker.address)?;
    let names: Vec<String> = (0..64).map(|number| format!("copy-{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    publisher.declare_queues(names.iter().copied())?;
    publisher.declare_fanout("all", &names)?;
    publisher.confirm_select()?;
    let body = vec![7; BODY_BYTES];
    publisher.publish(to_exchange("all", ""), true, &body)?;
    publisher.wait_for_confirms(1)?;
    let (consumed, fetched) = names.split_at(32);

    // One limit for the channel holds back the messages of all but one of its consumers.
    let mut worker = Connection::with_channel(broker.address)?;
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: 1,
        global: true,
    };
    worker.call(1, ToServer::BasicQos(qos))?;
    for queue in consumed {
        let consume = basic::Consume {
            queue,
            consumer_tag: queue,
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: true,
            arguments: Table::default(),
        };
        worker.send(1, ToServer::BasicConsume(consume))?;
    }
    let first = worker.receive_message()?;

    let address = broker.address;
    let body = &body;
    thread::scope(|scope| {
        let get = move |queue: &str| {
            let message = Connection::with_channel(address)?.get(queue)?;
            ensure!(message.is_some_and(|message| message.body == *body));
            Ok(())
        };
        let clients = fetched.iter().map(|queue| scope.spawn(move || get(queue)));
        let clients: Vec<_> = clients.collect();
        clients
            .into_iter()
            .try_for_each(|client| client.join().ok().context("a panic")?)
    })?;

    let mut tag = first.delivery_tag;
    for _ in 1..consumed.len() {
        worker.ack(tag, false)?;
        let message = worker.receive_message()?;
        ensure!(message.body == *body && !message.redelivered);
        tag = message.delivery_tag;
    }
    ensure!(group.kills()? == 0);
    Ok(())
}
