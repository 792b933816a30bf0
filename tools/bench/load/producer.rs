//! A connection that publishes.

use std::collections::VecDeque;
use std::io::{ErrorKind, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use warren_amqp::ToClient;

use super::TIMEOUT;
use super::frames::{Frames, METHOD, ReadResult, fail_if_closed};
use super::message::{Batch, Stamp};
use super::stage::{Counter, Stage, now};

/// A connected producer.
#[derive(Debug)]
pub(super) struct Producer {
    pub(super) stream: TcpStream,
    pub(super) frames: Frames,
    pub(super) batch: Batch,
    /// Maximum number of messages in one write. `batch` holds at least as many.
    pub(super) batch_max: u64,
    /// Number of this producer in its messages.
    pub(super) index: u64,
    /// Limit of unconfirmed messages, or 0 without confirms.
    pub(super) window: u64,
    /// Messages per second, or `None` for the maximum rate.
    pub(super) rate: Option<f64>,
    /// Number of messages to publish, or `None` to publish until the load ends.
    pub(super) count: Option<u64>,
}

/// Results of a producer.
#[derive(Debug)]
pub(super) struct Published {
    pub(super) messages: u64,
    /// Sum of the messages' identities.
    pub(super) checksum: u64,
    /// Nanoseconds from sending to confirm during the measurement.
    pub(super) confirm_latency: Histogram<u64>,
}

/// State of a running producer.
struct Run<'a> {
    producer: Producer,
    stage: &'a Stage,
    /// Counts publishes, or confirmed publishes if the channel has confirms.
    done: &'a Counter,
    started: u64,
    sent: u64,
    checksum: u64,
    unconfirmed: Unconfirmed,
    latency: Histogram<u64>,
    /// End of the last time that the broker blocked the producer. The latency of messages due
    /// before counts from their due time.
    blocked_until: u64,
}

/// Send times of unconfirmed messages.
#[derive(Debug, Default)]
struct Unconfirmed {
    /// Times in order of delivery tags, or 0 after an early confirm.
    sent: VecDeque<u64>,
    /// Delivery tag before the oldest.
    before: u64,
    count: u64,
}

impl Producer {
    /// Publishes until it has sent its count or `stage` stops it, then waits for the remaining
    /// confirms.
    ///
    /// # Errors
    /// The broker rejects a message, closes the connection, or does not respond for half a minute.
    pub(super) fn run(self, stage: &Stage, done: &Counter) -> Result<(Self, Published)> {
        self.stream
            .set_write_timeout(Some(TIMEOUT))
            .context("set a timeout")?;
        let mut run = Run {
            producer: self,
            stage,
            done,
            started: now(),
            sent: 0,
            checksum: 0,
            unconfirmed: Unconfirmed::default(),
            latency: super::histogram(),
            blocked_until: 0,
        };
        run.publish_all()?;
        run.wait_for_confirms()?;
        let Run {
            producer,
            sent,
            checksum,
            latency,
            ..
        } = run;
        Ok((
            producer,
            Published {
                messages: sent,
                checksum,
                confirm_latency: latency,
            },
        ))
    }
}

