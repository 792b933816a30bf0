//! The workloads of the soak, and what Warren promises for each. `definitions.json` declares their queues and exchanges.

use std::time::Duration;

use super::Plan;

/// The mean size of a message in the backlog.
const BACKLOG_MESSAGE_BYTES: u64 = 8_192;

/// One publisher, and one consumer for each queue that its messages reach.
#[derive(Debug, Clone)]
pub(super) struct Flow {
    pub(super) exchange: &'static str,
    pub(super) routing_key: &'static str,
    pub(super) queues: Vec<&'static str>,
    pub(super) feature: Feature,
    pub(super) route: Route,
    pub(super) promise: Promise,
    /// The publisher sends `batch` messages in each `interval`, and waits for their confirms.
    pub(super) batch: u64,
    pub(super) interval: Duration,
    /// The number of messages that the consumer leaves in the queue until the end of the run.
    pub(super) standing: u64,
    /// Returns the size of a body from the number of its message.
    pub(super) size: fn(u64) -> u64,
}

/// What the clients of a flow do besides publishing with confirms and acknowledging.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Feature {
    None,
    /// The publisher measures its confirm latency.
    Latency,
    /// Messages are transient, which a cluster protects too. The consumer often disconnects with unacknowledged messages.
    Transient,
    /// Messages take turns with a few keys, and order is promised within a key. The key is both a header and the priority.
    /// The consumer requeues some messages.
    Keys,
    /// The consumer rejects some messages, which return through a queue with a TTL.
    DeadLetters,
    Delay,
    /// The publisher sends each message twice, and again after a lost connection.
    Deduplication,
    /// The consumer resumes at its last offset.
    Stream,
    /// The publisher commits instead of waiting for confirms, and rolls back messages that must never arrive.
    Transactions,
    /// `warren work` is the consumer.
    Worker,
}

/// How the clients of a flow reach the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Plain,
    Tls,
    /// Through a sidecar that runs all the time. It must keep its clients' connections open.
    Sidecar,
    /// Through a sidecar that the nemesis kills.
    KilledSidecar,
}

/// What a flow's consumers may see. Each promise includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Promise {
    /// Every confirmed message arrives intact, and no message arrives that wasn't sent.
    AtLeastOnce,
    /// A repeated delivery has the `redelivered` flag.
    Flagged,
    /// Messages arrive in the order of publishing, except that requeued ones can be late.
    Ordered,
    /// Requeued messages keep their place too.
    StrictlyOrdered,
    /// No message arrives twice.
    Once,
}

/// Returns all flows.
pub(super) fn all(plan: Plan) -> Vec<Flow> {
    let flow = |queue, feature, promise| Flow {
        exchange: "",
        routing_key: queue,
        queues: vec![queue],
        feature,
        route: Route::Plain,
        promise,
        batch: 4,
        interval: Duration::from_millis(200),
        standing: 0,
        size: |number| 100 + number % 97 * 4,
    };
    let plain = |queue| flow(queue, Feature::None, Promise::Ordered);
    let standing = |queue, messages: u64| {
        let batch = messages.div_ceil(10 * plan.rotation().as_secs());
        Flow {
            standing: messages,
            promise: Promise::StrictlyOrdered,
            batch,
            interval: plan.rotation().mul_f64(batch as f64 / messages as f64),
            ..plain(queue)
        }
    };
    vec![
        Flow {
            size: |number| 1_024 + number % 15 * 1_024,
            ..standing("backlog", plan.backlog_bytes / BACKLOG_MESSAGE_BYTES)
        },
        // These small messages wait all over the log, which gives compaction work.
        standing("scattered", 20 * plan.rotation().as_secs()),
        Flow {
            batch: 1,
            interval: Duration::from_millis(20),
            ..flow("classic", Feature::Latency, Promise::Ordered)
        },
        Flow {
            route: Route::Tls,
            ..plain("tls")
        },
        Flow {
            exchange: "fanout",
            queues: vec!["fanout-classic", "fanout-quorum"],
            ..flow("", Feature::Transient, Promise::Ordered)
        },
        flow("priorities", Feature::Keys, Promise::Ordered),
        flow("fair", Feature::Keys, Promise::Ordered),
        flow("ordered", Feature::Keys, Promise::StrictlyOrdered),
        flow("retried", Feature::DeadLetters, Promise::AtLeastOnce),
        Flow {
            exchange: "later",
            ..flow("delayed", Feature::Delay, Promise::AtLeastOnce)
        },
        flow("deduplicated", Feature::Deduplication, Promise::Ordered),
        flow("stream", Feature::Stream, Promise::Once),
        flow("transactions", Feature::Transactions, Promise::Ordered),
        Flow {
            routing_key: "shovel-source",
            ..flow("shovelled", Feature::None, Promise::AtLeastOnce)
        },
        Flow {
            batch: 1,
            interval: Duration::from_secs(5),
            size: |number| if number % 12 == 5 { 16 << 20 } else { 1 << 20 },
            ..plain("large")
        },
        Flow {
            route: Route::Sidecar,
            ..flow("sidecar", Feature::None, Promise::Once)
        },
        Flow {
            route: Route::KilledSidecar,
            ..plain("killed-sidecar")
        },
        Flow {
            batch: 1,
            ..flow("jobs", Feature::Worker, Promise::AtLeastOnce)
        },
    ]
}
