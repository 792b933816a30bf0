//! Limits the forwarded clients that do not read.
//!
//! The leader limits such clients, too, but its close waits behind the output that they do not read. A follower would
//! keep their connections for ever.

use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::evictable::{EvictableConnections, Place};
use crate::limits::{UNREAD_CHECKS, UNREAD_INTERVAL};

/// The clients whose sockets have accepted no output for some time.
#[derive(Debug)]
pub(crate) struct StalledClients {
    max: usize,
    connections: Mutex<EvictableConnections>,
}

/// The place of a stalled client. Dropping the value frees it.
struct Stall<'a> {
    clients: &'a StalledClients,
    place: Place,
}

impl StalledClients {
    /// Allows `max` stalled clients.
    pub(crate) fn new(max: usize) -> Self {
        Self {
            max,
            connections: Mutex::default(),
        }
    }

    /// Counts the client at `peer` as stalled until the caller drops the future. Returns when the client is evicted,
    /// whose connection then has to end.
    pub(super) async fn wait_for_eviction(&self, peer: IpAddr) {
        // The socket of a client that reads more slowly than the leader sends is nearly always full.
        sleep(UNREAD_INTERVAL * UNREAD_CHECKS).await;
        let (place, evicted) = {
            let mut connections = self.connections.lock();
            let inserted = connections.insert(peer);
            if connections.len() > self.max {
                connections.evict();
            }
            inserted
        };
        let _stall = Stall {
            clients: self,
            place,
        };
        let _ = evicted.await;
    }
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        self.clients.connections.lock().remove(self.place);
    }
}