impl Run<'_> {
    fn publish_all(&mut self) -> Result<()> {
        while !self.stage.is_over() && self.left() > 0 {
            if self.free_window() == 0 {
                // The wait ends with the socket's timeout, so that the loop can check the stage.
                self.producer.frames.wait(&self.producer.stream)?;
                self.read_confirms()?;
                self.blocked_until = now();
                continue;
            }
            let at = now();
            let count = self
                .is_due(at)
                .min(self.free_window())
                .min(self.left())
                .min(self.producer.batch_max);
            if count == 0 {
                self.wait_until_due(at)?;
                continue;
            }
            self.stage.wait_for_capacity(count);
            if self.stage.is_over() {
                break;
            }
            self.publish(count, now())?;
            if self.producer.window > 0
                && self.producer.frames.read_available(&self.producer.stream)? == ReadResult::Data
            {
                self.read_confirms()?;
            }
        }
        Ok(())
    }

    fn left(&self) -> u64 {
        self.producer
            .count
            .map_or(u64::MAX, |count| count - self.sent)
    }

    fn free_window(&self) -> u64 {
        if self.producer.window == 0 {
            u64::MAX
        } else {
            self.producer.window - self.unconfirmed.count
        }
    }

    /// Number of messages that the rate allows at the time `at`.
    fn is_due(&self, at: u64) -> u64 {
        let due = |rate| ((at - self.started) as f64 * rate / 1e9) as u64 + 1;
        self.producer
            .rate
            .map_or(u64::MAX, |rate| due(rate).saturating_sub(self.sent))
    }

    /// Time at which the rate allows message `number`, counted from 0.
    fn due(&self, number: u64) -> u64 {
        self.producer
            .rate
            .map_or(0, |rate| self.started + (number as f64 * 1e9 / rate) as u64)
    }

    fn publish(&mut self, count: u64, at: u64) -> Result<()> {
        for position in 0..count {
            let due = self.due(self.sent);
            self.sent += 1;
            // Latency includes delays by the broker, but not by this program's timer.
            let sent = if self.producer.rate.is_some() && due < self.blocked_until {
                due
            } else {
                at
            };
            let stamp = Stamp {
                producer: self.producer.index,
                number: self.sent,
                sent,
            };
            self.producer.batch.stamp(position, stamp);
            self.checksum = self.checksum.wrapping_add(stamp.identity());
            if self.producer.window > 0 {
                self.unconfirmed.add(sent);
            }
        }
        if let Err(error) = (&self.producer.stream).write_all(self.producer.batch.bytes(count)) {
            // The broker may have sent a reason before it closed the connection.
            self.producer.frames.read_available(&self.producer.stream)?;
            self.read_confirms()?;
            ensure!(
                error.kind() != ErrorKind::WouldBlock,
                "the broker blocked it after about {} messages, and did not read for {} s",
                self.sent,
                TIMEOUT.as_secs()
            );
            return Err(error).context("the broker accepts no more messages");
        }
        if self.producer.rate.is_some() {
            self.blocked_until = now();
        }
        if self.producer.window == 0 {
            self.done.add(count);
        }
        Ok(())
    }

    /// Waits until the next message is due or the socket is readable.
    fn wait_until_due(&mut self, at: u64) -> Result<()> {
        let rest = Duration::from_nanos(self.due(self.sent).saturating_sub(at).max(1));
        let timeout = Timespec {
            tv_sec: rest.as_secs().cast_signed(),
            tv_nsec: i64::from(rest.subsec_nanos()),
        };
        let mut readable = [PollFd::new(&self.producer.stream, PollFlags::IN)];
        if poll(&mut readable, Some(&timeout)).context("wait for the broker")? > 0 {
            self.producer.frames.read_available(&self.producer.stream)?;
            self.read_confirms()?;
        }
        Ok(())
    }

    fn read_confirms(&mut self) -> Result<()> {
        let mut confirmed = 0;
        let at = now();
        while let Some(frame) = self.producer.frames.next()? {
            if frame.kind != METHOD {
                continue;
            }
            let ToClient::BasicAck(ack) = ToClient::decode(frame.payload)? else {
                fail_if_closed(frame.payload)?;
                continue;
            };
            let measure = self.stage.is_measuring();
            confirmed += self
                .unconfirmed
                .confirm(ack.delivery_tag, ack.multiple, |sent| {
                    if measure {
                        self.latency.saturating_record(at.saturating_sub(sent));
                    }
                })?;
        }
        if confirmed > 0 {
            self.done.add(confirmed);
        }
        Ok(())
    }

    fn wait_for_confirms(&mut self) -> Result<()> {
        let mut progress = now();
        while self.unconfirmed.count > 0 {
            let before = self.unconfirmed.count;
            self.producer.frames.wait(&self.producer.stream)?;
            self.read_confirms()?;
            if self.unconfirmed.count < before {
                progress = now();
            } else if now() - progress > TIMEOUT.as_nanos() as u64 {
                bail!(
                    "{before} messages were not confirmed within {} s",
                    TIMEOUT.as_secs()
                );
            }
        }
        Ok(())
    }
}

impl Unconfirmed {
    fn add(&mut self, sent: u64) {
        self.sent.push_back(sent);
        self.count += 1;
    }

    /// Handles a confirm and calls `each` with the send times of its messages. Returns their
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
