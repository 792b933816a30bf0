//! The main loop of a worker.
//!
//! The prefetch limit equals the concurrency, so a worker starts every message as soon as it
//! arrives and holds none back from other workers.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Fuse, FusedFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use warren_amqp::{Failure, Table, TableBuilder, ToServer, basic, job};
use warren_amqp_client::{AmqpClient, CHANNEL};

use crate::inbox::{Event, Inbox};
use crate::message::Message;
use crate::{Error, Handler, Options, Outcome};

const CONSUMER_TAG: &str = "warren-work";

/// How often to restart the consumer timeout of running jobs.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a worker that is shutting down waits for `basic.cancel-ok`. After that, the broker is
/// down, and no message can be on its way.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(10);

/// Consumes until `stop` is cancelled or `options` say so. Then lets the running jobs finish, and
/// closes the connection.
///
/// # Errors
/// Fails if the broker refuses or cancels the consumer, the connection ends, or the command can't
/// be started. Running jobs finish first in these cases too.
pub async fn run(
    mut client: AmqpClient,
    options: &Options,
    handler: &Handler,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let mut consumer = Consumer::new(options, stop.child_token());
    let stop = consumer.stop.clone();
    let mut inbox = Inbox::new(options.buffer_bytes);
    let mut jobs = FuturesUnordered::new();
    let mut ready = pin!(Fuse::terminated());
    let mut tick = interval(RENEWAL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_stopping = false;
    loop {
        // A new consumer would get a prefetch limit of its own, so wait for the old one's jobs.
        if consumer.subscription == Subscription::None && jobs.is_empty() {
            if stop.is_cancelled() {
                break;
            }
            if ready.is_terminated() {
                ready.set(handler.wait_until_ready().fuse());
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled(), if !is_stopping => {
                is_stopping = true;
                ready.set(Fuse::terminated());
                consumer.unsubscribe();
                if !jobs.is_empty() {
                    info!(jobs = jobs.len(), "shutting down after the running jobs finish");
                }
            }
            _ = tick.tick() => consumer.tick(!jobs.is_empty()),
            () = &mut ready => consumer.subscribe(),
            Some((message, outcome)) = jobs.next() => {
                consumer.finish(&message, outcome);
                // Settle all finished jobs with one write.
                while let Some(Some((message, outcome))) = jobs.next().now_or_never() {
                    consumer.finish(&message, outcome);
                }
            }
            event = inbox.next(&mut client) => match event {
                Ok(event) => {
                    if let Some((message, body)) = consumer.receive(event, jobs.len()) {
                        jobs.push(run_job(handler, &options.queue, message, body, &stop));
                    }
                }
                Err(error) => {
                    // The results can't be reported any more, but aborting a job is worse than repeating it.
                    stop.cancel();
                    while jobs.next().await.is_some() {}
                    return Err(error.into());
                }
            }
        }
        if !consumer.output.is_empty() {
            client.send(&consumer.output).await;
            consumer.output.clear();
        }
    }
    let mut closing = pin!(client.close());
    if let Ok(closed) = timeout(RENEWAL_INTERVAL, &mut closing).await {
        closed?;
    } else {
        info!("waiting for the broker to record the results of the last jobs");
        closing.await?;
    }
    consumer.error.map_or(Ok(()), Err)
}

async fn run_job(
    handler: &Handler,
    queue: &str,
    message: Message,
    body: Bytes,
    stop: &CancellationToken,
) -> (Message, Outcome) {
    let outcome = match handler {
        Handler::Command(command) => command.run(queue, &message, body).await,
        Handler::Http(http) => http.post(queue, &message, body, stop).await,
    };
    (message, outcome)
}

impl Handler {
    async fn wait_until_ready(&self) {
        if let Self::Http(http) = self {
            http.wait_until_listening().await;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subscription {
    None,
    Active,
    /// `basic.cancel` has been sent, but messages may still be on their way.
    Cancelling {
        since: Instant,
    },
}

/// Decides what to send to the broker.
struct Consumer<'a> {
    options: &'a Options,
    /// Cancelled when the worker should take no more messages, for whatever reason.
    stop: CancellationToken,
    subscription: Subscription,
    last_busy: Instant,
    /// The first reason to end with an error.
    error: Option<Error>,
    /// Encoded frames to send.
    output: Vec<u8>,
}

impl<'a> Consumer<'a> {
    fn new(options: &'a Options, stop: CancellationToken) -> Self {
        Self {
            options,
            stop,
            subscription: Subscription::None,
            last_busy: Instant::now(),
            error: None,
            output: Vec::new(),
        }
    }

    fn send(&mut self, method: ToServer<'_>) {
        method.encode(CHANNEL, &mut self.output);
    }

    /// Sets the prefetch limit, which also restarts the consumer timeout of all running jobs.
    fn send_qos(&mut self) {
        self.send(ToServer::BasicQos(basic::Qos {
            prefetch_size: 0,
            prefetch_count: self.options.concurrency.get(),
            global: false,
        }));
    }

    fn subscribe(&mut self) {
        let arguments = TableBuilder::build(|table| {
            table.put("x-acks-late", true);
            if self.options.requires_dead_letters {
                table.put("x-require-dead-letters", true);
            }
        });
        self.send_qos();
        self.send(ToServer::BasicConsume(basic::Consume {
            queue: &self.options.queue,
            consumer_tag: CONSUMER_TAG,
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table::new(&arguments),
        }));
        self.subscription = Subscription::Active;
        self.last_busy = Instant::now();
    }

    fn unsubscribe(&mut self) {
        if self.subscription == Subscription::Active {
            self.send(ToServer::BasicCancel(basic::Cancel {
                consumer_tag: CONSUMER_TAG,
                no_wait: false,
            }));
            self.subscription = Subscription::Cancelling {
                since: Instant::now(),
            };
        }
    }

    /// Takes no more messages, and ends with `error` once the running jobs have finished.
    fn fail(&mut self, error: Error) {
        self.error.get_or_insert(error);
        self.stop.cancel();
        self.unsubscribe();
    }

    fn release(&mut self, delivery_tag: u64) {
        self.send(ToServer::JobRelease(job::Release { delivery_tag }));
    }

    fn tick(&mut self, has_jobs: bool) {
        if has_jobs {
            self.send_qos();
        } else if self.stop.is_cancelled() {
            if let Subscription::Cancelling { since } = self.subscription
                && since.elapsed() >= CANCEL_TIMEOUT
            {
                self.subscription = Subscription::None;
            }
        } else if let Some(limit) = self.options.idle_timeout
            && self.subscription == Subscription::Active
            && self.last_busy.elapsed() >= limit
        {
            info!("no message for {limit:?}; exiting");
            self.stop.cancel();
        }
    }

    /// Handles an event, and returns the message to start a job for, if any.
    fn receive(&mut self, event: Event, jobs: usize) -> Option<(Message, Bytes)> {
        match event {
            Event::Delivery(message, body) => {
                // If running jobs couldn't be resumed after an outage, the broker no longer counts
                // them towards the prefetch limit.
                if jobs >= self.options.concurrency.get().into() {
                    info!("taking no messages until the running jobs finish");
                    self.unsubscribe();
                }
                if self.subscription == Subscription::Active {
                    return Some((message, body));
                }
                self.release(message.delivery_tag);
            }
            Event::Subscribed => info!(queue = self.options.queue, "waiting for messages"),
            Event::Unsubscribed => self.subscription = Subscription::None,
            Event::Cancelled => {
                self.subscription = Subscription::None;
                self.fail(Error::Cancelled(self.options.queue.clone()));
            }
        }
        None
    }

    /// Settles the message of a finished job.
    ///
    /// Whenever the consumer has to end, it is cancelled before the settlement. The broker would
    /// otherwise answer the settlement with another message.
    fn finish(&mut self, message: &Message, outcome: Outcome) {
        self.last_busy = Instant::now();
        let delivery_tag = message.delivery_tag;
        match outcome {
            Outcome::Done => {
                if self.options.once {
                    self.stop.cancel();
                    self.unsubscribe();
                }
                self.send(ToServer::BasicAck(basic::Ack {
                    delivery_tag,
                    multiple: false,
                }));
            }
            Outcome::Failed(failure) => self.reject(message, failure, true),
            Outcome::Rejected(failure) => self.reject(message, failure, false),
            Outcome::Postponed => self.release(delivery_tag),
            Outcome::Unavailable => {
                self.unsubscribe();
                self.release(delivery_tag);
            }
            Outcome::Fatal(error) => {
                self.fail(error);
                self.release(delivery_tag);
            }
        }
    }

    fn reject(&mut self, message: &Message, failure: Failure, requeue: bool) {
        warn!(
            message_id = message.properties().message_id,
            attempt = message.attempt(),
            "job failed{}: {failure}",
            if requeue { "" } else { " permanently" }
        );
        if self.options.once {
            self.fail(Error::Job(failure));
        }
        let fail = failure.method(message.delivery_tag, requeue);
        self.send(ToServer::JobFail(fail));
    }
}
