//! Metrics of the node as a whole.

use warren_core::session::MESSAGE_SIZES;

use super::text::{Family, Kind, TextWriter};
use crate::mailbox::signal::ShardReport;
use crate::observability::metrics::Traffic;
use crate::statistics::node::NodeReport;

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
            family: Family { name: $name, kind: Kind::$kind, help: $help },
            selected_by: $selected_by,
            labels: $labels,
            of: $of,
        },)*]
    };
}

/// Metrics with a single sample.
pub(super) const NODE: [NodeFamily; 32] = families! {
    Counter "connection_churn_metrics" NONE "connections_opened_total", |it| it.connections_opened as f64,
        "Connections accepted";
    Counter "connection_churn_metrics" NONE "connections_closed_total", |it| it.connections_closed as f64,
        "Connections closed";
    Counter "connection_churn_metrics" NONE "channels_opened_total", |it| it.traffic.channels_opened as f64,
        "Channels opened";
    Counter "connection_churn_metrics" NONE "channels_closed_total", |it| it.traffic.channels_closed as f64,
        "Channels closed";
    Counter "connection_churn_metrics" NONE "queues_declared_total", |it| it.traffic.queues_declared as f64,
        "Queue declarations, including those of existing queues";
    Counter "connection_churn_metrics" NONE "queues_created_total", |it| it.traffic.queues_created as f64,
        "Queues created";
    Counter "connection_churn_metrics" NONE "queues_deleted_total", |it| it.traffic.queues_deleted as f64,
        "Queues deleted";
    Gauge "" NONE "connections", |it| it.connections_opened.saturating_sub(it.connections_closed) as f64,
        "Open connections";
    Gauge "" NONE "channels", |it| it.channels as f64, "Open channels";
    Gauge "" NONE "consumers", |it| it.consumers as f64, "Consumers";
    Gauge "" NONE "queues", |it| it.queues as f64, "Queues";
    Counter "auth_attempt_metrics" NONE "auth_attempts_total",
        |it| (it.logins_succeeded + it.logins_failed) as f64, "Login attempts";
    Counter "auth_attempt_metrics" NONE "auth_attempts_succeeded_total", |it| it.logins_succeeded as f64,
        "Successful logins";
    Counter "auth_attempt_metrics" NONE "auth_attempts_failed_total", |it| it.logins_failed as f64,
        "Refused logins";
    Gauge "node_coarse_metrics" NONE "process_open_fds", |it| it.report.files_open as f64, "Open files and sockets";
    Gauge "node_metrics" NONE "process_max_fds", |it| it.report.files_max as f64, "Maximum number of open files and sockets";
    Gauge "node_coarse_metrics" NONE "process_resident_memory_bytes", |it| it.memory_used as f64,
        "Resident memory size in bytes";
    Gauge "node_metrics" NONE "resident_memory_limit_bytes", |it| it.memory_limit as f64,
        "Memory high watermark in bytes; publishers are blocked above it";
    Gauge "node_coarse_metrics" NONE "disk_space_available_bytes", |it| it.report.disk_free as f64,
        "Free disk space on the data volume in bytes";
    Gauge "node_metrics" NONE "disk_space_available_limit_bytes", |it| it.report.disk_limit as f64,
        "Free disk space limit in bytes; publishers are blocked below it";
    Gauge "node_metrics" NONE "erlang_uptime_seconds", |it| it.report.uptime.as_secs_f64(),
        "Process uptime in seconds; named for compatibility with RabbitMQ dashboards";
    Gauge "alarm_metrics" NONE "alarms_memory_used_watermark", |it| it.memory_alarm as f64,
        "1 during a memory alarm, which blocks publishers";
    Gauge "alarm_metrics" NONE "alarms_free_disk_space_watermark", |it| it.disk_alarm as f64,
        "1 during a disk alarm, which blocks publishers";
    Gauge "alarm_metrics" NONE "alarms_file_descriptor_limit",
        |it| f64::from(u8::from(it.report.files_open >= it.report.files_max)),
        "1 while the process is at its file descriptor limit";
    Counter "" AMQP "global_messages_received_total", |it| it.traffic.published as f64, "Messages published by clients";
    Counter "" AMQP "global_messages_received_confirm_total", |it| it.traffic.published_with_confirm as f64,
        "Messages published on channels in confirm mode";
    Counter "" AMQP "global_messages_confirmed_total", |it| it.traffic.confirmed as f64,
        "Messages confirmed to publishers";
    Counter "" AMQP "global_messages_routed_total", |it| it.traffic.routed as f64, "Message copies routed to queues";
    Counter "" AMQP "global_messages_unroutable_returned_total", |it| it.traffic.returned as f64,
        "Unroutable mandatory messages returned to publishers";
    Counter "" AMQP "global_messages_unroutable_dropped_total", |it| it.traffic.dropped as f64,
        "Unroutable messages dropped";
    Gauge "" AMQP "global_publishers", |it| it.publishers as f64, "Open channels that have published";
    Gauge "" AMQP "global_consumers", |it| it.consumers as f64, "Consumers";
};

