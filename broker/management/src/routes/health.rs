//! Health checks. They return 200 with `{"status": "ok"}`, or 503 with `failed` and a reason.
//!
//! The leader serves every request, but the client is asking about the node it connected to, which may be a follower.

use serde_json::json;
use warren_cluster::{MemberReport, MemberRole};
use warren_contract::node;
use warren_net::port::ListeningPort;
use warren_platform::wall_clock::unix_seconds;
use warren_telemetry::problems::ProblemKind;
use x509_parser::time::ASN1Time;

use super::nodes::contacted_follower;
use crate::request::ApiRequest;
use crate::response::{ApiError, ApiResponse, ApiResult};
use crate::route_types::Handler::Sync;
use crate::route_types::{Access, ResponseSize, Route, get};

pub(super) const ROUTES: &[Route] = &[
    check(
        "/api/health/checks/alarms",
        "Checks that no resource alarm is in effect.",
        alarms,
    ),
    check(
        "/api/health/checks/local-alarms",
        "Checks that no resource alarm is in effect on this node, or on the leader that serves its clients.",
        local_alarms,
    ),
    check("/api/health/checks/is-in-service", IN_SERVICE, in_service),
    check(
        "/api/health/checks/ready-to-serve-clients",
        IN_SERVICE,
        in_service,
    ),
    check(
        "/api/health/checks/below-node-connection-limit",
        "Always passes: the node has no such limit.",
        fine,
    ),
    check(
        "/api/health/checks/virtual-hosts",
        "Always passes: virtual hosts are always running.",
        fine,
    ),
    check(
        "/api/health/checks/node-is-quorum-critical",
        "Checks that the cluster keeps its quorum if this node stops.",
        quorum_critical,
    ),
    check(
        "/api/health/checks/reached-target-cluster-size",
        "Checks that all cluster nodes are running.",
        all_nodes_run,
    ),
    check(
        "/api/health/checks/metadata-store/initialized",
        "Always passes: a running node has loaded its metadata.",
        fine,
    ),
    check(
        "/api/health/checks/metadata-store/initialized/with-data",
        "Checks that a virtual host exists.",
        fine,
    ),
    check(
        "/api/health/checks/port-listener/{port}",
        "Checks that the node listens on a port.",
        port_listener,
    ),
    check(
        "/api/health/checks/protocol-listener/{protocols}",
        "Checks that the node listens for these protocols.",
        protocol_listener,
    ),
    check(
        "/api/health/checks/certificate-expiration/{within}/{unit}",
        "Checks that the TLS certificate, its intermediate CAs and all client CAs stay valid for the given number of \
         days, weeks, months or years.",
        certificate_expiration,
    ),
    check(
        "/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts",
        LEADERS,
        fine,
    ),
    check(
        "/api/health/checks/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
        LEADERS,
        fine,
    ),
    check(
        "/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}",
        LEADERS,
        fine,
    ),
    check(
        "/api/health/checks/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
        LEADERS,
        fine,
    ),
    check(
        "/api/healthchecks/node",
        "Checks that the node is not shutting down. Older Helm charts use this path for their probes.",
        // Also used as a liveness probe, so a stricter check would restart a follower that is still catching up.
        not_stopping,
    ),
];

const IN_SERVICE: &str = "Checks that the node is not shutting down or demoted, that its disk is responsive and, on \
                          a follower, that it is replicating new messages.";

const LEADERS: &str = "Always passes: a running node leads all its queues.";

const fn check(
    path: &'static str,
    summary: &'static str,
    handle: fn(&ApiRequest) -> ApiResult,
) -> Route {
    get(
        path,
        Access::Management,
        ResponseSize::Fixed,
        summary,
        Sync(handle),
    )
}

/// A check that a running node always passes.
fn fine(_call: &ApiRequest) -> ApiResult {
    Ok(ApiResponse::Json(json!({"status": "ok"})))
}

