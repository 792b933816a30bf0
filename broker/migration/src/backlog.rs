//! The messages that are in the wrong broker. One pass counts them, and moves them for a few seconds.
//!
//! The lists of RabbitMQ's management API can be five seconds old, so a pass counts over AMQP.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;
use warren_platform::sync::Mutex;

use crate::limits::{MIGRATION_MOVERS, MIGRATION_TIMEOUT};
use crate::movers::{
    Brokers, Job, LengthLimit, Link, Mover, Outcome, Side, StreamCopy, UNDO_EXCHANGE_PREFIX, count,
    last_message,
};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::SourceQueue;
use crate::state::{Phase, State};
use crate::status::{QueueState, QueueStatus};

/// Time after which the movers of a pass begin no further round.
const MOVE_TIME: Duration = Duration::from_secs(4);

/// Queues that one connection counts, at least.
const COUNTED_TOGETHER: usize = 10;

/// Messages from which a queue moves after the streams, which clients always wait for.
const LONG_QUEUE: u64 = 10_000;

/// Pause before the second attempt at a queue. Each further one waits twice as long.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Longest pause between attempts.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(30);

const WAITING: &str = "the queue counts messages that it does not deliver: unacknowledged or delayed ones, or dead letters \
                       whose target is missing or was full. RabbitMQ repeats dead letters after some minutes, \
                       and also counts the messages of a queue that has just lost its node";

/// The queues with messages for the other broker.
#[derive(Default)]
pub(crate) struct Backlog {
    pub(crate) entries: Vec<Entry>,
}

/// A queue of a [`Backlog`].
pub(crate) struct Entry {
    pub(crate) job: Job,
    /// The type of the queue.
    kind: String,
    /// The source drops a message that returns more often.
    delivery_limit: Option<u32>,
    /// The source deletes the queue when it is unused.
    expires: bool,
    /// The broker's own number of all messages, including those that it does not deliver now.
    listed: u64,
    /// Those among them that clients hold.
    unacked: u64,
    pub(crate) consumers: u32,
    /// The queue had ready messages when it was counted.
    pub(crate) had_messages: bool,
    /// The reason why the messages do not move.
    pub(crate) failure: Option<String>,
}

/// The queues whose last attempt has failed, by broker, virtual host and name.
pub(crate) type Retries = BTreeMap<(Side, String, String), Retry>;

/// The next attempt at a queue.
pub(crate) struct Retry {
    /// `None`: after the next request of an administrator.
    at: Option<Instant>,
    /// Attempts in a row that have taken messages, and moved none.
    attempts: u32,
    reason: String,
}

impl Entry {
    pub(crate) fn new(queue: SourceQueue, from: Side, to: Side, state: &State) -> Self {
        let is_stream = queue.kind == "stream";
        let prefix = state.set_aside_prefix();
        let destination = queue
            .name
            .strip_prefix(&prefix)
            .unwrap_or(&queue.name)
            .to_owned();
        let next = state.switch.stream(&queue.vhost, &queue.name).at_source;
        let failure = queue.failed_state().map(|state| format!("the queue has the state '{state}' at the source; start its nodes, or delete it to give up its messages"));
        Self {
            kind: queue.kind,
            delivery_limit: None,
            expires: false,
            listed: if is_stream {
                0
            } else {
                queue.messages.unwrap_or_default()
            },
            unacked: queue.messages_unacknowledged.unwrap_or_default(),
            job: Job {
                vhost: queue.vhost,
                from,
                queue: queue.name,
                to,
                set_aside: prefix + &destination,
                destination,
                messages: 0,
                is_auto_delete: queue.auto_delete,
                length_limit: None,
                stream: is_stream.then_some(StreamCopy {
                    id: 0,
                    next,
                    last: -1,
                    own_from: i64::MAX,
                }),
            },
            consumers: 0,
            had_messages: false,
            failure,
        }
    }

    /// Returns whether the queue has messages that a mover can take now.
    pub(crate) fn is_due(&self) -> bool {
        self.failure.is_none() && !self.job.is_done()
    }

    /// Returns whether the queue may have messages that clients wait for.
    pub(crate) fn is_incomplete(&self) -> bool {
        !self.job.is_set_aside() && (self.failure.is_some() || !self.job.is_done())
    }

    fn key(&self) -> (Side, String, String) {
        (
            self.job.from,
            self.job.vhost.clone(),
            self.job.queue.clone(),
        )
    }

