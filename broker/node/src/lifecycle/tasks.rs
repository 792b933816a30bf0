//! Starts the tasks of a node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use arc_swap::ArcSwap;
use futures::FutureExt;
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;
use tracing::error;
use warren_amqp::RabbitMqVersion;
use warren_auth::Authenticator;
use warren_cluster::ClusterHandle;
use warren_config::{Config, LimitsConfig, PasswordMechanism, RabbitMqCompatibility};
use warren_engine::connections::Connections;
use warren_engine::limits::SHARDS;
use warren_engine::mailbox::inbox::{InboxSender, inbox};
use warren_engine::mailbox::metadata::{MetadataHandle, MetadataInbox, mailbox};
use warren_engine::mailbox::queue_messages::QueueMessages;
use warren_engine::mailbox::signal::ShardSignal;
use warren_engine::mailbox::stopping::Stopping;
use warren_engine::metadata::{DeferredRequests, MetadataTask, PendingDeletions};
use warren_engine::node_log::backup_needs::BackupNeeds;
use warren_engine::node_log::checkpointer::Checkpointer;
use warren_engine::node_log::compaction_schedule::CompactionSchedule;
use warren_engine::node_log::compactor::Compactor;
use warren_engine::node_log::corruption_report::CorruptionReport;
use warren_engine::node_log::log::{CheckpointTrigger, NodeLog, OpenedLog};
use warren_engine::node_log::log_check::{LogCheck, report_missing_files};
use warren_engine::node_log::recovery::RecoveredState;
use warren_engine::node_log::stalled_disk::report_stalled_disk;
use warren_engine::overload::input_memory::InputEviction;
use warren_engine::overload::publish_volume::PublishVolumes;
use warren_engine::paging::Paging;
use warren_engine::shard::dead_letters::{DeadLetterHandles, DeadLetterTask};
use warren_engine::shard::drains::Drains;
use warren_engine::shard::entries::Entries;
use warren_engine::shard::{ShardHandles, ShardParts, ShardTask};
use warren_engine::statistics::node::NodeProbe;
use warren_engine::statistics::{self, Statistics};
use warren_model::ShardId;
use warren_net::handshakes::Handshakes;
use warren_net::limits::UNREAD_INTERVAL;
use warren_net::port::ListeningPort;
use warren_net::socket_memory::SOCKET_MEMORY;
use warren_platform::logging;
use warren_replication::RecordId;
use warren_resources::alarms::Alarms;
use warren_resources::alarms::memory::MemoryMonitor;
use warren_resources::clock::Clock;
use warren_resources::clock::downtime::Downtime;
use warren_server::AmqpServer;
use warren_session::PasswordMechanisms;
use warren_session::limits::MessageLimits;
use warren_storage::LogWriter;
use warren_telemetry::metrics::Metrics;
use warren_telemetry::traces::Traces;
use warren_topology::Topology;

use super::Handles;

/// Resources that the node creates before its tasks.
pub(super) struct Resources {
    pub(super) started: Instant,
    pub(super) clock: Clock,
    pub(super) metrics: Metrics,
    pub(super) alarms: Arc<Alarms>,
    pub(super) listening: Vec<ListeningPort>,
    pub(super) cluster: ClusterHandle,
}

/// The sending halves of the channels to the metadata and shard tasks.
struct TaskSenders {
    metadata: MetadataHandle,
    /// Shard inboxes, indexed by shard number. Index 0 is the metadata shard's and is unused.
    shards: Vec<InboxSender>,
}

