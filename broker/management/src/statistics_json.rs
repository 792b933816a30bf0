//! Renders statistics in RabbitMQ's JSON format, where each count has a `…_details` object with its rate per second.

use serde_json::{Map, Value as Json, json};
use warren_amqp::Table;
use warren_contract::node;
use warren_engine::connections::info::{ConnectionInfo, MeterReading};
use warren_engine::statistics::exchange::ExchangeCounters;
use warren_engine::statistics::{
    ChannelReport, ConnectionReport, ConsumerReport, ExchangeReport, QueueReport, Rates,
};
use warren_json::tables::{of_table, of_value};
use warren_platform::wall_clock;
use warren_queue::{Contents, KeyStatistics, LimitedBy, QueueCounters, QueueSample, QueueSettings};
use warren_server::HoldReason;
use warren_session::{ChannelCounters, SessionStatistics};

/// The fields of a JSON object.
pub(crate) type Fields = Map<String, Json>;

/// Adds a count and its rate.
pub(crate) fn rated(out: &mut Fields, name: &str, count: u64, grown: i128, rates: &Rates) {
    out.insert(name.to_owned(), count.into());
    out.insert(
        format!("{name}_details"),
        json!({"rate": rates.per_second(grown)}),
    );
}

/// A counter: its total, and its growth in the last interval.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Count {
    pub(crate) total: u64,
    pub(crate) recent: u64,
}

