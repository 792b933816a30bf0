//! The [`Connection`] state machine: its state and the events that drive it.

mod application;
mod broker;
mod close;
mod deliver;
mod handshake;
mod memory;
mod publish;
mod request;
mod restore;
mod settle;
mod timeouts;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_amqp::{RabbitMqVersion, ReplyCode, ToClient, ToServer, connection};

use crate::channel::{Channel, ChannelState};
use crate::declarations::Declarations;
use crate::error::Refusal;
use crate::limits::{
    ACCEPT_MILLIS, CLAIMABLE_DELIVERIES, FRAME_MAX, HANDSHAKE_MILLIS, HELD_OUTPUT_BYTES,
    MESSAGE_BYTES, OUTPUT_BYTES,
};
use crate::send_queue::SendQueue;
use application::ApplicationState;
use broker::BrokerState;
use handshake::Capabilities;
use settle::Sync;

pub use memory::UsedMemory;

/// Settings shared by all of a sidecar's connections.
#[derive(Debug, Clone)]
pub struct Settings {
    /// User name for the broker. Empty when logging in with a token, which identifies the user
    /// itself.
    pub user: String,
    /// Virtual host to use when an application asks for the default, `/`.
    pub vhost: String,
    /// Maximum size of a message body in bytes.
    pub message_bytes: u64,
    /// How long the broker has to accept a connection before the application gets an error, in
    /// milliseconds.
    ///
    /// This bounds the wait for the first connection. The timeout restarts at the broker's first
    /// refusal, which may only mean that the operator hasn't created the user yet. Once the
    /// application has been accepted, the sidecar waits indefinitely for an unreachable broker.
    pub accept_millis: u64,
    /// Error text to log and send to the application when the broker rejects the token.
    pub login_refused: String,
    /// Default `client-properties`, such as `connection_name`. The application's own values take
    /// precedence.
    pub properties: Vec<(String, String)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            user: String::new(),
            vhost: "/".into(),
            message_bytes: MESSAGE_BYTES,
            accept_millis: ACCEPT_MILLIS,
            login_refused: "the broker refused the login".into(),
            properties: Vec::new(),
        }
    }
}

/// What a [`Connection`] wants the caller to do. The caller writes the queued bytes to the sockets
/// and then removes them.
#[derive(Debug, Default)]
pub struct Output {
    /// Bytes for the application.
    pub application: SendQueue,
    /// Bytes for the broker.
    pub broker: SendQueue,
    /// If set, the caller must close the broker connection for this reason and then call
    /// [`Connection::broker_lost`].
    pub close_broker: Option<String>,
    /// Warnings for the caller to log.
    pub notices: Vec<String>,
}

