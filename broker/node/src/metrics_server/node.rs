//! Metrics of the node as a whole.

use warren_engine::mailbox::signal::ShardReport;
use warren_engine::statistics::node::NodeReport;
use warren_session::MESSAGE_SIZES;
use warren_telemetry::metrics::Traffic;

use super::families::{Families, Family};

/// The values from which the node's metrics are computed.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeView {
    pub(super) report: NodeReport,
    pub(super) traffic: Traffic,
    pub(super) sizes: [u64; MESSAGE_SIZES.len() + 1],
    pub(super) shards: Vec<ShardReport>,
    pub(super) connections_opened: u64,
    pub(super) connections_closed: u64,
    pub(super) channels: u64,
    pub(super) publishers: u64,
    pub(super) logins_succeeded: u64,
    pub(super) logins_failed: u64,
    pub(super) consumers: u64,
    pub(super) queues: u64,
    /// 1 during a disk alarm.
    pub(super) disk_alarm: i64,
    pub(super) memory_alarm: i64,
    /// Resident memory in bytes, and the watermark of the memory alarm.
    pub(super) memory_used: u64,
    pub(super) memory_limit: u64,
}

/// A metric of the node.
pub(super) struct NodeFamily {
    pub(super) family: Family,
    /// The value of `family=` that selects it. Empty: the metric is not on the detailed page.
    pub(super) selected_by: &'static str,
    pub(super) labels: &'static [(&'static str, &'static str)],
    pub(super) of: fn(&NodeView) -> f64,
}

impl NodeFamily {
    /// Returns whether followers report the metric, too.
    pub(super) fn is_of_process(&self) -> bool {
        OF_PROCESS.contains(&self.family.name)
    }
}

/// The metrics that do not depend on queues and clients.
const OF_PROCESS: [&str; 6] = [
    "process_open_fds",
    "process_max_fds",
    "process_resident_memory_bytes",
    "disk_space_available_bytes",
    "disk_space_available_limit_bytes",
    "erlang_uptime_seconds",
];

const NONE: &[(&str, &str)] = &[];
const AMQP: &[(&str, &str)] = &[("protocol", "amqp091")];

macro_rules! families {
    ($($kind:ident $selected_by:literal $labels:ident $name:literal, $of:expr, $help:literal;)*) => {
        [$(NodeFamily {
            family: Family::$kind($name, $help),
            selected_by: $selected_by,
            labels: $labels,
            of: $of,
        },)*]
    };
}

/// Metrics with a single sample.
pub(super) const NODE: [NodeFamily; 32] = families! {
    counter "connection_churn_metrics" NONE "connections_opened_total", |it| it.connections_opened as f64,
        "Connections accepted";
    counter "connection_churn_metrics" NONE "connections_closed_total", |it| it.connections_closed as f64,
        "Connections closed";
    counter "connection_churn_metrics" NONE "channels_opened_total", |it| it.traffic.channels_opened as f64,
        "Channels opened";
    counter "connection_churn_metrics" NONE "channels_closed_total", |it| it.traffic.channels_closed as f64,
        "Channels closed";
    counter "connection_churn_metrics" NONE "queues_declared_total", |it| it.traffic.queues_declared as f64,
        "Queue declarations, including those of existing queues";
    counter "connection_churn_metrics" NONE "queues_created_total", |it| it.traffic.queues_created as f64,
        "Queues created";
    counter "connection_churn_metrics" NONE "queues_deleted_total", |it| it.traffic.queues_deleted as f64,
        "Queues deleted";
    gauge "" NONE "connections", |it| it.connections_opened.saturating_sub(it.connections_closed) as f64,
        "Open connections";
    gauge "" NONE "channels", |it| it.channels as f64, "Open channels";
    gauge "" NONE "consumers", |it| it.consumers as f64, "Consumers";
    gauge "" NONE "queues", |it| it.queues as f64, "Queues";
    counter "auth_attempt_metrics" NONE "auth_attempts_total",
        |it| (it.logins_succeeded + it.logins_failed) as f64, "Login attempts";
    counter "auth_attempt_metrics" NONE "auth_attempts_succeeded_total", |it| it.logins_succeeded as f64,
        "Successful logins";
    counter "auth_attempt_metrics" NONE "auth_attempts_failed_total", |it| it.logins_failed as f64,
        "Refused logins";
    gauge "node_coarse_metrics" NONE "process_open_fds", |it| it.report.files_open as f64, "Open files and sockets";
    gauge "node_metrics" NONE "process_max_fds", |it| it.report.files_max as f64, "Maximum number of open files and sockets";
    gauge "node_coarse_metrics" NONE "process_resident_memory_bytes", |it| it.memory_used as f64,
        "Resident memory size in bytes";
    gauge "node_metrics" NONE "resident_memory_limit_bytes", |it| it.memory_limit as f64,
        "Memory high watermark in bytes; publishers are blocked above it";
    gauge "node_coarse_metrics" NONE "disk_space_available_bytes", |it| it.report.disk_free as f64,
        "Free disk space on the data volume in bytes";
    gauge "node_metrics" NONE "disk_space_available_limit_bytes", |it| it.report.disk_limit as f64,
        "Free disk space limit in bytes; publishers are blocked below it";
    gauge "node_metrics" NONE "erlang_uptime_seconds", |it| it.report.uptime.as_secs_f64(),
        "Process uptime in seconds; named for compatibility with RabbitMQ dashboards";
    gauge "alarm_metrics" NONE "alarms_memory_used_watermark", |it| it.memory_alarm as f64,
        "1 during a memory alarm, which blocks publishers";
    gauge "alarm_metrics" NONE "alarms_free_disk_space_watermark", |it| it.disk_alarm as f64,
        "1 during a disk alarm, which blocks publishers";
    gauge "alarm_metrics" NONE "alarms_file_descriptor_limit",
        |it| f64::from(u8::from(it.report.files_open >= it.report.files_max)),
        "1 while the process is at its file descriptor limit";
    counter "" AMQP "global_messages_received_total", |it| it.traffic.published as f64, "Messages published by clients";
    counter "" AMQP "global_messages_received_confirm_total", |it| it.traffic.published_with_confirm as f64,
        "Messages published on channels in confirm mode";
    counter "" AMQP "global_messages_confirmed_total", |it| it.traffic.confirmed as f64,
        "Messages confirmed to publishers";
    counter "" AMQP "global_messages_routed_total", |it| it.traffic.routed as f64, "Message copies routed to queues";
    counter "" AMQP "global_messages_unroutable_returned_total", |it| it.traffic.returned as f64,
        "Unroutable mandatory messages returned to publishers";
    counter "" AMQP "global_messages_unroutable_dropped_total", |it| it.traffic.dropped as f64,
        "Unroutable messages dropped";
    gauge "" AMQP "global_publishers", |it| it.publishers as f64, "Open channels that have published";
    gauge "" AMQP "global_consumers", |it| it.consumers as f64, "Consumers";
};

