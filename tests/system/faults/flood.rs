//! A publisher that sends more than the broker can store, and the consumer that frees space.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use warren_amqp::ToClient;
use warren_testkit::{Broker, Connection, Event, to_queue};

use crate::shared_state::{STOP, SharedState, in_thread, join, wait_until};

pub(crate) const QUEUE: &str = "q";
pub(crate) const BODY_BYTES: u64 = 16 << 10;
/// Number of messages, several times the broker's capacity.
pub(crate) const MESSAGES: u64 = 12_000;
/// Bytes that may be in transit between a blocked publisher and the queue, mostly in socket
/// buffers.
pub(crate) const IN_TRANSIT_BYTES: u64 = 32 << 20;
const PUBLISHER: u64 = 1;

/// A publisher that sends without waiting for confirms, and reads them in a second thread.
pub(crate) struct Flood {
    pub(crate) sent: Arc<AtomicU64>,
    pub(crate) blocked: Arc<AtomicU64>,
    pub(crate) unblocked: Arc<AtomicU64>,
    pub(crate) sending: JoinHandle<Result<()>>,
    pub(crate) reading: JoinHandle<Result<()>>,
}

impl Flood {
    pub(crate) fn start(
        shared: &Arc<SharedState>,
        broker: &Broker,
        persistent: bool,
    ) -> Result<Self> {
        let mut connection = Connection::with_channel(broker.address)?;
        connection.confirm_select()?;
        let mut sender = connection.sender()?;
        let [sent, blocked, unblocked] = [(); 3].map(|()| Arc::new(AtomicU64::new(0)));
        let sending = {
            let sent = sent.clone();
            in_thread(shared, move |shared| {
                for number in 1..=MESSAGES {
                    shared.history().sends(&[QUEUE], PUBLISHER, number);
                    sender
                        .publish(to_queue(QUEUE), persistent, &body(number))
                        .context("publish")?;
                    sent.store(number, Ordering::Relaxed);
                }
                Ok(())
            })
        };
        let reading = {
            let blocked = blocked.clone();
            let unblocked = unblocked.clone();
            in_thread(shared, move |shared| {
                read(shared, &mut connection, &blocked, &unblocked)
            })
        };
        Ok(Self {
            sent,
            blocked,
            unblocked,
            sending,
            reading,
        })
    }

    /// Waits until the broker has sent `connection.blocked` and the publisher cannot send more. The
    /// broker has space for `space_bytes`.
    pub(crate) fn wait_until_blocked(&self, space_bytes: u64) -> Result<()> {
        wait_until("connection.blocked comes", || {
            Ok(self.blocked.load(Ordering::Relaxed) > 0)
        })?;
        let mut last = 0;
        let mut since = Instant::now();
        wait_until("the publisher is blocked", || {
            let sent = self.sent.load(Ordering::Relaxed);
            if sent != last {
                last = sent;
                since = Instant::now();
            }
            // On a busy machine this can be early, which does not affect the check below.
            Ok(since.elapsed() > Duration::from_secs(1))
        })?;
        ensure!(
            last * BODY_BYTES <= space_bytes + IN_TRANSIT_BYTES,
            "{last} messages were accepted from a blocked publisher"
        );
        Ok(())
    }
}

impl Flood {
    /// Waits until all messages are confirmed, which needs a consumer. Returns a summary.
    pub(crate) fn wait_for_all_confirms(
        &self,
        shared: &SharedState,
        broker: &mut Broker,
    ) -> Result<String> {
        let begin = Instant::now();
        let confirmed = shared.wait_until_confirmed(MESSAGES);
        ensure!(broker.is_running()?, "the broker has ended");
        confirmed?;
        let blocked = self.blocked.load(Ordering::Relaxed);
        let mib = (MESSAGES * BODY_BYTES) >> 20;
        Ok(format!(
            "{mib} MiB were published in {:?}, blocked {blocked} times",
            begin.elapsed()
        ))
    }

    /// Waits for both threads and checks that each `connection.blocked` was followed by
    /// `connection.unblocked`.
    pub(crate) fn join(self) -> Result<()> {
        join(vec![self.sending, self.reading])?;
        let [blocked, unblocked] =
            [self.blocked, self.unblocked].map(|count| count.load(Ordering::Relaxed));
        ensure!(
            unblocked == blocked || unblocked + 1 == blocked,
            "blocked {blocked} times, unblocked {unblocked} times"
        );
        Ok(())
    }
}

/// Records confirms, `connection.blocked` and `connection.unblocked` until the last confirm.
fn read(
    shared: &SharedState,
    connection: &mut Connection,
    blocked: &AtomicU64,
    unblocked: &AtomicU64,
) -> Result<()> {
    let mut confirmed = 0;
    while confirmed < MESSAGES {
        // The broker sends no method while the volume is full.
        let event = connection.receive()?;
        let Event::Method { payload, .. } = event else {
            bail!("expected a confirm, got {event:?}")
        };
        match ToClient::decode(&payload)? {
            ToClient::ConnectionBlocked(_) => _ = blocked.fetch_add(1, Ordering::Relaxed),
            ToClient::ConnectionUnblocked(_) => _ = unblocked.fetch_add(1, Ordering::Relaxed),
            ToClient::BasicAck(ack) => {
                let first = if ack.multiple {
                    confirmed + 1
                } else {
                    ack.delivery_tag
                };
                confirmed = ack.delivery_tag;
                (first..=confirmed)
                    .for_each(|number| shared.history().confirms(&[QUEUE], PUBLISHER, number));
            }
            other => bail!("expected a confirm, got {other:?}"),
        }
    }
    Ok(())
}

fn body(number: u64) -> Vec<u8> {
    let mut body = number.to_string().into_bytes();
    body.resize(usize::try_from(BODY_BYTES).expect("16 KiB"), b' ');
    body
}

/// Consumes until the stop message.
fn consume(shared: &SharedState, mut connection: Connection) -> Result<()> {
    connection.consume(QUEUE, false, 200)?;
    loop {
        let message = connection.receive_message()?;
        if message.body == STOP {
            return connection
                .ack(message.delivery_tag, true)
                .context("acknowledge");
        }
        let number = str::from_utf8(&message.body)?.trim_end().parse()?;
        shared
            .history()
            .delivers(QUEUE, PUBLISHER, number, message.redelivered);
        if message.delivery_tag.is_multiple_of(50) {
            connection.ack(message.delivery_tag, true)?;
        }
    }
}

/// Starts a consumer for all confirmed messages and the stop message.
pub(crate) fn start_consumer(
    shared: &Arc<SharedState>,
    broker: &Broker,
) -> Result<JoinHandle<Result<()>>> {
    let connection = Connection::with_channel(broker.address)?;
    Ok(in_thread(shared, move |shared| consume(shared, connection)))
}

pub(crate) fn stop_consumer(
    shared: &SharedState,
    broker: &Broker,
    consumer: JoinHandle<Result<()>>,
) -> Result<()> {
    shared.wait_for_deliveries()?;
    let mut connection = Connection::with_channel(broker.address)?;
    connection.confirm_select()?;
    connection.publish(to_queue(QUEUE), true, STOP)?;
    ensure!(connection.wait_for_confirms(1)? == 1);
    join(vec![consumer])?;
    let verdict = shared.history().verdict();
    ensure!(verdict.is_good() && verdict.confirmed > 0, "{verdict:?}");
    Ok(())
}
