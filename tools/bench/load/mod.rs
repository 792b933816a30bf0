//! A load generator that sends many messages with little CPU time.
//!
//! Each producer and each consumer is a thread with its own connection. Producers send frames that
//! were encoded once, in large writes. Consumers read only frame headers and the stamp in each
//! body. The load is the same for every broker.
//!
//! The generator checks all messages. Consumers must receive each published message once and in the
//! producer's order. With confirms, the broker must confirm each message.

mod consumer;
mod frames;
mod message;
mod producer;
mod stage;

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use consumer::{Consumed, Consumer};
use frames::Frames;
use hdrhistogram::Histogram;
use message::Batch;
use producer::{Producer, Published};
use serde::{Deserialize, Serialize};
use stage::{Counter, Stage};
use warren_amqp::{Table, TableBuilder, ToClient, ToServer, basic, connection, exchange, queue};
use warren_testkit::connection::Connection;

/// Interval at which waiting threads check whether the load is over.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which missing messages count as lost, and a producer as blocked.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Stack size of the threads, which only copy bytes.
const STACK_LEN: usize = 128 << 10;
const EXCHANGE: &str = "bench";
const QUEUE_PREFIX: &str = "bench";

/// Parameters of a load.
#[derive(Debug, Clone, PartialEq, Args, Serialize)]
pub(crate) struct Load {
    /// Length of a body in bytes, at least 16.
    #[arg(long, default_value_t = message::SIZE_MIN)]
    pub(crate) size: usize,
    /// Publish with delivery mode 2.
    #[arg(long)]
    pub(crate) persistent: bool,
    /// `x-queue-type` of the queues. The default sets no argument.
    #[arg(long)]
    pub(crate) queue_type: Option<QueueType>,
    /// Declare non-durable queues.
    #[arg(long)]
    pub(crate) transient_queue: bool,
    /// Limit of unconfirmed messages of each producer. 0 disables confirms.
    #[arg(long, default_value_t = 0)]
    pub(crate) window: u64,
    /// Number of deliveries for each acknowledgement. 0 consumes without acknowledgements.
    #[arg(long, default_value_t = 0)]
    pub(crate) ack: u64,
    /// Prefetch count of consumers. 0 is no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) prefetch: u16,
    /// Number of connections that publish.
    #[arg(long, default_value_t = 1)]
    pub(crate) producers: u64,
    /// Number of connections that consume.
    #[arg(long, default_value_t = 1)]
    pub(crate) consumers: u64,
    /// Number of queues, which producers and consumers use in turn.
    #[arg(long, default_value_t = 1)]
    pub(crate) queues: u64,
    /// Beginning of the names of the queues.
    #[arg(long, default_value = QUEUE_PREFIX)]
    pub(crate) queue_prefix: String,
    /// Publish to a fanout exchange with bindings to all queues, instead of to one queue.
    #[arg(long)]
    pub(crate) fanout: bool,
    /// Limit of deliveries in flight, at which producers wait for consumers. 0 is no limit.
    #[arg(long, default_value_t = 0)]
    pub(crate) in_flight: u64,
    /// Messages per second of all producers together. 0 is the maximum rate.
    #[arg(long, default_value_t = 0)]
    pub(crate) rate: u64,
    /// Seconds of warm-up before the measurement.
    #[arg(long, default_value_t = 2.0)]
    pub(crate) warm_up: f64,
    /// Seconds of the measurement.
    #[arg(long, default_value_t = 8.0)]
    pub(crate) seconds: f64,
    /// Publish this number of messages without a warm-up, instead of for a time. Without producers,
    /// consume this number.
    #[arg(long, default_value_t = 0)]
    pub(crate) count: u64,
    /// Keep the queues and their messages for another load.
    #[arg(long)]
    pub(crate) keep: bool,
}

/// Type of a queue, as in RabbitMQ's queue arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum QueueType {
    /// A queue on one node.
    Classic,
    /// A replicated queue, which confirms after a sync.
    Quorum,
}

