//! Message log metrics: syncs, entries, checkpoints and size.

use std::time::Duration;

use prometheus::{Counter, Histogram, IntCounter, IntGauge, Registry};
use warren_platform::wall_clock::unix_seconds;
use warren_storage::Batch;

use super::{SYNC_SECONDS, counter, gauge, histogram};

/// Histogram bounds for the number of records in one sync.
const BATCH_RECORDS: [f64; 8] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0];
/// Histogram bounds for the number of bytes in one sync.
const BATCH_BYTES: [f64; 8] = [
    512.0,
    4_096.0,
    32_768.0,
    131_072.0,
    524_288.0,
    2_097_152.0,
    8_388_608.0,
    33_554_432.0,
];

#[derive(Debug, Clone)]
pub(super) struct LogMetrics {
    busy_seconds: Counter,
    sync_seconds: Histogram,
    batch_records: Histogram,
    batch_bytes: Histogram,
    bytes: IntCounter,
    records: IntCounter,
    commit_seconds: Histogram,
    checkpoints: IntCounter,
    checkpoint_seconds: IntGauge,
    pub(super) compacted_bytes: IntCounter,
    pub(super) read_misses: IntCounter,
    pub(super) read_ahead_bytes: IntCounter,
    size_bytes: IntGauge,
    segments: IntGauge,
    pub(super) corrupt_messages: IntCounter,
    pub(super) lost_parts: IntCounter,
}

impl LogMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let busy_seconds = Counter::new(
            "warren_log_busy_seconds_total",
            "Time the leader spent writing and syncing the message log, in seconds",
        )?;
        registry.register(Box::new(busy_seconds.clone()))?;
        Ok(Self {
            busy_seconds,
            sync_seconds: histogram(
                registry,
                "warren_log_sync_duration_seconds",
                "Message log fdatasync latency",
                &SYNC_SECONDS,
            )?,
            batch_records: histogram(
                registry,
                "warren_log_sync_records",
                "Records made durable by an fdatasync",
                &BATCH_RECORDS,
            )?,
            batch_bytes: histogram(
                registry,
                "warren_log_sync_bytes",
                "Bytes made durable by an fdatasync",
                &BATCH_BYTES,
            )?,
            bytes: counter(
                registry,
                "warren_log_written_bytes_total",
                "Bytes written to the message log",
            )?,
            records: counter(
                registry,
                "warren_log_records_total",
                "Records written to the message log",
            )?,
            commit_seconds: histogram(
                registry,
                "warren_entry_commit_duration_seconds",
                "Time from proposing a log entry to committing it",
                &SYNC_SECONDS,
            )?,
            checkpoints: counter(registry, "warren_checkpoints_total", "Checkpoints written")?,
            checkpoint_seconds: gauge(
                registry,
                "warren_checkpoint_timestamp_seconds",
                "Unix time of the last checkpoint; 0 if none since startup",
            )?,
            compacted_bytes: counter(
                registry,
                "warren_log_compacted_bytes_total",
                "Bytes rewritten by compaction to free segments or defragment queue backlogs",
            )?,
            read_misses: counter(
                registry,
                "warren_log_read_misses_total",
                "Message reads that missed the page cache and waited for the disk",
            )?,
            read_ahead_bytes: counter(
                registry,
                "warren_log_read_ahead_bytes_total",
                "Bytes of the message log requested from disk ahead of delivery",
            )?,
            size_bytes: gauge(
                registry,
                "warren_log_size_bytes",
                "Size of the message log in bytes",
            )?,
            segments: gauge(
                registry,
                "warren_log_segments",
                "Number of message log segments",
            )?,
            corrupt_messages: counter(
                registry,
                "warren_log_corrupt_messages_total",
                "Messages removed from queues because they were corrupt on disk",
            )?,
            lost_parts: counter(
                registry,
                "warren_log_lost_parts_total",
                "Corrupt sections of the message log that were skipped at startup",
            )?,
        })
    }

    /// Records a completed sync.
    pub(super) fn synced(&self, batch: &Batch<'_>) {
        let records = batch.records.len();
        self.records.inc_by(records as u64);
        self.bytes.inc_by(batch.bytes);
        self.batch_records.observe(records as f64);
        self.batch_bytes.observe(batch.bytes as f64);
        self.sync_seconds.observe(batch.sync_duration.as_secs_f64());
        self.busy_seconds.inc_by(batch.busy_duration.as_secs_f64());
    }

    /// Records the commit latency of an entry.
    pub(super) fn committed(&self, latency: Duration) {
        self.commit_seconds.observe(latency.as_secs_f64());
    }

    /// Records a completed checkpoint.
    pub(super) fn checkpoint_made(&self) {
        self.checkpoints.inc();
        self.checkpoint_seconds.set(unix_seconds());
    }

    /// Sets the number and size of the log files.
    pub(super) fn set_size(&self, segments: u64, bytes: u64) {
        self.segments.set(segments.cast_signed());
        self.size_bytes.set(bytes.cast_signed());
    }
}
