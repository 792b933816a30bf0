//! Messages with the same ordering key are processed in order, while consumers and brokers fail.
//!
//! Each run has a queue with its own seed, and several runs share the faults of a cluster. A message is its key and its number.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use warren_amqp::{ToServer, basic};
use warren_storage::Random;
use warren_testkit::sample::sample_size;
use warren_testkit::{Cluster, Connection, HANG, Message, to_exchange, wait_until};

const MESSAGES: u16 = 400;
const CONSUMERS: u64 = 4;
const RUNS_AT_ONCE: u64 = 10;

/// The queue for the dead letters of all runs.
const DEAD: &str = "dead";

#[test]
fn order_of_each_key_survives_failing_consumers_restarts_and_failovers() -> Result<()> {
    let mut cluster = Cluster::start(3)?;
    for round in 0..sample_size(2, 20) {
        for run in run_round(&mut cluster, round, true)? {
            let model = run.model.into_inner().expect("no panic");
            ensure!(
                model.violations.is_empty(),
                "seed {}: {:?}",
                run.seed,
                model.violations
            );
        }
    }
    let dead_letters = cluster
        .node(cluster.leader()?)?
        .api("/api/queues/%2F/dead")?;
    ensure!(
        dead_letters["messages"].as_u64() > Some(0),
        "{dead_letters}"
    );
    Ok(())
}

#[test]
fn queue_without_an_ordering_key_shows_the_disorder() -> Result<()> {
    for run in run_round(&mut Cluster::start(3)?, 0, false)? {
        let violations = run.model.lock().expect("no panic").violations.len();
        ensure!(violations > 0, "seed {}", run.seed);
    }
    Ok(())
}

/// Consumes the queues of several runs. The leader is killed after a third of the messages, and all nodes after two thirds.
fn run_round(cluster: &mut Cluster, round: u64, is_ordered: bool) -> Result<Vec<Run>> {
    let leader = cluster.node(cluster.leader()?)?.address;
    let first = warren_testkit::sample::first_seed(0) + round * RUNS_AT_ONCE;
    let seeds = first..first + RUNS_AT_ONCE;
    let runs = seeds.map(|seed| Run::publish(leader, seed, is_ordered));
    let runs = runs.collect::<Result<Vec<_>>>()?;
    let addresses = cluster.addresses();
    let ends = AtomicBool::new(false);
    thread::scope(|scope| {
        for (run, consumer) in runs
            .iter()
            .flat_map(|run| (0..CONSUMERS).map(move |it| (run, it)))
        {
            let addresses = &addresses;
            let ends = &ends;
            scope.spawn(move || run.consume_until(ends, addresses, consumer));
        }
        let disturbed = disturb(cluster, &runs);
        ends.store(true, Ordering::Relaxed);
        // Consumers that wait for a message end with their connections.
        restart_all(cluster).and(disturbed)
    })?;
    Ok(runs)
}

fn disturb(cluster: &mut Cluster, runs: &[Run]) -> Result<()> {
    let wait_for_thirds = |thirds: usize| {
        let delivered = || runs.iter().map(Run::delivered).sum::<usize>();
        wait_until(HANG, || {
            Ok(delivered() * 3 >= runs.len() * usize::from(MESSAGES) * thirds)
        })
    };
    wait_for_thirds(1)?;
    let leader = cluster.leader()?;
    cluster.kill(leader)?;
    cluster.leader_after(leader)?;
    cluster.start_node(leader)?;
    wait_for_thirds(2)?;
    restart_all(cluster)?;
    wait_for_thirds(3)
}

fn restart_all(cluster: &mut Cluster) -> Result<()> {
    (0..3).try_for_each(|node| cluster.kill(node))?;
    (0..3).try_for_each(|node| cluster.start_node(node))?;
    cluster.wait_until_repaired()
}

/// A queue and the observations of its consumers.
struct Run {
    seed: u64,
    queue: String,
    model: Mutex<Model>,
}

/// The rule: a message arrives for the first time after consumers have finished all earlier ones with its key.
#[derive(Default)]
struct Model {
    /// The numbers of each key that no consumer has acknowledged or rejected.
    unfinished: BTreeMap<u8, BTreeSet<u16>>,
    delivered: BTreeSet<u16>,
    unflagged: BTreeSet<u16>,
    violations: Vec<String>,
}

