//! Stores the Kubernetes operator's autoscaling report.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use warren_contract::scaling::ScaledConsumer;

/// The operator's latest report.
#[derive(Debug, Default)]
pub(crate) struct ScalingReport(Mutex<Option<(Instant, Arc<[ScaledConsumer]>)>>);

impl ScalingReport {
    pub(crate) fn set(&self, consumers: Vec<ScaledConsumer>) {
        *self.0.lock() = Some((Instant::now(), consumers.into()));
    }

    /// Returns the consumers, unless the report is older than `age_max`.
    pub(crate) fn consumers(&self, age_max: Duration) -> Arc<[ScaledConsumer]> {
        match &*self.0.lock() {
            Some((at, consumers)) if at.elapsed() < age_max => Arc::clone(consumers),
            _ => Arc::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_report_is_not_shown() {
        let report = ScalingReport::default();
        report.set(vec![ScaledConsumer {
            name: "mail".into(),
            vhost: "/".into(),
            queue: "orders".into(),
            target: None,
            current_replicas: 1,
            wanted_replicas: 2,
            reason: "Load".into(),
            message: None,
            messages_per_second_and_pod: None,
        }]);
        assert_eq!(report.consumers(Duration::MAX).len(), 1);
        assert_eq!(report.consumers(Duration::ZERO).len(), 0);
    }
}
