//! The pages for Prometheus, with RabbitMQ's names. `/metrics` has totals. `/metrics/per-object`
//! and `/metrics/detailed` have a sample for each object.
//!
//! The per-object pages are streamed in chunks of [`SCRAPE_CHUNK_SAMPLES`], one shard's queues at a
//! time. Their memory use does not depend on the number of queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use warren_auth::MetricsAccess;
use warren_cluster::ClusterReport;
use warren_contract::node::{RABBITMQ_VERSION, name};
use warren_engine::mailbox::signal::ShardReport;
use warren_engine::statistics;
use warren_engine::statistics::node::NodeReport;
use warren_model::ShardId;
use warren_model::queue_settings::Limits;
use warren_queue::{DeadLetterReason, DeadLettering, QueueFilter, QueueKind, ShardSummary};
use warren_resources::alarms::memory;
use warren_telemetry::metrics::Metrics;
use warren_topology::{QueueRecord, Topology};

use super::clients::{CHANNELS, CONNECTIONS};
use super::families::{Families, Family};
use super::node::{self, NODE, NodeView, RAFT, RAFT_SYSTEMS};
use super::queues::{
    BUSIEST_KEYS, COUNTERS, DELAYED, GAUGES, GLOBAL, HEAD_TIMESTAMP, KEYS, KINDS, LIMITED,
    NEEDS_CONSUMERS, OLDEST_AGE, QueueFamily, busiest_keys, needs_consumers,
};
use super::selection::Selection;
use super::streamed_page::{self, ChunkSender, ReaderGone};
use super::{MonitoringHandles, capacity, cluster, vhosts};
use crate::limits::SCRAPE_CHUNK_SAMPLES;

const PREFIX: &str = "rabbitmq_";
const DETAILED_PREFIX: &str = "rabbitmq_detailed_";
const CLUSTER_PREFIX: &str = "rabbitmq_cluster_";

const IDENTITY: Family = Family::gauge(
    "identity_info",
    "Node, cluster and endpoint that these metrics come from",
);
const BUILD: Family = Family::gauge(
    "build_info",
    "Warren version and the RabbitMQ version it is compatible with",
);
const QUEUE_INFO: Family = Family::gauge("queue_info", "Queue type, as a label");
const EXCHANGE_PUBLISHED: Family = Family::counter(
    "exchange_messages_published_total",
    "Messages published to exchanges",
);
const CONFIRMED: Family = Family::counter(
    "global_messages_dead_lettered_confirmed_total",
    "Messages dead-lettered with the at-least-once strategy and confirmed by the target queues",
);
const VHOST_STATUS: Family = Family::gauge("vhost_status", "1 for each virtual host");
const EXCHANGE_NAME: Family = Family::gauge("exchange_name", "1 for each exchange");
const EXCHANGE_BINDINGS: Family = Family::gauge(
    "exchange_bindings",
    "Bindings with this exchange as their source",
);

/// Dead letters by reason.
const DEATHS: [(Family, DeadLetterReason); 4] = [
    (
        Family::counter(
            "global_messages_dead_lettered_rejected_total",
            "Messages dead-lettered because a consumer rejected them",
        ),
        DeadLetterReason::Rejected,
    ),
    (
        Family::counter(
            "global_messages_dead_lettered_expired_total",
            "Messages dead-lettered because they expired",
        ),
        DeadLetterReason::Expired,
    ),
    (
        Family::counter(
            "global_messages_dead_lettered_maxlen_total",
            "Messages dead-lettered because their queue was full",
        ),
        DeadLetterReason::MaxLength,
    ),
    (
        Family::counter(
            "global_messages_dead_lettered_delivery_limit_total",
            "Messages dead-lettered because they reached the delivery limit",
        ),
        DeadLetterReason::DeliveryLimit,
    ),
];

const STRATEGIES: [(DeadLettering, &str); 3] = [
    (DeadLettering::None, "disabled"),
    (DeadLettering::AtMostOnce, "at_most_once"),
    (DeadLettering::AtLeastOnce, "at_least_once"),
];

