//! Metrics of the cluster. Followers report them, too.

use super::text::{Family, TextWriter};
use crate::cluster::{ClusterReport, MemberReport};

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
pub(super) fn write(text: &mut TextWriter, report: &ClusterReport) {
    let mut own = TextWriter::new(PREFIX);
    own.one(&IS_LEADER, &[], f64::from(u8::from(report.leads)));
    own.one(&TERM, &[], report.term as f64);
    own.one(&LAST_RECORD, &[], report.last_record as f64);
    let is_connected = f64::from(u8::from(report.lag.is_some()));
    own.one(&LEADER_CONNECTED, &[], is_connected);
    if let Some(lag) = report.lag {
        own.one(&LAG, &[], lag as f64);
    }
    own.one(&STALLED, &[], report.stalls.own.as_secs_f64());
    own.one(&PAUSED, &[], report.stalls.without_lease.as_secs_f64());
    if !report.members.is_empty() {
        write_members(&mut own, &report.members);
    }
    text.append(&own.take());
}

fn write_members(text: &mut TextWriter, members: &[MemberReport]) {
    let names: Vec<String> = members.iter().map(member_name).collect();
    text.family(&MEMBER_CONNECTED);
    for (member, name) in members.iter().zip(&names) {
        let answers = f64::from(u8::from(member.answers));
        text.sample(MEMBER_CONNECTED.name, &[("member", name)], answers);
    }
    text.family(&MEMBER_LAG);
    for (member, name) in members.iter().zip(&names) {
        text.sample(MEMBER_LAG.name, &[("member", name)], member.lag as f64);
    }
}

/// Returns a member's label: its address as in `cluster.nodes`, or its node ID if it has none.
fn member_name(member: &MemberReport) -> String {
    match &member.address {
        Some(address) => address.to_string(),
        None => member.node.0.to_string(),
    }
}
