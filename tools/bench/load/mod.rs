//! A load generator that sends many persistent, confirmed messages through one quorum queue with little CPU time.
//!
//! The producer and each consumer is a thread with its own connection. The producer sends frames that were encoded once,
//! in large writes. Consumers read only frame headers and the stamp in each body. The load is the same for every broker.
//!
//! [`run`] publishes and consumes at the same time. [`fill`] builds a backlog, and [`drain`] consumes it. They fail unless
//! every message is confirmed, and is delivered once and in order.

mod consumer;
mod endpoint;
mod frames;
mod message;
mod producer;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{ScopedJoinHandle, scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use consumer::Consumer;
pub(crate) use endpoint::Endpoint;
use hdrhistogram::Histogram;
pub(crate) use message::Stamp;
use producer::{Goal, Producer};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Name of the queue.
pub(crate) const QUEUE: &str = "bench";
/// Time without progress after which a load fails. RabbitMQ can take minutes to recover a large queue.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(5);
/// Interval at which threads check each other's counters.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Parameters of a load.
#[derive(Debug, Clone, Copy, Args, Serialize, Deserialize)]
pub(crate) struct Load {
    /// Length of a body in bytes, at least 16.
    #[arg(long, default_value_t = Self::USUAL.size)]
    pub(crate) size: usize,
    /// Limit of unconfirmed messages.
    #[arg(long, default_value_t = Self::USUAL.window)]
    pub(crate) window: u64,
    /// Number of connections that consume.
    #[arg(long, default_value_t = Self::USUAL.consumers)]
    pub(crate) consumers: u64,
    /// Prefetch count of each consumer.
    #[arg(long, default_value_t = Self::USUAL.prefetch)]
    pub(crate) prefetch: u16,
    /// Number of deliveries for each acknowledgement.
    #[arg(long, default_value_t = Self::USUAL.ack)]
    pub(crate) ack: u64,
    /// Publish this many messages per second, and measure latency. The default is as fast as possible.
    #[arg(long)]
    pub(crate) rate: Option<u64>,
    /// Seconds of warm-up.
    #[arg(long, default_value_t = Self::USUAL.warm_up)]
    pub(crate) warm_up: u64,
    /// Seconds of the measurement.
    #[arg(long, default_value_t = Self::USUAL.seconds)]
    pub(crate) seconds: u64,
}

impl Load {
    /// The load that the scenarios vary.
    pub(crate) const USUAL: Self = Self {
        size: 1024,
        window: 1000,
        consumers: 1,
        prefetch: 1000,
        ack: 100,
        rate: None,
        warm_up: 4,
        seconds: 10,
    };
}

/// Results of a load, without its warm-up.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Confirms or deliveries per second, whichever is lower.
    pub(crate) rate: f64,
    /// Time from when a message was due until its confirm. `None` without a fixed rate.
    pub(crate) confirm: Option<Latency>,
    /// Time from when a message was due until its delivery. `None` without a fixed rate.
    pub(crate) delivery: Option<Latency>,
}

/// Quantiles of durations, in milliseconds.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Latency {
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    pub(crate) p999: f64,
}

/// Results of [`drain`].
#[derive(Debug)]
pub(crate) struct Drained {
    /// Arrival of the first message.
    pub(crate) first: Instant,
    /// Messages per second from then on.
    pub(crate) rate: f64,
}

/// State that the threads of a load share.
#[derive(Debug, Default)]
struct Progress {
    confirmed: AtomicU64,
    consumed: AtomicU64,
    /// Sum of the numbers of the consumed messages.
    checksum: AtomicU64,
    first_delivery: OnceLock<Instant>,
    /// Tells the consumers to stop.
    is_over: AtomicBool,
    /// Latency counts for all messages that are due from this time on, however late they arrive.
    measured_from: Option<u64>,
}

/// Publishes and consumes for the duration of `load`, and then deletes the queue.
///
/// # Errors
/// The broker rejects a request, or a message is lost, duplicate, out of order or unconfirmed.
pub(crate) fn run(endpoint: &Endpoint, load: &Load) -> Result<Outcome> {
    ensure!(
        load.consumers > 0 && (1..=u64::from(load.prefetch)).contains(&load.ack),
        "A load needs a consumer, and --ack must be between 1 and --prefetch."
    );
    declare(endpoint)?;
    let consumers = Consumer::connect_all(endpoint, load)?;
    let producer = Producer::connect(endpoint, load)?;
    let start = now();
    let after = |seconds: u64| start + seconds * 1_000_000_000;
    let duration = load.warm_up + load.seconds;
    let goal = match load.rate {
        Some(rate) => Goal::Schedule {
            start,
            rate,
            count: rate * duration,
        },
        None => Goal::Sustain {
            until: after(duration),
        },
    };
    let progress = Progress {
        measured_from: load.rate.map(|_| after(load.warm_up)),
        ..Progress::default()
    };
    let outcome = scope(|scope| {
        let progress = &progress;
        let consumers: Vec<_> = consumers
            .into_iter()
            .map(|consumer| scope.spawn(move || consumer.run(progress)))
            .collect();
        let producer = scope.spawn(move || producer.run(goal, progress));
        sleep(Duration::from_secs(load.warm_up));
        let begin = Instant::now();
        let before = progress.counts();
        sleep(Duration::from_secs(load.seconds));
        let after = progress.counts();
        let messages = (after.0 - before.0).min(after.1 - before.1);
        let rate = messages as f64 / begin.elapsed().as_secs_f64();

        // The consumers must be stopped even if the producer has failed, or the scope would never end.
        let confirm = join(producer).context("the producer");
        let delivery = progress.finish(consumers, progress.counts().0);
        anyhow::Ok(Outcome {
            rate,
            confirm: Latency::of(&confirm?),
            delivery: Latency::of(&delivery?),
        })
    })?;
    endpoint.connect()?.0.delete_queue(QUEUE)?;
    Ok(outcome)
}