/// Returns the page `/metrics`.
///
/// # Errors
/// A metric cannot be written as text, which is a bug.
pub(crate) async fn aggregated(
    handles: &MonitoringHandles,
    access: MetricsAccess,
) -> Result<String, prometheus::Error> {
    let view = view(handles).await;
    let summary = statistics::sum(&view.shards);
    let mut out = Families::new(PREFIX);
    info(&mut out, "aggregated");
    write_node(&mut out, &view, &Selection::all());
    for family in node::CHANNEL_SUMS {
        out.one(&family.family, family.labels, (family.of)(&view));
    }
    connection_sums(&mut out, handles, &view);
    for QueueFamily { family, total, .. } in GAUGES.iter().chain(&COUNTERS) {
        if let Some(total) = total {
            out.one(family, &[], total(&summary));
        }
    }
    let published: u64 = handles
        .statistics
        .exchanges()
        .values()
        .map(|exchange| exchange.counters.published_in)
        .sum();
    out.one(&EXCHANGE_PUBLISHED, &[], published as f64);
    write_global(&mut out, &summary, handles.metrics.dead_letters_arrived());
    node::message_sizes(&view, &mut out);
    write_raft(&mut out, &view.shards, false);
    cluster::write(&mut out, &handles.cluster.report());
    capacity::write(&mut out, &handles.topology.load(), &handles.alarms);
    if access == MetricsAccess::All {
        vhosts::write(&mut out, handles, &Selection::all());
    }
    out.extend(
        handles
            .metrics
            .gather(view.report.log_segments, view.report.log_bytes),
    );
    out.encode()
}

/// Returns the page `/metrics` of a follower. The metrics of queues and clients exist on the leader only.
///
/// # Errors
/// A metric cannot be written as text, which is a bug.
pub(crate) fn follower(
    metrics: &Metrics,
    report: NodeReport,
    cluster: &ClusterReport,
) -> Result<String, prometheus::Error> {
    let mut out = Families::new(PREFIX);
    info(&mut out, "aggregated");
    let view = NodeView {
        report,
        memory_used: memory::resident_bytes().unwrap_or_default(),
        ..NodeView::default()
    };
    let of_process = NODE.iter().filter(|family| family.is_of_process());
    for family in of_process {
        out.one(&family.family, family.labels, (family.of)(&view));
    }
    cluster::write(&mut out, cluster);
    out.extend(metrics.gather(report.log_segments, report.log_bytes));
    out.encode()
}

/// Returns the page `/metrics/per-object`, or `/metrics/detailed` with a selection.
pub(crate) fn objects(
    handles: Arc<MonitoringHandles>,
    selection: Selection,
    permit: impl Send + 'static,
) -> Body {
    streamed_page::stream(permit, |pieces| async {
        let page = if selection.is_all() {
            PREFIX
        } else {
            DETAILED_PREFIX
        };
        PageWriter {
            handles,
            selection,
            out: Families::new(page),
            pieces,
        }
        .write()
        .await
    })
}

/// Reads the values of the node's metrics.
async fn view(handles: &MonitoringHandles) -> NodeView {
    let report = handles.statistics.probe().read().await;
    let shards = handles.statistics.shards().await;
    let summary = statistics::sum(&shards);
    let metrics = &handles.metrics;
    let memory = handles.alarms.memory();
    NodeView {
        report,
        traffic: metrics.traffic(),
        sizes: metrics.message_sizes(),
        shards,
        connections_opened: metrics.connections_opened.get(),
        connections_closed: metrics.connections_closed.get(),
        channels: u64::try_from(metrics.channels.get()).unwrap_or_default(),
        publishers: u64::try_from(metrics.publishers.get()).unwrap_or_default(),
        logins_succeeded: metrics.logins.succeeded(),
        logins_failed: metrics.logins.failed(),
        consumers: summary.totals.consumers,
        queues: summary.totals.queues,
        memory_used: memory.resident,
        memory_limit: memory.watermark,
        disk_alarm: metrics.disk_alarm.get(),
        memory_alarm: metrics.memory_alarm.get(),
    }
}