impl Model {
    fn deliver(&mut self, key: u8, number: u16, is_redelivered: bool) {
        let first = self.unfinished[&key].first().copied();
        self.delivered.insert(number);
        if !is_redelivered && !self.unflagged.insert(number) {
            self.violations
                .push(format!("{number} comes again without a flag"));
        }
        if let Some(first) = first.filter(|first| *first < number) {
            self.violations.push(format!("{number} overtakes {first}"));
        }
    }
}

impl Run {
    /// Declares a classic queue, a quorum queue, or one with a retry delay, and publishes messages with random keys.
    fn publish(broker: SocketAddr, seed: u64, is_ordered: bool) -> Result<Self> {
        let queue = format!("run-{seed}");
        let mut random = Random(seed);
        let mut connection = Connection::with_channel(broker)?;
        connection.declare_queue(DEAD, true, false)?;
        connection.declare_queue_with(&queue, |arguments| {
            arguments
                .put("x-dead-letter-exchange", "")
                .put("x-dead-letter-routing-key", DEAD);
            if is_ordered {
                arguments.put("x-ordering-key", "routing-key");
            }
            if !seed.is_multiple_of(3) {
                arguments
                    .put("x-queue-type", "quorum")
                    .put("x-delivery-limit", 1_000);
            }
            if seed % 3 == 2 {
                arguments
                    .put("x-delayed-retry-type", "all")
                    .put("x-delayed-retry-min", 5)
                    .put("x-delayed-retry-max", 20);
            }
        })?;
        connection.declare_fanout(&queue, &[&queue])?;
        connection.confirm_select()?;
        let keys = 2 + random.below(20);
        let mut model = Model::default();
        for number in 0..MESSAGES {
            let key = random.below(keys) as u8;
            model.unfinished.entry(key).or_default().insert(number);
            let body = [&[key][..], &number.to_be_bytes()].concat();
            connection.publish(to_exchange(&queue, &key.to_string()), true, &body)?;
        }
        connection.wait_for_confirms(MESSAGES.into())?;
        let model = Mutex::new(model);
        Ok(Self { seed, queue, model })
    }

    fn delivered(&self) -> usize {
        self.model.lock().expect("no panic").delivered.len()
    }

    /// Consumes through random nodes, and connects again after each error.
    fn consume_until(&self, ends: &AtomicBool, nodes: &[SocketAddr], consumer: u64) {
        let mut random = Random(self.seed * CONSUMERS + consumer);
        while !ends.load(Ordering::Relaxed) {
            let node = random.pick(nodes);
            if self.consume(node, &mut random).is_err() {
                thread::sleep(Duration::from_millis(50));
            }
        }
    }

    /// Processes messages until the consumer crashes.
    fn consume(&self, node: SocketAddr, random: &mut Random) -> Result<()> {
        let mut connection = Connection::with_channel(node)?;
        connection.consume(&self.queue, false, random.pick(&[1, 3, 100]))?;
        loop {
            let message = connection.receive_message()?;
            let (key, number) = key_and_number(&message);
            self.model
                .lock()
                .expect("no panic")
                .deliver(key, number, message.redelivered);
            // The work on the message.
            thread::sleep(Duration::from_millis(random.below(15) as u64));
            let outcome = random.below(100);
            let delivery_tag = message.delivery_tag;
            if outcome < 2 {
                return Ok(());
            } else if outcome < 12 {
                connection.requeue(delivery_tag, false)?;
                continue;
            }
            let mut model = self.model.lock().expect("no panic");
            model.unfinished.entry(key).or_default().remove(&number);
            drop(model);
            if outcome < 17 {
                let reject = basic::Reject {
                    delivery_tag,
                    requeue: false,
                };
                connection.send(1, ToServer::BasicReject(reject))?;
            } else {
                connection.ack(delivery_tag, false)?;
            }
        }
    }
}

fn key_and_number(message: &Message) -> (u8, u16) {
    let body = &message.body;
    (body[0], u16::from_be_bytes([body[1], body[2]]))
}
