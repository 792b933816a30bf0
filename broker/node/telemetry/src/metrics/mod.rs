//! Registration of the broker's metrics. They have RabbitMQ's names where it has an equivalent, and
//! the prefix `warren_` otherwise.

mod backup;
mod log;
mod traffic;

use std::sync::Arc;
use std::time::Duration;

use prometheus::proto::MetricFamily;
use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry,
};
use tokio::sync::Semaphore;
use warren_platform::logging;
use warren_session::dead_letter::RouterCounts;
use warren_session::{Counts, MESSAGE_SIZES};
use warren_storage::Batch;

use crate::limits::SCRAPES;
use crate::problems::Problems;
use log::LogMetrics;
use traffic::SharedTraffic;

pub use backup::BackupMetrics;
pub use traffic::Traffic;

/// Histogram bounds for sync times in seconds, from a fast local disk to a stalled one.
const SYNC_SECONDS: [f64; 12] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 2.5,
];

/// Name and help of the counters outside the registry. RabbitMQ exports these under another name on each page, so the
/// metrics server reads their values and names them itself.
const UNREGISTERED: &str = "unregistered";

/// The node's counters and gauges that tasks update directly. Clones share them.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// Metrics without an equivalent in RabbitMQ.
    registry: Registry,
    traffic: Arc<SharedTraffic>,
    forwarded: IntCounter,
    dead_letters_arrived: IntCounter,
    forwarded_dropped: IntCounter,
    log: LogMetrics,
    confirm_seconds: Histogram,
    /// Limits concurrent per-object scrapes. `/metrics` needs no permit.
    pub scrapes: Arc<Semaphore>,
    /// Accepted connections.
    pub connections_opened: IntCounter,
    /// Closed connections.
    pub connections_closed: IntCounter,
    /// Logins by protocol.
    pub logins: Logins,
    /// Failed requests for the keys of token issuers.
    pub issuer_refresh_failures: IntCounter,
    /// When each token issuer's keys were last fetched, in Unix seconds.
    issuer_keys: IntGaugeVec,
    /// Open channels.
    pub channels: IntGauge,
    /// Consumers of all connections.
    pub consumers: IntGauge,
    /// Open channels that have published.
    pub publishers: IntGauge,
    /// 1 during a memory alarm.
    pub memory_alarm: IntGauge,
    /// Estimated memory of exchanges, queues and bindings.
    pub topology_memory: IntGauge,
    /// Memory of socket buffers that counts towards the memory limit.
    pub socket_memory: IntGauge,
    /// How much queued messages can still grow in memory, in bytes. It counts towards the memory
    /// alarm.
    pub backlog_reserve: IntGauge,
    /// Disk space used by paged-out transient messages and unread output.
    pub paged_bytes: IntGauge,
    /// 1 during a disk alarm.
    pub disk_alarm: IntGauge,
    /// Reloads of the TLS files.
    pub tls: TlsMetrics,
    /// Reloads of the configuration file.
    pub config: ConfigMetrics,
    /// Connections that were dropped before their login.
    pub accepting: AcceptMetrics,
    /// Exported and dropped trace spans.
    pub traces: TraceMetrics,
    /// Clients that this node forwards to the leader.
    pub forwarded_connections: IntGauge,
    /// The backup, and the progress of a standby.
    pub backup: BackupMetrics,
    /// Health issues that need an administrator.
    pub problems: Problems,
}

/// The protocol of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginProtocol {
    /// An AMQP connection, which logs in once.
    Amqp,
    /// The management API, where each request logs in.
    Http,
}

/// Logins by protocol.
#[derive(Debug, Clone)]
pub struct Logins {
    amqp: Attempts,
    http: Attempts,
}

/// Successful and failed logins.
#[derive(Debug, Clone)]
pub struct Attempts {
    /// Accepted logins.
    pub succeeded: IntCounter,
    /// Refused logins.
    pub failed: IntCounter,
}

impl Logins {
    /// Returns the counters of a protocol.
    pub fn of(&self, protocol: LoginProtocol) -> &Attempts {
        match protocol {
            LoginProtocol::Amqp => &self.amqp,
            LoginProtocol::Http => &self.http,
        }
    }

    /// Returns the number of accepted logins across all protocols.
    pub fn succeeded(&self) -> u64 {
        self.amqp.succeeded.get() + self.http.succeeded.get()
    }

    /// Returns the number of refused logins across all protocols.
    pub fn failed(&self) -> u64 {
        self.amqp.failed.get() + self.http.failed.get()
    }
}

