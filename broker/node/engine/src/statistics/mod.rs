//! Statistics of the node for the management API and Prometheus.
//!
//! Shards and connections report their statistics on request. The node stores only the last sample
//! of active objects ([`Rates`]) and the last reports of connections. A connection that does not
//! respond in time appears with its last report.

pub mod exchange;
pub mod history;
pub mod node;
pub mod queue_history;
mod rates;
pub mod resources;
mod sessions;
mod watch;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use futures::future::join_all;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, oneshot};
use warren_model::{ConnectionId, ConsumerKey, QueueId, ShardId};
use warren_queue::{
    ConsumerStatistics, DrainScope, QueueFilter, QueueSample, QueueStatistics, ShardSummary,
};
use warren_session::{ChannelCounters, ChannelStatistics, SessionStatistics, SubscriberStatistics};
use warren_telemetry::metrics::{Metrics, Traffic};
use warren_topology::{QueueRecord, Topology};

use crate::connections::Connections;
use crate::connections::info::{ConnectionInfo, MeterReading};
#[cfg(doc)]
use crate::limits::SAMPLE_INTERVAL;
use crate::mailbox::signal::{ShardReport, ShardSignal};
use exchange::{ExchangeCounters, ExchangeName, Exchanges};
use history::History;
use node::NodeProbe;
use queue_history::QueueHistory;
use sessions::{Descriptions, SessionCache};
use watch::Watchers;

pub use rates::sample;
pub use rates::{QueueNames, Rates};

/// Collects statistics and samples rates.
pub struct Statistics {
    topology: Arc<ArcSwap<Topology>>,
    connections: Arc<Connections>,
    /// The channels to the shards, by shard number. The first one belongs to the metadata.
    signals: Vec<UnboundedSender<ShardSignal>>,
    /// Whether each shard has been active since the last sample, indexed by shard number.
    busy: Vec<AtomicBool>,
    watchers: Watchers,
    rates: ArcSwap<Rates>,
    /// The latest samples of the whole node.
    pub history: History,
    /// The latest samples of each queue.
    pub queue_history: QueueHistory,
    probe: NodeProbe,
    metrics: Metrics,
    /// Message counters of each exchange that has had traffic.
    pub exchanges: Exchanges,
    sessions: SessionCache,
}

/// A queue with its statistics and its activity.
#[derive(Debug, Clone)]
pub struct QueueReport {
    /// The queue's declaration.
    pub record: Arc<QueueRecord>,
    /// The queue's message and consumer statistics.
    pub statistics: QueueStatistics,
    /// Activity in the last interval.
    pub sample: QueueSample,
    /// The fraction of the last interval in which consumers could have received more messages.
    /// RabbitMQ calls it `consumer_capacity`.
    pub consumer_capacity: f64,
}

/// A connection with its traffic and its session.
#[derive(Debug, Clone)]
pub struct ConnectionReport {
    /// The addresses, the user and the counters of the connection.
    pub facts: Arc<ConnectionInfo>,
    /// Traffic since the connection was accepted.
    pub metered: MeterReading,
    /// Traffic in the last interval.
    pub sample: MeterReading,
    /// `None` if the connection hasn't reported yet.
    pub session: Option<Arc<SessionStatistics>>,
}

/// A channel of a connection.
#[derive(Debug, Clone)]
pub struct ChannelReport {
    /// The connection of the channel.
    pub connection: Arc<ConnectionInfo>,
    /// The connection's latest report.
    pub session: Arc<SessionStatistics>,
    /// This channel's entry in the connection's report.
    pub channel: ChannelStatistics,
    /// Activity in the last interval.
    pub sample: ChannelCounters,
}

/// A consumer with the data of its queue and its connection.
#[derive(Debug, Clone)]
pub struct ConsumerReport {
    /// The queue that the consumer reads.
    pub queue: Arc<QueueRecord>,
    /// The connection of the consumer.
    pub connection: Arc<ConnectionInfo>,
    /// The connection's latest report.
    pub session: Arc<SessionStatistics>,
    /// The consumer tag and the arguments of `basic.consume`.
    pub subscriber: SubscriberStatistics,
    /// The state of the consumer in its queue.
    pub consumer: ConsumerStatistics,
}

/// An exchange with traffic.
#[derive(Debug, Clone, Copy, Default)]
pub struct ExchangeReport {
    /// The totals of the exchange.
    pub counters: ExchangeCounters,
    /// Activity in the last interval.
    pub sample: ExchangeCounters,
}

