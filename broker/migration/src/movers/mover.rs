//! Drains one queue after another.
//!
//! A message is acknowledged only after another queue has confirmed it: either its destination or, if that rejects it, a
//! quarantine queue in the broker that it came from.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::time::{Instant, sleep};
use warren_amqp::{Header, ToServer, Value, queue};
use warren_amqp_client::{CHANNEL, ClientError};
use warren_budget::{Charge, Class};
use warren_queue::Amount;
use warren_server::limits::INPUT_MEMORY_PAUSE;
use warren_topology::limits::NAME_BYTES;
use warren_transfer::capacity::Capacity;
use warren_transfer::message::Message;

use super::addresses::Addresses;
use super::reader::{Round, Withheld, count, last_message};
use super::writer::{Writer, Written, origin_offset, restore_address};
use super::{Brokers, Link, QueueKey, Side, in_time};
use crate::handles::MigrationHandles;
use crate::limits::{
    MIGRATION_BATCH_BYTES, MIGRATION_TIMEOUT, MIGRATION_WINDOW, MIGRATION_WINDOW_BYTES,
};
use crate::snapshot::Snapshot;

/// The size of a job's first round, and the factor by which rounds grow. Starting small means that a connection that keeps
/// failing uses up the delivery limit of only a few messages.
const WINDOW_GROWTH: u16 = 8;

/// Target duration of a round. Rounds can't be interrupted, so clients may wait this much longer than the maximum pause.
const ROUND_TIME: Duration = Duration::from_secs(4);

/// How long a batch waits for another message.
const BATCH_TIME: Duration = Duration::from_millis(2);

/// Near a `drop-head` limit, a round takes at most the free space divided by this. Its messages arrive twice after a
/// failure, and the duplicates must not push others out.
const FREE_SPACE_DIVISOR: u64 = 4;

/// A round may always take the limit divided by this. A full queue would otherwise move one message per disk sync.
const LIMIT_DIVISOR: u64 = 1_000;

/// The transfer of one queue's messages.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub(crate) vhost: String,
    pub(crate) from: Side,
    pub(crate) queue: String,
    pub(crate) to: Side,
    /// The queue that gets the messages.
    pub(crate) destination: String,
    /// The queue at `from` for the messages that the destination refuses.
    pub(crate) quarantine: String,
    /// Messages that are still to move. For a stream, an estimate.
    pub(crate) messages: u64,
    pub(crate) is_auto_delete: bool,
    /// The capacity of the empty destination, if it drops its oldest messages at a length limit.
    pub(crate) length_limit: Option<Capacity>,
    pub(crate) stream: Option<StreamCopy>,
}

/// The part of a stream that is still to be copied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamCopy {
    /// Identifies this copy for deduplication. It stays the same across restarts.
    pub(crate) id: u128,
    pub(crate) next: i64,
    pub(crate) last: i64,
}

impl StreamCopy {
    /// Returns whether the stream ends before messages that were copied already.
    pub(crate) fn has_shrunk(&self) -> bool {
        self.last.saturating_add(1) < self.next
    }
}

impl Job {
    pub(crate) fn key(&self) -> QueueKey {
        (self.from, self.vhost.clone(), self.queue.clone())
    }

    /// Returns whether this job retries quarantined messages.
    pub(crate) fn is_quarantine(&self) -> bool {
        self.queue == self.quarantine
    }

    pub(crate) fn is_done(&self) -> bool {
        match self.stream {
            Some(copy) => copy.next > copy.last,
            None => self.messages == 0,
        }
    }
}

/// The result of a job.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// Whether messages may have been requeued.
    pub(crate) has_consumed: bool,
    /// Messages that another queue has confirmed, including repetitions.
    pub(crate) taken: u64,
    /// Whether any message has a TTL of its own.
    pub(crate) has_expiration: bool,
    /// Whether RabbitMQ has delivered a message for the third time.
    pub(crate) has_returned_twice: bool,
    /// Whether any message had to be published through another exchange.
    pub(crate) has_changed_exchange: bool,
    /// Whether at least one round completed.
    pub(crate) has_progressed: bool,
    /// Whether the destination receives more messages than its length limit keeps.
    pub(crate) overflows: bool,
    /// The reason for the last quarantined message.
    pub(crate) refusal: Option<String>,
    pub(crate) error: Option<anyhow::Error>,
}

/// The connections for one job at a time.
pub(crate) struct Mover<'a> {
    origin: Link<'a>,
    output: Output<'a>,
}

