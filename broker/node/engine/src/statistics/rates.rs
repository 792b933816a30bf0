//! Samples the activity of queues, connections, channels and exchanges every [`SAMPLE_INTERVAL`].

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval_at};
use warren_model::{ConnectionId, QueueId};
use warren_queue::{QueueFilter, QueueSample};
use warren_session::{ChannelCounters, SessionStatistics};
use warren_telemetry::metrics::Traffic;

use super::Statistics;
use super::exchange::{ExchangeCounters, ExchangeName};
use crate::connections::info::MeterReading;
use crate::limits::SAMPLE_INTERVAL;

/// Names of queues by virtual host.
pub type QueueNames = HashMap<Arc<str>, BTreeSet<Arc<str>>>;

/// Activity in the last complete interval. Idle objects are not included.
#[derive(Debug, Default)]
pub struct Rates {
    /// Length of the interval in seconds. 0 before the end of the first interval.
    pub(crate) seconds: f64,
    /// The activity of queues.
    pub queues: HashMap<QueueId, QueueSample>,
    /// The queues that had undeliverable dead letters at the end of the interval.
    pub undeliverable_dead_letters: Arc<QueueNames>,
    /// Traffic in bytes. 0 for a connection that began in the interval.
    pub(crate) connections: HashMap<ConnectionId, MeterReading>,
    /// The activity of channels, by connection and channel number.
    pub channels: HashMap<(ConnectionId, u16), ChannelCounters>,
    /// Exchange activity, by virtual host and name.
    pub(crate) exchanges: HashMap<ExchangeName, ExchangeCounters>,
    /// Traffic of the whole node.
    pub(crate) traffic: Traffic,
}

impl Rates {
    /// Converts a count of the interval to a rate.
    pub fn per_second(&self, count: impl Into<i128>) -> f64 {
        if self.seconds > 0.0 {
            count.into() as f64 / self.seconds
        } else {
            0.0
        }
    }
}

/// The counts at the end of the last interval.
#[derive(Debug, Default)]
struct PreviousSample {
    meters: HashMap<ConnectionId, MeterReading>,
    sessions: HashMap<ConnectionId, Arc<SessionStatistics>>,
    traffic: Traffic,
}

impl PreviousSample {
    /// Stores a connection's counters and returns their increase, or `None` if it was idle.
    fn advance(&mut self, id: ConnectionId, now: MeterReading) -> Option<MeterReading> {
        let last = self.meters.insert(id, now);
        if last == Some(now) {
            return None;
        }
        // As in RabbitMQ, rates start at a connection's first sample. Otherwise the login traffic
        // would trip monitoring thresholds for idle connections.
        Some(now.since(&last.unwrap_or(now)))
    }
}

/// Samples every [`SAMPLE_INTERVAL`] and never returns. On an idle node, a sample only reads a few
/// flags and wakes no task.
pub async fn sample(statistics: Arc<Statistics>) {
    let mut interval = interval_at(Instant::now() + SAMPLE_INTERVAL, SAMPLE_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut before = PreviousSample::default();
    let mut started = Instant::now();
    loop {
        interval.tick().await;
        let now = Instant::now();
        let rates = statistics.sample_rates(&mut before, now - started).await;
        started = now;
        statistics.sample_node(&rates).await;
        statistics.rates.store(Arc::new(rates));
    }
}

impl Statistics {
    /// Returns the activity since the last sample. `elapsed`: the time since then.
    async fn sample_rates(&self, before: &mut PreviousSample, elapsed: Duration) -> Rates {
        let mut rates = Rates {
            seconds: elapsed.as_secs_f64(),
            ..Rates::default()
        };
        let traffic = self.traffic();
        rates.traffic = traffic.since(&std::mem::replace(&mut before.traffic, traffic));
        rates.queues = self.sample_queues().await;
        let undeliverable = rates
            .queues
            .values()
            .filter(|it| it.has_undeliverable_dead_letters);
        rates.undeliverable_dead_letters = self.names(undeliverable.map(|it| it.queue));
        self.sample_connections(before, &mut rates).await;
        rates.exchanges = self.exchanges.sample(&self.topology.load());
        rates
    }

    /// Returns the queues with undeliverable dead letters at the last sample. A new leader has no sample yet, and asks its shards.
    pub async fn undeliverable_dead_letters(&self) -> Arc<QueueNames> {
        let rates = self.rates();
        if rates.seconds > 0.0 {
            return Arc::clone(&rates.undeliverable_dead_letters);
        }
        let in_use = QueueFilter {
            in_use: true,
            ..QueueFilter::default()
        };
        let mut reports = self.queues(&self.topology.load_full(), &in_use).await;
        reports.retain(|it| it.statistics.has_undeliverable_dead_letters);
        self.names(reports.iter().map(|it| it.record.id))
    }

    /// Returns the names of `queues`, skipping the internal queues of delayed exchanges.
    fn names(&self, queues: impl Iterator<Item = QueueId>) -> Arc<QueueNames> {
        let topology = self.topology.load();
        let mut names = QueueNames::new();
        for queue in queues.filter_map(|id| topology.queue_by_id(id)) {
            if queue.delayed_exchange().is_none() {
                names
                    .entry(Arc::clone(&queue.vhost))
                    .or_default()
                    .insert(Arc::clone(&queue.name));
            }
        }
        Arc::new(names)
    }

    async fn sample_connections(&self, before: &mut PreviousSample, rates: &mut Rates) {
        let live = self.connections.all();
        let mut active = Vec::new();
        for facts in &live {
            if let Some(growth) = before.advance(facts.id, facts.meter.read()) {
                rates.connections.insert(facts.id, growth);
                active.push(facts.id);
            }
        }
        let ids: HashSet<_> = live.iter().map(|facts| facts.id).collect();
        before.meters.retain(|id, _| ids.contains(id));
        before.sessions.retain(|id, _| ids.contains(id));
        self.sessions.retain(&ids);
        for (id, session) in self.sessions.ask(active).await {
            let last = before.sessions.insert(id, Arc::clone(&session));
            for channel in &session.channels {
                let earlier = last
                    .as_ref()
                    .and_then(|last| counters_of(last, channel.number))
                    .unwrap_or_default();
                let growth = channel.counters.since(&earlier);
                rates.channels.insert((id, channel.number), growth);
            }
        }
    }
}

fn counters_of(session: &SessionStatistics, channel: u16) -> Option<ChannelCounters> {
    let channels = &session.channels;
    let index = channels
        .binary_search_by_key(&channel, |channel| channel.number)
        .ok()?;
    Some(channels[index].counters)
}

impl MeterReading {
    fn since(&self, before: &Self) -> Self {
        Self {
            received_bytes: self.received_bytes.wrapping_sub(before.received_bytes),
            received_count: self.received_count.wrapping_sub(before.received_count),
            sent_bytes: self.sent_bytes.wrapping_sub(before.sent_bytes),
            sent_count: self.sent_count.wrapping_sub(before.sent_count),
            unsent_bytes: self.unsent_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_of_a_connection_begin_at_its_first_sample() {
        let mut before = PreviousSample::default();
        let growth = [700, 700, 750].map(|received_bytes| {
            let now = MeterReading {
                received_bytes,
                ..MeterReading::default()
            };
            let growth = before.advance(ConnectionId(1), now);
            growth.map(|growth| growth.received_bytes)
        });
        assert_eq!(growth, [Some(0), None, Some(50)]);
    }
}
