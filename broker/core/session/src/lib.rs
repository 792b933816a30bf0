//! The sans-I/O state machine for one AMQP connection.
//!
//! Feed a [`Session`] socket data with [`Session::receive`], shard events with
//! [`Session::handle_shard_event`] and timeouts with [`Session::tick`]. It collects frames for the
//! client and requests for the rest of the broker in a [`SessionOutput`].
//!
//! ```text
//! protocol header ─▶ start ─▶ login ─▶ tune ─▶ open ─▶ running ─▶ closing ─▶ closed
//! ```
//!
//! Methods are handled in order. When one needs a response from a shard or the metadata, the
//! session *waits*: it reads no frames until the response arrives, but still sends deliveries and
//! confirms. Publishes and acknowledgements never wait for a response.
//!
//! # Order of calls
//!
//! Each state machine has a single owner, which forwards its outputs to the others. A persistent
//! message takes this path:
//!
//! 1. [`Session::receive`] decodes the bytes of a connection, and routes the publish with a snapshot of the [`Topology`].
//! 2. [`SessionOutput::next_shard_inputs`] returns the inputs for each shard. The owner of the shard calls
//!    [`Shard::tick`](warren_queue::Shard::tick) with the time, and then [`Shard::handle`](warren_queue::Shard::handle).
//! 3. [`Shard::take_entry`](warren_queue::Shard::take_entry) returns the commands for the log. After their commit,
//!    [`Shard::committed`](warren_queue::Shard::committed) enqueues the message and delivers it.
//! 4. [`Session::handle_shard_event`] turns the shard's events into confirms and deliveries.
//!
//! A declaration goes from the session to [`Topology::prepare`]. Its caller logs and [applies](Topology::apply) the
//! changes, and answers with [`Session::handle_metadata_answer`].

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod limits;

// The connection and its channels.
mod blocked;
mod channel;
mod close;
mod connection_counter;
mod frames;
mod options;
mod origin;
mod output;
mod timer;
mod used_queues;

// Authentication.
mod credentials;
mod handshake;
mod sasl;

// Declarations.
mod declare;

// Publishers.
mod confirm;
mod deduplication_key;
mod direct_reply;
mod expiration;
mod keep_addresses;
mod misrouted;
mod properties;
mod publish;
mod publish_once;
mod route_cache;
mod sender_selected;
mod transaction;

// Consumers.
mod acknowledge;
mod claims;
mod consume;
mod consume_arguments;
mod deliver;
mod prefetch;
mod unacked;

// Statistics and traces.
mod statistics;
mod trace;

// The dead-letter router, and the batches in which it and sessions publish to shards.
pub mod dead_letter;
mod shard_inputs;

// Helpers.
mod base64url;
mod number_map;

#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroU32;

pub use blocked::VHOST_FULL;
pub use connection_counter::{ConnectionCounter, SpaceAnswer, SpaceRequest};
pub use credentials::AuthenticatedUser;
pub use direct_reply::{DirectReply, ReplyAddress};
pub(crate) use expiration::parse_expiration;
pub use keep_addresses::{ALL_REDELIVERED, KEEP_ADDRESSES, REDELIVERED_HEADER};
pub use misrouted::Misrouted;
pub use options::SessionOptions;
pub use output::{
    Counts, Login, LoginRequest, MESSAGE_SIZES, MetadataAnswer, MetadataRequest, Notice,
    SessionOutput,
};
pub(crate) use properties::attributes_for;
pub use properties::check_content_header;
pub use sasl::PasswordMechanisms;
pub use statistics::{
    ChannelCounters, ChannelStatistics, ConnectionState, ExchangeCounts, SessionStatistics,
    SubscriberStatistics,
};

pub use trace::{TraceContext, TraceEvent, TraceOutcome, TracedMessage};

use warren_model::spare_capacity::SpareCapacity;
use warren_model::{ConnectionId, Exception, Instant, ShardId};
use warren_queue::Event;
use warren_queue::limits::DELIVERY_CREDIT_MESSAGES;
use warren_topology::{Identity, Topology};

use crate::limits::{FRAME_MAX_BEFORE_OPEN, HANDSHAKE_MILLIS, UNCONFIRMED_PUBLISHES};
use blocked::Alarm;
use channel::Channel;
use close::Deletions;
use confirm::{ConfirmWatch, Confirms};
use consume::Consumer;
use handshake::Handshake;
use number_map::NumberMap;
use origin::Origin;
use prefetch::FullChannels;
use route_cache::RouteCache;
use timer::Heartbeat;
use trace::Tracing;
use used_queues::UsedQueues;

