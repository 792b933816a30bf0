//! Limits the number of forwarded clients that have stopped reading.
//!
//! The leader disconnects such clients too, but its close is stuck behind their unread output, so
//! the follower would otherwise keep them forever.

use std::net::IpAddr;

use parking_lot::Mutex;
use tokio::time::sleep;

use super::evictable::{EvictableConnections, Place};
use crate::limits::{UNREAD_CHECKS, UNREAD_INTERVAL};

/// The clients whose sockets have accepted no output for some time.
#[derive(Debug)]
pub struct StalledClients {
    max: usize,
    connections: Mutex<EvictableConnections>,
}

/// A stalled client's slot, which is freed on drop.
struct Stall<'a> {
    clients: &'a StalledClients,
    place: Place,
}

impl StalledClients {
    /// Allows `max` stalled clients.
    pub fn new(max: usize) -> Self {
        Self {
            max,
            connections: Mutex::default(),
        }
    }

    /// Counts the client at `peer` as stalled until the future is dropped. Completes if the client
    /// is evicted, in which case the caller must close its connection.
    pub(super) async fn wait_for_eviction(&self, peer: IpAddr) {
        // Allow a grace period, because a client that is merely slow also has a full socket nearly
        // all the time.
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
