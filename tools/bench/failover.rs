//! Kills the leader of a cluster with a backlog, while a publisher and a worker on another node keep working.
//!
//! Both clients handle one message at a time and reconnect at once, so the longest gap that each sees is the outage.
//! Afterwards the queue is drained, and the delivered messages are compared with the confirmed ones.

use std::collections::HashSet;
use std::sync::OnceLock;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;
use warren_testkit::connection::to_queue;

use crate::broker::{Broker, PORT};
use crate::load::{self, Endpoint, QUEUE, Stamp, join, reconnect};
use crate::results::{Metric, Values};
use crate::scenario::Parameters;

/// Pause of a client after each message, which keeps the backlog at its size. It is part of the measured gaps.
const PACE: Duration = Duration::from_millis(10);
/// Time for which the clients work before the kill.
const WARM_UP: Duration = Duration::from_secs(3);
/// Number of messages that a client handles after the kill. A single one could have been under way already.
const AFTER_KILL: u32 = 200;

/// What a client saw.
#[derive(Debug, Default)]
struct Observed {
    /// Numbers of the confirmed or delivered messages.
    numbers: HashSet<u64>,
    /// Longest time between two messages, of which the second came after the kill.
    pause: Duration,
    newest: Option<Instant>,
    after_kill: u32,
}

/// Runs the scenario on a cluster of three nodes.
///
/// # Errors
/// The cluster doesn't accept the backlog, or doesn't recover.
pub(crate) fn measure(broker: &mut Broker<'_>, parameters: &Parameters) -> Result<Values> {
    let Parameters { load, backlog } = *parameters;
    let fill_rate = load::fill(&Endpoint::plain(PORT), &load, backlog)?;
    let leader = broker.leader()?;
    let survivor = Endpoint::plain(PORT + (leader + 1) % 3);
    let killed = OnceLock::new();
    let (confirmed, mut delivered) = scope(|scope| {
        let publisher = scope.spawn(|| publish(&survivor, parameters, &killed));
        let worker = scope.spawn(|| work(&survivor, &killed));
        sleep(WARM_UP);
        killed.get_or_init(Instant::now);
        broker.kill(leader)?;
        anyhow::Ok((join(publisher)?, join(worker)?))
    })?;
    let mut missing: HashSet<u64> = (1..=backlog).chain(confirmed.numbers).collect();
    for number in delivered.numbers.drain() {
        missing.remove(&number);
    }
    drain(&survivor, parameters, &mut missing)?;
    Ok(Values::from([
        (Metric::FillPerSecond, fill_rate),
        (Metric::ConfirmPauseSeconds, confirmed.pause.as_secs_f64()),
        (Metric::DeliveryPauseSeconds, delivered.pause.as_secs_f64()),
        (Metric::LostMessages, missing.len() as f64),
    ]))
}

fn publish(
    endpoint: &Endpoint,
    parameters: &Parameters,
    killed: &OnceLock<Instant>,
) -> Result<Observed> {
    let mut observed = Observed::default();
    let mut body = vec![b'x'; parameters.load.size];
    let mut number = parameters.backlog;
    reconnect(|| {
        let (mut connection, _) = endpoint.connect()?;
        connection.confirm_select()?;
        let mut tag = 0;
        while observed.after_kill < AFTER_KILL {
            number += 1;
            Stamp { number, due: 0 }.write(&mut body);
            connection.publish(to_queue(QUEUE), true, &body)?;
            tag = connection.wait_for_confirms_after(tag, tag + 1)?;
            observed.add(number, killed);
            sleep(PACE);
        }
        Ok(())
    })?;
    Ok(observed)
}

fn work(endpoint: &Endpoint, killed: &OnceLock<Instant>) -> Result<Observed> {
    let mut observed = Observed::default();
    reconnect(|| {
        let (mut connection, _) = endpoint.connect()?;
        connection.consume(QUEUE, false, 1)?;
        while observed.after_kill < AFTER_KILL {
            let message = connection.receive_message()?;
            observed.add(Stamp::read(&message.body)?.number, killed);
            sleep(PACE);
            connection.ack(message.delivery_tag, false)?;
        }
        Ok(())
    })?;
    Ok(observed)
}

/// Consumes until nothing is `missing` or the queue is empty, and removes the delivered messages from the set.
fn drain(endpoint: &Endpoint, parameters: &Parameters, missing: &mut HashSet<u64>) -> Result<()> {
    let (mut connection, _) = endpoint.connect()?;
    connection.consume(QUEUE, false, parameters.load.prefetch)?;
    while !missing.is_empty() {
        let message = match connection.receive_message() {
            Ok(message) => message,
            Err(error) => {
                // Messages that are still queued are not lost, so a stalled drain is a failure and not a result.
                let (ready, _) = endpoint.connect()?.0.declare_queue(QUEUE, true, true)?;
                let is_empty = ready == 0 && !connection.has_ended();
                return if is_empty { Ok(()) } else { Err(error) };
            }
        };
        missing.remove(&Stamp::read(&message.body)?.number);
        if message.delivery_tag.is_multiple_of(parameters.load.ack) {
            connection.ack(message.delivery_tag, true)?;
        }
    }
    Ok(())
}

impl Observed {
    fn add(&mut self, number: u64, killed: &OnceLock<Instant>) {
        let now = Instant::now();
        self.numbers.insert(number);
        if let Some(killed) = killed.get() {
            // A client that had no message before the kill has waited at least since then.
            self.pause = self.pause.max(now - self.newest.unwrap_or(*killed));
            self.after_kill += 1;
        }
        self.newest = Some(now);
    }
}
