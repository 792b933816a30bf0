//! Limits inter-node connections whose peer hasn't been identified yet.
//!
//! Anything that can reach the inter-node port can open one. The peer is known only after the TLS
//! handshake and the first frame.

use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::evictable::{EvictableConnections, Place};
use crate::limits::NODE_HANDSHAKES;

/// The unidentified inter-node connections. Clones refer to the same set.
#[derive(Clone, Default)]
pub struct NodeHandshakes(Arc<Shared>);

#[derive(Default)]
struct Shared {
    sources: Mutex<Sources>,
    /// Notified when a slot is freed.
    freed: Notify,
}

#[derive(Default)]
struct Sources {
    connections: EvictableConnections,
    /// Number of slots in use. An evicted connection keeps its slot until its task exits.
    count: usize,
}

/// An unidentified inter-node connection. Dropping it frees its slot.
pub struct NodeHandshake {
    all: NodeHandshakes,
    place: Place,
    ended: oneshot::Receiver<()>,
}

impl NodeHandshakes {
    /// Waits for a free slot, evicting the oldest connection of the source with the most if
    /// necessary, so that an unauthenticated client can't lock out other nodes.
    pub async fn wait_for_place(&self) {
        while self.0.sources.lock().must_wait() {
            self.0.freed.notified().await;
        }
    }

    /// Adds a connection.
    pub fn add(&self, peer: IpAddr) -> NodeHandshake {
        let mut sources = self.0.sources.lock();
        sources.count += 1;
        let (place, ended) = sources.connections.insert(peer);
        NodeHandshake {
            all: self.clone(),
            place,
            ended,
        }
    }
}

impl Sources {
    /// Returns whether all slots are taken, and evicts a connection if so.
    fn must_wait(&mut self) -> bool {
        let must_wait = self.count >= NODE_HANDSHAKES;
        if must_wait {
            self.connections.evict();
        }
        must_wait
    }
}

impl NodeHandshake {
    /// Completes when this connection is evicted.
    pub async fn ended(&mut self) {
        let _ = (&mut self.ended).await;
    }
}

impl Drop for NodeHandshake {
    fn drop(&mut self) {
        let mut sources = self.all.0.sources.lock();
        sources.connections.remove(self.place);
        sources.count -= 1;
        self.all.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn source_with_the_most_connections_loses_its_oldest() {
        let all = NodeHandshakes::default();
        let node = [192, 0, 2, 1].into();
        let stranger = [192, 0, 2, 2].into();
        let mut of_node = all.add(node);
        let mut others: Vec<_> = (1..NODE_HANDSHAKES).map(|_| all.add(stranger)).collect();
        let mut next = pin!(all.wait_for_place());
        assert!(next.as_mut().now_or_never().is_none(), "no place is free");
        assert!(others[0].ended().now_or_never().is_some(), "the oldest");
        assert!(others[1].ended().now_or_never().is_none());
        assert!(of_node.ended().now_or_never().is_none(), "another source");
        others.remove(0);
        next.await;
        drop((of_node, others));
        let sources = all.0.sources.lock();
        assert_eq!((sources.count, sources.connections.len()), (0, 0));
    }
}
