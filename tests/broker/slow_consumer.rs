//! Clients that do not read their deliveries.

use std::io::Read;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use warren_amqp::{ToServer, basic};
use warren_testkit::{Broker, Connection, DataDirectory, HANG, http_request, to_queue, wait_until};

use crate::MIB;
use crate::identity::secrets::basic;

/// Messages of 4 MiB. Together they exceed all buffers between the broker and a client.
const MESSAGES: u32 = 8;

/// Sends a GET request to the management API as `guest`.
fn json(broker: &Broker, path: &str) -> Result<Value> {
    let answer = http_request(
        broker.management,
        &format!("GET /api/{path}"),
        &basic("guest", "guest"),
        "",
    )?;
    Ok(serde_json::from_str(
        answer.split_once("\r\n\r\n").context("half an answer")?.1,
    )?)
}

/// Returns the name of the connection with at least a mebibyte of unsent data.
fn blocked_connection(broker: &Broker) -> Result<Option<String>> {
    let all = json(broker, "connections")?;
    let blocked_connection = |connection: &&Value| {
        connection["send_pend"]
            .as_u64()
            .is_some_and(|size| size >= MIB)
    };
    let found = all
        .as_array()
        .into_iter()
        .flatten()
        .find(blocked_connection);
    Ok(found
        .and_then(|connection| connection["name"].as_str())
        .map(str::to_owned))
}

/// Reads 32 KiB a second until the socket ends.
///
/// This client leaves most of its messages in the broker for many minutes.
fn read_slowly(mut socket: TcpStream) {
    let mut bytes = [0; 32 << 10];
    while socket.read_exact(&mut bytes).is_ok() {
        thread::sleep(Duration::from_secs(1));
    }
}

#[test]
fn closing_a_slow_consumer_requeues_its_messages() -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut other = Connection::with_channel(broker.address)?;
    other.declare_queue("backlog", true, false)?;
    other.confirm_select()?;
    for _ in 0..MESSAGES {
        other.publish(to_queue("backlog"), false, &vec![b'x'; 4 << 20])?;
    }
    other.wait_for_confirms(MESSAGES.into())?;
    let mut deaf = Connection::with_small_window(broker.address)?;
    deaf.consume("backlog", false, 0)?;
    let mut name = None;
    let (socket, _) = deaf.into_parts();
    thread::spawn(move || read_slowly(socket));
    wait_until(HANG, || {
        name = blocked_connection(&broker)?;
        Ok(name.is_some())
    })?;
    let name = name
        .context("no connection with unsent data")?
        .replace(' ', "%20")
        .replace('>', "%3E");
    let begin = Instant::now();
    let answer = http_request(
        broker.management,
        &format!("DELETE /api/connections/{name}"),
        &basic("guest", "guest"),
        "",
    )?;
    ensure!(answer.starts_with("HTTP/1.1 204"), "{answer}");
    wait_until(HANG, || {
        Ok(other.declare_queue("backlog", true, true)? == (MESSAGES, 0))
    })
    .context("its messages were not redelivered")?;
    println!("its messages were redelivered after {:?}", begin.elapsed());
    let is_gone = || {
        Ok(json(&broker, "connections")?
            .as_array()
            .is_some_and(|all| all.len() == 1))
    };
    wait_until(HANG, is_gone).context("its socket stays open")?;
    println!("its socket was open for {:?}", begin.elapsed());
    Ok(())
}

#[test]
fn busy_consumer_loses_no_message_within_its_prefetch_limit() -> Result<()> {
    let (_directory, broker) = crate::broker()?;
    for argument in ["x-message-ttl", "x-max-length", "x-max-length-bytes"] {
        let queue = argument;
        let mut publisher = Connection::with_channel(broker.address)?;
        publisher.declare_queue_with(queue, |table| {
            table.put(argument, 0);
        })?;
        let mut busy = Connection::with_channel(broker.address)?;
        busy.consume(queue, false, 250)?;
        publisher.confirm_select()?;
        let numbers = 0..MESSAGES as u8;
        for number in numbers.clone() {
            publisher.publish(to_queue(queue), false, &vec![number; 4 << 20])?;
        }
        publisher.wait_for_confirms(MESSAGES.into())?;
        for number in numbers {
            let message = busy.receive_message().context(argument)?;
            ensure!(
                message.body[0] == number,
                "{argument} dropped message {number}"
            );
        }
    }
    Ok(())
}

/// Returns a consumer of the queue `jobs` with automatic acknowledgement, which has not read its messages.
fn busy_consumer(broker: &Broker, publisher: &mut Connection) -> Result<Connection> {
    publisher.declare_queue("jobs", true, false)?;
    publisher.confirm_select()?;
    for number in 0..2 {
        publisher.publish(to_queue("jobs"), true, &vec![number; 12 << 20])?;
    }
    publisher.wait_for_confirms(2)?;
    let mut busy = Connection::with_small_window(broker.address)?;
    busy.consume("jobs", true, 0)?;
    wait_until(HANG, || Ok(blocked_connection(broker)?.is_some()))?;
    Ok(busy)
}

#[test]
fn busy_consumer_outlasts_the_send_timeout_of_other_clients() -> Result<()> {
    let (_directory, broker) = crate::broker()?;
    let mut publisher = Connection::with_channel(broker.address)?;
    let mut busy = busy_consumer(&broker, &mut publisher)?;
    let mut other = Connection::with_small_window(broker.address)?;
    let get = basic::Get {
        queue: "jobs",
        no_ack: false,
    };
    other.send(1, ToServer::BasicGet(get))?;
    wait_until(HANG, || Ok(broker.has_logged("the client is not reading")))?;
    for number in 0..2 {
        ensure!(busy.receive_message()?.body == vec![number; 12 << 20]);
    }
    Ok(())
}

#[test]
fn busy_consumer_can_publish_and_gets_later_output_in_order() -> Result<()> {
    let (_directory, broker) = crate::broker()?;
    let mut publisher = Connection::with_channel(broker.address)?;
    let mut busy = busy_consumer(&broker, &mut publisher)?;
    publisher.purge_queue("jobs")?;
    publisher.declare_queue("results", true, false)?;
    // Each large answer stops the next request until it is on disk. The last one stays in memory.
    let results = [vec![1; 3 << 20], vec![2; 2 << 20], vec![3; 10]];
    busy.set_send_timeout(HANG)?;
    for result in &results {
        busy.publish(to_queue("results"), false, result)?;
        let get = basic::Get {
            queue: "results",
            no_ack: false,
        };
        busy.send(1, ToServer::BasicGet(get))?;
    }
    wait_until(HANG, || {
        Ok(json(&broker, "queues/%2F/results")?["messages_unacknowledged"] == 3)
    })?;
    ensure!(busy.receive_message()?.body == vec![0; 12 << 20]);
    for result in results {
        ensure!(busy.receive_message()?.body == result);
    }
    Ok(())
}
