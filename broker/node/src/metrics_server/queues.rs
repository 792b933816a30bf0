//! Metrics of queues, for each queue and as totals.

use std::collections::BTreeMap;

use warren_engine::statistics::QueueReport;
use warren_queue::{
    KeyStatistics, QueueCounters, QueueKind, QueueSettings, QueueStatistics, ShardSummary,
};

use super::families::Family;

/// A metric of queues.
pub(super) struct QueueFamily {
    pub(super) family: Family,
    /// The values of `family=` that select it, which are RabbitMQ's names.
    pub(super) selected_by: &'static [&'static str],
    /// The value for a queue. `None`: the queue has no sample.
    pub(super) of: fn(&QueueReport) -> Option<f64>,
    /// The total over all queues. `None`: a total would be meaningless.
    pub(super) total: Option<fn(&ShardSummary) -> f64>,
}

const COARSE: &[&str] = &["queue_coarse_metrics"];
const METRICS: &[&str] = &["queue_metrics"];
const CONSUMERS: &[&str] = &["queue_consumer_count", "queue_metrics"];
const DELIVERY: &[&str] = &["queue_delivery_metrics"];

macro_rules! gauges {
    ($($name:expr, $selected_by:expr, $help:literal, $of:expr, $total:expr;)*) => {
        [$(QueueFamily { family: Family::gauge($name, $help), selected_by: $selected_by, of: $of, total: $total },)*]
    };
}

macro_rules! counters {
    ($($field:ident: $name:literal, $selected_by:expr, $help:literal;)*) => {
        [$(QueueFamily {
            family: Family::counter($name, $help),
            selected_by: $selected_by,
            of: |queue| Some(queue.statistics.counters.$field as f64),
            total: Some(|all| all.by_kind.iter().map(|counters| counters.$field).sum::<u64>() as f64),
        },)*]
    };
}

/// Name of the only metric that requires shards to read messages.
pub(super) const HEAD_TIMESTAMP: &str = "queue_head_message_timestamp";

/// Current contents of queues.
pub(super) const GAUGES: [QueueFamily; 17] = gauges! {
    "queue_messages_ready", COARSE, "Messages ready for delivery; for a stream, all messages",
        |queue| Some(queue.statistics.messages.ready as f64), Some(|all| all.totals.messages.ready as f64);
    "queue_messages_unacked", COARSE, "Messages delivered to clients and not yet acknowledged",
        |queue| Some(queue.statistics.messages.unacked as f64), Some(|all| all.totals.messages.unacked as f64);
    "queue_messages", COARSE, "Messages in all states: ready, unacknowledged, in a retry delay, or waiting as dead letters",
        |queue| Some(queue.statistics.messages.total() as f64),
        Some(|all| all.totals.messages.total() as f64);
    "queue_consumers", CONSUMERS, "Consumers subscribed to queues",
        |queue| Some(queue.statistics.consumer_count as f64), Some(|all| all.totals.consumers as f64);
    "queue_consumer_capacity", METRICS, "Fraction of the last five seconds in which consumers could have received more messages",
        |queue| Some(queue.consumer_capacity), None;
    "queue_consumer_utilisation", METRICS, "Same as queue_consumer_capacity",
        |queue| Some(queue.consumer_capacity), None;
    "queue_process_memory_bytes", METRICS, "Approximate queue memory usage in bytes, including messages held only in memory",
        |queue| Some(queue.statistics.memory as f64), None;
    "queue_messages_ram", METRICS, "Messages held only in memory",
        |queue| Some(queue.statistics.memory_messages as f64), Some(|all| all.memory_messages as f64);
    "queue_messages_ram_bytes", METRICS, "Size of message bodies held only in memory, in bytes",
        |queue| Some(queue.statistics.memory_bytes as f64), Some(|all| all.memory_bytes as f64);
    "queue_messages_paged_out", METRICS, "Transient messages paged out to disk",
        |queue| Some(queue.statistics.paged_messages as f64), Some(|all| all.paged_messages as f64);
    "queue_messages_paged_out_bytes", METRICS, "Size of transient message bodies paged out to disk, in bytes",
        |queue| Some(queue.statistics.paged_bytes as f64), Some(|all| all.paged_bytes as f64);
    "queue_messages_persistent", METRICS, "Messages persisted in the message log",
        |queue| Some(queue.persistent_messages() as f64),
        Some(|all| all.totals.messages.total().saturating_sub(all.memory_messages + all.paged_messages) as f64);
    "queue_messages_persistent_bytes", METRICS, "Size of message bodies persisted in the message log, in bytes",
        |queue| Some(queue.statistics.bytes.total().saturating_sub(queue.statistics.memory_bytes + queue.statistics.paged_bytes) as f64),
        Some(|all| all.bytes.total().saturating_sub(all.memory_bytes + all.paged_bytes) as f64);
    "queue_messages_bytes", METRICS, "Size of all queued message bodies in bytes",
        |queue| Some(queue.statistics.bytes.total() as f64), Some(|all| all.bytes.total() as f64);
    "queue_messages_ready_bytes", METRICS, "Size of ready message bodies in bytes",
        |queue| Some(queue.statistics.bytes.ready as f64), Some(|all| all.bytes.ready as f64);
    "queue_messages_unacked_bytes", METRICS, "Size of unacknowledged message bodies in bytes",
        |queue| Some(queue.statistics.bytes.unacked as f64),
        Some(|all| all.bytes.unacked as f64);
    HEAD_TIMESTAMP, METRICS, "Timestamp property of the oldest ready or unacknowledged message, as Unix time",
        |queue| queue.statistics.head_timestamp.map(|seconds| seconds as f64), None;
};

