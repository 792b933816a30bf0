//! Clients with every kind of publish, acknowledgement and queue operation, and a checker of their messages.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_amqp::basic;
use warren_testkit::{Connection, Message, Verdict, to_queue};

use crate::shared_state::{Outgoing, STOP, SharedState, in_thread, join, next_confirm, wait_until};

const PUBLISHERS: u64 = 3;

const FANOUT: &str = "fanout";
/// Bound to the exchange, and consumed continuously.
const STEADY: &str = "steady";
/// Bound to the exchange. Its consumer disconnects with unacknowledged messages.
const RECONNECTING: &str = "reconnecting";
/// Acknowledged in reverse order.
const SHUFFLED: &str = "shuffled";
/// Persistent and transient messages in turn, some of which are requeued.
const MIXED: &str = "mixed";
/// Read with `basic.get`.
const POLLED: &str = "polled";
/// Consumed in part when it is long. Its messages are live records in old segments.
const LONG: &str = "long";
pub(crate) const QUEUES: [&str; 6] = [STEADY, RECONNECTING, SHUFFLED, MIXED, POLLED, LONG];

/// Length at which messages of the long queue are consumed, and their number.
const LONG_MESSAGES: (u32, u32) = (3_000, 2_000);

/// Queues with a consumer each, and its pattern of acknowledgements.
const CONSUMERS: [(&str, AckMode); 4] = [
    (STEADY, AckMode::Batches),
    (RECONNECTING, AckMode::BatchesThenDisconnect),
    (SHUFFLED, AckMode::Reverse),
    (MIXED, AckMode::Requeue),
];

/// Running clients.
pub(crate) struct MixedLoad {
    pub(crate) shared: Arc<SharedState>,
    publishers: Vec<JoinHandle<Result<()>>>,
    consumers: Vec<JoinHandle<Result<()>>>,
    /// Clients that use `basic.get`.
    pollers: Vec<JoinHandle<Result<()>>>,
}

impl MixedLoad {
    /// Declares the queues, and starts clients of the brokers at these addresses.
    pub(crate) fn start(addresses: Vec<SocketAddr>) -> Result<Self> {
        let address = addresses.first().context("a broker runs")?;
        let mut connection = Connection::with_channel(*address)?;
        connection.declare_queues(QUEUES)?;
        connection.declare_fanout(FANOUT, &[STEADY, RECONNECTING])?;
        let shared = Arc::new(SharedState::default());
        if addresses.len() > 1 {
            // A failed node may end a connection that the leader of the cluster keeps for a moment.
            for queue in [POLLED, LONG] {
                shared.history().allow_late_redeliveries(queue);
            }
        }
        shared.brokers_run(addresses);
        let publisher = |publisher| {
            in_thread(&shared, move |shared| {
                shared.publish_until_stopped(publisher, outgoing)
            })
        };
        let consumer = |(queue, ack_mode)| {
            in_thread(&shared, move |shared| {
                consume_until_stopped(shared, queue, ack_mode)
            })
        };
        let changes = in_thread(&shared, change_queues_until_stopped);
        Ok(Self {
            publishers: (0..PUBLISHERS).map(publisher).chain([changes]).collect(),
            consumers: CONSUMERS.map(consumer).into(),
            pollers: vec![
                in_thread(&shared, poll_until_stopped),
                in_thread(&shared, drain_long_queue_until_stopped),
            ],
            shared,
        })
    }

    /// Waits until the broker has confirmed `copies` further messages, and returns the time that it took.
    pub(crate) fn wait_for_confirms(&self, copies: u64) -> Result<Duration> {
        let begin = Instant::now();
        self.shared.wait_for_confirms(copies)?;
        Ok(begin.elapsed())
    }

    /// Stops all clients after the broker at `address` has delivered all confirmed messages.
    pub(crate) fn stop(self, address: SocketAddr) -> Result<Verdict> {
        let shared = &self.shared;
        shared.publishers_stop.store(true, Ordering::Relaxed);
        join(self.publishers)?;
        let delivered = shared.wait_for_deliveries();
        delivered.with_context(|| format!("{:?}", shared.history().verdict()))?;
        shared.consumers_stop.store(true, Ordering::Relaxed);
        join(self.pollers)?;
        let mut connection = Connection::with_channel(address)?;
        for (queue, _) in CONSUMERS {
            connection.publish(to_queue(queue), true, STOP)?;
        }
        join(self.consumers)?;
        wait_until_queues_are_empty(&mut connection)?;
        Ok(shared.history().verdict())
    }
}

