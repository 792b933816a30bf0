//! Checks every delivery of a random run against a plain list of messages and the documented rules.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::limits::RATE_CATCH_UP_MILLIS;

const KEYS: [u8; 4] = *b"abcd";
const RETRY_MILLIS: u64 = 100;
/// The clock advances in steps of this size.
const TICK_MILLIS: u64 = 10;

#[derive(Debug, Clone)]
enum Step {
    Publish {
        key: u8,
        priority: u8,
    },
    /// Settles one of the unacknowledged messages.
    Settle(prop::sample::Index, Settlement),
    Wait {
        ticks: u64,
    },
    Restart {
        from_snapshot: bool,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    use Settlement::{Ack, Reject, Requeue};
    let settlement = prop::sample::select(vec![Ack, Ack, Ack, Reject, Requeue]);
    let key = prop::sample::select(&KEYS[..]);
    let priority = prop::sample::select(vec![4, 4, 4, 5]);
    let step = prop_oneof![
        12 => (key, priority).prop_map(|(key, priority)| Step::Publish { key, priority }),
        8 => (any::<prop::sample::Index>(), settlement).prop_map(|(which, how)| Step::Settle(which, how)),
        4 => (1..20_u64).prop_map(|ticks| Step::Wait { ticks }),
        1 => any::<bool>().prop_map(|from_snapshot| Step::Restart { from_snapshot }),
    ];
    prop::collection::vec(step, 1..120)
}

fn limits() -> impl Strategy<Value = Limits> {
    let rate = prop::sample::select(vec!["4/s", "15/s", "200/s"]);
    (prop::option::of(1..4_u32), prop::option::of(rate)).prop_map(|(max_unacked, rate)| Limits {
        max_unacked,
        max_rate: rate.and_then(Rate::parse),
    })
}

fn settings() -> impl Strategy<Value = QueueSettings> {
    let key = Some(KeySource::ROUTING_KEY);
    let keys = prop::sample::select(vec![(key, None), (key, None), (None, key), (key, key)]);
    let ttl = prop::option::of(50..1_000_u64);
    (keys, limits(), limits(), ttl, any::<bool>()).prop_map(
        |((fairness_key, ordering_key), limits, key_limits, message_ttl, has_delay)| {
            QueueSettings {
                fairness_key,
                ordering_key,
                limits,
                key_limits,
                message_ttl,
                retry_delay: has_delay.then_some(RetryDelay {
                    retry_type: RetryType::All,
                    backoff: Backoff::Linear,
                    min_millis: RETRY_MILLIS,
                    max_millis: RETRY_MILLIS,
                }),
                ..quorum()
            }
        },
    )
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Ready,
    Unacked { position: u64 },
    Delayed { until_ms: u64 },
}

#[derive(Debug)]
struct Job {
    number: u32,
    key: u8,
    priority: u8,
    expires_ms: u64,
    status: Status,
}

struct Model {
    world: World,
    settings: QueueSettings,
    prefetch: u32,
    now_ms: u64,
    published: u32,
    /// The messages in the queue, oldest first.
    jobs: Vec<Job>,
    /// Key and time of each delivery since the last restart.
    deliveries: Vec<(u8, u64)>,
    /// Pairs of a key that is waiting for its turn, and a tied key that was served meanwhile.
    passed_over: BTreeSet<(u8, u8)>,
}

impl Model {
    fn new(settings: QueueSettings, prefetch: u32) -> Self {
        let mut world = World::with(settings.clone());
        world.subscribe(consumer(1), false, prefetch);
        Self {
            world,
            settings,
            prefetch,
            now_ms: NOW,
            published: 0,
            jobs: Vec::new(),
            deliveries: Vec::new(),
            passed_over: BTreeSet::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Publish { key, priority } => self.publish(key, priority),
            Step::Settle(which, settlement) => self.settle(which, settlement),
            Step::Wait { ticks } => {
                for _ in 0..ticks {
                    self.now_ms += TICK_MILLIS;
                    self.world.tick(self.now_ms);
                    self.check();
                }
            }
            Step::Restart { from_snapshot } => self.restart(from_snapshot),
        }
        self.check();
    }

