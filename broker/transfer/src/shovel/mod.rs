//! Dynamic shovels: they move messages between queues and exchanges of this broker and others.
//!
//! The topology stores their definitions, so that they run again after a restart, and in a cluster on the next leader. Each
//! shovel has a task of its own:
//!
//! ```text
//! definition ─▶ worker ─▶ connect ─▶ link ─▶ transfer ─▶ status
//! ```
//!
//! [`definition`](mod@definition) has the settings, [`uri`] the addresses, [`worker`] the reactions to errors, [`link`] the sockets, and
//! [`transfer`] the rules for each message. [`memory`] limits the messages that shovels hold, [`set_aside`] removes
//! those that cannot move, and [`source_length`] ends a move whose messages are gone.

mod connect;
mod definition;
mod link;
mod memory;
mod message;
mod message_changes;
mod progress;
mod set_aside;
mod source_length;
mod status;
#[cfg(test)]
mod tests;
mod tls;
mod transfer;
mod uri;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use serde_json::{Map, Value as Json};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;
use warren_backup::parameters::Parameters;
use warren_core::ConnectionId;
use warren_core::session::MetadataRequest;
use warren_core::topology::{
    Action, Administration, Identity, PermissionsRecord, Request, Shovel, Topology, Vhost,
};
use warren_node::alarms::Alarms;
use warren_node::amqp_server::AmqpServer;
use warren_node::connections::Connections;
use warren_node::mailbox::metadata::MetadataHandle;
use warren_node::mailbox::stopping::Stopping;
use warren_node::observability::problems::{ProblemKind, Problems};
use warren_platform::sync::Mutex;

use crate::limits::SHOVEL_FAILURE_TIME;
use memory::SharedMemory;
use status::SetAside;
use worker::Worker;

pub use connect::{CloseGuard, Stream, full_access, open_here, open_remote};
pub use definition::Definition;
pub use status::{State, Status};
pub use uri::{BrokerUri, Server};

/// The tag of a shovel's consumer.
const CONSUMER_TAG: &str = "warren-shovel";

/// The parts of the node that shovels use.
pub struct ShovelHandles {
    /// The current topology, which holds the shovel definitions.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Changes whenever the topology may have other shovels.
    pub changes: watch::Sender<()>,
    /// Deletes a shovel that has finished.
    pub metadata: MetadataHandle,
    /// Serves the ends of shovels that are in this broker.
    pub amqp: Arc<AmqpServer>,
    /// Used to close in-process connections when a shovel stops.
    pub connections: Arc<Connections>,
    /// Used to reserve memory for in-flight messages.
    pub alarms: Arc<Alarms>,
    /// Where failing shovels are reported.
    pub problems: Problems,
    /// A restore or a demotion stops all shovels.
    pub parameters: Arc<Parameters>,
}

/// The running shovels of this node.
pub struct Shovels {
    handles: Arc<ShovelHandles>,
    running: Mutex<BTreeMap<Key, RunningShovel>>,
    memory: Arc<SharedMemory>,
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
    /// Creates an empty set. No shovel starts until [`Self::run`] is called.
    pub fn new(handles: ShovelHandles) -> Self {
        Self {
            handles: Arc::new(handles),
            running: Mutex::default(),
            memory: Arc::default(),
        }
    }

    /// Runs the shovels of the topology until the node stops.
    pub async fn run(self: Arc<Self>, stopping: Stopping) {
        let mut stopping = stopping.subscribe();
        let mut changes = self.handles.changes.subscribe();
        loop {
            self.update(&self.handles.topology.load_full());
            self.report_failures();
            let has_shovels = !self.running.lock().is_empty();
            tokio::select! {
                _ = changes.changed() => {}
                () = tokio::time::sleep(SHOVEL_FAILURE_TIME / 4), if has_shovels => {}
                _ = stopping.wait_for(|is_stopping| *is_stopping) => break,
            }
        }
        self.running.lock().clear();
    }

