//! The state of a [`Client`], and the dispatch of shard events. The other modules add its methods by topic.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::num::NonZeroU32;

use warren_model::{ConnectionId, Exception, Instant, ShardId};
use warren_queue::Event;
use warren_topology::{Identity, Topology};

use crate::blocked::Alarm;
use crate::channel::Channel;
use crate::close::Deletions;
use crate::confirm::ConfirmWatch;
use crate::consume::{Consumer, ShardRequest};
use crate::limits::{FRAME_MAX_BEFORE_OPEN, HANDSHAKE_MILLIS, UNCONFIRMED_PUBLISHES};
use crate::prefetch::FullChannels;
use crate::route_cache::RouteCache;
use crate::timer::Heartbeat;
use crate::trace::Tracing;
use crate::used_queues::UsedQueues;
use crate::{ConnectionCounter, NumberMap, ReplyAddress, SessionOptions, SessionOutput};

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

/// The stage of a connection's life.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The handshake, before [`Client::open`].
    Opening,
    /// Open for channels.
    Open,
    /// The broker has closed the connection, and is waiting for the client to confirm.
    Closing,
    /// Closed: no frames are read or sent.
    Closed,
    /// Closed by the client, which will also close the socket.
    Left,
}

/// The limits that the client and the broker have agreed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tuning {
    /// Maximum frame size in bytes.
    pub frame_max: u32,
    /// Maximum number of open channels.
    pub channel_max: u16,
    /// Heartbeat interval in seconds, or 0 for none.
    pub heartbeat_secs: u16,
}

/// The response that the session is waiting for before it reads more frames.
#[derive(Debug)]
pub(crate) enum Waiting {
    /// Result of a login.
    Login,
    /// Validation of a new token.
    Renewal,
    /// The result of a metadata request.
    Metadata { channel: u16 },
    /// A shard's response.
    Shard { channel: u16, request: ShardRequest },
    /// Confirms for all publishes in a transaction.
    Commit { channel: u16 },
    /// Deletion of auto-delete and exclusive queues, before closing a channel or the connection.
    Deletions(Deletions),
}

/// One connection as the broker sees it, independent of its protocol.
///
/// A [`Protocol`](crate::Protocol) calls [`log_in`](Self::log_in), [`tune`](Self::tune) and [`open`](Self::open) for the
/// handshake, and [`open_channel`](Self::open_channel) before anything else. A method that is documented as a *request*
/// either fails at once, or is followed by one [`ClientEvent::Answer`](crate::ClientEvent::Answer). The session reads no
/// frames in between, so there is never more than one request.
///
/// A method that takes a channel number requires that channel to be [open](Self::channel_state). After any error, the protocol decides whether
/// to [close the channel](Self::close_channel) or [the connection](Self::close).
#[derive(Debug)]
pub struct Client {
    pub(crate) id: ConnectionId,
    pub(crate) options: SessionOptions,
    pub(crate) phase: Phase,
    pub(crate) waiting: Option<Waiting>,
    pub(crate) deadline: Instant,
    /// See [`Self::enable_resume`].
    pub(crate) can_resume: bool,
    /// See [`Self::set_properties`].
    pub(crate) client_properties: Arc<[u8]>,
    /// See [`Self::client_table_bytes`].
    pub(crate) client_table_bytes: usize,
    pub(crate) mechanism: String,
    pub(crate) identity: Identity,
    /// Expiry of the credentials.
    pub(crate) expires: Option<Instant>,
    pub(crate) vhost: Arc<str>,
    pub(crate) tuning: Tuning,
    pub(crate) channels: NumberMap<u16, Channel>,
    pub(crate) consumers: NumberMap<u32, Consumer>,
    pub(crate) last_serial: u32,
    /// Bytes of partially received messages across all channels.
    pub(crate) unfinished_bytes: u64,
    /// Unconfirmed publishes on all channels.
    pub(crate) unconfirmed: u64,
    /// Bytes of uncommitted publishes across all channels.
    pub(crate) uncommitted_bytes: u64,
    pub(crate) alarm: Alarm,
    /// Number of channels that have enabled confirms or transactions so far.
    pub(crate) confirm_generation: u64,
    /// Consumers whose delivery credit will be replenished at the next flush.
    pub(crate) grants_due: Vec<u32>,
    /// See [`Self::set_memory_low`].
    pub(crate) is_memory_low: bool,
    /// Channels that may have confirms to send.
    pub(crate) confirms_due: Vec<u16>,
    /// Queues that may hold messages or consumers of this connection.
    pub(crate) used_queues: UsedQueues,
    pub(crate) full_channels: FullChannels,
    pub(crate) heartbeat: Heartbeat,
    /// Shards that have not answered the last [`Self::sync`].
    pub(crate) syncing_shards: usize,
    /// Size of the pending resume request, if any.
    pub(crate) claim_bytes: u64,
    pub(crate) owns_queues: bool,
    /// Set once any channel uses `PublishOptions`. Until then, publishes skip looking them up.
    pub(crate) has_publish_options: bool,
    /// Number of channels that have published.
    pub(crate) publishers: usize,
    pub(crate) confirm_watch: ConfirmWatch,
    pub(crate) routes: RouteCache,
    /// Traced messages. `None` if tracing is off.
    pub(crate) tracing: Option<Box<Tracing>>,
}

