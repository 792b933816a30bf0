//! Dynamic shovels: they move messages between queues and exchanges of this broker and others.
//!
//! The topology stores their definitions, so that they run again after a restart, and in a cluster on the next leader. Each
//! shovel has a task of its own:
//!
//! ```text
//! definition ─▶ worker ─▶ connect ─▶ link ─▶ transfer ─▶ status
//! ```
//!
//! [`definition`] has the settings, [`uri`] the addresses, [`worker`] the reactions to errors, [`link`] the sockets, and
//! [`transfer`] the rules for each message.

mod connect;
mod definition;
mod link;
mod memory;
mod message;
mod message_changes;
mod progress;
mod status;
#[cfg(test)]
mod tests;
mod transfer;
mod uri;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value as Json};

use tokio_util::task::AbortOnDropHandle;
use tracing::info;
use warren_core::ConnectionId;
use warren_core::session::MetadataRequest;
use warren_core::topology::{
    Action, Administration, Identity, PermissionsRecord, Request, SecretJson, Shovel, Topology,
    Vhost,
};

pub(crate) use definition::Definition;
use memory::SharedMemory;
pub(crate) use status::{State, Status};
pub(crate) use uri::{BrokerUri, Server};
use worker::Worker;

use crate::backup::parameters::are_shovels_stopped;
use crate::node::Shared;
use crate::sync::Mutex;

/// The tag of a shovel's consumer. A migration recognises its own consumers by it.
pub(crate) const CONSUMER_TAG: &str = "warren-shovel";

/// The running shovels of this node.
#[derive(Debug, Default)]
pub(crate) struct Shovels {
    running: Mutex<BTreeMap<Key, RunningShovel>>,
    memory: SharedMemory,
}

/// The virtual host and the name of a shovel.
type Key = (Arc<str>, Arc<str>);

#[derive(Debug)]
struct RunningShovel {
    shovel: Arc<Shovel>,
    /// The permissions of its user at its start. An open consumer would outlast their loss.
    permissions: Vec<Arc<PermissionsRecord>>,
    status: Arc<Status>,
    _task: AbortOnDropHandle<()>,
}

impl Shovels {
    /// Returns the status of a shovel. `None`: it has not started yet.
    pub(crate) fn status(&self, shovel: &Shovel) -> Option<Arc<Status>> {
        let running = self.running.lock();
        let running = running.get(&key(shovel))?;
        Some(Arc::clone(&running.status))
    }

    /// Ends the task of a shovel. [`run_shovels`] starts another one at the next change.
    pub(crate) fn end(&self, shovel: &Shovel) {
        self.running.lock().remove(&key(shovel));
    }

    /// Ends the tasks of deleted and changed shovels, and starts those of new ones.
    fn update(&self, shared: &Arc<Shared>, topology: &Topology) {
        let mut running = self.running.lock();
        if are_shovels_stopped(shared) {
            return running.clear();
        }
        running.retain(|(vhost, name), known| {
            let current = topology.vhost(vhost).and_then(|vhost| vhost.shovel(name));
            current == Some(&known.shovel)
                && known.permissions == permissions(topology, &known.shovel)
        });
        for shovel in topology.vhosts().flat_map(Vhost::shovels) {
            running
                .entry(key(shovel))
                .or_insert_with(|| start(shared, shovel, permissions(topology, shovel)));
        }
    }
}

/// Returns the permissions of a shovel's user. An administrator's shovel needs none.
fn permissions(topology: &Topology, shovel: &Shovel) -> Vec<Arc<PermissionsRecord>> {
    let Some(user) = &shovel.user else {
        return Vec::new();
    };
    let all = topology.permissions();
    all.filter(|record| record.user == *user).cloned().collect()
}

fn key(shovel: &Shovel) -> Key {
    (Arc::clone(&shovel.vhost), Arc::clone(&shovel.name))
}

/// Runs the shovels of the topology until the node stops.
pub(crate) async fn run_shovels(shared: Arc<Shared>) {
    let (mut stopping, mut changes) = (shared.stopping(), shared.shovel_changes.subscribe());
    loop {
        let topology = shared.topology.load_full();
        shared.shovels.update(&shared, &topology);
        tokio::select! {
            _ = changes.changed() => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
        }
    }
    shared.shovels.running.lock().clear();
}

