//! State and inputs of a connection.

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

/// Settings of all connections of a sidecar.
#[derive(Debug, Clone)]
pub struct Settings {
    /// User name at the broker. Empty for a token, which names its user.
    pub user: String,
    /// Virtual host of applications that open the default `/`.
    pub vhost: String,
    /// Maximum size of a message body in bytes.
    pub message_bytes: u64,
    /// Time in milliseconds for the broker to accept a connection before the application gets an error.
    ///
    /// An application waits this long for the first connection. If the broker refuses a connection, for
    /// example because the operator has not created the user yet, the time starts again. Once the
    /// broker has accepted the application, an unreachable broker is awaited without a limit.
    pub accept_millis: u64,
    /// Message for the application and the log when the broker refuses the token.
    pub login_refused: String,
    /// Texts for `client-properties` that an application does not have itself, such as `connection_name`.
    pub properties: Vec<(String, String)>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            user: String::new(),
            vhost: "/".into(),
            message_bytes: MESSAGE_BYTES,
            accept_millis: ACCEPT_MILLIS,
            login_refused: "the broker has refused the login".into(),
            properties: Vec::new(),
        }
    }
}

/// Outputs of a connection. The caller sends the bytes and removes them.
#[derive(Debug, Default)]
pub struct Output {
    /// Bytes for the application.
    pub application: SendQueue,
    /// Bytes for the broker.
    pub broker: SendQueue,
    /// Reason to close the connection to the broker. Call [`Connection::broker_lost`] afterwards.
    pub close_broker: Option<String>,
    /// Events for the log.
    pub notices: Vec<String>,
}

/// A connection of an application, which outlives its connections to the broker.
///
/// All times are milliseconds since the same arbitrary moment.
#[derive(Debug)]
pub struct Connection {
    settings: Arc<Settings>,
    rabbitmq_version: RabbitMqVersion,
    application: ApplicationState,
    broker: BrokerState,
    capabilities: Capabilities,
    /// Set if the broker knows the class `claim`. One of an earlier release does not.
    broker_has_claims: bool,
    /// Number of further deliveries that the channels may keep for their claims.
    claim_room: usize,
    sync: Sync,
    /// Response of the mechanism PLAIN, until the broker asks for it.
    sasl_response: Vec<u8>,
    /// Encoded `client-properties` for the broker.
    client_properties: Vec<u8>,
    tune: connection::TuneOk,
    vhost: String,
    channels: BTreeMap<u16, Channel>,
    declarations: Declarations,
    /// Unpredictable number, from which names and publisher IDs derive.
    seed: u128,
    names: u64,
    /// Number of requests and publishes so far.
    order: u64,
    /// Channel of the last publish. No other channel can have reached its limit.
    publishing: u16,
    /// Bytes of publishes and requests without an answer.
    buffered: usize,
    /// Received bytes of incomplete frames.
    application_partial: usize,
    broker_partial: usize,
    /// Number of complete messages in both directions.
    messages: u64,
    /// Set while all connections together have too many bytes of publishes and requests.
    is_buffer_full: bool,
    /// Set while all connections together have too many bytes of deliveries.
    are_deliveries_full: bool,
    /// [`Self::messages`] when this connection began to finish its messages although memory is full.
    turn: Option<u64>,
    /// The last time at which the application sent bytes, or had to wait.
    turn_progress: u64,
    /// Set after `connection.blocked` of the sidecar itself.
    is_blocked: bool,
    /// Set after `connection.blocked` of the broker.
    broker_blocks: bool,
    /// Set when the process ends. Applications get no more messages.
    is_stopping: bool,
    deadline: Option<u64>,
    /// The time of the last input or tick.
    now: u64,
    /// The time since which the broker has not accepted a connection.
    waiting_since: Option<u64>,
    /// The time of the first refusal since then.
    refused_since: Option<u64>,
    /// Set when the broker has accepted the application for the first time.
    is_accepted: bool,
    /// The last reason why the broker was not reached or refused the connection.
    failure: Option<Refusal>,
    application_heartbeat: u64,
    application_read: u64,
    broker_heartbeat: u64,
    broker_read: u64,
    /// Time after [`Self::broker_read`] at which a silent connection ends. `None`: the broker is not silent.
    silence_limit: Option<u64>,
    /// When the last silence of the broker, or stall of the sidecar, ended.
    silent_until: Option<u64>,
}

