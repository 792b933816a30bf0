//! The reports of brokers without a leader. They come from the metrics port, because the management API needs a leader.

use std::time::Duration;

use futures::future::join_all;
use http::Method;
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;

use super::restart::{is_running, ordinal};
use warren_client::BrokerApi;
use warren_crds::names::QueueRef;

const PATH: &str = "/leaderless";

/// Time limit for the answer of a broker. A pod on a lost node never answers.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Limit for the texts of a report, in bytes.
const TEXT_LENGTH_MAX: usize = 2 << 10;

/// The report of a broker that has found no leader among all brokers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct Leaderless {
    /// The problem. `None`: an election may just take its time.
    pub(crate) problem: Option<LeaderProblem>,
    /// The state of each broker, or the reason why there is no election.
    pub(crate) message: String,
    /// Address of the broker with the newest log, if one has a whole log.
    pub(crate) survivor: Option<String>,
}

/// The kinds of problems of a broker without a leader, from the least to the most specific.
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

/// Asks all running brokers, and returns the most specific report. `None`: no broker reports that the leader is missing.
pub(crate) async fn read(queue: &QueueRef, pods: &[Pod]) -> Option<Leaderless> {
    let running = pods.iter().filter(|pod| is_running(pod));
    let reports = join_all(running.map(|pod| read_pod(queue, ordinal(pod)))).await;
    reports
        .into_iter()
        .flatten()
        .max_by_key(|report| report.problem)
}

async fn read_pod(queue: &QueueRef, ordinal: i32) -> Option<Leaderless> {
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