impl Attempts {
    fn new() -> Result<Self, prometheus::Error> {
        Ok(Self {
            succeeded: IntCounter::new(UNREGISTERED, UNREGISTERED)?,
            failed: IntCounter::new(UNREGISTERED, UNREGISTERED)?,
        })
    }
}

/// Connections that were dropped before their login.
#[derive(Debug, Clone)]
pub struct AcceptMetrics {
    /// Connections refused by the per-source rate limit.
    pub refused_by_rate: IntCounter,
    /// Connections evicted by newer ones before login.
    pub shed: IntCounter,
    /// Connections evicted before login because memory was short.
    pub shed_for_memory: IntCounter,
    /// Connections of proxies without a valid header of the PROXY protocol.
    pub without_proxy_header: IntCounter,
    /// The setting `accept.per_second`.
    pub per_second: IntGauge,
}

/// Exported and dropped trace spans.
#[derive(Debug, Clone)]
pub struct TraceMetrics {
    /// Spans that the collector has accepted.
    pub(crate) exported: IntCounter,
    /// Spans that were dropped because the queue was full.
    pub(crate) dropped_full: IntCounter,
    /// Spans that were dropped because their connection had too many unfinished ones.
    pub(crate) dropped_under_way: IntCounter,
    /// Spans that the collector has not accepted.
    pub(crate) dropped_refused: IntCounter,
}

/// Reloads of the TLS files.
#[derive(Debug, Clone)]
pub struct TlsMetrics {
    /// Applied changes.
    pub reloads_taken: IntCounter,
    /// Rejected changes.
    pub reloads_refused: IntCounter,
    /// 1 while the files contain a rejected change.
    pub material_refused: IntGauge,
    /// Expiry time of the server certificate, in Unix seconds.
    pub certificate_not_after: IntGauge,
    /// Earliest expiry of a CA in `tls.ca`, in Unix seconds, or 0 if there is none.
    pub ca_not_after: IntGauge,
    /// Earliest expiry of a revocation list, in Unix seconds, or 0 if there is none.
    pub crl_next_update: IntGauge,
}

/// Reloads of the configuration file while the node runs.
#[derive(Debug, Clone)]
pub struct ConfigMetrics {
    /// Applied changes.
    pub reloads_taken: IntCounter,
    /// Rejected changes.
    pub reloads_refused: IntCounter,
    /// 1 while the file contains a rejected change.
    pub refused: IntGauge,
}

impl Metrics {
    /// Registers all metrics.
    ///
    /// # Errors
    /// Two metrics have the same name, which is a bug.
    pub fn new() -> Result<Self, prometheus::Error> {
        let registry = Registry::new();
        registry.register(Box::new(logging::dropped_lines()))?;
        Ok(Self {
            traffic: Arc::default(),
            forwarded: counter(
                &registry,
                "warren_messages_forwarded_total",
                "Dead letters and delayed messages accepted by their target queues",
            )?,
            dead_letters_arrived: IntCounter::new(UNREGISTERED, UNREGISTERED)?,
            forwarded_dropped: counter(
                &registry,
                "warren_messages_forwarded_dropped_total",
                "Dead letters and delayed messages dropped because no queue accepted them",
            )?,
            log: LogMetrics::new(&registry)?,
            confirm_seconds: histogram(
                &registry,
                "warren_confirm_duration_seconds",
                "Publisher confirm latency, sampled one message at a time per connection",
                &SYNC_SECONDS,
            )?,
            scrapes: Arc::new(Semaphore::new(SCRAPES)),
            connections_opened: IntCounter::new(UNREGISTERED, UNREGISTERED)?,
            connections_closed: IntCounter::new(UNREGISTERED, UNREGISTERED)?,
            logins: Logins {
                amqp: Attempts::new()?,
                http: Attempts::new()?,
            },
            channels: IntGauge::new(UNREGISTERED, UNREGISTERED)?,
            consumers: IntGauge::new(UNREGISTERED, UNREGISTERED)?,
            publishers: IntGauge::new(UNREGISTERED, UNREGISTERED)?,
            memory_alarm: IntGauge::new(UNREGISTERED, UNREGISTERED)?,
            topology_memory: gauge(
                &registry,
                "warren_topology_memory_bytes",
                "Estimated memory used by exchanges, queues and bindings, in bytes",
            )?,
            socket_memory: gauge(
                &registry,
                "warren_socket_memory_bytes",
                "Socket buffer memory counted towards the memory limit, in bytes; 0 without a cgroup v2 limit",
            )?,
            backlog_reserve: gauge(
                &registry,
                "warren_backlog_reserve_bytes",
                "Memory reserved for checkpointing, delivering, requeuing or rejecting queued messages, in bytes",
            )?,
            paged_bytes: gauge(
                &registry,
                "warren_paged_bytes",
                "Disk space used by paged-out transient messages and unread consumer output, in bytes",
            )?,
            disk_alarm: IntGauge::new(UNREGISTERED, UNREGISTERED)?,
            issuer_keys: issuer_keys(&registry)?,
            issuer_refresh_failures: counter(
                &registry,
                "warren_issuer_refresh_failures_total",
                "Failed attempts to fetch a token issuer's signing keys",
            )?,
            tls: TlsMetrics::new(&registry)?,
            config: ConfigMetrics::new(&registry)?,
            accepting: AcceptMetrics::new(&registry)?,
            traces: TraceMetrics::new(&registry)?,
            forwarded_connections: gauge(
                &registry,
                "warren_cluster_forwarded_connections",
                "Client connections this node is forwarding to the leader",
            )?,
            backup: BackupMetrics::new(&registry)?,
            problems: Problems::new(&registry)?,
            registry,
        })
    }