/// The publishing half of a [`Mover`].
struct Output<'a> {
    here: &'a MigrationHandles,
    destination: Writer<'a>,
    quarantine: Writer<'a>,
    batch: Vec<Message>,
    batch_bytes: usize,
    /// The memory for a large message at the end of the batch.
    memory: Option<Charge>,
    /// The delivery tag up to which the origin may forget the messages.
    confirmed: Option<u64>,
    /// Size of the largest body in the last round, in bytes.
    largest_bytes: u64,
    outcome: Outcome,
}

impl<'a> Mover<'a> {
    /// `has_clients`: applications can connect to the source.
    pub(crate) fn new(brokers: &'a Brokers<'a>, source: &'a Snapshot, has_clients: bool) -> Self {
        let addresses = Addresses {
            source,
            has_clients,
        };
        Self {
            origin: brokers.link(Side::Here, ""),
            output: Output {
                here: brokers.here,
                destination: Writer::new(brokers.link(Side::Here, ""), addresses),
                quarantine: Writer::new(brokers.link(Side::Here, ""), addresses),
                batch: Vec::new(),
                batch_bytes: 0,
                memory: None,
                confirmed: None,
                largest_bytes: 0,
                outcome: Outcome::default(),
            },
        }
    }

    /// Moves messages until the job is done or `until` has passed, and updates the job.
    pub(crate) async fn run(&mut self, job: &mut Job, until: Instant) -> Outcome {
        if let Err(error) = self.move_messages(job, until).await {
            self.origin.abandon();
            self.output.destination.abandon();
            self.output.quarantine.abandon();
            self.output.outcome.has_consumed &= !error.is::<Withheld>();
            self.output.outcome.error = Some(error);
        }
        self.output.outcome.has_changed_exchange = self.output.destination.has_return_exchange;
        std::mem::take(&mut self.output.outcome)
    }

    pub(crate) async fn close(mut self) {
        self.origin.close().await;
        self.output.destination.link.close().await;
        self.output.quarantine.link.close().await;
    }

    async fn move_messages(&mut self, job: &mut Job, until: Instant) -> Result<()> {
        self.origin.lead_to(job.from, &job.vhost, "").await;
        self.output.open(job).await?;
        let mut length = job.messages;
        let limit = job.length_limit.as_ref().map(Capacity::free);
        if let Some(limit) = limit {
            length += count(
                self.output.destination.link.client().await?,
                &job.destination,
            )
            .await?
            .ready;
            self.output.outcome.overflows = length > limit.messages;
        }
        let mut window = WINDOW_GROWTH;
        while !job.is_done() {
            if let Some(limit) = limit {
                window = window.min(window_near_limit(limit, length, self.output.largest_bytes));
            }
            self.output.check_alarms(job)?;
            let begin = Instant::now();
            self.move_round(job, window).await?;
            // The answer also proves that the acknowledgements have arrived.
            let ready = count(self.origin.client().await?, &job.queue).await?.ready;
            self.output.outcome.has_progressed = true;
            if job.stream.is_none() {
                job.messages = job.messages.min(ready);
            }
            if Instant::now() >= until {
                break;
            }
            window = next_window(window, begin.elapsed(), self.output.largest_bytes);
        }
        if job.is_quarantine() && job.is_done() && self.output.outcome.refusal.is_none() {
            let delete = ToServer::QueueDelete(queue::Delete {
                queue: &job.queue,
                if_unused: true,
                if_empty: true,
                no_wait: false,
            });
            in_time(
                self.origin
                    .client()
                    .await?
                    .request(CHANNEL, delete, |_| true),
            )
            .await?;
        }
        Ok(())
    }

    async fn move_round(&mut self, job: &mut Job, window: u16) -> Result<()> {
        let client = self.origin.client().await?;
        let is_from_warren = client.is_warren();
        let queue = job.queue.clone();
        let wanted = window.min(saturated(job.messages));
        let output = &mut self.output;
        output.outcome.has_consumed = true;
        output.largest_bytes = 0;
        let mut round = match job.stream {
            Some(copy) => {
                Round::consume(client, &queue, window, Some(Value::I64(copy.next))).await?
            }
            None if job.is_auto_delete => Round::get(client, &queue, wanted),
            None => Round::consume(client, &queue, wanted, None).await?,
        };
        let received = output.receive(&mut round, job, is_from_warren).await;
        // Publish what we have even if the origin disconnected, since those messages may be near their delivery limit.
        let published = output.flush(job).await;
        if let Some(tag) = output.confirmed.take() {
            round.stop().await;
            round.acknowledge(tag).await;
        }
        received.and(published)
    }
}