/// Waits until the broker has received the last acknowledgement of each queue.
fn wait_until_queues_are_empty(connection: &mut Connection) -> Result<()> {
    for queue in QUEUES {
        let mut left = (0, 0);
        let empty = wait_until("queues are empty", || {
            left = connection.declare_queue(queue, true, true)?;
            Ok(left == (0, 0))
        });
        empty.with_context(|| format!("{queue} holds {left:?}"))?;
    }
    Ok(())
}

/// The destination of a publisher's message, in turn.
fn outgoing(number: u64) -> Outgoing {
    let to = |routing_key, queues, persistent| Outgoing {
        exchange: "",
        routing_key,
        queues,
        persistent,
    };
    match number % 12 {
        0 | 3 | 6 => Outgoing {
            exchange: FANOUT,
            routing_key: "",
            queues: &[STEADY, RECONNECTING],
            persistent: true,
        },
        1 | 4 | 7 => to(SHUFFLED, &[SHUFFLED], true),
        2 | 5 => to(MIXED, &[MIXED], true),
        8 | 9 => to(MIXED, &[MIXED], false),
        10 => to(POLLED, &[POLLED], true),
        _ => to(LONG, &[LONG], true),
    }
}

/// Pattern of a consumer's acknowledgements.
#[derive(Clone, Copy)]
enum AckMode {
    /// Acknowledges ten messages at a time.
    Batches,
    /// Like [`Self::Batches`], and disconnects after a thousand messages, some of them unacknowledged.
    BatchesThenDisconnect,
    /// Acknowledges messages one by one, newest first.
    Reverse,
    /// Requeues one in twenty messages once.
    Requeue,
}

/// Consumes from a queue over new connections until consumers stop.
fn consume_until_stopped(shared: &SharedState, queue: &str, ack_mode: AckMode) -> Result<()> {
    shared.work_until(SharedState::consumers_stopped, |connection| {
        // The broker may not have noticed the end of the previous consumer, or may receive its `basic.consume` only
        // now. Requeueing its messages later would change their order.
        connection.consume_exclusively(queue, 100)?;
        consume_over(shared, connection, queue, ack_mode)
    })
}

fn consume_over(
    shared: &SharedState,
    connection: &mut Connection,
    queue: &str,
    ack_mode: AckMode,
) -> Result<()> {
    let mut requeued = BTreeSet::new();
    for taken in 1.. {
        let message = connection.receive_message()?;
        let tag = message.delivery_tag;
        if message.body == STOP {
            // Requeued messages may not have been redelivered yet.
            while !requeued.is_empty() {
                let message = connection.receive_message()?;
                requeued.remove(&shared.delivered(queue, &message)?);
                connection.ack(message.delivery_tag, true)?;
            }
            return connection.ack(tag, true).context("acknowledge");
        }
        let name = shared.delivered(queue, &message)?;
        match ack_mode {
            AckMode::Batches | AckMode::BatchesThenDisconnect if tag.is_multiple_of(10) => {
                connection.ack(tag, true)?
            }
            AckMode::Batches | AckMode::BatchesThenDisconnect => {}
            AckMode::Reverse if tag.is_multiple_of(10) => {
                (tag - 9..=tag)
                    .rev()
                    .try_for_each(|tag| connection.ack(tag, false))?;
            }
            AckMode::Reverse => {}
            AckMode::Requeue if tag.is_multiple_of(20) && !message.redelivered => {
                requeued.insert(name);
                connection.requeue(tag, false)?;
            }
            AckMode::Requeue => {
                requeued.remove(&name);
                connection.ack(tag, false)?;
            }
        }
        if matches!(ack_mode, AckMode::BatchesThenDisconnect) && taken == 1_000 {
            break;
        }
    }
    Ok(())
}

/// Gets messages and requeues some. At the end, gets until the queue is empty, because the broker
/// may requeue delivered messages.
fn poll_until_stopped(shared: &SharedState) -> Result<()> {
    shared.work_until(SharedState::consumers_stopped, |connection| {
        loop {
            let stopping = shared.consumers_stopped();
            let Some(message) = connection.get_to_acknowledge(POLLED)? else {
                if stopping {
                    return Ok(());
                }
                thread::sleep(Duration::from_millis(1));
                continue;
            };
            shared.delivered(POLLED, &message)?;
            if message.delivery_tag.is_multiple_of(15) && !message.redelivered {
                connection.requeue(message.delivery_tag, false)?;
            } else {
                connection.ack(message.delivery_tag, false)?;
            }
        }
    })
}

