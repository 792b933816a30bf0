//! Simulates workers with real sidecars, sessions and a shard, while connections fail at any byte and leaders at any entry.
//!
//! If each sidecar returns in time, no job may run twice. With late sidecars, killed pods and restored backups, a job may run
//! twice with the flag. It must never be lost.

mod application;
mod broker;
mod ledger;
mod pod;
mod transactions;

use warren_amqp::TableBuilder;
use warren_queue::limits::CLAIM_TIMEOUT_MILLIS;
use warren_storage::Random;

use crate::seeds::{Coverage, run_all, seeds};
use application::{Application, Source};
use broker::Broker;
use ledger::{Ledger, Promises};
use pod::Pod;

const SEEDS: u64 = 300;
const STEPS: usize = 4_000;

/// The clock at the start, in milliseconds.
const START: u64 = 1_000_000;

/// The index of the pod that publishes. No fault kills it.
const PUBLISHER: usize = 0;

/// The index of the first pod that consumes.
const CONSUMER: usize = 1;

struct World {
    broker: Broker,
    pods: Vec<Pod>,
    ledger: Ledger,
    /// Encoded arguments of the queue.
    arguments: Vec<u8>,
    random: Random,
    now: u64,
    coverage: Coverage,
}

impl World {
    fn new(seed: u64, once: bool) -> Self {
        let mut random = Random(seed);
        let kind = random.below(6);
        let promises = Promises {
            once,
            key_order: kind == 0,
            single_active: kind == 1,
            queue_order: false,
        };
        let arguments = TableBuilder::build(|table| {
            match kind {
                0 => table.put("x-ordering-key", "header:key"),
                1 => table.put("x-single-active-consumer", true),
                2 => table.put("x-max-priority", 2),
                3 => table
                    .put("x-queue-type", "quorum")
                    .put("x-delivery-limit", -1)
                    .put("x-delayed-retry-type", "all")
                    .put("x-delayed-retry-min", 50),
                _ => table,
            };
        });
        let last = if kind > 1 {
            Source::Poll
        } else {
            Source::Consumer(2)
        };
        let mut world = Self::without_pods(seed, random, promises, arguments);
        world.add_pods(&[Source::None, Source::Consumer(1), Source::Consumer(5), last]);
        world
    }

    /// Returns a world whose only consumer has subscribed to a plain queue.
    fn with_one_consumer(seed: u64) -> Self {
        let promises = Promises {
            once: true,
            queue_order: true,
            ..Promises::default()
        };
        let mut world = Self::without_pods(seed, Random(seed), promises, Vec::new());
        let prefetch = world.random.pick(&[1, 5, 250]);
        world.add_pods(&[Source::None, Source::Consumer(prefetch)]);
        world.publish();
        world.finish();
        world
    }

    fn without_pods(seed: u64, random: Random, promises: Promises, arguments: Vec<u8>) -> Self {
        let mut world = Self {
            broker: Broker::new(seed, START, 1),
            pods: Vec::new(),
            ledger: Ledger::default(),
            arguments,
            random,
            now: START,
            coverage: Coverage::default(),
        };
        world.ledger.promises = promises;
        world
    }

    fn add_pods(&mut self, sources: &[Source]) {
        for source in sources {
            let pod = self.new_pod(self.pods.len(), *source);
            self.pods.push(pod);
        }
    }

    fn new_pod(&mut self, number: usize, source: Source) -> Pod {
        let application = Application::new(number, source, &self.arguments);
        Pod::new(application, self.random.next_u64(), self.now)
    }

    /// Lets a random part do a little of its work.
    fn step(&mut self) {
        let number = self.random.below(self.pods.len());
        let pod = &mut self.pods[number];
        let len = self.random.pick(&[7, 60, 4_096, 4_096]);
        match self.random.below(16) {
            0..4 => pod.send(len, &mut self.broker, self.now),
            4..7 => pod.receive(len, &mut self.broker, self.now),
            7..9 => self.broker.run_shards(),
            9 => self.broker.append(),
            10 => self.broker.commit(),
            11 => pod.application.settle(&mut self.ledger, &mut self.random),
            12 => pod.application.act(),
            _ => pod.exchange(self.now, &mut self.ledger),
        }
        if pod.has_ended() {
            self.replace_pod(number);
            self.coverage.add("stopped pods", 1);
        }
    }

    fn pass_time(&mut self, millis: u64) {
        self.now += millis;
        self.broker.tick(self.now);
        for pod in &mut self.pods {
            pod.tick(self.now);
        }
    }

    fn replace_pod(&mut self, number: usize) {
        let source = self.pods[number].application.source();
        self.pods[number] = self.new_pod(number, source);
    }

    fn publish(&mut self) {
        for _ in 0..self.random.pick(&[1, 1, 1, 3, 3, 30]) {
            self.ledger.published += 1;
            let priority = self.random.below(3) as u8;
            let publisher = &mut self.pods[PUBLISHER].application;
            publisher.publish(application::QUEUE, self.ledger.published, priority);
        }
    }