    /// Reports the first shovel with a lasting failure or with refused messages as a problem of the node.
    fn report_failures(&self) {
        let problems = &self.handles.problems;
        let mut failures = Vec::new();
        for (key, shovel) in self.running.lock().iter() {
            if let Some(reason) = shovel.status.lasting_failure(SHOVEL_FAILURE_TIME) {
                failures.push((key.clone(), reason));
            }
        }
        if let Some((((vhost, name), reason), others)) = failures.split_first() {
            let others = match others.len() {
                0 => String::new(),
                count => format!(" Other failing shovels: {count}."),
            };
            let message = format!(
                "the shovel '{name}' in virtual host '{vhost}' moves no messages.{others} Remove the cause, or delete the shovel; `rabbitmqctl shovel_status` lists all shovels. Reason: {reason}"
            );
            return problems.set(ProblemKind::ShovelFailed, message);
        }
        for ((vhost, name), shovel) in self.running.lock().iter() {
            if let Some(SetAside { queue, reason, .. }) = shovel.status.set_aside() {
                let message = format!(
                    "the shovel '{name}' in virtual host '{vhost}' has set messages aside in the queue '{queue}' of its source. Move or delete them, and restart the shovel. Reason: {reason}"
                );
                return problems.set(ProblemKind::ShovelFailed, message);
            }
        }
        problems.clear(ProblemKind::ShovelFailed);
    }

    /// Returns the status of a shovel. `None`: it has not started yet.
    pub fn status(&self, shovel: &Shovel) -> Option<Arc<Status>> {
        let shovels = self.running.lock();
        let running = shovels.get(&key(shovel))?;
        Some(Arc::clone(&running.status))
    }

    /// Ends the task of a shovel, and lets [`Self::run`] start another one.
    pub fn restart(&self, shovel: &Shovel) {
        self.running.lock().remove(&key(shovel));
        self.handles.changes.send_replace(());
    }

    /// Ends the tasks of deleted and changed shovels, and starts those of new ones.
    fn update(&self, topology: &Topology) {
        let mut running = self.running.lock();
        let parameters = &self.handles.parameters;
        running.retain(|(vhost, name), known| {
            let current = topology.vhost(vhost).and_then(|vhost| vhost.shovel(name));
            current == Some(&known.shovel)
                && parameters.may_run(&known.shovel)
                && known.permissions == permissions(topology, &known.shovel)
        });
        for shovel in topology.vhosts().flat_map(Vhost::shovels) {
            if !parameters.may_run(shovel) {
                continue;
            }
            running
                .entry(key(shovel))
                .or_insert_with(|| start(self, shovel, permissions(topology, shovel)));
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

/// Reads the definition of a stored shovel.
pub fn definition(shovel: &Shovel) -> Map<String, Json> {
    // Only objects are stored.
    serde_json::from_str(&shovel.definition.0).unwrap_or_default()
}

/// Removes users and passwords from the URIs of a definition.
pub fn remove_passwords(definition: &mut Map<String, Json>) {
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
    shovels: &Shovels,
    shovel: &Arc<Shovel>,
    permissions: Vec<Arc<PermissionsRecord>>,
) -> RunningShovel {
    let status = Arc::new(Status::new());
    let handles = Arc::clone(&shovels.handles);
    let memory = Arc::clone(&shovels.memory);
    let of_task = Arc::clone(shovel);
    let status_of_task = Arc::clone(&status);
    let task = async move {
        match Definition::read(definition(&of_task)) {
            Ok(definition) => {
                let worker = Worker {
                    handles: Arc::clone(&handles),
                    memory,
                    shovel: Arc::clone(&of_task),
                    definition,
                    status: Arc::clone(&status_of_task),
                };
                if worker.run().await {
                    delete(&handles, &of_task).await;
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
async fn delete(handles: &ShovelHandles, shovel: &Shovel) {
    let vhost = &*shovel.vhost;
    let name = &*shovel.name;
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
    drop(handles.metadata.request(MetadataRequest::Topology(request)));
}