/// Lets the long queue grow and consumes part of it. Consumes all of it at the end.
fn drain_long_queue_until_stopped(shared: &SharedState) -> Result<()> {
    shared.work_until(SharedState::consumers_stopped, |connection| {
        loop {
            let stopping = shared.consumers_stopped();
            let (at, count) = if shared.publishers_stopped() {
                (1, u32::MAX)
            } else {
                LONG_MESSAGES
            };
            if connection.declare_queue(LONG, true, true)?.0 >= at {
                drain_long_queue(shared, connection, count)?;
            } else if stopping {
                return Ok(());
            } else {
                thread::sleep(Duration::from_millis(5));
            }
        }
    })
}

fn drain_long_queue(shared: &SharedState, connection: &mut Connection, count: u32) -> Result<()> {
    for _ in 0..count {
        let Some(Message { delivery_tag, .. }) = connection
            .get_to_acknowledge(LONG)?
            .map_or(Ok(None), |message| {
                shared.delivered(LONG, &message).map(|_| Some(message))
            })?
        else {
            break;
        };
        connection.ack(delivery_tag, false)?;
    }
    Ok(())
}

/// The known state of a queue that the test declares and deletes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueueState {
    /// The queue does not exist.
    Absent,
    /// The queue may exist, with any of its former messages.
    Unknown,
    /// The queue exists with a number of messages in this range.
    Messages(u32, u32),
}

/// Declares, fills, purges and deletes queues. After each kill, checks them against their known
/// state.
fn change_queues_until_stopped(shared: &SharedState) -> Result<()> {
    const NAMES: [&str; 4] = ["come-1", "come-2", "come-3", "come-4"];
    let mut state = [QueueState::Absent; NAMES.len()];
    let mut round = 0;
    shared.work_until(SharedState::publishers_stopped, |connection| {
        connection.confirm_select()?;
        let mut confirmed = 0;
        while !shared.publishers_stopped() {
            let index = round % NAMES.len();
            round += 1;
            change_queue(
                connection,
                NAMES[index],
                round,
                &mut state[index],
                &mut confirmed,
            )?;
        }
        Ok(())
    })
}

/// One round with one queue. `confirmed` is the number of the connection's last publish.
fn change_queue(
    connection: &mut Connection,
    queue: &str,
    round: usize,
    state: &mut QueueState,
    confirmed: &mut u64,
) -> Result<()> {
    const MESSAGES: u32 = 20;
    let before = std::mem::replace(state, QueueState::Unknown);
    let (found, _) = connection.declare_queue(queue, true, false)?;
    let as_expected = match before {
        QueueState::Absent => found == 0,
        QueueState::Unknown => true,
        QueueState::Messages(least, most) => (least..=most).contains(&found),
    };
    ensure!(
        as_expected,
        "{queue} held {found} messages, expected {before:?}"
    );
    // A purge is durable after the next confirm of the queue. Until then, purged messages may
    // return.
    let purged = if let QueueState::Messages(_, most) = before {
        most
    } else {
        0
    };
    *state = QueueState::Messages(found, purged.max(found + MESSAGES));
    let publish = basic::Publish {
        exchange: "",
        routing_key: queue.as_bytes(),
        mandatory: true,
        immediate: false,
    };
    connection.publish_all((0..MESSAGES).map(|_| (publish, true, vec![b'x'; 200])))?;
    let last = *confirmed + u64::from(MESSAGES);
    while *confirmed < last {
        let ack = next_confirm(connection)?;
        *confirmed = ack.delivery_tag;
        let missing = u32::try_from(last - ack.delivery_tag).context("confirms go on")?;
        *state = QueueState::Messages(found + MESSAGES - missing, found + MESSAGES);
    }
    match round % 5 {
        0 => {}
        1 => {
            // Like an acknowledgement, a purge is not durable when the broker answers it.
            *state = QueueState::Messages(0, found + MESSAGES);
            let purged = connection.purge_queue(queue)?;
            ensure!(
                purged == found + MESSAGES,
                "{purged} were purged of {found} and {MESSAGES}"
            );
            ensure!(
                connection.declare_queue(queue, true, true)?.0 == 0,
                "messages remain after a purge"
            );
        }
        _ => {
            *state = QueueState::Unknown;
            let deleted = connection.delete_queue(queue)?;
            ensure!(
                deleted == found + MESSAGES,
                "{deleted} were deleted with the queue of {found} and {MESSAGES}"
            );
            *state = QueueState::Absent;
        }
    }
    Ok(())
}