/// Results of a load.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Outcome {
    /// Seconds of the measurement.
    pub(crate) seconds: f64,
    /// Messages published during the measurement. With confirms, only confirmed messages.
    pub(crate) published: u64,
    /// Messages that consumers received during the measurement.
    pub(crate) consumed: u64,
    /// Messages published in total, with warm-up. Consumers received all of them.
    pub(crate) verified: u64,
    /// Time from sending to confirm.
    pub(crate) confirm_latency: Option<Latency>,
    /// Time from sending to delivery.
    pub(crate) delivery_latency: Option<Latency>,
}

/// Quantiles of durations, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Latency {
    /// Median.
    pub(crate) p50: f64,
    /// 95th percentile.
    pub(crate) p95: f64,
    /// 99th percentile.
    pub(crate) p99: f64,
    /// 99.9th percentile.
    pub(crate) p999: f64,
    /// Maximum.
    pub(crate) max: f64,
}

/// Beginning or end of the measurement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edge {
    /// The measurement begins.
    Begin,
    /// The measurement ends.
    End,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            size: message::SIZE_MIN,
            persistent: false,
            queue_type: None,
            transient_queue: false,
            window: 0,
            ack: 0,
            prefetch: 0,
            producers: 1,
            consumers: 1,
            queues: 1,
            queue_prefix: QUEUE_PREFIX.to_owned(),
            fanout: false,
            in_flight: 0,
            rate: 0,
            warm_up: 2.0,
            seconds: 8.0,
            count: 0,
            keep: false,
        }
    }
}

impl Outcome {
    /// Messages per second: received ones, or published ones if the load has no consumers.
    pub(crate) fn rate(&self) -> f64 {
        (if self.consumed > 0 {
            self.consumed
        } else {
            self.published
        }) as f64
            / self.seconds
    }
}

impl Latency {
    fn of(histogram: &Histogram<u64>) -> Option<Self> {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
        (!histogram.is_empty()).then(|| Self {
            p50: at(0.5),
            p95: at(0.95),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max() as f64 / 1e3,
        })
    }
}

/// Runs `load` on the broker at `address`. Calls `probe` at the beginning and the end of the
/// measurement.
///
/// # Errors
/// The broker rejects a request, or a message is lost, duplicate, out of order or unconfirmed.
pub(crate) fn run(
    address: SocketAddr,
    load: &Load,
    mut probe: impl FnMut(Edge) -> Result<()>,
) -> Result<Outcome> {
    load.check()?;
    let mut control = Connection::with_channel(address)?;
    load.declare(&mut control)?;
    let mut threads = LoadThreads::start(address, load)?;
    let (began, before) = match load.count {
        0 => {
            std::thread::sleep(Duration::from_secs_f64(load.warm_up));
            threads.stage.measure();
            (Instant::now(), threads.totals())
        }
        _ => (threads.started, (0, 0)),
    };
    probe(Edge::Begin)?;
    if load.count == 0 {
        std::thread::sleep(Duration::from_secs_f64(load.seconds));
    } else {
        threads.wait_for_count(load)?;
    }
    let seconds = began.elapsed().as_secs_f64();
    let after = threads.totals();
    probe(Edge::End)?;
    threads.stage.end();
    let Finished {
        messages,
        confirm_latency,
        delivery_latency,
        connections,
    } = threads.finish(load)?;
    // A closed socket could discard the last messages of a producer without confirms.
    if load.consumers == 0 {
        load.wait_until_ready(&mut control, load.deliveries(messages))?;
    }
    for connection in connections {
        close(&connection);
    }
    load.clean_up(&mut control)?;
    Ok(Outcome {
        seconds,
        published: after.0 - before.0,
        consumed: after.1 - before.1,
        verified: messages,
        confirm_latency,
        delivery_latency,
    })
}

/// A histogram of nanoseconds, from a microsecond to ten minutes, with three significant digits.
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, 600_000_000_000, 3)
        .expect("the bounds are in order and the digits below 6")
}

impl Load {
    /// The part of the load that fills the queues.
    pub(crate) fn without_consumers(&self) -> Self {
        Self {
            consumers: 0,
            keep: true,
            ..self.clone()
        }
    }

    /// The part of the load that drains the queues.
    pub(crate) fn without_producers(&self) -> Self {
        Self {
            producers: 0,
            window: 0,
            ..self.clone()
        }
    }