/// Writes the identity of the node. These metrics have the same names on every page.
fn info(out: &mut Families, endpoint: &str) {
    let identity = [
        ("rabbitmq_node", name()),
        ("rabbitmq_cluster", name()),
        ("rabbitmq_endpoint", endpoint),
    ];
    out.one(&IDENTITY, &identity, 1.0);
    let build = [
        ("rabbitmq_version", RABBITMQ_VERSION),
        ("warren_version", env!("CARGO_PKG_VERSION")),
    ];
    out.one(&BUILD, &build, 1.0);
}

fn write_node(out: &mut Families, view: &NodeView, selection: &Selection) {
    for family in NODE
        .iter()
        .filter(|family| selection.asks_for(&[family.selected_by]))
    {
        out.one(&family.family, family.labels, (family.of)(view));
    }
}

/// Writes the traffic of all connections, including closed ones.
fn connection_sums(out: &mut Families, handles: &MonitoringHandles, view: &NodeView) {
    let mut received_bytes = view.traffic.closed_received_bytes;
    let mut sent_bytes = view.traffic.closed_sent_bytes;
    let mut received_count = view.traffic.closed_received_count;
    let mut sent_count = view.traffic.closed_sent_count;
    for connection in handles.connections.all() {
        let meter = connection.meter.read();
        received_bytes += meter.received_bytes;
        sent_bytes += meter.sent_bytes;
        received_count += meter.received_count;
        sent_count += meter.sent_count;
    }
    let sums = [
        received_bytes,
        sent_bytes,
        received_count,
        sent_count,
        view.channels,
    ];
    for (family, sum) in CONNECTIONS.iter().zip(sums) {
        out.one(&family.family, &[], sum as f64);
    }
}

/// Writes RabbitMQ's counters by protocol and queue type.
fn write_global(out: &mut Families, summary: &ShardSummary, arrived: u64) {
    for global in GLOBAL {
        out.family(&global.family);
        for (kind, queue_type) in KINDS {
            let labels = [("protocol", "amqp091"), ("queue_type", queue_type)];
            out.sample(&labels, (global.of)(&summary.by_kind[kind as usize]) as f64);
        }
    }
    for (family, reason) in DEATHS {
        out.family(&family);
        for (kind, queue_type) in &KINDS[..2] {
            for (strategy, strategy_name) in STRATEGIES.iter().filter(|(strategy, _)| {
                *kind == QueueKind::Quorum || *strategy != DeadLettering::AtLeastOnce
            }) {
                let labels = [
                    ("queue_type", *queue_type),
                    ("dead_letter_strategy", *strategy_name),
                ];
                out.sample(
                    &labels,
                    summary.dead_letters.of(*kind, *strategy, reason) as f64,
                );
            }
        }
    }
    let labels = [
        ("queue_type", "rabbit_quorum_queue"),
        ("dead_letter_strategy", "at_least_once"),
    ];
    out.one(&CONFIRMED, &labels, arrived as f64);
}

/// Writes the Raft metrics under both their old and new names: per group if `each` is set,
/// otherwise aggregated by kind of group.
fn write_raft(out: &mut Families, shards: &[ShardReport], each: bool) {
    for raft in RAFT {
        for family in [raft.old, raft.new] {
            out.family(&family);
            if each {
                for shard in shards {
                    let ((module, system), number) =
                        (raft_system(shard), shard.shard.0.to_string());
                    let labels = [
                        ("module", module),
                        ("ra_system", system),
                        ("shard", &number),
                    ];
                    out.sample(&labels, (raft.of)(shard));
                }
                continue;
            }
            for (module, ra_system) in RAFT_SYSTEMS {
                let of_system = shards
                    .iter()
                    .filter(|shard| raft_system(shard).1 == ra_system);
                let values: Vec<f64> = of_system.map(raft.of).collect();
                out.sample(
                    &[("module", module), ("ra_system", ra_system)],
                    (raft.total)(&values),
                );
            }
        }
    }
}

/// Streams a per-object metrics page.
struct PageWriter {
    handles: Arc<MonitoringHandles>,
    selection: Selection,
    out: Families,
    pieces: ChunkSender,
}

