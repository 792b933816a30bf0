//! Moves the messages of one queue after the other.
//!
//! A message is acknowledged only after another queue has confirmed it: either its destination or, if that rejects it, a
//! quarantine queue in the broker that it came from.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use tokio::time::{Instant, sleep};
use warren_amqp::{ToServer, Value, queue};
use warren_core::limits::NAME_BYTES;
use warren_node::alarms::memory_shares::MemoryReservation;
use warren_node::limits::INPUT_MEMORY_PAUSE;
use warren_node::overload::input_memory::InputMemory;
use warren_transfer::amqp_client::CHANNEL;

use super::addresses::Addresses;
use super::reader::{Message, Round, Withheld, count, last_message};
use super::writer::{Answer, Writer, origin_offset, restore_address};
use super::{Brokers, LengthLimit, Link, QueueKey, Side, in_time};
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

/// Time for which a batch waits for another message.
const BATCH_TIME: Duration = Duration::from_millis(2);

/// The move of a queue's messages.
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
    /// The limit of the destination.
    pub(crate) length_limit: Option<LengthLimit>,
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
    /// Messages may have returned to the queue.
    pub(crate) has_consumed: bool,
    /// Messages that another queue has confirmed, including repetitions.
    pub(crate) taken: u64,
    /// A message has the property `expiration`.
    pub(crate) has_expiration: bool,
    /// RabbitMQ has delivered a message for the third time.
    pub(crate) has_returned_twice: bool,
    /// A message could not keep its exchange.
    pub(crate) has_changed_exchange: bool,
    /// A round is complete.
    pub(crate) has_progressed: bool,
    /// The destination gets more messages than its length limit keeps.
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