    fn check(&self) -> Result<()> {
        ensure!(
            self.queues > 0 && self.producers + self.consumers > 0,
            "a load needs queues, and producers or consumers"
        );
        ensure!(
            self.producers > 0 || self.count > 0,
            "a load without producers needs --count"
        );
        ensure!(
            self.prefetch == 0 || self.ack <= u64::from(self.prefetch),
            "a prefetch count of {} never reaches an acknowledgement of {} deliveries",
            self.prefetch,
            self.ack
        );
        ensure!(
            self.in_flight == 0 || self.in_flight >= self.deliveries(1),
            "a limit of {} deliveries in flight allows no message",
            self.in_flight
        );
        ensure!(
            self.consumers == 0 || self.consumers >= self.queues,
            "some queues have no consumer"
        );
        Ok(())
    }

    fn queue(&self, index: u64) -> String {
        format!("{}-{}", self.queue_prefix, index % self.queues)
    }

    fn declare(&self, control: &mut Connection) -> Result<()> {
        let arguments = TableBuilder::build(|table| match self.queue_type {
            Some(QueueType::Classic) => _ = table.put("x-queue-type", "classic"),
            Some(QueueType::Quorum) => _ = table.put("x-queue-type", "quorum"),
            None => {}
        });
        if self.fanout {
            control.declare_fanout(EXCHANGE, &[])?;
        }
        for index in 0..self.queues {
            let name = self.queue(index);
            let declare = queue::Declare {
                queue: &name,
                passive: false,
                durable: !self.transient_queue,
                exclusive: false,
                auto_delete: false,
                no_wait: false,
                arguments: Table::new(&arguments),
            };
            control.send(1, ToServer::QueueDeclare(declare))?;
            control
                .expect(1, |method| matches!(method, ToClient::QueueDeclareOk(_)))
                .context("declare a queue")?;
            if self.fanout {
                let arguments = Table::new(&[]);
                let bind = queue::Bind {
                    queue: &name,
                    exchange: EXCHANGE,
                    routing_key: "",
                    no_wait: false,
                    arguments,
                };
                control.send(1, ToServer::QueueBind(bind))?;
                control
                    .expect(1, |method| matches!(method, ToClient::QueueBindOk(_)))
                    .context("bind a queue")?;
            }
        }
        Ok(())
    }

    fn producer(&self, address: SocketAddr, index: u64) -> Result<Producer> {
        let mut connection = Connection::with_channel(address)?;
        if self.window > 0 {
            connection.confirm_select()?;
        }
        let (stream, received) = connection.into_parts();
        stream
            .set_read_timeout(Some(POLL_INTERVAL))
            .context("set a timeout")?;
        let queue = self.queue(index);
        let (exchange, routing_key) = if self.fanout {
            (EXCHANGE, "")
        } else {
            ("", queue.as_str())
        };
        let share = self.count / self.producers + u64::from(index < self.count % self.producers);
        let batch = Batch::new(exchange, routing_key, self.size, self.persistent)?;
        // A producer that fills the whole capacity at once would make the others wait.
        let fair = if self.in_flight == 0 {
            u64::MAX
        } else {
            (self.in_flight / self.deliveries(self.producers)).max(1)
        };
        Ok(Producer {
            stream,
            frames: Frames::new(&received),
            batch_max: batch.capacity().min(fair),
            batch,
            index,
            window: self.window,
            rate: (self.rate > 0).then(|| self.rate as f64 / self.producers as f64),
            count: (self.count > 0).then_some(share),
        })
    }

    fn consumer(&self, address: SocketAddr, index: u64) -> Result<Consumer> {
        let mut connection = Connection::with_channel(address)?;
        let qos = basic::Qos {
            prefetch_size: 0,
            prefetch_count: self.prefetch,
            global: false,
        };
        connection.send(1, ToServer::BasicQos(qos))?;
        connection.expect(1, |method| matches!(method, ToClient::BasicQosOk(_)))?;
        let consume = basic::Consume {
            queue: &self.queue(index),
            consumer_tag: "c",
            no_local: false,
            no_ack: self.ack == 0,
            exclusive: false,
            no_wait: false,
            arguments: Table::new(&[]),
        };
        connection.send(1, ToServer::BasicConsume(consume))?;
        connection.expect(1, |method| matches!(method, ToClient::BasicConsumeOk(_)))?;
        let (stream, received) = connection.into_parts();
        stream
            .set_read_timeout(Some(POLL_INTERVAL))
            .context("set a timeout")?;
        Ok(Consumer {
            stream,
            frames: Frames::new(&received),
            ack: self.ack,
        })
    }