    fn publish(&mut self, key: u8, priority: u8) {
        self.published += 1;
        let is_ordered = self.settings.ordering_key.is_some();
        self.jobs.push(Job {
            number: self.published,
            key,
            priority: if is_ordered { 4 } else { priority },
            expires_ms: self
                .settings
                .message_ttl
                .map_or(u64::MAX, |ttl| self.now_ms + ttl),
            status: Status::Ready,
        });
        self.restart_wait(key);
        let properties = BasicProperties {
            priority: Some(priority),
            ..BasicProperties::default()
        };
        let body = format!("{}{}", char::from(key), self.published);
        self.world.publish_properties(&properties, &body, true);
    }

    fn settle(&mut self, which: prop::sample::Index, settlement: Settlement) {
        let mut unacked = Vec::new();
        for (index, job) in self.jobs.iter().enumerate() {
            if let Status::Unacked { position } = job.status {
                unacked.push((index, position));
            }
        }
        if unacked.is_empty() {
            return;
        }
        let (index, position) = *which.get(&unacked);
        self.restart_wait(self.jobs[index].key);
        if settlement != Settlement::Requeue {
            self.jobs.remove(index);
        } else if self.settings.retry_delay.is_some() {
            let until_ms = self.now_ms + RETRY_MILLIS;
            self.jobs[index].status = Status::Delayed { until_ms };
        } else {
            self.jobs[index].status = Status::Ready;
        }
        self.world.settle_position(position, settlement);
    }

    fn restart(&mut self, from_snapshot: bool) {
        self.world.commit();
        self.world = if from_snapshot {
            self.world.restored()
        } else {
            self.world.restarted()
        };
        for job in &mut self.jobs {
            if let Status::Unacked { .. } = job.status {
                job.status = Status::Ready;
            }
        }
        self.deliveries.clear();
        self.passed_over.clear();
        self.world.tick(self.now_ms);
        self.world.subscribe(consumer(1), false, self.prefetch);
    }

    /// Records that something has happened to a key that may cost it its place among the tied ones.
    fn restart_wait(&mut self, key: u8) {
        self.passed_over.retain(|(waiting, _)| *waiting != key);
    }

    /// Applies timers to the model, checks the new deliveries, and checks that no other delivery was possible.
    fn check(&mut self) {
        let now_ms = self.now_ms;
        let mut changed = Vec::new();
        self.jobs.retain_mut(|job| {
            if matches!(job.status, Status::Delayed { until_ms } if until_ms <= now_ms) {
                job.status = Status::Ready;
                changed.push(job.key);
            }
            let has_expired = job.status == Status::Ready && job.expires_ms <= now_ms;
            changed.extend(has_expired.then_some(job.key));
            !has_expired
        });
        for key in changed {
            self.restart_wait(key);
        }
        for (_, event) in std::mem::take(&mut self.world.events) {
            if let Event::Deliver(_, delivery) = event {
                self.check_delivery(&delivery);
            }
        }
        let has_free_consumer = self.unacked(None) < self.prefetch;
        if has_free_consumer && self.must_allow(None) {
            assert_eq!(self.standings(), BTreeMap::new(), "a consumer is idle");
        }
        let ready = self.jobs.iter().filter(|job| job.status == Status::Ready);
        assert_eq!(self.world.ready(), ready.count() as u64);
    }

    fn check_delivery(&mut self, delivery: &Delivery) {
        let body = std::str::from_utf8(delivery.message.body()).expect("a text");
        let key = body.as_bytes()[0];
        let number: u32 = body[1..].parse().expect("a number");
        assert_eq!(
            self.next_of(key).map(|job| job.number),
            Some(number),
            "order within the key"
        );
        assert!(!self.is_busy(key), "{body} overtakes an unfinished message");

        let standing = self.standing(key).expect("the key has a message");
        self.restart_wait(key);
        for (other, other_standing) in self.standings() {
            assert!(
                standing <= other_standing,
                "{body} overtakes the key {other}"
            );
            if other != key && standing == other_standing {
                assert!(
                    self.passed_over.insert((other, key)),
                    "{other} lost its turn twice"
                );
            }
        }

        let job = self.jobs.iter_mut().find(|job| job.number == number);
        job.expect("it is ready").status = Status::Unacked {
            position: delivery.position,
        };
        self.deliveries.push((key, self.now_ms));
        self.assert_within_limits(None);
        self.assert_within_limits(Some(key));
    }