impl<'a> Output<'a> {
    /// Connects to the destination before any message is taken.
    async fn open(&mut self, job: &mut Job) -> Result<()> {
        self.quarantine
            .select(job.from, &job.vhost, &job.quarantine, None)
            .await;
        let copy = job.stream.map(|copy| copy.id);
        self.destination
            .select(job.to, &job.vhost, &job.destination, copy)
            .await;
        self.destination.open().await?;
        if let (Side::Source, Some(copy)) = (job.to, &mut job.stream) {
            let last = last_message(self.destination.link.client().await?, &job.queue).await?;
            if let Some(offset) = last.and_then(|last| origin_offset(&last, copy.id)) {
                copy.next = copy.next.max(offset.saturating_add(1));
            }
        }
        Ok(())
    }

    fn check_alarms(&self, job: &Job) -> Result<()> {
        let of_vhost = self
            .here
            .quotas
            .get(&job.vhost)
            .and_then(|quota| quota.alarm());
        match self.here.alarms.current().reason().or(of_vhost) {
            Some(reason) if job.to == Side::Here => {
                bail!("this broker is blocking publishers: {reason}")
            }
            _ => Ok(()),
        }
    }

    /// Publishes the messages of a round, leaving the last batch for the caller to flush.
    async fn receive(
        &mut self,
        round: &mut Round<'_>,
        job: &mut Job,
        is_from_warren: bool,
    ) -> Result<()> {
        while let Some(message) = round.next().await? {
            self.largest_bytes = self.largest_bytes.max(message.body_size()? as u64);
            self.outcome.has_expiration |= has_expiration(&message);
            self.outcome.has_returned_twice |= !is_from_warren && has_returned_twice(&message);
            if let Some(copy) = job.stream
                && offset(&message)? >= copy.last
            {
                round.stop().await;
            }
            self.add(message, round, job).await?;
            if self.batch_bytes >= MIGRATION_BATCH_BYTES
                || !round.has_next_within(BATCH_TIME).await?
            {
                self.flush(job).await?;
                // A queue with an ordering key delivers a message only after the acknowledgement of the one before. Warren does
                // not count the deliveries that a cancellation returns.
                if is_from_warren && let Some(tag) = self.confirmed.take() {
                    round.acknowledge(tag).await;
                }
            }
        }
        Ok(())
    }

    /// Reads a message's body and adds it to the batch. A message too large for this broker is relayed instead.
    async fn add(
        &mut self,
        mut message: Message,
        round: &mut Round<'_>,
        job: &mut Job,
    ) -> Result<()> {
        if is_at_destination(&message, job)? {
            self.flush(job).await?;
            return self.confirm(&message, job);
        }
        if job.is_quarantine() {
            restore_address(&mut message)?;
        }
        let body_bytes = message.body_size()? as u64;
        let (limit, setting) = self.largest_body();
        if body_bytes > limit {
            self.flush(job).await?;
            // A stream keeps the message, so an abort would duplicate it there.
            message.is_redelivered |= job.stream.is_some();
            let writer = match job.to {
                Side::Source => &mut self.destination,
                Side::Here => self.quarantine_for(job, format!(
                    "a message has {body_bytes} bytes, but this broker accepts only {limit}. Raise its {setting}"
                ))?,
            };
            let written = writer.relay(message, round).await?;
            return self.require_confirms(written, job);
        }
        if body_bytes > MIGRATION_BATCH_BYTES as u64 {
            self.memory = Some(self.reserve(body_bytes).await?);
        }
        message.body.reserve_exact(message.body_size()?);
        while let Some(part) = round.body_part().await? {
            message.body.extend_from_slice(&part);
        }
        self.batch_bytes += message.header.len() + message.body.len();
        self.batch.push(message);
        Ok(())
    }

    /// Returns the size of the largest body that this broker can receive, in bytes, and the setting that limits it.
    fn largest_body(&self) -> (u64, &'static str) {
        let configured = self.here.amqp.message_limits.body_bytes;
        let budget = &self.here.alarms.budget;
        let in_memory = budget.usage(Class::IncompleteInput).ceiling;
        if in_memory < configured {
            (in_memory, "memory limit")
        } else {
            (configured, "max_message_bytes")
        }
    }

    async fn reserve(&mut self, bytes: u64) -> Result<Charge> {
        let until = Instant::now() + MIGRATION_TIMEOUT;
        while Instant::now() < until {
            if let Some(memory) = self.here.alarms.budget.try_charge(Class::Tasks, bytes) {
                return Ok(memory);
            }
            sleep(INPUT_MEMORY_PAUSE).await;
        }
        bail!(
            "this broker does not have enough memory for a message of {bytes} bytes. Raise its memory limit"
        )
    }