/// The counters of `message_stats`, keyed by RabbitMQ's names.
#[derive(Debug, Default)]
pub(crate) struct MessageStats(Vec<(&'static str, Count)>);

impl MessageStats {
    pub(crate) fn of_queue(all: &QueueCounters, more: &QueueCounters) -> Self {
        let count = |count: fn(&QueueCounters) -> u64| Count {
            total: count(all),
            recent: count(more),
        };
        Self::handed_out(
            count(handed_out_of),
            count(|of| of.delivered),
            count(|of| of.delivered_no_ack),
        )
        .and("get", count(|of| of.got))
        .and("get_no_ack", count(|of| of.got_no_ack))
        .and("get_empty", count(|of| of.get_empty))
        .and("redeliver", count(|of| of.redelivered))
        .and("ack", count(|of| of.acknowledged))
        .and("publish", count(|of| of.published))
    }

    pub(crate) fn of_channel(all: &ChannelCounters, more: &ChannelCounters) -> Self {
        let count = |count: fn(&ChannelCounters) -> u64| Count {
            total: count(all),
            recent: count(more),
        };
        Self::handed_out(
            count(sent_on),
            count(|of| of.delivered),
            count(|of| of.delivered_no_ack),
        )
        .and("get", count(|of| of.got))
        .and("get_no_ack", count(|of| of.got_no_ack))
        .and("get_empty", count(|of| of.get_empty))
        .and("redeliver", count(|of| of.redelivered))
        .and("ack", count(|of| of.acknowledged))
        .and("publish", count(|of| of.published))
        .and("confirm", count(|of| of.confirmed))
        .and("return_unroutable", count(|of| of.returned))
        .and("drop_unroutable", count(|of| of.dropped))
    }

    pub(crate) fn of_exchange(ExchangeReport { counters, sample }: &ExchangeReport) -> Self {
        let count = |count: fn(&ExchangeCounters) -> u64| Count {
            total: count(counters),
            recent: count(sample),
        };
        Self::default()
            .and("publish_in", count(|of| of.published_in))
            .and("publish_out", count(|of| of.published_out))
    }

    fn handed_out(all: Count, delivered: Count, delivered_no_ack: Count) -> Self {
        Self::default()
            .and("deliver_get", all)
            .and("deliver", delivered)
            .and("deliver_no_ack", delivered_no_ack)
    }

    /// Adds a counter, or replaces the one with the same name.
    pub(crate) fn and(mut self, name: &'static str, count: Count) -> Self {
        self.0.retain(|(known, _)| *known != name);
        self.0.push((name, count));
        self
    }

    /// Adds `message_stats` to `out`. Like RabbitMQ, omits it while all counters are 0.
    pub(crate) fn put_into(self, out: &mut Fields, rates: &Rates) {
        if self.0.iter().all(|(_, count)| count.total == 0) {
            return;
        }
        let mut stats = Map::new();
        for (name, count) in self.0 {
            rated(&mut stats, name, count.total, count.recent.into(), rates);
        }
        out.insert("message_stats".to_owned(), Json::Object(stats));
    }
}

fn handed_out_of(counters: &QueueCounters) -> u64 {
    counters.delivered + counters.delivered_no_ack + counters.got + counters.got_no_ack
}

fn sent_on(counters: &ChannelCounters) -> u64 {
    counters.delivered + counters.delivered_no_ack + counters.got + counters.got_no_ack
}

/// The change in queue depth over the last interval, for one or more queues.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Growth {
    total: i128,
    ready: i128,
    unacked: i128,
}

impl Growth {
    pub(crate) fn add(&mut self, sample: &QueueSample) {
        self.total += i128::from(sample.total);
        self.ready += i128::from(sample.ready);
        self.unacked += i128::from(sample.unacked);
    }
}

/// Adds the total, ready and unacknowledged message counts, with rates.
pub(crate) fn put_depth(out: &mut Fields, messages: Contents, growth: Growth, rates: &Rates) {
    rated(out, "messages", messages.total(), growth.total, rates);
    rated(out, "messages_ready", messages.ready, growth.ready, rates);
    let name = "messages_unacknowledged";
    rated(out, name, messages.unacked, growth.unacked, rates);
}

/// Adds the statistics of a queue.
pub(crate) fn put_queue(out: &mut Fields, report: &QueueReport, rates: &Rates) {
    let QueueReport {
        record,
        statistics: of,
        sample,
        consumer_capacity,
    } = report;
    let mut growth = Growth::default();
    growth.add(sample);
    put_depth(out, of.messages, growth, rates);
    let messages = of.messages.total();
    let fields = [
        ("consumers", of.consumer_count.into()),
        ("consumer_capacity", (*consumer_capacity).into()),
        ("consumer_utilisation", (*consumer_capacity).into()),
        ("memory", of.memory.into()),
        ("messages_ram", of.memory_messages.into()),
        ("messages_paged_out", of.paged_messages.into()),
        (
            "messages_persistent",
            messages
                .saturating_sub(of.memory_messages + of.paged_messages)
                .into(),
        ),
        ("messages_delayed", of.messages.delayed.into()),
        ("messages_dlx", of.messages.dead_letters.into()),
        ("message_bytes", of.bytes.total().into()),
        ("message_bytes_ready", of.bytes.ready.into()),
        ("message_bytes_unacknowledged", of.bytes.unacked.into()),
        ("message_bytes_dlx", of.bytes.dead_letters.into()),
        ("message_bytes_stored", of.stored_bytes.into()),
        ("message_bytes_ram", of.memory_bytes.into()),
        ("message_bytes_paged_out", of.paged_bytes.into()),
        (
            "message_bytes_persistent",
            of.bytes
                .total()
                .saturating_sub(of.memory_bytes + of.paged_bytes)
                .into(),
        ),
        ("head_message_timestamp", of.head_timestamp.into()),
        (
            "oldest_message_age_seconds",
            of.oldest.map(|oldest| oldest.age_ms / 1_000).into(),
        ),
    ];
    out.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    if let Some(keys) = &of.keys {
        out.insert("keys".to_owned(), queue_keys(keys));
    }
    if let Some(limit) = of.limited_by {
        out.insert("limited_by".to_owned(), limit.name().into());
    }
    if let Some(last_active_ms) = of.last_active_ms {
        out.insert("idle_since".to_owned(), date_time(last_active_ms).into());
    }
    if record.queue_type() != "classic" {
        // This node leads every queue.
        out.insert("leader".to_owned(), node::name().into());
        out.insert("members".to_owned(), json!([node::name()]));
        out.insert("online".to_owned(), json!([node::name()]));
    }
    MessageStats::of_queue(&of.counters, &sample.counters).put_into(out, rates);
}

fn queue_keys(keys: &KeyStatistics) -> Json {
    let busiest = keys.busiest.iter().map(|key| {
        json!({
            "key": key.name,
            "ready": key.ready,
            "unacked": key.unacked,
            "limited_by": key.limited_by.map(LimitedBy::name),
        })
    });
    json!({
        "count": keys.count,
        "blocked": keys.blocked,
        "unindexed": keys.unindexed,
        "busiest": busiest.collect::<Vec<_>>(),
    })
}

/// Adds `limits`, the effective limits on a queue's deliveries by policy key, unless it has none.
pub(crate) fn put_limits(out: &mut Fields, settings: &QueueSettings) {
    let mut limits = Map::new();
    for limit in [
        LimitedBy::MaxUnacked,
        LimitedBy::MaxDeliveryRate,
        LimitedBy::MaxUnackedPerKey,
        LimitedBy::MaxDeliveryRatePerKey,
    ] {
        if let Some(value) = limit_value(limit, settings) {
            limits.insert(limit.name().to_owned(), value);
        }
    }
    if !limits.is_empty() {
        out.insert("limits".to_owned(), limits.into());
    }
}

/// Returns the value of a limit as a policy would set it, or `None` if it isn't set.
pub(crate) fn limit_value(limit: LimitedBy, settings: &QueueSettings) -> Option<Json> {
    Some(match limit {
        LimitedBy::MaxUnacked => settings.limits.max_unacked?.into(),
        LimitedBy::MaxDeliveryRate => settings.limits.max_rate?.to_string().into(),
        LimitedBy::MaxUnackedPerKey => settings.key_limits.max_unacked?.into(),
        LimitedBy::MaxDeliveryRatePerKey => settings.key_limits.max_rate?.to_string().into(),
        LimitedBy::OrderingKey => return None,
    })
}

/// Converts a connection to JSON. Until it has authenticated, only socket details are available.
pub(crate) fn connection(report: &ConnectionReport, rates: &Rates) -> Fields {
    let ConnectionReport {
        facts,
        metered,
        sample,
        session,
    } = report;
    let mut out = network(facts);
    put_octets(&mut out, metered, sample, rates);
    let state = session
        .as_ref()
        .map_or("starting", |session| session.state.name());
    out.insert("state".to_owned(), state.into());
    let hold_reason = HoldReason::of(facts).map(HoldReason::name);
    out.insert("hold_reason".to_owned(), hold_reason.into());
    if let Some(session) = session {
        let properties = of_table(&session.client_properties);
        let fields = [
            ("user", session.user.as_str().into()),
            ("vhost", (*session.vhost).into()),
            ("auth_mechanism", session.mechanism.as_str().into()),
            ("channel_max", session.channel_max.into()),
            ("frame_max", session.frame_max.into()),
            ("timeout", session.heartbeat_secs.into()),
            ("channels", session.channels.len().into()),
            (
                "memory",
                (session.memory_bytes + metered.unsent_bytes).into(),
            ),
            ("user_provided_name", provided_name(session)),
            ("client_properties", properties),
        ];
        out.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    }
    out
}

/// Returns the name that a client gave its connection, or null.
fn provided_name(session: &SessionStatistics) -> Json {
    let name = Table::new(&session.client_properties).get("connection_name");
    name.ok().flatten().map(of_value).unwrap_or_default()
}

fn network(facts: &ConnectionInfo) -> Fields {
    let tls = facts.tls.as_ref();
    let (kind, protocol) = match facts.inside {
        Some(_) => ("direct", "Direct 0-9-1"),
        None => ("network", "AMQP 0-9-1"),
    };
    let fields = [
        ("name", facts.name().into()),
        ("node", node::name().into()),
        ("type", kind.into()),
        ("protocol", protocol.into()),
        ("host", facts.local.ip().to_string().into()),
        ("port", facts.local.port().into()),
        ("peer_host", facts.peer.ip().to_string().into()),
        ("peer_port", facts.peer.port().into()),
        ("connected_at", facts.connected_at_ms.into()),
        ("ssl", tls.is_some().into()),
        ("ssl_protocol", tls.map(|tls| tls.version).into()),
        ("ssl_cipher", tls.map(|tls| tls.cipher.as_str()).into()),
    ];
    fields
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .collect()
}

/// Adds socket traffic counters.
pub(crate) fn put_octets(out: &mut Fields, all: &MeterReading, more: &MeterReading, rates: &Rates) {
    rated(
        out,
        "recv_oct",
        all.received_bytes,
        more.received_bytes.into(),
        rates,
    );
    rated(
        out,
        "send_oct",
        all.sent_bytes,
        more.sent_bytes.into(),
        rates,
    );
    out.insert("recv_cnt".to_owned(), all.received_count.into());
    out.insert("send_cnt".to_owned(), all.sent_count.into());
    out.insert("send_pend".to_owned(), all.unsent_bytes.into());
}

/// Returns the name of a channel: the name of its connection and its number.
pub(crate) fn channel_name(facts: &ConnectionInfo, number: u16) -> String {
    format!("{} ({number})", facts.name())
}

fn connection_details(facts: &ConnectionInfo) -> Json {
    json!({"name": facts.name(), "peer_host": facts.peer.ip().to_string(), "peer_port": facts.peer.port()})
}

/// Converts a channel to JSON.
pub(crate) fn channel(report: &ChannelReport, rates: &Rates) -> Fields {
    let ChannelReport {
        connection,
        session,
        channel: of,
        sample,
    } = report;
    let fields = [
        ("name", channel_name(connection, of.number).into()),
        ("number", of.number.into()),
        ("node", node::name().into()),
        ("user", session.user.as_str().into()),
        ("vhost", (*session.vhost).into()),
        ("state", session.state.name().into()),
        ("connection_details", connection_details(connection)),
        ("user_provided_name", provided_name(session)),
        ("confirm", of.confirm.into()),
        ("transactional", of.transactional.into()),
        ("prefetch_count", of.prefetch_count.into()),
        ("global_prefetch_count", of.global_prefetch_count.into()),
        ("consumer_count", of.consumer_count.into()),
        ("messages_unacknowledged", of.unacknowledged.into()),
        ("messages_unconfirmed", of.unconfirmed.into()),
        ("messages_uncommitted", of.uncommitted.into()),
        ("acks_uncommitted", of.acks_uncommitted.into()),
    ];
    let mut out: Fields = fields
        .map(|(name, value)| (name.to_owned(), value))
        .into_iter()
        .collect();
    MessageStats::of_channel(&of.counters, sample).put_into(&mut out, rates);
    out
}

/// Converts a consumer to JSON.
pub(crate) fn consumer(report: &ConsumerReport) -> Json {
    let ConsumerReport {
        queue,
        connection,
        session,
        subscriber,
        consumer,
    } = report;
    let number = consumer.key.channel;
    let mut object = json!({
        "consumer_tag": &*subscriber.tag,
        "arguments": of_table(&subscriber.arguments),
        "ack_required": consumer.ack_required,
        "active": consumer.status.is_active(),
        "activity_status": consumer.status.name(),
        "exclusive": consumer.exclusive,
        "prefetch_count": consumer.prefetch_count,
        "messages_unacknowledged": consumer.held,
        "consumer_timeout": consumer.timeout.unwrap_or_default(),
        "queue": {"name": &*queue.name, "vhost": &*queue.vhost},
        "channel_details": {
            "name": channel_name(connection, number),
            "number": number,
            "connection_name": connection.name(),
            "node": node::name(),
            "peer_host": connection.peer.ip().to_string(),
            "peer_port": connection.peer.port(),
            "user": session.user,
            "user_provided_name": provided_name(session),
        },
    });
    if let Some(lag) = consumer.stream_lag {
        object["stream_lag"] = lag.into();
    }
    object
}

/// Formats milliseconds since the Unix epoch as RabbitMQ does: `2026-11-23T14:14:08.067+00:00`.
pub(crate) fn date_time(unix_ms: u64) -> String {
    format!("{}+00:00", wall_clock::date_time(unix_ms))
}