/// What a session needs from the rest of the node to process frames.
pub struct SessionContext<'a> {
    /// The current time.
    pub now: Instant,
    /// The current topology.
    pub topology: &'a Topology,
    /// Returns 128 unpredictable bits, for server-generated names.
    pub random: &'a mut dyn FnMut() -> u128,
    /// Returns true if a consumer waits for replies at this address, according to
    /// [`SessionOutput::reply_addresses`] of all connections.
    pub accepts_replies: &'a dyn Fn(&ReplyAddress) -> bool,
    /// Counts connections and channels for their limits.
    pub connection_counter: &'a mut dyn ConnectionCounter,
}

/// Capabilities that the client advertised in `connection.start-ok`.
#[derive(Debug, Clone, Copy, Default)]
struct Capabilities {
    authentication_failure_close: bool,
    consumer_cancel_notify: bool,
    connection_blocked: bool,
    claims: bool,
}

/// State of the connection.
#[derive(Debug)]
enum State {
    /// Handshake, before `connection.open-ok`.
    Opening(Handshake),
    /// Open for channels.
    Running,
    /// `connection.close` was sent, so everything but the reply is ignored.
    Closing,
    /// Closed: no frames are read or sent.
    Closed,
    /// Closed by the client.
    Left,
}

/// The response that the session is waiting for before it reads more frames.
#[derive(Debug)]
enum Waiting {
    /// Result of a login.
    Login,
    /// Validation of a new secret, before sending `connection.update-secret-ok`.
    Secret { origin: Origin },
    /// The result of a metadata request, before sending `reply`.
    Metadata {
        origin: Origin,
        reply: declare::Reply,
    },
    /// A shard's response, before sending `reply`.
    Shard {
        origin: Origin,
        reply: consume::Reply,
    },
    /// Confirms for all publishes in a transaction, before sending `tx.commit-ok`.
    Commit { origin: Origin },
    /// Deletion of auto-delete and exclusive queues, before closing a channel or the connection.
    Deletions(Deletions),
}

/// State machine of one connection.
#[derive(Debug)]
pub struct Session {
    id: ConnectionId,
    options: SessionOptions,
    state: State,
    waiting: Option<Waiting>,
    deadline: Instant,
    capabilities: Capabilities,
    /// The encoded `client-properties` table.
    client_properties: Arc<[u8]>,
    /// See [`Self::client_table_bytes`].
    client_table_bytes: usize,
    mechanism: String,
    identity: Identity,
    /// Expiry of the credentials.
    expires: Option<Instant>,
    vhost: Arc<str>,
    channel_max: u16,
    frame_max: u32,
    /// Frame size limit after `connection.open`.
    negotiated_frame_max: u32,
    channels: NumberMap<u16, Channel>,
    consumers: NumberMap<u32, Consumer>,
    last_serial: u32,
    /// Bytes of partially received messages across all channels.
    unfinished_bytes: u64,
    /// Unconfirmed publishes on all channels.
    unconfirmed: u64,
    /// Bytes of uncommitted publishes across all channels.
    uncommitted_bytes: u64,
    alarm: Alarm,
    /// Number of channels that have enabled confirms or transactions so far.
    confirm_generation: u64,
    /// Consumers whose delivery credit will be replenished at the next flush.
    grants_due: Vec<u32>,
    /// See [`Self::set_memory_low`].
    is_memory_low: bool,
    /// Channels that may have confirms to send.
    confirms_due: Vec<u16>,
    /// Queues that may hold messages or consumers of this connection.
    used_queues: UsedQueues,
    full_channels: FullChannels,
    heartbeat: Heartbeat,
    /// Shards that have not answered the last `claim.sync`.
    syncing_shards: usize,
    /// Size of the pending resume request, if any.
    claim_bytes: u64,
    owns_queues: bool,
    /// Set once any channel uses `PublishOptions`. Until then, publishes skip looking them up.
    has_publish_options: bool,
    /// Number of channels that have published.
    publishers: usize,
    confirm_watch: ConfirmWatch,
    routes: RouteCache,
    /// Traced messages. `None` if tracing is off.
    tracing: Option<Box<Tracing>>,
}

