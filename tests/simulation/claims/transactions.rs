//! A worker that publishes each result and acknowledges its job in one transaction, while leaders fail at any entry.
//!
//! The two queues are on different shards, whose entries reach the log in any order. A job may run twice, but it must never
//! disappear without a result.

use std::collections::BTreeSet;

use warren_amqp::{ToServer, basic, tx};
use warren_model::ConnectionId;
use warren_storage::Random;

use super::application::{Application, Delivery, QUEUE, Source};
use super::broker::Broker;
use super::{SEEDS, START, STEPS};
use crate::seeds::{Coverage, run_all, seeds};

const RESULTS: &str = "results";
const JOBS: u64 = 50;

/// An application that is connected directly to the broker.
struct Client {
    application: Application,
    connection: ConnectionId,
}

impl Client {
    fn connect(broker: &mut Broker) -> Self {
        let mut application = Application::new(0, Source::None, &[]);
        application.declare(RESULTS, &[]);
        let connection = broker.connect();
        Self {
            application,
            connection,
        }
    }

    fn worker(broker: &mut Broker) -> Self {
        let mut worker = Self::connect(broker);
        worker.application.send(&ToServer::TxSelect(tx::Select));
        worker.application.consume(QUEUE, 3);
        worker
    }

    /// Exchanges bytes with the broker, and returns the new deliveries.
    fn exchange(&mut self, broker: &mut Broker) -> Vec<Delivery> {
        broker.receive(
            self.connection,
            &std::mem::take(&mut self.application.output),
        );
        self.application
            .deliveries(&broker.send(self.connection, usize::MAX))
    }

    /// Like [`Self::exchange`], for long enough that the broker completes all requests.
    fn exchange_all(&mut self, broker: &mut Broker) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        for _ in 0..20 {
            deliveries.extend(self.exchange(broker));
            broker.run_shards();
            broker.commit_all();
        }
        deliveries
    }

    fn finish_job(&mut self, delivery: Delivery) {
        self.application.publish(RESULTS, delivery.job, 0);
        let ack = basic::Ack {
            delivery_tag: delivery.tag,
            multiple: false,
        };
        self.application.send(&ToServer::BasicAck(ack));
        self.application.send(&ToServer::TxCommit(tx::Commit));
    }
}

/// Returns the jobs in a queue.
fn jobs_in(queue: &str, broker: &mut Broker) -> BTreeSet<u64> {
    let mut reader = Client::connect(broker);
    reader.application.consume(queue, 0);
    reader
        .exchange_all(broker)
        .iter()
        .map(|it| it.job)
        .collect()
}

fn run(seed: u64) -> Coverage {
    let mut random = Random(seed);
    let mut broker = Broker::new(seed, START, 2);
    let mut publisher = Client::connect(&mut broker);
    (0..JOBS).for_each(|job| publisher.application.publish(QUEUE, job, 0));
    publisher.exchange_all(&mut broker);

    let mut worker = Client::worker(&mut broker);
    for _ in 0..STEPS / 4 {
        match random.below(100) {
            0 => {
                broker.fail_over();
                worker = Client::worker(&mut broker);
            }
            1..25 => broker.run_shards(),
            25..50 => broker.append(),
            50..75 => broker.commit(),
            _ => {
                for delivery in worker.exchange(&mut broker) {
                    worker.finish_job(delivery);
                }
            }
        }
    }

    broker.fail_over();
    let waiting = jobs_in(QUEUE, &mut broker);
    let results = jobs_in(RESULTS, &mut broker);
    for job in 0..JOBS {
        assert!(
            waiting.contains(&job) || results.contains(&job),
            "job {job} was acknowledged, but its result is lost"
        );
    }
    assert!(!results.is_empty(), "the worker has finished no job");
    Coverage::default()
}

#[test]
fn failover_never_keeps_an_ack_without_its_publish() {
    run_all(seeds(SEEDS), "failover_never_keeps", run);
}