    /// Publishes the batch, and quarantines the rejected messages.
    async fn flush(&mut self, job: &mut Job) -> Result<()> {
        let batch = std::mem::take(&mut self.batch);
        let _memory = self.memory.take();
        self.batch_bytes = 0;
        if batch.is_empty() {
            return Ok(());
        }
        let written = self.destination.write(batch).await;
        for (mut message, refusal) in
            written.context("failed to get publisher confirms from the destination")?
        {
            let Some(reason) = refusal else {
                self.confirm(&message, job)?;
                continue;
            };
            // A failing queue can nack a message that it has stored.
            message.is_redelivered = true;
            let written = self.quarantine_for(job, reason)?.write(vec![message]).await;
            self.require_confirms(written.context("cannot quarantine a message")?, job)?;
        }
        Ok(())
    }

    /// Records messages that have nowhere else to go, and fails if one was refused.
    fn require_confirms(&mut self, written: Vec<Written>, job: &mut Job) -> Result<()> {
        for (message, refusal) in written {
            if let Some(reason) = refusal {
                bail!("failed to move or quarantine a message: {reason}");
            }
            self.confirm(&message, job)?;
        }
        Ok(())
    }

    /// Records that a message, and every earlier one, is safe in another queue.
    fn confirm(&mut self, message: &Message, job: &mut Job) -> Result<()> {
        self.confirmed = Some(message.tag);
        self.outcome.taken += 1;
        job.messages = job.messages.saturating_sub(1);
        if let Some(copy) = &mut job.stream {
            copy.next = copy.next.max(offset(message)?.saturating_add(1));
        }
        Ok(())
    }

    /// Records the reason for quarantining a message, and returns the writer for it.
    fn quarantine_for(&mut self, job: &Job, reason: String) -> Result<&mut Writer<'a>> {
        ensure!(
            job.quarantine.len() <= NAME_BYTES,
            "the queue's name is too long to quarantine a message: {reason}"
        );
        self.outcome.refusal = Some(reason);
        Ok(&mut self.quarantine)
    }
}

/// Returns the number of messages for the next round, after one of `window` messages has taken `elapsed`.
fn next_window(window: u16, elapsed: Duration, largest_bytes: u64) -> u16 {
    let in_memory = MIGRATION_WINDOW_BYTES / largest_bytes.max(1);
    let in_time = (ROUND_TIME * u32::from(window)).div_duration_f64(elapsed) as u64;
    (window * WINDOW_GROWTH)
        .min(saturated(in_memory.min(in_time)))
        .clamp(1, MIGRATION_WINDOW)
}

/// Returns whether the destination already has a stream message, because it was copied earlier or came from there.
fn is_at_destination(message: &Message, job: &Job) -> Result<bool> {
    let Some(copy) = job.stream else {
        return Ok(false);
    };
    let offset = offset(message)?;
    Ok(offset < copy.next || origin_offset(message, copy.id).is_some())
}

/// Returns the size of a round whose destination will hold `length` messages of about `body_bytes` each.
fn window_near_limit(limit: Amount, length: u64, body_bytes: u64) -> u16 {
    let limit = limit.messages.min(limit.bytes / body_bytes.max(1));
    let window =
        (limit.saturating_sub(length) / FREE_SPACE_DIVISOR).max(limit.max(length) / LIMIT_DIVISOR);
    saturated(window.max(1))
}

/// Returns the offset of a message from a stream.
fn offset(message: &Message) -> Result<i64, ClientError> {
    message.offset().ok_or(ClientError::Malformed)
}

fn has_expiration(message: &Message) -> bool {
    Header::decode(&message.header)
        .is_ok_and(|it| matches!(it.properties.expiration(), Ok(Some(_))))
}

/// Returns whether a quorum queue has counted two or more requeues. RabbitMQ 4.3 counts some only in `x-acquired-count`.
fn has_returned_twice(message: &Message) -> bool {
    message.is_redelivered
        && ["x-delivery-count", "x-acquired-count"]
            .into_iter()
            .filter_map(|name| message.header_value(name)?.as_integer())
            .any(|returns| returns >= 2)
}

fn saturated(number: u64) -> u16 {
    u16::try_from(number).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_grows_only_as_far_as_a_round_stays_short() {
        for (seconds, expected) in [(0, 64), (2, 16), (8, 4), (100, 1)] {
            assert_eq!(next_window(8, Duration::from_secs(seconds), 1), expected);
        }
    }
}