/// An application's AMQP connection, which stays open across reconnects to the broker.
///
/// All timestamps are in milliseconds since an arbitrary fixed epoch.
#[derive(Debug)]
pub struct Connection {
    settings: Arc<Settings>,
    rabbitmq_version: RabbitMqVersion,
    application: ApplicationState,
    broker: BrokerState,
    capabilities: Capabilities,
    /// Whether the broker supports resuming deliveries (the `claim` class). Older releases don't.
    broker_has_claims: bool,
    /// How many more deliveries the channels may track for resuming.
    claim_room: usize,
    sync: Sync,
    /// The SASL PLAIN response, held until the broker sends `connection.start`.
    sasl_response: Vec<u8>,
    /// Encoded `client-properties` for the broker.
    client_properties: Vec<u8>,
    tune: connection::TuneOk,
    vhost: String,
    channels: BTreeMap<u16, Channel>,
    declarations: Declarations,
    /// Random seed for consumer tags and publisher IDs.
    seed: u128,
    names: u64,
    /// Number of requests and publishes so far.
    order: u64,
    /// The channel that published last, which is the only one that can be at its limit of
    /// unconfirmed publishes.
    publishing: u16,
    /// Size in bytes of the publishes and requests awaiting the broker's reply.
    buffered: usize,
    /// Bytes received but not yet consumed, such as an incomplete frame.
    application_partial: usize,
    broker_partial: usize,
    /// Number of complete messages in both directions.
    messages: u64,
    /// Set while the shared buffer for publishes and requests is full.
    is_buffer_full: bool,
    /// Set while the shared buffer for deliveries is full.
    are_deliveries_full: bool,
    /// Set while this connection may exceed the memory limit, to the value of [`Self::messages`]
    /// when that began.
    turn: Option<u64>,
    /// When the application last sent data or was held up by the sidecar.
    turn_progress: u64,
    /// Set while the sidecar itself has blocked the application with `connection.blocked`.
    is_blocked: bool,
    /// Set while a `connection.blocked` forwarded from the broker is in effect.
    broker_blocks: bool,
    /// Set during shutdown, when no more messages are delivered to the application.
    is_stopping: bool,
    deadline: Option<u64>,
    /// The time of the last input or tick.
    now: u64,
    /// When the sidecar started waiting for the broker to accept and restore the connection.
    waiting_since: Option<u64>,
    /// When the broker first refused the connection during the current wait.
    refused_since: Option<u64>,
    /// Set once the broker has accepted the application for the first time.
    is_accepted: bool,
    /// Why the last attempt to connect to the broker failed.
    failure: Option<Refusal>,
    application_heartbeat: u64,
    application_read: u64,
    broker_heartbeat: u64,
    broker_read: u64,
    /// How long after [`Self::broker_read`] to give up on an unresponsive broker. `None` while it
    /// is responsive.
    silence_limit: Option<u64>,
    /// When the last period without broker traffic ended, whether the broker or the sidecar had
    /// stalled.
    silent_until: Option<u64>,
}

impl Connection {
    /// Creates the state for an application that connected at `now`. `seed` must be random.
    pub fn new(settings: Arc<Settings>, seed: u128, now: u64) -> Self {
        Self {
            settings,
            rabbitmq_version: RabbitMqVersion::default(),
            application: ApplicationState::Header,
            broker: BrokerState::Disconnected,
            capabilities: Capabilities::default(),
            broker_has_claims: false,
            claim_room: 0,
            sync: Sync::Idle,
            sasl_response: Vec::new(),
            client_properties: Vec::new(),
            tune: connection::TuneOk {
                channel_max: 0,
                frame_max: FRAME_MAX,
                heartbeat: 0,
            },
            vhost: String::new(),
            channels: BTreeMap::new(),
            declarations: Declarations::default(),
            seed,
            names: 0,
            order: 0,
            publishing: 0,
            buffered: 0,
            application_partial: 0,
            broker_partial: 0,
            messages: 0,
            is_buffer_full: false,
            are_deliveries_full: false,
            turn: None,
            turn_progress: now,
            is_blocked: false,
            broker_blocks: false,
            is_stopping: false,
            deadline: Some(now.saturating_add(HANDSHAKE_MILLIS)),
            now,
            waiting_since: None,
            refused_since: None,
            is_accepted: false,
            failure: None,
            application_heartbeat: now,
            application_read: now,
            broker_heartbeat: now,
            broker_read: now,
            silence_limit: None,
            silent_until: None,
        }
    }

    /// Sets the RabbitMQ version announced to the application, which should match what the broker
    /// announces.
    #[must_use]
    pub fn with_rabbitmq_version(self, rabbitmq_version: RabbitMqVersion) -> Self {
        Self {
            rabbitmq_version,
            ..self
        }
    }

    /// Handles bytes from the application and returns how many were consumed. The caller must pass
    /// the rest in again, followed by any new data.
    pub fn read_application(&mut self, bytes: &[u8], now: u64, out: &mut Output) -> usize {
        self.now = now;
        self.application_read = now;
        self.turn_progress = now;
        let mut consumed = 0;
        while self.reads_application(out) {
            match self.application_input(&bytes[consumed..], out) {
                Ok(0) => break,
                Ok(len) => consumed += len,
                Err(refusal) => {
                    // Framing can't be recovered after an invalid frame, so discard the rest.
                    consumed = bytes.len();
                    if self.application == ApplicationState::Refused {
                        self.end_application();
                    } else {
                        self.refuse_application(&refusal, out);
                    }
                }
            }
        }
        self.application_partial = bytes.len() - consumed;
        self.sync_if_due(out);
        consumed
    }

