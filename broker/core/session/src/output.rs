//! What a session asks its caller to do. The caller carries out the outputs in order.

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::ReplyCode;
use warren_model::{ConnectionId, Exception, Secret, ShardId};
use warren_queue::{DeleteConditions, ShardInput};
use warren_topology::{Identity, Outcome, Request};

use super::ChannelCounters;
use super::direct_reply::{DirectReply, ReplyAddress};
use super::misrouted::Misrouted;
use super::trace::TraceEvent;
use crate::limits::{OUTPUT_BYTES, ROUTING_COST_OF_TURN};
use crate::shard_inputs::ShardInputs;
use crate::{Answer, ClientEvent};

/// Credentials to check. The result goes to [`super::Session::handle_login_result`].
#[derive(Debug, Clone)]
pub enum LoginRequest {
    /// User name and password.
    Password(Login),
    /// User name of a verified client certificate, see [`crate::SessionOptions::certified_user`].
    Certificate(Arc<str>),
}

/// User name and password.
#[derive(Debug, Clone)]
pub struct Login {
    /// The user name.
    pub user: String,
    /// The password or an access token.
    pub password: Secret,
}

/// An event for the caller to log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The log message.
    pub text: String,
    /// The method name and reply code, if the session closed a channel or the connection.
    pub cause: Option<(&'static str, ReplyCode)>,
}

impl From<&str> for Notice {
    fn from(text: &str) -> Self {
        Self {
            text: String::from(text),
            cause: None,
        }
    }
}

/// A request for the broker's metadata state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataRequest {
    /// A request that needs only the topology.
    Topology(Request),
    /// `queue.delete`, whose conditions must be checked by the queue's shard.
    DeleteQueue {
        /// The requesting connection.
        connection: ConnectionId,
        /// Identity whose permissions apply.
        identity: Identity,
        /// The virtual host.
        vhost: Arc<str>,
        /// Name of the queue.
        name: String,
        /// Conditions for the deletion.
        conditions: DeleteConditions,
    },
}

/// The result of a [`MetadataRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetadataAnswer {
    /// Answer to [`MetadataRequest::Topology`].
    Outcome(Outcome),
    /// The queue is gone. Holds the number of ready messages deleted with it.
    Deleted(u64),
}

/// Counters for metrics. Their names follow RabbitMQ's `rabbitmq_global_messages_…_total`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Opened channels.
    pub channels_opened: u64,
    /// Closed channels.
    pub channels_closed: u64,
    /// Consumers cancelled by the client or after losing their permission.
    pub consumers_cancelled: u64,
    /// Messages published by the client.
    pub received: u64,
    /// The subset of `received` published on confirm channels.
    pub received_confirm: u64,
    /// Confirmed messages.
    pub confirmed: u64,
    /// Copies routed to queues.
    pub routed: u64,
    /// Total size of the routed copies, including names and headers.
    pub routed_bytes: u64,
    /// Unroutable messages that were returned.
    pub unroutable_returned: u64,
    /// Unroutable messages that were dropped.
    pub unroutable_dropped: u64,
    /// Messages delivered to consumers.
    pub delivered: u64,
    /// The subset of `delivered` with automatic acknowledgement.
    pub delivered_no_ack: u64,
    /// Messages returned by `basic.get` with manual acknowledgement.
    pub got: u64,
    /// Messages returned by `basic.get` with automatic acknowledgement.
    pub got_no_ack: u64,
    /// Deliveries with the flag `redelivered`.
    pub redelivered: u64,
    /// Messages acknowledged by the client.
    pub acknowledged: u64,
    /// Calls of `basic.get` on an empty queue.
    pub get_empty: u64,
    /// Bytes of received bodies.
    pub received_bytes: u64,
    /// Bytes of the names and headers of received messages.
    pub received_head_bytes: u64,
    /// Non-cumulative histogram of received body sizes. [`MESSAGE_SIZES`] gives the inclusive upper
    /// bounds, and the last element counts anything larger.
    pub sizes: [u64; MESSAGE_SIZES.len() + 1],
}

/// Buckets of body sizes in bytes, as in RabbitMQ's `rabbitmq_message_size_bytes`.
pub const MESSAGE_SIZES: [u64; 8] = [
    100,
    1_000,
    10_000,
    100_000,
    1_000_000,
    10_000_000,
    50_000_000,
    100_000_000,
];

/// Outputs of a session, collected over any number of inputs.
#[derive(Debug, Default)]
pub struct SessionOutput {
    /// Encoded frames for the client.
    pub frames: Vec<u8>,
    /// A metadata request. Pass the result to [`super::Session::handle_metadata_answer`].
    pub request: Option<MetadataRequest>,
    /// Credentials to check.
    pub login: Option<LoginRequest>,
    /// Counters since they were last taken.
    pub counts: Counts,
    /// The first routing mistake since this was last taken. One sample is enough for an alert, and
    /// keeps a flood of such messages cheap.
    pub misrouted: Option<Misrouted>,
    /// Events to log.
    pub notices: Vec<Notice>,
    /// Names of the queues that the client purges, for the audit log.
    pub purges: Vec<Arc<str>>,
    /// Direct replies for consumers of any connection, to deliver with
    /// [`super::Session::deliver_direct_reply`]. They may be lost.
    pub replies: Vec<DirectReply>,
    /// Reply addresses of this connection that were opened (true) or closed (false). All of them
    /// close with the connection.
    pub reply_addresses: Vec<(ReplyAddress, bool)>,
    /// Routing work so far, in binding comparisons. Once it reaches [`ROUTING_COST_OF_TURN`], the
    /// caller yields to other connections and resets it to 0.
    pub routing_cost: usize,
    /// Events of traced messages, see [`super::Client::with_tracing`].
    pub traces: Vec<TraceEvent>,
    pub(super) shards: ShardInputs,
    /// The session passes these to its protocol before each call returns. Those of a transaction wait for its commit.
    pub(super) notifications: VecDeque<Notification>,
}