    /// Records a completed sync of the log.
    pub fn log_synced(&self, batch: &Batch<'_>) {
        self.log.synced(batch);
    }

    /// Records the commit latency of an entry.
    pub fn entry_committed(&self, latency: Duration) {
        self.log.committed(latency);
    }

    /// Records the confirm latency of a publish.
    pub fn confirmed(&self, latency: Duration) {
        self.confirm_seconds.observe(latency.as_secs_f64());
    }

    /// Counts a message that was corrupt on disk.
    pub fn message_corrupt(&self) {
        self.log.corrupt_messages.inc();
    }

    /// Counts corrupt parts of the message log that were skipped at startup.
    pub fn log_parts_lost(&self, count: u64) {
        self.log.lost_parts.inc_by(count);
    }

    /// Returns how many unreadable log parts and corrupt messages this process has dropped.
    pub fn disk_losses(&self) -> u64 {
        self.log.lost_parts.get() + self.log.corrupt_messages.get()
    }

    /// Counts a message that was not in the page cache.
    pub fn log_read_missed(&self) {
        self.log.read_misses.inc();
    }

    /// Counts bytes that a queue has requested from the disk before their delivery.
    pub fn log_read_ahead(&self, bytes: u64) {
        self.log.read_ahead_bytes.inc_by(bytes);
    }

    /// Counts the bytes of a compaction record that all shards have applied.
    pub fn log_compacted(&self, bytes: u64) {
        self.log.compacted_bytes.inc_by(bytes);
    }

    /// Records a completed checkpoint.
    pub fn checkpoint_made(&self) {
        self.log.checkpoint_made();
    }

    /// Returns the gauge for the time at which an issuer's keys were fetched. Its initial value is
    /// 0.
    pub fn issuer_keys(&self, issuer: &str) -> IntGauge {
        self.issuer_keys.with_label_values(&[issuer])
    }

    /// Removes the metrics of an issuer that is no longer configured.
    pub fn forget_issuer(&self, issuer: &str) {
        // Fails if the issuer had no metrics.
        let _ = self.issuer_keys.remove_label_values(&[issuer]);
    }

    /// Adds the counts of a session.
    pub fn count(&self, counts: &Counts) {
        if *counts != Counts::default() {
            self.traffic.count(counts);
        }
    }

    /// Adds queue declaration, creation and deletion counts.
    pub fn add(&self, traffic: &Traffic) {
        self.traffic.add(traffic);
    }

    /// Counts a closed connection. `traffic`: the totals of its socket.
    pub fn connection_ended(&self, traffic: &Traffic) {
        self.connections_closed.inc();
        self.traffic.add(traffic);
    }

    /// Returns the traffic since the process started.
    pub fn traffic(&self) -> Traffic {
        self.traffic.read()
    }

    /// Returns a non-cumulative histogram of published message body sizes. [`MESSAGE_SIZES`] gives each bucket's
    /// inclusive upper bound in bytes, and the last bucket counts all larger messages.
    pub fn message_sizes(&self) -> [u64; MESSAGE_SIZES.len() + 1] {
        self.traffic.sizes()
    }

    /// Adds the counts of dead letters and delayed messages.
    pub fn count_dead_letters(&self, counts: &RouterCounts) {
        self.forwarded.inc_by(counts.confirmed);
        self.dead_letters_arrived.inc_by(counts.at_least_once);
        self.forwarded_dropped.inc_by(counts.dropped);
    }

    /// Returns how many at-least-once dead letters their target queues have confirmed.
    pub fn dead_letters_arrived(&self) -> u64 {
        self.dead_letters_arrived.get()
    }