/// Counters of all channels, including closed ones.
pub(super) const CHANNEL_SUMS: [NodeFamily; 11] = families! {
    Counter "" NONE "channel_messages_published_total", |it| it.traffic.published as f64, "Messages published on channels";
    Counter "" NONE "channel_messages_confirmed_total", |it| it.traffic.confirmed as f64,
        "Confirmed messages published on channels";
    Counter "" NONE "channel_messages_unroutable_returned_total", |it| it.traffic.returned as f64,
        "Unroutable mandatory messages returned to publishers";
    Counter "" NONE "channel_messages_unroutable_dropped_total", |it| it.traffic.dropped as f64,
        "Unroutable messages dropped";
    Counter "" NONE "channel_get_ack_total", |it| it.traffic.got as f64,
        "Messages fetched on channels by basic.get with manual acknowledgement";
    Counter "" NONE "channel_get_total", |it| it.traffic.got_no_ack as f64,
        "Messages fetched on channels by basic.get with automatic acknowledgement";
    Counter "" NONE "channel_get_empty_total", |it| it.traffic.get_empty as f64, "basic.get requests that found no message";
    Counter "" NONE "channel_messages_delivered_ack_total", |it| it.traffic.delivered as f64,
        "Messages delivered to consumers with manual acknowledgement";
    Counter "" NONE "channel_messages_delivered_total", |it| it.traffic.delivered_no_ack as f64,
        "Messages delivered to consumers with automatic acknowledgement";
    Counter "" NONE "channel_messages_redelivered_total", |it| it.traffic.redelivered as f64, "Redelivered messages";
    Counter "" NONE "channel_messages_acked_total", |it| it.traffic.acknowledged as f64,
        "Messages acknowledged on channels";
};

const MESSAGE_SIZE: Family = Family {
    name: "message_size_bytes",
    kind: Kind::Histogram,
    help: "Body sizes of published messages in bytes",
};

/// Writes RabbitMQ's histogram of message sizes.
pub(super) fn message_sizes(view: &NodeView, text: &mut TextWriter) {
    text.histogram(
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
            old: Family { name: $old, kind: Kind::$old_kind, help: $help },
            new: Family { name: $new, kind: Kind::Gauge, help: $help },
            of: $of,
            total: $total,
        },)*]
    };
}

/// Progress of the Raft groups.
pub(super) const RAFT: [RaftFamily; 6] = raft! {
    Counter "raft_term_total" "raft_term" maximum, |it| it.raft.committed.term as f64, "Raft term";
    Gauge "raft_log_commit_index" "raft_commit_index" maximum, |it| it.raft.committed.index as f64,
        "Raft index of the last committed entry";
    Gauge "raft_log_last_written_index" "raft_last_written_index" maximum, |it| it.raft.committed.index as f64,
        "Raft index of the last durable entry";
    Gauge "raft_log_last_applied_index" "raft_last_applied" maximum, |it| it.raft.committed.index as f64,
        "Raft index of the last applied entry";
    Gauge "raft_log_snapshot_index" "raft_snapshot_index" maximum, |it| it.raft.snapshot as f64,
        "Raft index of the last entry in a checkpoint";
    Gauge "raft_entry_commit_latency_seconds" "raft_commit_latency_seconds" maximum,
        |it| it.raft.commit_latency.as_secs_f64(), "Commit latency of the last entry in seconds";
};