/// The replies of the shards to [`Statistics::drain`].
pub(crate) struct HeldMessages(Vec<oneshot::Receiver<u64>>);

impl HeldMessages {
    /// Returns the number of messages that the connections hold in the drained queues, or `None` if a shard has stopped.
    pub(crate) async fn sum(self) -> Option<u64> {
        join_all(self.0).await.into_iter().map(Result::ok).sum()
    }
}

impl Statistics {
    /// Creates the collector. `signals` holds the shards' channels, with the metadata shard first.
    pub fn new(
        topology: Arc<ArcSwap<Topology>>,
        connections: Arc<Connections>,
        signals: Vec<UnboundedSender<ShardSignal>>,
        probe: NodeProbe,
        metrics: Metrics,
    ) -> Self {
        Self {
            topology,
            sessions: SessionCache::new(Arc::clone(&connections)),
            connections,
            busy: signals.iter().map(|_| AtomicBool::new(false)).collect(),
            watchers: Watchers::new(signals.len()),
            signals,
            rates: ArcSwap::default(),
            history: History::default(),
            queue_history: QueueHistory::default(),
            probe,
            metrics,
            exchanges: Exchanges::default(),
        }
    }

    /// Marks a shard as active since the last sample.
    pub(crate) fn set_busy(&self, shard: ShardId) {
        // This runs for every batch and the flag is usually set already, so check first: a load is
        // cheaper than a store.
        if let Some(busy) = self.busy.get(usize::from(shard.0))
            && !busy.load(Ordering::Relaxed)
        {
            busy.store(true, Ordering::Relaxed);
        }
    }

    /// Notifies the watchers of a shard of activity.
    pub(crate) fn notify_watchers(&self, shard: ShardId) {
        self.watchers.notify(usize::from(shard.0));
    }

    /// Notifies `watcher` of activity in a shard until the watcher is dropped. For
    /// [`ShardId::METADATA`], activity means a topology change.
    pub fn watch(&self, shard: ShardId, watcher: &Arc<Notify>) {
        self.watchers.watch(usize::from(shard.0), watcher);
    }

    /// Returns the activity in the last interval.
    pub fn rates(&self) -> Arc<Rates> {
        self.rates.load_full()
    }

    /// Returns the probe for resources of the operating system.
    pub fn probe(&self) -> &NodeProbe {
        &self.probe
    }

    /// Returns the traffic since the process started.
    pub fn traffic(&self) -> Traffic {
        self.metrics.traffic()
    }