    /// Number of deliveries of `published` messages.
    fn deliveries(&self, published: u64) -> u64 {
        published * if self.fanout { self.queues } else { 1 }
    }

    /// Deletes the queues, unless another load needs them.
    fn clean_up(&self, control: &mut Connection) -> Result<()> {
        if self.keep {
            return Ok(());
        }
        for index in 0..self.queues {
            let queue = self.queue(index);
            let delete = queue::Delete {
                queue: &queue,
                if_unused: false,
                if_empty: false,
                no_wait: false,
            };
            control.send(1, ToServer::QueueDelete(delete))?;
            control
                .expect(1, |method| matches!(method, ToClient::QueueDeleteOk(_)))
                .context("delete a queue")?;
        }
        if self.fanout {
            let delete = exchange::Delete {
                exchange: EXCHANGE,
                if_unused: false,
                no_wait: false,
            };
            control.send(1, ToServer::ExchangeDelete(delete))?;
            control
                .expect(1, |method| matches!(method, ToClient::ExchangeDeleteOk(_)))
                .context("delete an exchange")?;
        }
        Ok(())
    }

    /// Waits until the queues hold `expected` messages, because a broker may update their lengths
    /// later.
    ///
    /// # Errors
    /// The queues hold another number for half a minute.
    pub(crate) fn wait_until_ready(&self, control: &mut Connection, expected: u64) -> Result<()> {
        let begin = Instant::now();
        loop {
            let ready = self.ready(control)?;
            if ready == expected {
                return Ok(());
            }
            ensure!(
                begin.elapsed() < TIMEOUT,
                "{ready} of {expected} messages are queued"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Number of messages in all queues.
    fn ready(&self, control: &mut Connection) -> Result<u64> {
        let mut ready = 0;
        for index in 0..self.queues {
            ready += u64::from(
                control
                    .declare_queue(&self.queue(index), !self.transient_queue, true)?
                    .0,
            );
        }
        Ok(ready)
    }
}

/// Results after all threads have ended.
struct Finished {
    messages: u64,
    confirm_latency: Option<Latency>,
    delivery_latency: Option<Latency>,
    /// The open connections of producers and consumers.
    connections: Vec<TcpStream>,
}

/// The threads of a load.
struct LoadThreads {
    stage: Arc<Stage>,
    published: Arc<[Counter]>,
    consumed: Arc<[Counter]>,
    producers: Vec<JoinHandle<Result<(Producer, Published)>>>,
    consumers: Vec<JoinHandle<Result<(Consumer, Consumed)>>>,
    started: Instant,
}

impl LoadThreads {
    /// Connects all clients and then starts them.
    fn start(address: SocketAddr, load: &Load) -> Result<Self> {
        let consumers: Vec<_> = (0..load.consumers)
            .map(|index| load.consumer(address, index))
            .collect::<Result<_>>()?;
        let producers: Vec<_> = (0..load.producers)
            .map(|index| load.producer(address, index))
            .collect::<Result<_>>()?;
        let stage = Arc::new(Stage::new(load.in_flight, load.deliveries(1)));
        let counters = |count| (0..count).map(|_| Counter::default()).collect();
        let published: Arc<[Counter]> = counters(load.producers);
        let consumed: Arc<[Counter]> = counters(load.consumers);
        if load.count > 0 {
            stage.measure();
        }
        let started = Instant::now();
        let consumers = consumers.into_iter().enumerate().map(|(index, consumer)| {
            let stage = stage.clone();
            let counters = consumed.clone();
            spawn(move || consumer.run(&stage, &counters[index]))
        });
        let consumers = consumers.collect::<Result<_>>()?;
        let producers = producers.into_iter().enumerate().map(|(index, producer)| {
            let stage = stage.clone();
            let counters = published.clone();
            spawn(move || producer.run(&stage, &counters[index]))
        });
        let producers = producers.collect::<Result<_>>()?;
        Ok(Self {
            stage,
            published,
            consumed,
            producers,
            consumers,
            started,
        })
    }

    /// Numbers of published and consumed messages so far.
    fn totals(&self) -> (u64, u64) {
        (Counter::sum(&self.published), Counter::sum(&self.consumed))
    }

    /// Waits until the requested number of messages is published, and consumed if there are
    /// consumers.
    fn wait_for_count(&self, load: &Load) -> Result<()> {
        if load.producers > 0 {
            self.wait_for(&self.published, load.count)?;
        }
        if load.consumers > 0 {
            self.wait_for(&self.consumed, load.deliveries(load.count))?;
        }
        Ok(())
    }

    fn wait_for(&self, counters: &[Counter], expected: u64) -> Result<()> {
        let mut seen = 0;
        let mut progress = Instant::now();
        while seen < expected {
            std::thread::sleep(Duration::from_millis(1));
            let count = Counter::sum(counters);
            if count > seen {
                seen = count;
                progress = Instant::now();
            } else if progress.elapsed() > TIMEOUT || self.has_stopped() {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Returns whether no further progress is possible: a consumer has failed, or all threads have ended.
    fn has_stopped(&self) -> bool {
        if self.consumers.is_empty() {
            return self.producers.iter().all(JoinHandle::is_finished);
        }
        self.consumers.iter().any(JoinHandle::is_finished)
    }

    /// Waits until all messages are published, confirmed and consumed, and compares the checksums.
    fn finish(&mut self, load: &Load) -> Result<Finished> {
        let mut messages = 0;
        let mut sent = 0_u64;
        let mut confirm = histogram();
        let mut delivery = histogram();
        let mut ends = Vec::new();
        for producer in self.producers.drain(..) {
            let (producer, published) = join(producer).context("a producer")?;
            messages += published.messages;
            sent = sent.wrapping_add(published.checksum);
            confirm
                .add(&published.confirm_latency)
                .context("add up latencies")?;
            ends.push(producer.stream);
        }
        if load.producers == 0 {
            messages = load.count;
        }
        ensure!(
            messages >= load.count,
            "the broker accepted only {messages} of {} messages",
            load.count
        );
        let expected = load.deliveries(messages);
        if load.consumers > 0 {
            self.wait_for(&self.consumed, expected)?;
        }
        self.stage.drained();
        let mut got = 0_u64;
        for consumer in self.consumers.drain(..) {
            let (consumer, consumed) = join(consumer).context("a consumer")?;
            got = got.wrapping_add(consumed.checksum);
            delivery
                .add(&consumed.latency)
                .context("add up latencies")?;
            ends.push(consumer.stream);
        }
        if load.consumers > 0 {
            let consumed = self.totals().1;
            ensure!(
                consumed == expected,
                "consumers received {consumed} of {expected} messages"
            );
            let factor = load.deliveries(1);
            ensure!(
                load.producers == 0 || got == sent.wrapping_mul(factor),
                "consumers received other messages than producers sent"
            );
        }
        Ok(Finished {
            messages,
            confirm_latency: Latency::of(&confirm),
            delivery_latency: Latency::of(&delivery),
            connections: ends,
        })
    }
}

fn spawn<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<JoinHandle<T>> {
    std::thread::Builder::new()
        .stack_size(STACK_LEN)
        .spawn(work)
        .context("start a thread")
}

fn join<T>(thread: JoinHandle<Result<T>>) -> Result<T> {
    match thread.join() {
        Ok(result) => result,
        Err(_) => bail!("a thread of the load panicked"),
    }
}

/// Sends `connection.close` without waiting for the answer.
fn close(mut stream: &TcpStream) {
    let mut bytes = Vec::new();
    let close = connection::Close {
        reply_code: 200,
        reply_text: "done",
        class_id: 0,
        method_id: 0,
    };
    ToServer::ConnectionClose(close).encode(0, &mut bytes);
    std::io::Write::write_all(&mut stream, &bytes).ok();
}
