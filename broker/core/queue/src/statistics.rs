//! Statistics of queues and shards, for monitoring only.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use warren_model::{ConnectionId, ConsumerKey, QueueId};

use super::activity::{DeadLetterCounts, FirstSettlements, QueueCounters, QueueSample};
use super::dead_letters::HELD_BY_ROUTER;
use super::keys::KeyStatistics;
use super::publish_once::Publishers;
use super::throttle::LimitedBy;
use super::{Amount, Contents, DeadLetterReason, Queue, QueueKind, Redeliveries, Shard};

/// Selects the queues and details that [`Shard::statistics`] returns.
#[derive(Debug, Clone, Default)]
pub struct QueueFilter {
    /// Ids of the queues. `None` selects all queues.
    pub queues: Option<BTreeSet<QueueId>>,
    /// Selects only queues that have messages or consumers, or have lost messages.
    pub in_use: bool,
    /// Includes the statistics of consumers.
    pub consumers: bool,
    /// Tells the shard's owner to also call [`Shard::add_head_timestamps`], which may read from disk.
    pub head_timestamps: bool,
}

/// Statistics of a queue.
#[derive(Debug, Clone, PartialEq)]
pub struct QueueStatistics {
    /// The queue.
    pub queue: QueueId,
    /// Message counts by state.
    pub messages: Contents,
    /// Sizes of the messages in bytes.
    pub bytes: Contents,
    /// The messages that count towards the length limits.
    pub length: Amount,
    /// Set if the queue has messages, and a length limit leaves no room for another one of their average size.
    pub is_full: bool,
    /// Set if the queue has dead letters that no other queue accepts.
    pub has_undeliverable_dead_letters: bool,
    /// Size of all messages in bytes, with their properties and names.
    pub stored_bytes: u64,
    /// Number of transient messages in memory.
    pub memory_messages: u64,
    /// Body size of the transient messages in memory, in bytes.
    pub memory_bytes: u64,
    /// Number of transient messages on disk.
    pub paged_messages: u64,
    /// Body size of the transient messages on disk, in bytes.
    pub paged_bytes: u64,
    /// Estimated memory of the queue in bytes, including transient messages.
    pub memory: u64,
    /// Number of consumers.
    pub consumer_count: u64,
    /// Set if the queue has consumers and no ready message waits for them. Always set for a stream
    /// with consumers.
    pub has_capacity: bool,
    /// The single active consumer (argument `x-single-active-consumer`).
    pub single_active: Option<ConsumerKey>,
    /// The exclusive consumer.
    pub exclusive_consumer: Option<ConsumerKey>,
    /// Property `timestamp` of the oldest ready or unacknowledged message, in seconds since the Unix epoch. `None` until
    /// [`Shard::add_head_timestamps`].
    pub head_timestamp: Option<u64>,
    /// The oldest ready or unacknowledged message. `None` without one, and for streams and delayed exchanges.
    pub oldest: Option<OldestMessage>,
    /// Time of the last activity in milliseconds since the Unix epoch. `None` if the queue has not
    /// been active since the process started.
    pub last_active_ms: Option<u64>,
    /// Numbers of publishes, deliveries, acknowledgements and other operations.
    pub counters: QueueCounters,
    /// Total time that clients have held messages since the process started, in milliseconds.
    ///
    /// Dividing its increase by the increase in [`QueueCounters::acknowledged`] gives the mean time to acknowledgement
    /// (Little's law).
    pub unacked_message_ms: u64,
    /// Since when clients have held messages without acknowledging or rejecting any, in milliseconds since the Unix
    /// epoch. `None` if they hold none.
    pub unsettled_since_ms: Option<u64>,
    /// The redeliveries of the oldest redelivered message in the queue.
    pub redeliveries: Option<Redeliveries>,
    /// Why and when the queue last dropped a message because it has no dead-letter exchange, in milliseconds since the Unix epoch.
    pub last_drop: Option<(DeadLetterReason, u64)>,
    /// Time at which a length limit last dropped or rejected a message, in milliseconds since the Unix epoch.
    pub overflowed_at_ms: Option<u64>,
    /// Time at which a message last expired, in milliseconds since the Unix epoch.
    pub expired_at_ms: Option<u64>,
    /// Number of sidecar consumers that have lost their connection and may still resume.
    pub absent_claimants: u64,
    /// True if the queue has consumers and all of them are drained.
    pub has_only_drained_consumers: bool,
    /// How quickly consumers settle their first message after being idle.
    pub first_settlements: FirstSettlements,
    /// Number of times that a client has exceeded the consumer timeout since the process started.
    pub consumer_timeouts: u32,
    /// Number of deliveries that counted towards the delivery limit since the process started.
    pub failed_deliveries: u32,
    /// `None` if the queue has neither a fairness key nor an ordering key.
    pub keys: Option<KeyStatistics>,
    /// The setting that keeps all ready messages from being delivered right now, if one does.
    pub limited_by: Option<LimitedBy>,
    /// How many messages may be unacknowledged at once, given the limits and the keys of the present messages. `None` if
    /// nothing limits that.
    pub max_parallel: Option<u64>,
    /// The highest delivery rate that the limits allow for the present keys. `None` without a rate limit.
    pub max_per_second: Option<f64>,
    /// Statistics of the consumers. Empty unless [`QueueFilter::consumers`] is set.
    pub consumers: Vec<ConsumerStatistics>,
    /// Connections with their numbers of unacknowledged messages from `basic.get` or from a cancelled consumer. Empty unless
    /// [`QueueFilter::consumers`] is set.
    pub other_holders: Vec<(ConnectionId, u32)>,
}

