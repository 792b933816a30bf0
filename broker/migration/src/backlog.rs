//! Counts the messages that are in the wrong broker, and moves them for a few seconds at a time.
//!
//! Counting goes over AMQP, because the lists in RabbitMQ's management API can be five seconds old.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_amqp_client::ClientError;
use warren_contract::migration::{Phase, QueueState, QueueStatus};
use warren_transfer::capacity::{Capacity, DropRule};

use crate::limits::{MIGRATION_MOVERS, MIGRATION_TIMEOUT};
use crate::movers::{
    Brokers, Job, Link, Mover, Outcome, RETURN_EXCHANGE_PREFIX, Side, StreamCopy, count,
    last_message,
};
use crate::names::{label, list};
use crate::run::Run;
use crate::snapshot::Snapshot;
use crate::source::SourceQueue;
use crate::state::State;

/// After this time, the movers of a pass start no further round.
const MOVE_TIME: Duration = Duration::from_secs(4);

/// The minimum number of queues that one connection counts.
const COUNTED_TOGETHER: usize = 10;

/// Queues with at least this many messages move after the streams, which clients always have to wait for.
const LONG_QUEUE: u64 = 10_000;

const WAITING: &str = "the queue holds messages that it doesn't deliver: unacknowledged or delayed ones, or dead letters whose \
                       target is missing or was full. RabbitMQ retries dead letters after a few minutes";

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
    /// The source drops a message that is requeued more often than this.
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