impl Session {
    /// Creates the session of a connection that was accepted at `now`.
    pub fn new(id: ConnectionId, now: Instant, options: SessionOptions) -> Self {
        Self {
            id,
            options,
            state: State::Opening(Handshake::Header),
            waiting: None,
            deadline: now.after_millis(HANDSHAKE_MILLIS),
            capabilities: Capabilities::default(),
            client_properties: Arc::default(),
            client_table_bytes: 0,
            mechanism: String::new(),
            identity: Identity::User(Arc::from("")),
            expires: None,
            vhost: Arc::from(""),
            channel_max: 0,
            frame_max: FRAME_MAX_BEFORE_OPEN,
            negotiated_frame_max: FRAME_MAX_BEFORE_OPEN,
            channels: NumberMap::new(),
            consumers: NumberMap::new(),
            last_serial: 0,
            unfinished_bytes: 0,
            unconfirmed: 0,
            uncommitted_bytes: 0,
            alarm: Alarm::default(),
            confirm_generation: 0,
            grants_due: Vec::new(),
            is_memory_low: false,
            confirms_due: Vec::new(),
            used_queues: UsedQueues::default(),
            full_channels: FullChannels::new(now),
            heartbeat: Heartbeat::new(0),
            syncing_shards: 0,
            claim_bytes: 0,
            owns_queues: false,
            has_publish_options: false,
            publishers: 0,
            confirm_watch: ConfirmWatch::Off,
            routes: RouteCache::new(),
            tracing: None,
        }
    }

    /// Name of the user, empty before the login.
    pub fn user(&self) -> &str {
        self.identity.name()
    }

    /// Name of the virtual host, empty before `connection.open`.
    pub fn vhost(&self) -> &Arc<str> {
        &self.vhost
    }

    /// Enables tracing for one in `one_in` traces, see [`SessionOutput::traces`].
    #[must_use]
    pub fn with_tracing(self, one_in: Option<NonZeroU32>) -> Self {
        Self {
            tracing: one_in.map(|one_in| Box::new(Tracing::new(one_in))),
            ..self
        }
    }

    /// Returns true while the session waits for an answer and reads no frames.
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Returns true if the session is accepting frames. Reading pauses while it waits for a
    /// response, is blocked, or has too many unconfirmed publishes.
    #[inline]
    pub fn is_reading(&self) -> bool {
        !self.has_too_many_unconfirmed()
            && !self.is_blocked()
            && !self.is_waiting()
            && !self.is_closed()
    }

    /// Returns true if too many publishes are unconfirmed.
    #[inline]
    fn has_too_many_unconfirmed(&self) -> bool {
        self.is_open() && self.unconfirmed >= UNCONFIRMED_PUBLISHES
    }