/// Age of a queue's oldest message, by the broker's clock. Messages restored from the log count from when the shard
/// started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OldestMessage {
    /// When the message arrived in the queue, in milliseconds since the Unix epoch.
    pub arrival_ms: u64,
    /// Milliseconds since it arrived.
    pub age_ms: u64,
}

/// Statistics of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerStatistics {
    /// The consumer.
    pub key: ConsumerKey,
    /// Set if the consumer must acknowledge messages (`no-ack` is not set).
    pub ack_required: bool,
    /// Set for an exclusive consumer.
    pub exclusive: bool,
    /// Limit of unacknowledged messages; 0 is unlimited.
    pub prefetch_count: u32,
    /// Number of unacknowledged messages.
    pub held: u32,
    /// Acknowledgement timeout in milliseconds.
    pub timeout: Option<u64>,
    /// Status of the consumer.
    pub status: ConsumerStatus,
    /// Number of messages of a stream that the consumer has not reached yet. `None` for other queue types.
    pub stream_lag: Option<u64>,
}

/// Status of a consumer, with RabbitMQ's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerStatus {
    /// The consumer can take a message.
    Up,
    /// The consumer is the single active consumer.
    SingleActive,
    /// The consumer waits to become the single active consumer.
    Waiting,
    /// The consumer cannot take a message, for example because of its prefetch limit.
    Blocked,
}

impl ConsumerStatus {
    /// Returns RabbitMQ's name of the status.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::SingleActive => "single_active",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
        }
    }

    /// Returns false if the consumer waits to become the single active consumer.
    pub const fn is_active(self) -> bool {
        !matches!(self, Self::Waiting)
    }
}

/// Numbers of queues, messages and consumers in a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardTotals {
    /// Number of queues.
    pub queues: u64,
    /// Message counts by state.
    pub messages: Contents,
    /// Number of consumers.
    pub consumers: u64,
}

/// Totals and counters of a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardSummary {
    /// Numbers of queues, messages and consumers.
    pub totals: ShardTotals,
    /// Sizes of the messages in bytes.
    pub bytes: Contents,
    /// Number of transient messages in memory.
    pub memory_messages: u64,
    /// Body size of the transient messages in memory, in bytes.
    pub memory_bytes: u64,
    /// Number of transient messages on disk.
    pub paged_messages: u64,
    /// Body size of the transient messages on disk, in bytes.
    pub paged_bytes: u64,
    /// Memory used for messages in bytes, including queue slots and publisher deduplication state.
    pub store_bytes: u64,
    /// Counters by queue type, in the order of [`QueueKind::ALL`]. Includes deleted queues.
    pub by_kind: [QueueCounters; QueueKind::ALL.len()],
    /// Dead letters by queue type, strategy and reason.
    pub dead_letters: DeadLetterCounts,
}

