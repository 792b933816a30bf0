//! Counts messages by exchange. Sessions count locally and report their counts on request and when
//! they end.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use warren_session::ExchangeCounts;
use warren_topology::Topology;

/// Messages published to an exchange and message copies routed to queues, since the exchange was
/// created or the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExchangeCounters {
    /// Messages that were published to the exchange.
    pub published_in: u64,
    /// Copies that it has routed to queues.
    pub published_out: u64,
}

/// An exchange's virtual host and its name.
pub type ExchangeName = (Arc<str>, Arc<str>);

/// Counters of all exchanges with traffic.
#[derive(Debug, Default)]
pub struct Exchanges(Mutex<HashMap<ExchangeName, Entry>>);

#[derive(Debug, Default)]
struct Entry {
    counters: ExchangeCounters,
    /// The counters at the last sample.
    sampled: ExchangeCounters,
}

impl Exchanges {
    /// Adds the counts of a session.
    pub fn add(&self, vhost: &Arc<str>, counts: Vec<ExchangeCounts>) {
        if counts.is_empty() {
            return;
        }
        let mut entries = self.entries();
        for ExchangeCounts {
            exchange,
            published_in,
            published_out,
        } in counts
        {
            let entry = entries
                .entry((Arc::clone(vhost), Arc::from(exchange)))
                .or_default();
            entry.counters.published_in += published_in;
            entry.counters.published_out += published_out;
        }
    }

    /// Returns the counters of all exchanges with traffic.
    pub(crate) fn counters(&self) -> HashMap<ExchangeName, ExchangeCounters> {
        self.entries()
            .iter()
            .map(|(name, entry)| (name.clone(), entry.counters))
            .collect()
    }

    /// Returns the changes since the last call, and removes the counters of deleted exchanges.
    pub(super) fn sample(&self, topology: &Topology) -> HashMap<ExchangeName, ExchangeCounters> {
        let mut entries = self.entries();
        entries.retain(|(vhost, name), _| {
            topology
                .vhost(vhost)
                .is_some_and(|vhost| vhost.exchange(name).is_some())
        });
        let changed = entries
            .iter_mut()
            .filter(|(_, entry)| entry.counters != entry.sampled);
        let sampled = changed.map(|(name, entry)| {
            let before = std::mem::replace(&mut entry.sampled, entry.counters);
            let more = ExchangeCounters {
                published_in: entry.counters.published_in - before.published_in,
                published_out: entry.counters.published_out - before.published_out,
            };
            (name.clone(), more)
        });
        sampled.collect()
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<ExchangeName, Entry>> {
        self.0.lock()
    }
}