/// Work that a `Client` leaves for its protocol.
#[derive(Debug)]
pub(super) enum Notification {
    Event(ClientEvent),
    /// This channel may have room for its deferred deliveries.
    SendDeferred(u16),
}

impl Counts {
    fn add(&mut self, other: Self) {
        let Self {
            channels_opened,
            channels_closed,
            consumers_cancelled,
            received,
            received_confirm,
            confirmed,
            routed,
            routed_bytes,
            unroutable_returned,
            unroutable_dropped,
            delivered,
            delivered_no_ack,
            got,
            got_no_ack,
            redelivered,
            acknowledged,
            get_empty,
            received_bytes,
            received_head_bytes,
            sizes,
        } = other;
        self.channels_opened += channels_opened;
        self.channels_closed += channels_closed;
        self.consumers_cancelled += consumers_cancelled;
        self.received += received;
        self.received_confirm += received_confirm;
        self.confirmed += confirmed;
        self.routed += routed;
        self.routed_bytes += routed_bytes;
        self.unroutable_returned += unroutable_returned;
        self.unroutable_dropped += unroutable_dropped;
        self.delivered += delivered;
        self.delivered_no_ack += delivered_no_ack;
        self.got += got;
        self.got_no_ack += got_no_ack;
        self.redelivered += redelivered;
        self.acknowledged += acknowledged;
        self.get_empty += get_empty;
        self.received_bytes += received_bytes;
        self.received_head_bytes += received_head_bytes;
        self.sizes
            .iter_mut()
            .zip(sizes)
            .for_each(|(size, more)| *size += more);
    }

    /// Counts a received message. `head_len` covers the exchange name, routing key and content
    /// header.
    #[inline]
    pub(super) fn received(&mut self, head_len: usize, body_len: usize) {
        let size = MESSAGE_SIZES
            .iter()
            .position(|most| body_len as u64 <= *most)
            .unwrap_or(MESSAGE_SIZES.len());
        self.received += 1;
        self.received_bytes += body_len as u64;
        self.received_head_bytes += head_len as u64;
        self.sizes[size] += 1;
    }
}

impl SessionOutput {
    /// Appends the output that a transaction buffered until its commit.
    pub(super) fn absorb(&mut self, kept: Self) {
        self.notifications.extend(kept.notifications);
        self.counts.add(kept.counts);
        if self.misrouted.is_none() {
            self.misrouted = kept.misrouted;
        }
        self.replies.extend(kept.replies);
        self.shards.absorb(kept.shards);
    }

    /// Returns true once buffered publishes reach [`OUTPUT_BYTES`] or routing work reaches
    /// [`ROUTING_COST_OF_TURN`]. The session reads no more frames until the caller drains the
    /// output.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.shards.publish_bytes() >= OUTPUT_BYTES || self.routing_cost >= ROUTING_COST_OF_TURN
    }

    /// Returns the bytes of publishes that wait to be sent to shards.
    pub fn publish_bytes(&self) -> usize {
        self.shards.publish_bytes()
    }

    /// Returns true if [`Self::next_shard_inputs`] has inputs.
    #[inline]
    pub fn has_shard_inputs(&self) -> bool {
        !self.shards.is_empty()
    }

    /// Takes the inputs for one shard, in order. Returns `None` if there are no more.
    pub fn next_shard_inputs(&mut self) -> Option<(ShardId, Vec<ShardInput>)> {
        self.shards.take_next()
    }

    /// Hints at the size of the input, so that publish batches can be allocated up front.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.shards.reserve(bytes);
    }

    pub(super) fn emit(&mut self, event: ClientEvent) {
        self.notifications.push_back(Notification::Event(event));
    }

    pub(super) fn answer(&mut self, answer: Result<Answer, Exception>) {
        self.emit(ClientEvent::Answer(answer));
    }

    pub(super) fn send_deferred(&mut self, channel: u16) {
        let notification = Notification::SendDeferred(channel);
        self.notifications.push_back(notification);
    }

    pub(super) fn send_to_shard(&mut self, shard: ShardId, input: ShardInput) {
        self.shards.send(shard, input);
    }

    /// Counts a delivery to a consumer.
    #[inline]
    pub(super) fn count_delivery(
        &mut self,
        redelivered: bool,
        no_ack: bool,
        channel: &mut ChannelCounters,
    ) {
        self.counts.delivered += 1;
        self.counts.delivered_no_ack += u64::from(no_ack);
        self.counts.redelivered += u64::from(redelivered);
        channel.delivered += u64::from(!no_ack);
        channel.delivered_no_ack += u64::from(no_ack);
        channel.redelivered += u64::from(redelivered);
    }

    /// Counts a message returned by `basic.get`.
    pub(super) fn count_get(
        &mut self,
        redelivered: bool,
        no_ack: bool,
        channel: &mut ChannelCounters,
    ) {
        self.counts.got += u64::from(!no_ack);
        self.counts.got_no_ack += u64::from(no_ack);
        self.counts.redelivered += u64::from(redelivered);
        channel.got += u64::from(!no_ack);
        channel.got_no_ack += u64::from(no_ack);
        channel.redelivered += u64::from(redelivered);
    }
}
