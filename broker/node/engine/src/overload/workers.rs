//! Tracks which clients consume from work queues, so that all their connections can use the reserve of a full virtual host.
//! Celery, for example, publishes follow-up tasks on a second connection.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use warren_net::client_id::ClientId;

use crate::connections::info::ConnectionInfo;

/// A pod or address, with the user and virtual host that it has logged in to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Client {
    id: ClientId,
    user: Arc<str>,
    vhost: Arc<str>,
}

/// The number of consuming connections of each client. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Workers(Arc<Mutex<BTreeMap<Client, usize>>>);

/// Keeps a client registered as a worker until it is dropped.
#[derive(Debug)]
pub struct Worker {
    workers: Workers,
    client: Client,
}

impl Client {
    /// Returns `None` for the node's own connections, which can have the address of an application.
    fn of(connection: &ConnectionInfo) -> Option<Self> {
        if connection.inside.is_some() {
            return None;
        }
        let opened = connection.opened.get()?;
        Some(Self {
            id: connection.client(),
            user: Arc::clone(&opened.user),
            vhost: Arc::clone(&opened.vhost),
        })
    }
}

impl Workers {
    /// Registers the client of a connection that consumes.
    pub fn register(&self, connection: &ConnectionInfo) -> Option<Worker> {
        let client = Client::of(connection)?;
        *self.0.lock().entry(client.clone()).or_default() += 1;
        let workers = self.clone();
        Some(Worker { workers, client })
    }

    /// Returns whether the client of this connection is registered.
    pub fn contains(&self, connection: &ConnectionInfo) -> bool {
        Client::of(connection).is_some_and(|client| self.0.lock().contains_key(&client))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let mut clients = self.workers.0.lock();
        if let Entry::Occupied(mut connections) = clients.entry(self.client.clone()) {
            *connections.get_mut() -= 1;
            if *connections.get() == 0 {
                connections.remove();
            }
        }
    }
}
