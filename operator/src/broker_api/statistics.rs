//! Statistics of a queue at one moment, as the broker reports them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// Statistics of a queue. The counters grow until the broker restarts or the queue is declared again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Statistics {
    /// Time of the statistics by the clock of the broker, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// Start of the counters by the same clock. It changes when the broker restarts.
    pub(crate) since_ms: u64,
    /// Messages that wait for a consumer.
    pub(crate) ready: u64,
    /// Delivered messages that are not acknowledged.
    pub unacked: u64,
    /// Counter of messages that were routed to the queue.
    pub(crate) published: u64,
    /// Counter of deliveries.
    pub(crate) delivered: u64,
    /// Counter of repeated deliveries. `delivered` contains them.
    pub(crate) redelivered: u64,
    /// Counter of completed messages: acknowledged, rejected without requeueing, or delivered
    /// without acknowledgement.
    pub(crate) completed: u64,
    /// Integral of `unacked` over time, in message-milliseconds.
    pub(crate) unacked_message_ms: u64,
    /// Messages that consumers can work on at the same time. `None`: all, because the queue has no ordering key.
    #[serde(default)]
    pub(crate) parallel: Option<u64>,
    /// True if the queue delivers to one consumer at a time.
    pub(crate) single_active_consumer: bool,
    /// True if the queue is a stream. `ready` then also counts consumed messages.
    pub(crate) stream: bool,
    /// True if deliveries are paused. `None`: the broker is of an earlier release, which lacks the next four fields too.
    #[serde(default)]
    pub(crate) paused: Option<bool>,
    /// Arrival of the oldest ready or unacknowledged message, by the clock of `at_ms`.
    #[serde(default)]
    pub(crate) oldest_arrival_ms: Option<u64>,
    /// Consumers that do not acknowledge messages.
    #[serde(default)]
    pub(crate) no_ack_consumers: u64,
    /// Counter of the times at which consumers held no message, got some, and settled the first within 50 ms.
    #[serde(default)]
    pub(crate) immediate_first_settlements: u64,
    /// Counter of the times at which they needed longer.
    #[serde(default)]
    pub(crate) later_first_settlements: u64,
    /// Counter of the times that a client has exceeded the consumer timeout.
    #[serde(default)]
    pub(crate) consumer_timeouts: u64,
    /// Consumers by their pod or IP address.
    pub(crate) peers: Vec<Peer>,
}

/// Consumers of a queue from the same pod or IP address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Peer {
    /// UID of the pod if the client has logged in with the pod's token, and the IP address
    /// otherwise.
    pub(crate) client: String,
    /// Number of consumers.
    pub(crate) consumers: u64,
    /// Limit for unacknowledged messages. 0 means no limit.
    pub(crate) prefetch: u64,
    /// Unacknowledged messages, also those of `basic.get`.
    pub(crate) unacked: u64,
}

impl Statistics {
    /// The messages and consumers of several queues together. The peers of the result have no prefetch limits.
    pub(crate) fn sum<'a>(queues: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self {
            paused: Some(false),
            ..Self::default()
        };
        let mut peers: BTreeMap<&str, Peer> = BTreeMap::new();
        for queue in queues {
            sum.ready = sum.ready.saturating_add(queue.ready);
            sum.unacked = sum.unacked.saturating_add(queue.unacked);
            sum.published = sum.published.saturating_add(queue.published);
            sum.completed = sum.completed.saturating_add(queue.completed);
            if queue.paused.is_none() {
                sum.paused = None;
            }
            for peer in &queue.peers {
                let all = peers.entry(&peer.client).or_insert_with(|| Peer {
                    client: peer.client.clone(),
                    ..Peer::default()
                });
                all.consumers = all.consumers.saturating_add(peer.consumers);
                all.unacked = all.unacked.saturating_add(peer.unacked);
            }
        }
        sum.peers = peers.into_values().collect();
        sum
    }

    /// Returns whether the broker can drain single queues. That came in the same release as the field `paused`.
    pub(crate) fn has_selective_drains(&self) -> bool {
        self.paused.is_some()
    }

    /// The clients that have a consumer.
    pub(crate) fn consuming_clients(&self) -> BTreeSet<String> {
        self.peers
            .iter()
            .filter(|peer| peer.consumers > 0)
            .map(|peer| peer.client.clone())
            .collect()
    }

    /// Messages that are not completed.
    pub(crate) fn depth(&self) -> u64 {
        self.ready.saturating_add(self.unacked)
    }

    /// Number of clients with unacknowledged messages.
    pub(crate) fn holders(&self) -> u64 {
        self.peers.iter().filter(|peer| peer.unacked > 0).count() as u64
    }

    /// Number of clients with unacknowledged messages. Consumers without acknowledgements rarely
    /// have any; they are treated as busy while messages wait.
    pub(crate) fn busy_peers(&self) -> u64 {
        let busy = self.holders();
        if busy == 0 && self.ready > 0 {
            self.peers.len() as u64
        } else {
            busy
        }
    }
}
