//! Statistics of a connection and its channels for the management API.

use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::{ConsumerKey, QueueId, ShardId};

use crate::channel::Channel;
use crate::confirm::Confirms;
use crate::{Client, Phase};

/// Counters of a channel. Their names follow RabbitMQ's `message_stats`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChannelCounters {
    /// Messages published by the client.
    pub published: u64,
    /// Confirmed publishes.
    pub confirmed: u64,
    /// Unroutable messages that were returned.
    pub returned: u64,
    /// Unroutable messages that were dropped.
    pub dropped: u64,
    /// Messages delivered with manual acknowledgement.
    pub delivered: u64,
    /// Messages delivered with automatic acknowledgement.
    pub delivered_no_ack: u64,
    /// Messages returned by `basic.get` with manual acknowledgement.
    pub got: u64,
    /// Messages returned by `basic.get` with automatic acknowledgement.
    pub got_no_ack: u64,
    /// Calls of `basic.get` on an empty queue.
    pub get_empty: u64,
    /// Messages sent with the `redelivered` flag, to a consumer or through `basic.get`.
    pub redelivered: u64,
    /// Messages acknowledged by the client.
    pub acknowledged: u64,
}

impl ChannelCounters {
    /// Returns the increase since `before`, an earlier sample for the same channel number. If any
    /// counter has decreased, the channel was reopened, so this returns `self`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        self.checked_since(before).unwrap_or(*self)
    }

    /// Returns the increase since `before`, or `None` if any counter has decreased.
    fn checked_since(&self, before: &Self) -> Option<Self> {
        Some(Self {
            published: self.published.checked_sub(before.published)?,
            confirmed: self.confirmed.checked_sub(before.confirmed)?,
            returned: self.returned.checked_sub(before.returned)?,
            dropped: self.dropped.checked_sub(before.dropped)?,
            delivered: self.delivered.checked_sub(before.delivered)?,
            delivered_no_ack: self.delivered_no_ack.checked_sub(before.delivered_no_ack)?,
            got: self.got.checked_sub(before.got)?,
            got_no_ack: self.got_no_ack.checked_sub(before.got_no_ack)?,
            get_empty: self.get_empty.checked_sub(before.get_empty)?,
            redelivered: self.redelivered.checked_sub(before.redelivered)?,
            acknowledged: self.acknowledged.checked_sub(before.acknowledged)?,
        })
    }
}

/// Connection states of RabbitMQ's management API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectionState {
    /// `connection.open` has not been received yet.
    Starting,
    /// Open and not blocked.
    Running,
    /// A resource alarm is active, but the client has not published since it began.
    Blocking,
    /// The session reads no frames, because the client has published during a resource alarm.
    Blocked,
    /// The session reads no frames until some publishes are confirmed.
    Flow,
    /// `connection.close` was sent or received.
    Closing,
}

impl ConnectionState {
    /// Returns RabbitMQ's name for the state.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Blocking => "blocking",
            Self::Blocked => "blocked",
            Self::Flow => "flow",
            Self::Closing => "closing",
        }
    }
}

/// Statistics of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionStatistics {
    /// Bytes of memory for partly received messages, open transactions and unacknowledged deliveries.
    pub memory_bytes: u64,
    /// User name, empty before the login.
    pub user: String,
    /// Virtual host, empty before `connection.open`.
    pub vhost: Arc<str>,
    /// The SASL mechanism.
    pub mechanism: String,
    /// Encoded entries of the client's table `client-properties`, without its length.
    pub client_properties: Arc<[u8]>,
    /// Current state.
    pub state: ConnectionState,
    /// Negotiated maximum frame size in bytes.
    pub frame_max: u32,
    /// Negotiated maximum number of channels.
    pub channel_max: u16,
    /// Heartbeat interval in seconds, or 0 without heartbeats.
    pub heartbeat_secs: u64,
    /// Open channels, by number.
    pub channels: Vec<ChannelStatistics>,
    /// Consumers, oldest first.
    pub consumers: Vec<SubscriberStatistics>,
}

