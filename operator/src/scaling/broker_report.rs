//! Reports the numbers of pods to the broker, whose management UI shows them.

use std::convert::Infallible;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::timeout;
use tracing::debug;

use super::tasks::{ScalingSpec, SharedOutput};
use crate::api::{Consumer, ConsumerStatus, Target};
use crate::broker_api::{BrokerApi, BrokerError};

/// Time after which a report is repeated. The broker forgets it when it restarts.
const PERIOD: Duration = Duration::from_secs(60);

/// Reports each change. Scaling does not depend on the reports, so their errors are only logged.
pub(super) async fn report_changes(spec: &ScalingSpec, output: &SharedOutput) -> Infallible {
    loop {
        if let Err(error) = report(spec, output).await {
            debug!(%error, "cannot report the numbers of pods to the broker");
        }
        // The end of the time is no error.
        let _ = timeout(PERIOD, output.changed()).await;
    }
}

async fn report(spec: &ScalingSpec, output: &SharedOutput) -> Result<(), BrokerError> {
    let consumers: Vec<Value> = {
        let output = output.lock();
        let status =
            |consumer: &Consumer| Some(entry(consumer, output.statuses.get(&consumer.name)?));
        spec.consumers.iter().filter_map(status).collect()
    };
    BrokerApi::new(&spec.endpoint)?
        .report_scaling(&consumers)
        .await
}

fn entry(consumer: &Consumer, status: &ConsumerStatus) -> Value {
    json!({
        "name": consumer.name,
        "vhost": consumer.vhost,
        "queue": consumer.queue,
        "target": consumer.target.as_ref().map(Target::to_string),
        "current_replicas": status.current_replicas,
        "wanted_replicas": status.wanted_replicas,
        "reason": status.reason,
        "message": status.message,
        "messages_per_second_and_pod": status.messages_per_second_and_pod,
    })
}