impl Client {
    /// Creates the client of a connection that was accepted at `now`.
    pub fn new(id: ConnectionId, now: Instant, options: SessionOptions) -> Self {
        Self {
            id,
            options,
            phase: Phase::Opening,
            waiting: None,
            deadline: now.after_millis(HANDSHAKE_MILLIS),
            can_resume: false,
            client_properties: Arc::default(),
            client_table_bytes: 0,
            mechanism: String::new(),
            identity: Identity::User(Arc::from("")),
            expires: None,
            vhost: Arc::from(""),
            tuning: Tuning {
                frame_max: FRAME_MAX_BEFORE_OPEN,
                channel_max: 0,
                heartbeat_secs: 0,
            },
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

    /// Enables tracing for one in `one_in` traces, see [`SessionOutput::traces`].
    #[must_use]
    pub fn with_tracing(self, one_in: Option<NonZeroU32>) -> Self {
        Self {
            tracing: one_in.map(|one_in| Box::new(Tracing::new(one_in))),
            ..self
        }
    }

    /// Records how the client describes itself, for the management API. `table` holds the entries of a field table.
    pub fn set_properties(&mut self, table: &[u8]) {
        self.client_properties = Arc::from(table);
        self.client_table_bytes = table.len();
    }

    /// Records the negotiated limits. Heartbeats start with [`Self::open`].
    pub fn tune(&mut self, tuning: Tuning) {
        self.tuning = tuning;
        self.heartbeat = Heartbeat::new(tuning.heartbeat_secs);
    }

    /// Opens a virtual host, which ends the handshake. The client must have [logged in](Self::log_in).
    ///
    /// # Errors
    /// 530 if the user may not use the virtual host or has too many connections, and 506 if the node is short of memory.
    pub fn open(&mut self, context: &mut SessionContext<'_>, vhost: &str) -> Result<(), Exception> {
        let identity = &self.identity;
        let topology = context.topology;
        context
            .connection_counter
            .open_connection(identity, vhost, &mut |others| {
                self.vhost = topology.may_open(identity, vhost, others)?.name().clone();
                Ok(())
            })?;
        self.heartbeat.schedule(context.now);
        self.deadline = self.heartbeat.timeout_after(context.now);
        self.phase = Phase::Open;
        Ok(())
    }

    /// Returns the settings of this connection.
    pub fn options(&self) -> &SessionOptions {
        &self.options
    }

    /// Returns the limits from [`Self::tune`].
    pub fn tuning(&self) -> Tuning {
        self.tuning
    }

    /// Name of the user, empty before the login.
    pub fn user(&self) -> &str {
        self.identity.name()
    }

    /// Name of the virtual host, empty before [`Self::open`].
    pub fn vhost(&self) -> &Arc<str> {
        &self.vhost
    }

    /// Returns the stage that the connection is in.
    #[inline]
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns true from [`Self::open`] until the connection starts closing.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Returns true if the socket can be closed once the remaining output is flushed.
    #[inline]
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed | Phase::Left)
    }

    /// Returns true while the session waits for an answer and reads no frames.
    #[inline]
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

    #[inline]
    pub(crate) fn has_too_many_unconfirmed(&self) -> bool {
        self.is_open() && self.unconfirmed >= UNCONFIRMED_PUBLISHES
    }

    /// Number of channels, including those that are closing.
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Number of consumers on all channels.
    pub fn consumer_count(&self) -> usize {
        self.consumers.len()
    }

    /// Number of open channels that have published.
    pub fn publisher_count(&self) -> usize {
        self.publishers
    }

    /// Memory used by the client's properties and its consumers' arguments, in bytes.
    pub fn client_table_bytes(&self) -> usize {
        self.client_table_bytes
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

    /// Handles any event from a shard except a delivery, which goes to [`Self::deliver`].
    pub(crate) fn handle_shard_event(
        &mut self,
        shard: ShardId,
        event: Event,
        out: &mut SessionOutput,
    ) {
        match event {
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
            Event::ConsumerResumed(key) => out.send_deferred(key.channel),
            Event::Claimed(holder, answer) => self.claimed(shard, holder, &answer, out),
            Event::Synced if !self.awaits_commit_of_purge(shard) => self.shard_synced(out),
            Event::ConsumerCancelled(key) => self.consumer_cancelled(key.serial, out),
            Event::Unsubscribed(key) if self.awaits_removal(key.serial) => {
                self.consumer_removed(key.serial, out)
            }
            answer => self.shard_answered(answer, out),
        }
    }
}