/// Statistics of a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChannelStatistics {
    /// The channel number.
    pub number: u16,
    /// True after `confirm.select`.
    pub confirm: bool,
    /// True after `tx.select`.
    pub transactional: bool,
    /// Prefetch limit for each new consumer, or 0 without a limit.
    pub prefetch_count: u16,
    /// Prefetch limit for all consumers of the channel together, or 0 without a limit.
    pub global_prefetch_count: u16,
    /// Unacknowledged messages.
    pub unacknowledged: u64,
    /// Unconfirmed publishes.
    pub unconfirmed: u64,
    /// Publishes that wait for `tx.commit`.
    pub uncommitted: u64,
    /// Acknowledgements that wait for `tx.commit`.
    pub acks_uncommitted: u64,
    /// Number of consumers.
    pub consumer_count: u64,
    /// Counters since the channel was opened.
    pub counters: ChannelCounters,
}

/// A consumer and its queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriberStatistics {
    /// Identifies the consumer in its shard.
    pub key: ConsumerKey,
    /// Consumer tag, unique in the channel.
    pub tag: Arc<str>,
    /// Shard of the queue.
    pub shard: ShardId,
    /// The queue.
    pub queue: QueueId,
    /// Encoded entries of the arguments of `basic.consume`, without the length.
    pub arguments: Arc<[u8]>,
}

/// Number of messages that a connection has published to an exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangeCounts {
    /// Name of the exchange.
    pub exchange: String,
    /// Messages published to the exchange.
    pub published_in: u64,
    /// Copies that the exchange routed to queues.
    pub published_out: u64,
}

impl Client {
    /// Returns the current statistics of the connection.
    pub fn statistics(&self) -> SessionStatistics {
        let consumers = self
            .consumers
            .iter()
            .map(|(serial, consumer)| SubscriberStatistics {
                key: consumer.key(self.id, serial),
                tag: Arc::clone(&consumer.tag),
                shard: consumer.shard,
                queue: consumer.queue,
                arguments: Arc::clone(&consumer.arguments),
            });
        SessionStatistics {
            memory_bytes: self.input_bytes() + self.unacked_memory_bytes(),
            user: self.user().to_string(),
            vhost: Arc::clone(&self.vhost),
            mechanism: self.mechanism.clone(),
            client_properties: Arc::clone(&self.client_properties),
            state: self.connection_state(),
            frame_max: self.tuning.frame_max,
            channel_max: self.tuning.channel_max,
            heartbeat_secs: self.tuning.heartbeat_secs.into(),
            channels: self
                .channels
                .iter()
                .map(|(number, channel)| channel.statistics(number))
                .collect(),
            consumers: consumers.collect(),
        }
    }

    /// Takes the publish counts of exchanges since the last call.
    pub fn take_exchange_counts(&mut self) -> Vec<ExchangeCounts> {
        self.routes.take_counts()
    }

    fn connection_state(&self) -> ConnectionState {
        match self.phase {
            Phase::Opening => ConnectionState::Starting,
            Phase::Closing | Phase::Closed | Phase::Left => ConnectionState::Closing,
            Phase::Open if self.is_blocked() => ConnectionState::Blocked,
            Phase::Open if self.alarm.is_on() => ConnectionState::Blocking,
            Phase::Open if self.has_too_many_unconfirmed() => ConnectionState::Flow,
            Phase::Open => ConnectionState::Running,
        }
    }
}

impl Channel {
    fn statistics(&self, number: u16) -> ChannelStatistics {
        let transaction = self.transaction.as_ref();
        ChannelStatistics {
            number,
            confirm: self.confirms.is_some(),
            transactional: transaction.is_some(),
            prefetch_count: self.prefetch.consumer,
            global_prefetch_count: self.prefetch.channel,
            unacknowledged: self.unacked.len(),
            unconfirmed: self.confirms.as_ref().map_or(0, Confirms::outstanding),
            uncommitted: transaction.map_or(0, |transaction| transaction.answers.outstanding()),
            acks_uncommitted: self.unacked.uncommitted(),
            consumer_count: self.consumer_tags.len() as u64,
            counters: self.counters,
        }
    }
}
