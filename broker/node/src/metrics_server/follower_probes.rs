//! The metrics port of a follower: Kubernetes' probes and the metrics of the process.
//!
//! | path | status 200 | otherwise |
//! |---|---|---|
//! | `/startupz`, `/livez` | the runtime responds | no response |
//! | `/readyz` | the leader responds within [`READY_TIMEOUT`], and this node has a vote and the leader's records | 503 with the reason |
//!
//! `/leaderless` describes a cluster without a leader for the operator, because the management API needs a leader.

use std::sync::{Arc, OnceLock};

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::timeout;
use warren_cluster::{ClusterReport, CopiedBytes, FollowerState, LocalNode};
use warren_contract::survey::{Diagnosis, Survey};
use warren_engine::statistics::node::NodeProbe;
use warren_net::http::server;
use warren_replication::{Member, SharedMember};
use warren_telemetry::metrics::Metrics;
use warren_telemetry::problems::ProblemKind;

use super::{TEXT, page_response};
use crate::limits::READY_TIMEOUT;
use crate::metrics_server::pages;
use crate::metrics_server::streamed_page::CachedPage;

/// Maximum replication lag of a ready follower, in records. A busy leader appends this many in
/// about a second.
const READY_LAG: u64 = 10_000;

/// The unit in which the readiness probe reports copy progress.
const MEGABYTE: u64 = 1_000_000;

/// Hint appended to the readiness probe's response while a follower is catching up.
const NEXT_STEP: &str = "The node will be ready once it has caught up and become a voter";

/// The state behind the metrics port of a follower.
pub(crate) struct FollowerPages {
    pub(crate) metrics: Metrics,
    /// `None`: this node is not a member of the cluster yet.
    pub(crate) node: watch::Receiver<Option<Arc<LocalNode>>>,
    /// Reasons why no node has added this one to the cluster yet.
    pub(crate) refusals: Arc<Mutex<String>>,
    /// The last survey of the nodes, while none of them has a leader.
    pub(crate) survey: Arc<Mutex<Option<Survey>>>,
    /// Set when the log is open.
    pub(crate) probe: Arc<OnceLock<NodeProbe>>,
    pub(crate) goal: Mutex<Goal>,
}

/// The leader's last record when a probe first saw that leader. A follower isn't ready until it has
/// reached this record, however small its lag, because a single record can hold megabytes.
#[derive(Debug, Default)]
pub(crate) struct Goal {
    term: u64,
    last: u64,
}

/// Returns the router of a follower's metrics port.
pub(crate) fn router(pages: Arc<FollowerPages>) -> Router {
    let router = Router::new()
        .route("/startupz", get(async || "ok\n"))
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(readyz))
        .route("/leaderless", get(leaderless))
        .route("/metrics", get(metrics))
        .route("/metrics/per-object", get(metrics))
        // Prometheus would report a missing page as a failure of the node.
        .route("/metrics/detailed", get(async || TEXT))
        .layer(Extension(CachedPage::default()))
        .with_state(pages);
    server::limit_bodies(router, 0)
}

