//! The connection that publishes.

use std::collections::VecDeque;
use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hdrhistogram::Histogram;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use warren_amqp::ToClient;

use super::endpoint::{Endpoint, Stream};
use super::frames::{Frames, METHOD, ReadResult, fail_if_closed};
use super::message::{Batch, Stamp};
use super::{Load, POLL_INTERVAL, Progress, TIMEOUT, histogram, now};

/// Number of unconsumed messages at which [`Goal::Sustain`] pauses.
const QUEUED_MAX: u64 = 5_000;

/// How much to publish, and when. Times are nanoseconds of the monotonic clock.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal {
    /// `count` messages, as fast as the broker confirms them.
    Fill { count: u64 },
    /// As fast as the consumers keep up, so that the result is a rate that the broker could sustain.
    Sustain { until: u64 },
    /// `count` messages at `rate` per second. Each is stamped with its time in this schedule, even if the producer sends it
    /// later. A stall therefore counts against every message that it delays, and there is no coordinated omission.
    Schedule { start: u64, rate: u64, count: u64 },
}

/// A connected producer.
pub(super) struct Producer {
    stream: Box<dyn Stream>,
    socket: TcpStream,
    frames: Frames,
    batch: Batch,
    /// Limit of unconfirmed messages.
    window: u64,
    sent: u64,
    unconfirmed: Unconfirmed,
    latency: Histogram<u64>,
}

/// Due times of unconfirmed messages.
#[derive(Debug, Default)]
struct Unconfirmed {
    /// Times in order of delivery tags, or 0 after an early confirm.
    sent: VecDeque<u64>,
    /// Delivery tag before the oldest.
    before: u64,
    count: u64,
}

impl Producer {
    /// Connects and enables confirms.
    pub(super) fn connect(endpoint: &Endpoint, load: &Load) -> Result<Self> {
        let (mut connection, socket) = endpoint.connect()?;
        connection.confirm_select()?;
        let (stream, received) = connection.into_parts();
        Ok(Self {
            stream,
            socket,
            frames: Frames::new(&received),
            batch: Batch::new(load.size)?,
            window: load.window,
            sent: 0,
            unconfirmed: Unconfirmed::default(),
            latency: histogram(),
        })
    }

    /// Publishes until it reaches `goal`, and waits for the remaining confirms. Returns the confirm latencies.
    ///
    /// # Errors
    /// The broker rejects a message, closes the connection, or stops responding.
    pub(super) fn run(mut self, goal: Goal, progress: &Progress) -> Result<Histogram<u64>> {
        let mut published = Instant::now();
        loop {
            let at = now();
            // The number of the last message that may be sent now, and the time until there may be another.
            let (last, pause) = match goal {
                Goal::Fill { count } | Goal::Schedule { count, .. } if self.sent == count => break,
                Goal::Sustain { until } if at >= until => break,
                Goal::Fill { count } => (count, POLL_INTERVAL),
                Goal::Sustain { .. } => (progress.counts().1 + QUEUED_MAX, POLL_INTERVAL),
                Goal::Schedule { start, rate, count } => {
                    let due = (at - start) * rate / 1_000_000_000 + 1;
                    let pause = goal.due(self.sent, at).saturating_sub(at);
                    (due.min(count), Duration::from_nanos(pause))
                }
            };
            let free = self.window - self.unconfirmed.count;
            let count = (last - self.sent).min(free).min(self.batch.capacity());
            if count > 0 {
                self.publish(count, goal, at)?;
                published = Instant::now();
            } else if free == 0 || self.is_readable_within(pause)? {
                self.read_confirms(progress)?;
            }
            ensure!(published.elapsed() < TIMEOUT, "deliveries have stopped");
        }
        while self.unconfirmed.count > 0 {
            self.read_confirms(progress)?;
        }
        Ok(self.latency)
    }

    fn publish(&mut self, count: u64, goal: Goal, at: u64) -> Result<()> {
        for position in 0..count {
            let due = goal.due(self.sent, at);
            self.sent += 1;
            let number = self.sent;
            self.batch.stamp(position, Stamp { number, due });
            self.unconfirmed.add(due);
        }
        self.stream
            .write_all(self.batch.bytes(count))
            .context("the broker accepts no more messages")
    }

    fn is_readable_within(&self, timeout: Duration) -> Result<bool> {
        let mut readable = [PollFd::new(&self.socket, PollFlags::IN)];
        let timeout = Timespec::try_from(timeout)?;
        Ok(poll(&mut readable, Some(&timeout)).context("wait for the broker")? > 0)
    }

    /// Waits for bytes from the broker, and handles the confirms among them.
    fn read_confirms(&mut self, progress: &Progress) -> Result<()> {
        ensure!(
            self.frames.wait(&mut self.stream)? == ReadResult::Data,
            "{} messages were not confirmed within {TIMEOUT:?}",
            self.unconfirmed.count
        );
        let at = now();
        while let Some(frame) = self.frames.next()? {
            if frame.kind != METHOD {
                continue;
            }
            let ToClient::BasicAck(ack) = ToClient::decode(frame.payload)? else {
                fail_if_closed(frame.payload)?;
                continue;
            };
            let record = |due| progress.record(&mut self.latency, due, at);
            let confirmed = self
                .unconfirmed
                .confirm(ack.delivery_tag, ack.multiple, record)?;
            progress.confirmed.fetch_add(confirmed, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Goal {
    /// Time at which the message after the first `sent` ones is due. Without a schedule, that is `now`.
    fn due(self, sent: u64, now: u64) -> u64 {
        match self {
            Self::Schedule { start, rate, .. } => start + sent * 1_000_000_000 / rate,
            Self::Fill { .. } | Self::Sustain { .. } => now,
        }
    }
}

impl Unconfirmed {
    fn add(&mut self, sent: u64) {
        self.sent.push_back(sent);
        self.count += 1;
    }

    /// Handles a confirm and calls `each` with the due times of its messages. Returns their
    /// number.
    fn confirm(&mut self, tag: u64, multiple: bool, mut each: impl FnMut(u64)) -> Result<u64> {
        let position = tag
            .checked_sub(self.before + 1)
            .filter(|position| *position < self.sent.len() as u64);
        let position = position
            .with_context(|| format!("confirm {tag} does not match an unconfirmed message"))?;
        let mut confirmed = 0;
        let first = if multiple { 0 } else { position };
        for sent in self.sent.range_mut(first as usize..=position as usize) {
            ensure!(multiple || *sent != 0, "message {tag} was confirmed twice");
            if *sent != 0 {
                each(std::mem::take(sent));
                confirmed += 1;
            }
        }
        while self.sent.front() == Some(&0) {
            self.sent.pop_front();
            self.before += 1;
        }
        self.count -= confirmed;
        Ok(confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_is_counted_once_for_any_order_of_confirms() {
        let mut unconfirmed = Unconfirmed::default();
        (1..=5).for_each(|sent| unconfirmed.add(sent * 10));
        let mut seen = Vec::new();
        let mut confirm =
            |tag, multiple| unconfirmed.confirm(tag, multiple, |sent| seen.push(sent));
        assert_eq!(confirm(3, false).unwrap(), 1);
        assert_eq!(confirm(2, true).unwrap(), 2);
        assert!(confirm(3, false).is_err(), "confirmed twice");
        assert!(confirm(6, true).is_err(), "never sent");
        assert_eq!(confirm(5, true).unwrap(), 2);
        assert_eq!(seen, [30, 10, 20, 40, 50]);
        assert_eq!((unconfirmed.count, unconfirmed.before), (0, 5));
    }
}