    /// Causes a fault that all jobs survive.
    fn survivable_fault(&mut self) {
        let number = self.random.below(self.pods.len());
        match self.random.below(5) {
            0 | 1 => self.cut_link(number),
            2 | 3 => self.fail_over(),
            // Another consumer becomes active at once, as in RabbitMQ.
            4 if !self.ledger.promises.single_active => self.pods[number].application.stop(),
            _ => self.broker.take_snapshot(),
        }
    }

    /// Causes a fault after which jobs can run twice.
    fn severe_fault(&mut self) {
        let number = 1 + self.random.below(self.pods.len() - 1);
        match self.random.below(6) {
            0 | 1 => self.fail_over(),
            2 => {
                self.cut_link(number);
                self.pods[number].application.kill(&mut self.ledger);
                self.replace_pod(number);
            }
            3 => {
                self.cut_link(number);
                self.pods[number].cut_off_until = self.now + CLAIM_TIMEOUT_MILLIS;
            }
            4 if self.random.once_in(4) => {
                self.broker.restore_backup();
                self.ledger.restored = self.ledger.published;
                self.coverage.add("restores", 1);
            }
            _ => self.pass_time(CLAIM_TIMEOUT_MILLIS / 4),
        }
    }

    fn cut_link(&mut self, number: usize) {
        let Some(link) = self.pods[number].lose_link(self.now) else {
            return;
        };
        // Otherwise the connection stays half open, until the broker misses its heartbeats.
        if self.random.once_in(2) {
            self.broker.disconnect(link);
        }
        let jobs = self.pods[number].application.job_count();
        self.coverage.add("jobs during a lost connection", jobs);
    }

    fn fail_over(&mut self) {
        // The message behind a lost acknowledgement of its key runs again.
        if self.ledger.promises.once && self.ledger.promises.key_order {
            self.broker.commit_all();
        }
        if self.random.once_in(2) {
            self.broker.take_snapshot();
        }
        self.broker.fail_over();
        for pod in &mut self.pods {
            pod.lose_link(self.now);
            let jobs = pod.application.job_count();
            self.coverage.add("jobs during a failover", jobs);
        }
        if self.random.once_in(8) {
            self.stall();
        }
    }

    /// Lets the next leader stand still for longer than it waits for claims, before any sidecar has returned.
    fn stall(&mut self) {
        let millis = CLAIM_TIMEOUT_MILLIS + 1_000;
        self.broker.stall(millis);
        self.pass_time(millis);
        self.broker.run_shards();
        self.coverage.add("stalls after a failover", 1);
    }

    /// Runs without faults until the queue has been empty for longer than any claim can wait.
    fn finish(&mut self) {
        let mut quiet_since = self.now;
        for _ in 0..100_000 {
            (0..40).for_each(|_| self.step());
            self.pass_time(100);
            let has_jobs = self.pods.iter().any(|pod| pod.application.job_count() > 0);
            if has_jobs || self.broker.messages() > 0 {
                quiet_since = self.now;
            }
            if self.now > quiet_since + CLAIM_TIMEOUT_MILLIS {
                return self.ledger.check_all_finished();
            }
        }
        panic!("{} messages stay in the queue", self.broker.messages());
    }
}

fn run(seed: u64, once: bool) -> Coverage {
    let mut world = World::new(seed, once);
    for _ in 0..STEPS {
        world.step();
        match world.random.below(300) {
            0..30 => world.pass_time(5),
            30..33 => world.publish(),
            33 | 34 => world.survivable_fault(),
            35 if !once => world.severe_fault(),
            36 => world.broker.close_connections(),
            _ => {}
        }
    }
    world.finish();
    world.coverage.add("jobs", world.ledger.published as usize);
    world.coverage.add("repeated jobs", world.ledger.repeated);
    world.coverage
}

/// Runs all seeds, and checks that each of the `events` was frequent.
fn check(name: &str, once: bool, events: &[&str]) {
    let seeds = seeds(SEEDS);
    let is_complete = seeds == (0..SEEDS);
    let counts = run_all(seeds, name, |seed| run(seed, once));
    eprintln!("{counts:?}");
    let enough = events.iter().all(|event| counts.of(event) > 100);
    assert!(enough || !is_complete, "too few events: {counts:?}");
}

#[test]
fn no_job_runs_twice_if_sidecars_return_in_time() {
    let events = [
        "jobs during a failover",
        "jobs during a lost connection",
        "stalls after a failover",
        "stopped pods",
    ];
    check("no_job_runs_twice", true, &events);
}

/// A claimant that no sidecar knows would keep jobs until its timeout, while later ones overtake them.
#[test]
fn only_consumer_gets_its_jobs_in_order_through_outages_in_quick_succession() {
    run_all(seeds(SEEDS), "only_consumer_gets", |seed| {
        let mut world = World::with_one_consumer(seed);
        for _ in 0..STEPS {
            world.step();
            match world.random.below(300) {
                0..30 => world.pass_time(5),
                30..33 => world.publish(),
                33 | 34 => world.cut_link(CONSUMER),
                35 => world.fail_over(),
                36 => world.broker.close_connections(),
                _ => {}
            }
        }
        world.finish();
        world.coverage
    });
}

#[test]
fn no_job_is_lost_if_claims_fail() {
    check("no_job_is_lost", false, &["repeated jobs", "restores"]);
}