/// Counters of all channels, including closed ones.
pub(super) const CHANNEL_SUMS: [NodeFamily; 11] = families! {
    counter "" NONE "channel_messages_published_total", |it| it.traffic.published as f64, "Messages published on channels";
    counter "" NONE "channel_messages_confirmed_total", |it| it.traffic.confirmed as f64,
        "Confirmed messages published on channels";
    counter "" NONE "channel_messages_unroutable_returned_total", |it| it.traffic.returned as f64,
        "Unroutable mandatory messages returned to publishers";
    counter "" NONE "channel_messages_unroutable_dropped_total", |it| it.traffic.dropped as f64,
        "Unroutable messages dropped";
    counter "" NONE "channel_get_ack_total", |it| it.traffic.got as f64,
        "Messages fetched on channels by basic.get with manual acknowledgement";
    counter "" NONE "channel_get_total", |it| it.traffic.got_no_ack as f64,
        "Messages fetched on channels by basic.get with automatic acknowledgement";
    counter "" NONE "channel_get_empty_total", |it| it.traffic.get_empty as f64, "basic.get requests that found no message";
    counter "" NONE "channel_messages_delivered_ack_total", |it| it.traffic.delivered as f64,
        "Messages delivered to consumers with manual acknowledgement";
    counter "" NONE "channel_messages_delivered_total", |it| it.traffic.delivered_no_ack as f64,
        "Messages delivered to consumers with automatic acknowledgement";
    counter "" NONE "channel_messages_redelivered_total", |it| it.traffic.redelivered as f64, "Redelivered messages";
    counter "" NONE "channel_messages_acked_total", |it| it.traffic.acknowledged as f64,
        "Messages acknowledged on channels";
};

const MESSAGE_SIZE: Family = Family::histogram(
    "message_size_bytes",
    "Body sizes of published messages in bytes",
);

/// Writes RabbitMQ's histogram of message sizes.
pub(super) fn message_sizes(view: &NodeView, out: &mut Families) {
    out.histogram(
        &MESSAGE_SIZE,
        AMQP,
        &MESSAGE_SIZES,
        &view.sizes,
        view.traffic.published_bytes as f64,
    );
}

/// A metric of Raft groups, under both of RabbitMQ's names. RabbitMQ 4.2 introduced the new one.
pub(super) struct RaftFamily {
    pub(super) old: Family,
    pub(super) new: Family,
    pub(super) of: fn(&ShardReport) -> f64,
    /// Combines the values of several groups.
    pub(super) total: fn(&[f64]) -> f64,
}

/// RabbitMQ's labels for the two kinds of Raft groups.
pub(super) const RAFT_SYSTEMS: [(&str, &str); 2] =
    [("metadata", "coordination"), ("shard", "quorum_queues")];

fn maximum(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

macro_rules! raft {
    ($($old_kind:ident $old:literal $new:literal $total:ident, $of:expr, $help:literal;)*) => {
        [$(RaftFamily {
            old: Family::$old_kind($old, $help),
            new: Family::gauge($new, $help),
            of: $of,
            total: $total,
        },)*]
    };
}

/// Progress of the Raft groups.
pub(super) const RAFT: [RaftFamily; 6] = raft! {
    counter "raft_term_total" "raft_term" maximum, |it| it.raft.committed.term as f64, "Raft term";
    gauge "raft_log_commit_index" "raft_commit_index" maximum, |it| it.raft.committed.index as f64,
        "Raft index of the last committed entry";
    gauge "raft_log_last_written_index" "raft_last_written_index" maximum, |it| it.raft.committed.index as f64,
        "Raft index of the last durable entry";
    gauge "raft_log_last_applied_index" "raft_last_applied" maximum, |it| it.raft.committed.index as f64,
        "Raft index of the last applied entry";
    gauge "raft_log_snapshot_index" "raft_snapshot_index" maximum, |it| it.raft.snapshot as f64,
        "Raft index of the last entry in a checkpoint";
    gauge "raft_entry_commit_latency_seconds" "raft_commit_latency_seconds" maximum,
        |it| it.raft.commit_latency.as_secs_f64(), "Commit latency of the last entry in seconds";
};