impl PageWriter {
    async fn write(&mut self) -> Result<(), ReaderGone> {
        let topology = self.handles.topology.load_full();
        let prefix = self.out.replace_prefix(PREFIX);
        info(
            &mut self.out,
            if self.selection.is_all() {
                "per-object"
            } else {
                "detailed"
            },
        );
        self.out.replace_prefix(prefix);
        let view = view(&self.handles).await;
        write_node(&mut self.out, &view, &self.selection);
        if self.selection.asks_for(&["ra_metrics"]) {
            write_raft(&mut self.out, &view.shards, true);
        }
        if self.selection.is_all() {
            let summary = statistics::sum(&view.shards);
            write_global(
                &mut self.out,
                &summary,
                self.handles.metrics.dead_letters_arrived(),
            );
            node::message_sizes(&view, &mut self.out);
            cluster::write(&mut self.out, &self.handles.cluster.report());
            self.out.extend(
                self.handles
                    .metrics
                    .gather(view.report.log_segments, view.report.log_bytes),
            );
        }
        if self.selection.asks_for(&["vhost_limits"]) {
            vhosts::write(&mut self.out, &self.handles, &self.selection);
        }
        self.flush_if_full().await?;
        self.write_queues(&topology).await?;
        self.write_clients().await?;
        self.write_exchanges(&topology).await?;
        self.flush().await
    }

    /// Writes all samples of a family together, as the format requires, one shard after the other.
    async fn write_queues(&mut self, topology: &Topology) -> Result<(), ReaderGone> {
        let families = GAUGES
            .iter()
            .chain(&COUNTERS)
            .filter(|family| self.selection.asks_for(family.selected_by));
        for family in families.collect::<Vec<_>>() {
            self.out.family(&family.family);
            let filter = QueueFilter {
                head_timestamps: family.family.name == HEAD_TIMESTAMP,
                ..QueueFilter::default()
            };
            self.write_queue_samples(topology, filter, |queue, out, labels| {
                if let Some(value) = (family.of)(queue) {
                    out.sample(labels, value);
                }
            })
            .await?;
        }
        if self.selection.asks_for(&["queue_metrics"]) {
            self.out.family(&QUEUE_INFO);
            self.write_queue_samples(topology, QueueFilter::default(), |queue, out, labels| {
                let kind = topology.settings(&queue.record).kind;
                let queue_type = KINDS
                    .iter()
                    .find(|(known, _)| *known == kind)
                    .map_or("", |(_, name)| name);
                let [vhost, queue] = *labels;
                let labels = [
                    vhost,
                    queue,
                    ("queue_type", queue_type),
                    ("membership", "leader"),
                ];
                out.sample(&labels, 1.0);
            })
            .await?;
            self.write_backlog_health(topology).await?;
            self.write_keys_and_limits(topology).await?;
            self.write_delayed(topology).await?;
        }
        Ok(())
    }

    /// Writes what the alerts need to judge a backlog. RabbitMQ has no such metrics, hence Warren's prefix.
    async fn write_backlog_health(&mut self, topology: &Topology) -> Result<(), ReaderGone> {
        let prefix = self.out.replace_prefix("warren_");
        self.out.family(&OLDEST_AGE);
        self.write_queue_samples(topology, QueueFilter::default(), |queue, out, labels| {
            let age_ms = queue.statistics.oldest.map_or(0, |oldest| oldest.age_ms);
            out.sample(labels, (age_ms / 1_000) as f64);
        })
        .await?;
        self.out.family(&NEEDS_CONSUMERS);
        self.write_queue_samples(topology, QueueFilter::default(), |queue, out, labels| {
            let needs_consumers = needs_consumers(queue, &topology.settings(&queue.record));
            out.sample(labels, f64::from(needs_consumers));
        })
        .await?;
        self.out.replace_prefix(prefix);
        Ok(())
    }