    /// Handles bytes from the broker. Works like [`Self::read_application`].
    pub fn read_broker(&mut self, bytes: &[u8], now: u64, out: &mut Output) -> usize {
        self.now = now;
        self.end_silence(now);
        let claimable: usize = self.channels.values().map(|it| it.claims.len()).sum();
        self.claim_room = CLAIMABLE_DELIVERIES.saturating_sub(claimable);
        let mut consumed = 0;
        while self.broker != BrokerState::Disconnected && out.close_broker.is_none() {
            match self.broker_input(&bytes[consumed..], out) {
                Ok(0) => break,
                Ok(len) => consumed += len,
                Err(refusal) => {
                    out.close_broker = Some(alloc::format!(
                        "the broker sent an invalid frame: {}",
                        refusal.text
                    ));
                }
            }
        }
        self.broker_partial = bytes.len() - consumed;
        self.sync_if_due(out);
        consumed
    }

    /// Returns true if the caller should read from the application.
    pub fn reads_application(&self, out: &Output) -> bool {
        match self.application {
            ApplicationState::Running => self.may_publish() && out.broker.len() < OUTPUT_BYTES,
            // Stop parsing once the application has gone. A truncated last frame must not count as
            // a protocol error, which would drop the complete publishes before it.
            ApplicationState::Opening
            | ApplicationState::Closing
            | ApplicationState::Closed
            | ApplicationState::Left => false,
            _ => true,
        }
    }

    /// Returns true if the caller should read from the broker.
    pub fn reads_broker(&self, out: &Output) -> bool {
        if self.are_deliveries_full && self.turn.is_none() {
            // Keep reading between messages, because the next frame may be a confirm that frees
            // memory.
            return !self.broker.is_open() || out.application.is_empty() && !self.is_delivering();
        }
        // An application that is waiting for confirms may not be reading. Buffer more deliveries so
        // as to reach the confirms queued behind them.
        let limit = if self.is_full() {
            HELD_OUTPUT_BYTES
        } else {
            OUTPUT_BYTES
        };
        !self.broker.is_open() || out.application.len() < limit
    }

    /// Returns true if the caller should keep a broker connection open.
    pub fn needs_broker(&self) -> bool {
        match self.application {
            ApplicationState::Opening | ApplicationState::Running => true,
            ApplicationState::Closing | ApplicationState::Refused | ApplicationState::Left => {
                self.has_unconfirmed()
            }
            _ => false,
        }
    }

    /// Returns true if the application's socket can be closed once its output is flushed.
    pub fn is_application_closed(&self) -> bool {
        matches!(
            self.application,
            ApplicationState::Closed | ApplicationState::Left
        )
    }

    /// Returns true if the application has disconnected or timed out. The caller should close the
    /// socket.
    pub fn has_application_left(&self) -> bool {
        self.application == ApplicationState::Left
    }

    /// Returns true if both sides are closed.
    pub fn is_finished(&self) -> bool {
        self.is_application_closed()
            && self.broker == BrokerState::Disconnected
            && !self.needs_broker()
    }

    /// Starts the handshake on a new connection to the broker. `password` may be a token.
    pub fn broker_connected(&mut self, password: &[u8], now: u64, out: &mut Output) {
        out.broker.clear();
        self.broker_read = now;
        self.broker_heartbeat = now;
        self.begin_broker_handshake(password, out);
    }

    /// Records that the broker could not be reached.
    pub fn connect_failed(&mut self, reason: &str, now: u64) {
        self.waiting_since.get_or_insert(now);
        self.failure = Some(Refusal::new(ReplyCode::ConnectionForced, reason));
    }