    /// Returns true if the socket can be closed once the remaining output is flushed.
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed | State::Left)
    }

    /// Returns true after `connection.close-ok` was sent. The client will close the socket.
    pub fn has_client_left(&self) -> bool {
        matches!(self.state, State::Left)
    }

    /// Returns true after `connection.open-ok`.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Running)
    }

    /// Number of open channels.
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Number of consumers on all channels.
    pub fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// Memory used by the client's properties and its consumers' arguments, in bytes.
    pub fn client_table_bytes(&self) -> usize {
        self.client_table_bytes
    }

    /// Number of open channels that have published.
    pub fn publisher_count(&self) -> usize {
        self.publishers
    }

    /// Memory used to track unacknowledged deliveries, in bytes. Scans all channels.
    pub fn unacked_memory_bytes(&self) -> u64 {
        self.channels
            .iter()
            .map(|(_, channel)| channel.unacked.memory_bytes() as u64)
            .sum()
    }

    /// Bytes held by partially received messages, open transactions and pending resume requests.
    pub fn input_bytes(&self) -> u64 {
        self.publish_bytes() + self.claim_bytes
    }

    /// Bytes of publish data held for this client, including a frame blocked on storage quota.
    /// Unlike [`Self::input_bytes`], this excludes resume requests.
    pub fn publish_bytes(&self) -> u64 {
        self.unfinished_bytes + self.uncommitted_bytes + self.alarm.waiting_frame_bytes()
    }

    /// Returns true if any channel has a partially received message.
    pub fn has_unfinished_publishes(&self) -> bool {
        self.unfinished_bytes > 0
    }

    /// Handles an event from a shard.
    pub fn handle_shard_event(&mut self, shard: ShardId, event: Event, out: &mut SessionOutput) {
        match event {
            Event::Deliver(key, delivery) => self.deliver(shard, key, delivery, out),
            Event::Confirmed {
                channel,
                first,
                len,
            } => self.confirmed(channel, |confirms| confirms.applied(first, len)),
            Event::Refused {
                channel,
                first,
                len,
            } => self.confirmed(channel, |confirms| confirms.refused(first, len)),
            Event::ConsumerTimedOut(key, queue) => self.consumer_timed_out(shard, queue, key, out),
            Event::ConsumerPaused(key) => self.consumer_paused(key, out),
            Event::ConsumerResumed(key) => self.resume_deliveries(key.channel, out),
            Event::Claimed(holder, answer) => self.claimed(shard, holder, &answer, out),
            Event::Synced if !self.awaits_commit_of_purge(shard) => self.shard_synced(out),
            Event::DeadLetter(_) => {}
            Event::ConsumerCancelled(key) => self.consumer_cancelled(key.serial, out),
            Event::Unsubscribed(key) if self.awaits_removal(key.serial) => {
                self.consumer_removed(key.serial, out)
            }
            answer => {
                let waits_for_it = |waiting: &mut Waiting| match waiting {
                    Waiting::Shard { reply, .. } => reply.expects(&answer),
                    _ => false,
                };
                let Some(Waiting::Shard { origin, reply }) = self.waiting.take_if(waits_for_it)
                else {
                    // Stale event for a consumer whose channel has closed.
                    return;
                };
                self.claim_bytes = 0;
                if self.channel(origin.channel).is_none() {
                    return self.answer_for_closed_channel(origin, &reply, &answer, out);
                }
                if let Err(exception) = self.shard_answered(origin, reply, answer, out) {
                    self.fail(origin, exception, out);
                }
            }
        }
    }

    /// Handles the answer to [`SessionOutput::request`].
    pub fn handle_metadata_answer(
        &mut self,
        answer: Result<MetadataAnswer, Exception>,
        out: &mut SessionOutput,
    ) {
        match self.waiting.take() {
            Some(Waiting::Deletions(deletions)) => self.exclusive_queues_deleted(deletions, out),
            // The channel has closed in the meantime, so there is nobody to reply to.
            Some(Waiting::Metadata { origin, .. }) if self.channel(origin.channel).is_none() => {}
            Some(Waiting::Metadata { origin, reply }) => {
                let result = answer.and_then(|answer| self.declared(origin, reply, answer, out));
                if let Err(exception) = result {
                    self.fail(origin, exception, out);
                }
            }
            other => self.waiting = other,
        }
    }

    fn unacknowledged(&self) -> u64 {
        self.channels
            .iter()
            .map(|(_, channel)| channel.unacked.len())
            .sum()
    }

    /// Sends confirms for all publishes that were applied. Call this method after each batch of
    /// events.
    pub fn send_confirms(&mut self, out: &mut SessionOutput) {
        while let Some(number) = self.confirms_due.pop() {
            let Some(channel) = self.channels.get_mut(number) else {
                continue;
            };
            while let Some(answer) = channel.confirm_due() {
                let confirmed = if answer.refused { 0 } else { answer.count };
                out.counts.confirmed += confirmed;
                channel.counters.confirmed += confirmed;
                let next = channel.confirms.as_ref().map_or(0, Confirms::oldest);
                self.confirm_watch.answered(number, next);
                if let Some(tracing) = &mut self.tracing {
                    tracing.answered(number, next, answer.refused, out);
                }
                self.unconfirmed -= answer.count;
                out.send(number, &answer.method());
            }
            self.finish_commit(number, out);
        }
    }

    /// Limits this connection's unacknowledged messages while the node is low on memory, because
    /// they cost a queue more memory than ready messages.
    pub fn set_memory_low(&mut self, is_low: bool) {
        self.is_memory_low = is_low;
    }

    /// Replenishes delivery credit. Call this once all output has been written to the socket. While
    /// memory is scarce, also call it after [`Self::receive`], which may have processed
    /// acknowledgements.
    pub fn handle_flush(&mut self, out: &mut SessionOutput) {
        if self.is_memory_low && self.unacknowledged() > DELIVERY_CREDIT_MESSAGES.into() {
            return;
        }
        while let Some(serial) = self.grants_due.pop() {
            if let Some(consumer) = self.consumers.get_mut(serial) {
                let (shard, grant) = consumer.grant(self.id, serial);
                out.send_to_shard(shard, grant);
            }
        }
        self.grants_due.release_spare();
    }
}
