//! Starts the tasks of a node.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use arc_swap::ArcSwap;
use futures::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;
use tracing::error;
use warren_core::ShardId;
use warren_core::topology::Topology;
use warren_replication::RecordId;
use warren_storage::LogWriter;

use crate::authentication::{Authenticator, MetricsToken};
use crate::backup::{Backup, parameters, start_archiver};
use crate::clock::Clock;
use crate::cluster::ClusterHandle;
use crate::config::Config;
use crate::metadata::{self, MetadataHandle, MetadataInbox, MetadataTask, PendingDeletions};
use crate::migration::Migration;
use crate::network::connections::Connections;
use crate::network::handshakes::Handshakes;
use crate::network::ports::ListeningPort;
use crate::node::{SHARDS, Shared};
use crate::node_log::checkpointer::Checkpointer;
use crate::node_log::damage_report::DamageReport;
use crate::node_log::log::{CheckpointTrigger, NodeLog, OpenedLog, ShardSignal};
use crate::node_log::log_check::LogCheck;
use crate::node_log::recovery::RecoveredState;
use crate::observability::logging;
use crate::observability::metrics::Metrics;
use crate::observability::scaling_report::ScalingReport;
use crate::observability::statistics::node::NodeProbe;
use crate::observability::statistics::{self, Statistics};
use crate::observability::traces::Traces;
use crate::overload::alarms::Alarms;
use crate::overload::alarms::memory::MemoryMonitor;
use crate::overload::input_memory::InputMemory;
use crate::overload::publish_volume::PublishVolumes;
use crate::overload::routing_budget::RoutingBudget;
use crate::shard::dead_letters::DeadLetterTask;
use crate::shard::drains::Drains;
use crate::shard::entries::Entries;
use crate::shard::inbox::{InboxSender, inbox};
use crate::shard::{ShardParts, ShardTask};
use crate::shovel::Shovels;

/// Resources that the node creates before its tasks.
pub(super) struct Resources {
    pub(super) started: Instant,
    pub(super) metrics: Metrics,
    pub(super) alarms: Arc<Alarms>,
    pub(super) listening: Vec<ListeningPort>,
    pub(super) cluster: ClusterHandle,
}

/// The sending ends of the metadata task and the shard tasks.
struct TaskHandles {
    metadata: MetadataHandle,
    /// The shards' inboxes by shard number. The first one belongs to the metadata, which does not
    /// use it.
    shards: Vec<InboxSender>,
}

/// Starts the log thread, the metadata task, a task for each shard, and the monitors of disk and
/// memory.
pub(super) fn start_tasks(
    config: &Config,
    state: RecoveredState,
    opened: OpenedLog,
    resources: Resources,
) -> anyhow::Result<(Arc<Shared>, LogWriter)> {
    let last = opened.last.clone();
    let metrics = resources.metrics.clone();
    let memory = MemoryMonitor::new(resources.alarms.clone(), config.memory.high_watermark)?;
    let (senders, signals): (Vec<_>, Vec<_>) = (0..=SHARDS.get())
        .map(|_| mpsc::unbounded_channel())
        .unzip();
    let log = NodeLog::start(
        opened,
        resources.cluster.consensus.clone(),
        senders,
        resources.alarms.clone(),
        metrics.clone(),
    )?;
    if state.damaged_parts > 0 {
        // The next start then does not need the damaged part.
        log.checkpoint.now();
    }
    let (metadata, deletions, mailbox) = metadata::mailbox();
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..=SHARDS.get())
        .map(|_| inbox(log.bounds.inbox_bytes))
        .unzip();
    let handles = TaskHandles {
        metadata,
        shards: senders,
    };
    let topology = Arc::new(ArcSwap::from_pointee(state.topology.clone()));
    metrics
        .topology_memory
        .set(state.topology.memory_bytes() as i64);
    let shared = Arc::new(share(config, topology, handles, &log, resources));
    shared.damage.add_parts(state.damaged_parts);
    spawn_vital("statistics", statistics::sample(shared.statistics.clone()));
    spawn_vital("memory", memory.run(shared.connections.clone()));
    spawn_vital(
        "clock",
        shared
            .clock
            .clone()
            .follow_wall_clock(config.data_dir.clone()),
    );
    let dead_letters = DeadLetterTask::new(shared.clone(), log.space.dead_letter_bytes());
    spawn_vital("dead letters", dead_letters.run());
    let mut signals = signals.into_iter();
    if let Some(signals) = signals.next() {
        let entries = entries(ShardId::METADATA, &last, &log);
        let checkpoint = log.checkpoint.clone();
        spawn_metadata(
            mailbox,
            state.topology,
            entries,
            signals,
            checkpoint,
            &shared,
        );
    }
    let channels = inboxes.into_iter().skip(1).zip(signals);
    for ((id, shard), (inputs, signals)) in state.shards.into_iter().zip(channels) {
        let parts = ShardParts {
            id,
            shard,
            entries: entries(id, &last, &log),
            inputs,
            signals,
            deletions: deletions.clone(),
        };
        spawn_vital("shard", ShardTask::new(parts, &log, &shared).run());
    }
    let checked_bytes = config.log.check_bytes_per_second;
    let backup = shared.backup.clone();
    if let Some(backup) = backup.clone() {
        start_archiver(backup, log.retention.clone(), Arc::clone(&shared))?;
    }
    let writer = start_log_maintenance(log, checked_bytes, metrics, backup);
    Ok((shared, writer))
}