async fn readyz(State(pages): State<Arc<FollowerPages>>) -> (StatusCode, String) {
    match pages.objection().await {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

/// Responds with 404 unless this node has found that no node has a leader. The answer has these fields:
/// - `problem`: the kind of the problem. `null`: an election may just take its time.
/// - `message`: the answers of the nodes, or the message of the problem `no_leader`.
/// - `survivor`: the address of the node with the newest log, or `null`.
async fn leaderless(State(pages): State<Arc<FollowerPages>>) -> Response {
    let Some(survey) = pages.survey.lock().clone() else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let no_leader = pages.metrics.problems.message(&[ProblemKind::NoLeader]);
    let (problem, message) = match (survey.diagnosis(), no_leader) {
        (Diagnosis::QuorumLost, _) => (Some(ProblemKind::QuorumLost), survey.to_string()),
        (Diagnosis::NoCluster, _) => (Some(ProblemKind::NoCluster), survey.to_string()),
        (_, Some(message)) => (Some(ProblemKind::NoLeader), message),
        (_, None) => match pages.waits_for() {
            Some(wait) => (None, format!("{survey}. {wait}")),
            None => (None, survey.to_string()),
        },
    };
    let body = json!({
        "problem": problem.map(ProblemKind::name),
        "message": message,
        "survivor": survey.best_survivor().map(|node| &node.address),
    });
    ([(CONTENT_TYPE, "application/json")], body.to_string()).into_response()
}

/// Responds with the metrics of the process. Queue metrics exist on the leader only.
async fn metrics(
    State(pages): State<Arc<FollowerPages>>,
    Extension(cached): Extension<CachedPage>,
) -> Response {
    let page = async {
        let report = match pages.probe.get() {
            Some(probe) => probe.read().await,
            None => Default::default(),
        };
        pages::follower(&pages.metrics, report, &pages.cluster().await)
    };
    page_response(cached.page(page).await)
}

impl FollowerPages {
    /// Returns why this node isn't ready, or `None` if it is.
    async fn objection(&self) -> Option<String> {
        let problems = &self.metrics.problems;
        if let Some(reason) = problems.message(&[ProblemKind::NodeStopped]) {
            return Some(reason);
        }
        if let Some(message) = problems.message(&ProblemKind::WITHOUT_MAJORITY) {
            return Some(message);
        }
        let Some(node) = self.node.borrow().clone() else {
            let refusals = self.refusals.lock().clone();
            return Some(format!(
                "joining: no leader has added this node to the cluster yet. {NEXT_STEP}. {refusals}"
            ));
        };
        if let Some(CopiedBytes { copied, total }) = node.copy.get() {
            if let Some(reason) = problems.message(&[ProblemKind::CopyFailed]) {
                return Some(reason);
            }
            let total = total.map_or_else(String::new, |total| format!(" of {}", total / MEGABYTE));
            let copied = copied / MEGABYTE;
            return Some(format!(
                "this node is copying the leader's message log: {copied}{total} MB. {NEXT_STEP}"
            ));
        }
        match timeout(READY_TIMEOUT, node.follower_state()).await {
            Ok(Some(state)) => problems
                .message(&[
                    ProblemKind::FilesMissing,
                    ProblemKind::DiskStalled,
                    ProblemKind::VolumeFull,
                    ProblemKind::CopyFailed,
                    ProblemKind::FollowerLags,
                ])
                .or_else(|| self.missing(state)),
            Ok(None) => {
                let reason = "this node is taking over as the leader".to_owned();
                Some(
                    problems
                        .message(&[ProblemKind::CommitsStalled])
                        .unwrap_or(reason),
                )
            }
            Err(_) => {
                let reason = "the cluster leader is not reachable".to_owned();
                Some(problems.message(&[ProblemKind::NoLeader]).unwrap_or(reason))
            }
        }
    }

    /// Describes what is delaying the election even though a majority may be reachable.
    fn waits_for(&self) -> Option<String> {
        let node = self.node.borrow().clone()?;
        Some(node.consensus.read(Member::waits_for)?.to_string())
    }

    /// Returns what this node still needs before it can stand in for another: records or a vote.
    fn missing(&self, state: FollowerState) -> Option<String> {
        let FollowerState {
            term,
            leader_last,
            last_shared,
            votes,
            is_proven,
        } = state;
        let mut goal = self.goal.lock();
        if goal.term != term {
            *goal = Goal {
                term,
                last: leader_last,
            };
        }
        let lag = leader_last.saturating_sub(last_shared);
        if last_shared < goal.last || lag > READY_LAG {
            return Some(format!(
                "this node is still missing {lag} of the leader's {leader_last} records. {NEXT_STEP}"
            ));
        }
        if !is_proven {
            return Some(format!(
                "this node has restarted, and is waiting to take part in committing a new record. {NEXT_STEP}"
            ));
        }
        if votes {
            return None;
        }
        Some(format!(
            "this node has all messages, and is waiting to become a voter. A single-node cluster adds two voters at once. \
             {NEXT_STEP}"
        ))
    }

    async fn cluster(&self) -> ClusterReport {
        let Some(node) = self.node.borrow().clone() else {
            return ClusterReport::default();
        };
        let report = timeout(READY_TIMEOUT, node.report()).await;
        report.unwrap_or_else(|_| ClusterReport::of(&node.consensus))
    }
}
