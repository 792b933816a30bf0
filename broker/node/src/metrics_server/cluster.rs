//! Metrics of the cluster. Followers report them, too.

use super::text::{Family, TextWriter};
use crate::cluster::{ClusterReport, MemberReport};

const PREFIX: &str = "warren_cluster_";

const IS_LEADER: Family = Family::gauge(
    "is_leader",
    "1 on the node that leads the cluster, and 0 on its followers",
);
const TERM: Family = Family::gauge("term", "Raft term, which each election increases");
const LAST_RECORD: Family = Family::gauge(
    "last_record",
    "Index of the last record in the log of this node",
);
const LEADER_CONNECTED: Family = Family::gauge(
    "leader_connected",
    "1 while this node leads or reaches the leader",
);
const LAG: Family = Family::gauge(
    "lag_records",
    "Records of the leader that this node lacks; missing while the leader is not connected",
);
const STALLED: Family = Family::counter(
    "stalled_seconds_total",
    "Time in which the process of this member of a cluster did not run, in stalls of 300 ms or more",
);
const PAUSED: Family = Family::counter(
    "paused_seconds_total",
    "Time in which this leader paused its clients until a majority answered again",
);
const MEMBER_CONNECTED: Family = Family::gauge(
    "member_connected",
    "1 while a member answers the leader, by member; only the leader reports it",
);
const MEMBER_LAG: Family = Family::gauge(
    "member_lag_records",
    "Records of the leader that a member has not stored, by member; only the leader reports it",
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

/// Returns the address, which users know from `cluster.nodes`, or the number of a node without one.
fn member_name(member: &MemberReport) -> String {
    match &member.address {
        Some(address) => address.to_string(),
        None => member.node.0.to_string(),
    }
}
