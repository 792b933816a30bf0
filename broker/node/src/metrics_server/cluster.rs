//! Metrics of the cluster. Followers report them, too.

use warren_cluster::{ClusterReport, MemberReport};

use super::families::{Families, Family};

const PREFIX: &str = "warren_cluster_";

const IS_LEADER: Family = Family::gauge("is_leader", "1 on the leader, 0 on followers");
const TERM: Family = Family::gauge("term", "Current Raft term; increases with each election");
const LAST_RECORD: Family = Family::gauge(
    "last_record",
    "Index of the last record in this node's message log",
);
const LEADER_CONNECTED: Family = Family::gauge(
    "leader_connected",
    "1 if this node is the leader or is connected to it",
);
const LAG: Family = Family::gauge(
    "lag_records",
    "Replication lag of this node in records; absent while disconnected from the leader",
);
const STALLED: Family = Family::counter(
    "stalled_seconds_total",
    "Time this node's process spent stalled, counting stalls of 300 ms or more",
);
const PAUSED: Family = Family::counter(
    "paused_seconds_total",
    "Time this leader kept clients paused while waiting to hear from a majority",
);
const MEMBER_CONNECTED: Family = Family::gauge(
    "member_connected",
    "1 if the member is responding to the leader; reported by the leader only",
);
const MEMBER_LAG: Family = Family::gauge(
    "member_lag_records",
    "Replication lag of the member in records; reported by the leader only",
);

/// Writes the metrics of the cluster in Prometheus' text format.
pub(super) fn write(out: &mut Families, report: &ClusterReport) {
    let prefix = out.replace_prefix(PREFIX);
    out.one(&IS_LEADER, &[], f64::from(u8::from(report.leads)));
    out.one(&TERM, &[], report.term as f64);
    out.one(&LAST_RECORD, &[], report.last_record as f64);
    let is_connected = f64::from(u8::from(report.lag.is_some()));
    out.one(&LEADER_CONNECTED, &[], is_connected);
    if let Some(lag) = report.lag {
        out.one(&LAG, &[], lag as f64);
    }
    out.one(&STALLED, &[], report.stalls.own.as_secs_f64());
    out.one(&PAUSED, &[], report.stalls.without_lease.as_secs_f64());
    if !report.members.is_empty() {
        write_members(out, &report.members);
    }
    out.replace_prefix(prefix);
}

fn write_members(out: &mut Families, members: &[MemberReport]) {
    let names: Vec<String> = members.iter().map(member_name).collect();
    out.family(&MEMBER_CONNECTED);
    for (member, name) in members.iter().zip(&names) {
        let answers = f64::from(u8::from(member.answers));
        out.sample(&[("member", name)], answers);
    }
    out.family(&MEMBER_LAG);
    for (member, name) in members.iter().zip(&names) {
        out.sample(&[("member", name)], member.lag as f64);
    }
}

/// Returns a member's label: its address as in `cluster.nodes`, or its node ID if it has none.
fn member_name(member: &MemberReport) -> String {
    match &member.address {
        Some(address) => address.to_string(),
        None => member.node.0.to_string(),
    }
}