fn quorum_critical(request: &ApiRequest) -> ApiResult {
    let mut voters = request.handles.cluster.other_members();
    voters.retain(|member| member.role == MemberRole::Follower);
    if voters.is_empty() {
        return Ok(ApiResponse::Json(
            json!({"status": "ok", "reason": "single node cluster"}),
        ));
    }
    let followers = voters
        .iter()
        .filter(|member| member.stores_messages() && Some(member.node) != request.via)
        .count();
    // If the node in question is a follower, count the leader as still running.
    let running = followers + usize::from(request.via.is_some());
    let cluster_size = voters.len() + 1;
    let majority = cluster_size / 2 + 1;
    if running >= majority {
        return fine(request);
    }
    let reason = format!(
        "stopping this node would lose quorum: the cluster needs {majority} other nodes storing new messages and has \
         {running}"
    );
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": reason}),
    ))
}

fn all_nodes_run(request: &ApiRequest) -> ApiResult {
    let mut stopped = request.handles.cluster.other_members();
    stopped.retain(|member| !member.answers);
    if stopped.is_empty() {
        return fine(request);
    }
    let names: Vec<_> = stopped.iter().map(MemberReport::name).collect();
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": "some nodes are unresponsive", "nodes": names}),
    ))
}

fn alarms(request: &ApiRequest) -> ApiResult {
    let set = request.handles.alarms.current();
    if set.reason().is_none() {
        return fine(request);
    }
    let mut alarms = Vec::new();
    if set.memory().is_some() {
        alarms.push(json!({"node": node::name(), "resource": "memory"}));
    }
    if set.disk().is_some() {
        let follower = request.handles.alarms.full_follower();
        let node = follower.unwrap_or_else(|| node::name().to_owned());
        alarms.push(json!({"node": node, "resource": "disk"}));
    }
    let reason = "There are alarms in effect in the cluster";
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": reason, "alarms": alarms}),
    ))
}

/// Also checks the contacted follower, whose full disk raises no cluster-wide alarm while the other nodes form a
/// majority.
fn local_alarms(request: &ApiRequest) -> ApiResult {
    if let Some((member, resources)) = contacted_follower(request)?
        && resources.has_disk_alarm()
    {
        let reason = "There are alarms in effect on the node";
        let alarm = json!({"node": member.name(), "resource": "disk"});
        return Ok(ApiResponse::Unhealthy(
            json!({"status": "failed", "reason": reason, "alarms": [alarm]}),
        ));
    }
    alarms(request)
}

fn in_service(request: &ApiRequest) -> ApiResult {
    if request.handles.parameters.has_started_demoted() {
        let reason = "the broker is demoted and refuses clients; if no standby has taken over, run `warren backup \
                      demote --end` to resume service";
        return Ok(ApiResponse::Unhealthy(
            json!({"status": "failed", "reason": reason}),
        ));
    }
    let problems = &request.handles.metrics.problems;
    if let Some(reason) = problems.message(&[ProblemKind::DiskStalled]) {
        return Ok(ApiResponse::Unhealthy(
            json!({"status": "failed", "reason": reason}),
        ));
    }
    let Some(follower) = request.via else {
        return not_stopping(request);
    };
    let members = request.handles.cluster.other_members();
    let reason = match members.iter().find(|member| member.node == follower) {
        Some(member) if member.stores_messages() => return not_stopping(request),
        Some(member) => match member.problems.iter().find(|it| it.lacks_messages) {
            Some(problem) => &problem.message,
            None => {
                "this follower is not replicating new messages yet; see its /readyz endpoint for the reason"
            }
        },
        None => "this node is not a member of the cluster",
    };
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": reason}),
    ))
}

fn not_stopping(request: &ApiRequest) -> ApiResult {
    if request.handles.stopping.is_set() {
        return Ok(ApiResponse::Unhealthy(
            json!({"status": "failed", "reason": "the node is stopping"}),
        ));
    }
    fine(request)
}