    async fn count(&mut self, link: &mut Link<'_>) -> Result<()> {
        let client = link.client().await?;
        let job = &mut self.job;
        let count = count(client, &job.queue).await?;
        job.messages = count.ready;
        if let Some(copy) = &mut job.stream {
            if let Some(last) = last_message(client, &job.queue).await? {
                copy.last = last.offset()?;
            }
            let offsets = u64::try_from(copy.last.saturating_add(1).saturating_sub(copy.next))
                .unwrap_or_default();
            job.messages = offsets.min(count.ready.max(1));
        } else {
            self.consumers = count.consumers;
        }
        self.had_messages = !job.is_done();
        Ok(())
    }

    /// Records the result of a job, and the time of the next attempt.
    fn record(&mut self, outcome: Outcome, retries: &mut Retries) {
        let earlier = retries.remove(&self.key());
        self.failure = match outcome.error {
            Some(error) => Some(format!("{error:#}")),
            None if self.job.is_set_aside() => outcome.refusal,
            None => None,
        };
        let Some(reason) = &mut self.failure else {
            return;
        };
        let mut attempts = earlier.map_or(0, |it| it.attempts);
        if outcome.has_progressed && !self.job.is_set_aside() {
            attempts = 0;
        } else if outcome.has_consumed {
            attempts += 1;
        }
        let pause = RETRY_PAUSE
            .saturating_mul(2_u32.saturating_pow(attempts))
            .min(RETRY_PAUSE_MAX);
        let mut at = Some(Instant::now() + pause);
        // Consumers may have used a part of the limit.
        if self
            .delivery_limit
            .is_some_and(|limit| attempts >= (limit / 2).max(1))
        {
            *reason += ". Further attempts could reach the delivery limit of the queue; remove the cause, and repeat the step";
            at = None;
        }
        let reason = reason.clone();
        retries.insert(
            self.key(),
            Retry {
                at,
                attempts,
                reason,
            },
        );
    }

    /// Returns the place of the queue in a pass. Queues that can expire come first, and long ones last.
    fn rank(&self) -> (bool, bool, u64) {
        let job = &self.job;
        (
            !self.expires,
            job.messages >= LONG_QUEUE && job.stream.is_none(),
            job.messages / LONG_QUEUE,
        )
    }

    fn status(&self) -> QueueStatus {
        let job = &self.job;
        let (state, messages) = match &self.failure {
            Some(_) if self.job.is_set_aside() => {
                (QueueState::SetAside, job.messages.max(self.listed))
            }
            Some(_) if self.had_messages => (QueueState::Failed, job.messages),
            Some(_) => (QueueState::Failed, self.listed),
            None if self.had_messages => (QueueState::Moving, job.messages),
            None if self.listed > 0 => (QueueState::Waiting, self.listed),
            None => (QueueState::Moved, 0),
        };
        let is_counted = state != QueueState::Failed || self.had_messages || messages > 0;
        QueueStatus {
            vhost: job.vhost.clone(),
            name: job.queue.clone(),
            state,
            messages: is_counted.then_some(messages),
            reason: match state {
                QueueState::Waiting => Some(WAITING.to_owned()),
                _ => self.failure.clone(),
            },
        }
    }
}

impl Backlog {
    /// Returns whether the pass has found no message that clients wait for. `has_own_consumers`: the source's shovels stay connected.
    pub(crate) fn was_quiet(&self, has_own_consumers: bool) -> bool {
        self.entries.iter().all(|entry| {
            // A consumer whose connection is closing still returns its messages. Warren keeps those of a lost sidecar
            // unacknowledged until the claim timeout.
            let is_in_use = (entry.consumers > 0 || entry.unacked > 0) && !has_own_consumers;
            entry.job.is_set_aside() || !entry.had_messages && entry.failure.is_none() && !is_in_use
        })
    }

    pub(crate) fn are_streams_copied(&self) -> bool {
        !self
            .entries
            .iter()
            .any(|it| it.job.stream.is_some() && it.is_incomplete())
    }

    pub(crate) fn statuses(&self) -> Vec<QueueStatus> {
        self.entries.iter().map(Entry::status).collect()
    }
}