    /// Writes the metrics of queues with keys or limits. RabbitMQ does not have them, so they have Warren's prefix.
    async fn write_keys_and_limits(&mut self, topology: &Topology) -> Result<(), ReaderGone> {
        let has_key_or_limit = |queue: &Arc<QueueRecord>| {
            let settings = topology.settings(queue);
            settings.key_source().is_some() || settings.limits != Limits::NONE
        };
        if !topology.queues().any(has_key_or_limit) {
            return Ok(());
        }
        let prefix = self.out.replace_prefix("warren_");
        for (family, of) in KEYS {
            self.out.family(&family);
            self.write_queue_samples(topology, QueueFilter::default(), |queue, out, labels| {
                if let Some(keys) = &queue.statistics.keys {
                    out.sample(labels, of(keys) as f64);
                }
            })
            .await?;
        }
        self.out.family(&BUSIEST_KEYS);
        self.write_queue_samples(topology, QueueFilter::default(), |queue, out, labels| {
            for (key, messages) in queue.statistics.keys.iter().flat_map(busiest_keys) {
                out.sample(&[labels[0], labels[1], ("key", key)], messages as f64);
            }
        })
        .await?;
        self.out.family(&LIMITED);
        self.write_queue_samples(topology, QueueFilter::default(), |queue, out, labels| {
            if let Some(limit) = queue.statistics.limited_by {
                out.sample(&[labels[0], labels[1], ("limit", limit.name())], 1.0);
            }
        })
        .await?;
        self.out.replace_prefix(prefix);
        Ok(())
    }

    /// Writes the messages that wait in delayed exchanges.
    async fn write_delayed(&mut self, topology: &Topology) -> Result<(), ReaderGone> {
        let delayed = topology.queues().filter(|queue| {
            queue.delayed_exchange().is_some()
                && self.selection.takes_queue(&queue.vhost, &queue.name)
        });
        let filter = QueueFilter {
            queues: Some(delayed.map(|queue| queue.id).collect()),
            ..QueueFilter::default()
        };
        let queues = self.handles.statistics.queues(topology, &filter).await;
        if queues.is_empty() {
            return Ok(());
        }
        let prefix = self.out.replace_prefix("warren_");
        for (family, of) in DELAYED {
            self.out.family(&family);
            for queue in &queues {
                let exchange = queue.record.delayed_exchange().unwrap_or_default();
                let labels = [("vhost", &*queue.record.vhost), ("exchange", exchange)];
                self.out.sample(&labels, of(&queue.statistics) as f64);
                self.flush_if_full().await?;
            }
        }
        self.out.replace_prefix(prefix);
        Ok(())
    }

    async fn write_queue_samples(
        &mut self,
        topology: &Topology,
        mut filter: QueueFilter,
        write: impl Fn(&statistics::QueueReport, &mut Families, &[(&str, &str); 2]),
    ) -> Result<(), ReaderGone> {
        // One tenant's scrape must not have to visit every tenant's queues.
        if !self.selection.takes_all_vhosts() {
            let taken = topology
                .queues()
                .filter(|queue| self.selection.takes_vhost(&queue.vhost));
            filter.queues = Some(taken.map(|queue| queue.id).collect());
        }
        for shard in self.handles.statistics.shard_ids() {
            let queues = self
                .handles
                .statistics
                .queues_of(shard, topology, &filter)
                .await;
            for queue in &queues {
                let QueueRecord { vhost, name, .. } = &*queue.record;
                // Skip a delayed exchange's internal queue, which would trigger no-consumer alerts.
                // It has its own metrics.
                let is_delayed = queue.record.delayed_exchange().is_some();
                if !is_delayed && self.selection.takes_queue(vhost, name) {
                    write(queue, &mut self.out, &[("vhost", vhost), ("queue", name)]);
                    self.flush_if_full().await?;
                }
            }
        }
        Ok(())
    }