/// Starts the log thread, the metadata task, a task for each shard, and the monitors of disk and
/// memory.
pub(super) fn start_tasks(
    config: &Config,
    state: RecoveredState,
    opened: OpenedLog,
    resources: Resources,
) -> anyhow::Result<(Handles, LogWriter, CheckpointTrigger)> {
    let last = opened.replayed.last.clone();
    let has_lost_records = state.corrupt_parts > 0 || !opened.replayed.skipped.is_empty();
    let metrics = resources.metrics.clone();
    let memory = MemoryMonitor::new(
        resources.alarms.clone(),
        config.memory.high_watermark,
        &SOCKET_MEMORY.used,
    )?;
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
    if has_lost_records {
        // Checkpoint now, so that the next start doesn't have to skip them again.
        log.checkpoint.now();
    }
    let (metadata, deletions, mailbox) = mailbox();
    let (senders, inboxes): (Vec<_>, Vec<_>) = (0..=SHARDS.get())
        .map(|_| inbox(log.bounds.inbox_bytes))
        .unzip();
    let senders = TaskSenders {
        metadata,
        shards: senders,
    };
    let topology = Arc::new(ArcSwap::from_pointee(state.topology.clone()));
    metrics
        .topology_memory
        .set(state.topology.memory_bytes() as i64);
    let paging = Arc::new(Paging::start(
        config.data_dir.clone(),
        resources.alarms.clone(),
        log.space.clone(),
        metrics.paged_bytes.clone(),
    )?);
    let handles = create_handles(config, topology, senders, &log, &paging, resources);
    let shard_handles = shard_handles(&handles, config);
    shard_handles.corruption.add_parts(state.corrupt_parts);
    spawn_vital("statistics", statistics::sample(handles.statistics.clone()));
    start_memory_monitor(memory, Arc::clone(&paging), &log, &handles);
    spawn_vital("clock", handles.clock.clone().follow_wall_clock());
    let dead_letters =
        DeadLetterTask::new(dead_letter_handles(&handles), log.space.dead_letter_bytes());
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
            &config.limits,
            &handles,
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
            paging: Arc::clone(&paging),
        };
        spawn_vital("shard", ShardTask::new(parts, &log, &shard_handles).run());
    }
    let checked_bytes = config.log.check_bytes_per_second;
    let checkpoint = log.checkpoint.clone();
    let writer = start_log_maintenance(log, checked_bytes, &handles);
    Ok((handles, writer, checkpoint))
}

/// Starts the task that measures memory and triggers paging of messages and unread output.
fn start_memory_monitor(
    monitor: MemoryMonitor,
    paging: Arc<Paging>,
    log: &NodeLog,
    handles: &Handles,
) {
    // The first channel belongs to the metadata.
    let shards = log.signals[1..].to_vec();
    let connections = Arc::clone(&handles.connections);
    let alarms = Arc::clone(&handles.alarms);
    let mut last_reclaim = Instant::now();
    let measured = move || {
        paging.after_measurement(&shards);
        if last_reclaim.elapsed() >= UNREAD_INTERVAL {
            last_reclaim = Instant::now();
            connections
                .output_memory
                .reclaim(&connections, alarms.current());
        }
    };
    spawn_vital("memory", monitor.run(measured));
}

/// Connects a shard to the message log. `last` holds each shard's last record.
fn entries(shard: ShardId, last: &BTreeMap<ShardId, RecordId>, log: &NodeLog) -> Entries {
    let last = last.get(&shard).copied().unwrap_or_default();
    Entries::new(shard, last, log)
}