/// Connects a shard with the log. `last`: the last record of each shard.
fn entries(shard: ShardId, last: &BTreeMap<ShardId, RecordId>, log: &NodeLog) -> Entries {
    let last = last.get(&shard).copied().unwrap_or_default();
    Entries::new(shard, last, log.writer.handle())
}

/// Creates the shared state, and starts the tasks of authentication and traces.
fn share(
    config: &Config,
    topology: Arc<ArcSwap<Topology>>,
    handles: TaskHandles,
    log: &NodeLog,
    resources: Resources,
) -> Shared {
    let metrics = resources.metrics;
    let authentication = Authenticator::start(
        config,
        topology.clone(),
        handles.metadata.clone(),
        metrics.clone(),
        resources.alarms.clone(),
    );
    let connections = Arc::new(Connections::with_rate(config.limits.user_bytes_per_second));
    let probe = NodeProbe::new(
        log.retention.clone(),
        log.bounds.reserve_bytes,
        resources.started,
    );
    let statistics = Statistics::new(
        topology.clone(),
        connections.clone(),
        log.signals.clone(),
        probe,
        metrics.clone(),
    );
    let traces = config.telemetry.traces.clone();
    let cluster_id = log.retention.cluster_id();
    let backup = config.backup.clone().map(|config| {
        let consensus = log.consensus.clone();
        Arc::new(Backup::new(config, cluster_id, consensus, metrics.clone()))
    });
    let demotion = parameters::demotion(&topology.load(), cluster_id);
    Shared {
        cluster_id,
        backup,
        demotion,
        damage: DamageReport::new(topology.clone(), metrics.clone()),
        topology,
        shards: handles.shards,
        metadata: handles.metadata,
        connections,
        authentication,
        statistics: Arc::new(statistics),
        message_limits: config.message_limits(),
        heartbeat_secs: config.heartbeat_seconds,
        requires_certificate_login: config.tls.as_ref().is_some_and(|tls| tls.login_required),
        tasks: TaskTracker::new(),
        last_connection: AtomicU64::new(0),
        drains: Drains::default(),
        scaling: ScalingReport::default(),
        handshakes: Handshakes::default(),
        shovels: Shovels::default(),
        migration: Migration::default(),
        shovel_changes: watch::Sender::new(()),
        started: resources.started,
        clock: Clock::start(&config.data_dir),
        listening: resources.listening,
        cluster: resources.cluster,
        stopping: watch::Sender::new(false),
        alarms: resources.alarms,
        input_memory: InputMemory::default(),
        publish_volumes: PublishVolumes::new(),
        quotas: Arc::default(),
        metrics_token: MetricsToken::new(&config.metrics),
        routing_budget: RoutingBudget::new(),
        traces: traces.map(|traces| Traces::start(traces, metrics.traces.clone())),
        metrics,
    }
}

/// Starts the tasks that make checkpoints, check the log and watch the free space of the volume.
/// `checked_bytes`: maximum speed of the check in bytes per second.
fn start_log_maintenance(
    log: NodeLog,
    checked_bytes: u64,
    metrics: Metrics,
    backup: Option<Arc<Backup>>,
) -> LogWriter {
    let NodeLog {
        writer,
        repair,
        retention,
        consensus,
        checkpoint,
        space,
        signals,
        bounds,
        ..
    } = log;
    let check = LogCheck {
        repair: repair.clone(),
        retention: retention.clone(),
        bytes_per_second: checked_bytes,
    };
    let (shards, due) = (signals.clone(), checkpoint.clone());
    spawn_vital(
        "log check",
        check.run(move |damaged_segment| {
            if let Some(segment) = damaged_segment {
                for shard in &shards {
                    // Shards stop only when the node stops.
                    let _ = shard.send(ShardSignal::RemoveDamaged(segment));
                }
            }
            // New nodes and restarts then do not need the damaged part.
            due.now();
        }),
    );
    let checkpointer = Checkpointer {
        due: checkpoint.clone(),
        min_bytes: bounds.checkpoint_bytes,
        compaction_bytes: bounds.compaction_bytes,
        consensus,
        retention,
        repair,
        signals,
        compacting: Arc::default(),
        backup,
        reserve_bytes: bounds.reserve_bytes,
        metrics,
    };
    spawn_vital("checkpoint", checkpointer.run());
    spawn_vital("space", space.run(checkpoint));
    writer
}

fn spawn_metadata(
    mailbox: MetadataInbox,
    working: Topology,
    entries: Entries,
    signals: mpsc::UnboundedReceiver<ShardSignal>,
    checkpoint: CheckpointTrigger,
    shared: &Shared,
) {
    let (published, shards, metrics) = (
        shared.topology.clone(),
        shared.shards.clone(),
        shared.metrics.clone(),
    );
    let committed = working.clone();
    let connections = Arc::clone(&shared.connections);
    let task = MetadataTask {
        mailbox,
        working,
        committed,
        published,
        connections,
        entries,
        signals,
        shards,
        last_delete: 0,
        reconfigurations: VecDeque::new(),
        pending_deletions: PendingDeletions::default(),
        alarms: Arc::clone(&shared.alarms),
        checkpoint,
        metrics,
        shovel_changes: shared.shovel_changes.clone(),
        quotas: Arc::clone(&shared.quotas),
    };
    spawn_vital("metadata", task.run());
}

/// Starts a task that the node needs. If it panics, the process ends, because other tasks would
/// wait for it forever. A new process recovers from the log.
fn spawn_vital(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            error!(task = name, "a vital task panicked; ending the process");
            logging::abort();
        }
    });
}