/// Activity of queues.
pub(super) const COUNTERS: [QueueFamily; 8] = counters! {
    published: "queue_messages_published_total", DELIVERY, "Messages routed to queues";
    got: "queue_get_ack_total", DELIVERY, "Messages fetched by basic.get with manual acknowledgement";
    got_no_ack: "queue_get_total", DELIVERY, "Messages fetched by basic.get with automatic acknowledgement";
    get_empty: "queue_get_empty_total", DELIVERY, "basic.get requests that found no message";
    delivered: "queue_messages_delivered_ack_total", DELIVERY, "Messages delivered to consumers with manual acknowledgement";
    delivered_no_ack: "queue_messages_delivered_total", DELIVERY, "Messages delivered to consumers with automatic acknowledgement";
    redelivered: "queue_messages_redelivered_total", DELIVERY, "Redelivered messages";
    acknowledged: "queue_messages_acked_total", DELIVERY, "Messages acknowledged by clients";
};

/// Age of the oldest message of a queue.
pub(super) const OLDEST_AGE: Family = Family::gauge(
    "queue_oldest_message_age_seconds",
    "Age of the oldest ready or unacknowledged message in seconds; 0 if the queue is empty",
);

pub(super) const NEEDS_CONSUMERS: Family = Family::gauge(
    "queue_needs_consumers",
    "0 where a backlog is expected (streams, retry queues, auto-delete queues without consumers), otherwise 1",
);

/// Returns whether messages that pile up in this queue mean that consumers are missing or slow.
pub(super) fn needs_consumers(queue: &QueueReport, settings: &QueueSettings) -> bool {
    let statistics = &queue.statistics;
    let has_consumers = statistics.consumer_count > 0;
    let has_delivered = statistics.counters.delivered + statistics.counters.delivered_no_ack > 0;
    let has_expired_messages = statistics.expired_at_ms.is_some();
    let is_retry_queue =
        settings.is_retry_queue(has_expired_messages, has_consumers || has_delivered);
    // For example, Celery's result queue in a client that never asks for its results.
    let is_unread_reply_queue = queue.record.auto_delete && !has_consumers;
    settings.kind != QueueKind::Stream && !is_retry_queue && !is_unread_reply_queue
}

/// A metric of queues with an ordering key or a fairness key.
type KeyFamily = (Family, fn(&KeyStatistics) -> u64);

