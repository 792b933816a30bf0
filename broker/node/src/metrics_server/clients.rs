//! Metrics of connections and channels.

use warren_engine::statistics::{ChannelReport, ConnectionReport};

use super::families::Family;

/// A metric of one connection.
pub(super) struct ConnectionFamily {
    pub(super) family: Family,
    /// The value of `family=` that selects it, which is RabbitMQ's name.
    pub(super) selected_by: &'static str,
    pub(super) of: fn(&ConnectionReport) -> f64,
}

/// A metric of one channel.
pub(super) struct ChannelFamily {
    pub(super) family: Family,
    /// The value of `family=` that selects it, which is RabbitMQ's name.
    pub(super) selected_by: &'static str,
    pub(super) of: fn(&ChannelReport) -> f64,
}

macro_rules! families {
    ($type:ident: $($kind:ident $selected_by:literal $name:literal, $of:expr, $help:literal;)*) => {
        [$($type {
            family: Family::$kind($name, $help),
            selected_by: $selected_by,
            of: $of,
        },)*]
    };
}

/// Traffic of a connection.
pub(super) const CONNECTIONS: [ConnectionFamily; 5] = families! { ConnectionFamily:
    counter "connection_coarse_metrics" "connection_incoming_bytes_total", |it| it.metered.received_bytes as f64,
        "Bytes received by connections";
    counter "connection_coarse_metrics" "connection_outgoing_bytes_total", |it| it.metered.sent_bytes as f64,
        "Bytes sent by connections";
    counter "connection_metrics" "connection_incoming_packets_total", |it| it.metered.received_count as f64,
        "Socket reads that returned data";
    counter "connection_metrics" "connection_outgoing_packets_total", |it| it.metered.sent_count as f64,
        "Socket writes";
    gauge "connection_metrics" "connection_channels",
        |it| it.session.as_ref().map_or(0, |session| session.channels.len()) as f64,
        "Channels open on connections";
};

/// Traffic of a channel.
pub(super) const CHANNELS: [ChannelFamily; 18] = families! { ChannelFamily:
    gauge "channel_metrics" "channel_consumers", |it| it.channel.consumer_count as f64, "Consumers on channels";
    gauge "channel_metrics" "channel_messages_unacked", |it| it.channel.unacknowledged as f64,
        "Unacknowledged messages delivered on channels";
    gauge "channel_metrics" "channel_messages_unconfirmed", |it| it.channel.unconfirmed as f64,
        "Unconfirmed messages published on channels";
    gauge "channel_metrics" "channel_messages_uncommitted", |it| it.channel.uncommitted as f64,
        "Messages published in uncommitted transactions";
    gauge "channel_metrics" "channel_acks_uncommitted", |it| it.channel.acks_uncommitted as f64,
        "Acknowledgements in uncommitted transactions";
    gauge "channel_metrics" "consumer_prefetch", |it| f64::from(it.channel.prefetch_count),
        "Prefetch limit for each new consumer on the channel; 0 means unlimited";
    gauge "channel_metrics" "channel_prefetch", |it| f64::from(it.channel.global_prefetch_count),
        "Prefetch limit shared by all consumers on the channel; 0 means unlimited";
    counter "channel_exchange_metrics" "channel_messages_published_total", |it| it.channel.counters.published as f64,
        "Messages published on channels";
    counter "channel_exchange_metrics" "channel_messages_confirmed_total", |it| it.channel.counters.confirmed as f64,
        "Confirmed messages published on channels";
    counter "channel_exchange_metrics" "channel_messages_unroutable_returned_total",
        |it| it.channel.counters.returned as f64, "Unroutable mandatory messages returned to publishers";
    counter "channel_exchange_metrics" "channel_messages_unroutable_dropped_total",
        |it| it.channel.counters.dropped as f64, "Unroutable messages dropped";
    counter "channel_queue_metrics" "channel_get_ack_total", |it| it.channel.counters.got as f64,
        "Messages fetched on channels by basic.get with manual acknowledgement";
    counter "channel_queue_metrics" "channel_get_total", |it| it.channel.counters.got_no_ack as f64,
        "Messages fetched on channels by basic.get with automatic acknowledgement";
    counter "channel_queue_metrics" "channel_get_empty_total", |it| it.channel.counters.get_empty as f64,
        "basic.get requests that found no message";
    counter "channel_queue_metrics" "channel_messages_delivered_ack_total", |it| it.channel.counters.delivered as f64,
        "Messages delivered to consumers with manual acknowledgement";
    counter "channel_queue_metrics" "channel_messages_delivered_total",
        |it| it.channel.counters.delivered_no_ack as f64, "Messages delivered to consumers with automatic acknowledgement";
    counter "channel_queue_metrics" "channel_messages_redelivered_total",
        |it| it.channel.counters.redelivered as f64, "Redelivered messages";
    counter "channel_queue_metrics" "channel_messages_acked_total", |it| it.channel.counters.acknowledged as f64,
        "Messages acknowledged on channels";
};