    /// Returns the ready message that a key has to deliver next.
    fn next_of(&self, key: u8) -> Option<&Job> {
        let ready = self
            .jobs
            .iter()
            .filter(|job| job.key == key && job.status == Status::Ready);
        ready.min_by_key(|job| (Reverse(job.priority), job.number))
    }

    fn is_busy(&self, key: u8) -> bool {
        let mut of_key = self.jobs.iter().filter(|job| job.key == key);
        self.settings.ordering_key.is_some() && of_key.any(|job| job.status != Status::Ready)
    }

    /// Returns the value by which keys compete. The smallest wins.
    fn standing(&self, key: u8) -> Option<(Reverse<u8>, u32)> {
        let next = self.next_of(key)?;
        let rank = match self.settings.fairness_key {
            Some(_) => self.unacked(Some(key)),
            None => next.number,
        };
        Some((Reverse(next.priority), rank))
    }

    /// Returns the standing of each key that is certainly allowed to deliver.
    fn standings(&self) -> BTreeMap<u8, (Reverse<u8>, u32)> {
        KEYS.into_iter()
            .filter(|key| !self.is_busy(*key) && self.must_allow(Some(*key)))
            .filter_map(|key| Some((key, self.standing(key)?)))
            .collect()
    }

    // In the functions below, `key` selects one key, or the whole queue if it is `None`.

    fn limits(&self, key: Option<u8>) -> Limits {
        match key {
            Some(_) => self.settings.key_limits,
            None => self.settings.limits,
        }
    }

    fn unacked(&self, key: Option<u8>) -> u32 {
        let jobs = self
            .jobs
            .iter()
            .filter(|job| key.is_none_or(|key| job.key == key));
        jobs.filter(|job| matches!(job.status, Status::Unacked { .. }))
            .count() as u32
    }

    /// Returns how many nanoseconds ago each delivery was, newest first.
    fn delivery_ages(&self, key: Option<u8>) -> impl Iterator<Item = u64> {
        let newest_first = self.deliveries.iter().rev();
        newest_first
            .filter(move |(of, _)| key.is_none_or(|key| *of == key))
            .map(|(_, at_ms)| (self.now_ms - at_ms) * 1_000_000)
    }

    /// Returns whether the limits leave no excuse for refusing a delivery.
    fn must_allow(&self, key: Option<u8>) -> bool {
        let limits = self.limits(key);
        let last_age = self.delivery_ages(key).next().unwrap_or(u64::MAX);
        limits.max_unacked.is_none_or(|max| self.unacked(key) < max)
            && limits
                .max_rate
                .is_none_or(|rate| last_age >= rate.interval_nanos())
    }

    fn assert_within_limits(&self, key: Option<u8>) {
        let limits = self.limits(key);
        assert!(
            limits
                .max_unacked
                .is_none_or(|max| self.unacked(key) <= max)
        );
        let Some(rate) = limits.max_rate else {
            return;
        };
        for (later_deliveries, age) in (0..).zip(self.delivery_ages(key)) {
            let allowed_time = age + RATE_CATCH_UP_MILLIS * 1_000_000;
            assert!(
                later_deliveries * rate.interval_nanos() <= allowed_time,
                "{rate} is exceeded"
            );
        }
    }
}

proptest! {
    #[test]
    fn deliveries_are_fair_in_order_and_within_the_limits(
        settings in settings(),
        prefetch in 1..6_u32,
        steps in steps(),
    ) {
        let mut model = Model::new(settings, prefetch);
        for step in &steps {
            model.step(step);
        }
    }
}