    async fn write_clients(&mut self) -> Result<(), ReaderGone> {
        let selection = &self.selection;
        let connection_families: Vec<_> = CONNECTIONS
            .iter()
            .filter(|family| selection.asks_for(&[family.selected_by]))
            .collect();
        let channel_families: Vec<_> = CHANNELS
            .iter()
            .filter(|family| selection.asks_for(&[family.selected_by]))
            .collect();
        if connection_families.is_empty() && channel_families.is_empty() {
            return Ok(());
        }
        let connections = self.handles.statistics.connections(|_| true).await;
        for family in connection_families {
            self.out.family(&family.family);
            for connection in &connections {
                let name = connection.facts.name();
                self.out
                    .sample(&[("connection", &name)], (family.of)(connection));
                self.flush_if_full().await?;
            }
        }
        let channels = self.handles.statistics.channels(&connections);
        for family in channel_families {
            self.out.family(&family.family);
            for channel in &channels {
                let name = format!("{} ({})", channel.connection.name(), channel.channel.number);
                self.out.sample(&[("channel", &name)], (family.of)(channel));
                self.flush_if_full().await?;
            }
        }
        Ok(())
    }

    async fn write_exchanges(&mut self, topology: &Topology) -> Result<(), ReaderGone> {
        if self.selection.asks_for(&["exchange_metrics"]) {
            let exchanges: BTreeMap<_, _> =
                self.handles.statistics.exchanges().into_iter().collect();
            self.out.family(&EXCHANGE_PUBLISHED);
            for ((vhost, exchange), report) in &exchanges {
                if self.selection.takes_vhost(vhost) {
                    let labels = [("vhost", &**vhost), ("exchange", exchange)];
                    self.out
                        .sample(&labels, report.counters.published_in as f64);
                    self.flush_if_full().await?;
                }
            }
        }
        if self.selection.is_all() {
            return Ok(());
        }
        // These metrics have a different prefix, and are not on the page `/metrics/per-object`.
        self.out.replace_prefix(CLUSTER_PREFIX);
        if self.selection.asks_for(&["vhost_status"]) {
            self.out.family(&VHOST_STATUS);
            for vhost in topology
                .vhosts()
                .filter(|vhost| self.selection.takes_vhost(vhost.name()))
            {
                self.out.sample(&[("vhost", vhost.name())], 1.0);
            }
        }
        for (selected_by, family) in [
            ("exchange_names", EXCHANGE_NAME),
            ("exchange_bindings", EXCHANGE_BINDINGS),
        ] {
            if self.selection.asks_for(&[selected_by]) {
                self.out.family(&family);
                self.write_exchange_samples(topology, &family).await?;
            }
        }
        Ok(())
    }

    async fn write_exchange_samples(
        &mut self,
        topology: &Topology,
        family: &Family,
    ) -> Result<(), ReaderGone> {
        let vhosts: Vec<_> = topology
            .vhosts()
            .filter(|vhost| self.selection.takes_vhost(vhost.name()))
            .collect();
        for vhost in vhosts {
            let mut bindings: BTreeMap<Arc<str>, u64> = BTreeMap::new();
            vhost
                .bindings()
                .for_each(|binding| *bindings.entry(binding.source).or_default() += 1);
            for exchange in vhost
                .exchanges()
                .filter(|exchange| !exchange.name.is_empty())
            {
                let labels = [
                    ("vhost", &**vhost.name()),
                    ("exchange", &exchange.name),
                    ("type", exchange.type_name()),
                ];
                let count = bindings.get(&exchange.name).copied().unwrap_or_default();
                self.out.sample(
                    &labels,
                    if family.name == EXCHANGE_NAME.name {
                        1.0
                    } else {
                        count as f64
                    },
                );
                self.flush_if_full().await?;
            }
        }
        Ok(())
    }

    /// Sends the written text if it fills a chunk.
    async fn flush_if_full(&mut self) -> Result<(), ReaderGone> {
        if self.out.samples() < SCRAPE_CHUNK_SAMPLES {
            Ok(())
        } else {
            self.flush().await
        }
    }

    async fn flush(&mut self) -> Result<(), ReaderGone> {
        // Ending the page early makes the scrape fail, and `/metrics` reports the same error.
        let chunk = self.out.encode().map_err(|_| ReaderGone)?;
        self.pieces.send(Bytes::from(chunk)).await
    }
}

/// Returns RabbitMQ's labels `module` and `ra_system` for a shard.
fn raft_system(shard: &ShardReport) -> (&'static str, &'static str) {
    RAFT_SYSTEMS[usize::from(shard.shard != ShardId::METADATA)]
}
