//! Dead letters on a volume that has no space for all copies.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::{ToServer, basic};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, to_queue};

const VOLUME_MIB: u32 = 64;
const BODY_BYTES: usize = 16 << 10;
/// The messages take more than half of the volume, and each queue gets all of them.
const MESSAGES: u64 = 2_400;
const QUEUES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// Log line of a full volume.
const FULL: &str = "the volume is full";

/// Publishes all messages to a queue whose dead letters go to all other queues, and rejects them
/// together.
fn reject_all(broker: &Broker) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queues(QUEUES)?;
    // A message for several queues exists once. Each of these queues writes a dead letter of its own.
    let steps = QUEUES.map(|queue| format!("before-{queue}"));
    for (step, queue) in steps.iter().zip(QUEUES) {
        connection.declare_queue_with(step, |table| {
            table.put("x-message-ttl", 0);
            table.put("x-dead-letter-exchange", "");
            table.put("x-dead-letter-routing-key", queue);
        })?;
    }
    connection.declare_fanout("copies", &steps.each_ref().map(String::as_str))?;
    connection.declare_queue_with("work", |table| {
        table.put("x-dead-letter-exchange", "copies");
    })?;
    connection.confirm_select()?;
    for number in 0..MESSAGES {
        let mut body = number.to_be_bytes().to_vec();
        body.resize(BODY_BYTES, b' ');
        connection.publish(to_queue("work"), true, &body)?;
    }
    connection.wait_for_confirms(MESSAGES)?;
    connection.consume("work", false, 0)?;
    for _ in 0..MESSAGES {
        connection.receive_message()?;
    }
    let nack = basic::Nack {
        delivery_tag: MESSAGES,
        multiple: true,
        requeue: false,
    };
    connection.send(1, ToServer::BasicNack(nack))?;
    // The broker handles methods in order, so it has handled the nack when it answers this declare.
    connection.declare_queue("work", true, true).map(drop)
}

/// Number of copies in all queues.
fn copies(connection: &mut Connection) -> Result<u64> {
    QUEUES.iter().try_fold(0, |sum, queue| {
        Ok(sum + u64::from(connection.declare_queue(queue, true, true)?.0))
    })
}

/// Consumes every message of a queue at least once.
fn consume_all(broker: &Broker, queue: &str) -> Result<()> {
    let mut connection = Connection::with_channel(broker.address)?;
    connection.consume(queue, false, 50)?;
    let mut seen = BTreeSet::new();
    while (seen.len() as u64) < MESSAGES {
        let message = connection.receive_message();
        let message = message.with_context(|| format!("{} of {queue}", seen.len()))?;
        seen.insert(
            message
                .body
                .first_chunk()
                .map(|number| u64::from_be_bytes(*number))
                .context("a number")?,
        );
        connection.ack(message.delivery_tag, false)?;
    }
    Ok(())
}

#[test]
fn dead_letters_wait_for_space_on_the_volume() -> Result<()> {
    let directory = DataDirectory::on_volume(VOLUME_MIB)?;
    let mut broker = Broker::start(&directory)?;
    reject_all(&broker)?;
    let mut connection = Connection::with_channel(broker.address)?;
    // Some messages are dead-lettered. Then routing stops for lack of space. On a busy machine this loop
    // may end early, which does not affect the checks below.
    let mut last = 0;
    let mut since = Instant::now();
    let begin = Instant::now();
    while last == 0 || since.elapsed() < Duration::from_secs(3) {
        let now = copies(&mut connection)?;
        if now != last {
            last = now;
            since = Instant::now();
        }
        ensure!(begin.elapsed() < HANG, "routing does not stop: {last}");
        std::thread::sleep(Duration::from_millis(20));
    }
    println!(
        "{last} copies, {} KiB occupied",
        directory.occupied_bytes()? >> 10
    );
    ensure!(
        last < MESSAGES * QUEUES.len() as u64,
        "all have arrived, the volume is too large for this test"
    );
    ensure!(
        !broker.has_logged(FULL),
        "dead letters have filled the volume"
    );
    // Consuming frees space, so that each queue gets all messages in the end.
    let running = &broker;
    std::thread::scope(|scope| {
        let consumers = QUEUES.map(|queue| scope.spawn(move || consume_all(running, queue)));
        consumers
            .into_iter()
            .try_for_each(|consumer| match consumer.join() {
                Ok(result) => result,
                Err(_) => bail!("a consumer panicked"),
            })
    })?;
    ensure!(
        !broker.has_logged(FULL),
        "dead letters have filled the volume"
    );
    ensure!(broker.is_running()?, "the broker has ended");
    Ok(())
}