/// Returns the listeners of the node the client connected to.
fn listening(request: &ApiRequest) -> Result<Vec<ListeningPort>, ApiError> {
    Ok(match contacted_follower(request)? {
        Some((_, resources)) => resources.listening,
        None => request.handles.listening.clone(),
    })
}

fn port_listener(request: &ApiRequest) -> ApiResult {
    let port: u16 = request
        .parameter("port")
        .parse()
        .map_err(|_| ApiError::bad_request("Invalid port"))?;
    let mut ports: Vec<_> = listening(request)?
        .iter()
        .map(|listener| listener.address.port())
        .collect();
    if ports.contains(&port) {
        return Ok(ApiResponse::Json(json!({"status": "ok", "port": port})));
    }
    ports.sort_unstable();
    ports.dedup();
    let reason = "No active listener";
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": reason, "missing": port, "ports": ports}),
    ))
}

fn certificate_expiration(request: &ApiRequest) -> ApiResult {
    let days = match request.parameter("unit") {
        "days" => 1,
        "weeks" => 7,
        "months" => 30,
        "years" => 365,
        _ => {
            let reason = "Time unit not recognised. Supported units: days, weeks, months, years.";
            return Err(ApiError::bad_request(reason));
        }
    };
    let within: i64 = request
        .parameter("within")
        .parse()
        .map_err(|_| ApiError::bad_request("Invalid expiration value."))?;
    let until = unix_seconds().saturating_add(within.saturating_mul(days * 86_400));
    let metrics = &request.handles.metrics.tls;
    let certificate = expiry_dates(metrics.certificate_not_after.get(), until);
    let authorities = expiry_dates(metrics.ca_not_after.get(), until);
    let ends = !certificate.is_empty() || !authorities.is_empty();
    let listeners = request
        .handles
        .listening
        .iter()
        .filter(|listener| listener.has_tls() && ends);
    let expired: Vec<_> = listeners
        .map(|listener| {
            json!({
                "node": node::name(),
                "protocol": listener.protocol,
                "interface": listener.address.ip().to_string(),
                "port": listener.address.port(),
                "certfile_expires_on": certificate,
                "cacertfile_expires_on": authorities,
            })
        })
        .collect();
    if expired.is_empty() {
        return fine(request);
    }
    let reason = "Certificates expiring";
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": reason, "expired": expired}),
    ))
}

/// Returns the expiry date if it is no later than `until`. `not_after` is 0 if the file is not configured.
fn expiry_dates(not_after: i64, until: i64) -> Vec<String> {
    if not_after == 0 || not_after > until {
        return Vec::new();
    }
    vec![date(not_after)]
}

/// Formats a Unix timestamp as an RFC 2822 date.
fn date(seconds: i64) -> String {
    ASN1Time::from_timestamp(seconds)
        .ok()
        .and_then(|time| time.to_rfc2822().ok())
        .unwrap_or_default()
}

fn protocol_listener(request: &ApiRequest) -> ApiResult {
    let listening = listening(request)?;
    let mut present: Vec<_> = listening
        .iter()
        .map(|listener| listener.protocol.as_str())
        .collect();
    present.sort_unstable();
    present.dedup();
    let asked = request
        .parameter("protocols")
        .split(',')
        .map(|name| match name {
            "amqp091" | "amqp0-9-1" => "amqp",
            "amqps" | "amqp091/ssl" => "amqp/ssl",
            "prometheus" => "http/prometheus",
            name => name,
        });
    let missing: Vec<_> = asked
        .filter(|protocol| !present.contains(protocol))
        .collect();
    if missing.is_empty() {
        return Ok(ApiResponse::Json(
            json!({"status": "ok", "protocols": present}),
        ));
    }
    let reason = "No active listener";
    Ok(ApiResponse::Unhealthy(
        json!({"status": "failed", "reason": reason, "missing": missing, "protocols": present}),
    ))
}