impl Run<'_> {
    /// Counts the messages of all queues.
    ///
    /// # Errors
    /// A virtual host cannot be opened.
    pub(crate) async fn count_backlog(&mut self, mut entries: Vec<Entry>) -> Result<Backlog> {
        let brokers = self.brokers()?;
        entries.sort_by_cached_key(Entry::key);
        let mut parts = Vec::new();
        for of_vhost in entries.chunk_by_mut(|one, other| {
            one.job.from == other.job.from && one.job.vhost == other.job.vhost
        }) {
            let size = of_vhost
                .len()
                .div_ceil(MIGRATION_MOVERS)
                .max(COUNTED_TOGETHER);
            for part in of_vhost.chunks_mut(size) {
                parts.push(count_part(&brokers, part));
            }
        }
        stream::iter(parts)
            .buffer_unordered(MIGRATION_MOVERS)
            .try_collect::<()>()
            .await?;
        if entries
            .iter()
            .any(|it| it.job.from == Side::Source && it.failure.is_some())
        {
            self.memory.ledger.record_failure();
        }
        for entry in entries.iter_mut().filter(|it| it.is_due()) {
            if let Some(retry) = self.memory.retries.get(&entry.key())
                && retry.at.is_none_or(|at| Instant::now() < at)
            {
                entry.failure = Some(retry.reason.clone());
            }
        }
        for entry in entries.iter().filter(|it| it.job.is_set_aside()) {
            self.check_set_aside_queue(entry);
        }
        Ok(Backlog { entries })
    }

    /// Reports a queue for messages that are set aside if it is empty. A mover deletes such a queue when it has emptied it.
    fn check_set_aside_queue(&mut self, entry: &Entry) {
        let filled = &mut self.memory.filled_set_aside;
        if entry.had_messages {
            filled.insert(entry.key());
            return;
        }
        if entry.listed > 0 || entry.failure.is_some() {
            return;
        }
        let fact = format!(
            "the queue '{} in {}' was empty",
            entry.job.queue, entry.job.vhost
        );
        if filled.contains(&entry.key()) {
            self.state.report_loss(format!(
                "{fact}; its messages have probably expired or were purged, and are lost"
            ));
        } else {
            self.state.warn(format!(
                "{fact}. An interrupted mover leaves it so, and loses no message; otherwise its messages have expired or were purged"
            ));
        }
    }

    /// Moves messages for [`MOVE_TIME`]. Short queues come first, so that a long one delays no other.
    pub(crate) async fn move_backlog(
        &mut self,
        backlog: &mut Backlog,
        source: &Snapshot,
    ) -> Result<()> {
        let brokers = self.brokers()?;
        let topology = self.topology();
        for entry in backlog.entries.iter().filter(|it| it.had_messages) {
            self.memory.ledger.record_count(&entry.job, source);
        }
        let mut due: Vec<&mut Entry> = backlog
            .entries
            .iter_mut()
            .filter(|it| it.is_due())
            .collect();
        for entry in &mut due {
            let job = &mut entry.job;
            // In this broker, the same limit applies after the switch.
            let destination = source.topology.queue(&job.vhost, &job.destination);
            job.length_limit =
                destination.and_then(|it| LengthLimit::of(&source.topology.settings(it)));
            if job.from == Side::Source
                && let Some(queue) = source.topology.queue(&job.vhost, &job.queue)
            {
                let settings = source.topology.settings(queue);
                entry.delivery_limit = settings.delivery_limit;
                entry.expires = settings.expires.is_some();
            }
            if let (Some(copy), Some(here)) =
                (&mut job.stream, topology.queue(&job.vhost, &job.queue))
            {
                copy.id = u128::from(self.state.id) << 32 | u128::from(here.id.0);
            }
        }
        // The source has no consumers yet, so queues that can expire there return last. Here, they cannot expire.
        let is_lasting =
            |entry: &&mut Entry| !source.expires(&entry.job.vhost, &entry.job.destination);
        if self.state.phase == Phase::Returning && due.iter().any(is_lasting) {
            due.retain(is_lasting);
        }
        // The sort is stable, so movers seldom change their virtual host. Queues that have failed come last. One mover begins
        // at that end with the longest waiting one, so that neither kind keeps the other from moving.
        let retries = &self.memory.retries;
        due.sort_by_cached_key(|entry| {
            (
                retries.get(&entry.key()).map(|it| Reverse(it.at)),
                entry.rank(),
            )
        });
        let has_retries = due.iter().any(|entry| retries.contains_key(&entry.key()));
        let due = Mutex::new(due.into_iter());
        let until = Instant::now() + MOVE_TIME;
        let has_clients = self.state.phase == Phase::Reopening;
        let movers = (0..MIGRATION_MOVERS).map(|number| {
            run_jobs(
                Mover::new(&brokers, source, has_clients),
                &due,
                has_retries && number == 0,
                until,
            )
        });
        for (entry, outcome) in join_all(movers).await.into_iter().flatten() {
            self.record_outcome(entry, &outcome);
            entry.record(outcome, &mut self.memory.retries);
        }
        Ok(())
    }

    /// Records where the messages of a job are, and warns of the effects that applications can notice.
    fn record_outcome(&mut self, entry: &Entry, outcome: &Outcome) {
        self.memory.ledger.record_move(&entry.job, outcome);
        self.record_set_aside(&entry.job, outcome);
        // A mover that stops for an alarm of this broker takes no message.
        if outcome.error.is_some() && outcome.has_consumed {
            self.memory.ledger.record_failure();
        }
        let Job {
            vhost, destination, ..
        } = &entry.job;
        // A stream keeps its messages in this broker until the undo is complete.
        if entry.job.to == Side::Source && entry.job.stream.is_none() && outcome.has_consumed {
            self.state
                .switch
                .unmoved
                .insert((vhost.clone(), destination.clone()));
        }
        if outcome.has_changed_exchange {
            self.state.warn(format!(
                "in virtual host '{vhost}', some returned messages come from the exchanges {UNDO_EXCHANGE_PREFIX}QUEUE, because \
                 their own could route them to further queues. A shovel from such a queue needs a dest-exchange or a dest-queue, and \
                 a client that retries through the exchange of a message needs the permission to write to it"
            ));
        }
        if outcome.overflows {
            self.state.warn(format!("with repeated or new messages, '{destination} in {vhost}' exceeds its length limit, and drops its oldest ones"));
        }
        if outcome.refusal.is_some() {
            self.state.warn(format!("the destination has refused messages of '{destination} in {vhost}'; those that are set aside lose their place in the queue"));
        }
        if outcome.has_returned_twice && entry.kind == "quorum" {
            self.state.warn(format!(
                "messages of '{destination} in {vhost}' may be out of order: some had returned to that quorum queue twice, and \
                 RabbitMQ puts them behind other returned ones. They have the header x-redelivered"
            ));
        }
    }

    /// Records that a mover has filled or emptied a queue for messages that are set aside.
    fn record_set_aside(&mut self, job: &Job, outcome: &Outcome) {
        let filled = &mut self.memory.filled_set_aside;
        let key = (job.from, job.vhost.clone(), job.set_aside.clone());
        if outcome.refusal.is_some() && outcome.error.is_none() {
            filled.insert(key);
        } else if outcome.refusal.is_none() && job.is_set_aside() && job.is_done() {
            filled.remove(&key);
        }
    }

    /// Adds a warning for the queues whose backlog is no longer ahead of new messages.
    pub(crate) fn give_up_order(&mut self) {
        let is_late = |queue: &&QueueStatus| {
            queue.state == QueueState::Failed
                || queue.state == QueueState::Moving && queue.messages > Some(0)
        };
        let late: Vec<_> = self
            .report
            .queues
            .iter()
            .filter(is_late)
            .map(QueueStatus::label)
            .collect();
        let queues = if late.is_empty() {
            "queues that were not yet verified".to_owned()
        } else {
            super::status::names(late)
        };
        self.state.warn(format!(
            "the backlog needed more than {} s, so new messages can overtake old ones in {queues}",
            self.state.max_pause_seconds
        ));
    }
}