impl Entry {
    pub(crate) fn new(queue: SourceQueue, from: Side, to: Side, state: &State) -> Self {
        let is_stream = queue.kind == "stream";
        let prefix = state.quarantine_prefix();
        let destination = queue
            .name
            .strip_prefix(&prefix)
            .unwrap_or(&queue.name)
            .to_owned();
        let next = state.cutover.stream_offset(&queue.vhost, &queue.name);
        let failure = queue.failed_state().map(|state| format!("the queue is in the state '{state}' at the source. Start its nodes, or delete it to give up its messages"));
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
                quarantine: prefix + &destination,
                destination,
                messages: 0,
                is_auto_delete: queue.auto_delete,
                length_limit: None,
                stream: is_stream.then_some(StreamCopy {
                    id: 0,
                    next,
                    last: -1,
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
        !self.job.is_quarantine() && (self.failure.is_some() || !self.job.is_done())
    }

    async fn count(&mut self, link: &mut Link<'_>) -> Result<()> {
        let client = link.client().await?;
        let job = &mut self.job;
        let count = count(client, &job.queue).await?;
        job.messages = count.ready;
        if let Some(copy) = &mut job.stream {
            if let Some(last) = last_message(client, &job.queue).await? {
                copy.last = last.offset().ok_or(ClientError::Malformed)?;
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
            Some(_) if self.job.is_quarantine() => {
                (QueueState::Quarantined, job.messages.max(self.listed))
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
            // A consumer that is still disconnecting will requeue its messages, and Warren holds those of a lost sidecar
            // until its time to resume is up.
            let is_in_use = (entry.consumers > 0 || entry.unacked > 0) && !has_own_consumers;
            entry.job.is_quarantine()
                || !entry.had_messages && entry.failure.is_none() && !is_in_use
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
        entries.sort_by_cached_key(|it| it.job.key());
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
            entry.failure = self
                .memory
                .retries
                .holds_back(&entry.job)
                .map(ToOwned::to_owned);
        }
        for entry in entries.iter().filter(|it| it.job.is_quarantine()) {
            self.check_quarantine(entry);
        }
        Ok(Backlog { entries })
    }

    /// Reports an empty quarantine queue. A mover deletes one after emptying it, so something else has taken these messages.
    fn check_quarantine(&mut self, entry: &Entry) {
        let filled = &mut self.memory.filled_quarantines;
        if entry.had_messages {
            filled.insert(entry.job.key());
            return;
        }
        if entry.listed > 0 || entry.failure.is_some() {
            return;
        }
        let fact = format!(
            "the queue {} was empty",
            label(&entry.job.vhost, &entry.job.queue)
        );
        if filled.contains(&entry.job.key()) {
            self.state.report_loss(format!(
                "{fact}, so its messages have probably expired or been purged"
            ));
        } else {
            self.state.warn(format!(
                "{fact}. That is harmless after an interrupted transfer. Otherwise its messages have expired or been purged"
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
            // Our copy has the same limit, although it applies only after the cutover.
            let destination = source.topology.queue(&job.vhost, &job.destination);
            job.length_limit = destination
                .map(|it| Capacity::of(&source.topology.settings(it)))
                .filter(|it| it.has(DropRule::DropHead));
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
        // The sort is stable, so movers rarely have to change virtual host. Failed queues come last, and one mover starts from
        // that end with the longest-waiting one, so that neither group starves the other.
        let retries = &self.memory.retries;
        due.sort_by_cached_key(|entry| (retries.due_at(&entry.job).map(Reverse), entry.rank()));
        let has_retries = due.iter().any(|entry| retries.due_at(&entry.job).is_some());
        let due = Mutex::new(due.into_iter());
        let until = Instant::now() + MOVE_TIME;
        let has_clients = self.state.phase() == Phase::Reopening;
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
            entry.failure = self
                .memory
                .retries
                .record(&entry.job, outcome, entry.delivery_limit);
        }
        Ok(())
    }

    /// Records where the messages of a job are, and warns of the effects that applications can notice.
    fn record_outcome(&mut self, entry: &Entry, outcome: &Outcome) {
        self.memory.ledger.record_move(&entry.job, outcome);
        self.record_quarantine(&entry.job, outcome);
        // A mover that stops for an alarm of this broker takes no message.
        if outcome.error.is_some() && outcome.has_consumed {
            self.memory.ledger.record_failure();
        }
        let job = &entry.job;
        if let Some(copy) = job.stream {
            self.state
                .cutover
                .set_stream_offset(&job.vhost, &job.queue, copy.next);
        }
        let queue = label(&job.vhost, &job.destination);
        if outcome.has_changed_exchange {
            self.state.warn(format!(
                "some messages returned to '{}' through exchanges named {RETURN_EXCHANGE_PREFIX}QUEUE, because their original \
                 exchange could have routed them to other queues too. A client that retries through a message's exchange needs \
                 write permission for these, and a shovel needs a dest-exchange or dest-queue",
                job.vhost
            ));
        }
        if outcome.overflows {
            self.state.warn(format!(
                "duplicates or new messages push {queue} over its length limit, so it drops its oldest ones"
            ));
        }
        if outcome.refusal.is_some() {
            self.state.warn(format!(
                "the destination rejected messages of {queue}. They are quarantined, and lose their place in the queue"
            ));
        }
        if outcome.has_returned_twice && entry.kind == "quorum" {
            self.state.warn(format!(
                "messages of {queue} may be out of order, because RabbitMQ reorders those that were requeued twice. They have \
                 the header x-redelivered"
            ));
        }
    }

    /// Records that a mover has filled or emptied a quarantine queue.
    fn record_quarantine(&mut self, job: &Job, outcome: &Outcome) {
        let filled = &mut self.memory.filled_quarantines;
        let key = (job.from, job.vhost.clone(), job.quarantine.clone());
        if outcome.refusal.is_some() && outcome.error.is_none() {
            filled.insert(key);
        } else if outcome.refusal.is_none() && job.is_quarantine() && job.is_done() {
            filled.remove(&key);
        }
    }

    /// Warns that clients are admitted before the backlog has moved.
    pub(crate) fn warn_about_overtaking(&mut self) {
        let late = self.report.queues.iter().filter(|queue| {
            queue.state == QueueState::Failed
                || queue.state == QueueState::Moving && queue.messages > Some(0)
        });
        let mut queues = list(late.map(|it| label(&it.vhost, &it.name)));
        if queues.is_empty() {
            queues = "queues that weren't verified yet".to_owned();
        }
        self.state.warn(format!(
            "the transfer took more than {} s, so new messages can overtake old ones in {queues}",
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
    // If the source has lost its quorum, every quorum queue would use up the whole timeout. Try only one.
    let mut silent_kinds: BTreeMap<String, String> = BTreeMap::new();
    for entry in entries.iter_mut().filter(|it| it.failure.is_none()) {
        if let Some(silent) = silent_kinds.get(&entry.kind) {
            entry.failure = Some(format!(
                "skipped, because the queue '{silent}' is unresponsive"
            ));
            continue;
        }
        link.client().await?;
        let begin = Instant::now();
        // "Not found" doesn't mean empty: RabbitMQ says so while the queue's node is down.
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
