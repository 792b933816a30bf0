//! Asks brokers why they have no leader, when a reconcile can't read the member list.
//!
//! This uses the metrics port, because the management API needs a leader.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;

use super::restart::{is_running, ordinal};
use warren_client::BrokerApi;
use warren_crds::names::MessageQueueKey;

const PATH: &str = "/leaderless";

/// Time limit for the answer of a broker. A pod on a lost node never answers.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Limit for the texts of a report, in bytes.
const TEXT_LENGTH_MAX: usize = 2 << 10;

/// The report of a broker that has found no leader among all brokers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Leaderless {
    /// `None` if an election may simply still be in progress.
    pub(crate) problem: Option<LeaderProblem>,
    /// The state of each broker, or the reason why there is no election.
    pub(crate) message: String,
    /// Address of the broker with the most recent complete message log, if any.
    pub(crate) survivor: Option<String>,
}

/// Why there is no leader, ordered from least to most specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LeaderProblem {
    /// There has been no leader for too long.
    NoLeader,
    /// Most brokers have lost their data.
    QuorumLost,
    /// All brokers are empty.
    NoCluster,
}

/// Queries all running brokers and returns the most specific report, or `None` if none reports a missing leader.
pub(crate) async fn read(queue: &MessageQueueKey, pods: &[Pod]) -> Option<Leaderless> {
    let running = pods.iter().filter(|pod| is_running(pod));
    let reports = join_all(running.map(|pod| read_pod(queue, ordinal(pod)))).await;
    reports
        .into_iter()
        .flatten()
        .max_by_key(|report| report.problem)
}

async fn read_pod(queue: &MessageQueueKey, ordinal: i32) -> Option<Leaderless> {
    let api = BrokerApi::of_metrics_port(&queue.node_host(ordinal)).ok()?;
    let answer = api.call_within(TIMEOUT, Method::GET, PATH, None).await;
    // A broker with a leader answers 404 without a body, which is no report.
    let mut report: Leaderless = serde_json::from_value(answer.ok()?.body).ok()?;
    for text in [&mut report.message]
        .into_iter()
        .chain(&mut report.survivor)
    {
        text.truncate(text.floor_char_boundary(TEXT_LENGTH_MAX));
    }
    Some(report)
}