impl ShardTotals {
    fn add(&mut self, more: &Self) {
        let Self {
            queues,
            messages,
            consumers,
        } = more;
        self.queues += queues;
        self.messages.add(messages);
        self.consumers += consumers;
    }
}

impl ShardSummary {
    /// Adds the summary of another shard.
    pub fn add(&mut self, more: &Self) {
        let Self {
            totals,
            bytes,
            memory_messages,
            memory_bytes,
            paged_messages,
            paged_bytes,
            store_bytes,
            by_kind,
            dead_letters,
        } = more;
        self.totals.add(totals);
        self.bytes.add(bytes);
        self.memory_messages += memory_messages;
        self.memory_bytes += memory_bytes;
        self.paged_messages += paged_messages;
        self.paged_bytes += paged_bytes;
        self.store_bytes += store_bytes;
        self.dead_letters.add_all(dead_letters);
        self.by_kind
            .iter_mut()
            .zip(by_kind)
            .for_each(|(counters, more)| counters.add(more));
    }
}

impl Shard {
    /// Returns the type of a queue.
    pub fn queue_kind(&self, queue: QueueId) -> Option<QueueKind> {
        self.queues.get(&queue).map(|queue| queue.settings.kind)
    }

    /// Returns the numbers of queues, messages and consumers.
    pub fn totals(&self) -> ShardTotals {
        self.summary().totals
    }

    /// Returns the totals and counters of the shard.
    pub fn summary(&self) -> ShardSummary {
        let mut summary = ShardSummary {
            by_kind: self.deleted_counters,
            dead_letters: self.dead_letter_counts,
            store_bytes: self.publishers.iter().map(Publishers::memory_bytes).sum(),
            ..ShardSummary::default()
        };
        self.queues
            .values()
            .for_each(|queue| queue.add_to(&mut summary));
        summary
    }

    /// Returns the statistics of the selected queues, ascending by id.
    pub fn statistics(&mut self, filter: &QueueFilter) -> Vec<QueueStatistics> {
        let mut statistics = Vec::new();
        match &filter.queues {
            None => {
                for queue in self.queues.values_mut() {
                    if !filter.in_use || queue.is_in_use() {
                        statistics.push(queue.statistics(filter, self.started_ms, self.now_ms));
                    }
                }
            }
            Some(ids) => {
                for id in ids {
                    if let Some(queue) = self.queues.get_mut(id)
                        && (!filter.in_use || queue.is_in_use())
                    {
                        statistics.push(queue.statistics(filter, self.started_ms, self.now_ms));
                    }
                }
            }
        }
        statistics
    }

    /// Returns the activity of each queue that was used since the last call or had undeliverable dead letters, in ID
    /// order.
    ///
    /// Also frees these queues' empty buffers. That is deferred until now because a queue whose consumers keep up
    /// becomes empty thousands of times per second.
    pub fn sample(&mut self) -> Vec<QueueSample> {
        let mut samples = Vec::with_capacity(self.used.len());
        for (id, before) in core::mem::take(&mut self.used) {
            if let Some(queue) = self.queues.get_mut(&id) {
                queue.store.shrink();
                queue.consumers.shrink();
                let sample = queue.sample(&before, self.now_ms);
                // Keep sampling the queue, because the next retry may not come before the next sample.
                if sample.has_undeliverable_dead_letters {
                    queue.prepare_activity(&mut self.used, self.now_ms);
                }
                samples.push(sample);
            }
        }
        samples
    }

    /// Returns true if a queue was used since the last [`Self::sample`].
    pub fn needs_sample(&self) -> bool {
        !self.used.is_empty()
    }
}

impl Queue {
    /// Returns true if dead letters are stuck because no queue accepts them.
    pub(super) fn has_undeliverable_dead_letters(&self, now_ms: u64) -> bool {
        self.features
            .as_ref()
            .is_some_and(|features| features.dead_letters.are_undeliverable(now_ms))
    }

