//! Backup metrics. The archiver's metrics are 0 on followers and when backups aren't configured.

use prometheus::{IntCounter, IntGauge, Registry};

use super::{counter, gauge};

/// Metrics of the backup and of a standby.
#[derive(Debug, Clone)]
pub struct BackupMetrics {
    /// Age of the oldest committed record that the backup lacks.
    pub lag_seconds: IntGauge,
    /// Earliest recovery point, in Unix seconds.
    pub earliest: IntGauge,
    /// Latest recovery point, in Unix seconds.
    pub latest: IntGauge,
    /// Time of the last successful verification, in Unix seconds.
    pub verified: IntGauge,
    /// Latest recovery point that a standby has downloaded, in Unix seconds.
    pub restored: IntGauge,
    /// Size of all objects of the backup.
    pub bytes: IntGauge,
    /// Failed attempts to write the backup.
    pub failures: IntCounter,
    /// Periods that cannot be restored.
    pub gaps: IntCounter,
    uploaded_objects: IntCounter,
    uploaded_bytes: IntCounter,
}

impl BackupMetrics {
    pub(super) fn new(registry: &Registry) -> Result<Self, prometheus::Error> {
        let gauge = |name, help| gauge(registry, &format!("warren_backup_{name}"), help);
        let counter = |name, help| counter(registry, &format!("warren_backup_{name}"), help);
        Ok(Self {
            lag_seconds: gauge(
                "lag_seconds",
                "Age of the oldest committed record not yet backed up",
            )?,
            earliest: gauge(
                "earliest_timestamp_seconds",
                "Earliest recovery point, as Unix time",
            )?,
            latest: gauge(
                "latest_timestamp_seconds",
                "Latest recovery point, as Unix time",
            )?,
            verified: gauge(
                "verified_timestamp_seconds",
                "Unix time of the last successful backup verification",
            )?,
            restored: gauge(
                "standby_timestamp_seconds",
                "Latest recovery point this standby has downloaded, as Unix time",
            )?,
            bytes: gauge("size_bytes", "Total backup size in bytes")?,
            failures: counter("failures_total", "Failed attempts to write the backup")?,
            gaps: counter(
                "gaps_total",
                "Periods that cannot be restored because records were deleted from the message log before upload",
            )?,
            uploaded_objects: counter("uploaded_objects_total", "Objects written to the backup")?,
            uploaded_bytes: counter(
                "uploaded_bytes_total",
                "Bytes written to the backup, after compression",
            )?,
        })
    }

    /// Counts an object of this length.
    pub fn uploaded(&self, bytes: u64) {
        self.uploaded_objects.inc();
        self.uploaded_bytes.inc_by(bytes);
        self.bytes.add(bytes as i64);
    }
}
