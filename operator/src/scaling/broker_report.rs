//! Sends replica counts to the broker, for display in its management UI.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::timeout;
use tracing::debug;

use super::tasks::{ScalingSpec, SharedOutput};
use warren_client::{BrokerApi, BrokerError};
use warren_contract::scaling::{Report, ScaledConsumer};
use warren_crds::{Consumer, ConsumerStatus, Target};

/// Resend interval, because the broker loses the report on restart.
const PERIOD: Duration = Duration::from_secs(60);

/// The broker's limit for the entries of a report.
const ENTRIES_MAX: usize = 1_000;

/// Reports each change. Scaling does not depend on the reports, so their errors are only logged.
pub(super) async fn report_changes(spec: &ScalingSpec, output: &SharedOutput) -> Infallible {
    loop {
        if let Err(error) = report(spec, output).await {
            debug!(%error, "failed to report pod counts to the broker");
        }
        // A timeout just means it's time to resend.
        let _ = timeout(PERIOD, output.changed()).await;
    }
}

async fn report(spec: &ScalingSpec, output: &SharedOutput) -> Result<(), BrokerError> {
    let mut consumers = Vec::new();
    {
        let output = output.lock();
        for consumer in &spec.consumers {
            let Some(status) = output.statuses.get(&consumer.name) else {
                continue;
            };
            for queue in output.queues.get(&consumer.name).into_iter().flatten() {
                consumers.push(entry(consumer, queue, status));
            }
        }
    }
    consumers.truncate(ENTRIES_MAX);
    BrokerApi::new(&spec.endpoint)?
        .report_scaling(&Report { consumers })
        .await
}

fn entry(consumer: &Consumer, queue: &str, status: &ConsumerStatus) -> ScaledConsumer {
    ScaledConsumer {
        name: consumer.name.clone(),
        vhost: consumer.vhost.clone(),
        queue: queue.to_owned(),
        target: consumer.target.as_ref().map(Target::to_string),
        current_replicas: status.current_replicas.unsigned_abs(),
        wanted_replicas: status.desired_replicas.unsigned_abs(),
        reason: status.reason.clone(),
        message: status.message.clone(),
        messages_per_second_and_pod: status.completions_per_second_per_pod.clone(),
    }
}