/// Reads the definition of a stored shovel.
pub(crate) fn definition(shovel: &Shovel) -> Map<String, Json> {
    // Only objects are stored.
    serde_json::from_str(&shovel.definition.0).unwrap_or_default()
}

/// A queue of another broker whose messages move to the queue with the same name in this one. Dropping the value stops that.
#[derive(Debug)]
pub(crate) struct QueueMove {
    pub(crate) status: Arc<Status>,
    _task: AbortOnDropHandle<()>,
}

/// The queue of a [`QueueMove`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct MovedQueue<'a> {
    pub(crate) name: &'a str,
    pub(crate) is_stream: bool,
    /// Identifies the move, so that messages of a stream arrive once.
    pub(crate) id: u128,
}

impl QueueMove {
    /// `source`: the address of the virtual host.
    pub(crate) fn begin(shared: &Arc<Shared>, source: BrokerUri, moved: &MovedQueue<'_>) -> Self {
        let status = Arc::new(Status::new());
        let worker = Worker {
            shared: Arc::clone(shared),
            shovel: Arc::new(Shovel {
                vhost: Arc::from(source.vhost.as_str()),
                name: Arc::from(moved.name),
                user: None,
                definition: SecretJson(Arc::from("{}")),
            }),
            definition: Definition::of_move(source, moved),
            status: Arc::clone(&status),
        };
        let task = async move {
            worker.run().await;
        };
        Self {
            status,
            _task: AbortOnDropHandle::new(tokio::spawn(task)),
        }
    }
}

/// Removes users and passwords from the URIs of a definition.
pub(crate) fn remove_passwords(definition: &mut Map<String, Json>) {
    let remove = |uri: &mut Json| {
        if let Json::String(text) = uri {
            let shown = BrokerUri::parse(text).map(|uri| uri.shown);
            *text = shown.unwrap_or_default();
        }
    };
    for field in ["src-uri", "dest-uri"] {
        match definition.get_mut(field) {
            Some(Json::Array(uris)) => uris.iter_mut().for_each(remove),
            Some(uri) => remove(uri),
            None => {}
        }
    }
}

fn start(
    shared: &Arc<Shared>,
    shovel: &Arc<Shovel>,
    permissions: Vec<Arc<PermissionsRecord>>,
) -> RunningShovel {
    let status = Arc::new(Status::new());
    let (shared, of_task) = (Arc::clone(shared), Arc::clone(shovel));
    let status_of_task = Arc::clone(&status);
    let task = async move {
        match Definition::read(definition(&of_task)) {
            Ok(definition) => {
                let worker = Worker {
                    shared: Arc::clone(&shared),
                    shovel: Arc::clone(&of_task),
                    definition,
                    status: Arc::clone(&status_of_task),
                };
                if worker.run().await {
                    delete(&shared, &of_task).await;
                }
            }
            Err(reason) => status_of_task.set(State::Terminated(reason)),
        }
    };
    RunningShovel {
        shovel: Arc::clone(shovel),
        permissions,
        status,
        _task: AbortOnDropHandle::new(tokio::spawn(task)),
    }
}

/// Deletes a shovel that has moved all its messages.
async fn delete(shared: &Shared, shovel: &Shovel) {
    let (vhost, name) = (&*shovel.vhost, &*shovel.name);
    info!(
        vhost,
        shovel = name,
        "the shovel has moved all messages and is deleted"
    );
    let request = Request {
        connection: ConnectionId::NODE,
        identity: Identity::Node(Arc::from("shovel")),
        vhost: Arc::clone(&shovel.vhost),
        action: Action::Administer(Administration::DeleteShovel {
            name: name.to_owned(),
            definition: Some(shovel.definition.clone()),
        }),
    };
    // The task of this shovel ends with the change, so nobody waits for the answer.
    drop(shared.metadata.request(MetadataRequest::Topology(request)));
}
