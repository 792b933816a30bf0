//! Connections that compete for a limited number of places.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use tokio::sync::oneshot;

use crate::throttling::source_network;

/// Connections by [source network](source_network), so that one source cannot evict the connections of all others.
#[derive(Debug, Default)]
pub(super) struct EvictableConnections {
    /// The connections of each source by age. Dropping a sender evicts its connection.
    by_source: HashMap<IpAddr, BTreeMap<u64, oneshot::Sender<()>>>,
    len: usize,
    last_number: u64,
}

/// The key of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    source: IpAddr,
    number: u64,
}

impl EvictableConnections {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a connection. The receiver is ready after its eviction.
    pub(super) fn insert(&mut self, peer: IpAddr) -> (Place, oneshot::Receiver<()>) {
        self.last_number += 1;
        self.len += 1;
        let place = Place {
            source: source_network(peer),
            number: self.last_number,
        };
        let (sender, evicted) = oneshot::channel();
        let connections = self.by_source.entry(place.source).or_default();
        connections.insert(place.number, sender);
        (place, evicted)
    }

    /// Evicts the oldest connection of the sources that have the most.
    pub(super) fn evict(&mut self) {
        let most = self.by_source.iter().max_by_key(|(_, all)| {
            let oldest = all.keys().next();
            (all.len(), Reverse(oldest))
        });
        if let Some((&source, connections)) = most
            && let Some((&number, _)) = connections.first_key_value()
        {
            self.remove(Place { source, number });
        }
    }

    /// Removes a connection, unless it has been evicted.
    pub(super) fn remove(&mut self, place: Place) {
        let Some(connections) = self.by_source.get_mut(&place.source) else {
            return;
        };
        if connections.remove(&place.number).is_some() {
            self.len -= 1;
        }
        if connections.is_empty() {
            self.by_source.remove(&place.source);
        }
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

    #[test]
    fn source_is_forgotten_with_its_last_connection() {
        let mut connections = EvictableConnections::default();
        let (evicted, _) = connections.insert([192, 0, 2, 1].into());
        let (last, _) = connections.insert([192, 0, 2, 1].into());
        connections.evict();
        connections.remove(evicted);
        assert_eq!(connections.len(), 1);
        connections.remove(last);
        assert!(connections.by_source.is_empty());
    }
}