/// Counts queues of the same virtual host.
async fn count_part(brokers: &Brokers<'_>, entries: &mut [Entry]) -> Result<()> {
    let Some(Entry { job, .. }) = entries.first() else {
        return Ok(());
    };
    let mut link = brokers.link(job.from, &job.vhost);
    // Without a majority of nodes, each quorum queue would take the whole timeout.
    let mut silent_kinds: BTreeMap<String, String> = BTreeMap::new();
    for entry in entries.iter_mut().filter(|it| it.failure.is_none()) {
        if let Some(silent) = silent_kinds.get(&entry.kind) {
            entry.failure = Some(format!(
                "the queue was not counted, because the queue '{silent}' does not answer"
            ));
            continue;
        }
        link.client().await?;
        let begin = Instant::now();
        // A listed queue that is not found is not empty: RabbitMQ answers so while its node is down.
        if let Err(error) = entry.count(&mut link).await {
            entry.failure = Some(format!("{error:#}"));
            link.abandon();
            if begin.elapsed() >= MIGRATION_TIMEOUT {
                silent_kinds.insert(entry.kind.clone(), entry.job.queue.clone());
            }
        }
    }
    link.close().await;
    Ok(())
}

async fn run_jobs<'e>(
    mut mover: Mover<'_>,
    due: &Mutex<std::vec::IntoIter<&'e mut Entry>>,
    begins_at_end: bool,
    until: Instant,
) -> Vec<(&'e mut Entry, Outcome)> {
    let mut outcomes = Vec::new();
    while Instant::now() < until {
        let next = if begins_at_end {
            due.lock().next_back()
        } else {
            due.lock().next()
        };
        let Some(entry) = next else {
            break;
        };
        let outcome = mover.run(&mut entry.job, until).await;
        outcomes.push((entry, outcome));
    }
    mover.close().await;
    outcomes
}