impl Connection {
    /// Creates the state for an application that connected at `now`. `seed` is unpredictable.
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

    /// Sets the version that the application sees, which should be the one that the broker announces.
    #[must_use]
    pub fn with_rabbitmq_version(self, rabbitmq_version: RabbitMqVersion) -> Self {
        Self {
            rabbitmq_version,
            ..self
        }
    }

    /// Handles bytes from the application. Returns the number of consumed bytes; the caller passes the
    /// others again, together with later ones.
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
                    // The frames behind an invalid one cannot be found.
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

    /// Handles bytes from the broker, see [`Self::read_application`].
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
            // An application that left in the middle of a frame is not refused, because its complete
            // publishes still go to the broker.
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
            // A confirm may come next, which frees memory.
            return !self.broker.is_open() || out.application.is_empty() && !self.is_delivering();
        }
        // An application that waits for confirms may not read deliveries, and the confirms are behind them.
        let limit = if self.is_full() {
            HELD_OUTPUT_BYTES
        } else {
            OUTPUT_BYTES
        };
        !self.broker.is_open() || out.application.len() < limit
    }

    /// Returns true if the connection needs a connection to the broker.
    pub fn needs_broker(&self) -> bool {
        match self.application {
            ApplicationState::Opening | ApplicationState::Running => true,
            ApplicationState::Closing | ApplicationState::Refused | ApplicationState::Left => {
                self.has_unconfirmed()
            }
            _ => false,
        }
    }

    /// Returns true if the socket of the application can be closed after the output was sent.
    pub fn is_application_closed(&self) -> bool {
        matches!(
            self.application,
            ApplicationState::Closed | ApplicationState::Left
        )
    }

    /// Returns true if the application has closed its socket or sends no heartbeats. The caller should
    /// close the socket.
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

    /// Handles the end of the connection to the broker.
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
        // A new connection to the broker is not blocked at first.
        if core::mem::take(&mut self.broker_blocks) && self.application == ApplicationState::Running
        {
            ToClient::ConnectionUnblocked(connection::Unblocked).encode(0, out.application.end());
        }
        self.block_if_full(out);
    }

    /// Handles the end of the application's socket. Its publishes and settlements are still delivered.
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

    /// Returns true if the broker refuses the connection or a part of its restoration. The caller then
    /// tries less often, because each attempt can deliver messages that return to their queues.
    pub fn is_refused(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| failure.code != ReplyCode::ConnectionForced)
    }

    /// Returns true if the broker has accepted the connection and answered the restoration.
    pub fn is_restored(&self) -> bool {
        self.broker.is_open() && self.waiting_since.is_none()
    }

    /// Returns true if the application has declared queues that can end with the connection to the broker.
    pub fn has_temporary_queues(&self) -> bool {
        self.declarations.has_queues()
    }

    /// Returns the number of publishes that only the sidecar has. Their application uses no confirms, so it will not repeat them.
    pub fn entrusted_publishes(&self) -> usize {
        let channels = self.channels.values();
        channels
            .filter(|channel| channel.confirms_from.is_none())
            .map(|channel| channel.publishes.len())
            .sum()
    }

    /// Stops deliveries, because the process ends. Acknowledgements and publishes still pass.
    pub fn stop(&mut self) {
        self.is_stopping = true;
    }

    /// Ends the outage when the broker has answered all requests of the restoration.
    fn check_restored(&mut self, out: &mut Output) {
        if self.waiting_since.is_some() && !self.channels.values().any(Channel::is_restoring) {
            self.waiting_since = None;
            self.refused_since = None;
            self.failure = None;
            self.close_broker_if_settled(out);
        }
    }

    /// Returns a number that was not used before.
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