    /// Handles the loss or closure of the broker connection.
    pub fn broker_lost(&mut self, now: u64, out: &mut Output) {
        out.broker.clear();
        out.close_broker = None;
        self.now = now;
        self.end_silence(now);
        self.report_loss_after_silence(out);
        self.broker = BrokerState::Disconnected;
        self.broker_partial = 0;
        self.sync = Sync::Idle;
        if self.application == ApplicationState::Closing && !self.has_unconfirmed() {
            self.finish_application_close(out);
        }
        if self.needs_broker() {
            self.waiting_since.get_or_insert(now);
        }
        self.channels
            .retain(|_, channel| channel.state != ChannelState::Restoring);
        for channel in self.channels.values_mut() {
            channel.broker_lost();
        }
        if matches!(
            self.application,
            ApplicationState::Closing | ApplicationState::Refused | ApplicationState::Left
        ) {
            self.stop_consuming();
        }
        self.end_transactions(out);
        // The next broker connection starts out unblocked.
        if core::mem::take(&mut self.broker_blocks) && self.application == ApplicationState::Running
        {
            ToClient::ConnectionUnblocked(connection::Unblocked).encode(0, out.application.end());
        }
        self.block_if_full(out);
    }

    /// Handles the application disconnecting. Its buffered publishes and settlements are still sent
    /// to the broker.
    pub fn application_left(&mut self, out: &mut Output) {
        if self.application == ApplicationState::Left {
            return;
        }
        self.application = ApplicationState::Left;
        self.deadline = None;
        self.application_partial = 0;
        for channel in self.channels.values_mut() {
            channel.publish = None;
        }
        self.stop_consuming();
        self.sync_if_due(out);
        self.close_broker_if_settled(out);
    }

    /// Sends a renewed token to the broker before the old one expires.
    pub fn renew_token(&mut self, token: &[u8], out: &mut Output) {
        if self.broker.is_open() {
            let secret = connection::UpdateSecret {
                new_secret: token,
                reason: "renewed",
            };
            ToServer::ConnectionUpdateSecret(secret).encode(0, out.broker.end());
        }
    }

    /// Returns true if the broker refused the connection or failed to restore part of it. The
    /// caller should then retry less often, because each attempt can deliver messages only to
    /// requeue them.
    pub fn is_refused(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| failure.code != ReplyCode::ConnectionForced)
    }

    /// Returns true once the broker has accepted the connection and all state has been restored.
    pub fn is_restored(&self) -> bool {
        self.broker.is_open() && self.waiting_since.is_none()
    }

    /// Returns true if the application has declared queues that may not survive a reconnect.
    pub fn has_temporary_queues(&self) -> bool {
        self.declarations.has_queues()
    }

    /// Returns the number of buffered publishes on channels without publisher confirms. The
    /// application won't resend these, so they are lost if the sidecar drops them.
    pub fn entrusted_publishes(&self) -> usize {
        let channels = self.channels.values();
        channels
            .filter(|channel| channel.confirms_from.is_none())
            .map(|channel| channel.publishes.len())
            .sum()
    }

    /// Stops deliveries in preparation for shutdown. Acknowledgements and publishes are still
    /// forwarded.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Marks the outage as over once the broker has replied to all restore requests.
    fn check_restored(&mut self, out: &mut Output) {
        if self.waiting_since.is_some() && !self.channels.values().any(Channel::is_restoring) {
            self.waiting_since = None;
            self.refused_since = None;
            self.failure = None;
            self.close_broker_if_settled(out);
        }
    }

    /// Returns a fresh unique ID.
    fn unique(&mut self) -> u128 {
        self.names += 1;
        self.seed.wrapping_add(u128::from(self.names))
    }

    fn next_order(&mut self) -> u64 {
        self.order += 1;
        self.order
    }

    fn has_unconfirmed(&self) -> bool {
        self.channels.values().any(Channel::has_unconfirmed)
    }

    /// Removes a channel with its publishes and requests.
    fn remove_channel(&mut self, number: u16) -> Option<Channel> {
        let channel = self.channels.remove(&number)?;
        self.buffered -= channel.size();
        Some(channel)
    }
}
