//! A set of connections that compete for limited slots and can be evicted.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tokio::sync::oneshot;
use warren_budget::{Candidate, select_victims};
use warren_resources::throttling::source_network;

/// Connections by age, with their [source networks](source_network).
#[derive(Debug, Default)]
pub(super) struct EvictableConnections {
    /// Dropping a sender evicts its connection.
    connections: BTreeMap<Place, (IpAddr, oneshot::Sender<()>)>,
    last: u64,
}

/// The key of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place(u64);

impl EvictableConnections {
    pub(super) fn len(&self) -> usize {
        self.connections.len()
    }

    /// Adds a connection. The receiver is ready after its eviction.
    pub(super) fn insert(&mut self, peer: IpAddr) -> (Place, oneshot::Receiver<()>) {
        self.last += 1;
        let place = Place(self.last);
        let (sender, evicted) = oneshot::channel();
        self.connections
            .insert(place, (source_network(peer), sender));
        (place, evicted)
    }

    /// Evicts the oldest connection of the source that has the most.
    pub(super) fn evict(&mut self) {
        let oldest_first = self
            .connections
            .iter()
            .map(|(place, (source, _))| Candidate {
                group: *source,
                weight: 1,
                item: *place,
            });
        for victim in select_victims(oldest_first, 1) {
            self.remove(victim.item);
        }
    }

    /// Removes a connection, unless it has been evicted.
    pub(super) fn remove(&mut self, place: Place) {
        self.connections.remove(&place);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    #[test]
    fn sources_with_equal_numbers_lose_their_connections_by_age() {
        let mut connections = EvictableConnections::default();
        let all: Vec<_> = (1..=20)
            .map(|host| connections.insert([192, 0, 2, host].into()))
            .collect();
        for (_, mut evicted) in all {
            connections.evict();
            assert_eq!(evicted.try_recv(), Err(TryRecvError::Closed));
        }
    }
}