/// The messages of a mover on their way to other queues.
struct Output<'a> {
    here: &'a MigrationHandles,
    destination: Writer<'a>,
    quarantine: Writer<'a>,
    batch: Vec<Message>,
    batch_bytes: usize,
    /// The memory for a large message at the end of the batch.
    memory: Option<MemoryReservation>,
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
            self.links().into_iter().for_each(Link::abandon);
            self.output.outcome.has_consumed &= !error.is::<Withheld>();
            self.output.outcome.error = Some(error);
        }
        self.output.outcome.has_changed_exchange = self.output.destination.has_return_exchange;
        std::mem::take(&mut self.output.outcome)
    }

    pub(crate) async fn close(mut self) {
        for link in self.links() {
            link.close().await;
        }
    }

    fn links(&mut self) -> [&mut Link<'a>; 3] {
        [
            &mut self.origin,
            &mut self.output.destination.link,
            &mut self.output.quarantine.link,
        ]
    }

    async fn move_messages(&mut self, job: &mut Job, until: Instant) -> Result<()> {
        self.origin.lead_to(job.from, &job.vhost, "").await;
        self.output.open(job).await?;
        let mut length = job.messages;
        if let Some(limit) = job.length_limit {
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
            if let Some(limit) = job.length_limit {
                window = window.min(saturated(limit.window(length, self.output.largest_bytes)));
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
        // Even if the origin is lost, its messages go on. They may be about to reach their delivery limit.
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
                bail!("this broker blocks publishers: {reason}")
            }
            _ => Ok(()),
        }
    }

    /// Passes on the messages of a round, except for the last batch.
    async fn receive(
        &mut self,
        round: &mut Round<'_>,
        job: &mut Job,
        is_from_warren: bool,
    ) -> Result<()> {
        while let Some(message) = round.next().await? {
            self.largest_bytes = self.largest_bytes.max(message.body_bytes);
            self.outcome.has_expiration |= message.has_expiration();
            self.outcome.has_returned_twice |= !is_from_warren && message.has_returned_twice();
            if let Some(copy) = job.stream
                && message.offset()? >= copy.last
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

    /// Reads the body of a message, and adds the message to the batch. One that is too large for this broker goes on at once.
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
            restore_address(&mut message);
        }
        let (limit, setting) = self.largest_body();
        if message.body_bytes > limit {
            self.flush(job).await?;
            // A stream keeps the message, so an abort would duplicate it there.
            message.is_redelivered |= job.stream.is_some();
            let writer = match job.to {
                Side::Source => &mut self.destination,
                Side::Here => self.quarantine_for(job, format!(
                    "a message has {} bytes, but this broker accepts only {limit}. Raise its {setting}", message.body_bytes
                ))?,
            };
            require_confirm(&writer.relay(&message, round).await?)?;
            return self.confirm(&message, job);
        }
        if message.body_bytes > MIGRATION_BATCH_BYTES as u64 {
            self.memory = Some(self.reserve(message.body_bytes).await?);
        }
        while let Some(part) = round.body_part().await? {
            self.batch_bytes += part.len();
            message.body.push(part);
        }
        self.batch_bytes += message.header.len();
        self.batch.push(message);
        Ok(())
    }

    /// Returns the size of the largest body that this broker can receive, in bytes, and the setting that limits it.
    fn largest_body(&self) -> (u64, &'static str) {
        let configured = self.here.amqp.message_limits.body_bytes;
        // The memory limit is 0 before the first measurement.
        match InputMemory::limit(self.here.alarms.memory().limit) {
            in_memory @ 1.. if in_memory < configured => (in_memory, "memory limit"),
            _ => (configured, "max_message_bytes"),
        }
    }

    async fn reserve(&mut self, bytes: u64) -> Result<MemoryReservation> {
        let until = Instant::now() + MIGRATION_TIMEOUT;
        while Instant::now() < until {
            if let Some(memory) = self.here.alarms.try_reserve_response(bytes) {
                return Ok(memory);
            }
            sleep(INPUT_MEMORY_PAUSE).await;
        }
        bail!("this broker has no memory for a message of {bytes} bytes. Raise its memory limit")
    }

    /// Publishes the batch, and quarantines the rejected messages.
    async fn flush(&mut self, job: &mut Job) -> Result<()> {
        let mut batch = std::mem::take(&mut self.batch);
        let _memory = self.memory.take();
        self.batch_bytes = 0;
        if batch.is_empty() {
            return Ok(());
        }
        let answers = self
            .destination
            .write(&mut batch)
            .await
            .context("the destination does not confirm")?;
        for (message, answer) in batch.iter_mut().zip(answers) {
            if let Answer::Refused(reason) = answer {
                // A queue that fails can refuse a message that it has stored.
                message.is_redelivered = true;
                let answers = self
                    .quarantine_for(job, reason)?
                    .write(std::slice::from_mut(message))
                    .await
                    .context("cannot quarantine a message")?;
                answers.iter().try_for_each(require_confirm)?;
            }
            self.confirm(message, job)?;
        }
        Ok(())
    }

    /// Records that another queue has a message, and all before it.
    fn confirm(&mut self, message: &Message, job: &mut Job) -> Result<()> {
        self.confirmed = Some(message.tag);
        self.outcome.taken += 1;
        job.messages = job.messages.saturating_sub(1);
        if let Some(copy) = &mut job.stream {
            copy.next = copy.next.max(message.offset()?.saturating_add(1));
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

/// Returns whether the destination has a message of a stream: it was copied before, or has come from there.
fn is_at_destination(message: &Message, job: &Job) -> Result<bool> {
    let Some(copy) = job.stream else {
        return Ok(false);
    };
    let offset = message.offset()?;
    Ok(offset < copy.next || origin_offset(message, copy.id).is_some())
}

fn require_confirm(answer: &Answer) -> Result<()> {
    match answer {
        Answer::Confirmed => Ok(()),
        Answer::Refused(reason) => {
            bail!("a message can be neither moved nor quarantined: {reason}")
        }
        Answer::Missing => bail!("a message has no confirm"),
    }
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
