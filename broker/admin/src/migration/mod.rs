//! Moves all queues of a running RabbitMQ to this broker, while clients work on both.
//!
//! [`crate::management`] imports the definitions when a migration begins. [`run_migration`] then compares the queues of both
//! brokers every few seconds, and starts and stops a move for each of them: [`plan`] has the rules, [`source`] reads the other
//! broker, and [`crate::shovel`] moves the messages.

mod plan;
mod settings;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};
use warren_backup::parameters::Parameters;
use warren_core::QueueId;
use warren_core::queue::QueueFilter;
use warren_core::topology::Topology;
use warren_node::alarms::Alarms;
use warren_node::mailbox::stopping::Stopping;
use warren_node::statistics::Statistics;
use warren_platform::sync::Mutex;

use crate::definitions::{self, Importer};
use crate::json::size::parsed_bytes;
use crate::shovel::{MovedQueue, QueueMove, Shovels};
use plan::{QueuePlan, has_slot, progress};
use source::SourceQueue;

pub(crate) use plan::Progress;
pub(crate) use settings::Settings;
pub(crate) use source::Source;

/// Time between two polls of the source. RabbitMQ updates its numbers every five seconds.
const INTERVAL: Duration = Duration::from_secs(5);

/// Polls in a row at which the source must be empty. Its counts may not include the last messages of a client that has gone.
const EMPTY_POLLS: u32 = 3;

/// The parts of the node that a migration uses.
pub(crate) struct MigrationHandles {
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    /// Changes whenever the topology may have another migration.
    pub(crate) changes: watch::Sender<()>,
    /// Declares the queues of the source.
    pub(crate) importer: Importer,
    /// Move the messages.
    pub(crate) shovels: Arc<Shovels>,
    pub(crate) statistics: Arc<Statistics>,
    pub(crate) alarms: Arc<Alarms>,
    /// A restore or a demotion stops the migration.
    pub(crate) parameters: Arc<Parameters>,
}

/// The migration of this node.
pub(crate) struct Migration {
    handles: MigrationHandles,
    report: Mutex<Option<Report>>,
}

/// The state of a migration.
#[derive(Debug, Clone, Default)]
pub(crate) struct Report {
    /// Why the source could not be read the last time.
    pub(crate) problem: Option<String>,
    /// Clients that are connected to the source.
    pub(crate) clients: usize,
    pub(crate) queues: Vec<QueueProgress>,
    /// Polls in a row at which the source had neither messages nor clients.
    empty_polls: u32,
}

/// The progress of one queue.
#[derive(Debug, Clone)]
pub(crate) struct QueueProgress {
    pub(crate) vhost: String,
    pub(crate) name: String,
    /// Messages that are still at the source.
    pub(crate) messages: u64,
    pub(crate) progress: Progress,
}

impl Report {
    /// Returns whether the source has neither messages nor clients, so that it can be removed.
    pub(crate) fn is_complete(&self) -> bool {
        self.empty_polls >= EMPTY_POLLS
    }

    fn is_empty(&self) -> bool {
        let is_drained = |queue: &QueueProgress| queue.progress == Progress::Drained;
        self.problem.is_none() && self.clients == 0 && self.queues.iter().all(is_drained)
    }
}

impl Migration {
    pub(crate) fn new(handles: MigrationHandles) -> Self {
        Self {
            handles,
            report: Mutex::default(),
        }
    }

    /// Returns the state. `None`: the node has not polled the source yet.
    pub(crate) fn report(&self) -> Option<Report> {
        self.report.lock().clone()
    }
}

/// Virtual host and name of a queue.
type QueueKey = (String, String);

/// The moves of all queues of the source.
#[derive(Default)]
struct Work {
    queues: BTreeMap<QueueKey, QueueWork>,
    /// Queues that this broker cannot declare, so that it does not import the definitions for them again.
    undeclarable: BTreeSet<QueueKey>,
}

/// The plan and the move of one queue.
#[derive(Default)]
struct QueueWork {
    plan: QueuePlan,
    current: Option<QueueMove>,
}

/// Migrates queues whenever the topology has settings for that, until the node stops.
pub(crate) async fn run_migration(migration: Arc<Migration>, stopping: Stopping) {
    let handles = &migration.handles;
    let mut stopping = stopping.subscribe();
    let mut changes = handles.changes.subscribe();
    loop {
        let current = active_settings(handles);
        let mut work = Work::default();
        *migration.report.lock() = None;
        let poll = async {
            while let Some(settings) = &current {
                poll_source(&migration, settings, &mut work).await;
                sleep(INTERVAL).await;
            }
            pending().await
        };
        let change = async {
            while active_settings(handles) == current {
                let _ = changes.changed().await;
            }
        };
        tokio::select! {
            () = poll => {}
            () = change => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => return,
        }
    }
}

/// Returns the settings of the migration, unless a restore or a demotion has stopped it.
fn active_settings(handles: &MigrationHandles) -> Option<Settings> {
    if handles.parameters.are_shovels_stopped() {
        return None;
    }
    stored_settings(&handles.topology.load())
}

/// Returns the settings of the migration. `None`: there is none.
pub(crate) fn stored_settings(topology: &Topology) -> Option<Settings> {
    serde_json::from_str(&topology.migration()?.0).ok()
}

