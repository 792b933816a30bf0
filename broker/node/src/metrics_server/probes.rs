//! Kubernetes' startup, readiness and liveness probes.
//!
//! | path | status 200 | otherwise |
//! |---|---|---|
//! | `/startupz` | the message log has been replayed and the definitions are declared | no response |
//! | `/readyz` | the ports are open, the node is not stopping, a majority answers it, its disk has not stalled, and all shards respond within [`READY_TIMEOUT`] | 503 with the reason |
//! | `/livez` | the runtime responds, and memory was measured within [`HEARTBEAT_TIMEOUT`] | 503 or no response |
//!
//! An alarm does not make a node unready, because consumers must be able to connect to clear it. A
//! stalled disk does not fail the liveness probe, because a restarted node would wait for the same
//! disk. A panic in a vital task or a failed disk ends the process at once, so no probe checks
//! them.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use tokio::time::timeout;
use warren_telemetry::problems::ProblemKind;

use super::MonitoringHandles;
use crate::limits::{HEARTBEAT_TIMEOUT, READY_TIMEOUT};

type Answer = (StatusCode, &'static str);

const OK: Answer = (StatusCode::OK, "ok\n");

const fn unhealthy(reason: &'static str) -> Answer {
    (StatusCode::SERVICE_UNAVAILABLE, reason)
}

pub(super) async fn startupz() -> Answer {
    OK
}

pub(super) async fn readyz(State(handles): State<Arc<MonitoringHandles>>) -> Answer {
    if handles.stopping.is_set() {
        return unhealthy("stopping\n");
    }
    if !handles.cluster.consensus.lease().is_valid() {
        return unhealthy(
            "clients are paused, because a majority of the nodes is not responding to this leader\n",
        );
    }
    let problems = &handles.metrics.problems;
    if problems.message(&[ProblemKind::DiskStalled]).is_some() {
        return unhealthy("the disk is not responding\n");
    }
    match timeout(READY_TIMEOUT, handles.statistics.summary()).await {
        Ok(_) => OK,
        Err(_) => unhealthy("the queues are not responding: the disk may have stalled\n"),
    }
}

pub(super) async fn livez(State(handles): State<Arc<MonitoringHandles>>) -> Answer {
    if handles.alarms.since_measured() < HEARTBEAT_TIMEOUT {
        OK
    } else {
        unhealthy("the runtime is overloaded: memory was not measured in time\n")
    }
}