/// Creates the parts that several tasks use, and starts the tasks of authentication and traces.
fn create_handles(
    config: &Config,
    topology: Arc<ArcSwap<Topology>>,
    senders: TaskSenders,
    log: &NodeLog,
    paging: &Arc<Paging>,
    resources: Resources,
) -> Handles {
    let Resources {
        started,
        clock,
        metrics,
        alarms,
        listening,
        cluster,
    } = resources;
    let metadata = senders.metadata.clone();
    let authentication = Arc::new(Authenticator::start(
        config,
        Arc::clone(&topology),
        Box::new(move |request| {
            drop(metadata.request(warren_session::MetadataRequest::Topology(request)))
        }),
        metrics.clone(),
        Arc::clone(&alarms),
    ));
    let connections = Arc::new(Connections::new(
        Arc::clone(&alarms.budget),
        config.limits.user_bytes_per_second,
    ));
    let statistics = Arc::new(Statistics::new(
        Arc::clone(&topology),
        Arc::clone(&connections),
        log.signals.clone(),
        NodeProbe::new(log.retention.clone(), log.bounds.reserve_bytes, started),
        metrics.clone(),
    ));
    let drains = Arc::new(Drains::new(
        Arc::clone(&topology),
        Arc::clone(&connections),
        Arc::clone(&statistics),
    ));
    let quotas = Arc::default();
    let stopping = Stopping::default();
    let traces = config.telemetry.traces.clone();
    let amqp = Arc::new(AmqpServer {
        topology: Arc::clone(&topology),
        shards: senders.shards,
        metadata: senders.metadata.clone(),
        connections: Arc::clone(&connections),
        lease: cluster.consensus.lease(),
        last_connection: AtomicU64::new(0),
        handshakes: Handshakes::default(),
        authentication: Arc::clone(&authentication),
        password_mechanisms: password_mechanisms(config),
        heartbeat_secs: config.heartbeat_seconds,
        rabbitmq_version: match config.rabbitmq_compatibility {
            RabbitMqCompatibility::V3_13 => RabbitMqVersion::V3_13,
            RabbitMqCompatibility::V4_3 => RabbitMqVersion::V4_3,
        },
        drains: Arc::clone(&drains),
        tasks: TaskTracker::new(),
        stopping: stopping.clone(),
        started,
        message_limits: MessageLimits {
            body_bytes: config.max_message_bytes,
            header_bytes: config.max_header_bytes,
        },
        alarms: Arc::clone(&alarms),
        publish_volumes: PublishVolumes::default(),
        quotas: Arc::clone(&quotas),
        input_eviction: InputEviction::default(),
        paging: Arc::clone(paging),
        metrics: metrics.clone(),
        statistics: Arc::clone(&statistics),
        traces: traces.map(|traces| Traces::start(traces, metrics.traces.clone())),
    });
    Handles {
        topology,
        metadata: senders.metadata,
        shovel_changes: watch::Sender::new(()),
        amqp,
        connections,
        authentication,
        drains,
        alarms,
        quotas,
        metrics,
        statistics,
        messages: QueueMessages::new(log.signals.clone()),
        clock,
        downtime: Downtime::start(),
        listening,
        cluster,
        log: log.retention.clone(),
        backup_needs: BackupNeeds::new(config.backup.is_some()),
        stopping,
    }
}

fn password_mechanisms(config: &Config) -> PasswordMechanisms {
    if config.tls.as_ref().is_some_and(|tls| tls.login_required) {
        return PasswordMechanisms::NONE;
    }
    let listed = &config.password_mechanisms;
    PasswordMechanisms {
        plain: listed.contains(&PasswordMechanism::Plain),
        amqplain: listed.contains(&PasswordMechanism::Amqplain),
    }
}

fn shard_handles(node: &Handles, config: &Config) -> ShardHandles {
    ShardHandles {
        topology: Arc::clone(&node.topology),
        metadata: node.metadata.clone(),
        connections: Arc::clone(&node.connections),
        alarms: Arc::clone(&node.alarms),
        clock: node.clock.clone(),
        downtime: node.downtime.clone(),
        statistics: Arc::clone(&node.statistics),
        metrics: node.metrics.clone(),
        corruption: CorruptionReport::new(Arc::clone(&node.topology), node.metrics.clone()),
        quotas: Arc::clone(&node.quotas),
        claim_timeout_ms: config.claim_timeout_ms,
    }
}

fn dead_letter_handles(node: &Handles) -> DeadLetterHandles {
    DeadLetterHandles {
        topology: Arc::clone(&node.topology),
        shards: node.amqp.shards.clone(),
        connections: Arc::clone(&node.connections),
        alarms: Arc::clone(&node.alarms),
        quotas: Arc::clone(&node.quotas),
        metrics: node.metrics.clone(),
    }
}

