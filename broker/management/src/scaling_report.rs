//! Stores the Kubernetes operator's autoscaling report.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use warren_platform::sync::Mutex;

/// The operator's latest report.
#[derive(Debug, Default)]
pub(crate) struct ScalingReport(Mutex<Option<(Instant, Arc<[ScaledConsumer]>)>>);

/// One autoscaled consumer. Mirrors `status.consumers` of a MessageQueue.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ScaledConsumer {
    name: String,
    pub(crate) vhost: String,
    queue: String,
    /// Kind and name of the scaled object.
    target: Option<String>,
    current_replicas: u32,
    wanted_replicas: u32,
    pub(crate) reason: String,
    /// What is wrong and how to fix it, if anything.
    pub(crate) message: Option<String>,
    messages_per_second_and_pod: Option<String>,
}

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