/// Totals over the keys of a queue.
pub(super) const KEYS: [KeyFamily; 3] = [
    (
        Family::gauge(
            "queue_keys",
            "Ordering or fairness keys that have messages, by queue",
        ),
        |keys| keys.count,
    ),
    (
        Family::gauge(
            "queue_messages_blocked",
            "Ready messages whose key is at a limit or busy with an earlier message, by queue",
        ),
        |keys| keys.blocked,
    ),
    (
        Family::gauge(
            "queue_messages_unindexed",
            "Messages whose key is not indexed yet, after a policy change or because the key index is full",
        ),
        |keys| keys.unindexed,
    ),
];

pub(super) const BUSIEST_KEYS: Family = Family::gauge(
    "queue_key_messages",
    "Ready and unacknowledged messages of a queue's five busiest keys; the key is empty for messages without one",
);

pub(super) const LIMITED: Family = Family::gauge(
    "queue_limited",
    "1 while a limit or the ordering key holds back all ready messages of a queue, otherwise absent",
);

/// Returns the samples of [`BUSIEST_KEYS`]. Names are shortened, so two keys can share a label, and are then added up.
pub(super) fn busiest_keys(keys: &KeyStatistics) -> BTreeMap<&str, u64> {
    let mut messages = BTreeMap::new();
    for key in &keys.busiest {
        let label = key.name.as_deref().unwrap_or_default();
        *messages.entry(label).or_default() += key.ready + key.unacked;
    }
    messages
}

/// A metric of the queue of a delayed exchange.
type DelayedFamily = (Family, fn(&QueueStatistics) -> u64);

/// Messages that wait in a delayed exchange.
pub(super) const DELAYED: [DelayedFamily; 2] = [
    (
        Family::gauge(
            "exchange_messages_delayed",
            "Messages waiting in the delayed exchange",
        ),
        |queue| queue.messages.total(),
    ),
    (
        Family::gauge(
            "exchange_messages_delayed_bytes",
            "Size of the messages waiting in the delayed exchange, in bytes",
        ),
        |queue| queue.stored_bytes,
    ),
];

/// A metric by queue type, which RabbitMQ calls a global counter.
pub(super) struct GlobalFamily {
    pub(super) family: Family,
    pub(super) of: fn(&QueueCounters) -> u64,
}

/// The queue types that clients can declare, with RabbitMQ's labels.
pub(super) const KINDS: [(QueueKind, &str); 3] = [
    (QueueKind::Classic, "rabbit_classic_queue"),
    (QueueKind::Quorum, "rabbit_quorum_queue"),
    (QueueKind::Stream, "rabbit_stream_queue"),
];

macro_rules! global {
    ($($name:literal, $of:expr, $help:literal;)*) => {
        [$(GlobalFamily { family: Family::counter($name, $help), of: $of },)*]
    };
}

/// Counters by protocol and queue type.
pub(super) const GLOBAL: [GlobalFamily; 8] = global! {
    "global_messages_delivered_total",
        |it| it.delivered + it.delivered_no_ack + it.got + it.got_no_ack,
        "Messages delivered to consumers or fetched by basic.get";
    "global_messages_delivered_consume_manual_ack_total", |it| it.delivered,
        "Messages delivered to consumers with manual acknowledgement";
    "global_messages_delivered_consume_auto_ack_total", |it| it.delivered_no_ack,
        "Messages delivered to consumers with automatic acknowledgement";
    "global_messages_delivered_get_manual_ack_total", |it| it.got,
        "Messages fetched by basic.get with manual acknowledgement";
    "global_messages_delivered_get_auto_ack_total", |it| it.got_no_ack,
        "Messages fetched by basic.get with automatic acknowledgement";
    "global_messages_get_empty_total", |it| it.get_empty,
        "basic.get requests that found no message";
    "global_messages_redelivered_total", |it| it.redelivered,
        "Redelivered messages";
    "global_messages_acknowledged_total", |it| it.acknowledged,
        "Messages acknowledged by clients";
};