/// Starts the tasks that write checkpoints, verify the message log and monitor free disk space.
/// `checked_bytes` is the verification's rate limit in bytes per second.
fn start_log_maintenance(log: NodeLog, checked_bytes: u64, handles: &Handles) -> LogWriter {
    let metrics = handles.metrics.clone();
    let NodeLog {
        writer,
        repair,
        retention,
        consensus,
        checkpoint,
        space,
        signals,
        bounds,
        pending_links,
        ..
    } = log;
    let check = LogCheck {
        repair: repair.clone(),
        retention: retention.clone(),
        bytes_per_second: checked_bytes,
    };
    let shards = signals.clone();
    let due = checkpoint.clone();
    spawn_vital(
        "log check",
        check.run(move |corrupt_segment| {
            if let Some(segment) = corrupt_segment {
                for shard in &shards {
                    // Shards stop only when the node stops.
                    let _ = shard.send(ShardSignal::RemoveCorrupt(segment));
                }
            }
            // Checkpoint now, so that restarts and new nodes don't need the corrupt part.
            due.now();
        }),
    );
    let problems = metrics.problems.clone();
    spawn_vital(
        "file check",
        report_missing_files(retention.clone(), problems.clone()),
    );
    spawn_vital(
        "disk check",
        report_stalled_disk(writer.handle(), repair.reader().clone(), problems.clone()),
    );
    spawn_vital("repair", repair.clone().watch_awaited(problems));
    let compactor = Compactor {
        log: writer.handle(),
        repair: repair.clone(),
        shards: signals[1..].to_vec(),
        alarms: Arc::clone(&handles.alarms),
        metrics: metrics.clone(),
    };
    let schedule = CompactionSchedule::new(compactor, bounds.compaction_bytes);
    let checkpointer = Checkpointer {
        due: checkpoint.clone(),
        min_bytes: bounds.checkpoint_bytes,
        consensus,
        retention,
        reader: repair.reader().clone(),
        signals,
        pending_links,
        backup: handles.backup_needs.clone(),
        space: space.clone(),
        metrics,
    };
    spawn_vital("checkpoint", checkpointer.run(schedule));
    let cluster = handles.cluster.clone();
    space.watch_followers(Box::new(move || cluster.needed_volume()));
    spawn_vital("space", space.run(move || checkpoint.now()));
    writer
}

fn spawn_metadata(
    mailbox: MetadataInbox,
    working: Topology,
    entries: Entries,
    signals: mpsc::UnboundedReceiver<ShardSignal>,
    checkpoint: CheckpointTrigger,
    limits: &LimitsConfig,
    handles: &Handles,
) {
    let committed = working.clone();
    let connections = Arc::clone(&handles.connections);
    let task = MetadataTask {
        mailbox,
        working,
        committed,
        published: Arc::clone(&handles.topology),
        connections,
        entries,
        signals,
        shards: Arc::from(handles.amqp.shards.as_slice()),
        last_delete: 0,
        closed_queues: BTreeSet::new(),
        deferred: DeferredRequests::default(),
        reconfigurations: VecDeque::new(),
        pending_deletions: PendingDeletions::default(),
        alarms: Arc::clone(&handles.alarms),
        limits: limits.clone(),
        checkpoint,
        metrics: handles.metrics.clone(),
        shovel_changes: handles.shovel_changes.clone(),
        quotas: Arc::clone(&handles.quotas),
        statistics: Arc::clone(&handles.statistics),
    };
    spawn_vital("metadata", task.run());
}

/// Spawns a task that the node can't run without. A panic aborts the process, since other tasks
/// would otherwise wait forever. The next process recovers from the message log.
fn spawn_vital(name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(async move {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            error!(task = name, "a critical task panicked; ending the process");
            logging::abort();
        }
    });
}