    /// Returns the ids of the shards with queues.
    pub fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (1..self.signals.len() as u16).map(ShardId)
    }

    /// Returns the totals of all shards.
    pub async fn summary(&self) -> ShardSummary {
        sum(&self.shards().await)
    }

    /// Returns the totals of each shard. The metadata comes first.
    pub async fn shards(&self) -> Vec<ShardReport> {
        join_all(
            self.signals
                .iter()
                .map(|shard| ask(shard, ShardSignal::Summary)),
        )
        .await
        .into_iter()
        .flatten()
        .collect()
    }

    /// Returns the selected queues of one shard by id. See [`Self::queues`].
    pub async fn queues_of(
        &self,
        shard: ShardId,
        topology: &Topology,
        filter: &QueueFilter,
    ) -> Vec<QueueReport> {
        let Some(signals) = self.signals.get(usize::from(shard.0)) else {
            return Vec::new();
        };
        let answer = ask(signals, |reply| {
            ShardSignal::Statistics(filter.clone(), reply)
        })
        .await;
        self.reports(answer, topology)
    }

    /// Returns the selected queues by shard and id.
    pub async fn queues(&self, topology: &Topology, filter: &QueueFilter) -> Vec<QueueReport> {
        let found = match &filter.queues {
            None => {
                self.ask_all(|reply| ShardSignal::Statistics(filter.clone(), reply))
                    .await
            }
            Some(asked) => self.ask_for(topology, asked.iter().copied(), filter).await,
        };
        self.reports(found, topology)
    }

    fn reports(
        &self,
        found: impl IntoIterator<Item = Vec<QueueStatistics>>,
        topology: &Topology,
    ) -> Vec<QueueReport> {
        let rates = self.rates();
        let reports = found.into_iter().flatten().filter_map(|statistics| {
            let record = Arc::clone(topology.queue_by_id(statistics.queue)?);
            Some(QueueReport::new(record, statistics, &rates))
        });
        reports.collect()
    }

    /// Returns the selected connections, oldest first, refreshing any stale reports.
    pub async fn connections(
        &self,
        is_wanted: impl Fn(&ConnectionInfo) -> bool,
    ) -> Vec<ConnectionReport> {
        let rates = self.rates();
        let mut wanted = self.connections.all();
        wanted.retain(|facts| is_wanted(facts));
        wanted.sort_unstable_by_key(|facts| facts.id);
        let mut sessions = self
            .sessions
            .recent(wanted.iter().map(|facts| facts.id))
            .await;
        let reports = wanted.into_iter().map(|facts| ConnectionReport {
            metered: facts.meter.read(),
            sample: rates
                .connections
                .get(&facts.id)
                .copied()
                .unwrap_or_default(),
            session: sessions.remove(&facts.id),
            facts,
        });
        reports.collect()
    }

    /// Returns the channels of these connections by connection and number.
    pub fn channels(&self, connections: &[ConnectionReport]) -> Vec<ChannelReport> {
        let rates = self.rates();
        connections
            .iter()
            .flat_map(|connection| channels_of(connection, &rates))
            .collect()
    }

    /// Returns the consumers of these queues. The queues must have been requested with their
    /// consumers.
    pub async fn consumers(&self, queues: &[QueueReport]) -> Vec<ConsumerReport> {
        let consumers = queues.iter().flat_map(|queue| &queue.statistics.consumers);
        let sessions = self
            .sessions_with(consumers.map(|consumer| consumer.key).collect())
            .await;
        let subscribers = subscribers(&sessions);
        let facts: HashMap<_, _> = self
            .connections
            .all()
            .into_iter()
            .map(|facts| (facts.id, facts))
            .collect();
        let all = queues.iter().flat_map(|queue| {
            queue
                .statistics
                .consumers
                .iter()
                .map(move |one| (queue, one))
        });
        let reports = all.filter_map(|(queue, consumer)| {
            // Skips consumers that started or ended during the request.
            let (session, subscriber) = subscribers.get(&consumer.key)?;
            Some(ConsumerReport {
                queue: Arc::clone(&queue.record),
                connection: Arc::clone(facts.get(&consumer.key.connection)?),
                session: Arc::clone(session),
                subscriber: (*subscriber).clone(),
                consumer: *consumer,
            })
        });
        reports.collect()
    }

    /// Returns the tag of a consumer. `None`: the consumer has ended, or its connection does not
    /// respond.
    pub async fn consumer_tag(&self, key: ConsumerKey) -> Option<Arc<str>> {
        let sessions = self.sessions_with(vec![key]).await;
        subscribers(&sessions)
            .get(&key)
            .map(|(_, subscriber)| Arc::clone(&subscriber.tag))
    }

    /// Returns the reports of the consumers' connections. A report that lacks the consumer may be
    /// too old, and is requested again.
    async fn sessions_with(&self, consumers: Vec<ConsumerKey>) -> Descriptions {
        let ids: BTreeSet<_> = consumers.iter().map(|key| key.connection).collect();
        let mut sessions = self.sessions.recent(ids).await;
        let known = subscribers(&sessions);
        let unknown: BTreeSet<_> = consumers
            .iter()
            .filter(|key| !known.contains_key(key))
            .map(|key| key.connection)
            .collect();
        sessions.extend(self.sessions.ask(unknown).await);
        sessions
    }

    /// Returns the exchanges with traffic. Traffic of the last [`SAMPLE_INTERVAL`] may be missing.
    pub fn exchanges(&self) -> HashMap<ExchangeName, ExchangeReport> {
        let rates = self.rates();
        let all = self
            .exchanges
            .counters()
            .into_iter()
            .map(|(name, counters)| {
                let sample = rates.exchanges.get(&name).copied().unwrap_or_default();
                (name, ExchangeReport { counters, sample })
            });
        all.collect()
    }

    /// Returns the activity of queues since the last sample. Idle shards receive no request.
    async fn sample_queues(&self) -> HashMap<QueueId, QueueSample> {
        let busy = self
            .busy
            .iter()
            .zip(&self.signals)
            .filter(|(busy, _)| busy.swap(false, Ordering::Relaxed));
        let asked = busy.map(|(_, shard)| ask(shard, ShardSignal::Sample));
        let samples = join_all(asked).await.into_iter().flatten().flatten();
        samples.map(|sample| (sample.queue, sample)).collect()
    }

    /// Begins or ends a drain of these connections in all shards. The shards get the request before this call returns.
    pub(crate) fn drain(
        &self,
        connections: Arc<[ConnectionId]>,
        scope: Arc<dyn DrainScope>,
        drained: bool,
    ) -> HeldMessages {
        let mut replies = Vec::new();
        for shard in self.signals.iter().skip(1) {
            let (reply, answer) = oneshot::channel();
            // A shard that has stopped delivers no messages.
            drop(shard.send(ShardSignal::Drain {
                connections: Arc::clone(&connections),
                scope: Arc::clone(&scope),
                drained,
                reply,
            }));
            replies.push(answer);
        }
        HeldMessages(replies)
    }

    /// Sends a request to all shards with queues and returns the replies. A shard that has stopped
    /// sends none.
    async fn ask_all<T>(&self, signal: impl Fn(oneshot::Sender<T>) -> ShardSignal) -> Vec<T> {
        let shards = self.signals.iter().skip(1);
        join_all(shards.map(|shard| ask(shard, &signal)))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Requests the statistics of these queues from their shards.
    async fn ask_for(
        &self,
        topology: &Topology,
        queues: impl Iterator<Item = QueueId>,
        filter: &QueueFilter,
    ) -> Vec<Vec<QueueStatistics>> {
        let mut by_shard: HashMap<ShardId, QueueFilter> = HashMap::new();
        for record in queues.filter_map(|id| topology.queue_by_id(id)) {
            by_shard
                .entry(record.shard)
                .or_insert_with(|| QueueFilter {
                    queues: Some(BTreeSet::new()),
                    ..filter.clone()
                })
                .queues
                .get_or_insert_default()
                .insert(record.id);
        }
        let asked = by_shard.into_iter().filter_map(|(shard, filter)| {
            let shard = self.signals.get(usize::from(shard.0))?;
            Some(ask(shard, move |reply| {
                ShardSignal::Statistics(filter, reply)
            }))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Returns the consumers in these reports, each with its session. A connection may have 65,536 of
/// them.
fn subscribers(
    sessions: &Descriptions,
) -> HashMap<ConsumerKey, (&Arc<SessionStatistics>, &SubscriberStatistics)> {
    let all = sessions.values().flat_map(|session| {
        session
            .consumers
            .iter()
            .map(move |one| (one.key, (session, one)))
    });
    all.collect()
}

/// Returns the sum of all shards.
pub fn sum(shards: &[ShardReport]) -> ShardSummary {
    let mut sum = ShardSummary::default();
    shards.iter().for_each(|shard| sum.add(&shard.summary));
    sum
}

async fn ask<T>(
    shard: &UnboundedSender<ShardSignal>,
    signal: impl FnOnce(oneshot::Sender<T>) -> ShardSignal,
) -> Option<T> {
    let (reply, answer) = oneshot::channel();
    shard.send(signal(reply)).ok()?;
    answer.await.ok()
}

impl QueueReport {
    /// Returns the number of messages stored in the message log.
    pub fn persistent_messages(&self) -> u64 {
        let QueueStatistics {
            messages,
            memory_messages,
            paged_messages,
            ..
        } = self.statistics;
        messages
            .total()
            .saturating_sub(memory_messages + paged_messages)
    }

    fn new(record: Arc<QueueRecord>, statistics: QueueStatistics, rates: &Rates) -> Self {
        let idle = QueueSample::idle(record.id, statistics.messages);
        let sample = rates.queues.get(&record.id).copied();
        let consumer_capacity = match sample {
            _ if statistics.consumer_count == 0 => 0.0,
            Some(sample) if rates.seconds > 0.0 => {
                (1.0 - sample.stalled_ms as f64 / 1_000.0 / rates.seconds).clamp(0.0, 1.0)
            }
            _ if statistics.has_capacity => 1.0,
            _ => 0.0,
        };
        Self {
            record,
            statistics,
            sample: sample.unwrap_or(idle),
            consumer_capacity,
        }
    }
}

fn channels_of(connection: &ConnectionReport, rates: &Rates) -> Vec<ChannelReport> {
    let Some(session) = &connection.session else {
        return Vec::new();
    };
    let facts = &connection.facts;
    let channels = session.channels.iter().map(|channel| ChannelReport {
        connection: Arc::clone(facts),
        session: Arc::clone(session),
        channel: channel.clone(),
        sample: rates
            .channels
            .get(&(facts.id, channel.number))
            .copied()
            .unwrap_or_default(),
    });
    channels.collect()
}