    /// Returns the registered metrics. `segments` and `bytes` are the number and size of the log files.
    pub fn gather(&self, segments: u64, bytes: u64) -> Vec<MetricFamily> {
        self.log.set_size(segments, bytes);
        self.registry.gather()
    }
}

impl AcceptMetrics {
    fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let dropped = IntCounterVec::new(
            Opts::new(
                "warren_connections_dropped_total",
                "Connections dropped before login, by reason",
            ),
            &["reason"],
        )?;
        registry.register(Box::new(dropped.clone()))?;
        Ok(Self {
            refused_by_rate: dropped.with_label_values(&["source_rate"]),
            shed: dropped.with_label_values(&["half_open"]),
            shed_for_memory: dropped.with_label_values(&["memory"]),
            without_proxy_header: dropped.with_label_values(&["proxy_header"]),
            per_second: gauge(
                registry,
                "warren_accept_connections_per_second",
                "Rate limit for new connections, per port and second",
            )?,
        })
    }
}

impl TraceMetrics {
    fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let dropped = IntCounterVec::new(
            Opts::new(
                "warren_trace_spans_dropped_total",
                "Trace spans dropped, by reason",
            ),
            &["reason"],
        )?;
        registry.register(Box::new(dropped.clone()))?;
        Ok(Self {
            exported: counter(
                registry,
                "warren_trace_spans_exported_total",
                "Trace spans accepted by the collector",
            )?,
            dropped_full: dropped.with_label_values(&["queue_full"]),
            dropped_under_way: dropped.with_label_values(&["under_way"]),
            dropped_refused: dropped.with_label_values(&["collector"]),
        })
    }
}

impl TlsMetrics {
    fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let [reloads_taken, reloads_refused] = reloads(
            registry,
            "warren_tls_reloads_total",
            "TLS file reloads, by result",
        )?;
        Ok(Self {
            reloads_taken,
            reloads_refused,
            material_refused: gauge(
                registry,
                "warren_tls_material_refused",
                "1 while the TLS files contain a rejected change",
            )?,
            certificate_not_after: gauge(
                registry,
                "warren_tls_certificate_not_after_seconds",
                "Earliest expiry in the active server certificate chain, as Unix time",
            )?,
            ca_not_after: gauge(
                registry,
                "warren_tls_ca_not_after_seconds",
                "Earliest expiry among the client certificate CAs, as Unix time",
            )?,
            crl_next_update: gauge(
                registry,
                "warren_tls_crl_next_update_seconds",
                "Earliest expiry among the certificate revocation lists, as Unix time",
            )?,
        })
    }
}

/// Registers a counter of applied and rejected changes.
fn reloads(
    registry: &Registry,
    name: &str,
    help: &str,
) -> Result<[IntCounter; 2], prometheus::Error> {
    let reloads = IntCounterVec::new(Opts::new(name, help), &["result"])?;
    registry.register(Box::new(reloads.clone()))?;
    Ok(["taken", "refused"].map(|result| reloads.with_label_values(&[result])))
}

impl ConfigMetrics {
    fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let [reloads_taken, reloads_refused] = reloads(
            registry,
            "warren_config_reloads_total",
            "Configuration file reloads, by result",
        )?;
        Ok(Self {
            reloads_taken,
            reloads_refused,
            refused: gauge(
                registry,
                "warren_config_refused",
                "1 while the configuration file contains a rejected change",
            )?,
        })
    }
}

fn issuer_keys(registry: &Registry) -> Result<IntGaugeVec, prometheus::Error> {
    let fetched = IntGaugeVec::new(
        Opts::new(
            "warren_issuer_keys_timestamp_seconds",
            "Unix time when the token issuer's keys were last fetched; 0 if not fetched since startup",
        ),
        &["issuer"],
    )?;
    registry.register(Box::new(fetched.clone()))?;
    Ok(fetched)
}

fn histogram(
    registry: &Registry,
    name: &str,
    help: &str,
    bounds: &[f64],
) -> Result<Histogram, prometheus::Error> {
    let histogram = Histogram::with_opts(HistogramOpts::new(name, help).buckets(bounds.to_vec()))?;
    registry.register(Box::new(histogram.clone()))?;
    Ok(histogram)
}

fn counter(registry: &Registry, name: &str, help: &str) -> Result<IntCounter, prometheus::Error> {
    let counter = IntCounter::with_opts(Opts::new(name, help))?;
    registry.register(Box::new(counter.clone()))?;
    Ok(counter)
}

fn gauge(registry: &Registry, name: &str, help: &str) -> Result<IntGauge, prometheus::Error> {
    let gauge = IntGauge::with_opts(Opts::new(name, help))?;
    registry.register(Box::new(gauge.clone()))?;
    Ok(gauge)
}
