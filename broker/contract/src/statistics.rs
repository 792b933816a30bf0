//! The stream of queue statistics that drives autoscaling.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Streams newline-delimited JSON, with one [`Line`] per change.
pub const PATH: &str = "/api/warren/statistics";

/// A line of the stream.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(tag = "kind", rename_all = "snake_case")]
#[cfg_attr(feature = "schema", schemars(rename = "StatisticsLine"))]
pub enum Line {
    /// A queue has changed.
    Queue {
        /// The queue's virtual host.
        vhost: String,
        /// The queue's name.
        name: String,
        /// Its new state.
        #[serde(flatten)]
        snapshot: QueueSnapshot,
    },
    /// The set of queues matching a pattern has changed. Statistics for new matches precede this line.
    Pattern {
        /// The pattern's virtual host.
        vhost: String,
        /// The pattern, as requested.
        pattern: String,
        /// Names of the queues, ascending.
        queues: Vec<String>,
        /// Whether more queues match than the broker reports.
        truncated: bool,
    },
    /// A keepalive.
    Alive {
        /// The broker's clock, in Unix milliseconds.
        #[serde(default)]
        at_ms: u64,
    },
    /// A value that only a newer broker knows.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Unknown,
}

/// The state of a requested queue.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum QueueSnapshot {
    /// The queue exists.
    Present(Statistics),
    /// The queue doesn't exist.
    Missing {
        /// The broker's clock, in Unix milliseconds.
        at_ms: u64,
        /// When the broker started, by the same clock.
        since_ms: u64,
    },
}

/// Statistics of a queue. The counters grow until the broker restarts or the queue is declared again.
// Give new fields a default. Otherwise an older broker's queues would be read as `QueueSnapshot::Missing`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Statistics {
    /// When the snapshot was taken, in Unix milliseconds on the broker's clock.
    pub at_ms: u64,
    /// Start of the counters by the same clock. It changes when the broker restarts.
    pub since_ms: u64,
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Delivered messages that are not acknowledged.
    pub unacked: u64,
    /// Counter of messages that were routed to the queue.
    pub published: u64,
    /// Counter of deliveries.
    pub delivered: u64,
    /// Counter of repeated deliveries. `delivered` contains them.
    pub redelivered: u64,
    /// How often the oldest redelivered message has been redelivered.
    pub oldest_redeliveries: u64,
    /// Counter of completed messages: acknowledged, rejected without requeueing, or delivered
    /// without acknowledgement.
    pub completed: u64,
    /// Counter of deliveries that failed and counted towards the delivery limit.
    #[serde(default)]
    pub failed_deliveries: u64,
    /// Integral of `unacked` over time, in message-milliseconds.
    pub unacked_message_ms: u64,
    /// How many messages can be processed concurrently. Null (unlimited) if the queue has neither an ordering key nor a
    /// limit on unacknowledged messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parallel: Option<u64>,
    /// True if `max-unacked` or `max-unacked-per-key` determines `parallel`, rather than the ordering key.
    #[serde(default)]
    pub parallel_is_limit: bool,
    /// The most deliveries per second that the rate limits allow for the keys that have messages. Null if there is no rate limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_per_second: Option<f64>,
    /// True if messages are ready, but a rate limit allows none of them to be delivered right now.
    #[serde(default)]
    pub rate_limited: bool,
    /// True if the queue delivers to one consumer at a time.
    pub single_active_consumer: bool,
    /// True if the queue is a stream. `ready` then also counts consumed messages.
    pub stream: bool,
    /// True if deliveries are paused.
    pub paused: bool,
    /// Arrival of the oldest ready or unacknowledged message, by the clock of `at_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_arrival_ms: Option<u64>,
    /// Consumers that do not acknowledge messages.
    pub no_ack_consumers: u64,
    /// How often idle consumers received messages and settled the first one within 50 ms.
    pub immediate_first_settlements: u64,
    /// How often that first settlement took longer.
    pub later_first_settlements: u64,
    /// Counter of the times that a client has exceeded the consumer timeout.
    pub consumer_timeouts: u64,
    /// Consumers by their pod or IP address.
    pub peers: Vec<Peer>,
}

/// Consumers of a queue from the same pod or IP address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Peer {
    /// UID of the pod if the client has logged in with the pod's token, and the IP address
    /// otherwise.
    pub client: String,
    /// Number of consumers.
    pub consumers: u64,
    /// Limit for unacknowledged messages. 0 means no limit.
    pub prefetch: u64,
    /// Unacknowledged messages, also those of `basic.get`.
    pub unacked: u64,
}

impl Statistics {
    /// The messages and consumers of several queues together. The peers of the result have no prefetch limits.
    pub fn sum<'a>(queues: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut sum = Self::default();
        let mut peers: BTreeMap<&str, Peer> = BTreeMap::new();
        for queue in queues {
            sum.ready = sum.ready.saturating_add(queue.ready);
            sum.unacked = sum.unacked.saturating_add(queue.unacked);
            sum.published = sum.published.saturating_add(queue.published);
            sum.completed = sum.completed.saturating_add(queue.completed);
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

    /// Returns the age of the oldest ready or unacknowledged message, in milliseconds.
    pub fn oldest_age_ms(&self) -> Option<u64> {
        Some(self.at_ms.saturating_sub(self.oldest_arrival_ms?))
    }

    /// The clients that have a consumer.
    pub fn consuming_clients(&self) -> BTreeSet<String> {
        self.peers
            .iter()
            .filter(|peer| peer.consumers > 0)
            .map(|peer| peer.client.clone())
            .collect()
    }

    /// Queue depth: ready plus unacked messages.
    pub fn depth(&self) -> u64 {
        self.ready.saturating_add(self.unacked)
    }

    /// Number of clients with unacknowledged messages.
    pub fn holders(&self) -> u64 {
        self.peers.iter().filter(|peer| peer.unacked > 0).count() as u64
    }

    /// Number of clients holding unacked messages. If there are none despite a backlog, as with auto-ack, all clients count as
    /// busy.
    pub fn busy_peers(&self) -> u64 {
        let busy = self.holders();
        if busy == 0 && self.ready > 0 {
            self.peers.len() as u64
        } else {
            busy
        }
    }
}
