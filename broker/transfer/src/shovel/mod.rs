//! Dynamic shovels, which move messages between queues and exchanges on this broker or remote ones.
//!
//! Shovel definitions are stored in the topology, so shovels resume after a restart or a leader change. [`Shovels::run`] keeps
//! one task running for each:
//!
//! ```text
//! definition ─▶ worker ─▶ connect ─▶ link ─▶ transfer ─▶ status
//! ```
//!
//! `definition` and `uri` parse the settings, `worker` handles errors and reconnects, `link` drives the sockets, and `transfer`
//! feeds the deliveries to a [`Publisher`](crate::publisher::Publisher), rewritten by `publishing`. `memory` bounds the messages held, `quarantine` gets undeliverable ones out of the
//! way, and `source_length` finishes a shovel whose source has run dry.

mod connect;
mod definition;
mod link;
mod memory;
mod progress;
mod publishing;
mod quarantine;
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
use parking_lot::Mutex;
use serde_json::{Map, Value as Json};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;
use warren_backup::parameters::Parameters;
use warren_engine::connections::Connections;
use warren_engine::mailbox::metadata::MetadataHandle;
use warren_engine::mailbox::stopping::Stopping;
use warren_model::ConnectionId;
use warren_resources::alarms::Alarms;
use warren_server::AmqpServer;
use warren_session::MetadataRequest;
use warren_telemetry::problems::{ProblemKind, Problems};
use warren_topology::{
    Action, Administration, Identity, PermissionsRecord, Request, Shovel, Topology, Vhost,
};

use crate::limits::SHOVEL_FAILURE_TIME;
use memory::ShovelCount;
use status::Quarantined;
use worker::Worker;

pub use connect::{CloseGuard, full_access, open_here, open_remote};
pub use definition::Definition;
pub use status::{State, Status};
pub use uri::{BrokerUri, Server};

/// The tag of a shovel's consumer.
const CONSUMER_TAG: &str = "warren-shovel";

/// The parts of the node that shovels use.
pub struct ShovelHandles {
    /// The current topology, which holds the shovel definitions.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Signalled whenever the set of shovels may have changed.
    pub changes: watch::Sender<()>,
    /// Used to delete shovels that have finished.
    pub metadata: MetadataHandle,
    /// Serves in-process connections for local sources and destinations.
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
    memory: Arc<ShovelCount>,
}

/// The virtual host and the name of a shovel.
type Key = (Arc<str>, Arc<str>);

#[derive(Debug)]
struct RunningShovel {
    shovel: Arc<Shovel>,
    /// The owner's permissions when the shovel started. We restart it when they change, since revoking a permission
    /// doesn't cancel an open consumer.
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

    /// Raises a health issue for the first shovel that keeps failing or has quarantined messages.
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
                "shovel '{name}' in virtual host '{vhost}' is not moving messages.{others} Fix the cause or delete the shovel; `rabbitmqctl shovel_status` lists all shovels. Reason: {reason}"
            );
            return problems.set(ProblemKind::ShovelFailed, message);
        }
        for ((vhost, name), shovel) in self.running.lock().iter() {
            if let Some(Quarantined { queue, reason, .. }) = shovel.status.quarantined() {
                let message = format!(
                    "shovel '{name}' in virtual host '{vhost}' has quarantined messages in queue '{queue}' on the source broker. Move or delete them, then restart the shovel. Reason: {reason}"
                );
                return problems.set(ProblemKind::ShovelFailed, message);
            }
        }
        problems.clear(ProblemKind::ShovelFailed);
    }

    /// Returns a shovel's status, or `None` if it hasn't started yet.
    pub fn status(&self, shovel: &Shovel) -> Option<Arc<Status>> {
        let shovels = self.running.lock();
        let running = shovels.get(&key(shovel))?;
        Some(Arc::clone(&running.status))
    }

    /// Aborts a shovel's task, which [`Self::run`] then starts afresh.
    pub fn restart(&self, shovel: &Shovel) {
        self.running.lock().remove(&key(shovel));
        self.handles.changes.send_replace(());
    }

    /// Reconciles the running tasks with the topology.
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

/// Returns the permissions of a shovel's owner. Empty for an administrator's shovel, which needs none.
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
    // The definition was validated as a JSON object before it was stored.
    serde_json::from_str(&shovel.definition.0).unwrap_or_default()
}

/// Strips credentials from the URIs in a definition.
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
    info!(vhost, shovel = name, "shovel finished; deleting it");
    let request = Request {
        connection: ConnectionId::NODE,
        identity: Identity::Node(Arc::from("shovel")),
        vhost: Arc::clone(&shovel.vhost),
        action: Action::Administer(Administration::DeleteShovel {
            name: name.to_owned(),
            definition: Some(shovel.definition.clone()),
        }),
    };
    // Deleting the shovel aborts this task, so don't wait for the reply.
    drop(handles.metadata.request(MetadataRequest::Topology(request)));
}