    fn add_to(&self, summary: &mut ShardSummary) {
        let in_memory = self.store.in_memory();
        let consumers = self.consumers.consumer_count() as u64;
        summary.totals.add(&ShardTotals {
            queues: 1,
            messages: self.messages(),
            consumers,
        });
        summary.bytes.add(&self.bytes());
        summary.memory_messages += in_memory.messages;
        summary.memory_bytes += in_memory.bytes;
        let paged = self.store.paged();
        summary.paged_messages += paged.messages;
        summary.paged_bytes += paged.bytes;
        summary.store_bytes += self.store.memory_bytes();
        summary.by_kind[self.settings.kind as usize].add(&self.activity.counters());
    }

    fn statistics(
        &mut self,
        filter: &QueueFilter,
        started_ms: u64,
        now_ms: u64,
    ) -> QueueStatistics {
        let consumer_count = self.consumers.consumer_count() as u64;
        let in_memory = self.store.in_memory();
        let paged = self.store.paged();
        let messages = self.messages();
        let stream_bytes = self.stream.as_ref().map(|stream| stream.messages.bytes());
        QueueStatistics {
            queue: self.id,
            messages,
            bytes: self.bytes(),
            length: self.length(),
            is_full: self.has_no_room(),
            has_undeliverable_dead_letters: self.has_undeliverable_dead_letters(now_ms),
            stored_bytes: stream_bytes.unwrap_or_else(|| self.store.stored_bytes()),
            memory_messages: in_memory.messages,
            memory_bytes: in_memory.bytes,
            paged_messages: paged.messages,
            paged_bytes: paged.bytes,
            memory: size_of::<Self>() as u64
                + self.activity.memory_bytes()
                + self.store.memory_bytes(),
            consumer_count,
            has_capacity: consumer_count > 0 && !self.is_stalled(now_ms),
            single_active: self.consumers.single_active(),
            exclusive_consumer: self.consumers.exclusive_consumer(),
            head_timestamp: None,
            oldest: self.oldest_message(started_ms, now_ms),
            last_active_ms: self.activity.last_active_ms(),
            counters: self.activity.counters(),
            unacked_message_ms: self.activity.held_message_ms(messages.unacked, now_ms),
            unsettled_since_ms: self.activity.unsettled_since_ms(),
            redeliveries: self
                .oldest_redelivered()
                .map(|(_, redeliveries)| redeliveries),
            last_drop: self.activity.last_drop(),
            overflowed_at_ms: self.activity.overflowed_at_ms(),
            expired_at_ms: self.activity.expired_at_ms(),
            absent_claimants: self.absent_claimants(),
            has_only_drained_consumers: self.consumers.are_all_drained(),
            first_settlements: self.activity.first_settlements(),
            consumer_timeouts: self.activity.consumer_timeouts(),
            failed_deliveries: self.activity.failed_deliveries(),
            keys: self
                .store
                .keys()
                .map(|keys| keys.statistics(self.store.unindexed())),
            limited_by: self.limited_by(now_ms),
            max_parallel: self.max_parallel(),
            max_per_second: self.max_per_second(),
            consumers: if filter.consumers {
                self.consumer_statistics()
            } else {
                Vec::new()
            },
            other_holders: if filter.consumers {
                self.consumers.other_holders()
            } else {
                Vec::new()
            },
        }
    }

    fn oldest_message(&self, started_ms: u64, now_ms: u64) -> Option<OldestMessage> {
        if self.settings.kind == QueueKind::Delayed {
            return None;
        }
        let arrival_ms = self.store.oldest_arrival_ms(HELD_BY_ROUTER, started_ms)?;
        Some(OldestMessage {
            arrival_ms,
            age_ms: now_ms.saturating_sub(arrival_ms),
        })
    }

    fn has_no_room(&self) -> bool {
        let length = self.length();
        let Some(bytes) = length.bytes.checked_div(length.messages) else {
            return false;
        };
        self.would_exceed_limit(Amount { messages: 1, bytes })
    }

    fn is_in_use(&self) -> bool {
        self.messages().total() > 0
            || self.consumers.consumer_count() > 0
            || self.activity.last_drop().is_some()
            || self.activity.overflowed_at_ms().is_some()
    }

    fn consumer_statistics(&self) -> Vec<ConsumerStatistics> {
        self.consumers
            .statistics()
            .map(|(number, consumer)| ConsumerStatistics {
                stream_lag: self.stream.as_ref().map(|stream| stream.lag(number)),
                ..consumer
            })
            .collect()
    }
}
