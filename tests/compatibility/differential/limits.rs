//! Measures a queue with an ordering key, beside a plain queue and RabbitMQ's consistent-hash exchange. Only `make limits`
//! runs it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use warren_storage::Random;
use warren_testkit::services::rabbitmq::{Chroot, Server};
use warren_testkit::{Broker, Connection, DataDirectory, request_as, to_exchange, wait_until};

const MESSAGES: u64 = 1_000_000;
const KEYS: usize = 10_000;
const CONSUMERS: usize = 50;

/// The time that a consumer needs for a message.
const WORK: Duration = Duration::from_millis(1);

/// A run ends after this time, or when only the hot key has messages.
const LONGEST_RUN: Duration = Duration::from_secs(15);

const EXCHANGE: &str = "orders";

#[derive(Debug, Clone, Copy)]
struct Load {
    /// One key has half of all messages.
    has_hot_key: bool,
    prefetch: u16,
}

#[test]
fn measure_ordering_keys() -> Result<()> {
    for (has_hot_key, prefetch) in [(false, 1), (false, 100), (true, 1), (true, 100)] {
        let load = Load {
            has_hot_key,
            prefetch,
        };
        eprintln!("{load:?}");
        measure_warren(load, true)?;
        measure_warren(load, false)?;
        measure_rabbitmq(load)?;
    }
    Ok(())
}

fn measure_warren(load: Load, is_ordered: bool) -> Result<()> {
    let directory = DataDirectory::new()?;
    let broker = Broker::start(&directory)?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.declare_queue_with(EXCHANGE, |arguments| {
        if is_ordered {
            arguments.put("x-ordering-key", "routing-key");
        }
    })?;
    connection.declare_fanout(EXCHANGE, &[EXCHANGE])?;
    let others = load.publish(broker.address)?;
    let before = broker.resident_bytes()? >> 20;
    let outcome = load.consume(broker.address, others, |_| EXCHANGE.to_owned());
    let after = broker.resident_bytes()? >> 20;
    let behind = &broker.api("/api/queues/%2F/orders")?["keys"]["blocked"];
    eprintln!(
        "  Warren, ordered {is_ordered}: {}; {before} MiB, then {after} MiB with {behind} behind keys",
        outcome?
    );
    Ok(())
}

fn measure_rabbitmq(load: Load) -> Result<()> {
    let server = Server::start_with_management(&Chroot::of_rabbitmq()?)?;
    let api = server.management.context("it has a management API")?;
    let send = |method, path: &str, body| {
        let (status, answer) = request_as("guest:guest", api, method, path, Some(&body))?;
        ensure!(status < 300, "{path}: {answer}");
        Ok(())
    };
    send(
        "PUT",
        "/api/exchanges/%2F/orders",
        json!({"type": "x-consistent-hash"}),
    )?;
    for queue in 0..CONSUMERS {
        send(
            "PUT",
            &format!("/api/queues/%2F/{queue}"),
            json!({"durable": true}),
        )?;
        send(
            "POST",
            &format!("/api/bindings/%2F/e/orders/q/{queue}"),
            json!({"routing_key": "1"}),
        )?;
    }
    let others = load.publish(server.address)?;
    let outcome = load.consume(server.address, others, |consumer| consumer.to_string())?;
    eprintln!("  RabbitMQ, a queue for each consumer: {outcome}");
    Ok(())
}

impl Load {
    /// Publishes all messages, and returns the number of those without the hot key.
    fn publish(self, broker: SocketAddr) -> Result<u64> {
        let mut connection = Connection::with_channel(broker)?;
        let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
        let mut random = Random(1);
        let mut others = 0;
        for _ in 0..MESSAGES / 10_000 {
            connection.publish_all((0..10_000).map(|_| {
                let is_hot = self.has_hot_key && random.once_in(2);
                others += u64::from(!is_hot);
                let key = if is_hot {
                    "hot"
                } else {
                    &keys[random.below(KEYS)]
                };
                (to_exchange(EXCHANGE, key), true, vec![0; 100])
            }))?;
        }
        // The broker answers after it has read all messages.
        connection.close()?;
        Ok(others)
    }

    /// Runs all consumers, and describes their rates. They end with the broker.
    fn consume(
        self,
        broker: SocketAddr,
        others: u64,
        queue_of: impl Fn(usize) -> String,
    ) -> Result<String> {
        // Acknowledged messages of the other keys and of the hot key.
        let done = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
        let begin = Instant::now();
        for consumer in 0..CONSUMERS {
            let mut connection = Connection::with_channel(broker)?;
            let done = done.clone();
            connection.consume(&queue_of(consumer), false, self.prefetch)?;
            thread::spawn(move || -> Result<()> {
                loop {
                    let message = connection.receive_message()?;
                    thread::sleep(WORK);
                    connection.ack(message.delivery_tag, false)?;
                    done[usize::from(message.routing_key == "hot")].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let count = |is_hot: usize| done[is_hot].load(Ordering::Relaxed);
        wait_until(2 * LONGEST_RUN, || {
            Ok(count(0) >= others || begin.elapsed() > LONGEST_RUN)
        })?;
        let seconds = begin.elapsed().as_secs_f64();
        let [of_others, of_hot] = [0, 1].map(|is_hot| (count(is_hot) as f64 / seconds) as u64);
        let left = others.saturating_sub(count(0));
        Ok(format!(
            "{of_others} messages/s and {of_hot} of the hot key; {left} others are left after {seconds:.1} s"
        ))
    }
}