async fn poll_source(migration: &Migration, settings: &Settings, work: &mut Work) {
    let handles = &migration.handles;
    let source = Source::new(settings, &handles.alarms);
    let before = migration.report().unwrap_or_default();
    let empty_polls = before.empty_polls;
    let mut report = match update_moves(handles, settings, &source, work).await {
        Ok(report) => report,
        Err(reason) => {
            warn!(
                source = settings.management_uri,
                reason, "cannot read the source of the migration"
            );
            Report {
                problem: Some(reason),
                ..before
            }
        }
    };
    report.empty_polls = match report.is_empty() {
        true => empty_polls.saturating_add(1),
        false => 0,
    };
    *migration.report.lock() = Some(report);
}

/// Starts and stops moves, and returns the state of all queues.
async fn update_moves(
    handles: &MigrationHandles,
    settings: &Settings,
    source: &Source,
    work: &mut Work,
) -> Result<Report, String> {
    let clients = source.clients().await?;
    let queues = source.queues().await?;
    declare_missing(handles, source, &queues, &mut work.undeclarable).await?;
    let topology = handles.topology.load_full();
    let consumed_here = consumed_here(handles, &topology).await;
    // Moves of queues that the source no longer has end here.
    let keys: BTreeSet<_> = queues.iter().map(SourceQueue::key).collect();
    work.queues.retain(|key, _| keys.contains(key));
    let mut moves = work
        .queues
        .values()
        .filter(|it| it.current.is_some())
        .count();
    let mut report = Report {
        clients,
        ..Report::default()
    };
    for queue in queues {
        let here = topology.queue(&queue.vhost, &queue.name);
        let work = work.queues.entry(queue.key()).or_default();
        let is_wanted = here.map(|here| {
            work.plan
                .should_move(&queue, consumed_here.contains(&here.id))
        });
        moves -= usize::from(work.current.is_some());
        if is_wanted != Some(true) || !has_slot(&queue, moves) {
            work.current = None;
        } else if work.current.is_none() {
            work.current = Some(begin_move(handles, settings, &queue)?);
        }
        moves += usize::from(work.current.is_some());
        report.queues.push(work.progress(queue, is_wanted));
    }
    Ok(report)
}

impl QueueWork {
    /// `is_wanted`: whether the messages should move; `None` if this broker lacks the queue.
    fn progress(&self, queue: SourceQueue, is_wanted: Option<bool>) -> QueueProgress {
        let state = self.current.as_ref().map(|current| current.status.get().0);
        QueueProgress {
            progress: match is_wanted {
                Some(true) => progress(&queue, state.as_ref()),
                Some(false) => Progress::Waiting,
                None => Progress::Failed("this broker cannot declare the queue".to_owned()),
            },
            messages: queue.messages.unwrap_or_default(),
            vhost: queue.vhost,
            name: queue.name,
        }
    }
}

fn begin_move(
    handles: &MigrationHandles,
    settings: &Settings,
    queue: &SourceQueue,
) -> Result<QueueMove, String> {
    let uri = settings.vhost_uri(&queue.vhost)?;
    let moved = MovedQueue {
        name: &queue.name,
        is_stream: queue.is_stream(),
        id: move_id(settings.id, queue),
    };
    Ok(QueueMove::begin(&handles.shovels, uri, &moved))
}

/// Returns the id of a queue's move, which is the same after a restart.
fn move_id(migration: u64, queue: &SourceQueue) -> u128 {
    let mut digest = Sha256::new_with_prefix(migration.to_le_bytes());
    digest.update(queue.vhost.len().to_le_bytes());
    digest.update(&queue.vhost);
    digest.update(&queue.name);
    let digest = digest.finalize();
    let bytes = digest.iter().take(16);
    bytes.fold(0, |id, byte| id << 8 | u128::from(*byte))
}

/// Declares queues that clients have created at the source since the migration has begun, with their exchanges, bindings and virtual hosts.
async fn declare_missing(
    handles: &MigrationHandles,
    source: &Source,
    queues: &[SourceQueue],
    undeclarable: &mut BTreeSet<QueueKey>,
) -> Result<(), String> {
    let missing = || {
        let topology = handles.topology.load_full();
        let queues = queues.iter();
        queues.filter(move |queue| topology.queue(&queue.vhost, &queue.name).is_none())
    };
    let is_new = |queue: &&SourceQueue| !undeclarable.contains(&queue.key());
    let Some(new) = missing().find(is_new) else {
        return Ok(());
    };
    info!(
        vhost = new.vhost,
        queue = new.name,
        "the source has new queues; importing them"
    );
    let document = source.definitions().await?;
    let _memory = source.reserve(parsed_bytes(&document))?;
    let mut read = definitions::read(&document, None).map_err(|error| error.to_string())?;
    let new_queues = missing().map(SourceQueue::key).collect();
    read.retain_for_queues(&new_queues, &handles.topology.load());
    if let Err(error) = read.check_restrictions() {
        // The other queues keep moving.
        warn!(%error, "the new queues of the source cannot be imported");
    } else {
        let user = Arc::from("migration");
        let applied = definitions::apply(read, &user, &handles.importer).await;
        applied.map_err(|_| "the node stops".to_owned())?;
    }
    *undeclarable = missing().map(SourceQueue::key).collect();
    Ok(())
}

/// Returns the queues of this broker that have consumers.
async fn consumed_here(handles: &MigrationHandles, topology: &Topology) -> BTreeSet<QueueId> {
    let filter = QueueFilter {
        in_use: true,
        ..QueueFilter::default()
    };
    let mut reports = handles.statistics.queues(topology, &filter).await;
    reports.retain(|report| report.statistics.consumer_count > 0);
    reports.iter().map(|report| report.record.id).collect()
}
