//! Drains pods and addresses: their consumers get no new deliveries, so that a pod can stop without
//! requeueing messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tracing::info;
use warren_model::{ConnectionId, QueueId};
use warren_net::client_id::ClientId;
use warren_queue::DrainScope;
use warren_topology::{QueueSelector, Topology};

use crate::connections::Connections;
use crate::limits::DRAINS;
use crate::statistics::Statistics;

/// The drained clients. A connection is drained if its pod or its address is.
///
/// A client has one drain for each selection of queues. The operator and a `preStop` hook can therefore drain the same pod,
/// and neither replaces the queues of the other.
pub struct Drains {
    /// The shards are notified while this lock is held, so that they see all changes in the same order.
    by_client: Mutex<BTreeMap<ClientId, Vec<Drain>>>,
    topology: Arc<ArcSwap<Topology>>,
    connections: Arc<Connections>,
    /// Used for its channels to the shards.
    statistics: Arc<Statistics>,
}

struct Drain {
    queues: Arc<DrainedQueues>,
    until: Instant,
    /// Connections for which shards have been notified. Some may have closed.
    connections: BTreeSet<ConnectionId>,
    /// Ends the drain when it expires.
    _end: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct DrainedQueues {
    /// `None` selects all queues except temporary ones, because a job may need its reply queue to
    /// finish.
    selectors: Option<Vec<QueueSelector>>,
    topology: Arc<ArcSwap<Topology>>,
}

impl DrainScope for DrainedQueues {
    fn contains(&self, queue: QueueId) -> bool {
        // Any queue that a client consumes from is in the current topology, even if it is newer
        // than the drain.
        let topology = self.topology.load();
        let Some(queue) = topology.queue_by_id(queue) else {
            return false;
        };
        match &self.selectors {
            Some(selectors) => selectors
                .iter()
                .any(|selector| selector.matches(queue) || selector.matches_original(queue)),
            None => !queue.is_temporary(),
        }
    }
}

/// The reason why a drain cannot begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DrainError {
    /// [`DRAINS`] other drains exist.
    #[error("the limit of {DRAINS} drains has been reached; end one of the drains first")]
    TooMany,
    /// A shard has stopped, so the messages of the client are unknown.
    #[error(
        "cannot count the client's messages, because the node has stopped its queues; try again"
    )]
    Stopped,
}

impl Drains {
    /// Creates a registry with no active drains. It reaches the shards through `statistics`.
    pub fn new(
        topology: Arc<ArcSwap<Topology>>,
        connections: Arc<Connections>,
        statistics: Arc<Statistics>,
    ) -> Self {
        Self {
            by_client: Mutex::default(),
            topology,
            connections,
            statistics,
        }
    }

    /// Drains `client`'s consumers on the selected queues, or on all non-temporary queues if
    /// `selectors` is `None`. Repeating a drain of the same queues resets its duration to `time`.
    ///
    /// Returns how many unacknowledged messages the client holds from those queues. Each
    /// disconnected client that may still resume its deliveries counts as one, because it could be
    /// this client. Once the count is 0, it stays 0 until the drain ends.
    ///
    /// # Errors
    /// See [`DrainError`].
    pub async fn begin(
        self: &Arc<Self>,
        client: &ClientId,
        selectors: Option<Vec<QueueSelector>>,
        time: Duration,
    ) -> Result<u64, DrainError> {
        let until = Instant::now() + time;
        let held = {
            let mut drains = self.by_client.lock();
            let earlier = drains.get_mut(client).and_then(|drains| {
                let mut same = drains.extract_if(.., |drain| drain.queues.selectors == selectors);
                same.next()
            });
            let (queues, mut connections) = match earlier {
                Some(drain) => (drain.queues, drain.connections),
                None if drains.values().map(Vec::len).sum::<usize>() >= DRAINS => {
                    return Err(DrainError::TooMany);
                }
                None => {
                    info!(%client, seconds = time.as_secs(), "draining a client's consumers");
                    let queues = DrainedQueues {
                        selectors,
                        topology: Arc::clone(&self.topology),
                    };
                    (Arc::new(queues), BTreeSet::new())
                }
            };
            // `joined` handles later connections.
            let connected = self.connections.of_client(client);
            connections.extend(&connected);
            let held = self
                .statistics
                .drain(connected.into(), queues.clone(), true);
            drains.entry(client.clone()).or_default().push(Drain {
                queues,
                until,
                connections,
                _end: self.end_at(client.clone(), until),
            });
            held
        };
        held.sum().await.ok_or(DrainError::Stopped)
    }

    /// Starts the task that ends the expired drains of a client at `until`.
    fn end_at(self: &Arc<Self>, client: ClientId, until: Instant) -> AbortOnDropHandle<()> {
        let drains = Arc::downgrade(self);
        AbortOnDropHandle::new(tokio::spawn(async move {
            sleep_until(until).await;
            if let Some(drains) = drains.upgrade() {
                drains.end_if(&client, |drain| drain.until <= until);
            }
        }))
    }

    /// Returns whether a client has a drain.
    pub fn contains(&self, client: &ClientId) -> bool {
        self.by_client.lock().contains_key(client)
    }

    /// Ends all drains of a client. Returns false if it was not drained.
    pub fn end(&self, client: &ClientId) -> bool {
        self.end_if(client, |_| true)
    }

    fn end_if(&self, client: &ClientId, ends: impl Fn(&Drain) -> bool) -> bool {
        let mut drains = self.by_client.lock();
        let Some(of_client) = drains.get_mut(client) else {
            return false;
        };
        for drain in of_client.extract_if(.., |drain| ends(drain)) {
            let connections = drain.connections.into_iter().collect();
            self.statistics.drain(connections, drain.queues, false);
        }
        if of_client.is_empty() {
            drains.remove(client);
            info!(%client, "resumed deliveries to the drained consumers");
        }
        true
    }

    /// Adds a new connection to the drains of its address or pod. Must be called before the
    /// connection sends anything to a shard.
    pub fn joined(&self, connection: ConnectionId, client: &ClientId) {
        for drain in self.by_client.lock().get_mut(client).into_iter().flatten() {
            drain.connections.insert(connection);
            self.statistics
                .drain(Arc::new([connection]), drain.queues.clone(), true);
        }
    }

    /// Returns the drained clients with the remaining time of their last drain.
    pub fn all(&self) -> Vec<(ClientId, Duration)> {
        let now = Instant::now();
        let mut all = Vec::new();
        for (client, drains) in &*self.by_client.lock() {
            let until = drains.iter().map(|drain| drain.until).max().unwrap_or(now);
            all.push((client.clone(), until.saturating_duration_since(now)));
        }
        all
    }
}