/// Publishes messages with the numbers from 1 to `count`, and leaves them in the queue. Returns confirms per second.
///
/// # Errors
/// The broker doesn't confirm them all.
pub(crate) fn fill(endpoint: &Endpoint, load: &Load, count: u64) -> Result<f64> {
    declare(endpoint)?;
    let producer = Producer::connect(endpoint, load)?;
    let begin = Instant::now();
    producer.run(Goal::Fill { count }, &Progress::default())?;
    Ok(count as f64 / begin.elapsed().as_secs_f64())
}

/// Consumes the messages of [`fill`] from a broker that may still be recovering its queue.
///
/// # Errors
/// A message is lost, duplicate or out of order.
pub(crate) fn drain(endpoint: &Endpoint, load: &Load, count: u64) -> Result<Drained> {
    let consumers = reconnect(|| Consumer::connect_all(endpoint, load))?;
    let progress = Progress::default();
    scope(|scope| {
        let consumers = consumers
            .into_iter()
            .map(|consumer| scope.spawn(|| consumer.run(&progress)));
        let consumers: Vec<_> = consumers.collect();
        progress.wait_for_deliveries(&consumers, count);
        let end = Instant::now();
        progress.finish(consumers, count)?;
        let first = *progress.first_delivery.get().context("no delivery")?;
        let rate = count as f64 / (end - first).as_secs_f64();
        Ok(Drained { first, rate })
    })
}

/// Repeats `attempt` until it succeeds, with pauses that are short enough not to distort a measurement.
///
/// # Errors
/// It still fails after [`TIMEOUT`]. Returns its last error.
pub(crate) fn reconnect<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begin = Instant::now();
    loop {
        match attempt() {
            Err(_) if begin.elapsed() < TIMEOUT => sleep(Duration::from_millis(5)),
            result => return result,
        }
    }
}

/// Returns the result of a thread, and turns its panic into an error.
pub(crate) fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    match thread.join() {
        Ok(result) => result,
        Err(_) => bail!("a thread of the load panicked"),
    }
}

/// Declares a quorum queue, because RabbitMQ's classic queues don't sync a message before they confirm it.
fn declare(endpoint: &Endpoint) -> Result<()> {
    let (mut connection, _) = endpoint.connect()?;
    connection.declare_queue_with(QUEUE, |table| _ = table.put("x-queue-type", "quorum"))
}

type ConsumerThread<'scope> = ScopedJoinHandle<'scope, Result<Histogram<u64>>>;

impl Progress {
    /// Numbers of confirmed and of consumed messages so far.
    fn counts(&self) -> (u64, u64) {
        (
            self.confirmed.load(Ordering::Relaxed),
            self.consumed.load(Ordering::Relaxed),
        )
    }

    /// Records the latency of a message that was `due` and got its confirm or delivery `at` that time.
    fn record(&self, latency: &mut Histogram<u64>, due: u64, at: u64) {
        if self.measured_from.is_some_and(|from| due >= from) {
            latency.saturating_record(at.saturating_sub(due));
        }
    }

    /// Waits until `count` messages are consumed, a consumer has failed, or deliveries have stopped.
    fn wait_for_deliveries(&self, consumers: &[ConsumerThread<'_>], count: u64) {
        let mut seen = 0;
        let mut changed = Instant::now();
        while changed.elapsed() < TIMEOUT && !consumers.iter().any(ScopedJoinHandle::is_finished) {
            let consumed = self.counts().1;
            if consumed >= count {
                return;
            }
            if consumed > seen {
                seen = consumed;
                changed = Instant::now();
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Stops the consumers once they have the messages from 1 to `count`, and returns their latencies.
    fn finish(&self, consumers: Vec<ConsumerThread<'_>>, count: u64) -> Result<Histogram<u64>> {
        self.wait_for_deliveries(&consumers, count);
        self.is_over.store(true, Ordering::Relaxed);
        let mut latency = histogram();
        for consumer in consumers {
            latency.add(join(consumer).context("a consumer")?)?;
        }
        let consumed = self.counts().1;
        ensure!(
            consumed == count,
            "consumers received {consumed} of {count} messages"
        );
        ensure!(
            self.checksum.load(Ordering::Relaxed) == count * (count + 1) / 2,
            "consumers received other messages than the producer sent"
        );
        Ok(latency)
    }
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Option<Self> {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1e6;
        (!histogram.is_empty()).then(|| Self {
            p50: at(0.5),
            p99: at(0.99),
            p999: at(0.999),
        })
    }
}

/// A histogram of nanoseconds, from a microsecond to ten minutes, with three significant digits.
fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 600_000_000_000, 3)
        .expect("the bounds are in order and the digits below 6")
}

/// Nanoseconds of the machine's monotonic clock.
fn now() -> u64 {
    let now = clock_gettime(ClockId::Monotonic);
    now.tv_sec.cast_unsigned() * 1_000_000_000 + now.tv_nsec.cast_unsigned()
}
